"""Twisted's HTTP/1.1 server, with size limits, timeouts and fair scheduling added.

The head of a connection's first request must arrive within the handshake timeout. A body, and each
later request, must arrive within the command timeout. A request that is too slow gets 408, and one
whose body exceeds the limit gets 413; neither is run.

Twisted's parser receives the input in pieces, one request at a time. While the scheduler prefers
other work, a large body waits for memory, or the client does not read its responses, the connection
is not read.

All input that a connection holds counts towards the node's memory limit: the head and the body of
its request, and the bytes behind them. A request that has to wait keeps only the headers that its
response depends on.
"""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Callable, Iterable
from functools import cached_property, lru_cache, partial
from io import BytesIO
from typing import Any, Final, NamedTuple

from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel, datetimeToString
from twisted.web.http_headers import Headers
from twisted.web.resource import Resource
from twisted.web.server import Request, Site

from nuntwist.access.tokens.login_throttle import address_of
from nuntwist.base.addresses import peer_name
from nuntwist.net.busy_response import busy_response
from nuntwist.net.connection import RateLimiter
from nuntwist.net.connection_limits import OVERLOADED, ConnectionPolicy
from nuntwist.net.connection_slots import IdleState, slot_of
from nuntwist.net.http import heads
from nuntwist.net.http.heads import HEAD_TOO_LARGE
from nuntwist.net.http.responses import SERVER, cors_headers, plain_response
from nuntwist.net.large_requests import LARGE_BYTES, NO_ROOM
from nuntwist.net.timeouts import abort_if_abandoned, is_quiet, unsent_bytes
from nuntwist.net.tls import NO_TLS, TLS_RECORD, TLS_SPOKEN, switch_protocol
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.sessions.cpu_usage import CpuAccount
from nuntwist.sessions.session import Session

_JSON_UPGRADE: Final = re.compile(rb"GET /(?!v1/db/)(?:[^ ?]*/)?v1/ws[ ?]")
"""Matches a WebSocket upgrade request for the JSON dialect, which the HTTP port also accepts."""
_PROBE: Final = re.compile(
    rb"(?:GET|HEAD) /(?:healthz|readyz) HTTP/1\.[01]\r\n(?:[^\r\n]{1,200}\r\n){0,30}\r\n"
)
"""Matches a complete health check request, with room for the headers of a browser and a proxy."""
PIECE: Final = 2048
"""The number of bytes passed to Twisted's parser at a time. It is small because the parser needs
about 10 µs per chunk of a chunked body, and a chunk may be as short as six bytes."""
TOO_SLOW: Final = (b"408 Request Timeout", b"the request is too slow\n")
NO_MEMORY: Final = (b"503 Service Unavailable", NO_ROOM + b"\n")
RESPONSE_DEPENDS_ON: Final = (
    b"accept",
    b"accept-encoding",
    b"if-match",
    b"if-none-match",
    b"if-range",
    b"origin",
    b"range",
)
"""The request headers that are kept while a response is pending. All others are freed when the
handler returns."""
HEADER_BYTES: Final = 200
"""The memory overhead of a parsed header in bytes, in addition to its text."""
_date_of = lru_cache(maxsize=1)(datetimeToString)


def count_client(request: Request, behind: str | None) -> bool:
    """Count a proxied request towards its client's connection limit until the request finishes.

    Return False if there is no room for the client. Direct clients are counted when they connect.

    :param behind: the address of the client behind a trusted proxy; None if there is none.
    """
    channel: Any = request.channel
    return bool(channel.site.policy.connections.admit(channel.transport, behind))


def admits_admin(request: Request) -> bool:
    """Whether a request may log in with the admin's password."""
    channel: Any = request.channel
    policy: ConnectionPolicy = channel.site.policy
    return policy.admits_admin(
        channel.transport, headers=request.requestHeaders.getRawHeaders, version=request.clientproto
    )


