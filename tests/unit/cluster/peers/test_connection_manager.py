"""Outgoing connections to other nodes: when they are retried, and what is logged."""

import random
from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionRefusedError, TimeoutError
from twisted.logger import LogEvent, globalLogPublisher
from twisted.python.failure import Failure

from nuntwist.cluster.peers.connection import CLOSING_SECONDS, PeerProtocol
from nuntwist.cluster.peers.connection_manager import (
    CHECK_SECONDS,
    FIRST_DELAY,
    LASTING_SECONDS,
    MAX_DELAY,
    MAX_REASONS,
    MAX_REFUSED,
    ConnectionManager,
)
from nuntwist.cluster.peers.handshake import ITSELF, Handshake, Peer
from nuntwist.testing import HeapClock, MemoryTransport

KEY = b"k" * 32
BEAT, SILENCE = 0.1, 0.5
LATER = CHECK_SECONDS + 0.01
"""The maximum time by which an action can be late, because it waits for the next periodic check."""


class There:
    """A fake endpoint that simulates the node at one address.

    :ivar attempts: the times of the connection attempts.
    :ivar open: the protocol and the transport of each open connection.
    """

    def __init__(self, world: World, node: int) -> None:
        self.world, self.node, self.key = world, node, KEY
        self.attempts: list[float] = []
        self.reason: Exception | None = None
        self.responds, self.closes_at_once, self.says = True, False, b""
        self.is_slow = False
        self.open: list[tuple[Any, MemoryTransport]] = []
        self.pending: list[Deferred[Any]] = []
        self.factories: list[Any] = []
        self.notifications: list[bytes] = []

    def connect(self, factory: Any) -> Deferred[Any]:
        self.attempts.append(self.world.clock.seconds())
        created: Deferred[Any] = Deferred()
        if self.reason is not None:
            created.errback(Failure(self.reason))
            return created
        self.pending.append(created)
        self.factories.append(factory)
        if self.responds:
            self.respond()
        return created

    def respond(self) -> None:
        """Accept the most recent connection attempt."""
        created, factory = self.pending.pop(), self.factories.pop()
        protocol, transport = factory.buildProtocol(None), MemoryTransport()
        end = protocol, transport
        self.open.append(end)
        transport.lose = lambda: self.world.clock.callLater(0, self.lose, end)
        protocol.makeConnection(transport)
        created.callback(protocol)
        if not self.is_slow:
            self.shake(*end)

    def shake(self, protocol: Any, transport: MemoryTransport) -> None:
        """Perform the remote side of the handshake, or send ``says`` instead if it is set."""
        if self.says:
            protocol.dataReceived(b"ok \n" + self.says)
            return
        other = Handshake(Peer(self.node, f"there:{self.node}"), self.key, random.Random(5), False)
        while data := transport.value():
            transport.clear()
            for line in data.splitlines():
                self.notifications.append(line)
                protocol.dataReceived(other.receive(line))
        if self.closes_at_once:
            transport.lose()

    def lose(self, end: tuple[Any, MemoryTransport]) -> None:
        if end in self.open:
            self.open.remove(end)
            end[0].connectionLost(Failure(ConnectionDone()))

    def lose_all(self) -> None:
        for end in tuple(self.open):
            self.lose(end)


class Links:
    """A fake of the table of connected peers."""

    def __init__(self, world: World) -> None:
        self.world = world

    def __contains__(self, node: object) -> bool:
        return node in self.world.connections | self.world.theirs

    def at(self, address: str) -> int | None:
        return self.world.at.get(address)


