"""A burst of thousands of ready sockets is read over several reactor iterations.

Connections from other nodes, and sockets that become ready later, do not wait for the whole burst.
"""

from __future__ import annotations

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
        threadCallQueue=[],
        running=True,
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
        threadCallQueue=[],
        running=True,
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