class HttpRequest(Request):
    """An HTTP request with a limit on the size of its body.

    The URL, the body and most headers are freed when the handler returns, so a handler that
    responds later must read what it needs first.

    :ivar target: the path and the query, as they were sent.
    :ivar head_size: the estimated memory of the request line and headers, including copies.
    :ivar body_size: the estimated memory of the body.
    :ivar body_limit: the maximum size of the body, in bytes.
    """

    channel: Any
    target = b""
    head_size = 0
    body_size = 0
    body_limit = 0

    def parseCookies(self) -> None:
        """Parse no cookies: the node uses none, and one header can hold thousands."""

    def gotLength(self, length: int | None) -> None:
        """Prepare for the body, when all headers have arrived.

        Twisted would open a temporary file for a body of over 100,000 bytes or of unknown length. A
        client could then use up a second descriptor just by sending headers.
        """
        self.content = BytesIO()
        self.target = self.channel.target
        self.body_limit = self.channel.site.body_limit_of(self.channel.method, self.target)
        self._check_size(length or 0)

    def handleContentChunk(self, data: bytes) -> None:
        self.body_size += len(data)
        if self._check_size(self.body_size):
            super().handleContentChunk(data)

    def hold(self, size: int) -> None:
        """Count ``size`` bytes towards the memory limit in place of the body, until the response is
        finished."""
        self.body_size = size
        self.channel.count_input()

    def drop_input(self) -> None:
        """Free the URL, the body, and all headers that are not needed to build the response."""
        remaining = Headers()
        for name in RESPONSE_DEPENDS_ON:
            if values := self.requestHeaders.getRawHeaders(name):
                remaining.setRawHeaders(name, values)
        self.requestHeaders = remaining
        self.uri = b""
        self.path = b""
        self.target = b""
        self.args = {}
        self.content = BytesIO()

    def drop_heads(self) -> None:
        """Free all request and response headers. Call this once a long-lived response, such as an
        event stream, has sent its headers."""
        self.requestHeaders = Headers()
        self.responseHeaders = Headers()
        self.head_size = 0
        self.hold(0)

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        """Run a complete request, unless its body was refused and discarded."""
        if not self.channel.is_closing:
            # Escape semicolons: Twisted treats them as query separators, which would alter a key.
            super().requestReceived(command, path.replace(b";", b"%3B"), version)

    def process(self) -> None:
        """Render the root resource. It routes all paths, so Twisted need not traverse them."""
        if self.path == b"*":
            super().process()
            return
        self.site = self.channel.site
        self.setHeader(b"date", _date_of(int(time.time())))
        try:
            self.render(self.channel.site.resource)
        except Exception:
            self.processingFailed(Failure())
        if not self.finished:
            self.drop_input()

    def write(self, data: bytes) -> None:
        """Send a part of the response body. The first part is sent in one write with the
        headers."""
        if self.startedWriting or self.channel is None:
            super().write(data)
            return
        # Only GET is refused, because the client of another method must learn what it has done.
        if len(data) > LARGE_BYTES and self.method == b"GET":
            data = self._admit_response(data)
        # Hide Twisted's name and version, also in the responses that Twisted generates.
        self.setHeader(b"server", SERVER)
        super().write(data)
        self.channel.write(b"")

    def _admit_response(self, body: bytes) -> bytes:
        """Return a whole body if there is room for it. Otherwise change the response to 503."""
        policy: ConnectionPolicy = self.channel.site.policy
        is_whole = self.responseHeaders.hasHeader(b"content-length")
        if not is_whole or policy.output_memory.admits(self.channel, len(body)):
            return body
        policy.report("requests_refused", f"{self.channel.client_address}, for {len(body)} bytes")
        self.setResponseCode(503)
        self.responseHeaders = Headers({name: [value] for name, value in cors_headers(self)})
        self.setHeader(b"retry-after", b"5")
        self.setHeader(b"content-length", b"%d" % len(NO_ROOM))
        return NO_ROOM

    def _check_size(self, size: int) -> bool:
        limit = self.body_limit
        if size > limit:
            self.content = BytesIO()
            text = b"a body may have at most %d bytes\n" % limit
            advice = f"the limit of {limit:,} bytes is fixed, unless it is the max_bytes of a route"
            if limit == self.channel.site.body_limit:
                advice = f"raise NUN_MAX_LINE, or the max_bytes of the route, above {limit:,} bytes"
            self.channel.refuse(b"413 Content Too Large", text, advice)
        return size <= limit and not self.channel.is_closing


class _Endpoints(NamedTuple):
    """The properties of a connection that Twisted would look up again for each request."""

    peer: Any
    host: Any
    is_secure: bool


