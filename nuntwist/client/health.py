"""Health checks over HTTP, which tell a lost node from a busy node or a slow network.

The JavaScript client has the same logic, in nuntwist/web/health.js.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal, Protocol
from urllib.parse import urlsplit

HEALTH_SECONDS: Final = 35.0
"""The timeout of a health check."""
WATCHDOG_SECONDS: Final = 2.0
"""The time between two ticks of a ``ResponseWatchdog``."""
SUSPECT_TICKS: Final = 2
"""After this many ticks without a message, the client checks whether its node is alive."""
MOVE_TICKS: Final = 4
"""From this tick on, the client looks for another node. A replica set replaces a silent primary
sooner, so a slow step that causes no election moves no client either."""
COOLDOWN_TICKS: Final = 3
"""A node that has passed a check gets this many extra ticks, so that a crowd checks it rarely."""


class HealthCheck:
    """One HTTP request, to which a node responds even when it is too busy for its WebSockets.

    :param url: the address of the node's WebSocket.
    :param on_success: called if the response has the status 200.
    :param endpoint: ``healthz`` asks whether the node is alive, and ``readyz`` whether it accepts
        writes.
    :ivar request: the bytes to send.
    """

    def __init__(
        self,
        url: str,
        on_success: Callable[[], object],
        endpoint: Literal["healthz", "readyz"] = "healthz",
    ) -> None:
        parts = urlsplit(url)
        path = parts.path.removesuffix("v1/ws") + endpoint
        self.request = f"HEAD {path} HTTP/1.1\r\nHost: {parts.netloc}\r\n\r\n".encode()
        self._on_success = on_success
        self._response = b""

    def receive(self, data: bytes) -> bool:
        """Process a part of the response, and return whether the check is complete."""
        healthy = b"HTTP/1.1 200"
        self._response += data
        if self._response.startswith(healthy):
            self._on_success()
        return len(self._response) >= len(healthy)


class CancellableCall(Protocol):
    """A call that is due later."""

    def cancel(self) -> object:
        """Cancel the call. The client never cancels a timer that has fired."""


class HealthHost(Protocol):
    """The I/O and the timers that a :class:`ResponseWatchdog` needs from asyncio or Twisted."""

    def call_later(self, seconds: float, function: Callable[[], object]) -> CancellableCall:
        """Call a function after some time."""

    def check_health(self, url: str, check: HealthCheck) -> None:
        """Run a health check on a connection of its own. Abandon it after ``HEALTH_SECONDS``, or
        when the WebSocket is closed."""


class ResponseWatchdog:
    """Finds another node when the requests on one WebSocket get no response.

    Silence alone proves nothing, because the node may be busy or an upload may be slow. So the
    client moves only if its node ignores a health check while another node passes a later one.

    :param urls: the addresses of the WebSockets of all nodes.
    :param current: the index in ``urls`` of the connected node.
    :param move: called with the index of the node to which the client should connect.
    """

    def __init__(
        self, host: HealthHost, urls: Sequence[str], current: int, move: Callable[[int], None]
    ) -> None:
        self._host = host
        self._urls = urls
        self._url = urls[current]
        self._others = [url for url in (*urls[current:], *urls[:current]) if url != self._url]
        self._move = move
        self._in_flight = 0  # This includes the requests that the program has abandoned.
        self._silent_ticks = 0  # This is negative during a cooldown.
        self._timer: CancellableCall | None = None

    def sent(self) -> None:
        """Record that a request was sent."""
        self._in_flight += 1
        self._schedule()

    def received(self, is_response: bool) -> None:
        """Record that a message has arrived."""
        self._in_flight -= is_response
        self._silent_ticks = min(self._silent_ticks, 0)

    def stop(self) -> None:
        """Stop for good, because the WebSocket is closed."""
        self._others = []
        self._silent_ticks = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        if self._timer is None and self._others:
            self._timer = self._host.call_later(WATCHDOG_SECONDS, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if self._in_flight <= 0 and self._silent_ticks >= 0:
            return
        self._schedule()
        self._silent_ticks += 1
        if self._silent_ticks == SUSPECT_TICKS:
            self._host.check_health(self._url, HealthCheck(self._url, self._on_alive))
        elif self._silent_ticks >= MOVE_TICKS:
            url = self._others[(self._silent_ticks - MOVE_TICKS) % len(self._others)]
            self._host.check_health(url, HealthCheck(url, partial(self._on_ready, url), "readyz"))

    def _on_alive(self) -> None:
        self._silent_ticks = -COOLDOWN_TICKS
        self._schedule()

    def _on_ready(self, url: str) -> None:
        if self._silent_ticks >= MOVE_TICKS:
            self._move(self._urls.index(url))
