"""Simulated pages with accounts, which behave like the JavaScript client with one URL.

A page fetches a token, opens a WebSocket, logs in, watches, and renews its token. It times out,
sends health checks and backs off as nuntwist/web does. Each HTTP request has a new connection.
"""

import asyncio
import json
import math
import re
import socket
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import count
from random import choice, randbytes, random, uniform
from time import monotonic
from typing import Any

from benchmarks.harness.audience import (
    FIRST_RETRY,
    LAST_RETRY,
    NO_PORT_YET,
    RESPONSE,
    RESTART_ATTEMPTS,
    RESTART_RETRY,
    ROUND_TRIPS,
    SILENCE,
)
from benchmarks.harness.wire import BROWSER_HEADERS, DEFLATED_TEXT, frame, inflate

# With http://localhost, the accounts server would turn its limits off.
SITE = "notes.localhost"

# These values are those of accounts.js, tokens.js and health.js in nuntwist/web, in seconds.
TOKEN_TIMEOUT = 20.0
RECONNECT_WAIT = 2.0
LAST_TIMEOUT_RETRY = 60.0
LAST_BUSY_RETRY = 60.0
REUSE = 30.0
FIRST_RENEWAL_RETRY = 4.0
LAST_PROBING = 70.0
WATCHDOG = 2.0
SLOW_OPEN = 3.0
OPEN_GROWTH = 1.2
PING = 1.0
QUIET = 60.0
QUIET_FACTOR = 2
OVERDUE = 27.0
COOLDOWN = 6.0
FIRST_GAP = 0.25
GAP_GROWTH = 1.5
MIN_CHECKS = 5
CHECK_TIMEOUT = 5.0
PROMPT = 0.75
MAX_SLOW_RESPONSES = 3
CONFIRM = 8.0
CONFIRM_CHECKS = 3

_UPGRADE = (
    "Upgrade: websocket",
    "Connection: Upgrade",
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
    "Sec-WebSocket-Version: 13",
    *BROWSER_HEADERS,
)
_REFUSED = "close code 4013"
_RETURNED = "the network seems to be back"
_MASK = bytes(4)
_CLOSE = 0x88
_PING = 0x89
_PONG = b"\x8a"


@dataclass
class SignedInCrowd:
    """What the pages share.

    :ivar addresses: each connection goes to a random one, as through a simple load balancer.
    :ivar sent: the HTTP requests and WebSocket handshakes, by their path.
    :ivar failures: the failed attempts to connect or renew, by their reason.
    :ivar drops: the connections that ended while their page was online, by the reason.
    """

    addresses: Sequence[tuple[str, int]]
    online: set[SignedInPage] = field(default_factory=set)
    is_leaving: bool = False
    renewals: int = 0
    sent: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)
    drops: Counter[str] = field(default_factory=Counter)


class _Busy(ConnectionError):
    """The node asks the page to come back after some seconds."""

    def __init__(self, seconds: float) -> None:
        super().__init__("busy")
        self.seconds = seconds


class HttpAgent:
    """An HTTP client at the IP address ``source``. Every failure is an ``OSError``."""

    def __init__(self, crowd: SignedInCrowd, source: str, *cookies: str) -> None:
        self._crowd = crowd
        self._source = source
        self._cookies = dict(cookie.split("=", 1) for cookie in cookies)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        own = socket.socket()
        own.setblocking(False)
        own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        own.setsockopt(socket.IPPROTO_IP, NO_PORT_YET, 1)
        own.bind((self._source, 0))
        # A failure is reported by the first write or read.
        own.connect_ex(choice(self._crowd.addresses))
        return await asyncio.open_connection(sock=own)

    @asynccontextmanager
    async def open(
        self, method: str, path: str, *headers: str, body: str = "", has_cookies: bool = True
    ) -> AsyncIterator[tuple[str, asyncio.StreamReader, asyncio.StreamWriter]]:
        """Send a request, and yield the head of a successful response and the connection."""
        self._crowd.sent[path] += 1
        lines = [f"{method} {path} HTTP/1.1", f"Host: {SITE}", f"Origin: http://{SITE}", *headers]
        if has_cookies:
            lines.append("Cookie: " + "; ".join(map("=".join, self._cookies.items())))
        if method in ("POST", "PUT"):
            lines.append(f"Content-Length: {len(body)}")
        reader, writer = await self._connect()
        try:
            writer.write("\r\n".join([*lines, "", body]).encode())
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            if has_cookies:
                self._cookies.update(re.findall(r"(?i)set-cookie: ([^=]+)=([^;\r]*)", head))
            status = int(head.split()[1])
            if status >= 300:
                text = await _body(head, reader) if method == "POST" else b""
                if b"retry_after_ms" in text:
                    raise _Busy(json.loads(text)["retry_after_ms"] / 1000)
                raise ConnectionError(f"status {status}")
            yield head, reader, writer
        except EOFError:
            raise ConnectionError("closed") from None
        finally:
            writer.transport.abort()

    async def fetch(self, method: str, path: str, *headers: str, body: str = "") -> Any:
        """Send a request, and return the JSON of its response."""
        async with self.open(method, path, *headers, body=body) as (head, reader, _):
            if text := await _body(head, reader):
                return json.loads(text)
            raise ConnectionError("empty response")

    async def check(self, path: str = "/readyz", has_cookies: bool = False) -> str | None:
        """Send a health check. Return the node's name, which may be empty, or None if it fails."""
        with suppress(OSError):
            check = self.open("HEAD", path, has_cookies=has_cookies)
            async with asyncio.timeout(CHECK_TIMEOUT), check as (head, _, _):
                return _header(head, "nuntwist-node")
        return None


