"""Clients over WebSocket: commands in text frames, every reply a frame of its own.

Autobahn does the handshake, control frames, fragments, large frames and every error. It takes tens
of microseconds a frame, and nearly every frame of a client is small text; so these are taken from
each chunk in one go (:func:`read_small_frames`), and replies are written to the transport already
framed.

A long message may hold half a million commands. So input is taken a few frames, or a part of a
message, at a time. When other work goes first (:mod:`nuntwist.commit.scheduler`), the rest waits,
and the connection is not read meanwhile. A partial frame at the end of a chunk waits in
``_pending`` until it is whole (or, if it is large, until Autobahn has begun it).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import takewhile
from typing import Any, Final

from autobahn.twisted.websocket import WebSocketServerFactory, WebSocketServerProtocol
from autobahn.websocket.types import ConnectionDeny, ConnectionRequest
from OpenSSL import SSL
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import ISSLTransport
from twisted.internet.protocol import connectionDone
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from nuntwist.base.addresses import peer_name
from nuntwist.net.connection import ClientConnection
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.responses import HEAD_TOO_LARGE, plain_response
from nuntwist.net.origins import FOREIGN_HOST, Origins, sent_origin
from nuntwist.net.proxy import headers_in
from nuntwist.net.timeouts import has_unread_input, set_socket_options
from nuntwist.net.tls import NO_TLS, TLS_RECORD, TLS_SPOKEN
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.protocol.classic.encoding import FRAMES
from nuntwist.protocol.framing import frame, is_plain, is_text, parts_of, split_commands
from nuntwist.sessions.session import SIGNED_OUT, SILENT

HEAD: Final = 6
"""Bytes before the payload: two of head, four of mask."""
_FINAL_TEXT = 0x81
_MASKED = 0x80
LONGEST_SMALL: Final = 125
"""The longest payload whose length fits in the second byte of a frame."""
LONGEST_TAKEN: Final = 1 << 10
"""Bytes of the longest frame that is parsed here."""
AT_ONCE: Final = 16 << 10
"""Bytes of frames parsed at once: up to 2,700 frames, some 2 ms."""


def read_small_frames(data: bytes, limit: int = LONGEST_TAKEN) -> tuple[list[bytes], int]:
    """Parse small text frames at the beginning, ``AT_ONCE`` bytes at most.

    :param limit: bytes of a message; Autobahn refuses longer ones.
    :return: their unmasked payloads, and how many bytes of ``data`` they took.
    """
    size = len(data) - HEAD
    if 0 <= size <= LONGEST_SMALL and data[1] == _MASKED + size and data[0] == _FINAL_TEXT:
        # Take a shortcut for a single frame, as a client sends that waits for each answer.
        mask = int.from_bytes((data[2:HEAD] * 32)[:size])
        return [(int.from_bytes(data[HEAD:]) ^ mask).to_bytes(size)], HEAD + size
    at, end = 0, len(data) if len(data) < AT_ONCE else AT_ONCE
    masks, places = [], []
    while at + HEAD <= end and data[at] == _FINAL_TEXT:
        size = data[at + 1] - _MASKED
        start = at + HEAD
        if not 0 <= size <= LONGEST_SMALL:
            # Most messages of the JSON dialect say their length in two more bytes.
            size = data[at + 2] << 8 | data[at + 3] if size == LONGEST_SMALL + 1 else 0
            start += 2
            if not LONGEST_SMALL < size <= LONGEST_TAKEN or size > limit:
                break
        stop = start + size
        if stop > end:
            break
        # Extend the mask across the header, so that one XOR unmasks every frame.
        masks.append((data[start - 4 : start] * (size // 4 + 3))[8 + at - start : 8 + size])
        places.append((start, stop))
        at = stop
    plain = (int.from_bytes(data[:at]) ^ int.from_bytes(b"".join(masks))).to_bytes(at)
    return [plain[start:stop] for start, stop in places], at


def frame_size(data: bytes) -> int | None:
    """The length of the frame at the beginning, its head included.

    :return: None if its head is incomplete.
    """
    if len(data) < 2:
        return None
    size = data[1] & 0x7F
    head = HEAD if data[1] & _MASKED else 2
    if size == 126:
        head += 2
        size = int.from_bytes(data[2:4], "big")
    elif size == 127:
        head += 8
        size = int.from_bytes(data[2:10], "big")
    return head + size if len(data) >= head else None


FRAMES_A_TURN: Final = 32
"""Frames given to the general parser in one turn of one connection."""
LONGEST_HEAD: Final = 14
"""Bytes of the longest frame head."""
LONGEST_HANDSHAKE: Final = 16 << 10
"""Bytes of the longest request for an upgrade; browsers with many cookies send some KiB."""
ORIGIN_HEADERS: Final = (b"origin", b"sec-websocket-origin")
"""The headers that name the origin of a page; the second one in drafts before RFC 6455."""
UNREAD_HEADERS: Final = (*ORIGIN_HEADERS, b"sec-websocket-extensions")
"""The headers that are hidden from Autobahn, because it refuses forms that clients may send.
Extensions are only offers, and the node accepts none."""
NORMAL: Final = 1000
GOING_AWAY: Final = 1001
UNSUPPORTED_DATA: Final = 1003
INVALID_PAYLOAD: Final = 1007
POLICY_VIOLATION: Final = 1008
PING: Final = b"\x89\x00"
MESSAGE_TOO_SLOW: Final = b"a message that has begun must end within %d s"
JSON_PROTOCOL: Final = "nuntwist.v1"
"""The subprotocol of the JSON dialect."""
JSON_PATH: Final = "/v1/ws"
"""The path of the JSON dialect; a proxy may add a prefix."""
(_SEMICOLON,) = b";"


def is_json_path(path: str) -> bool:
    """Whether connections to a path speak the JSON dialect."""
    return path.partition("?")[0].endswith(JSON_PATH)


class WebSocketProtocol(ClientConnection, WebSocketServerProtocol):  # type: ignore[misc]  # Autobahn's bases differ
    """One WebSocket connection."""

    factory: WebSocketFactory
    current_frame: Any
    http_request_data: bytes
    current_frame_masker: Any
    inside_message: bool
    message_data_total_length: int
    CONFIG_ATTRS: list[str] = []  # noqa: RUF012  # as Autobahn declares it
    """Autobahn copies these options from the factory for each connection, and formats them for a
    debug log. That is half the cost of a connection, so ``_configured_protocol`` sets them
    instead."""

    def connectionMade(self) -> None:
        self._policy = self.factory.policy
        self._pending = b""
        self._parts: list[bytes] = []
        # Whether input waits here for its turn, and whether a message has ended since the last one
        # that was tracked.
        self._is_feeding = self._has_ended = False
        self._is_refused = self._is_lost = False
        self._is_alive = True
        self._peer_close: tuple[int, bytes] | None = None
        self._forwarded: str | None = None
        self._origin: str | None = None
        self._is_json = False
        super().connectionMade()
        set_socket_options(self.transport)
        self._policy.handshakes.start(self)

    # -- the handshake -------------------------------------------------------------------------

    def _queue_handshake(self, data: bytes) -> None:
        """Let the scheduler decide when the request is read. The connection is still read
        meanwhile, so that a client which gives up costs no handshake."""
        is_queued, self._pending = bool(self._pending), self._pending + data
        if is_queued:
            self.transport.pauseProducing()
        else:
            self.factory.pipeline.scheduler.admit(
                self._policy.peer_in(self.transport, data), self._shake_hands
            )

    def _shake_hands(self) -> None:
        data, self._pending = self._pending, b""
        if data:
            self.transport.resumeProducing()
            if frames := self._read_handshake(data):
                self.dataReceived(frames)

    def _read_handshake(self, data: bytes) -> bytes:
        """Give Autobahn the request for the upgrade, and only that.

        :return: the frames that came right behind it, where it was accepted.
        """
        if self._is_refused:
            return b""
        if not self.data and data.startswith(TLS_RECORD):
            peer = f"{peer_name(self.transport)} (WebSocket)"
            self._policy.report("failed_handshakes", peer, TLS_SPOKEN)
            self._refuse(b"400 Bad Request", NO_TLS + b"\n")
            return b""
        begun = len(self.data)
        end = (self.data[-3:] + data).find(b"\r\n\r\n")
        size = len(data) if end < 0 else end + 4 - min(begun, 3)
        if begun + size > LONGEST_HANDSHAKE:
            self._refuse(*HEAD_TOO_LARGE)
            return b""
        self._dataReceived(data[:size])
        return b"" if self.session is None else data[size:]

    def _refuse(self, status: bytes, text: bytes) -> None:
        """Answer an invalid handshake, and close. Further input is ignored."""
        self._is_refused = True
        self._policy.forget(self)
        self.transport.write(plain_response(status, text))
        self._policy.closing.close(self.transport)

    def processHandshake(self) -> None:
        """Take out the headers that Autobahn is not to see."""
        head, end, rest = self.data.partition(b"\r\n\r\n")
        if end:
            self._origin = sent_origin(headers_in(head, *ORIGIN_HEADERS))
            first, *headers = head.split(b"\r\n")
            kept = [h for h in headers if h.partition(b":")[0].lower() not in UNREAD_HEADERS]
            self.data = b"\r\n".join([first, *kept]) + end + rest
        super().processHandshake()

    def onConnect(self, request: ConnectionRequest) -> str | None:
        """Decide on a valid request for an upgrade; a proxy may say for which client it asks.

        :return: the subprotocol.
        """
        policy = self._policy
        host = getattr(self.transport.getPeer(), "host", None)
        forwarded = headers_in(self.http_request_data, b"x-forwarded-for")
        session = policy.client_behind(host, forwarded)
        has_tls = ISSLTransport.providedBy(self.transport)
        self._is_json = JSON_PROTOCOL in request.protocols or is_json_path(request.path)
        origins = self.factory.origins
        admit = origins.admit_page if self._is_json else origins.admit
        asked = request.headers.get("host")
        peer = session or peer_name(self.transport)
        if not origins.admit_host(asked, has_tls):
            policy.report("pages_refused", f"{peer}, for the host {asked!s:.100}", FOREIGN_HOST)
            raise ConnectionDeny(400, FOREIGN_HOST)
        if not admit(self._origin, asked, has_tls):
            policy.report("pages_refused", f"{peer}, of the origin {self._origin!s:.100}")
            raise ConnectionDeny(400, "pages of this origin may not connect")
        if not policy.connections.add_client(session):
            raise ConnectionDeny(429, "too many connections")
        self._forwarded = session
        return JSON_PROTOCOL if JSON_PROTOCOL in request.protocols else None

    def onOpen(self) -> None:
        """The handshake is done: from here on there is a session."""
        self._policy.handshakes.cancel(self)
        self._policy.pings.start(self)
        self.factory.clients[self] = None
        peer = self._forwarded or peer_name(self.transport)
        self._open_session(self.factory.pipeline, FRAMES, peer)
        if self._is_json:
            self._speak_json(frame)

    # -- input ---------------------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        """Take small text frames in one go; return the rest to Autobahn."""
        self._is_alive = True
        if self.session is None:
            self._queue_handshake(data)
            return
        if self._pending:
            data = self._pending + data
            self._pending = b""
        session = self.session
        if self._is_feeding:
            self._pending = data
            self.transport.pauseProducing()
        elif session.account is None:
            self._take(data)
        elif not self.factory.pipeline.scheduler.run_now(session.account, self._take, data):
            self._keep(data)
        if self._pending or self.inside_message or self._has_partial:
            self._track_message()

    def _track_message(self) -> None:
        if self.session is None or self.session.closed:
            return
        size = len(self._pending)
        if self.inside_message:
            # Count at least 1 byte, because a fragment may be empty.
            size += 1 + int(self.message_data_total_length)
            if self.current_frame is not None:
                # Autobahn counts a frame as soon as it begins.
                size -= int(self.current_frame.length - self.current_frame_masker.pointer())
        self._track_input(size, self._has_ended)
        self._has_ended = False

    def _take(self, data: bytes) -> None:
        pipeline = self.factory.pipeline
        for _ in range(FRAMES_A_TURN):
            if self._parts:
                self._run_split([self._parts.pop(0)])
            elif not data or self.state == self.STATE_CLOSED:
                return
            else:
                used = 0
                if self._between_messages():
                    texts, used = read_small_frames(data, self.factory.pipeline.limits.line)
                    if used:
                        self._has_ended = True
                        self._run(texts)
                        if used == len(data):
                            return
                if not used:
                    size = self._next_size(data)
                    if size is None:
                        self._pending = data
                        return
                    used = size
                    self._dataReceived(data[:size])
                    self._has_ended = self._has_ended or self._between_messages()
                data = data[used:]
            pipeline.scheduler.open_turn()
            if pipeline.scheduler.turn_is_over() or (
                self.session is not None and self._limiter.is_waiting
            ):
                break
        if data or self._parts:
            self._keep(data)

    def _keep(self, data: bytes) -> None:
        """Keep input until it is the turn of this connection, and read no more meanwhile."""
        self._pending, self._is_feeding = data, True
        self.transport.pauseProducing()
        self._feed_later()

    def _feed_later(self) -> None:
        assert self.session is not None
        if self.session.closed:
            # The answer to our close frame is still to be read.
            self.factory.pipeline.scheduler.submit(self.session.account, self._feed_more)
        else:
            # The pipeline calls resume_reading when it is this session's turn.
            self.factory.pipeline.scheduler.enqueue(self.session)

    def _feed_more(self) -> None:
        if self._is_lost or not self._is_feeding:
            return
        self._is_feeding = False
        data, self._pending = self._pending, b""
        self._take(data)
        self._track_message()
        if self._is_feeding or self.session is None:
            return
        session = self.session
        if session.closed:
            self.transport.resumeProducing()
        elif self._is_busy() or session.stalled or session.ending:
            self.factory.pipeline.scheduler.enqueue(session)
        else:
            super().resume_reading()

    def _between_messages(self) -> bool:
        return (
            self.state == self.STATE_OPEN
            and self.current_frame is None
            and not self.inside_message
            and not self.data
        )

    def _next_size(self, data: bytes) -> int | None:
        """How many bytes to give to Autobahn now; None to wait for more."""
        if self.current_frame is not None:
            return int(self.current_frame.length - self.current_frame_masker.pointer())
        size = frame_size(data)
        if size is None:
            return None if len(data) < LONGEST_HEAD else len(data)
        if size > len(data) and data[1] & 0x7F <= LONGEST_SMALL:
            return None
        return size

    def _run(self, texts: list[bytes]) -> None:
        assert self.session is not None
        whole = b"\n".join(texts)
        if not whole.isascii() and not is_text(whole):
            if valid := list(takewhile(is_text, texts)):
                self._run(valid)
            self._fail_connection(INVALID_PAYLOAD, "text is not valid UTF-8")
            return
        if self._json is not None:
            self._receive(self.session, self._messages(texts))
            return
        simple = _SEMICOLON not in whole and whole[:1] != b" " and b"\n " not in whole
        if not simple or whole.count(b"\n") >= len(texts) or b"" in texts:
            self._run_split(texts)
        else:
            self._receive(self.session, (texts, is_plain(whole)))

    def _run_split(self, texts: list[bytes]) -> None:
        assert self.session is not None
        lines = [line for text in texts for line in split_commands(text)]
        if lines:
            # Check the commands after their line ends were removed. Before that, a line end could
            # hide a secure key by separating its "$" from the space.
            self._receive(self.session, (lines, is_plain(b"\n".join(lines))))

    def onMessage(self, payload: bytes, isBinary: bool) -> None:
        """Handle a message that Autobahn has parsed."""
        if isBinary:
            self._fail_connection(UNSUPPORTED_DATA, "binary messages are not supported")
        elif self._json is not None:
            self._run([payload])
        else:
            self._parts.extend(parts_of(payload))

    # -- timeouts ------------------------------------------------------------------------------

    def timed_out(self) -> str | None:
        if self.session is None and self._pending:
            # The node is late, not the client.
            self._policy.handshakes.start(self)
            return None
        if self.session is None:
            self.abort("handshake")
            return peer_name(self.transport)
        if self.session.ending:
            return None
        if self._is_feeding or self._is_busy():
            self._policy.commands.start(self)
            return None
        peer = self.session.peer
        self.sendCloseFrame(POLICY_VIOLATION, MESSAGE_TOO_SLOW % self._policy.commands.limit)
        return peer

    def ping(self) -> None:
        """Send a ping, unless nothing has come since the last one; then close the connection."""
        if self.session is None or self._is_feeding or self._is_busy() or self.session.streaming:
            # The connection is paused or in the middle of an answer, so silence means nothing.
            self._is_alive = True
        elif self._is_alive:
            self._is_alive = False
            self.transport.write(PING)
            if self._json is not None:
                self._policy.pongs.start(self)
        elif not has_unread_input(self.transport):
            self._policy.report("idle_closed", self.session.peer)
            self.sendCloseFrame(GOING_AWAY, SILENT)
            return
        self._policy.pings.start(self)

    def pong_is_due(self) -> None:
        """Close a session that has not answered a ping, so that its ephemeral keys are removed."""
        if not self._is_alive:
            self.ping()

    # -- closing -------------------------------------------------------------------------------

    def onCloseFrame(self, code: int, reasonRaw: bytes) -> bool | None:
        """Handle the client's close frame. Commands that came before it are still run and
        answered."""
        if self.session is None or self.session.closed:
            closed: bool | None = super().onCloseFrame(code, reasonRaw)
            return closed
        self._peer_close = (code, reasonRaw)
        self.session.has_left = code in (NORMAL, GOING_AWAY)
        self.factory.pipeline.connections.finish(self.session)
        return False

    def sendCloseFrame(
        self, code: int | None = None, reasonUtf8: bytes | None = None, isReply: bool = False
    ) -> None:
        """Nothing may follow a close frame, so the session ends here."""
        self._end_session()
        super().sendCloseFrame(code, reasonUtf8, isReply)
        self._policy.closing.watch(self.transport)

    def dropConnection(self, abort: bool = False) -> None:
        """Send what is left, then close; or close at once."""
        super().dropConnection(abort)
        if not (abort or self._is_lost):
            self._policy.closing.watch(self.transport)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_lost = True
        self._policy.connections.remove_client(self._forwarded)
        self._forwarded = None
        self._end_session()
        self._policy.connection_lost(self, reason, "WebSocket")
        # Autobahn would log each of these as an error without a reason.
        super().connectionLost(Failure(ConnectionLost()) if reason.check(SSL.Error) else reason)
        # ``is_closed`` holds this protocol; clear it to break the cycle (see
        # nuntwist.base.log_entry).
        self.is_closed.addCallback(lambda _: None)
        self._pending = self.data = b""
        self.message_data = []
        self._parts.clear()

    def _end_session(self) -> None:
        self.factory.clients.pop(self, None)
        self._policy.forget(self)
        if self.session is not None and not self.session.closed:
            self.factory.pipeline.connections.disconnect(self.session)
            self.transport.unregisterProducer()
            self._parts.clear()
            if self._is_feeding:
                self._feed_later()
            else:
                self.transport.resumeProducing()

    # -- the connection of the session ---------------------------------------------------------

    def resume_reading(self) -> None:
        """Deliver input again, first what still waits here."""
        if self._is_feeding and not self._limiter.is_waiting:
            self._feed_more()
        elif not self._is_feeding:
            super().resume_reading()

    def end(self) -> None:
        if self._peer_close is not None:
            super().onCloseFrame(*self._peer_close)
            return
        farewell = b"the node is stopping"
        if self.session is not None and self.session.close_reason is not None:
            farewell = self.session.close_reason
            if self._json is not None:
                self.write(self._json.farewell(farewell))
        # With 1001 clients reconnect, which is useless after they were signed out.
        self.sendCloseFrame(POLICY_VIOLATION if farewell == SIGNED_OUT else GOING_AWAY, farewell)


@cache
def _configured_protocol(longest: int) -> type:
    """Make a protocol class with Autobahn's options, which saves 2 KB for each connection.

    :param longest: bytes of a message.
    """
    # This factory only holds options. Without a clock it would install the global reactor.
    factory = WebSocketServerFactory(reactor=Clock())
    factory.setProtocolOptions(
        maxFramePayloadSize=longest,
        maxMessagePayloadSize=longest,
        failByDrop=False,
        echoCloseCodeReason=True,
        webStatus=False,
        # The policy has timeouts for both, on the node's own clock.
        openHandshakeTimeout=0,
        closeHandshakeTimeout=0,
    )
    names = WebSocketServerProtocol.CONFIG_ATTRS
    options = {name: staticmethod(getattr(factory, name)) for name in names}
    return type(WebSocketProtocol.__name__, (WebSocketProtocol,), options)


class WebSocketFactory(WebSocketServerFactory):
    """Makes the protocol of each WebSocket connection.

    :param origins: the origins of the pages that may connect, in lower case; empty if there is no
        list.
    :param local_only: whether the node has no credentials, and takes only pages of this machine.
    :ivar clients: the connections that are past their handshake.
    """

    noisy = False
    protocol: Any = WebSocketProtocol

    def __init__(
        self,
        pipeline: Pipeline,
        policy: ConnectionPolicy,
        reactor: Any,
        origins: Sequence[str] = (),
        local_only: bool = False,
    ) -> None:
        # Keep version numbers out of the Server header.
        super().__init__(server="nuntwist", reactor=reactor)
        self.pipeline = pipeline
        self.policy = policy
        self.origins = Origins(origins, local_only)
        # A dict, unlike a set, closes them in the same order in each run of a simulation.
        self.clients: dict[WebSocketProtocol, None] = {}
        self.protocol = _configured_protocol(pipeline.limits.line)

    def finish_all(self) -> None:
        """Answer what is in flight on every connection, then close it with a close frame."""
        for protocol in tuple(self.clients):
            if protocol.session is not None:
                protocol.pause_reading()
                self.pipeline.connections.finish(protocol.session)
