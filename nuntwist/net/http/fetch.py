"""Fetches a small document, such as an OpenID provider's keys, from a server that may be hostile.

By default, treq follows redirects, decompresses and buffers without limit, and its timeout covers
only the headers. This module bounds all four. Certificates are verified against the system's CAs.
"""

import zlib
from typing import Any, Final, override
from urllib.parse import urljoin, urlsplit

from treq import content
from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.web.client import Agent, HTTPConnectionPool
from twisted.web.http_headers import Headers
from twisted.web.iweb import IResponse

from nuntwist.base.clock import cancel_timer
from nuntwist.base.version import __version__
from nuntwist.model.access.tokens.openid import FetchError, may_follow

FETCH_SECONDS: Final = 5.0
"""The timeout for a whole fetch in seconds, including the DNS look-up and all redirects."""
MAX_DOCUMENT: Final = 256 << 10
"""The maximum bytes that a fetch may receive, including headers and redirects. The same limit
applies after decompression."""
MAX_REDIRECTS: Final = 3
USER_AGENT: Final = f"nuntwist/{__version__}"
"""Some firewalls, such as that of AWS with its common rules, block requests without this header."""
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_TOO_LARGE: Final = f"the response has more than {MAX_DOCUMENT} bytes"
_GZIP: Final = b"\x1f\x8b"


class _Connections(HTTPConnectionPool):
    """The connections of one fetch. They are aborted when they have received too much."""

    def __init__(self, reactor: Any) -> None:
        super().__init__(reactor, persistent=False)
        self.received = 0
        self._transports: list[Any] = []

    @override
    def getConnection(self, key: Any, endpoint: Any) -> Any:
        return super().getConnection(key, endpoint).addCallback(self._limit)

    def _limit(self, protocol: Any) -> Any:
        # Count the bytes before the HTTP parser gets them, because the parser does not limit the
        # number of headers.
        parse = protocol.dataReceived

        def receive(data: bytes) -> None:
            self.received += len(data)
            if self.received > MAX_DOCUMENT:
                self.abort()
            else:
                parse(data)

        protocol.dataReceived = receive
        self._transports.append(protocol.transport)
        return protocol

    def abort(self) -> None:
        while self._transports:
            self._transports.pop().abortConnection()


class _RawAgent(Agent):
    """Hides Content-Encoding from treq, which would decompress the body without a size limit."""

    @override
    def request(
        self, method: bytes, uri: bytes, headers: Any = None, bodyProducer: Any = None
    ) -> Any:
        def hide(response: IResponse) -> IResponse:
            response.headers.removeHeader(b"content-encoding")
            return response

        return super().request(method, uri, headers, bodyProducer).addCallback(hide)


def fetch(reactor: Any, url: str, seconds: float = FETCH_SECONDS) -> Deferred[bytes]:
    """Get a document.

    :param url: an https URL, or an http URL that the database's access rules allow.
    :return: fires with the body of a response with the status 200, and fails with ``FetchError``
        in any other case, including cancellation. No connection is left open.
    """
    connections = _Connections(reactor)

    def finish(result: bytes | Failure) -> bytes:
        is_late = not timer.active()
        cancel_timer(timer)
        connections.abort()
        if is_late:
            raise FetchError(f"no complete response arrived within {seconds:g} seconds")
        if connections.received > MAX_DOCUMENT:
            raise FetchError(_TOO_LARGE)
        if isinstance(result, Failure):
            # Unwrap connection errors, such as an invalid certificate, which Twisted wraps in a
            # list.
            cause = getattr(result.value, "reasons", [result])[0]
            raise FetchError(cause.getErrorMessage()[:300] or type(cause.value).__name__)
        return result

    body = Deferred.fromCoroutine(_get(_RawAgent(reactor, pool=connections), url))
    timer = reactor.callLater(seconds, body.cancel)
    return body.addBoth(finish)


async def _get(agent: Any, url: str) -> bytes:
    client = HTTPClient(agent)
    source = url
    for _ in range(MAX_REDIRECTS + 1):
        if not may_follow(source, url):
            raise FetchError(f"{url!r} is not a URL with https")
        headers = Headers({"User-Agent": [USER_AGENT]})
        if ":" in (urlsplit(url).hostname or ""):
            # treq rejects a URL with an IPv6 address.
            response = await agent.request(b"GET", url.encode(), headers)
        else:
            response = await client.get(url, headers=headers, allow_redirects=False)
        if response.code == 200:
            return _unzipped(await content(response))
        locations = response.headers.getRawHeaders("location")
        if response.code not in _REDIRECTS or not locations:
            raise FetchError(f"{url} responds with the status {response.code}")
        source, url = url, urljoin(url, locations[0])
    raise FetchError(f"there are more than {MAX_REDIRECTS} redirects")


def _unzipped(body: bytes) -> bytes:
    if body.startswith(_GZIP):
        body = zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(body, MAX_DOCUMENT + 1)
    if len(body) > MAX_DOCUMENT:
        raise FetchError(_TOO_LARGE)
    return body
