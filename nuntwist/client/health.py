"""Health checks over HTTP, which tell a lost node from a busy node or a slow network.

The JavaScript client has the same logic, in nuntwist/web/health.js.
"""

import random
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import cycle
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
SLOW_OPEN_SECONDS: Final = 3.0
"""If a WebSocket has not opened after this time, health checks begin."""
MIN_OPEN_SECONDS: Final = 1.0
"""Behind a load balancer, they begin after twice the time that the last WebSocket took to open,
but not before this time."""
OPEN_GROWTH: Final = 1.2
"""That time grows only slowly with each move, because several attempts in a row may be routed to
the same lost node."""
OVERDUE_SECONDS: Final = 27.0
"""After this time without a message, the node's heartbeat is overdue."""
PING_SECONDS: Final = 1.0
"""The time between a ping and the first health check."""
FIRST_GAP_SECONDS: Final = 0.25
GAP_GROWTH: Final = 1.5
"""The time between two checks of a load balancer grows, up to ``WATCHDOG_SECONDS``."""
MIN_CHECKS: Final = 5
"""An open WebSocket is kept for this many checks, so that one is likely to reach its own node."""
READY_SECONDS: Final = 8.0
"""A paused client moves when another node has been ready for this long. Nodes notice the beginning
and the end of an outage up to 7 seconds apart."""
CONFIRMATIONS: Final = 3
"""The check after that time has this many attempts, since one may reach a node that is cut off."""
RESTART_CHECK_SECONDS: Final = 1.0
"""The time between two checks of a ``RestartDetector``."""
MAX_HEAD_BYTES: Final = 16 << 10
"""A health check fails if the headers of its response are longer."""
_NODE_HEADER: Final = re.compile(rb"\r\nnuntwist-node: *(\w+)", re.IGNORECASE)


class HealthCheck:
    """One HTTP request, to which a node responds even when it is too busy for its WebSockets.

    :param url: the address of the node's WebSocket.
    :param on_success: called if the response has the status 200, with the id of the node that has
        sent it. The id is empty if the response has none.
    :param endpoint: ``healthz`` asks whether the node is alive, and ``readyz`` whether it accepts
        writes.
    :ivar request: the bytes to send.
    """

    def __init__(
        self,
        url: str,
        on_success: Callable[[str], object],
        endpoint: Literal["healthz", "readyz"] = "healthz",
    ) -> None:
        parts = urlsplit(url)
        path = parts.path.removesuffix("v1/ws") + endpoint
        self.request = f"HEAD {path} HTTP/1.1\r\nHost: {parts.netloc}\r\n\r\n".encode()
        self._on_success = on_success
        self._response = b""

    def opened(self, write: Callable[[bytes], object]) -> None:
        """Send the request on a new connection."""
        write(self.request)

    def receive(self, data: bytes) -> bool:
        """Process a part of the response, and return whether the check is complete."""
        self._response += data
        head, end, _ = self._response.partition(b"\r\n\r\n")
        if not end:
            return len(head) > MAX_HEAD_BYTES
        if head.startswith(b"HTTP/1.1 200"):
            header = _NODE_HEADER.search(head)
            self._on_success(header[1].decode() if header else "")
        return True


class CancellableCall(Protocol):
    """A call that is due later."""

    def cancel(self) -> object:
        """Cancel the call. The client never cancels a timer that has fired."""


