"""A connection to another node of the replica set.

The states of a connection::

    opened ──▶ handshake, in lines ──▶ established: messages in frames, both ways ──▶ closed
                    │ refused, malformed or too slow: closed, with the reason in the server log

On an established connection each side sends at least one message per heartbeat interval, ``Idle``
if it has no other, because a partition that drops all packets causes no socket error. A connection
that is silent for too long is closed, so that its replacement starts without TCP's retransmission
backoff.

Messages are written to the transport without backpressure. The buffer stays bounded because
replication and full syncs have their own flow control, and other messages are small and rare. If
the peer stops reading, the operating system closes the connection after the silence timeout.

:mod:`nuntwist.cluster.peers.connection_manager` makes and accepts these connections.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, override
from typing import Protocol as Interface

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.addresses import in_short, peer_name
from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.cluster.peers.frames import FrameError, FrameReader, Idle, PeerMessage, encode
from nuntwist.cluster.peers.handshake import (
    LONGEST,
    NOT_THE_SAME_SECRET,
    Handshake,
    HandshakeStage,
    Peer,
)
from nuntwist.model.access.tokens.login_throttle import LoginThrottle
from nuntwist.net.connection_slots import SlotPriority, slot_of
from nuntwist.net.timeouts import set_socket_options
from nuntwist.net.tls import error_text

HANDSHAKE_SECONDS: Final = 5.0
"""Seconds after which a connection is closed if its handshake has not finished."""
HANDSHAKE_SILENCE_BEATS: Final = 20
"""The number of heartbeat intervals for which the peer may be silent during an outgoing handshake.
A successful TCP connect does not prove that the node is up, because a proxy or a firewall may have
accepted it."""
CLOSING_SECONDS: Final = 1.0
"""How long a connection may take to close, before it is aborted."""
GREETING: Final = b"ok "
"""The line with which a node greets every TCP client. A connecting peer skips it."""
TOO_MANY_FAILURES: Final = (
    "too many proofs from this address were wrong: the next one is checked in a while"
)
SILENT: Final = "it does not respond"
"""The reason given when the other side has sent nothing during the handshake."""
CLOSED: Final = "the connection was closed"
"""The reason given when the other side has closed the connection."""
_IDLE = encode(Idle())
_logger = Logger()


class PeerHandler(Interface):
    """Receives the events of the connections to other nodes."""

    def connected(self, connection: PeerProtocol) -> None:
        """A handshake has succeeded; ``connection.peer`` is the other node."""

    def received(self, connection: PeerProtocol, message: PeerMessage) -> None:
        """A message has arrived."""

    def disconnected(self, connection: PeerProtocol) -> None:
        """An established connection was closed."""


@dataclass(eq=False)
class PeerProtocol(Protocol):
    """One connection to another node, incoming or outgoing.

    :ivar handshake: this side's handshake, which has not begun yet.
    :ivar handler: is notified when the connection is established or closed, and of each message.
    :ivar beat: seconds between two heartbeats on an idle connection.
    :ivar silence: seconds of silence after which the connection is closed.
    :ivar settled: is called once when the handshake is over, with this object and the reason for
        the failure (None on success).
    :ivar gone: is called with this object when the transport is closed.
    :ivar secrets: throttles wrong proofs of the cluster secret by IP address; None for no limit.
    :ivar peer: the other node, while the connection is established.
    :ivar connecting: whether this side has made the connection.
    :ivar heard: the clock time at which data last arrived.
    :ivar accepted: False if the other side closed the connection without sending anything, as a
        proxy does when the node behind it is down.
    """

    handshake: Handshake
    handler: PeerHandler
    clock: IClock
    beat: float
    silence: float
    settled: Callable[[PeerProtocol, str | None], object]
    gone: Callable[[PeerProtocol], object]
    secrets: LoginThrottle | None = None
    transport: Any = field(default=None, init=False)
    peer: Peer | None = field(default=None, init=False)
    _timer: IDelayedCall | None = field(default=None, init=False)
    accepted = True
    heard = 0.0
    _made_at = 0.0  # When the connection was made.
    _sent_at = 0.0  # When something was last sent to the peer.
    _line = b""
    _has_responded = False  # Whether the peer has sent any part of its handshake.
    _is_settled = False  # Whether the outcome of the handshake has been reported.
    _has_ended = False

    def __post_init__(self) -> None:
        self.connecting = self.handshake.connecting
        self._reader = FrameReader()

    @property
    def refusal(self) -> str | None:
        """Why one of the two nodes has refused the other; None if neither has."""
        return self.handshake.refusal

    # -- the transport -----------------------------------------------------------------------

    @override
    def connectionMade(self) -> None:
        # The TCP user timeout also ends a connection whose peer does not read. It must not be
        # shorter than the silence timeout, or a busy peer would look like a dead one.
        set_socket_options(self.transport, round(self.silence * 1000))
        self._made_at = self.clock.seconds()
        self.heard = self._made_at
        self._set_timer(self.beat, self._check)
        if self.connecting:
            self.transport.write(self.handshake.opening)

    @override
    def dataReceived(self, data: bytes) -> None:
        if self._has_ended:
            return
        self.heard = self.clock.seconds()
        if self.peer is None:
            data = self._read_handshake(data)
        if data and self.peer is not None:
            self._read_messages(data)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._has_ended = True
        self._clear_timer()
        if not self._is_settled:
            self.accepted = self._has_responded or not reason.check(ConnectionDone, ConnectionLost)
            # Include the reason, because nothing else reveals a TLS failure.
            more = "" if reason.check(ConnectionDone) else f" ({error_text(reason)})"
            self._settle(f"{CLOSED}{more}")
        if self.peer is not None:
            self.peer = None
            self.handler.disconnected(self)
        self.gone(self)

    # -- the handshake -----------------------------------------------------------------------

    def _read_handshake(self, data: bytes) -> bytes:
        """Read lines of the handshake; return the bytes after its end."""
        self._has_responded = True
        data = self._line + data
        while self.peer is None and not self._has_ended:
            line, end, rest = data.partition(b"\n")
            if not end:
                if len(data) > LONGEST:
                    self.drop("it does not send a handshake of nodes")
                break
            data = rest
            self._read_line(line.removesuffix(b"\r"))
        self._line, rest = (data, b"") if self.peer is None else (b"", data)
        return rest

    def _read_line(self, line: bytes) -> None:
        handshake = self.handshake
        peer = peer_name(self.transport)
        if self.connecting and handshake.stage is HandshakeStage.BEGUN and line == GREETING:
            return
        is_proof = not self.connecting and handshake.stage is HandshakeStage.GREETED
        secrets = self.secrets if is_proof else None
        if secrets is not None and not secrets.may_now(peer):
            self.transport.write(b"refused %b\n" % TOO_MANY_FAILURES.encode())
            self.drop(TOO_MANY_FAILURES)
            return
        response = handshake.receive(line)
        if secrets is not None and handshake.stage is HandshakeStage.PROVED:
            secrets.passed(peer)
        elif secrets is not None and handshake.refusal == NOT_THE_SAME_SECRET:
            secrets.failed(peer)
        if response:
            self.transport.write(response)
        if handshake.stage is HandshakeStage.REFUSED:
            self.drop(str(handshake.refusal))
        elif handshake.peer is not None:
            self.peer = handshake.peer
            if (slot := slot_of(self.transport)) is not None:
                slot.raise_rank(SlotPriority.PROTECTED)
            self._sent_at = self.clock.seconds()
            self._settle(None)
            self.handler.connected(self)

    def _settle(self, why: str | None) -> None:
        if not self._is_settled:
            self._is_settled = True
            self.settled(self, why)

    # -- messages ----------------------------------------------------------------------------

    def send(self, message: PeerMessage) -> None:
        """Send a message; it is dropped unless the connection is established."""
        if self.peer is not None and not self._has_ended:
            self._sent_at = self.clock.seconds()
            self.transport.write(encode(message))

    def _read_messages(self, data: bytes) -> None:
        try:
            messages = self._reader.feed(data)
        except FrameError as error:
            self.drop(f"a message is damaged: {error}")
            return
        for message in messages:
            if self._has_ended:
                return
            if not isinstance(message, Idle):
                self.handler.received(self, message)

    # -- timeouts and closing ----------------------------------------------------------------

    def _check(self) -> None:
        """Drop the connection if it has timed out; otherwise send a heartbeat if one is due."""
        now = self.clock.seconds()
        reason = self._overdue(now)
        if reason is not None:
            self.drop(reason)
            return
        if self.peer is not None and now - self._sent_at >= self.beat:
            self._sent_at = now
            self.transport.write(_IDLE)
        self._set_timer(self.beat, self._check)

    def _overdue(self, now: float) -> str | None:
        silent = now - self.heard
        if self.peer is None:
            if self.connecting and silent >= HANDSHAKE_SILENCE_BEATS * self.beat:
                return SILENT
            is_late = now - self._made_at >= HANDSHAKE_SECONDS
            return "its handshake took too long" if is_late else None
        return f"it has been silent for {silent:.1f} s" if silent >= self.silence else None

    def drop(self, why: str) -> None:
        if self._has_ended:
            return
        if self.peer is None:
            self._settle(why)
            # Close gracefully, so that the other side receives the reason.
            self.close()
            return
        _logger.warn(
            "closed the connection to the node {peer}: {why}",
            peer=in_short(self.peer.address),
            why=why,
        )
        self._has_ended = True
        self._clear_timer()
        self.transport.abortConnection()

    def close(self) -> None:
        """Close the connection when all output has been sent."""
        if not self._has_ended:
            self._has_ended = True
            self._set_timer(CLOSING_SECONDS, self.transport.abortConnection)
            self.transport.loseConnection()

    def _set_timer(self, seconds: float, call: Callable[[], object]) -> None:
        self._clear_timer()
        self._timer = self.clock.callLater(seconds, call)

    def _clear_timer(self) -> None:
        cancel_timer(self._timer)
        self._timer = None
