"""Forwards ``/accounts/*`` to the accounts server, if ``NUN_ACCOUNTS_PROXY`` is on.

The accounts server has few connections, and trusts ``X-Forwarded-For`` from any sender. So a
request is forwarded only when it is complete, with the client address that the node has determined,
and its response is read at once, however slowly the client reads.

Requests for tokens have their own queue, and reuse a few connections. A request is never sent
twice, because the server may have acted on it.

A page needs a token before it connects, so that queue also admits a crowd. It pauses while the node
is behind with the pages that it has admitted. A renewal, which proves itself with a valid token,
passes the newcomers in a second queue.
"""

import math
import string
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NoReturn, override
from urllib.parse import quote_from_bytes, urlsplit

from msgspec import json
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred, succeed
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import HTTPConnectionPool, ProxyAgent, ResponseDone
from twisted.web.http import PotentialDataLoss
from twisted.web.http_headers import Headers
from twisted.web.iweb import IBodyProducer, IResponse
from twisted.web.server import NOT_DONE_YET
from zope.interface import implementer

from nuntwist.base.clock import IClock
from nuntwist.base.fair_limiter import FairLimiter, Overloaded
from nuntwist.client.name_endpoint import NameEndpoint
from nuntwist.config import NodeConfig
from nuntwist.core.core import Core
from nuntwist.core.scheduling.overload import BACKLOG_SECONDS, should_slow_newcomers
from nuntwist.core.scheduling.scheduler import MANY_ADDRESSES
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.net.fast_reactor import postponed_reads
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.net.http.request import (
    HttpRequest,
    client_of,
    count_client,
    public_host,
    public_scheme,
)
from nuntwist.net.http.responses import refuse_for_now, respond
from nuntwist.net.http.router import FULL

ACCOUNTS_ROOT: Final = b"/accounts/"
TOKEN_PATH: Final = b"/accounts/token"
MAX_BODY: Final = 16 << 10
MAX_RESPONSE: Final = 1 << 20
TOKEN_CONNECTIONS: Final = 8
"""Enough to keep the server busy. Waitress accepts one new connection in each round over its open
ones, so many busy connections would keep forms and other workers out."""
FORM_CONNECTIONS: Final = 104
"""The connections for all other requests: one for each remaining thread of the server."""
MAX_WAITING: Final = 2_000
"""Enough for a hall whose pages all ask for a token at the same moment."""
TIMEOUT_SECONDS: Final = 60
"""How long a form may wait for a connection, and any request for its response."""
TOKEN_WAIT_SECONDS: Final = 15
"""How long a request for a token may wait. A page gives up after 20 s, so a longer queue would
serve only requests that are about to be abandoned."""
PAUSE_SECONDS: Final = 0.25
"""The time between two newcomers while the node is behind."""
QUEUE_SECONDS: Final = 5.0
"""A lasting queue of newcomers is kept this short. Longer waits are for bursts."""
RETRY_SPACING_SECONDS: Final = 0.05
"""Refused newcomers are told to come back this far apart. A refusal costs a good part of an
admission, so early retries of a large crowd would leave no time for anything else."""
MAX_RETRY_SECONDS: Final = 120
MAX_RENEWAL_BODY: Final = 1024
"""A longer body is not searched for a token. The server would refuse it."""
IDLE_SECONDS: Final = 2
"""How long an unused connection stays open. The server must never be the first to close it."""
_REQUEST_HEADERS: Final = (
    b"content-type",
    b"cookie",
    b"origin",
    b"referer",
    b"user-agent",
    b"x-csrftoken",
)
"""The only headers of a client that are forwarded. The server reduces them further."""
_SET_BY_NODE: Final = (b"Date", b"Server")
_UNAVAILABLE: Final = "Accounts are unavailable. Try again in a few seconds."
_EARLY_REFUSAL: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\n"
    b"Retry-After: %d\r\nContent-Length: %d\r\n\r\n%b"
)
_Response = tuple[IResponse, bytes]