class OneShotTimer:
    """Holds at most one call that is due later."""

    def __init__(self, call_later: Callable[[float, Callable[[], None]], CancellableCall]) -> None:
        self._call_later = call_later
        self._call: CancellableCall | None = None

    @property
    def is_running(self) -> bool:
        """Whether a call is pending."""
        return self._call is not None

    def start(self, seconds: float, function: Callable[[], None]) -> None:
        """Call a function after some time, in place of any pending call."""
        self.cancel()
        self._call = self._call_later(seconds, partial(self._fire, function))

    def cancel(self) -> None:
        """Cancel the pending call, if there is one."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _fire(self, function: Callable[[], None]) -> None:
        self._call = None
        function()


class HealthHost(Protocol):
    """The I/O and the timers that a watchdog needs from asyncio or Twisted."""

    def seconds(self) -> float:
        """Return the wall time. Any thread may call this."""

    def steady_seconds(self) -> float:
        """Return the time of a monotonic clock. Any thread may call this."""

    def call_later(self, seconds: float, function: Callable[[], object]) -> CancellableCall:
        """Call a function after some time."""

    def check_health(self, url: str, check: HealthCheck) -> None:
        """Run a health check on a connection of its own. Abandon it after ``HEALTH_SECONDS``, or
        when the WebSocket is closed."""


class RestartDetector:
    """Notices that a node is back, for a client that has no token and so opens no WebSocket.

    :param on_restart: called if the node fails the first health check, and passes a later one.
    """

    def __init__(self, host: HealthHost, on_restart: Callable[[], None]) -> None:
        self._host = host
        self._on_restart = on_restart
        self._timer = OneShotTimer(host.call_later)

    def start(self, url: str) -> None:
        """Check the node with this WebSocket address until it responds."""
        self._check(url, was_down=False)

    def stop(self) -> None:
        """Send no further checks, and ignore those in flight."""
        self._timer.cancel()

    def _check(self, url: str, was_down: bool) -> None:
        check_again = partial(self._check, url, was_down=True)
        self._timer.start(RESTART_CHECK_SECONDS, check_again)
        self._host.check_health(url, HealthCheck(url, partial(self._on_alive, was_down)))

    def _on_alive(self, was_down: bool, _node: str) -> None:
        is_running = self._timer.is_running
        self.stop()
        if is_running and was_down:
            self._on_restart()


class ResponseWatchdog:
    """Finds another URL when the requests on one WebSocket get no response.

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
        self._timer = OneShotTimer(host.call_later)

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
        self._timer.cancel()

    def _schedule(self) -> None:
        if not self._timer.is_running and self._others:
            self._timer.start(WATCHDOG_SECONDS, self._tick)

    def _tick(self) -> None:
        if self._in_flight <= 0 and self._silent_ticks >= 0:
            return
        self._schedule()
        self._silent_ticks += 1
        if self._silent_ticks == SUSPECT_TICKS:
            self._host.check_health(self._url, HealthCheck(self._url, self._on_alive))
        elif self._silent_ticks >= MOVE_TICKS:
            url = self._others[(self._silent_ticks - MOVE_TICKS) % len(self._others)]
            self._host.check_health(url, HealthCheck(url, partial(self._on_ready, url), "readyz"))

    def _on_alive(self, _node: str) -> None:
        self._silent_ticks = -COOLDOWN_TICKS
        self._schedule()

    def _on_ready(self, url: str, _node: str) -> None:
        if self._silent_ticks >= MOVE_TICKS:
            self._move(self._urls.index(url))


