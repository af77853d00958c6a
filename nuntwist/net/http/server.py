"""The HTTP port: commands in the body of a POST, and the console on GET ``/console``.

The session (the user, the database) lives for one request. The answer to a POST::

    run ──▶ the commands ──▶ all are answered ──▶ 200
     │ too many from that address ──▶ 429   │ the answer is too long ──▶ 413
     └ a page of a refused origin ──▶ 403   └ the client was closed   ──▶ 503

The answer is kept until the end, as its length is sent first.

The head of a first request has the timeout of a handshake. A body, and the next request after an
answer, have that of a command. A request that is too slow is answered with 408, a body over the
limit with 413, and nothing of it is run.

Input is given to Twisted's parser in pieces, and one request at a time. When other work goes
first, or the client does not read its answers, the rest waits, and the connection is not read.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from io import BytesIO
from typing import Any, Final

from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from nuntwist.access.tokens.login_throttle import address_of
from nuntwist.base.addresses import UNIX, peer_name
from nuntwist.errors import ErrorKind
from nuntwist.net.connection import LINE_BYTES, RateLimiter
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.console import (
    CONSOLE,
    MODULES,
    console_paths,
    console_response,
    module_response,
)
from nuntwist.net.http.openapi import OPENAPI, OPENAPI_HEADERS, describe
from nuntwist.net.http.public_dir import PublicFiles
from nuntwist.net.http.rest import PREFLIGHT as REST_PREFLIGHT
from nuntwist.net.http.rest import RestApi
from nuntwist.net.http.rest_session import Problem, count_client
from nuntwist.net.origins import FOREIGN_HOST, NULL, Origins, sent_origin
from nuntwist.net.timeouts import unsent_bytes
from nuntwist.net.tls import NO_TLS, TLS_RECORD, TLS_SPOKEN, switch_protocol
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.protocol.classic.encoding import MARKED, first_messages
from nuntwist.protocol.classic.framing import TOO_LONG, parts_of, split_commands
from nuntwist.sessions.accounts import Account
from nuntwist.sessions.session import Session

Headers = Iterable[tuple[bytes, bytes]]
PLAIN_TEXT: Final = (
    (b"content-type", b"text/plain; charset=utf-8"),
    (b"x-content-type-options", b"nosniff"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"cache-control", b"no-store"),
)
"""The headers of all answers but files. They hold data of clients, so a browser is to treat them
as text, run nothing and keep nothing."""
REST_HEADERS: Final = (
    (b"access-control-expose-headers", b"etag"),
    (b"cache-control", b"no-cache"),
    (b"x-content-type-options", b"nosniff"),
)
USAGE: Final = b"POST commands, or GET / for a page\n"
TOO_MANY: Final = b"there are too many requests from your address\n"
SERVER: Final = b"nuntwist"
"""The ``Server`` header; without versions."""
METHODS: Final = b"GET, HEAD, POST"
"""The methods of the HTTP port."""
PREFLIGHT: Final = (
    (b"access-control-allow-methods", METHODS),
    # Do not allow X-Forwarded-For: a browser on a trusted proxy's machine could forge addresses.
    (b"access-control-allow-headers", b"content-type"),
    # Browsers may cache this for two hours. Each request is checked anyway, so a changed list of
    # origins takes effect at once.
    (b"access-control-max-age", b"7200"),
)
"""What the answer to a preflight allows a page (https://fetch.spec.whatwg.org/#http-cors-protocol).

Credentials are never allowed: the node uses no cookies, and a page has to know the token itself."""


def shared_text(request: Request | None, others: Headers = PLAIN_TEXT) -> list[tuple[bytes, bytes]]:
    """The headers of an answer that the page which has sent the request may read (CORS).

    Use these only for answers to commands and for errors: a page that is not allowed to send
    commands is answered with an error before anything is run.

    :param request: the request, which may be incomplete; None if nothing of it is known.
    """
    headers = [*others, (b"vary", b"origin")]
    origins = [] if request is None else request.requestHeaders.getRawHeaders(b"origin", [])
    if len(origins) == 1:
        headers.append((b"access-control-allow-origin", origins[0]))
    return headers


def plain_response(status: bytes, text: bytes, request: Request | None = None) -> bytes:
    """An answer to an incomplete or invalid request; the connection is closed after it.

    :param status: the code and the reason phrase.
    :param request: as for :func:`shared_text`.
    """
    headers = (
        *((b"server", SERVER), (b"connection", b"close")),
        *shared_text(request),
        (b"content-length", b"%d" % len(text)),
    )
    lines = [b"HTTP/1.1 " + status, *(b"%b: %b" % header for header in headers)]
    return b"\r\n".join([*lines, b"", text])


def answer(request: Request, code: int, text: bytes, headers: Headers = PLAIN_TEXT) -> int:
    """Answer a request. The answer to HEAD has no body.

    :return: the value that ``render`` must return.
    """
    request.setResponseCode(code)
    for name, value in (*headers, (b"content-length", b"%d" % len(text))):
        request.setHeader(name, value)
    request.write(b"" if request.method == b"HEAD" else text)
    request.finish()
    return NOT_DONE_YET


class CommandRequest:
    """A POST whose commands are running: the connection of its session.

    :param peer: the address of the client.
    """

    def __init__(self, request: Request, pipeline: Pipeline, peer: str) -> None:
        channel: Any = request.channel
        self._request = request
        self._pipeline = pipeline
        self._commands: list[bytes] = []
        self._output: list[bytes] = []
        self._parts: deque[bytes] = deque()
        self._size = 0
        self._done = self._is_running = False
        self._session = channel.session = Session(self, MARKED, peer)
        self._channel, self._held = channel, 0
        self._limiter: RateLimiter = channel.limiter
        self._receive = self._limiter.receiver(pipeline)
        request.notifyFinish().addBoth(self._ended)

    def run(self, body: bytes) -> None:
        self._pipeline.scheduler.meter(self._session)
        self._pipeline.connections.connect(self._session)
        self._parts.extend(parts_of(body))
        self._held = len(body)
        self._run_parts()

    def _run_parts(self) -> None:
        """Give the parts of the body to the pipeline, one by one, until one has to wait."""
        session, pipeline, parts = self._session, self._pipeline, self._parts
        limit = self._pipeline.limits.line
        self._is_running = True
        pipeline.scheduler.open_turn()
        while parts and not self._done:
            lines = [line.strip() for line in split_commands(parts.popleft())]
            lines = [line if len(line) <= limit else TOO_LONG for line in lines if line]
            if lines:
                self._commands.extend(lines)
                self._hold(LINE_BYTES * len(lines))
                self._receive(session, (lines, False))
            is_waiting = session.backlog or session.waiting or pipeline.scheduler.turn_is_over()
            if self._limiter.is_waiting or (parts and is_waiting):
                # resume_reading continues when these commands are done.
                self._is_running = False
                pipeline.scheduler.enqueue(session)
                return
        self._pipeline.connections.finish(session)

    def _hold(self, size: int) -> None:
        """Count further bytes that stay in memory until the request is answered."""
        self._held += size
        if not (self._done or self._channel.is_closing):
            self._channel.site.policy.input_memory.set_size(self._channel, self._held)

    def _respond(self, code: int, text: bytes) -> None:
        if not self._done:
            self._done = True
            answer(self._request, code, text, shared_text(self._request))

    def _ended(self, _: object) -> None:
        """Clean up after the answer, which Twisted may have sent, or after a lost connection."""
        self._done = True
        self._pipeline.connections.disconnect(self._session)

    # -- the connection of the session ---------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Keep the answers until all commands have run."""
        self._size += len(data)
        if self._size <= self._pipeline.limits.output_limit:
            self._output.append(data)
            self._hold(len(data))
        elif not self._done:
            self._output.clear()
            self._session.backlog.clear()
            limit = self._pipeline.limits.output_limit
            self._respond(413, b"the answer has over %d bytes: ask for less at once\n" % limit)

    def pause_reading(self) -> None:
        """Do nothing, because the whole body has been read already."""

    def resume_reading(self) -> None:
        if not (self._is_running or self._done or self._limiter.is_waiting):
            self._run_parts()

    def end(self) -> None:
        self._respond(200, first_messages(b"".join(self._output), self._commands))

    def abort(self, reason: str) -> None:
        self._respond(503, reason.encode() + b"\n")


_FOR_PAGES: Final = re.compile(rb"GET /(?!v1/db/)(?:[^ ?]*/)?v1/ws[ ?]")
"""A WebSocket connection of the JSON dialect, which may come to this port."""
_PROBE: Final = re.compile(
    rb"(?:GET|HEAD) /(?:healthz|readyz) HTTP/1\.[01]\r\n(?:[^\r\n]{1,200}\r\n){0,10}\r\n"
)
"""A whole health check."""
PIECE: Final = 2048
"""Bytes given to Twisted's parser at once. It needs about 10 µs for each chunk of a body, and a
chunk may be as short as six bytes."""
HEAD_TOO_LARGE: Final = (
    b"431 Request Header Fields Too Large",
    b"the head of a request may have at most 16 KiB and 500 headers: send fewer cookies\n",
)
TOO_SLOW: Final = (b"408 Request Timeout", b"the request is too slow\n")


class HttpRequest(Request):
    """A request whose body may not be longer than the site allows."""

    channel: Any
    body_size = 0

    def gotLength(self, length: int | None) -> None:
        """Prepare for the body, when all headers have arrived.

        Twisted would open a temporary file for a body of over 100,000 bytes or of unknown length. A
        client could then use up a second descriptor just by sending headers.
        """
        self.content = BytesIO()
        self._check_size(length or 0)

    def handleContentChunk(self, data: bytes) -> None:
        self.body_size += len(data)
        if self._check_size(self.body_size):
            super().handleContentChunk(data)
            self.channel.site.policy.input_memory.set_size(self.channel, self.body_size)

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        """Run a complete request, unless its body was refused and so not kept."""
        if not self.channel.is_closing:
            # Twisted splits a query at semicolons too, which would name another key.
            super().requestReceived(command, path.replace(b";", b"%3B"), version)

    def write(self, data: bytes) -> None:
        """Send a part of the body; the first part goes out together with the head."""
        if self.startedWriting or self.channel is None:
            super().write(data)
            return
        # Replace Twisted's name and version, also in the answers that it gives by itself.
        self.setHeader(b"server", SERVER)
        super().write(data)
        self.channel.write(b"")

    def _check_size(self, size: int) -> bool:
        limit: int = self.channel.site.body_limit
        if size > limit:
            self.content = BytesIO()
            text = b"a body may have at most %d bytes\n" % limit
            self.channel.refuse(b"413 Content Too Large", text)
        return size <= limit and not self.channel.is_closing


class HttpConnection(HTTPChannel):
    """An HTTP connection with timeouts for its requests.

    :ivar limiter: the rate limiter of the commands of all its requests.
    :ivar is_closing: whether further input is ignored.
    """

    site: HttpSite
    transport: Any
    _networkProducer: Any
    is_closing = False
    session: Session | None = None
    """The session of the classic commands that are running."""
    _account: Account | None = None
    """Pays for parsing the present request."""
    _has_begun = _is_queued = False
    _input = b""
    """What Twisted's parser has not been given yet."""
    _head = b""
    """The head of an answer, until the first part of its body is written."""

    def connectionMade(self) -> None:
        self._policy = self.site.policy
        self.limiter = RateLimiter(self._policy)
        self._policy.handshakes.start(self)
        super().connectionMade()

    def dataReceived(self, data: bytes) -> None:
        if self.is_closing:
            return
        # A proxy may ask for the upgrade on a connection that it has used before.
        is_idle = not (self.requests or self._input or self._buffer)
        if is_idle and _FOR_PAGES.match(data) and self.site.frames is not None:
            # The connection is still read, so that a client which gives up costs no handshake.
            self._input, self._is_queued = data, True
            self.site.pipeline.scheduler.admit(
                self._policy.peer_in(self.transport, data), self._hand_over
            )
            return
        if not self._has_begun and data.startswith(TLS_RECORD):
            self._policy.report(
                "failed_handshakes", f"{peer_name(self.transport)} (HTTP)", TLS_SPOKEN
            )
            self.refuse(b"400 Bad Request", NO_TLS + b"\n")
            return
        if not self._has_begun and _PROBE.fullmatch(data):
            # A supervisor would restart a node that answers late. A flood of these is limited by
            # the rate at which connections are accepted.
            self._has_begun = True
            super().dataReceived(data)
            return
        self._has_begun = True
        self._input += data
        if self._is_queued:
            self._networkProducer.pauseProducing()
        self._parse()

    def _hand_over(self) -> None:
        """Let a WebSocket protocol take over the connection, from its first byte on."""
        data, self._input, transport = self._input, b"", self.transport
        if data and not self.is_closing:
            self._policy.forget(self)
            self._networkProducer.resumeProducing()
            self._networkProducer.unregisterProducer()
            switch_protocol(transport, self.site.frames.buildProtocol(None), data)

    def _parse(self) -> None:
        """Parse the input now if the scheduler allows it; otherwise stop reading until it does."""
        if self._is_queued or not self._input or self.is_closing:
            return
        if self._handlingRequest or self._waitingForTransport:
            self._networkProducer.pauseProducing()
            return
        scheduler = self.site.pipeline.scheduler
        if self._account is None or not (self.requests or self._buffer):
            address = address_of(self._policy.peer_in(self.transport, self._input))
            self._account = scheduler.accounts.of(address)
        account = self._account
        scheduler.open_turn()
        if not scheduler.run_now(account, self._feed):
            self._is_queued = True
            self._networkProducer.pauseProducing()
            scheduler.submit(account, self._feed_in_turn)

    def _feed(self) -> None:
        scheduler = self.site.pipeline.scheduler
        while self._input and not self.is_closing:
            if self._handlingRequest or self._waitingForTransport:
                self._networkProducer.pauseProducing()
                return
            piece, self._input = self._input[:PIECE], self._input[PIECE:]
            super().dataReceived(piece)
            if self._input and scheduler.turn_is_over():
                self._networkProducer.pauseProducing()
                self.callLater(0.0, self._resume)
                return

    def _feed_in_turn(self) -> None:
        self._is_queued = False
        if self._input and not (self._handlingRequest or self._waitingForTransport):
            self._networkProducer.resumeProducing()
            try:
                self._feed()
            except Exception:
                self.abort("internal error")
                raise

    def _resume(self) -> None:
        is_waiting = self._handlingRequest or self._waitingForTransport or self._is_queued
        if self._input and not is_waiting:
            self._networkProducer.resumeProducing()
            self._parse()

    def pauseProducing(self) -> None:
        """The client does not read its answers."""
        if not self._waitingForTransport:
            self._policy.output_memory.set_size(self, unsent_bytes(self.transport))
        super().pauseProducing()

    def resumeProducing(self) -> None:
        """The client has read its answers."""
        self._policy.output_memory.set_size(self, 0)
        super().resumeProducing()
        self.callLater(0.0, self._resume)

    def writeHeaders(self, version: bytes, code: bytes, reason: bytes, headers: Any) -> None:
        """Keep the head for the next ``write``, so that a short answer takes one system call."""
        lines = [b"%b %b %b" % (version, code, reason)]
        lines += [
            name + b": " + one for name, values in headers.getAllRawHeaders() for one in values
        ]
        self._head = b"\r\n".join(lines) + b"\r\n\r\n"

    def write(self, data: bytes) -> None:
        if self._head:
            data, self._head = self._head + data, b""
        if data:
            self.transport.write(data)

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        """Join the parts of a chunk, because only ``write`` of a transport sends at once."""
        self.write(b"".join(iovec))

    def headerReceived(self, line: bytes) -> bool:
        try:
            received: bool = super().headerReceived(line)
        except ValueError:
            # Python refuses to convert a length with thousands of digits to an int.
            self._respondToBadRequestAndDisconnect()
            return False
        return received

    def lineLengthExceeded(self, line: bytes) -> None:
        self.refuse(*HEAD_TOO_LARGE)

    def _respondToBadRequestAndDisconnect(self) -> None:
        """Refuse with a reason, which Twisted's own answer lacks."""
        too_large = self._receivedHeaderSize > self.totalHeadersSize
        if too_large or self._receivedHeaderCount > self.maxHeaders:
            self.refuse(*HEAD_TOO_LARGE)
        else:
            self.refuse(b"400 Bad Request", b"this is not a valid HTTP/1.1 request\n")

    def refuse(self, status: bytes, text: bytes) -> None:
        """Answer an incomplete or invalid request, and close."""
        if self.is_closing:
            return
        # Twisted's parser stops at this line.
        self.is_closing = self.paused = True
        self._policy.forget(self)
        request = self.requests[-1] if self.requests else None
        self.transport.write(plain_response(status, text, request))
        self._networkProducer.unregisterProducer()
        self._policy.closing.close(self.transport)

    def allHeadersReceived(self) -> None:
        self._policy.handshakes.cancel(self)
        self._policy.commands.start(self)
        super().allHeadersReceived()

    def allContentReceived(self) -> None:
        """Cancel the timeout: the request is complete, and its commands have no time limit."""
        self._policy.forget(self)
        # The body stays in memory until the request is answered, and a login may wait for long.
        self._policy.input_memory.set_size(self, self.requests[-1].body_size)
        super().allContentReceived()

    def requestDone(self, request: Request) -> None:
        """Finish a request. Twisted would parse all pipelined input at once, however much it is."""
        self._input = b"".join([*self._dataBuffer, self._buffer, self._input])
        self._dataBuffer, self._buffer, self.session = [], b"", None
        self._policy.input_memory.set_size(self, 0)
        self._policy.commands.start(self)
        super().requestDone(request)
        if self._input:
            self.callLater(0.0, self._resume)

    def timed_out(self) -> str | None:
        if self._is_queued:
            # The node is late, not the client.
            self._policy.commands.start(self)
            return None
        if not self._has_begun:
            # Before the end of a TLS handshake nothing can be sent.
            self.abort("handshake")
        elif self.requests and self.requests[0].startedWriting:
            # A status line would become a part of the file that is being sent.
            self.abort("the client does not read")
        elif self.requests or self._buffer.strip(b"\r\n"):
            self.refuse(*TOO_SLOW)
        else:
            # The connection is idle between two requests.
            self.loseConnection()
            return None
        return peer_name(self.transport)

    def loseConnection(self) -> None:
        self.is_closing = True
        super().loseConnection()
        self._policy.closing.watch(self.transport)

    def abort(self, reason: str) -> None:
        self.is_closing = True
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._policy.connection_lost(self, reason, "HTTP")
        super().connectionLost(reason)
        # The decoder refers to this object. Break the cycle, or an incomplete request would stay in
        # memory (see nuntwist.base.log_entry).
        self._transferDecoder = None
        self._dataBuffer, self._input, self.session = [], b"", None


class HttpResource(Resource):
    """What the HTTP port serves.

    :param origins: the origins of the pages that may send commands, in lower case; empty if there
        is no list.
    :param others: what answers other paths than ``/``.
    :param public: the directory whose files are served; None for none.
    :param local_only: whether the node has no credentials, and takes only pages of this machine.
    """

    isLeaf = True

    def __init__(
        self,
        pipeline: Pipeline,
        origins: Sequence[str] = (),
        others: Mapping[bytes, Callable[[Request], int]] | None = None,
        public: str | None = None,
        local_only: bool = False,
    ) -> None:
        super().__init__()
        self.rest = RestApi(pipeline)
        self._files = None if public is None else PublicFiles(public)
        self._pipeline = pipeline
        self.origins = Origins(origins, local_only)
        self._others = others or {}

    @cached_property
    def _description(self) -> bytes:
        return describe(self._pipeline.dispatcher.registry.methods)

    def render(self, request: Request) -> Any:
        method, path = request.method, request.path
        if path in self._others:
            return self._others[path](request)
        is_rest = path.startswith(b"/v1/") and path != OPENAPI
        asked = (request.getHeader(b"host") or b"").decode("latin-1")
        if not self.origins.admit_host(asked, request.isSecure()):
            return _refuse_host(request, asked, is_rest)
        is_preflight = method == b"OPTIONS" and request.getHeader(b"origin") is not None
        if is_rest or is_preflight or method == b"POST":
            return self._admit(request, asked, is_rest)
        if method not in (b"GET", b"HEAD"):
            request.setHeader(b"allow", METHODS)
            return _refuse(request, 405, b"this method is not supported: " + USAGE)
        if path == OPENAPI:
            return answer(request, 200, self._description, OPENAPI_HEADERS)
        if path in MODULES:
            return answer(request, 200, *module_response(path))
        if path in console_paths():
            return _send_console(request, path)
        if path == CONSOLE + b"/":
            # The page names its files relative to itself, so that a proxy may add a prefix.
            return answer(request, 308, b"", ((b"location", b".." + CONSOLE),))
        if self._files is not None:
            if not count_client(request, _client_of(request)[0]):
                return _refuse(request, 429, TOO_MANY)
            if self._files.serve(request):
                return NOT_DONE_YET
        if path == b"/":
            return _send_console(request, CONSOLE)
        return _refuse(request, 404, b"nothing here: " + USAGE)

    def _admit(self, request: Request, asked: str, is_rest: bool) -> int:
        """Check the origin of a request for data, and run it; or allow it, in a preflight.

        :param asked: its Host header.
        """
        channel: Any = request.channel
        policy: ConnectionPolicy = channel.site.policy
        headers = request.requestHeaders
        behind, peer = _client_of(request)
        origin = sent_origin(headers.getRawHeaders(b"origin", []))
        if self.origins.local_only and request.getHeader(b"sec-fetch-site") == b"cross-site":
            # An <img> or a <script> names no origin, yet its page learns whether it has loaded.
            origin = origin or NULL
        admit = self.origins.admit_page if is_rest else self.origins.admit
        if is_rest:
            for name, value in (*shared_text(request, ()), *REST_HEADERS):
                request.setHeader(name, value)
        if not admit(origin, asked, request.isSecure()):
            policy.report("pages_refused", f"{peer}, of the origin {origin!s:.100}")
            if not is_rest:
                return _refuse(request, 403, b"pages of this origin may not send commands\n")
            Problem.of(ErrorKind.FORBIDDEN, "this origin is not in NUN_ALLOWED_ORIGINS").send(
                request
            )
            return NOT_DONE_YET
        if is_rest:
            if request.method == b"OPTIONS":
                return answer(request, 204, b"", REST_PREFLIGHT)
            self.rest.render(request, behind, peer)
            return NOT_DONE_YET
        if request.method == b"OPTIONS":
            return answer(request, 200, b"", (*shared_text(request), *PREFLIGHT))
        if not count_client(request, behind):
            return _refuse(request, 429, TOO_MANY)
        assert request.content is not None
        body, request.content = request.content.read(), BytesIO()
        CommandRequest(request, self._pipeline, peer).run(body)
        return NOT_DONE_YET


def _send_console(request: Request, path: bytes) -> int:
    accepted = (request.getHeader(b"accept-encoding") or b"").replace(b" ", b"").split(b",")
    return answer(request, 200, *console_response(path, b"gzip" in accepted))


def _client_of(request: Request) -> tuple[str | None, str]:
    """Return the address that a trusted proxy names, or None, and the address for the log."""
    channel: Any = request.channel
    # A unix socket has no host.
    host = getattr(request.getClientAddress(), "host", None)
    forwarded = request.requestHeaders.getRawHeaders(b"x-forwarded-for", [])
    behind = channel.site.policy.client_behind(host, forwarded)
    return behind, behind or host or UNIX


def _refuse_host(request: Request, asked: str, is_rest: bool) -> int:
    channel: Any = request.channel
    session = f"{_client_of(request)[1]}, for the host {asked:.100}"
    channel.site.policy.report("pages_refused", session, FOREIGN_HOST)
    if not is_rest:
        return _refuse(request, 403, FOREIGN_HOST.encode() + b"\n")
    Problem.of(ErrorKind.FORBIDDEN, FOREIGN_HOST).send(request)
    return NOT_DONE_YET


def _refuse(request: Request, code: int, text: bytes) -> int:
    return answer(request, code, text, shared_text(request))


class HttpSite(Site):
    """The HTTP server.

    :param body_limit: bytes a body may have.
    :param pipeline: limits the time for input.
    :ivar frames: makes the protocol of WebSocket connections; None if they are not taken here.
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

    def log(self, request: Any) -> None:
        """Write no access log; important events are logged where they happen."""
