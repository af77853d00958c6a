"""The parts of an instance."""

from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from nuntwist.errors import PostgresUnavailable, StartError
from nuntwist.model.access.rules import parser
from nuntwist.programs.serve import instance
from nuntwist.programs.serve.instance import (
    AcceptedLosses,
    FirstRules,
    InstanceEngine,
    InstanceWarnings,
)
from nuntwist.programs.serve.peer_port import PeerPort
from tests.support.memory_nodes.fake_service import fake_service


def test_an_instance_keeps_no_connection_while_it_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = Mock()
    calls.open_engine.side_effect = [PostgresUnavailable("It is full."), calls.engine]
    monkeypatch.setattr(instance, "open_engine", calls.open_engine)
    monkeypatch.setattr(instance, "time", calls.time)
    monkeypatch.setattr(instance, "_wait_for_postgres", calls.wait)
    assert InstanceEngine(is_first=True).connect("url", "set", None) is calls.engine
    names = [name for name, _, _ in calls.mock_calls]
    assert names == ["wait", "open_engine", "wait().close", "time.sleep", "wait", "open_engine"]
    calls.wait.assert_called_with(is_first=False)


def test_an_accepted_loss_restarts_the_instance_without_its_data(tmp_path: Path) -> None:
    service = fake_service(tmp_path)
    signals = Mock(is_stopping=False)
    postgres = Mock()
    AcceptedLosses(service, signals, postgres, 0).opened()
    for accepted in (0, 1):
        postgres.engine.loss_marker.accepted = accepted
        service.clock.advance(instance.CHECK_SECONDS)
        assert signals.stop_process.call_count == accepted
    (tmp_path / "data").touch()
    restarted = AcceptedLosses(service, signals, postgres, 1)
    restarted.prepare(service.setup)
    assert (tmp_path / "before-loss-1/data").exists()
    with pytest.raises(StartError, match="No space"):
        restarted.open_failed(OSError(28, "No space"))


def test_only_the_first_rules_are_stored_and_awaited(tmp_path: Path) -> None:
    service = fake_service(tmp_path, app=str(tmp_path), deploy_rules="single-node")
    for text in ("# first", "# later"):
        postgres = Mock()
        part = FirstRules(service, postgres, text)
        part.opened()
        waiting = Deferred.fromCoroutine(part.become_ready())
        assert (waiting.called, part.why_not_ready()) == (False, "the database has no rules yet")
        service.clock.advance(1)
        assert (waiting.called, part.why_not_ready()) == (True, None)
        postgres.stored_set.close.assert_called()
        assert parser.text_of(service.node.core.catalogue.by_name[b"app"]) == "# first"


def test_invalid_first_rules_abort_the_start(tmp_path: Path) -> None:
    service = fake_service(tmp_path, app=str(tmp_path), deploy_rules="single-node")
    FirstRules(service, Mock(), "wrong").opened()
    service.clock.advance(1)
    service.abort.assert_called_once()


def test_each_mistake_of_a_deployment_is_logged_once(tmp_path: Path) -> None:
    service = fake_service(tmp_path, app=str(tmp_path), app_data=str(tmp_path))
    view = Mock(primary=None, stopped=None)
    service.node = Mock(core=Mock(replica_set=Mock(view=lambda: view, warnings=list)))
    InstanceWarnings(service).opened()
    with capturedLogs() as events:
        service.clock.advance(3 * instance.UNREACHABLE_CHECKS)
    app_data, unreachable = map(formatEvent, events)
    assert "NUN_APP_DATA" in app_data
    assert "not the primary instance" in unreachable


def test_the_peer_port_accepts_peers_until_the_node_has_closed(tmp_path: Path) -> None:
    service = fake_service(tmp_path)
    adopt = service.reactor.adoptStreamPort
    with service.closing:
        PeerPort(service, None).opened()
        PeerPort(service, MagicMock()).opened()
    factory = adopt.call_args.args[-1]
    assert factory.buildProtocol(None) is service.replicas.accept_peer.return_value
    adopt.return_value.stopListening.assert_called_once()
