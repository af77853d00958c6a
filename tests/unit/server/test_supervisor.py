"""The main process reports a worker that does not respond, and replaces it."""

import socket
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.error import ProcessTerminated
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from nuntwist.config import NodeConfig
from nuntwist.errors import CommandError
from nuntwist.server.children.supervision import FIRST_DELAY, START_SECONDS
from nuntwist.server.workers.channel import NO_RESPONSE, Channel
from nuntwist.server.workers.supervisor import SILENT_SECONDS, WorkerPlan, WorkerProcess, Workers


class Child(StringTransport):
    """Stands in for the reactor and for the process of the only worker."""

    pid = 7

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.clock, self.signals, self.starts = Clock(), list[str](), 0
        self.is_paused = False
        self.why_unavailable: str | None = None
        self.exits: list[int] = []
        plan = WorkerPlan(NodeConfig(dbs_dir=str(directory)), "node:3014", b"", "password")
        self.workers = Workers(
            1,
            plan,
            [],
            self.exits.append,
            lambda: self.workers.metrics(),
            str,
            list,
            lambda: None,
            self,
            self.clock,
        )
        self.workers.startService()

    def callWhenRunning(self, function: Any) -> None:
        function()

    def spawnProcess(self, process: WorkerProcess, *_: object, **__: object) -> None:
        self.process, process.transport = process, self
        self.starts += 1

    def adoptStreamConnection(self, file: int, family: int, factory: Any) -> None:
        assert family == socket.AF_UNIX
        self.channel = Channel({"check": lambda _: self.why_unavailable, "metrics": list})
        self.ends: list[Any] = [factory.buildProtocol(None), self.channel]
        for end in self.ends:
            end.makeConnection(StringTransport())

    def signalProcess(self, name: str) -> None:
        self.signals.append(name)

    def end(self) -> None:
        self.ends[0].connectionLost()
        self.process.processEnded(Failure(ProcessTerminated(signal=9)))

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * 4)):
            for sender, receiver in () if self.is_paused else (self.ends, self.ends[::-1]):
                data = sender.transport.value()
                sender.transport.clear()
                receiver.dataReceived(data)
            self.clock.advance(0.25)

    def metrics(self) -> tuple[str, ...]:
        """Return the values of ``worker_up`` and ``worker_restarts_total``."""
        found: list[bytes] = []
        self.workers.metrics().addCallback(found.append)
        while not found:
            self.run(0.25)
        lines = found[0].decode().splitlines()
        return tuple(line.split()[1] for line in lines if '{worker="1"}' in line)

    def status(self) -> tuple[str | None, str | None]:
        (view,) = self.workers.views()
        assert view.address == "node:3014/worker-1"
        return view.down, view.obstacle


@pytest.fixture
def child(tmp_path: Path) -> Child:
    created = Child(tmp_path)
    assert (created.status(), created.metrics()) == (
        ("this worker is starting", None),
        ("0.0", "0.0"),
    )
    created.channel.call("ready")
    created.run(2 * START_SECONDS)
    assert (created.status(), created.metrics(), created.signals) == (
        (None, None),
        ("1.0", "0.0"),
        [],
    )
    return created


def test_a_paused_worker_is_reported_as_down_and_then_replaced(child: Child) -> None:
    child.is_paused = True
    assert child.metrics() == ("0.0", "0.0")
    child.run(1.0)
    assert (child.status(), child.signals) == (("this worker does not respond", None), [])
    child.run(SILENT_SECONDS)
    assert child.signals == ["KILL"]
    child.end()
    assert child.exits == [1]
    assert child.status() == ("this worker has ended, and is started again", None)
    child.is_paused = False
    child.run(FIRST_DELAY)
    child.channel.call("ready")
    child.run(1.0)
    assert (child.starts, child.status(), child.metrics()) == (2, (None, None), ("1.0", "1.0"))


def test_a_worker_is_not_blamed_for_a_pause_of_the_main_process(child: Child) -> None:
    child.clock.advance(10 * SILENT_SECONDS)
    child.run(SILENT_SECONDS)
    assert child.signals == []


def test_a_worker_that_hangs_at_its_start_is_killed(tmp_path: Path) -> None:
    child = Child(tmp_path)
    child.is_paused = True
    child.run(START_SECONDS - 1.0)
    assert child.signals == []
    child.run(2.0)
    assert child.signals == ["KILL"]


def test_the_status_says_why_the_writes_of_a_worker_fail(child: Child) -> None:
    child.why_unavailable = "no primary is known"
    child.run(1.0)
    assert child.status() == (None, "no primary is known")


def test_a_stop_leaves_no_timer(child: Child) -> None:
    child.workers.stopService()
    child.run(1.0)
    child.end()
    assert (child.signals, child.clock.getDelayedCalls()) == (["TERM"], [])


@pytest.mark.parametrize(("seconds_used", "seconds_left"), [(0, 9), (5, 4), (60, 3)])
def test_a_worker_is_killed_when_the_time_of_the_stop_is_used_up(
    child: Child, seconds_used: float, seconds_left: float
) -> None:
    child.workers.stopService(seconds_used)
    child.clock.advance(seconds_left - 0.1)
    assert child.signals == ["TERM"]
    child.clock.advance(0.2)
    assert child.signals == ["TERM", "KILL"]


def test_a_late_response_to_an_abandoned_call_is_ignored(child: Child) -> None:
    results: list[Any] = []
    child.channel.call("ready").addBoth(results.append)
    child.channel.give_up(NO_RESPONSE)
    child.run(1.0)
    assert [result.type for result in results] == [CommandError]


def test_cleaning_the_log_fails_while_a_worker_is_down(tmp_path: Path) -> None:
    child = Child(tmp_path)
    child.end()
    failures: list[Failure] = []
    child.workers.clean(1).addErrback(failures.append)
    assert failures[0].getErrorMessage().startswith("worker 1 was not cleaned")
