"""The iteration of the reactor: its calls at the end, and bursts of thousands of ready sockets.

A burst is read over several iterations. Connections from other nodes, and sockets that become ready
later, do not wait for the whole burst.
"""

from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet import tcp

from nuntwist.net import fast_reactor
from nuntwist.net.fast_reactor import FastLoop, FastTransport
from nuntwist.testing import HeapClock

PEER, LATECOMER = 5_000, 5_001


class IdleReactor:
    """A reactor without sockets, whose ``steps`` record the timeout of each poll."""

    def __init__(self) -> None:
        self.steps: list[object] = []
        self._selectables: dict[int, object] = {}
        self._poller = SimpleNamespace(poll=lambda timeout, _: self.steps.append(timeout) or [])
        self.clock = HeapClock()
        self.loop = FastLoop(self, self.clock)

    def doIteration(self, delay: float | None) -> None:
        self.steps.append("Twisted's iteration")

    def schedule(self, step: str) -> None:
        self.loop.call_at_end(partial(self.steps.append, step))


def test_queued_work_runs_one_slice_between_two_polls_which_do_not_wait() -> None:
    reactor = IdleReactor()
    reactor.loop.install()
    reactor.schedule("first slice")
    reactor.loop.call_at_end(partial(reactor.schedule, "second slice"))
    for _ in range(3):
        reactor.clock.advance(0)
        reactor.doIteration(5.0)
    assert reactor.steps == [0.0, "first slice", 0.0, "second slice", 5.0]


def test_a_call_that_raises_does_not_lose_the_later_ones() -> None:
    reactor = IdleReactor()
    reactor.loop.install()
    reactor.loop.call_at_end(Mock(side_effect=MemoryError))
    reactor.schedule("commit")
    with pytest.raises(MemoryError):
        reactor.doIteration(5.0)
    reactor.doIteration(5.0)
    assert reactor.steps == [0.0, 0.0, "commit"]


def test_calls_run_from_timers_before_the_installation_and_after_it() -> None:
    reactor = IdleReactor()
    reactor.schedule("before")
    reactor.loop.install()
    reactor.schedule("left over")
    reactor.loop.uninstall()
    reactor.schedule("after")
    reactor.clock.advance(0)
    assert reactor.steps == ["before", "left over", "after"]


def test_calls_run_from_timers_if_other_code_has_replaced_the_iteration() -> None:
    reactor = IdleReactor()
    vars(reactor)["doIteration"] = Mock()
    reactor.loop.install()
    reactor.schedule("commit")
    reactor.clock.advance(0)
    assert reactor.steps == ["commit"]


def test_a_client_is_read_before_a_burst_of_resets_is_cleaned_up() -> None:
    steps: list[str] = []
    ready = dict.fromkeys(range(40), fast_reactor._RESET) | {LATECOMER: 1}
    transports: dict[int, Any] = {}
    for descriptor in ready:
        transport = transports[descriptor] = FastTransport.__new__(FastTransport)
        transport.read_ready = ConnectionResetError
        transport.stopReading = partial(ready.pop, descriptor)
    transports[LATECOMER].read_ready = lambda: ready.pop(LATECOMER) and steps.append("read")
    reactor = SimpleNamespace(
        _selectables=transports,
        _poller=SimpleNamespace(poll=lambda *_: list(ready.items())),
        _disconnectSelectable=lambda *_: steps.append("closed"),
    )
    clock = HeapClock()
    FastLoop(reactor, clock).install()
    while ready:
        reactor.doIteration(0.0)
    transports[0].disconnected = True
    clock.advance(0)
    assert steps == ["read"] + ["closed"] * 39


def test_a_burst_delays_neither_peers_nor_timers_nor_later_clients(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read: list[int] = []
    ready = dict.fromkeys([*range(1_000), PEER], 1)

    def transport(descriptor: int) -> FastTransport:
        def read_ready() -> None:
            read.append(descriptor)
            del ready[descriptor]

        one: Any = FastTransport.__new__(FastTransport)
        one.read_ready, one.is_peer = read_ready, descriptor == PEER
        return one

    # Each read takes a millisecond.
    monkeypatch.setattr(fast_reactor, "monotonic", lambda: len(read) / 1000)
    reactor = SimpleNamespace(
        _selectables={one: transport(one) for one in [*ready, LATECOMER]},
        _poller=SimpleNamespace(poll=lambda *_: list(ready.items())),
    )
    FastLoop(reactor, HeapClock()).install()
    reactor.doIteration(0.0)
    assert PEER in read
    assert len(read) < 30
    assert fast_reactor.postponed_reads(reactor) == len(ready)
    assert fast_reactor.postponed_reads(reactor, at_least_seconds=0.5) == 0
    ready[LATECOMER] = 1
    reactor.doIteration(0.0)
    assert LATECOMER in read
    assert len(read) < 60
    while ready:
        reactor.doIteration(0.0)
    assert [one for one in read if one < PEER] == list(range(1_000))


@pytest.mark.parametrize(("postponed", "accepts"), [(0, 32), (100, 8)])
def test_a_port_accepts_less_while_reads_are_postponed(
    monkeypatch: pytest.MonkeyPatch, postponed: int, accepts: int
) -> None:
    monkeypatch.setattr(fast_reactor, "postponed_reads", lambda _: postponed)
    monkeypatch.setattr(tcp.Port, "doRead", Mock())
    port = fast_reactor.FastPort(0, Mock(accept_allowance=lambda: 100), reactor=Mock())
    port.doRead()
    assert port.numberAccepts == accepts
