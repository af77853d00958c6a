"""Code that blocks the reactor is logged with its cause, and not mistaken for a paused process."""

import gc
from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import Logger, formatEvent

from nuntwist.base.metrics import Counters
from nuntwist.core.pipeline import dispatch
from nuntwist.net.clock import CHECK_SECONDS
from nuntwist.server import slow_steps
from nuntwist.testing import MemoryNode


class Process:
    """Simulates the reactor, the sampling thread and the CPU time of the process."""

    def __init__(self) -> None:
        self.clock: Any = Clock()
        self.used = 0.0
        self.counters = Counters()
        self.lines: list[str] = []
        self.steps = slow_steps.SlowSteps(self.clock, self.counters, lambda: self.used)

    def pause(self, seconds: float) -> None:
        self.clock.rightNow += seconds
        self.steps.check()

    def compute(self, seconds: float) -> None:
        self.used += seconds
        self.pause(seconds)

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds / CHECK_SECONDS)):
            self.pause(CHECK_SECONDS)

    def end_step(self) -> list[str]:
        self.clock.advance(0)
        return self.lines


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    process = Process()
    observer: Any = lambda event: process.lines.append(formatEvent(event))  # noqa: E731
    monkeypatch.setattr(slow_steps, "_logger", Logger(observer=observer))
    callbacks = list(gc.callbacks)
    process.steps.startService()
    # These five seconds pass before the reactor runs, so they must not be reported as a slow step.
    process.compute(5.0)
    process.end_step()
    yield process
    process.steps.stopService()
    assert not process.clock.getDelayedCalls()
    assert gc.callbacks == callbacks
    assert gc.isenabled()


@pytest.mark.parametrize("how", ["compute", "wait"])
def test_only_a_step_above_the_limit_is_reported(process: Process, how: str) -> None:
    getattr(process, how)(0.2)
    assert process.end_step() == []
    getattr(process, how)(0.3)
    (line,) = process.end_step()
    assert "blocked the node for 0.30 s" in line
    assert f".{how}:" in line
    assert process.counters.slow_steps == 1


def test_a_long_c_call_is_named_as_the_cause_although_it_is_sampled_only_once(
    process: Process,
) -> None:
    process.wait(0.3)
    process.compute(1.0)
    process.wait(0.3)
    assert ".compute:" in process.end_step()[0]


def test_a_pause_is_not_a_slow_step(process: Process) -> None:
    process.compute(0.04)
    process.pause(30.0)
    (line,) = process.end_step()
    assert "paused for about 30.0 s" in line
    assert process.counters.slow_steps == 0
    assert process.counters.process_pauses == 1


def test_the_report_of_a_slow_step_names_the_time_spent_in_garbage_collection(
    process: Process,
) -> None:
    class Cycle:
        def __init__(self) -> None:
            self.itself = self

        def __del__(self) -> None:
            process.compute(0.5)

    Cycle()
    gc.collect()
    assert "garbage collection 0.50 s" in process.end_step()[0]


def test_the_report_of_a_slow_step_names_the_request_without_its_arguments(
    process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = MemoryNode()
    node.admin("create-db shop hush").close()
    client = node.tcp()
    client.send("use-db shop hush")
    monkeypatch.setattr(dispatch, "unmet_need", lambda *_: process.compute(1.0))
    client.send("remove hush")
    (line,) = process.end_step()
    assert "method remove, database shop, client " in line
    assert "hush" not in line


def test_a_flood_is_counted_and_does_not_hide_a_much_longer_step(process: Process) -> None:
    for seconds in [0.3] * 30 + [4.0]:
        process.compute(seconds)
        process.end_step()
    assert len(process.lines) == slow_steps.LINES + 1
    assert "4.00 s" in process.lines[-1]
    assert process.counters.slow_steps == 31
    process.clock.pump([0.2] * 300)
    assert process.lines[-1].endswith("not logged: 20")
    process.compute(0.3)
    assert "0.30 s" in process.end_step()[-1]
