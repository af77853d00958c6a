"""Limits on the number of connections, in total and per address."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.logger import LogEvent, capturedLogs, globalLogPublisher

from nuntwist.base.log_throttle import LOG_SECONDS, MAX_REASONS, OTHER_REASONS
from nuntwist.base.metrics import Counters
from nuntwist.net.connection_limits import (
    ConnectionPolicy,
    PolicySettings,
)
from nuntwist.net.connection_slots import SPARE, ConnectionSlots, Slot, SlotPriority
from nuntwist.net.listeners import PortFactory
from nuntwist.net.tcp import TcpFactory
from nuntwist.testing import MemoryNode, MemoryTransport
from nuntwist.testing.clock import HeapClock


def made(most: int = 3, most_of_one: int = 0) -> tuple[Clock, Counters, ConnectionPolicy]:
    clock, counters = Clock(), Counters()
    settings = PolicySettings(connections=most, per_address=most_of_one)
    return clock, counters, ConnectionPolicy(counters, clock, settings)


def limit(most: int = 3, most_of_one: int = 0) -> ConnectionSlots:
    return made(most, most_of_one)[2].connections


def connect(
    gate: ConnectionSlots,
    host: str,
    rank: SlotPriority = SlotPriority.NO_LOGIN,
    *,
    spare: bool = False,
) -> Slot | None:
    slot = gate.add(host, may_stay_spare=spare)
    if slot is not None:
        slot.attach(MemoryTransport())
        slot.transport.slot = slot
        # A direct client in a spare slot is refused at its first request.
        if slot.is_limited and not spare and not gate.admit(slot.transport):
            gate.remove(slot)
            return None
        slot.raise_rank(rank)
    return slot


def evicted(slots: list[Slot | None]) -> list[int]:
    return [number for number, slot in enumerate(slots) if slot and slot.transport.aborted]


def test_unauthenticated_clients_are_evicted_first_and_back_ends_never() -> None:
    _, counters, policy = made(5)
    gate = policy.connections
    ranks = [
        SlotPriority.PROTECTED,
        SlotPriority.VISITOR,
        SlotPriority.NO_LOGIN,
        SlotPriority.VISITOR,
        SlotPriority.NO_LOGIN,
    ]
    slots = [connect(gate, "a", rank) for rank in ranks]
    assert connect(gate, "a") is None
    for host, gone in (("b", [2]), ("c", [2, 4]), ("d", [1, 2, 4])):
        assert connect(gate, host, SlotPriority.VISITOR)
        assert evicted(slots) == gone
    assert connect(gate, "e") is None
    assert (counters.evicted, counters.refused_connections) == (3, 2)


@pytest.mark.parametrize(("most", "most_of_one"), [(100, 2), (2, 0)])
def test_an_ipv6_network_is_one_address(most: int, most_of_one: int) -> None:
    gate = limit(most, most_of_one)
    assert [bool(connect(gate, f"2001:db8::{n}")) for n in range(3)] == [True, True, False]
    assert connect(gate, "2001:db8:0:1::1")


def test_one_address_cannot_keep_the_spare_slots() -> None:
    gate = limit(1)
    connect(gate, "back end", SlotPriority.PROTECTED)
    slots = [connect(gate, "a", spare=True) for _ in range(SPARE)]
    assert connect(gate, "node", spare=True)
    assert evicted(slots) == [0]


def test_silent_connections_of_a_proxy_evict_only_each_other() -> None:
    settings = PolicySettings(connections=2, proxies=("10.0.0.1",))
    gate = ConnectionPolicy(Counters(), Clock(), settings).connections
    visitors = [connect(gate, "a", SlotPriority.VISITOR) for _ in range(2)]
    silent = [connect(gate, "10.0.0.1") for _ in range(SPARE + 2)]
    assert (evicted(visitors), evicted(silent)) == ([], [0, 1])


@given(
    st.lists(
        st.tuples(st.sampled_from("abcd"), st.sampled_from([*SlotPriority, None])), min_size=30
    )
)
def test_eviction_matches_a_brute_force_model(steps: list[tuple[str, SlotPriority | None]]) -> None:
    gate = limit(6, 4)
    there: list[Slot] = []
    for host, rank in steps:
        own = [slot for slot in there if slot.address == host]
        if rank is None:
            if own:
                there.remove(own[0])
                gate.remove(own[0])
            continue
        evictable = [slot for slot in there if slot.rank is not SlotPriority.PROTECTED]
        held = Counter(slot.address for slot in evictable)
        allowed = [
            slot
            for slot in evictable
            if max(held.values())
            == held[slot.address]
            > held[host] + (slot.rank is SlotPriority.VISITOR)
        ]
        new = connect(gate, host, rank)
        assert bool(new) == (len(own) < 4 and (len(there) < 6 or bool(allowed)))
        gone = [slot for slot in there if slot.transport.aborted]
        assert len(gone) == (new is not None and len(there) == 6)
        for victim in gone:
            assert victim in allowed
            assert victim.rank == min(slot.rank for slot in allowed)
            there.remove(victim)
        if new is not None:
            there.append(new)
    for slot in there:
        gate.remove(slot)
    assert vars(gate._regular) == vars(limit(6)._regular)


def test_refused_connections_are_logged_once_a_minute_with_a_count() -> None:
    clock, _, policy = made(1)
    gate = policy.connections
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    try:
        for _ in range(11):
            connect(gate, "a", SlotPriority.VISITOR)
        assert [event["count"] for event in events] == [1]
        clock.advance(LOG_SECONDS)
        connect(gate, "b")
        (line,) = events[1:]
        assert (line["count"], line["last"]) == (10, "b, with 1 connected")
    finally:
        globalLogPublisher.removeObserver(events.append)


def test_a_connection_that_the_factory_refuses_uses_no_slot() -> None:
    policy = made(1, most_of_one=1)[2]

    class Refusing(Factory):
        def buildProtocol(self, addr: object) -> None:
            return None

    there = IPv4Address("TCP", "a", 1)
    assert PortFactory(Refusing(), policy).buildProtocol(there) is None
    protocol = PortFactory(Factory.forProtocol(Protocol), policy).buildProtocol(there)
    assert isinstance(protocol, Protocol)
    assert PortFactory(Factory.forProtocol(Protocol), policy).buildProtocol(there) is None


# -- the TCP port, which other nodes also use --


class Halves(MemoryTransport):
    """A transport whose peer disconnects as soon as the write side is closed."""

    def loseWriteConnection(self) -> None:
        self.loseConnection()


class Port:
    """A TCP port with a connection limit."""

    def __init__(self, most: int) -> None:
        self.node = MemoryNode()
        counters, clock = self.node.core.counters, self.node.clock
        self.peers: list[Protocol] = []
        settings = PolicySettings(connections=most)
        policy = ConnectionPolicy(counters, clock, settings)
        factory = TcpFactory(self.node.core.pipeline, policy, self._peer)
        self.gated = PortFactory(factory, policy, spare=True)

    def _peer(self) -> Protocol:
        self.peers.append(Protocol())
        return self.peers[-1]

    def connect(self) -> tuple[Protocol, MemoryTransport] | None:
        protocol = self.gated.buildProtocol(IPv4Address("TCP", "10.0.0.1", 1))
        if protocol is None:
            return None
        assert isinstance(protocol, Protocol)
        transport = Halves()
        vars(transport)["slot"] = self.gated.claim_slot(transport)
        protocol.makeConnection(transport)
        return protocol, transport


@pytest.fixture
def port() -> Port:
    port = Port(2)
    assert port.connect() is not None
    assert port.connect() is not None
    return port


def test_a_client_over_the_limit_gets_an_error_and_is_disconnected(port: Port) -> None:
    over = port.connect()
    assert over is not None
    protocol, transport = over
    protocol.dataReceived(b"ping\n")
    assert transport.value() == b"ok \nerror there are too many connections \n"
    assert transport.disconnecting
    assert port.node.core.counters.refused_connections == 1


def test_a_silent_client_over_the_limit_is_refused_at_the_handshake_timeout(port: Port) -> None:
    over = port.connect()
    assert over is not None
    over[0].dataReceived(b"pee")
    port.node.clock.advance(PolicySettings().handshake + 1)
    assert over[1].value() == b"ok \nerror there are too many connections \n"
    assert over[1].disconnecting


def test_a_peer_node_is_admitted_over_the_limit(port: Port) -> None:
    over = port.connect()
    assert over is not None
    over[0].dataReceived(b"peer 1 0\n")
    port.node.clock.advance(1_000)
    assert len(port.peers) == 1
    assert over[1].value() == b"ok \n"


def test_the_number_of_spare_slots_is_limited(port: Port) -> None:
    assert [port.connect() is not None for _ in range(SPARE + 2)] == [*[True] * SPARE, False, False]


def test_reasons_beyond_the_limit_are_logged_together() -> None:
    clock = HeapClock()
    policy = ConnectionPolicy(Counters(), clock)
    with capturedLogs() as events:
        for _ in range(2):
            for number in range(MAX_REASONS + 5):
                policy.report("failed_handshakes", "a", f"{number} at {clock.seconds()}")
            assert events[-1]["reason"] == OTHER_REASONS
            clock.advance(LOG_SECONDS)
    assert len(events) == 2 * (MAX_REASONS + 1)