class _NewcomerLimiter(FairLimiter):
    """The queue for tokens, which slows down while ``is_behind`` returns True. It never stops, so
    that a flood cannot lock newcomers out."""

    def __init__(self, clock: IClock, is_behind: Callable[[], bool]) -> None:
        super().__init__(TOKEN_CONNECTIONS, MAX_WAITING, (TOKEN_WAIT_SECONDS, clock))
        self._clock = clock
        self._is_behind = is_behind
        self._is_pausing = False
        self._last_retry_at = -math.inf
        self._long_since = math.inf
        self._admitted_at: deque[float] = deque(maxlen=MAX_WAITING)

    def note_admission(self) -> None:
        """Record that a request was forwarded."""
        self._admitted_at.append(self._clock.seconds())

    def is_too_long(self, unparsed: int) -> bool:
        """Whether a newcomer would wait for over ``QUEUE_SECONDS``, and not just after a burst.

        :param unparsed: the number of addresses whose requests have yet to reach this queue.
        """
        now = self._clock.seconds()
        while self._admitted_at and self._admitted_at[0] < now - QUEUE_SECONDS:
            self._admitted_at.popleft()
        # Addresses take turns, so their number decides how long a new one waits.
        if self.waiting_addresses + unparsed <= max(MANY_ADDRESSES, len(self._admitted_at)):
            self._long_since = math.inf
            return False
        self._long_since = min(self._long_since, now)
        return now < self._last_retry_at or now >= self._long_since + QUEUE_SECONDS

    def book_retry(self) -> float:
        """Return in how many seconds a refused newcomer should ask again."""
        now = self._clock.seconds()
        retry_at = max(now, self._last_retry_at) + RETRY_SPACING_SECONDS
        self._last_retry_at = min(retry_at, now + MAX_RETRY_SECONDS)
        return self._last_retry_at - now

    @override
    def _is_paused(self) -> bool:
        if self._is_pausing:
            return True
        if self.waiting and self._is_behind():
            # The pause begins after the request that starts now.
            self._is_pausing = True
            self._clock.callLater(PAUSE_SECONDS, self._end_pause)
        return False

    def _end_pause(self) -> None:
        self._is_pausing = False
        self.start_waiting()


class AccountsProxy(HttpHandler):
    """A buffering reverse proxy, which runs in the reactor.

    :param endpoint: the client endpoint of the accounts server.
    :param reactor: tells how much input is unread.
    """

    accepts_foreign_hosts = True

    def __init__(self, endpoint: Any, core: Core, reactor: Any) -> None:
        clock = core.clock
        pool = HTTPConnectionPool(clock)
        pool.maxPersistentPerHost = 2 * TOKEN_CONNECTIONS
        pool.cachedConnectionTimeout = IDLE_SECONDS
        pool.retryAutomatically = False
        self._token_agent = ProxyAgent(endpoint, clock, pool)
        self._renewals = FairLimiter(TOKEN_CONNECTIONS, MAX_WAITING, (TOKEN_WAIT_SECONDS, clock))
        self._newcomers = _NewcomerLimiter(clock, self._should_slow_newcomers)
        # This agent reuses no connection. Waitress sends a body even for HEAD, which the next
        # request would take for its response.
        self._form_agent = ProxyAgent(endpoint, clock)
        self._form_limiter = FairLimiter(FORM_CONNECTIONS, MAX_WAITING, (TIMEOUT_SECONDS, clock))
        self._scheduler = core.pipeline.scheduler
        self._reactor = reactor
        self._keys = core.provider_keys
        self._clock = clock

    @override
    def render(self, request: HttpRequest) -> int | None:
        if not request.target.startswith(ACCOUNTS_ROOT):
            return None
        behind, peer = client_of(request)
        if not count_client(request, behind):
            return refuse_for_now(request, 429, FULL)
        finished = request.notifyFinish()
        forwarded = Deferred.fromCoroutine(self._forward(request, peer))
        finished.addErrback(lambda _: forwarded.cancel())
        return NOT_DONE_YET

    @override
    def body_limit(self, method: bytes, target: bytes) -> int | None:
        return MAX_BODY if target.startswith(ACCOUNTS_ROOT) else None

    @override
    def early_refusal(self, unparsed: int, is_at_capacity: bool) -> bytes | None:
        if not (self._newcomers.is_too_long(unparsed) or is_at_capacity):
            return None
        seconds = self._newcomers.book_retry()
        body = _error_body(seconds)
        return _EARLY_REFUSAL % (max(2, seconds), len(body), body)

    @override
    def waiting_renewals(self) -> int:
        return self._renewals.waiting_addresses

    def _should_slow_newcomers(self) -> bool:
        backlog = postponed_reads(self._reactor, BACKLOG_SECONDS)
        return should_slow_newcomers(self._scheduler, backlog, self.waiting_renewals())

    def _token_limiter(self, body: bytes) -> FairLimiter:
        """Choose the queue for a token. The signature is checked only if there is a wait."""
        has_token = body.startswith(b"token=") and len(body) <= MAX_RENEWAL_BODY
        has_wait = self._newcomers.waiting or self._renewals.waiting
        if has_token and has_wait and self._keys.is_accounts_token(body.removeprefix(b"token=")):
            return self._renewals
        return self._newcomers

    async def _forward(self, request: HttpRequest, peer: str) -> None:
        policy = request.channel.site.policy
        is_token = request.method == b"POST" and request.path == TOKEN_PATH
        agent = self._token_agent if is_token else self._form_agent
        # Twisted's server accepts some bytes in a URL that its client refuses to send.
        target = quote_from_bytes(request.target, string.punctuation).encode()
        headers = _forwarded_headers(request, peer)
        assert request.content is not None
        body = request.content.read()
        limiter = self._token_limiter(body) if is_token else self._form_limiter

        def report(failure: Failure) -> None:
            policy.report("accounts_failed", peer, type(failure.value).__name__)

        def start() -> Deferred[_Response | None]:
            if limiter is self._newcomers:
                self._newcomers.note_admission()
            producer = _RequestBody(body) if body else None
            sent: Deferred[IResponse] = maybeDeferred(
                agent.request, request.method, target, headers, producer
            )
            exchange = sent.addCallback(_read_body)
            exchange.addTimeout(TIMEOUT_SECONDS, self._clock, _raise_timeout)
            # A server that hangs is reported even if the client has given up.
            return exchange.addErrback(report)

        try:
            response = await limiter.run(address_of(peer), start)
        except CancelledError:
            # The client has disconnected.
            return
        except Overloaded as refusal:
            policy.report("accounts_failed", peer, str(refusal))
            # Status 429 is for an address that floods the queue, which must not delay the others.
            has_waited = limiter is self._newcomers and refusal.status != 429
            retry_seconds = self._newcomers.book_retry() if has_waited else 0.0
            _send_error(request, refusal.status, retry_seconds)
            return
        if response is None:
            _send_error(request, 502)
        else:
            _send(request, *response)


