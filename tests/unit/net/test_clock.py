"""The timers of a node, on a reactor whose wall clock is set forwards and backwards."""

import weakref
from queue import SimpleQueue
from typing import Any

import pytest
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.protocol import ClientFactory
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from nuntwist.net.clock import SPARE, ConnectingReactor, MonotonicClock


class Reactor(Clock):
    """``advance`` moves only the wall clock, and ``wait`` moves both clocks."""

    def __init__(self) -> None:
        super().__init__()
        self.monotonic = 0.0
        self.from_threads: SimpleQueue[Any] = SimpleQueue()
        self.callFromThread = self.from_threads.put

    def wait(self, seconds: float) -> None:
        self.monotonic += seconds
        self.advance(seconds)


@pytest.fixture
def reactor(monkeypatch: pytest.MonkeyPatch) -> Reactor:
    reactor = Reactor()
    monkeypatch.setattr("nuntwist.net.clock.monotonic", lambda: reactor.monotonic)
    return reactor


def test_timers_can_be_cancelled_and_moved(reactor: Reactor) -> None:
    clock, called = MonotonicClock(reactor), list[str]()
    timers = {name: clock.callLater(5, called.append, name) for name in "abcde"}
    timers["a"].reset(7)
    timers["b"].cancel()
    timers["d"].reset(1)
    assert len(clock.getDelayedCalls()) == 4
    for seconds, expected in ((1, "d"), (3, "d"), (1, "dce"), (2, "dcea")):
        reactor.wait(seconds)
        assert "".join(called) == expected
    assert clock.getDelayedCalls() == reactor.getDelayedCalls() == []


def test_a_forward_jump_of_the_wall_clock_fires_no_timer(reactor: Reactor) -> None:
    timer = MonotonicClock(reactor).callLater(5, int)
    reactor.advance(60)
    assert timer.active()
    reactor.wait(5)
    assert not timer.active()


def test_a_backward_jump_of_the_wall_clock_delays_no_timer(reactor: Reactor) -> None:
    clock = MonotonicClock(reactor)
    first, second = clock.callLater(5, int), clock.callLater(6, int)
    reactor.advance(-60)
    reactor.wait(5)
    clock.start(check=lambda: None)
    try:
        reactor.from_threads.get(timeout=30)()
    finally:
        clock.stop()
    assert (first.active(), second.active()) == (False, True)
    reactor.wait(1)
    assert not second.active()


def test_a_timer_that_fails_stops_no_other(reactor: Reactor) -> None:
    clock = MonotonicClock(reactor)
    clock.callLater(1, int, "no number")
    other = clock.callLater(1, int)
    with capturedLogs() as events:
        reactor.wait(1)
    assert not other.active()
    assert [event["log_failure"].type for event in events] == [ValueError]


def test_a_timer_started_by_a_timer_waits_for_the_reactor(reactor: Reactor) -> None:
    clock, called = MonotonicClock(reactor), list[str]()
    clock.callLater(1, clock.callLater, 0, called.append, "timer")
    reactor.callLater(1, called.append, "reactor")
    reactor.wait(1)
    assert called == ["reactor", "timer"]


def test_cancelled_timers_are_not_kept(reactor: Reactor) -> None:
    clock, remaining = MonotonicClock(reactor), weakref.WeakSet[Any]()
    first = clock.callLater(1, int)
    for _ in range(1_000):
        timer = clock.callLater(60, int)
        remaining.add(timer)
        timer.cancel()
    assert len(remaining) <= 3 * SPARE
    reactor.wait(1)
    assert not first.active()


def test_an_attempt_to_connect_times_out_by_the_clock_of_the_node(reactor: Reactor) -> None:
    failures: list[Any] = []
    factory: Any = ClientFactory()
    factory.clientConnectionFailed = lambda _, reason: failures.append(reason.type)
    # This reactor never runs, so the connection attempt never completes.
    idle: Any = SelectReactor()
    try:
        ConnectingReactor(idle, MonotonicClock(reactor)).connectTCP("127.0.0.1", 1, factory, 5)
        reactor.advance(60)
        assert failures == []
        reactor.wait(5)
        assert failures == [ConnectTimeout]
    finally:
        idle.waker.connectionLost(None)