class World:
    """A ConnectionManager, and the fake endpoints to which it connects.

    :ivar connections: the nodes to which the manager has connected.
    :ivar theirs: the nodes that have connected to this node themselves.
    """

    def __init__(self) -> None:
        self.clock = HeapClock()
        self.connections: set[int] = set()
        self.theirs: set[int] = set()
        self.at: dict[str, int] = {}
        self.there: dict[str, There] = {}
        self.peering = ConnectionManager(
            Peer(1, "here:1"),
            KEY,
            self,
            Links(self),
            self.endpoint_for,
            self.clock,
            random.Random(3),
            BEAT,
            SILENCE,
        )

    def endpoint_for(self, address: str) -> Any:
        if address == "-":
            raise ValueError("that is no address")
        return self.there.setdefault(address, There(self, len(self.there) + 2))

    def connected(self, connection: PeerProtocol) -> None:
        assert connection.peer is not None
        self.connections.add(connection.peer.node)

    def received(self, connection: PeerProtocol, message: object) -> None:
        pass

    def disconnected(self, connection: PeerProtocol) -> None:
        self.connections.clear()

    def run(self, seconds: float, talk: bool = True) -> None:
        """Advance the clock. With ``talk``, the remote nodes keep their connections alive."""
        for _ in range(round(seconds / 0.01)):
            self.clock.advance(0.01)
            for there in self.there.values():
                for protocol, _ in there.open if talk else ():
                    protocol.heard = self.clock.seconds()

    def to(self, address: str, **how: Any) -> There:
        """Configure the endpoint at an address, and tell the manager to connect to it."""
        there = self.endpoint_for(address)
        for name, value in how.items():
            setattr(there, name, value)
        self.peering.set_addresses([address])
        return there


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def events() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    observer = events.append
    globalLogPublisher.addObserver(observer)
    yield events
    globalLogPublisher.removeObserver(observer)


def log_lines(events: list[LogEvent]) -> list[str]:
    """Return the reason and the advice of each log message whose level is not info."""
    return [
        f"{event['why']}{event.get('remedy', '')}"
        for event in events
        if event["log_level"].name != "info"
    ]


def said(events: list[LogEvent], words: str) -> int:
    """Count the log messages that contain these words."""
    return sum(words in str(event.get("log_format")) for event in events)


def gaps(there: There) -> list[float]:
    """Return the intervals between consecutive connection attempts."""
    return [
        later - earlier for earlier, later in zip(there.attempts, there.attempts[1:], strict=False)
    ]


def test_retries_back_off_with_jitter_up_to_the_maximum_delay(
    world: World, events: list[LogEvent]
) -> None:
    there = world.to("a:1", reason=ConnectionRefusedError())
    world.run(60.0)
    between = gaps(there)
    assert FIRST_DELAY / 2 <= between[0] <= FIRST_DELAY + LATER
    assert MAX_DELAY / 2 <= min(between[10:]) < max(between[10:]) <= MAX_DELAY + LATER
    assert len({round(gap, 1) for gap in between[10:]}) > 5
    assert len(log_lines(events)) == 1
    assert log_lines(events)[0].endswith("check that the node runs and listens there")
    there.reason = None
    world.run(MAX_DELAY + LATER)
    assert world.connections == {2}
    assert said(events, "is reachable again") == 1


def test_an_attempt_that_timed_out_is_retried_without_a_long_back_off(world: World) -> None:
    """A firewall drops all packets. The node must reconnect soon after the firewall opens."""
    there = world.to("a:1", responds=False)
    for _ in range(20):
        world.run(2.0)
        there.factories.clear()
        there.pending.pop().errback(Failure(TimeoutError()))
        attempts = len(there.attempts)
        world.run(FIRST_DELAY + LATER)
        assert len(there.attempts) == attempts + 1
    assert min(gaps(there)) >= 2.0 + FIRST_DELAY / 2
    world.run(2.0)
    there.responds = True
    there.pending.pop().errback(Failure(TimeoutError()))
    world.run(FIRST_DELAY + LATER)
    assert world.connections == {2}


def test_each_failure_reason_is_logged_once_up_to_a_limit(
    world: World, events: list[LogEvent]
) -> None:
    there = world.to("a:1", reason=ConnectionRefusedError())
    world.run(5.0)
    there.reason = TimeoutError()
    world.run(5.0)
    there.reason = ConnectionRefusedError()
    world.run(5.0)
    assert len(log_lines(events)) == 2
    for number in range(50):
        there.reason = OSError(f"reason {number}")
        world.run(2.0)
    assert len(log_lines(events)) == MAX_REASONS
    there.reason = None
    world.run(2.0)
    there.reason = TimeoutError()
    there.lose_all()
    world.run(5.0)
    assert len(log_lines(events)) == MAX_REASONS + 1


