"""The base class of TCP and WebSocket client connections, and the command rate limiter.

The Twisted protocol of a client is the ``connection`` of its session: the pipeline calls it to send
output, to pause reading, and to close. A connection is not read while its session has a backlog of
commands, while the client does not read its replies, or while the client is over its command rate
(:class:`RateLimiter`).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.fast_reactor import FastTransport
from nuntwist.net.timeouts import unsent_bytes
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.protocol.classic.encoding import Encoding
from nuntwist.protocol.framing import Chunk
from nuntwist.protocol.jsonrpc.encoding import JsonEncoding
from nuntwist.sessions.identity import Identity
from nuntwist.sessions.session import Inputs, Session

LINE_BYTES: Final = 50
"""The memory overhead of a queued command in bytes, in addition to its text."""
MIN_WAIT: Final = 0.001
"""The rate limiter ignores delays shorter than this many seconds, to save a timer."""


class RateLimiter:
    """Limits the commands per second of a connection, allowing a burst of one second's worth.

    Commands that have been read always run. If they exceed the rate, reading from the connection
    (or the HTTP response) is delayed until the average is back within the limit. So no command is
    refused, and no other client is delayed.

    :ivar is_waiting: whether reading is paused because the rate was exceeded.
    """

    __slots__ = ("_policy", "_until", "is_waiting")

    def __init__(self, policy: ConnectionPolicy) -> None:
        self._policy = policy
        self._until = -math.inf
        self.is_waiting = False

    def receiver(self, pipeline: Pipeline) -> Callable[[Session, tuple[Inputs, bool]], None]:
        """Return ``pipeline.receive``, wrapped with the rate limit if one is configured."""
        rate = self._policy.settings.rate
        if not rate:
            return pipeline.receive

        def receive(session: Session, chunk: tuple[Inputs, bool]) -> None:
            # Compute when the commands received so far will be within the rate.
            self._until = max(self._until, self._policy.seconds() - 1.0) + len(chunk[0]) / rate
            if not self.is_waiting and self._seconds_left() > MIN_WAIT:
                self.is_waiting = True
                session.connection.pause_reading()
                self._policy.report("slowed", session.identity.peer)
                self._wait(pipeline, session)
            pipeline.receive(session, chunk)

        return receive

    def _seconds_left(self) -> float:
        return self._until - self._policy.seconds()

    def _wait(self, pipeline: Pipeline, session: Session) -> None:
        left = self._seconds_left()
        if left > MIN_WAIT and not session.closed:
            # Wait in short steps, so that a disconnected client is released soon.
            self._policy.call_later(min(left, 1.0), self._wait, pipeline, session)
            return
        self.is_waiting = False
        if not session.closed:
            # The pipeline resumes reading unless it has another reason to pause.
            pipeline.scheduler.enqueue(session)


@implementer(IPushProducer)
class ClientConnection:
    """A mixin for a Twisted protocol that makes it the connection of one session.

    :ivar session: None until the handshake is complete.
    """

    transport: Any
    session: Session | None = None
    _policy: ConnectionPolicy
    _limiter: RateLimiter
    _receive: Callable[[Session, Chunk], object]
    _json: JsonEncoding | None = None
    """The encoding of a session of the JSON dialect."""
    _has_partial = False
    """Whether an incomplete command has been received."""
    _partial_size = _waiting_size = 0
    """The size in bytes of the incomplete command, and of the complete ones that have not run yet.
    """

    def _open_session(
        self, pipeline: Pipeline, encoding: Encoding, peer: str, *, may_be_admin: bool
    ) -> Session:
        session = self.session = Session(self, encoding, Identity(peer, may_be_admin=may_be_admin))
        session.write = self.transport.write
        if isinstance(self.transport, FastTransport):
            self.transport.attach_sender(session)
        self._limiter = RateLimiter(self._policy)
        self._receive = self._limiter.receiver(pipeline)
        self._set_paused = pipeline.connections.set_paused
        pipeline.scheduler.meter(session)
        pipeline.connections.connect(session)
        self.transport.registerProducer(self, True)
        return session

    def _speak_json(self, wrap: Callable[[bytes], bytes]) -> None:
        """Switch the new session to the JSON dialect.

        :param wrap: puts a message into a frame or line of the transport.
        """
        assert self.session is not None
        self.session.encoding = self._json = JsonEncoding(wrap)
        self.session.use_json(self._json.notify)

    def _messages(self, texts: list[bytes]) -> Chunk:
        """Wrap JSON messages as pipeline input, and drop the ids of old answered requests."""
        session = self.session
        encoding = self._json
        if session and encoding and len(encoding.answered) > encoding.trim_at:
            held = sum([count for _, _, count, _ in session.held])
            encoding.trim(session.answers + held + len(session.parked))
        return texts, False

    # -- the producer of the transport's output ------------------------------------------------

    def pauseProducing(self) -> None:
        """The transport's send buffer is full: stop reading commands until it has drained.

        :mod:`nuntwist.sessions.output` limits the pending output, and closes connections that
        exceed the limit.
        """
        if self.session is not None and not self.session.paused:
            if self.session.identity.account is not None:
                # Count what is already in the transport's buffer towards the memory limit. The
                # session counts only the output that is produced while it is paused.
                self._policy.output_memory.set_size(self, unsent_bytes(self.transport))
            self._set_paused(self.session, True)
            self.session.connection.pause_reading()

    def resumeProducing(self) -> None:
        if self.session is not None:
            self._policy.output_memory.set_size(self, 0)
            self._set_paused(self.session, False)

    def stopProducing(self) -> None:
        """The connection is lost; ``connectionLost`` handles that."""

    # -- timeouts ------------------------------------------------------------------------------

    def _track_input(self, size: int, is_new: bool) -> None:
        if is_new and self.session is not None and (self.session.backlog or self.session.waiting):
            self._waiting_size += self._partial_size
        self._partial_size = size
        self._has_partial = self._policy.track_input(self, size, is_new, self._waiting_size)

    def _track_waiting(self, size: int) -> None:
        """Count complete commands of ``size`` bytes, which have to wait, towards the memory limit.
        They include the command that was incomplete so far."""
        if self.session is not None and not self.session.closed:
            self._partial_size = 0
            self._waiting_size = max(self._waiting_size, size)
            self._policy.input_memory.set_size(self, self._waiting_size)

    def _is_busy(self) -> bool:
        """Whether the client may be waiting for the node, in which case it must not time out."""
        session = self.session
        return session is not None and (
            session.waiting
            or session.paused
            or session.forwards is not None
            or session.unsent > 0
            or bool(session.backlog)
            or session.queued
            or self._limiter.is_waiting
        )

    # -- the connection of the session ---------------------------------------------------------

    def write(self, data: bytes) -> None:
        self.transport.write(data)

    def pause_reading(self) -> None:
        session = self.session
        if session is not None and session.identity.account is not None and session.backlog:
            size = LINE_BYTES * sum([len(lines) for lines, _, _ in session.backlog])
            self._waiting_size = max(self._waiting_size, size)
            self._policy.input_memory.set_size(self, self._partial_size + self._waiting_size)
        self.transport.pauseProducing()

    def resume_reading(self) -> None:
        """Resume reading, unless the client is over its command rate."""
        if self._waiting_size:
            self._waiting_size = 0
            self._policy.input_memory.set_size(self, self._partial_size)
        if not self._limiter.is_waiting:
            if self._has_partial:
                # Restart the timeout: the client could not complete its command while reading was
                # paused.
                self._policy.commands.start(self)
            self.transport.resumeProducing()

    def end(self) -> None:
        """Send what is buffered, then close."""
        raise NotImplementedError

    def abort(self, reason: str) -> None:
        self.transport.abortConnection()
