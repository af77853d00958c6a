"""A connection between two nodes: the handshake, the messages, and the reasons for closing it."""

import random
from typing import Any

import pytest
from twisted.internet.error import ConnectionDone
from twisted.logger import LogEvent, globalLogPublisher
from twisted.python.failure import Failure

from nuntwist.cluster.bully.election.messages import Heartbeat, Vote
from nuntwist.cluster.peers.connection import (
    HANDSHAKE_SECONDS,
    HANDSHAKE_SILENCE_BEATS,
    PeerProtocol,
)
from nuntwist.cluster.peers.frames import PeerMessage, encode
from nuntwist.cluster.peers.handshake import (
    LONGEST,
    Handshake,
    Peer,
)
from nuntwist.testing import HeapClock, MemoryTransport

KEY = b"k" * 32
BEAT, SILENCE = 0.1, 0.5


class Seen:
    """Records the callbacks that one end of the connection receives."""

    def __init__(self) -> None:
        self.peers: list[Peer | None] = []
        self.messages: list[PeerMessage] = []
        self.why: list[str | None] = []
        self.gone = 0

    def settled(self, connection: PeerProtocol, why: str | None) -> None:
        self.why.append(why)

    def connected(self, connection: PeerProtocol) -> None:
        self.peers.append(connection.peer)

    def received(self, connection: PeerProtocol, message: PeerMessage) -> None:
        self.messages.append(message)

    def disconnected(self, connection: PeerProtocol) -> None:
        self.gone += 1


class Wire:
    """Two peer protocols that are connected in memory.

    :ivar cut: whether all sent data is dropped.
    """

    def __init__(self, key: bytes = KEY, greeting: bytes = b"") -> None:
        self.clock, self.cut = HeapClock(), False
        rng = random.Random(1)
        self.seen = Seen(), Seen()
        shakes = (
            Handshake(Peer(1, "a:1"), KEY, rng, True),
            Handshake(Peer(2, "b:2"), key, rng, False),
        )
        self.ends = [
            PeerProtocol(
                shake, seen, self.clock, BEAT, SILENCE, seen.settled, lambda connection: None
            )
            for shake, seen in zip(shakes, self.seen, strict=True)
        ]
        self.transports = [MemoryTransport(), MemoryTransport()]
        self.lost = [False, False]
        for place, (end, transport) in enumerate(zip(self.ends, self.transports, strict=True)):
            transport.lose = lambda place=place: self._lose(place)
            end.makeConnection(transport)
        if greeting:
            self.ends[0].dataReceived(greeting)

    def _lose(self, place: int) -> None:
        self.clock.callLater(0, self.close, place)

    def close(self, place: int) -> None:
        """Close both ends of the connection, starting with ``place``."""
        self.pump()
        for one in (place, 1 - place):
            if not self.lost[one]:
                self.lost[one] = True
                self.ends[one].connectionLost(Failure(ConnectionDone()))

    def pump(self, size: int = 1 << 20) -> None:
        """Deliver all sent data, in chunks of ``size`` bytes."""
        moved = True
        while moved:
            moved = False
            for place, transport in enumerate(self.transports):
                data = transport.value()
                transport.clear()
                if data and not self.cut and not self.lost[1 - place]:
                    moved = True
                    for at in range(0, len(data), size):
                        self.ends[1 - place].dataReceived(data[at : at + size])

    def run(self, seconds: float) -> None:
        """Advance the clock, and deliver data without delay."""
        for _ in range(round(seconds / 0.05)):
            self.clock.advance(0.05)
            self.pump()


@pytest.fixture
def warnings() -> Any:
    events: list[LogEvent] = []
    observer = events.append
    globalLogPublisher.addObserver(observer)
    yield events
    globalLogPublisher.removeObserver(observer)


@pytest.mark.parametrize("size", [1, 7, 1 << 20])
@pytest.mark.parametrize("greeting", [b"", b"ok \n"])
def test_both_ends_exchange_messages_after_the_handshake(size: int, greeting: bytes) -> None:
    wire = Wire(greeting=greeting)
    wire.pump(size)
    assert [seen.peers for seen in wire.seen] == [[Peer(2, "b:2")], [Peer(1, "a:1")]]
    for end in wire.ends:
        end.send(Vote(3))
        end.send(Heartbeat(4, 0.5))
    wire.pump(size)
    assert [seen.messages for seen in wire.seen] == [[Vote(3), Heartbeat(4, 0.5)]] * 2