def test_a_long_lived_connection_is_reopened_at_once(world: World) -> None:
    there = world.to("a:1")
    world.run(LASTING_SECONDS + 0.1)
    there.lose_all()
    world.run(LATER)
    assert len(there.attempts) == 2


def test_a_silent_connection_is_closed_and_reopened(world: World, events: list[LogEvent]) -> None:
    there = world.to("a:1")
    world.run(2.0)
    there.responds = False
    world.run(SILENCE + BEAT, talk=False)
    world.run(LATER)
    assert len(there.attempts) == 2
    assert ["silent" in line for line in log_lines(events)] == [True]


def test_connections_that_close_at_once_are_retried_with_back_off(world: World) -> None:
    there = world.to("a:1", closes_at_once=True)
    world.run(60.0)
    assert len(there.attempts) < 60
    assert min(gaps(there)[10:]) >= MAX_DELAY / 2


def test_no_attempts_are_made_while_the_peer_has_its_own_connection_open(
    world: World, events: list[LogEvent]
) -> None:
    # The peer closes the outgoing connection, because it keeps the one that it has opened.
    there = world.to("a:1", closes_at_once=True)
    world.theirs.add(2)
    world.run(0.5)
    there.closes_at_once = False
    assert len(there.attempts) == 1
    world.run(60.0)
    assert len(there.attempts) == 1
    world.theirs.clear()
    world.run(LATER)
    assert len(there.attempts) == 2
    assert world.connections == {2}
    assert log_lines(events) == []


def test_an_address_is_not_dialed_while_a_connected_peer_announces_it(world: World) -> None:
    world.at["a:1"] = 9
    world.theirs.add(9)
    there = world.to("a:1")
    world.run(30.0)
    assert there.attempts == []
    world.at.clear()
    world.theirs.clear()
    world.run(LATER)
    assert len(there.attempts) == 1


def test_an_incoming_connection_from_an_unreachable_peer_is_logged_as_recovery(
    world: World, events: list[LogEvent]
) -> None:
    there = world.to("a:1")
    world.run(2.0)
    there.reason = ConnectionRefusedError()
    there.lose_all()
    world.run(5.0)
    world.theirs.add(2)
    world.run(5.0)
    assert said(events, "is reachable again") == 1
    world.theirs.clear()
    world.run(5.0)
    assert len(log_lines(events)) == 2


def test_another_node_at_the_same_address_is_found(world: World) -> None:
    there = world.to("a:1")
    world.run(2.0)
    there.node = 50
    there.lose_all()
    world.run(LATER)
    assert world.connections == {50}


def test_the_own_address_of_a_node_is_dialed_rarely_and_logged_once(
    world: World, events: list[LogEvent]
) -> None:
    there = world.to("a:1", says=b"refused %b\n" % ITSELF.encode())
    world.run(120.0)
    assert min(gaps(there)[15:]) >= MAX_REFUSED / 2
    assert log_lines(events) == []
    assert said(events, "own address") == 1
    assert world.peering.is_listed("a:1")


@pytest.mark.parametrize(
    ("says", "remedy"),
    [
        (b"refused the two nodes do not have the same secret\n", "NUN_CLUSTER_SECRET"),
        (b"refused version 2 is spoken here, not 1\n", "versions"),
        (b"error unknown command: peer \n", "a node in a replica set"),
        (b"HTTP/1.1 400 Bad Request\r\n", "a node in a replica set"),
    ],
)
def test_a_refusal_is_logged_once_with_advice_and_retried_rarely(
    world: World, events: list[LogEvent], says: bytes, remedy: str
) -> None:
    there = world.to("a:1", says=says)
    world.run(120.0)
    assert len(log_lines(events)) == 1
    assert remedy in log_lines(events)[0]
    assert MAX_REFUSED / 2 <= min(gaps(there)[15:]) <= MAX_REFUSED + LATER
    # Once the peer has accepted a connection, later failures get the normal back-off.
    there.says = b""
    world.run(MAX_REFUSED + LATER)
    assert world.connections == {2}
    there.reason = ConnectionRefusedError()
    there.lose_all()
    world.run(60.0)
    assert max(gaps(there)[-10:]) <= MAX_DELAY + LATER


