"""The parts of a node that is a whole process."""

import signal
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from nuntwist import NodeService
from nuntwist.errors import AddressInUse, StartError
from nuntwist.programs import node_program
from nuntwist.programs.node_program import (
    NodeProgram,
    ParentNotifier,
    PortAdvice,
    ProcessTuning,
    SignalHandlers,
)
from nuntwist.programs.worker_node import WorkerService
from nuntwist.server.restore_node import RestoreNode
from nuntwist.server.service import DatabaseService
from tests.support.memory_nodes.fake_service import fake_service


@pytest.mark.parametrize("seconds", [0, 3])
def test_the_tuning_lasts_until_the_node_has_closed(tmp_path: Path, seconds: int) -> None:
    service = fake_service(tmp_path, function_timeout=seconds)
    service.setup = Mock()
    with service.closing:
        ProcessTuning(service).start()
    limited = ["time_limit.start", "time_limit.stop"] if seconds else []
    calls = [name for name, _, _ in service.setup.mock_calls]
    assert calls == ["fast_loop.install", *limited, "fast_loop.uninstall"]


def test_a_thread_soon_gets_the_gil_from_a_busy_reactor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in (
        "tune_heap",
        "faulthandler",
        "resolve_in_own_threads",
        "end_forks_with_their_parent",
    ):
        monkeypatch.setattr(node_program, name, Mock())
    before = sys.getswitchinterval()
    try:
        ProcessTuning(fake_service(tmp_path)).prepare(Mock())
        assert sys.getswitchinterval() == pytest.approx(0.0001)
    finally:
        sys.setswitchinterval(before)


def test_two_signals_stop_the_reactor_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    handlers: dict[int, Any] = {}
    service = fake_service(tmp_path)
    service.reactor.callFromThread = lambda function, *arguments: function(*arguments)
    monkeypatch.setattr(node_program, "exit_without_waiting_for_threads", Mock())
    with monkeypatch.context() as patch:
        patch.setattr(signal, "signal", handlers.__setitem__)
        Deferred.fromCoroutine(SignalHandlers(service).become_ready())
    for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGINT):
        handlers[number](number, None)
    service.reload_certificates.assert_called_once()
    service.reactor.stop.assert_called_once()


def test_a_worker_is_healthy_again_when_its_main_process_responds() -> None:
    worker = Mock(replicas=Mock(has_left=False))
    WorkerService._main_is_silent(worker)
    assert worker.ports.monitoring.is_main_silent is True
    WorkerService._checked(worker, None)
    assert worker.ports.monitoring.is_main_silent is False


def test_a_failed_start_leaves_no_timer_in_the_reactor(tmp_path: Path) -> None:
    reactor = Clock()
    service = DatabaseService(fake_service(tmp_path).config, reactor)

    def prepare(setup: object) -> None:
        service.clock.callLater(3600, Mock())
        raise StartError("The part has failed.")

    service.parts = [Mock(prepare=prepare)]
    with pytest.raises(StartError, match="The part has failed"):
        service.startService()
    assert reactor.getDelayedCalls() == []


def test_the_parent_learns_of_a_failure_after_the_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    exit_with_failure = Mock()
    monkeypatch.setattr(node_program, "exit_with_failure", exit_with_failure)
    service = DatabaseService(fake_service(tmp_path).config, Mock())
    service.parts = [ParentNotifier(service)]
    stopped: Deferred[None] = Deferred()
    monkeypatch.setattr(service, "stopService", lambda: stopped)
    monkeypatch.setattr(service, "logger", Mock())
    service.abort("The secret is wrong.")
    exit_with_failure.assert_not_called()
    stopped.callback(None)
    exit_with_failure.assert_called_once()


def test_only_the_worker_and_the_restore_override_private_steps() -> None:
    steps = {name for name in vars(DatabaseService) if name[0] == "_" and name[1] != "_"}
    assert steps.isdisjoint({*vars(NodeService), *vars(NodeProgram)})
    assert sum(name in steps for name in (*vars(WorkerService), *vars(RestoreNode))) <= 15
    assert NodeProgram.__subclasses__() == []


def test_only_the_port_of_the_command_is_named_by_its_option(tmp_path: Path) -> None:
    service = fake_service(tmp_path)
    endpoint = service.config.http_endpoints[0]
    part = PortAdvice(service, "--port")
    part.open_failed(StartError(f"{endpoint}: set NUN_HTTP_ADDR."))
    part.open_failed(AddressInUse(f"{endpoint}0", "in use", "NUN_HTTP_ADDR"))
    part.open_failed(AddressInUse(endpoint, "in use", "NUN_TCP_ADDR"))
    with pytest.raises(StartError) as raised:
        part.open_failed(AddressInUse(endpoint, "in use", "NUN_HTTP_ADDR"))
    assert str(raised.value) == (
        f"Cannot listen on {endpoint}: in use. Another node may be running: stop it, or set another"
        " address with --port."
    )
