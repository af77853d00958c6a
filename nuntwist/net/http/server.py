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

When the node stops, idle connections are closed at once, and the others after their response.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property, partial
from typing import Any, Final, override

from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel
from twisted.web.resource import Resource
from twisted.web.server import Request, Site

from nuntwist.base.addresses import peer_name
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.scheduling.overload import should_skip_abandoned
from nuntwist.core.scheduling.scheduler import SkippableTask
from nuntwist.core.sessions.cpu_usage import HANDSHAKES, NEWCOMERS, CpuAccount, Task
from nuntwist.core.sessions.session import Session
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.net.busy_response import busy_response, may_come_from_admin
from nuntwist.net.connection import RateLimiter
from nuntwist.net.connection_limits import OVERLOADED, ConnectionPolicy
from nuntwist.net.connection_slots import IdleState, slot_of
from nuntwist.net.fast_reactor import postponed_reads
from nuntwist.net.http import heads
from nuntwist.net.http.first_bytes import BODYLESS_KEEP_ALIVE, JSON_UPGRADE, UnparsedKind, classify
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.net.http.heads import HEAD_TOO_LARGE
from nuntwist.net.http.request import HttpRequest
from nuntwist.net.http.responses import plain_response
from nuntwist.net.large_requests import NO_ROOM
from nuntwist.net.timeouts import abort_if_abandoned, has_unread_input, is_quiet, unsent_bytes
from nuntwist.net.tls import NO_TLS, TLS_SPOKEN, switch_protocol

