"""How many may be connected."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.logger import LogEvent, globalLogPublisher

from nuntwist.base.metrics import Counters
from nuntwist.net.connection_limits import (
    LOG_SECONDS,
    ConnectionLimit,
    ConnectionPolicy,
    PolicySettings,
)
from nuntwist.net.listeners import SPARE, PortFactory
from nuntwist.net.tcp import TcpFactory
from nuntwist.testing import MemoryNode, MemoryTransport


def made(most: int = 3, most_of_one: int = 0) -> tuple[Clock, Counters, ConnectionPolicy]:
    clock, counters = Clock(), Counters()
    settings = PolicySettings(connections=most, per_address=most_of_one)
    return clock, counters, ConnectionPolicy(counters, clock, settings)


def limit(most: int = 3, most_of_one: int = 0) -> ConnectionLimit:
    return made(most, most_of_one)[2].connections


def test_so_many_and_no_more() -> None:
    _, counters, policy = made(3)
    gate = policy.connections
    assert [gate.add(host) for host in "aabbb"] == [True, True, True, False, False]
    assert counters.refused_connections == 2
    gate.remove("a")
    assert [gate.add("c"), gate.add("c")] == [True, False]


def test_so_many_of_one_address() -> None:
    gate = limit(100, 2)
    assert [gate.add(host) for host in "aaab"] == [True, True, False, True]
    # A customer's addresses are one.
    assert [gate.add(f"2001:db8::{n}") for n in range(3)] == [True, True, False]
    gate.remove("2001:db8::ffff")
    assert gate.add("2001:db8::7")


@given(st.lists(st.tuples(st.sampled_from("abc"), st.booleans()), max_size=60))
def test_what_goes_makes_room_for_as_many(steps: list[tuple[str, bool]]) -> None:
    gate = limit(5, 2)
    there: list[str] = []
    for host, comes in steps:
        if comes:
            fits = len(there) < 5 and there.count(host) < 2
            assert gate.add(host) == fits
            if fits:
                there.append(host)
        elif host in there:
            there.remove(host)
            gate.remove(host)
    for host in there:
        gate.remove(host)
    assert [gate.add(host) for host in "aabbc"] == [True] * 5


def test_it_is_logged_once_a_minute_with_a_count() -> None:
    clock, _, policy = made(1)
    gate = policy.connections
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    try:
        for _ in range(11):
            gate.add("a")
        assert [event["count"] for event in events] == [1]
        clock.advance(LOG_SECONDS)
        gate.add("b")
        (line,) = events[1:]
        assert (line["count"], line["last"]) == (10, "b, with 1 connected")
    finally:
        globalLogPublisher.removeObserver(events.append)


def test_a_factory_that_makes_none_counts_none() -> None:
    policy = made(1)[2]

    class Refusing(Factory):
        def buildProtocol(self, addr: object) -> None:
            return None

    there = IPv4Address("TCP", "a", 1)
    assert PortFactory(Refusing(), policy).buildProtocol(there) is None
    protocol = PortFactory(Factory.forProtocol(Protocol), policy).buildProtocol(there)
    assert isinstance(protocol, Protocol)
    assert PortFactory(Factory.forProtocol(Protocol), policy).buildProtocol(there) is None


# -- the port where nodes come too --


class Halves(MemoryTransport):
    """One whose other side closes as soon as it is told of the end."""

    def loseWriteConnection(self) -> None:
        self.loseConnection()


class Port:
    """A port for lines with a gate, and what connects to it."""

    def __init__(self, most: int) -> None:
        self.node = MemoryNode()
        counters, clock = self.node.node.counters, self.node.clock
        self.peers: list[Protocol] = []
        settings = PolicySettings(connections=most)
        policy = ConnectionPolicy(counters, clock, settings)
        factory = TcpFactory(self.node.node.pipeline, policy, self._peer)
        self.gated = PortFactory(factory, policy, spare=SPARE)

    def _peer(self) -> Protocol:
        self.peers.append(Protocol())
        return self.peers[-1]

    def connect(self) -> tuple[Protocol, MemoryTransport] | None:
        protocol = self.gated.buildProtocol(IPv4Address("TCP", "10.0.0.1", 1))
        if protocol is None:
            return None
        assert isinstance(protocol, Protocol)
        transport = Halves()
        protocol.makeConnection(transport)
        return protocol, transport


@pytest.fixture
def port() -> Port:
    port = Port(2)
    assert port.connect() is not None
    assert port.connect() is not None
    return port


def test_a_client_over_the_limit_is_told(port: Port) -> None:
    over = port.connect()
    assert over is not None
    protocol, transport = over
    protocol.dataReceived(b"ping\n")
    assert transport.value() == b"ok \nerror there are too many connections \n"
    assert transport.disconnecting
    assert port.node.node.counters.refused_connections == 1


def test_who_says_nothing_over_the_limit_is_told_soon(port: Port) -> None:
    over = port.connect()
    assert over is not None
    over[0].dataReceived(b"pee")
    port.node.clock.advance(PolicySettings().handshake + 1)
    assert over[1].value() == b"ok \nerror there are too many connections \n"
    assert over[1].disconnecting


def test_a_node_over_the_limit_goes_on(port: Port) -> None:
    over = port.connect()
    assert over is not None
    over[0].dataReceived(b"peer 1 0\n")
    port.node.clock.advance(1_000)
    assert len(port.peers) == 1
    assert over[1].value() == b"ok \n"


def test_the_spare_ones_are_not_many(port: Port) -> None:
    assert [port.connect() is not None for _ in range(SPARE + 2)] == [*[True] * SPARE, False, False]