def test_a_frame_that_arrives_with_the_last_handshake_line_is_delivered() -> None:
    wire = Wire()
    accepting = wire.ends[1]
    connected = wire.seen[1].connected
    wire.seen[1].connected = lambda connection: (connected(connection), accepting.send(Vote(9)))  # type: ignore[method-assign, assignment, func-returns-value]
    wire.pump()
    assert wire.seen[0].messages == [Vote(9)]


def test_no_message_is_sent_or_accepted_before_the_handshake_is_complete() -> None:
    wire = Wire()
    wire.transports[0].clear()
    wire.ends[0].send(Vote(1))
    assert wire.transports[0].value() == b""
    wire.ends[1].dataReceived(encode(Vote(1)) + b"\n")
    assert wire.seen[1].messages == []
    assert wire.transports[1].disconnecting


def test_keepalives_keep_an_idle_connection_open() -> None:
    wire = Wire()
    wire.pump()
    wire.run(10.0)
    assert wire.lost == [False, False]
    assert [seen.messages for seen in wire.seen] == [[], []]


def test_a_silent_connection_is_aborted(warnings: list[LogEvent]) -> None:
    wire = Wire()
    wire.pump()
    wire.run(1.0)
    wire.cut = True
    wire.run(0.4)
    assert wire.lost == [False, False]
    wire.run(0.3)
    assert wire.lost == [True, True]
    assert [seen.gone for seen in wire.seen] == [1, 1]
    assert wire.transports[0].aborted
    assert "silent" in warnings[0]["why"]
    assert wire.clock.getDelayedCalls() == []


def test_a_wrong_secret_is_reported_on_both_sides() -> None:
    wire = Wire(key=b"o" * 32)
    wire.pump()
    wire.run(0.1)
    assert wire.lost == [True, True]
    reason = "the two nodes do not have the same secret"
    assert [seen.why for seen in wire.seen] == [[f"the other node says: {reason}"], [reason]]
    assert [(seen.peers, seen.gone) for seen in wire.seen] == [([], 0), ([], 0)]
    assert wire.clock.getDelayedCalls() == []


def test_a_handshake_that_takes_too_long_times_out() -> None:
    wire = Wire()
    wire.cut = True
    accepting = wire.ends[1]
    # Disable the timeout of the connecting end, so that only the accepting end is tested.
    wire.ends[0]._clear_timer()
    shake = Handshake(Peer(1, "a:1"), KEY, random.Random(1), True)
    for at, byte in enumerate(shake.opening[: round(HANDSHAKE_SECONDS)]):
        # Single bytes that trickle in do not extend the timeout.
        accepting.dataReceived(bytes([byte]))
        wire.run(1.0 if at else 0.9)
    assert wire.lost[1] is False
    wire.run(0.3)
    assert wire.lost == [True, True]


def test_the_connecting_node_gives_up_soon_if_the_handshake_is_silent() -> None:
    wire = Wire()
    wire.cut = True
    wire.run(HANDSHAKE_SILENCE_BEATS * BEAT - 0.1)
    wire.ends[0].dataReceived(b"ok \n")
    wire.run(HANDSHAKE_SILENCE_BEATS * BEAT - 0.1)
    assert wire.lost == [False, False]
    wire.run(0.2)
    assert wire.lost == [True, True]


def test_a_handshake_line_over_the_length_limit_closes_the_connection() -> None:
    wire = Wire()
    wire.ends[1].dataReceived(b"x" * LONGEST)
    assert not wire.transports[1].disconnecting
    wire.ends[1].dataReceived(b"x")
    assert wire.transports[1].disconnecting
    # Further data is ignored.
    wire.ends[1].dataReceived(b"peer\n" * 1_000)


def test_a_damaged_frame_aborts_the_connection(warnings: list[LogEvent]) -> None:
    wire = Wire()
    wire.pump()
    wire.ends[1].dataReceived(encode(Vote(1)) + b"\0" * 20)
    assert wire.transports[1].aborted
    assert "damaged" in warnings[0]["why"]
    wire.ends[1].dataReceived(encode(Vote(2)))
    wire.run(0.1)
    assert wire.seen[1].messages == []


def test_a_closed_connection_neither_sends_nor_delivers_messages() -> None:
    wire = Wire()
    wire.pump()
    wire.ends[0].close()
    wire.ends[0].send(Vote(1))
    wire.ends[0].dataReceived(encode(Vote(2)))
    wire.run(0.1)
    assert [seen.messages for seen in wire.seen] == [[], []]
    assert [seen.gone for seen in wire.seen] == [1, 1]
    wire.ends[1].send(Vote(3))
    assert wire.clock.getDelayedCalls() == []