def test_an_invalid_address_is_logged_once_and_does_not_affect_the_others(
    world: World, events: list[LogEvent]
) -> None:
    for _ in range(3):
        world.peering.set_addresses(["-", "a:1"])
        world.run(1.0)
    assert world.connections == {2}
    assert log_lines(events) == ["that is no address"]
    assert len(world.there["a:1"].attempts) == 1


def test_the_connection_to_a_removed_address_is_closed_and_not_reopened(world: World) -> None:
    first, second = world.to("a:1"), world.endpoint_for("b:1")
    world.run(2.0)
    world.peering.set_addresses(["b:1"])
    world.run(10.0)
    assert (len(first.attempts), first.open) == (1, [])
    assert len(second.open) == 1


@pytest.mark.parametrize(
    "how",
    [
        {},
        {"responds": False},
        {"reason": ConnectionRefusedError()},
        {"says": b"peer 1 "},
        {"closes_at_once": True},
    ],
    ids=["connected", "connecting", "waiting", "shaking hands", "resting"],
)
@pytest.mark.parametrize("is_removed", [False, True])
def test_stopping_in_any_state_leaves_no_connection_and_no_timer(
    world: World, events: list[LogEvent], how: dict[str, Any], is_removed: bool
) -> None:
    there = world.to("a:1", **how)
    world.run(0.02)
    if "closes_at_once" in how:
        world.theirs.add(2)
        world.run(2.0)
    before = len(log_lines(events))
    if is_removed:
        world.peering.set_addresses([])
    done: list[None] = []
    world.peering.stop().addCallback(done.append)
    assert done == [] or not there.open
    world.run(0.01)
    assert done == [None]
    assert there.open == []
    assert world.clock.getDelayedCalls() == []
    assert len(log_lines(events)) == before
    world.peering.set_addresses(["a:1"])
    world.run(5.0)
    assert world.clock.getDelayedCalls() == []


def test_stopping_aborts_a_connection_that_does_not_close_in_time(world: World) -> None:
    there = world.to("a:1")
    world.run(2.0)
    ((_, transport),) = there.open
    lose, transport.lose = transport.lose, lambda: None
    done: list[None] = []
    world.peering.stop().addCallback(done.append)
    assert (transport.disconnecting, transport.aborted) == (True, False)
    world.run(CLOSING_SECONDS - 0.1)
    assert not transport.aborted
    transport.lose = lose
    world.run(0.2)
    assert transport.aborted
    assert done == [None]
    assert world.clock.getDelayedCalls() == []


def test_a_slow_attempt_is_dropped_if_the_peer_has_connected_meanwhile(
    world: World, events: list[LogEvent]
) -> None:
    there = world.to("a:1")
    world.run(2.0)
    there.responds, there.is_slow = False, True
    there.lose_all()
    world.run(0.5)
    # The peer connects to this node while the attempt is pending.
    world.theirs.add(2)
    there.respond()
    world.run(0.02)
    assert there.open == []
    assert world.connections == set()
    world.run(20.0)
    assert len(there.attempts) == 2
    assert log_lines(events) == []


def test_a_failed_attempt_is_not_logged_if_the_peer_has_connected_meanwhile(
    world: World, events: list[LogEvent]
) -> None:
    there = world.to("a:1")
    world.run(2.0)
    there.responds = False
    there.lose_all()
    world.run(0.5)
    world.theirs.add(2)
    there.pending.pop().errback(Failure(TimeoutError()))
    world.run(5.0)
    assert log_lines(events) == []
    assert len(there.attempts) == 2
