"""Other nodes connect to the client port: the switch to the peer protocol, limits, and shutdown."""

import random
from collections.abc import Iterator

import pytest
from twisted.logger import LogEvent, globalLogPublisher

from nuntwist.base.log_throttle import LOG_SECONDS
from nuntwist.cluster.peers.connection import (
    CLOSING_SECONDS,
    HANDSHAKE_SECONDS,
    TOO_MANY_FAILURES,
    PeerProtocol,
)
from nuntwist.cluster.peers.connection_manager import MAX_HANDSHAKES, ConnectionManager
from nuntwist.cluster.peers.frames import Idle, encode
from nuntwist.cluster.peers.handshake import ITSELF, Handshake, Peer
from nuntwist.cluster.peers.table import ConnectionTable
from nuntwist.model.access.tokens.login_throttle import (
    FIRST_PAUSE,
    FORGIVEN_SECONDS,
    MAX_PAUSE,
    LoginThrottle,
)
from nuntwist.net.connection_slots import SlotPriority
from nuntwist.net.tcp import TcpFactory
from nuntwist.testing import Connection, MemoryNode

KEY = b"k" * 32
LIMIT = 3
"""The number of failed handshakes (wrong proofs of the secret) before an address is throttled."""


class Port:
    """A node that accepts both clients and other nodes on its TCP port."""

    def __init__(self) -> None:
        self.node = MemoryNode()
        self.connected_nodes: list[int] = []
        self.disconnected_nodes = 0
        self.messages: list[object] = []
        clock = self.node.clock
        throttle = LoginThrottle(LIMIT, clock)
        self.doors = ConnectionManager(
            Peer(1, "here:1"),
            KEY,
            self,
            ConnectionTable(1, clock),
            lambda address: None,
            clock,
            random.Random(1),
            0.1,
            0.5,
            throttle,
        )
        self.lines = TcpFactory(self.node.core.pipeline, self.node.policy, self.doors.accept)

    def connected(self, connection: PeerProtocol) -> None:
        assert connection.peer is not None
        self.connected_nodes.append(connection.peer.node)

    def received(self, connection: PeerProtocol, message: object) -> None:
        self.messages.append(message)

    def disconnected(self, connection: PeerProtocol) -> None:
        self.disconnected_nodes += 1

    def connect(self) -> Caller:
        return Caller(self)

    @property
    def connections(self) -> int:
        """The number of client connections."""
        return self.node.core.counters.connections


class Caller(Connection):
    """An incoming connection that can switch from the client protocol to the peer protocol."""

    def __init__(self, port: Port) -> None:
        super().__init__(port.node, port.lines)
        assert self.taken() == b"ok \n"
        hand_over = self.protocol._hand_over

        def seen(peer: PeerProtocol, data: bytes) -> None:
            client = self.protocol.session
            hand_over(peer, data)
            assert client.status.closed
            self.protocol = peer

        self.protocol._hand_over = seen

    def shake(
        self, number: int = 2, size: int = 1 << 20, then: bytes = b"", key: bytes = KEY
    ) -> str | None:
        """Perform the handshake as a node, and send its lines in chunks of ``size`` bytes.

        :return: the reason for a refusal, or None.
        """
        shake = Handshake(Peer(number, "there:1"), key, random.Random(number), True)
        lines = shake.opening
        while lines:
            if shake.peer is not None:
                lines += then
            for at in range(0, len(lines), size):
                self.deliver(lines[at : at + size])
            lines = b""
            for line in self.taken().splitlines():
                lines += shake.receive(line)
        return shake.refusal


@pytest.fixture
def port() -> Port:
    return Port()


@pytest.fixture
def events() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    observer = events.append
    globalLogPublisher.addObserver(observer)
    yield events
    globalLogPublisher.removeObserver(observer)


def log_lines(events: list[LogEvent]) -> list[str]:
    return [f"{event['why']}{event['more']}" for event in events if "more" in event]


@pytest.mark.parametrize(
    ("key", "rank"), [(KEY, SlotPriority.PROTECTED), (b"x" * 32, SlotPriority.NO_LOGIN)]
)
def test_a_connection_is_protected_from_eviction_only_after_a_valid_handshake(
    port: Port, key: bytes, rank: SlotPriority
) -> None:
    caller = port.connect()
    slot = port.node.policy.connections.add("10.0.0.1")
    assert slot is not None
    vars(caller.transport)["slot"] = slot
    caller.shake(key=key)
    assert slot.rank is rank


