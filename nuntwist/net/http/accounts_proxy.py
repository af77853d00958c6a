"""Forwards ``/accounts/*`` to the accounts server, if ``NUN_ACCOUNTS_PROXY`` is on.

The accounts server has few connections, and trusts ``X-Forwarded-For`` from any sender. So a
request is forwarded only when it is complete, with the client address that the node has determined,
and its response is read at once, however slowly the client reads.
"""

from __future__ import annotations

import re
from typing import Any, Final
from urllib.parse import urlsplit

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.server import NOT_DONE_YET

from nuntwist.access.tokens.login_throttle import address_of
from nuntwist.base.fair_limiter import FairLimiter, Overloaded
from nuntwist.config import NodeConfig
from nuntwist.net.http.app_routes import public_host, public_scheme
from nuntwist.net.http.responses import refuse_for_now, respond
from nuntwist.net.http.server import HttpRequest

ACCOUNTS_ROOT: Final = b"/accounts/"
MAX_BODY: Final = 16 << 10
MAX_RESPONSE: Final = 1 << 20
MAX_CONNECTIONS: Final = 112
"""The connections to the accounts server: one for each thread, but few of the node's files."""
MAX_WAITING: Final = 2_000
"""Enough for a hall whose pages all ask for a token at the same moment."""
TIMEOUT_SECONDS: Final = 60
"""How long a request may wait for a connection, and then for its response."""
_REQUEST_HEADERS: Final = (
    b"accept",
    b"accept-language",
    b"content-type",
    b"cookie",
    b"origin",
    b"referer",
    b"user-agent",
    b"x-csrftoken",
)
"""The only headers of a client that are forwarded."""
_SET_BY_NODE: Final = (b"connection", b"date", b"server")
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] ([2-5][0-9][0-9])\b")
_Response = tuple[int, list[tuple[bytes, bytes]], bytes]


class AccountsProxy:
    """A buffering reverse proxy, which runs in the reactor.

    :param endpoint: the client endpoint of the accounts server.
    """

    def __init__(self, endpoint: Any, clock: Any) -> None:
        self._endpoint = endpoint
        self._clock = clock
        self._limiter = FairLimiter(MAX_CONNECTIONS, MAX_WAITING, (TIMEOUT_SECONDS, clock))

    def render(self, request: HttpRequest, peer: str) -> int:
        """Forward a request from the client address ``peer``, and send the response later."""
        finished = request.notifyFinish()
        forwarded = Deferred.fromCoroutine(self._forward(request, peer))
        finished.addErrback(lambda _: forwarded.cancel())
        return NOT_DONE_YET

    async def _forward(self, request: HttpRequest, peer: str) -> None:
        policy = request.channel.site.policy
        message = _encode_request(request, peer)
        is_head = request.method == b"HEAD"

        def report(failure: Failure) -> None:
            policy.report("accounts_failed", peer, type(failure.value).__name__)

        def start() -> Deferred[_Response | None]:
            exchange = Deferred.fromCoroutine(self._exchange(message))
            exchange.addTimeout(TIMEOUT_SECONDS, self._clock)
            # A server that hangs is reported even if the client has given up.
            return exchange.addCallback(_parse_response, is_head).addErrback(report)

        try:
            response = await self._limiter.run(address_of(peer), start)
        except CancelledError:
            # The client has disconnected.
            return
        except Overloaded as refusal:
            policy.report("accounts_failed", peer, str(refusal))
            _send_error(request, refusal.status)
            return
        if response is None:
            _send_error(request, 502)
        else:
            _send(request, response)

    async def _exchange(self, message: bytes) -> bytes:
        reader = _ResponseReader()
        await connectProtocol(self._endpoint, reader)
        reader.transport.write(message)
        return await reader.response


def accounts_proxy(config: NodeConfig, reactor: Any, clock: Any) -> AccountsProxy | None:
    """Return the proxy of a node; None if it is off."""
    if config.accounts_proxy == "off":
        return None
    url = urlsplit(config.accounts_url)
    return AccountsProxy(HostnameEndpoint(reactor, url.hostname or "", url.port or 80), clock)


class InvalidResponse(Exception):
    """The response of the accounts server is malformed, incomplete or too large."""


class _ResponseReader(Protocol):
    """Collects all data until the server closes the connection."""

    transport: Any

    def __init__(self) -> None:
        self.response: Deferred[bytes] = Deferred(lambda _: self.transport.abortConnection())
        self._data = b""

    def dataReceived(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > MAX_RESPONSE:
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.response.called:
            self.response.callback(self._data)


def _encode_request(request: HttpRequest, peer: str) -> bytes:
    assert request.content is not None
    body = request.content.read()
    # With HTTP/1.0, the server uses no chunks, and closes the connection after its response.
    lines = [
        b"%b %b HTTP/1.0" % (request.method, request.target),
        b"content-length: %d" % len(body),
        b"x-forwarded-for: " + peer.encode(),
        b"x-forwarded-proto: " + public_scheme(request),
    ]
    if host := public_host(request):
        lines.append(b"host: " + host)
    for name in _REQUEST_HEADERS:
        if values := request.requestHeaders.getRawHeaders(name):
            separator = b"; " if name == b"cookie" else b", "
            lines.append(name + b": " + separator.join(values))
    return b"\r\n".join([*lines, b"", body])


def _parse_response(data: bytes, is_head: bool) -> _Response:
    head, separator, body = data.partition(b"\r\n\r\n")
    status = _STATUS_LINE.match(head)
    if status is None or not separator or len(data) > MAX_RESPONSE:
        raise InvalidResponse
    fields = (line.partition(b":") for line in head.split(b"\r\n")[1:])
    headers = [(name.lower(), value.strip()) for name, _, value in fields]
    if not is_head and int(dict(headers).get(b"content-length", len(body))) != len(body):
        raise InvalidResponse
    return int(status[1]), headers, body


def _send(request: HttpRequest, response: _Response) -> None:
    status, headers, body = response
    request.setResponseCode(status)
    for name, value in headers:
        if name not in _SET_BY_NODE:
            request.responseHeaders.addRawHeader(name, value)
    request.write(b"" if request.method == b"HEAD" else body)
    request.finish()


def _send_error(request: HttpRequest, status: int) -> None:
    text = b"Accounts are unavailable. Try again in a few seconds."
    if b"text/html" in (request.getHeader(b"accept") or b""):
        refuse_for_now(request, status, text)
    else:
        request.setHeader(b"retry-after", b"2")
        respond(request, status, b'{"error": "%b"}' % text)
