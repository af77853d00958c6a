"""The supervisor replaces application processes without disturbing the runs of others."""

import pickle
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.error import ProcessTerminated
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from nuntwist.app.execution.executor import Execution, NotStarted, ProcessCrashed, Task
from nuntwist.app.process.messages import LENGTH_BYTES, AppProcessPlan, encode
from nuntwist.app.process.process import BUSY_SECONDS, SILENT_SECONDS
from nuntwist.app.process.supervisor import AppSupervisor
from nuntwist.base.metrics import Counters


class Child:
    """Stands in for an application process, and for its end of the channel."""

    def __init__(self, protocol: Any) -> None:
        self.protocol = protocol
        self.channel: Any = None
        self.runs: dict[str, int] = {}
        self.responds = self.is_pinged = self.is_ending = False
        protocol.transport = Mock(pid=0, signalProcess=lambda _: self.write(encode("exit")))

    def write(self, data: bytes) -> None:
        kind, *fields = pickle.loads(data[LENGTH_BYTES:])
        self.is_pinged |= kind == "ping"
        self.is_ending |= kind == "exit"
        if kind == "start":
            self.runs[fields[1].key] = fields[0]

    def finish(self, name: str) -> None:
        for byte in encode("end", self.runs.pop(name), "done"):
            self.channel.dataReceived(bytes([byte]))


class Host:
    """Stands in for the reactor and the runners."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.children: list[Child] = []
        self.outcomes: dict[str, object] = {}
        self.supervisor = AppSupervisor(
            AppProcessPlan("", "app", None), Counters(), self, self.clock
        )
        self.supervisor.start_spawning()

    def spawnProcess(self, protocol: Any, *_: object, **__: object) -> None:
        self.children.append(Child(protocol))
        assert len(self.children) <= 2

    def adoptStreamConnection(self, file: int, family: int, factory: Any) -> None:
        child = self.children[-1]
        child.channel = factory.buildProtocol(None)
        child.channel.makeConnection(Mock(write=child.write))

    def advance(self, seconds: float = 0.5) -> None:
        for _ in range(round(seconds * 4)):
            for child in tuple(self.children):
                if child.is_ending:
                    self.children.remove(child)
                    child.protocol.processEnded(Failure(ProcessTerminated(signal=9)))
                elif child.responds and child.is_pinged:
                    child.is_pinged = False
                    child.channel.dataReceived(encode("pong"))
            self.clock.advance(0.25)

    def load(self) -> Child:
        """Let the newest process finish its start."""
        child = self.children[-1]
        child.responds = True
        self.advance()
        return child

    def start(self, name: str, runs_alone: bool = False) -> Execution:
        def on_end(outcome: object) -> None:
            self.outcomes[name] = outcome.type if isinstance(outcome, Failure) else outcome

        execution = Execution(Task("job", name, b""), Mock(), Mock(), "", on_end, runs_alone)
        self.supervisor.start(execution)
        return execution


def test_a_retired_process_serves_until_its_replacement_is_ready() -> None:
    host = Host()
    first = host.load()
    host.supervisor.abandon(host.start("late"))
    host.advance(3)
    host.start("meanwhile")
    second = host.load()
    host.start("new")
    assert (list(first.runs), list(second.runs)) == (["late", "meanwhile"], ["new"])
    first.finish("meanwhile")
    host.advance()
    assert (host.children, host.outcomes) == ([second], {"meanwhile": "done"})
    assert not host.supervisor.abandoned


def test_repeated_timeouts_end_no_other_run_and_leave_no_threads() -> None:
    host = Host()
    first = host.load()
    host.start("long")
    for _ in range(100):
        child = host.load()
        host.start("short")
        host.supervisor.abandon(host.start("late"))
        host.advance()
        child.finish("short")
        host.advance()
        assert (host.outcomes, len(host.supervisor.abandoned)) == ({"short": "done"}, 1)
    assert first in host.children


def test_a_job_that_was_admitted_starts_in_a_process_that_has_become_busy() -> None:
    host = Host()
    child = host.load()
    assert host.supervisor.may_start("job admitted")
    child.responds = False
    host.advance(BUSY_SECONDS + 1)
    assert not host.supervisor.may_start("job other")
    host.start("admitted")
    child.finish("admitted")
    assert host.outcomes == {"admitted": "done"}


def test_a_stuck_process_is_replaced_and_is_killed_only_at_a_timeout() -> None:
    host = Host()
    first = host.load()
    culprit = host.start("culprit")
    host.start("neighbour")
    first.responds = False
    host.advance(SILENT_SECONDS + 1)
    assert not host.supervisor.may_start("job other")
    second = host.load()
    assert host.supervisor.may_start("job other")
    assert host.children == [first, second]
    host.supervisor.abandon(culprit)
    host.advance()
    assert (host.children, host.outcomes) == ([second], {"neighbour": ProcessCrashed})


@pytest.mark.parametrize(("crashing", "victim"), [(0, "other"), (1, "suspect")])
def test_a_suspect_shares_its_process_with_nobody(crashing: int, victim: str) -> None:
    host = Host()
    host.load()
    suspect = host.start("suspect", runs_alone=True)
    assert suspect.is_waiting
    host.load()
    assert not suspect.is_waiting
    host.start("other")
    host.children[crashing].is_ending = True
    host.advance()
    assert host.outcomes == {victim: ProcessCrashed}


def test_a_suspect_is_not_blamed_for_a_failed_import() -> None:
    host = Host()
    host.load()
    host.start("suspect", runs_alone=True)
    host.children[1].is_ending = True
    host.advance()
    assert host.outcomes == {"suspect": NotStarted}


def test_restarts_slow_down_unless_a_run_has_caused_the_crash() -> None:
    host = Host()
    for delay in (0.25, 0.5, 1, 2):
        host.children[0].is_ending = True
        host.advance(delay)
        assert not host.children
        host.advance(0.25)
    for _ in range(5):
        child = host.load()
        host.start("crash")
        child.is_ending = True
        host.advance()
        assert host.children


def test_a_retired_process_serves_while_its_replacement_is_stuck() -> None:
    host = Host()
    first = host.load()
    host.start("long")
    host.supervisor.abandon(host.start("late"))
    second = host.load()
    host.start("culprit")
    second.responds = False
    host.advance(SILENT_SECONDS + 1)
    host.start("other")
    first.finish("other")
    first.finish("long")
    host.advance()
    third = host.load()
    assert host.children == [second, third]
    assert host.outcomes == {"other": "done", "long": "done"}