@dataclass(eq=False, repr=False)
class BalancerWatchdog:
    """Leaves a silent node when the only URL leads to a load balancer. It serves all WebSockets of
    a session.

    Any node may respond to a health check there, so the responses name their nodes. The client
    moves if its ping gets no response, another node is ready, and its own node responds to no
    check. A standalone or overloaded node gives no name, and so makes no client move.

    :param url: the address of the WebSocket.
    :param ping: sends a request to which the node responds at once.
    :param move: called when the client should connect again.
    """

    _host: HealthHost
    _url: str
    _rng: random.Random
    _ping: Callable[[], None]
    _move: Callable[[], None]

    def __post_init__(self) -> None:
        self._is_running = False
        self._is_standalone = False  # Whether the last login has named no node.
        self._node = ""  # The id of the connected node; empty before the login.
        self._opening_since: float | None = None
        self._open_seconds = SLOW_OPEN_SECONDS
        self._moves = 0  # The moves since the session was last online.
        self._in_flight = 0
        self._round = 0  # Incremented whenever the checks in flight become obsolete.
        self._checks = 0  # The checks that were sent in this round.
        self._is_other_ready = False
        self._timer = OneShotTimer(self._host.call_later)

    def start(self) -> None:
        """Record that a WebSocket begins to open."""
        self._is_running = True
        self._node = ""
        self._in_flight = 0
        self._opening_since = self._host.steady_seconds()
        self._restart()

    def opened(self) -> None:
        """Record that the WebSocket is open."""
        if self._opening_since is not None:
            duration = self._host.steady_seconds() - self._opening_since
            self._open_seconds = min(SLOW_OPEN_SECONDS, max(MIN_OPEN_SECONDS, 2 * duration))
        self._opening_since = None
        self._restart()

    def logged_in(self, node: str) -> None:
        """Record the id that the node has given in a login; an empty id turns the watchdog off."""
        self._node = node
        self._is_standalone = not node
        self._restart()

    def online(self) -> None:
        """Record that the session has caught up, which ends the back-off."""
        self._moves = 0
        self._restart()

    def sent(self) -> None:
        """Record that a request was sent."""
        self._in_flight += 1
        if self._in_flight == 1:
            self._restart()

    def received(self, is_response: bool) -> None:
        """Record that a message has arrived."""
        self._in_flight -= is_response
        self._restart()

    def stop(self) -> None:
        """Record that the WebSocket is closed."""
        self._is_running = False
        self._restart()

    def _restart(self, cooldown: float = 0.0) -> None:
        """Forget the checks so far, and wait for the next silence."""
        self._round += 1
        self._checks = 0
        self._is_other_ready = False
        self._timer.cancel()
        if self._is_standalone or not self._is_running:
            return
        if self._opening_since is not None:
            patience = self._open_seconds * OPEN_GROWTH**self._moves
            self._timer.start(cooldown + patience, self._check)
        elif self._in_flight > 0:
            # A long response on a slow network looks like silence, so each move doubles the time.
            patience = WATCHDOG_SECONDS * (1 + self._rng.random()) * 2**self._moves
            self._timer.start(cooldown + min(HEALTH_SECONDS, patience), self._suspect)
        else:
            self._timer.start(OVERDUE_SECONDS, self._ping)

    def _suspect(self) -> None:
        self._timer.start(PING_SECONDS, self._check)
        self._ping()

    def _check(self) -> None:
        # A check may be routed to the lost node, so the next one does not wait for it.
        gap = min(WATCHDOG_SECONDS, FIRST_GAP_SECONDS * GAP_GROWTH**self._checks)
        self._timer.start(gap, self._check)
        self._checks += 1
        if not self._move_if_due():
            check = HealthCheck(self._url, partial(self._on_ready, self._round), "readyz")
            self._host.check_health(self._url, check)

    def _on_ready(self, check_round: int, node: str) -> None:
        if check_round != self._round:
            return
        if node in ("", self._node):
            self._restart(cooldown=COOLDOWN_TICKS * WATCHDOG_SECONDS)
        else:
            self._is_other_ready = True
            self._move_if_due()

    def _move_if_due(self) -> bool:
        is_opening = self._opening_since is not None
        is_due = self._is_other_ready and (is_opening or self._checks > MIN_CHECKS)
        if is_due:
            self._moves += 1
            self._move()
        return is_due


class OutageWatchdog:
    """Looks for a ready node while the client's own node has paused the session.

    :param urls: the addresses of the WebSockets of the other nodes, or that of the load balancer.
    :param move: called with the address to which the client should connect.
    """

    def __init__(
        self, host: HealthHost, urls: Sequence[str], rng: random.Random, move: Callable[[str], None]
    ) -> None:
        self._host = host
        self._urls = cycle(urls)
        self._rng = rng
        self._move = move
        self._spread = 0.0
        self._confirmations = 0  # The checks that are left for a node that was ready.
        self._is_stopped = False
        self._timer = OneShotTimer(host.call_later)

    def spread_over(self, seconds: float) -> None:
        """Check at random times within these seconds, which the node chooses for its crowd."""
        self._spread = seconds
        if not self._confirmations:
            self._schedule_search()

    def stop(self) -> None:
        """Stop for good, because the pause has ended or the WebSocket is closed."""
        self._is_stopped = True
        self._timer.cancel()

    def _schedule(self, seconds: float, url: str) -> None:
        self._timer.start(seconds, partial(self._check, url))

    def _schedule_search(self) -> None:
        self._schedule(PING_SECONDS + self._rng.random() * self._spread, next(self._urls))

    def _check(self, url: str) -> None:
        on_ready = partial(self._on_ready, url, self._confirmations > 0)
        self._confirmations = max(0, self._confirmations - 1)
        if self._confirmations:
            self._schedule(WATCHDOG_SECONDS, url)
        else:
            self._schedule_search()
        self._host.check_health(url, HealthCheck(url, on_ready, "readyz"))

    def _on_ready(self, url: str, is_confirmation: bool, _node: str) -> None:
        if self._is_stopped:
            return
        if is_confirmation:
            self._move(url)
        elif not self._confirmations:
            self._confirmations = CONFIRMATIONS
            self._schedule(READY_SECONDS, url)