class HttpConnection(HTTPChannel):
    """An HTTP connection with timeouts for its requests.

    :ivar limiter: limits the rate of commands across all requests on this connection.
    :ivar is_closing: whether further input is ignored.
    """

    site: HttpSite
    transport: Any
    maxHeaders = heads.MAX_HEADERS
    totalHeadersSize = heads.MAX_HEAD
    is_closing = False
    _transferDecoder: Any = None
    session: Session | None = None
    """The session of the request that is running."""
    client_address = ""
    """The address of the client that sent the current request, which may be behind a proxy."""
    _account: CpuAccount | None = None
    """The scheduler's record of the CPU time used by the client that sent the current request."""
    _has_begun = False  # Whether the client has begun its first request.
    _is_queued = False  # Whether buffered input is waiting for the scheduler.
    _is_responding = False
    """Whether a request is being handled, so that parsing the next request must wait."""
    _is_output_full = False
    """Whether the transport has asked for a pause, because its send buffer is full."""
    _lacks_memory = False
    """Whether the rest of a large body has to wait for memory."""
    has_sent_file = False
    """Whether the latest response was a file."""
    _input = b""
    """Input that has not been passed to Twisted's parser yet."""
    _head = b""
    """The status line and headers of a response, held until the first part of its body is written.
    """

    def connectionMade(self) -> None:
        self._policy = self.site.policy
        self.limiter = RateLimiter(self._policy)
        self._policy.handshakes.start(self)
        super().connectionMade()
        self._slot = slot_of(self.transport)
        self._offer_slot()

    @cached_property
    def _is_from_proxy(self) -> bool:
        return self._policy.trusted.includes(getattr(self.getPeer(), "host", None))

    def _count_for(self, peer: str) -> None:
        if self._slot is not None and self._is_from_proxy:
            self._policy.connections.reassign(self._slot, peer)

    def _offer_slot(self) -> None:
        """Let a new connection take this one's slot, until more input arrives."""
        if self._slot is not None and not (self._input or self.is_closing):
            idle = IdleState(self._policy.seconds(), self._has_begun, self._close_if_quiet)
            self._slot.set_idle(idle)

    def _close_if_quiet(self) -> bool:
        return not self.is_closing and self._policy.close_if_quiet(self)

    @cached_property
    def _endpoints(self) -> _Endpoints:
        # Caching is safe: this property is first read while handling a request, and by then any
        # PROXY protocol header has already set the real client address.
        return _Endpoints(
            peer=super().getPeer(), host=super().getHost(), is_secure=super().isSecure()
        )

    @property
    def method(self) -> bytes:
        """The method of the request that is being received."""
        method: bytes = self._command
        return method

    @property
    def target(self) -> bytes:
        """The path and the query of the request that is being received."""
        target: bytes = self._path
        return target

    def getPeer(self) -> Any:
        return self._endpoints.peer

    def getHost(self) -> Any:
        return self._endpoints.host

    def isSecure(self) -> bool:
        return self._endpoints.is_secure

    def dataReceived(self, data: bytes) -> None:
        if self.is_closing:
            return
        if self._slot is not None:
            self._slot.set_idle(None)
        # Accept a WebSocket upgrade between any two requests, not only as the first request,
        # because a proxy may reuse a connection for it.
        is_idle = not (self.requests or self._input or self._buffer)
        if is_idle and _JSON_UPGRADE.match(data) and self.site.frames is not None:
            # Keep reading while the handshake waits for the scheduler, so that a client that
            # disconnects is noticed before any time is spent on it.
            self._input = data
            self._is_queued = True
            self.count_input()
            self.site.pipeline.scheduler.admit(
                self._policy.peer_in(self.transport, data),
                self._hand_over,
                self._awaits_handshake,
            )
            if self._input:
                self._policy.admissions.start(self)
            return
        if not self._has_begun and data.startswith(TLS_RECORD):
            self._policy.report(
                "failed_handshakes", f"{peer_name(self.transport)} (HTTP)", TLS_SPOKEN
            )
            self.refuse(b"400 Bad Request", NO_TLS + b"\n")
            return
        if not self._has_begun and _PROBE.fullmatch(data):
            # Health checks bypass the scheduler, because a supervisor restarts a node that responds
            # late. Only the first request of a connection may bypass it, so a flood of health
            # checks is limited by the rate of accepting connections.
            self._has_begun = True
            super().dataReceived(data)
            return
        self._has_begun = True
        self._input += data
        if self._is_queued:
            self.transport.pauseProducing()
        self._parse()
        self.count_input()

    def count_input(self) -> None:
        """Count all input that this connection holds towards the memory limit."""
        if self.is_closing:
            return
        size = len(self._input) + len(self._buffer) + self._head_size()
        for request in self.requests:
            size += request.head_size + request.body_size
        self._policy.input_memory.set_size(self, size)
        if self._transferDecoder is not None and not self.is_closing:
            request = self.requests[-1]
            received = request.body_size + len(self._input)
            announced = self.length or received
            limit = self.length or request.body_limit
            self._policy.large_requests.track(self, received, announced, limit)

    def wait_for_memory(self, is_waiting: bool) -> None:
        """Pause or resume reading in the middle of a large body."""
        self._lacks_memory = is_waiting
        if is_waiting:
            self.transport.pauseProducing()
        else:
            self.transport.resumeProducing()
            self.callLater(0.0, self._resume)

    def refuse_request(self) -> None:
        """Reject a request for whose body there is no room."""
        self.refuse(*NO_MEMORY)

    def _must_wait(self) -> bool:
        return self._is_responding or self._is_output_full or self._lacks_memory

    def _head_size(self) -> int:
        """Estimate the memory used by the request line and headers received so far. Their text
        counts twice, because handlers copy tokens and keys out of it."""
        size: int = 2 * self._receivedHeaderSize + HEADER_BYTES * self._receivedHeaderCount
        return size

    def _awaits_handshake(self) -> bool:
        return not self.is_closing and not abort_if_abandoned(self.transport)

    def _hand_over(self) -> None:
        """Hand the connection over to a WebSocket protocol, together with the buffered upgrade
        request."""
        data = self._input
        self._input = b""
        transport = self.transport
        if data and not self.is_closing:
            self._policy.forget(self)
            self.transport.resumeProducing()
            self.transport.unregisterProducer()
            switch_protocol(transport, self.site.frames.buildProtocol(None), data)

    def _parse(self) -> None:
        """Parse the input now if the scheduler allows it; otherwise stop reading until it does."""
        if self._is_queued or not self._input or self.is_closing:
            return
        if self._must_wait():
            self.transport.pauseProducing()
            return
        scheduler = self.site.pipeline.scheduler
        is_first_get = self._account is None and self._input.startswith(b"GET ")
        if self._account is None or not (self.requests or self._buffer):
            self.client_address = self._policy.peer_in(self.transport, self._input)
            address = address_of(self.client_address)
            self._account = scheduler.accounts.of(address)
            self._count_for(self.client_address)
        account = self._account
        scheduler.open_turn()
        if is_first_get and self._is_from_proxy and self._policy.connections.is_crowded:
            # A proxy opens a connection for each image. In the scheduler's queue, those that will
            # be refused would take the last slots. The rate of accepting limits this work.
            self._feed()
        elif not scheduler.run_now(account, self._feed):
            self._is_queued = True
            self.transport.pauseProducing()
            scheduler.submit(account, self._feed_in_turn)

    def _feed(self) -> None:
        scheduler = self.site.pipeline.scheduler
        while self._input and not self.is_closing:
            if self._must_wait():
                self.transport.pauseProducing()
                return
            # The rest of a body of known length needs no parsing, so it is passed on whole.
            size = max(PIECE, getattr(self._transferDecoder, "contentLength", None) or 0)
            piece = self._input[:size]
            self._input = self._input[size:]
            super().dataReceived(piece)
            if self._input and scheduler.turn_is_over():
                self.transport.pauseProducing()
                self.callLater(0.0, self._resume)
                return

    def _feed_in_turn(self) -> None:
        self._is_queued = False
        if self._input and not self._must_wait():
            self.transport.resumeProducing()
            try:
                self._feed()
            except Exception:
                self.abort("internal error")
                raise
            self.count_input()

    def _resume(self) -> None:
        is_waiting = self._must_wait() or self._is_queued
        if self._input and not is_waiting:
            self.transport.resumeProducing()
            self._parse()
            self.count_input()

    def pauseProducing(self) -> None:
        """The send buffer is full: count it towards the limit of unread output."""
        if not self._is_output_full:
            self._policy.output_memory.set_size(self, unsent_bytes(self.transport))
        self._is_output_full = True
        super().pauseProducing()

    def resumeProducing(self) -> None:
        """The send buffer has drained: resume parsing requests."""
        self._policy.output_memory.set_size(self, 0)
        self._is_output_full = False
        super().resumeProducing()
        self.callLater(0.0, self._resume)

    def pause_download(self) -> None:
        """Start the timeouts of a download whose client has yet to read. After the first one the
        connection counts as idle, and after the second one it is closed."""
        self._policy.commands.start(self)
        self._policy.downloads.start(self)

    def resume_download(self) -> None:
        """Undo :meth:`pause_download`."""
        self._policy.commands.cancel(self)
        self._policy.downloads.cancel(self)
        if self._slot is not None:
            self._slot.set_idle(None)

    def writeHeaders(self, version: bytes, code: bytes, reason: bytes, headers: Any) -> None:
        """Hold back the status line and headers until the next ``write``, so that a short response
        takes only one system call."""
        lines = [b"%b %b %b" % (version, code, reason)]
        lines += [
            name + b": " + value for name, values in headers.getAllRawHeaders() for value in values
        ]
        self._head = b"\r\n".join(lines) + b"\r\n\r\n"

    def write(self, data: bytes) -> None:
        if self._head:
            data = self._head + data
            self._head = b""
        if data:
            self.transport.write(data)

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        """Join the parts of a chunk, because a transport's ``write`` sends immediately and its
        ``writeSequence`` does not."""
        self.write(b"".join(iovec))

    def headerReceived(self, line: bytes) -> bool:
        if line.find(b":") > heads.MAX_HEADER_NAME:
            self.refuse(*HEAD_TOO_LARGE, advice=heads.FIXED_HEAD_LIMIT)
            return False
        try:
            received: bool = super().headerReceived(line)
        except ValueError:
            # Python refuses to convert a length with thousands of digits to an int.
            self._respondToBadRequestAndDisconnect()
            return False
        return received

    def lineLengthExceeded(self, line: bytes) -> None:
        self.refuse(*HEAD_TOO_LARGE, advice=heads.FIXED_HEAD_LIMIT)

    def _respondToBadRequestAndDisconnect(self) -> None:
        """Reject a malformed request with an explanation; Twisted's own 400 response has none."""
        too_large = self._receivedHeaderSize > self.totalHeadersSize
        if too_large or self._receivedHeaderCount > self.maxHeaders:
            self.refuse(*HEAD_TOO_LARGE, advice=heads.FIXED_HEAD_LIMIT)
        else:
            self.refuse(b"400 Bad Request", b"this is not a valid HTTP/1.1 request\n")

    def refuse(self, status: bytes, text: bytes, advice: str = "") -> None:
        """Reject an incomplete or invalid request, and close the connection.

        :param advice: for the server log, if the request has exceeded a size limit.
        """
        if self.is_closing:
            return
        if advice:
            self._policy.report("oversized", self.client_address, advice)
        # Setting paused makes Twisted's parser stop after the current line.
        self.is_closing = True
        self.paused = True
        self._policy.forget(self)
        request = self.requests[-1] if self.requests else None
        for_page = busy_response(self._input) if (status, text) == OVERLOADED else None
        self.transport.write(for_page or plain_response(status, text, request))
        # Free the input now: the connection may linger, and the memory limit no longer counts it.
        self._input = b""
        if request is not None:
            request.drop_input()
        self.transport.unregisterProducer()
        self._policy.closing.close(self.transport)

    def allHeadersReceived(self) -> None:
        if heads.has_too_many_parameters(self._path):
            self.refuse(*HEAD_TOO_LARGE, advice=heads.FIXED_HEAD_LIMIT)
            return
        if self.length is None:
            # Limit the trailers, which nothing reads. Twisted would keep 64 KiB of them, with an
            # object for each line.
            decoder: Any = self._transferDecoder
            decoder._maxTrailerHeadersSize = heads.MAX_TRAILERS
            decoder._trailerHeaders = deque(maxlen=0)
        self.has_sent_file = False
        self._policy.downloads.cancel(self)
        self._policy.handshakes.cancel(self)
        self._policy.commands.start(self)
        super().allHeadersReceived()

    def allContentReceived(self) -> None:
        """Cancel the timeout: the request is complete, and its commands have no time limit."""
        self._policy.forget(self)
        # The request counts towards the memory limit until its response is sent, which can take
        # long if a login is queued.
        self.requests[-1].head_size = self._head_size()
        self._is_responding = True
        super().allContentReceived()

    def requestDone(self, request: Request) -> None:
        """Finish a request. Move any pipelined input from Twisted's buffers back to ``_input``,
        because Twisted would parse all of it at once, without yielding to other clients."""
        self._input = b"".join([*self._dataBuffer, self._buffer, self._input])
        self._dataBuffer = []
        self._buffer = b""
        self.session = None
        self._policy.commands.start(self)
        if self.persistent:
            self._is_responding = False
        super().requestDone(request)
        self._count_for(peer_name(self.transport))
        self._offer_slot()
        self.count_input()
        if self._input:
            self.callLater(0.0, self._resume)

    def timed_out(self) -> str | None:
        if self._is_queued or self._lacks_memory:
            # The client is waiting for the node, so allow more time.
            self._policy.commands.start(self)
            return None
        if self in self._policy.downloads:
            if self._slot is not None:
                close = partial(self._policy.end_download, self)
                self._slot.set_idle(IdleState(self._policy.seconds(), True, close))
            return None
        if not self._has_begun:
            # Browsers open connections in advance, and never use some of them.
            if self._close_if_quiet():
                return None
            # Abort without a response, because a TLS handshake may still be incomplete.
            self.abort("handshake")
        elif self.requests or self._buffer.strip(b"\r\n"):
            self.refuse(*TOO_SLOW)
        elif self.has_sent_file and not is_quiet(self.transport):
            # The response is finished, but the end of the file is still on its way.
            self.pause_download()
            return None
        else:
            # The connection is idle between two requests.
            self.loseConnection()
            return None
        return peer_name(self.transport)

    def loseConnection(self) -> None:
        self.is_closing = True
        self._input = b""
        self._policy.input_memory.set_size(self, 0)
        super().loseConnection()
        self._policy.closing.watch(self.transport)

    def abort(self, reason: str) -> None:
        self.is_closing = True
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closing = True
        self._policy.connection_lost(self, reason, "HTTP")
        super().connectionLost(reason)
        # The decoder refers to this object. Break that cycle: it would never be collected if
        # gc.freeze has run while the connection was open.
        self._transferDecoder = None
        self._dataBuffer = []
        self._input = b""
        self.session = None


