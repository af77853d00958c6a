"""The parts of the node of ``nun-db serve``."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from twisted.internet.defer import Deferred

from nuntwist.programs.serve import served_node
from nuntwist.programs.serve.restore_request import RestoreRequest
from nuntwist.programs.serve.served_node import AccountsPart, RestoreWatch
from tests.support.memory_nodes.fake_service import fake_service


@pytest.fixture
def accounts_service(monkeypatch: pytest.MonkeyPatch) -> Mock:
    kind = Mock(return_value=Mock(first_start=Deferred(), is_ready=False))
    monkeypatch.setattr(served_node, "AccountsService", kind)
    return kind


@pytest.mark.parametrize("is_first", [True, False])
def test_a_failed_accounts_server_aborts_only_the_first_start(
    tmp_path: Path, accounts_service: Mock, is_first: bool
) -> None:
    service = fake_service(tmp_path)
    service.abort = AsyncMock()
    part = AccountsPart(service, Mock(is_first=is_first), Mock())
    part.start()
    Deferred.fromCoroutine(part.become_ready())
    assert part.why_not_ready() == "the accounts server is starting"
    accounts_service.return_value.first_start.callback(False)
    assert (service.abort.called, part.why_not_ready()) == (is_first, None)


@pytest.mark.parametrize("has_accounts", [True, False])
def test_only_a_plan_with_accounts_has_an_accounts_server(has_accounts: bool) -> None:
    plan = Mock(accounts_listener=Mock() if has_accounts else None)
    parts = served_node.served_parts(Mock(), Mock(), plan)
    assert any(isinstance(part, AccountsPart) for part in parts) == has_accounts


def test_an_instance_needs_its_replica_set_and_then_its_accounts(accounts_service: Mock) -> None:
    service = Mock(config=Mock(oplog_url="postgresql://db/app"))
    service.node.core.replica_set.not_serving.side_effect = ["no primary", None]
    part = AccountsPart(service, Mock(), Mock())
    part.start()
    may_start = accounts_service.call_args.args[-1]
    assert [may_start(), may_start()] == [False, True]
    accounts_service.return_value.first_start.callback(True)
    assert part.why_not_ready() == "the accounts server is not running"


def test_a_requested_restore_stops_a_node_once_it_is_ready(tmp_path: Path) -> None:
    service = fake_service(tmp_path)
    signals = Mock(is_stopping=False)
    part = RestoreWatch(service, signals)
    part.opened()
    request = RestoreRequest(tmp_path)
    request.finished.mkdir()
    part.ready()
    service.clock.advance(served_node.RESTORE_CHECK_SECONDS)
    assert not (request.finished.exists())
    assert not (signals.stop_process.called)
    request.pending.mkdir()
    service.clock.advance(served_node.RESTORE_CHECK_SECONDS)
    signals.stop_process.assert_called_once_with("a restore")