def accounts_proxy(core: Core, config: NodeConfig, reactor: Any) -> AccountsProxy:
    """Return the proxy to the server at ``NUN_ACCOUNTS_URL``."""
    url = urlsplit(config.accounts_url)
    endpoint = NameEndpoint(reactor, url.hostname or "", url.port or 80)
    return AccountsProxy(endpoint, core, reactor)


class ResponseTooLarge(Exception):
    """The body of a response exceeds ``MAX_RESPONSE``."""


@implementer(IBodyProducer)
class _RequestBody:
    """Writes a short body at once. Twisted's ``FileBodyProducer`` would use the global reactor."""

    def __init__(self, body: bytes) -> None:
        self.length = len(body)
        self._body = body

    def startProducing(self, consumer: Any) -> Deferred[None]:
        consumer.write(self._body)
        return succeed(None)

    def pauseProducing(self) -> None:
        """Do nothing, because the whole body is written already."""

    resumeProducing = pauseProducing
    stopProducing = pauseProducing


class _BodyReader(Protocol):
    """Collects a body. Twisted's ``readBody`` has no limit, and leaves the connection open when it
    is cancelled."""

    transport: Any

    def __init__(self) -> None:
        self.body: Deferred[bytes] = Deferred(lambda _: self.transport.loseConnection())
        self._data = b""

    @override
    def dataReceived(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > MAX_RESPONSE and not self.body.called:
            self.transport.loseConnection()
            self.body.errback(ResponseTooLarge())

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self.body.called:
            return
        if isinstance(reason.value, ResponseDone | PotentialDataLoss):
            self.body.callback(self._data)
        else:
            self.body.errback(reason)


def _read_body(response: IResponse) -> Deferred[_Response]:
    reader = _BodyReader()
    response.deliverBody(reader)
    return reader.body.addCallback(lambda body: (response, body))


def _raise_timeout(_outcome: object, _seconds: float) -> NoReturn:
    # The agent reports a cancelled request as a lost connection, which would mislead the operator.
    raise TimeoutError


def _forwarded_headers(request: HttpRequest, peer: str) -> Headers:
    headers = {
        b"host": [public_host(request)],
        b"x-forwarded-for": [peer.encode()],
        b"x-forwarded-proto": [public_scheme(request)],
    }
    for name in _REQUEST_HEADERS:
        if values := request.requestHeaders.getRawHeaders(name):
            separator = b"; " if name == b"cookie" else b", "
            headers[name] = [separator.join(values)]
    return Headers(headers)


def _send(request: HttpRequest, response: IResponse, body: bytes) -> None:
    request.setResponseCode(response.code)
    for name, values in response.headers.getAllRawHeaders():
        if name not in _SET_BY_NODE:
            request.responseHeaders.setRawHeaders(name, values)
    if request.method != b"HEAD":
        request.setHeader(b"content-length", b"%d" % len(body))
    request.write(body)
    request.finish()


def _send_error(request: HttpRequest, status: int, retry_seconds: float = 0.0) -> None:
    """Refuse a request. A page adds ``retry_seconds`` to its back-off."""
    if b"text/html" in (request.getHeader(b"accept") or b""):
        refuse_for_now(request, status, _UNAVAILABLE.encode())
    else:
        request.setHeader(b"retry-after", b"%d" % max(2, retry_seconds))
        respond(request, status, _error_body(retry_seconds))


def _error_body(retry_seconds: float) -> bytes:
    fields: dict[str, object] = {"error": _UNAVAILABLE}
    if retry_seconds:
        fields["retry_after_ms"] = round(1000 * retry_seconds)
    return json.encode(fields)