class HttpSite(Site):
    """The HTTP server.

    :param body_limit: the maximum size of a request body, in bytes.
    :param pipeline: its scheduler decides when input is parsed.
    :param route_limit: returns the body limit of the route for a method and a URL, or None.
    :ivar frames: the WebSocket factory; None if this port accepts no WebSocket connections.
    """

    noisy = False
    # Twisted's default is a wrapper that can also choose HTTP/2, which the node does not support.
    protocol: Any = HttpConnection

    def __init__(
        self,
        resource: Resource,
        policy: ConnectionPolicy,
        reactor: Any,
        body_limit: int,
        pipeline: Pipeline,
        route_limit: Callable[[bytes, bytes], int | None] | None = None,
    ) -> None:
        super().__init__(
            resource,
            requestFactory=HttpRequest,
            # A body holds commands whatever its content type is. Some clients label it as a form,
            # and parsing a form of several MiB would block the node for seconds.
            parsePOSTFormSubmission=False,
            # The connection policy handles timeouts.
            timeout=None,
            reactor=reactor,
        )
        self.policy = policy
        self.frames: Any = None
        self.pipeline = pipeline
        self.body_limit = body_limit
        self._route_limit = route_limit

    def body_limit_of(self, method: bytes, target: bytes) -> int:
        """Return the maximum body size for a request to the given URL path and query."""
        limit = self._route_limit(method, target) if self._route_limit else None
        return self.body_limit if limit is None else limit

    def log(self, request: Any) -> None:
        """Write no access log; important events are logged where they happen."""