# -- the first bytes -------------------------------------------------------------------------


@pytest.mark.parametrize("size", [1, 2, 5, 6, 1 << 20])
def test_a_node_is_accepted_however_its_bytes_are_split(port: Port, size: int) -> None:
    caller = port.connect()
    assert port.connections == 1
    caller.shake(size=size, then=encode(Idle()))
    assert port.connected_nodes == [2]
    assert port.connections == 0
    assert not port.lines.clients
    assert caller.transport.producer is None
    caller.close()
    assert port.disconnected_nodes == 1
    assert port.connections == 0
    assert port.node.timers() == []


@pytest.mark.parametrize(
    ("sent", "response"),
    [
        (b"ping\n", b"pong\nok \n"),
        (b"p\n", b"error unknown command: p \n"),
        (b"pe\n", b"error unknown command: pe \n"),
        (b"peer\n", b"error unknown command: peer \n"),
        (b"peer\tx\n", None),
        (b"PEER 1\n", b"error unknown command: PEER \n"),
        (b"ping\npeer 1\n", b"pong\nok \nerror unknown command: peer \n"),
    ],
)
@pytest.mark.parametrize("size", [1, 3, 1 << 20])
def test_a_client_whose_command_resembles_the_handshake_gets_an_immediate_response(
    port: Port, sent: bytes, response: bytes | None, size: int
) -> None:
    caller = port.connect()
    for at in range(0, len(sent), size):
        caller.deliver(sent[at : at + size])
    log_lines = caller.taken()
    assert log_lines == response if response is not None else log_lines.startswith(b"error ")
    assert port.connections == 1
    assert not caller.closed


def test_a_handshake_is_recognized_only_at_the_start_of_a_connection(port: Port) -> None:
    caller = port.connect()
    caller.deliver(b"pi")
    caller.deliver(b"ng\n")
    assert caller.taken() == b"pong\nok \n"
    caller.deliver(b"peer 1\n")
    assert caller.taken() == b"error unknown command: peer \n"


def test_a_node_alone_treats_the_handshake_as_an_unknown_command() -> None:
    client = MemoryNode().tcp()
    assert client.ask("peer 1 2 3") == "error unknown command: peer \n"
    assert not client.closed


def test_a_connection_that_ends_within_the_word_peer_is_closed(port: Port) -> None:
    caller = port.connect()
    caller.deliver(b"pee")
    caller.protocol.readConnectionLost()
    port.node.settle()
    assert caller.closed or caller.transport.disconnecting
    caller.close()
    assert port.connections == 0


def test_a_peer_connection_receives_no_watch_events(port: Port) -> None:
    caller = port.connect()
    caller.shake()
    caller.taken()
    watcher = port.node.admin("create-db d t", "use-db d t", "watch k", "set k 1")
    watcher.close()
    port.node.settle()
    assert caller.taken() == b""


# -- limits ----------------------------------------------------------------------------------


def test_the_oldest_handshake_is_closed_when_too_many_are_pending(
    port: Port, events: list[LogEvent]
) -> None:
    callers = [port.connect() for _ in range(MAX_HANDSHAKES + 3)]
    connected = port.connect()
    connected.shake()
    for caller in callers:
        caller.deliver(b"peer 1 ")
    port.node.settle()
    assert [caller.closed for caller in callers] == [True] * 3 + [False] * MAX_HANDSHAKES
    # A peer that has completed its handshake does not count, and stays connected.
    assert not connected.closed
    assert log_lines(events) == ["too many handshakes have begun"]
    another = port.connect()
    another.shake(number=3)
    assert port.connected_nodes == [2, 3]


def test_failed_and_abandoned_handshakes_free_their_slots(port: Port) -> None:
    for _ in range(3 * MAX_HANDSHAKES):
        caller = port.connect()
        caller.deliver(b"peer rubbish\n")
        port.node.settle()
        assert caller.closed
        assert b"refused" in caller.taken()
    for _ in range(3 * MAX_HANDSHAKES):
        caller = port.connect()
        caller.deliver(b"peer ")
        caller.close()
    assert port.node.timers() == []


def test_a_stalled_handshake_times_out(port: Port) -> None:
    caller = port.connect()
    caller.deliver(b"peer ")
    port.node.clock.advance(HANDSHAKE_SECONDS + 0.1)
    assert caller.closed