def _first(error: BaseException) -> BaseException:
    """Return the first exception in a tree of groups."""
    return _first(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


async def _body(head: str, reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int(_header(head, "content-length") or 0))


def _header(head: str, name: str) -> str:
    found = re.search(rf"(?i)\n{name}: ([^\r]*)", head)
    return found[1] if found else ""


class SignedInPage:
    """A page that watches ``patterns``.

    :ivar node: the name of the node of its last login.
    :ivar drops: how often it has lost its connection while it was online.
    :ivar changed_at: when it first received a change of its first pattern.
    """

    def __init__(self, crowd: SignedInCrowd, agent: HttpAgent, patterns: Sequence[str]) -> None:
        self.node = ""
        self.drops = 0
        self.changed_at = math.inf
        self._crowd = crowd
        self._agent = agent
        self._patterns = patterns
        self._session = randbytes(16).hex()
        self._round_trip = uniform(*ROUND_TRIPS)
        self._token = ""
        self._is_unreachable = False
        self._probing_until = 0.0
        self._expires_at = -math.inf
        self._fetching: asyncio.Task[str] | None = None
        self._since: dict[str, str] = {}
        self._failures = 0
        self._quiet_until = 0.0
        self._retry_after = 0.0
        self._timeouts = 0
        self._moves = 0
        self._ids = count()
        self._responses: dict[int, asyncio.Future[Any]] = {}
        self._is_opening = False
        self._watchdog: asyncio.Task[None] | None = None
        self._looking: asyncio.Task[None] | None = None
        self._network_checks: asyncio.Task[None] | None = None
        self._is_node_busy = False
        self._pause_interval = 0.0
        self._tasks: asyncio.TaskGroup
        self._writer: asyncio.StreamWriter

    async def run(self) -> None:
        """Stay connected until this task is cancelled."""
        crowd = self._crowd
        # A task group loses a cancellation that coincides with a failure.
        while not crowd.is_leaving:
            reason = ""
            try:
                # The first task that fails ends the connection.
                async with asyncio.TaskGroup() as self._tasks:
                    await self._connect()
            except* OSError as errors:
                reason = str(_first(errors)) or "timeout"
                counter = crowd.drops if self in crowd.online else crowd.failures
                counter[reason] += 1
            self.drops += self in crowd.online
            crowd.online.discard(self)
            is_down = self._is_opening or self._is_unreachable
            may_be_restarting = is_down and self._failures < RESTART_ATTEMPTS
            limit = RESTART_RETRY if may_be_restarting else LAST_RETRY
            if reason in (_REFUSED, "full"):
                limit = LAST_BUSY_RETRY
            if reason == _REFUSED:
                self._quiet_until = monotonic() + 2 * QUIET
                self._failures += 1
            self._is_node_busy = reason in (_REFUSED, "full", "busy")
            self._is_opening = False
            self._looking = None
            self._responses.clear()
            if reason == _RETURNED:
                self._failures = 0
                continue
            await asyncio.sleep(random() * min(limit, FIRST_RETRY * 2**self._failures))
            self._failures += 1

    async def _connect(self) -> None:
        if not self._is_node_busy:
            self._network_checks = self._tasks.create_task(self._watch_network())
        if self._is_unreachable and monotonic() < self._probing_until:
            await self._probe()
            if self._is_unreachable:
                raise ConnectionError("unreachable")
        await self._get_token()
        self._is_unreachable = False
        self._is_opening = True
        self._restart_watchdog()
        handshake = self._agent.open("GET", "/v1/ws", *_UPGRADE)
        async with asyncio.timeout(SILENCE) as silence, handshake as (_, reader, self._writer):
            self._is_opening = False
            self._end_network_checks()
            self._tasks.create_task(self._start_session())
            while True:
                grace = RESPONSE if self in self._crowd.online else 0
                silence.reschedule(monotonic() + SILENCE + grace)
                self._receive(await self._read_message(reader))

    async def _start_session(self) -> None:
        await self._log_in()
        if self._looking:
            await asyncio.wait([self._looking])
        watches = [self._ask("watch", patterns=[one], **self._since) for one in self._patterns]
        for watch in watches:
            result = await watch
            if not result:
                raise ConnectionError("paused")
            self._since = {"since": result["position"]}
        self._failures = 0
        self._moves = 0
        self._quiet_until = 0.0
        self._crowd.online.add(self)

    async def _log_in(self) -> None:
        login = await self._ask(
            "login", database="app", token=self._token, session=self._session, client="pause"
        )
        self.node = login.get("node", self.node)

    # -- tokens ------------------------------------------------------------------------------

    async def _get_token(self) -> None:
        """Get a token for a new connection. One that expires soon is better than none."""
        if self._time_left() > REUSE:
            return
        fetching = self._start_fetching()
        await asyncio.wait([fetching], timeout=RECONNECT_WAIT)
        if self._time_left() > 0:
            return
        reason = await asyncio.shield(fetching)
        if not reason:
            return
        if reason == "busy":
            self._end_network_checks()
            await asyncio.sleep(uniform(0.5, 1.5) * self._retry_after)
            raise ConnectionError("busy")
        if reason == "timeout":
            await asyncio.sleep(uniform(0.5, 1.5) * self._retry_after)
        elif reason == "status 429":
            raise ConnectionError("full")
        else:
            await self._probe()
            self._probing_until = monotonic() + min(LAST_PROBING, 2**self._failures)
        raise ConnectionError("no token")

    async def _probe(self) -> None:
        self._is_unreachable = await self._agent.check("/nuntwist.js") is None

    def _time_left(self) -> float:
        return self._expires_at - monotonic()

    def _start_fetching(self) -> asyncio.Task[str]:
        if self._fetching is None or self._fetching.done():
            self._fetching = asyncio.create_task(self._fetch_token())
        return self._fetching

    async def _fetch_token(self) -> str:
        """Return why the request has failed, or an empty text."""
        asked_at = monotonic()
        proof = f"token={self._token}" if self._time_left() > 0 else ""
        try:
            async with asyncio.timeout(TOKEN_TIMEOUT):
                grant = await self._agent.fetch("POST", "/accounts/token", body=proof)
        except OSError as error:
            if isinstance(error, _Busy):
                self._retry_after = error.seconds
            elif isinstance(error, TimeoutError):
                self._timeouts += 1
                self._retry_after = min(LAST_TIMEOUT_RETRY, TOKEN_TIMEOUT * self._timeouts)
            reason = str(error) or "timeout"
            self._crowd.failures[f"{'renewal' if proof else 'token'} {reason}"] += 1
            return reason
        self._timeouts = 0
        quiet_until = monotonic() + QUIET_FACTOR * (monotonic() - asked_at)
        self._quiet_until = max(self._quiet_until, quiet_until)
        self._token = grant["token"]
        self._expires_at = asked_at + grant["expires_in"]
        return ""

    async def _try_renewal(self) -> bool:
        """Return whether the page has got a new token. A paused page asks only near the expiry."""
        if self._looking is not None and self._time_left() > REUSE:
            return False
        failure = await asyncio.shield(self._start_fetching())
        return not failure

    async def _renew(self) -> None:
        delay = FIRST_RENEWAL_RETRY
        while not await self._try_renewal():
            limit = max(FIRST_RENEWAL_RETRY / 2, self._time_left() / 4)
            await asyncio.sleep(uniform(0.5, 1) * min(delay, limit))
            delay *= 2
        await self._log_in()
        self._crowd.renewals += 1

    # -- messages ----------------------------------------------------------------------------

    def _ask(self, method: str, **params: object) -> asyncio.Future[Any]:
        number = next(self._ids)
        request = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        self._writer.write(frame(json.dumps(request).encode(), _MASK))
        self._responses[number] = asyncio.Future()
        if len(self._responses) == 1:
            self._restart_watchdog()
        return self._responses[number]

    async def _read_message(self, reader: asyncio.StreamReader) -> Any:
        while True:
            kind, size = await reader.readexactly(2)
            if size >= 126:
                size = int.from_bytes(await reader.readexactly(2 if size == 126 else 8))
            payload = await reader.readexactly(size)
            if kind == _CLOSE:
                raise ConnectionError(f"close code {int.from_bytes(payload[:2])}")
            if kind == DEFLATED_TEXT:
                payload = inflate(payload)
            if kind != _PING:
                return json.loads(payload)
            self._tasks.create_task(self._send_pong(payload))

    async def _send_pong(self, payload: bytes) -> None:
        # The delay is the same for each pong, so they keep their order.
        await asyncio.sleep(self._round_trip)
        self._writer.write(_PONG + frame(payload, _MASK)[1:])

    def _receive(self, message: Any) -> None:
        params = message.get("params", {})
        if "error" in message and not self._looking:
            raise ConnectionError(message["error"]["data"]["kind"])
        if "id" in message:
            response = self._responses.pop(message["id"])
            if not response.cancelled():
                response.set_result(message.get("result", {}))
        elif message["method"] == "ended":
            raise ConnectionError(params["reason"])
        elif params.get("event") == "token-expiring":
            self._tasks.create_task(self._renew())
        elif params.get("event") == "paused":
            if self not in self._crowd.online and not self._failures:
                raise ConnectionError("paused")
            self._pause_interval = float(params["text"])
            self._looking = self._looking or self._tasks.create_task(self._look_for_ready_node())
        elif params.get("event") == "resumed" and self._looking:
            self._looking.cancel()
            self._looking = None
        elif self._patterns[0].rstrip("*") in str(params.get("changes")):
            self.changed_at = min(self.changed_at, monotonic())
        if "position" in params:
            self._since = {"since": params["position"]}
        self._restart_watchdog()

    # -- health checks -----------------------------------------------------------------------

    async def _watch_network(self) -> None:
        """Begin the attempt anew if a prompt response to a check follows a silence."""
        ticks = 0
        slow_responses = 0

        async def check() -> None:
            nonlocal slow_responses
            while slow_responses < MAX_SLOW_RESPONSES:
                began = monotonic()
                has_response = await self._agent.check("/healthz", has_cookies=True) is not None
                if ticks == 1:
                    break
                if not has_response:
                    return
                if monotonic() - began < PROMPT:
                    if self._fetching:
                        self._fetching.cancel()
                        self._fetching = None
                    raise ConnectionError(_RETURNED)
                slow_responses += 1
            self._end_network_checks()

        async with asyncio.TaskGroup() as checks:
            while True:
                await asyncio.sleep(SLOW_OPEN)
                ticks += 1
                checks.create_task(check())

    def _end_network_checks(self) -> None:
        if self._network_checks:
            self._network_checks.cancel()

    async def _look_for_ready_node(self) -> None:
        """Leave a node that has lost PostgreSQL, once another has been ready for a while."""
        while True:
            await asyncio.sleep(1 + random() * self._pause_interval)
            if await self._agent.check() is None:
                continue
            await asyncio.sleep(CONFIRM)
            for _ in range(CONFIRM_CHECKS):
                if await self._agent.check() is not None:
                    raise ConnectionError("left a paused node")
                await asyncio.sleep(WATCHDOG)

    def _restart_watchdog(self) -> None:
        if self._watchdog is not None:
            self._watchdog.cancel()
        self._watchdog = self._tasks.create_task(self._watch_silence())

    async def _watch_silence(self) -> None:
        if self._is_opening or self._responses:
            await asyncio.sleep(self._quiet_until - monotonic())
        else:
            await asyncio.sleep(OVERDUE)
            # This request restarts the watchdog.
            self._ask("watch", patterns=[])
        while True:
            if self._is_opening:
                await asyncio.sleep(SLOW_OPEN * OPEN_GROWTH**self._moves)
            else:
                await asyncio.sleep(min(SILENCE, WATCHDOG * (1 + random()) * 2**self._moves))
                self._ask("watch", patterns=[])
                await asyncio.sleep(PING)
            if await self._should_move():
                self._moves += 1
                self._failures = 0
                raise ConnectionError("moved")
            await asyncio.sleep(max(COOLDOWN, self._quiet_until - monotonic()))

    async def _should_move(self) -> bool:
        """Send health checks until they show that the node is only busy, or another is ready."""
        checks: list[asyncio.Task[str | None]] = []
        durations: list[float] = []

        async def timed_check(has_cookies: bool) -> str | None:
            began = monotonic()
            node = await self._agent.check(has_cookies=has_cookies)
            durations.append(monotonic() - began)
            return node

        try:
            while True:
                gap = min(WATCHDOG, FIRST_GAP * GAP_GROWTH ** len(checks))
                checks.append(asyncio.create_task(timed_check(has_cookies=not checks)))
                await asyncio.sleep(gap)
                nodes = {check.result() for check in checks if check.done()} - {None}
                is_alive = "" in nodes or (self.node in nodes and not self._is_opening)
                if min(durations, default=0) > WATCHDOG and (is_alive or not nodes):
                    self._quiet_until = monotonic() + QUIET
                    return False
                if is_alive:
                    return False
                if nodes and (self._is_opening or len(checks) >= MIN_CHECKS):
                    return True
        finally:
            for check in checks:
                check.cancel()