PIECE: Final = 2048
"""The number of bytes passed to Twisted's parser at a time. It is small because the parser needs
about 10 µs per chunk of a chunked body, and a chunk may be as short as six bytes."""
TOO_SLOW: Final = (b"408 Request Timeout", b"the request is too slow\n")
STOPPING: Final = (b"503 Service Unavailable", b"the node is stopping\n")
NO_SLOT: Final = (b"429 Too Many Requests", b"too many connections\n")
NO_MEMORY: Final = (b"503 Service Unavailable", NO_ROOM + b"\n")
HEADER_BYTES: Final = 200
"""The memory overhead of a parsed header in bytes, in addition to its text."""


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

    @override
    def connectionMade(self) -> None:
        self._policy = self.site.policy
        self.site.connections[self] = None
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

    @override
    def dataReceived(self, data: bytes) -> None:
        if self.is_closing:
            return
        if self._slot is not None:
            self._slot.set_idle(None)
        is_idle = not (self.requests or self._input or self._buffer)
        kind = classify(data) if is_idle else None
        if kind is not None and self._take_shortcut(kind, data):
            return
        self._has_begun = True
        self._input += data
        if self._is_queued:
            self.transport.pauseProducing()
        self._parse(kind)
        self.count_input()

    def _take_shortcut(self, kind: UnparsedKind, data: bytes) -> bool:
        """Treat a new request as its kind demands; return False if it has yet to be parsed."""
        # Accept a WebSocket upgrade between any two requests, not only as the first request,
        # because a proxy may reuse a connection for it.
        if kind.queue == "admission" and self.site.frames is not None:
            self._queue_handshake(data)
            return True
        if kind.early_response == "no_tls" and not self._has_begun:
            peer = f"{peer_name(self.transport)} (HTTP)"
            self._policy.report("failed_handshakes", peer, TLS_SPOKEN)
            self.refuse(b"400 Bad Request", NO_TLS + b"\n")
            return True
        if kind.early_response == "health" and self._answer_proxy_check(data):
            return True
        if kind.is_impatient and self._skip_if_abandoned():
            return True
        if kind.queue is None and not self._has_begun:
            # Health checks bypass the scheduler, because a supervisor restarts a node that responds
            # late. Only the first request of a connection may bypass it, so a flood of health
            # checks is limited by the rate of accepting connections.
            self._has_begun = True
            super().dataReceived(data)
            return True
        return kind.early_response == "retry_later" and self._refuse_newcomer(data)

    def _queue_handshake(self, data: bytes) -> None:
        peer = self._policy.peer_in(self.transport, data)
        if not self._find_slot_for_handshake(peer, data):
            self._close_with(busy_response(data) or plain_response(*NO_SLOT))
            return
        # Keep reading while the handshake waits for the scheduler, so that a client that
        # disconnects is noticed before any time is spent on it.
        self._input = data
        self._is_queued = True
        self.count_input()
        self.site.pipeline.scheduler.admit(peer, self._hand_over, self._is_client_waiting)
        if self._input:
            self._policy.admissions.start(self)

    def _find_slot_for_handshake(self, peer: str, data: bytes) -> bool:
        connections = self._policy.connections
        if connections.has_room_for_websocket(peer):
            return True
        # In the queue, the attempts of a crowd would use up the reserve of connections.
        if may_come_from_admin(data):
            return connections.await_admin(self.transport)
        self._policy.report("refused_connections", peer)
        return False

    def _answer_proxy_check(self, data: bytes) -> bool:
        """Respond to a proxy's health check at once; return False if it has to be parsed.

        A proxy may check before each request, and repeats a check that is late. If each cost a
        connection, the checks alone could keep a node overloaded.
        """
        if self.site.health_response is None or not self._can_skip_parser(data):
            return False
        path = data.split(b" ", 2)[1]
        self._respond_unparsed(self.site.health_response(path))
        return True

    def _refuse_newcomer(self, data: bytes) -> bool:
        """Refuse a first token if the node is busy or full; return whether it was refused."""
        peer = self._policy.peer_in(self.transport, data)
        is_full = not self._policy.connections.has_room_for_websocket(peer)
        scheduler = self.site.pipeline.scheduler
        is_at_capacity = is_full or scheduler.is_behind_with_renewals
        refusal = self.site.early_refusal(scheduler.waiting_newcomers, is_at_capacity)
        if refusal is None:
            return False
        self._policy.report("refused_connections" if is_full else "overload_refused", peer)
        if self._can_skip_parser(data):
            self._respond_unparsed(refusal)
        else:
            self._close_with(refusal.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
        return True

    def _can_skip_parser(self, data: bytes) -> bool:
        """Whether the connection can go on after a response to this unparsed input. Such requests
        bypass the scheduler. That is safe only behind a proxy: each request costs the proxy more
        CPU time than this node, so a flood saturates the proxy first."""
        if not self._is_from_proxy or self._must_wait() or self.site.is_stopping:
            return False
        return BODYLESS_KEEP_ALIVE.fullmatch(data) is not None

    def _respond_unparsed(self, response: bytes) -> None:
        self._has_begun = True
        self.has_sent_file = False
        self._policy.forget(self)
        self._policy.commands.start(self)
        self.transport.write(response)
        self._offer_slot()

    def _skip_if_abandoned(self) -> bool:
        unread = postponed_reads(getattr(self.transport, "reactor", None))
        should_skip = should_skip_abandoned(self.site.pipeline.scheduler, unread)
        return should_skip and abort_if_abandoned(self.transport)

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

    def _is_client_waiting(self) -> bool:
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
            del self.site.connections[self]
            switch_protocol(transport, self.site.frames.buildProtocol(None), data)

    def _parse(self, kind: UnparsedKind | None = None) -> None:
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
            kind = kind or classify(self._input)
            if kind.queue == "newcomers":
                self._account = scheduler.accounts.of(NEWCOMERS, address)
            elif kind.queue == "handshakes":
                self._account = scheduler.accounts.of(address, HANDSHAKES)
            else:
                self._account = scheduler.accounts.of(address)
            self._count_for(self.client_address)
        account = self._account
        scheduler.open_turn()
        if is_first_get and self._is_from_proxy and self._has_scarce_slot():
            # A proxy opens a connection for each image. In the scheduler's queue, those that will
            # be refused would take the last slots. The rate of accepting limits this work.
            self._feed()
        elif not scheduler.run_now(account, self._feed):
            self._is_queued = True
            self.transport.pauseProducing()
            task: Task = self._feed_in_turn
            if classify(self._input).is_impatient:
                task = SkippableTask(task, self._is_client_waiting)
            scheduler.submit(account, task)

    def _has_scarce_slot(self) -> bool:
        """Whether this connection has one of the last slots or a spare one."""
        connections = self._policy.connections
        return connections.is_crowded or connections.is_spare(self.transport)

    def _feed(self) -> None:
        scheduler = self.site.pipeline.scheduler
        while self._input and not self.is_closing:
            if self._must_wait():
                self.transport.pauseProducing()
                return
            # The rest of a body of known length needs no parsing, so it is passed on whole.
            size = max(PIECE, getattr(self._transferDecoder, "contentLength", None) or 0)
            piece = self._input[:size]
            # Wait for the end of the request line, or a trickled one would be scanned many times.
            may_upgrade = not self.requests and self.site.frames is not None and b"\n" in piece
            if may_upgrade and JSON_UPGRADE.match(self._buffer + piece):
                # The first packet did not show the upgrade, so take its bytes back from the parser.
                self._queue_handshake(self.clearLineBuffer() + self._input)
                return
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

    @override
    def pauseProducing(self) -> None:
        """The send buffer is full: count it towards the limit of unread output."""
        if not self._is_output_full:
            self._policy.output_memory.set_size(self, unsent_bytes(self.transport))
        self._is_output_full = True
        super().pauseProducing()

    @override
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

    @override
    def writeHeaders(self, version: bytes, code: bytes, reason: bytes, headers: Any) -> None:
        """Hold back the status line and headers until the next ``write``, so that a short response
        takes only one system call."""
        if self.site.is_stopping:
            headers.setRawHeaders(b"connection", [b"close"])
        lines = [b"%b %b %b" % (version, code, reason)]
        lines += [
            name + b": " + value for name, values in headers.getAllRawHeaders() for value in values
        ]
        self._head = b"\r\n".join(lines) + b"\r\n\r\n"

    @override
    def write(self, data: bytes) -> None:
        if self._head:
            data = self._head + data
            self._head = b""
        if data:
            self.transport.write(data)

    @override
    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        """Join the parts of a chunk, because a transport's ``write`` sends immediately and its
        ``writeSequence`` does not."""
        self.write(b"".join(iovec))

    @override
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

    @override
    def lineLengthExceeded(self, line: bytes) -> None:
        self.refuse(*HEAD_TOO_LARGE, advice=heads.FIXED_HEAD_LIMIT)

    @override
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
        request = self.requests[-1] if self.requests else None
        for_page = busy_response(self._input) if (status, text) == OVERLOADED else None
        self._close_with(for_page or plain_response(status, text, request))

    def _close_with(self, response: bytes) -> None:
        # Setting paused makes Twisted's parser stop after the current line.
        self.is_closing = True
        self.paused = True
        self._policy.forget(self)
        self.transport.write(response)
        # Free the input now: the connection may linger, and the memory limit no longer counts it.
        self._input = b""
        if self.requests:
            self.requests[-1].drop_input()
        self.transport.unregisterProducer()
        self._policy.closing.close(self.transport)

    @override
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

    @override
    def allContentReceived(self) -> None:
        """Cancel the timeout: the request is complete, and its commands have no time limit."""
        self._policy.forget(self)
        # The request counts towards the memory limit until its response is sent, which can take
        # long if a login is queued.
        self.requests[-1].head_size = self._head_size()
        self._is_responding = True
        super().allContentReceived()

    @override
    def requestDone(self, request: Request) -> None:
        """Finish a request. Move any pipelined input from Twisted's buffers back to ``_input``,
        because Twisted would parse all of it at once, without yielding to other clients."""
        self._input = b"".join([*self._dataBuffer, self._buffer, self._input])
        self._dataBuffer = []
        self._buffer = b""
        self.session = None
        self._policy.commands.start(self)
        if self.site.is_stopping:
            self.persistent = False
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

    def close_if_idle(self) -> None:
        """Close the connection, unless a request is arriving or running."""
        has_request = self.requests or self._input or self._buffer.strip(b"\r\n")
        if not (self.is_closing or has_request or has_unread_input(self.transport)):
            self.loseConnection()

    def refuse_if_incomplete(self) -> None:
        """Refuse a request that has not begun to run, because the node is stopping."""
        if not self._is_responding:
            self.refuse(*STOPPING)

    @override
    def loseConnection(self) -> None:
        self.is_closing = True
        self._input = b""
        self._policy.input_memory.set_size(self, 0)
        super().loseConnection()
        self._policy.closing.watch(self.transport)

    def abort(self, reason: str) -> None:
        self.is_closing = True
        self.transport.abortConnection()

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closing = True
        self.site.connections.pop(self, None)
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
    :param handlers: the table of additional handlers; the first that takes a request gets it.
    :param health_response: see ``Monitoring.health_response``.
    :ivar frames: the WebSocket factory; None if this port accepts no WebSocket connections.
    :ivar connections: the open connections, as an ordered set.
    :ivar is_stopping: whether each connection is closed after its current response.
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
        handlers: Sequence[HttpHandler] = (),
        health_response: Callable[[bytes], bytes] | None = None,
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
        self.handlers = handlers
        self.health_response = health_response
        self.connections: dict[HttpConnection, None] = {}
        self.is_stopping = False

    def end_keep_alive(self) -> None:
        """Close the idle connections now, and each other one after its current response."""
        self.is_stopping = True
        for connection in tuple(self.connections):
            connection.close_if_idle()

    def refuse_incomplete_requests(self) -> None:
        """Refuse the requests that are still arriving, so that none runs on a stopped node."""
        for connection in tuple(self.connections):
            connection.refuse_if_incomplete()

    def body_limit_of(self, method: bytes, target: bytes) -> int:
        """Return the maximum body size for a request to the given URL path and query."""
        for handler in self.handlers:
            if (limit := handler.body_limit(method, target)) is not None:
                return limit
        return self.body_limit

    def early_refusal(self, unparsed: int, is_at_capacity: bool) -> bytes | None:
        """Return the response with which a handler refuses a newcomer; None if none does."""
        for handler in self.handlers:
            if (refusal := handler.early_refusal(unparsed, is_at_capacity)) is not None:
                return refusal
        return None

    @override
    def log(self, request: Any) -> None:
        """Write no access log; important events are logged where they happen."""