def test_invalid_handshakes_are_logged_once_a_minute(port: Port, events: list[LogEvent]) -> None:
    for _ in range(3):
        for _ in range(10):
            port.connect().deliver(b"peer rubbish\n")
        port.node.clock.advance(LOG_SECONDS)
    assert log_lines(events) == [
        "that is no line of the handshake",
        *["that is no line of the handshake (9 more since the last such line)"] * 2,
    ]


def test_a_connection_from_the_node_itself_is_closed_without_a_log_message(
    port: Port, events: list[LogEvent]
) -> None:
    caller = port.connect()
    caller.shake(number=1)
    port.node.settle()
    assert caller.closed
    assert log_lines(events) == []


# -- shutdown --------------------------------------------------------------------------------------


def test_stopping_closes_peer_connections_and_handshakes_but_not_clients(
    port: Port, events: list[LogEvent]
) -> None:
    connected, begun, client = port.connect(), port.connect(), port.connect()
    connected.shake()
    begun.deliver(b"peer 1 ")
    done: list[None] = []
    port.doors.stop().addCallback(done.append)
    assert done == []
    port.node.settle()
    assert done == [None]
    assert (connected.closed, begun.closed, client.closed) == (True, True, False)
    assert port.disconnected_nodes == 1
    # After the stop, a new handshake is treated as an unknown command.
    client.deliver(b"peer 1 2 3\n")
    assert client.taken() == b"error unknown command: peer \n"
    port.doors.stop().addCallback(done.append)
    assert done == [None, None]
    assert log_lines(events) == []
    client.close()
    assert port.node.timers() == []


def test_a_refused_connection_that_does_not_close_is_aborted(port: Port) -> None:
    caller = port.connect()
    lose, caller.transport.lose = caller.transport.lose, lambda: None
    caller.deliver(b"peer rubbish\n")
    assert caller.transport.disconnecting
    assert caller.transport.producer is None
    port.node.clock.advance(CLOSING_SECONDS - 0.01)
    assert not caller.transport.aborted
    caller.transport.lose = lose
    port.node.clock.advance(0.02)
    assert caller.transport.aborted
    assert caller.closed
    assert ITSELF not in caller.taken().decode()


# -- guessing the secret ---------------------------------------------------------------------------

WRONG = "the other node says: the two nodes do not have the same secret"
LATER = f"the other node says: {TOO_MANY_FAILURES}"


def test_an_address_that_sends_wrong_proofs_is_throttled(
    port: Port, events: list[LogEvent]
) -> None:
    clock = port.node.clock
    for _ in range(LIMIT):
        assert port.connect().shake(key=b"x" * 32) == WRONG
    # One more proof is checked. After that, even a correct proof is refused for a while.
    assert port.connect().shake(key=b"x" * 32) == WRONG
    for key in (KEY, b"x" * 32):
        caller = port.connect()
        assert caller.shake(key=key) == LATER
        assert caller.transport.disconnecting
    assert port.connected_nodes == []
    assert len(log_lines(events)) == 2
    # Clients from the same address are not throttled.
    assert port.node.admin().ask("ping") == "pong\nok \n"
    # After the pause, a correct proof is accepted again.
    clock.advance(FIRST_PAUSE * 2)
    assert port.connect().shake() is None
    assert port.connected_nodes == [2]


def test_an_address_that_has_proved_the_secret_before_is_not_throttled(port: Port) -> None:
    caller = port.connect()
    assert caller.shake() is None
    caller.close()
    for _ in range(5 * LIMIT):
        assert port.connect().shake(key=b"x" * 32) == WRONG
    assert port.connect().shake() is None


@pytest.mark.many_cases
def test_an_hour_of_guessing_gets_only_a_few_proofs_checked(port: Port) -> None:
    hour = 3600
    looked_at = 0
    for _ in range(hour):
        looked_at += port.connect().shake(key=b"x" * 32) == WRONG
        port.node.clock.advance(1.0)
    assert looked_at <= LIMIT + 10 + hour / FORGIVEN_SECONDS
    port.node.clock.advance(MAX_PAUSE)
    assert port.connect().shake() is None


def test_a_node_is_not_throttled_after_its_wrong_secret_is_corrected(port: Port) -> None:
    for _ in range(LIMIT - 1):
        port.connect().shake(key=b"x" * 32)
    for _ in range(20):
        assert port.connect().shake() is None
