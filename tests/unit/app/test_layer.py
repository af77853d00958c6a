"""The parts that run an application, and deploy its rules."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred

from nuntwist.app import layer
from nuntwist.app.layer import ApplicationPart, RulesDeployment
from nuntwist.server.deployment import RECORD_NAME
from tests.support.memory_nodes.fake_service import fake_service


@pytest.fixture
def app(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Return the application that a part loads, without a change to this process."""
    loaded = Mock(queries={}, transactions={}, jobs={}, routes=[])
    monkeypatch.setattr(layer, "prepare_environment", Mock())
    monkeypatch.setattr(layer, "call_in_folder", Mock(return_value=[loaded]))
    return loaded


@pytest.mark.parametrize(
    ("role", "is_async", "has_process"),
    [("member", False, True), ("member", True, False), ("reader", False, False)],
)
def test_only_a_plain_job_on_a_member_needs_an_application_process(
    tmp_path: Path, app: Mock, role: str, is_async: bool, has_process: bool
) -> None:
    app.jobs["mail"] = Mock(is_async=is_async)
    service = fake_service(tmp_path, app=str(tmp_path), role=role, replicate_addresses=("a:1",))
    service.setup.owns_process = True
    ApplicationPart(service).load(service.setup)
    assert service.setup.has_app_process == has_process


@pytest.mark.usefixtures("app")
def test_the_link_to_a_release_is_resolved_for_workers_and_other_parts(tmp_path: Path) -> None:
    (tmp_path / "v1").mkdir()
    (tmp_path / "current").symlink_to("v1")
    service = fake_service(tmp_path, app=str(tmp_path / "current"))
    service.setup.owns_process = True
    ApplicationPart(service).load(service.setup)
    assert service.setup.resolved_config.app == str(tmp_path / "v1")


def test_the_node_is_not_ready_before_the_application_process(tmp_path: Path) -> None:
    supervisor = Mock(first_start=Deferred())
    part = ApplicationPart(fake_service(tmp_path), supervisor)
    waiting = Deferred.fromCoroutine(part.become_ready())
    supervisor.start_spawning.assert_called_once()
    assert (waiting.called, part.why_not_ready()) == (False, "the application process is starting")
    supervisor.first_start.callback(None)
    assert (waiting.called, part.why_not_ready()) == (True, None)


@pytest.mark.parametrize("mode", ["single-node", "off"])
@pytest.mark.parametrize("creates_database", [True, False])
def test_a_deployment_creates_the_database_only_if_it_may(
    tmp_path: Path, mode: str, creates_database: bool
) -> None:
    (tmp_path / "rules.toml").write_text("")
    service = fake_service(tmp_path, app=str(tmp_path), deploy_rules=mode)
    RulesDeployment(service, creates_database).opened()
    assert (b"app" in service.node.core.catalogue.by_name) == (creates_database and mode != "off")


def test_a_deployment_is_finished_only_when_its_rules_are_on_the_disk(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text("")
    service = fake_service(tmp_path, app=str(tmp_path), deploy_rules="single-node")
    flushed: Deferred[None] = Deferred()
    service.replicas.flush = lambda: flushed
    part = RulesDeployment(service, creates_database=True)
    part.opened()
    Deferred.fromCoroutine(part.become_ready())
    unfinished = (tmp_path / RECORD_NAME).read_text()
    flushed.callback(None)
    assert (tmp_path / RECORD_NAME).read_text() != unfinished
