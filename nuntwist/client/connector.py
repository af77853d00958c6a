"""Decides where and when a client connects: it tries the URLs in turn, with a back-off.

The JavaScript client has the same class, in nuntwist/web/connector.js. That one also runs the
timers and waits for the token, which ``connection`` does here.
"""

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from nuntwist.client.health import (
    SLOW_OPEN_SECONDS,
    HealthCheck,
    HealthHost,
    OneShotTimer,
    RestartDetector,
)
from nuntwist.client.settings import websocket_url

FIRST_RETRY_SECONDS: Final = 0.25
MAX_RETRY_SECONDS: Final = 15.0
"""The back-off between connection attempts starts at ``FIRST_RETRY_SECONDS``, and doubles after
each failure, up to ``MAX_RETRY_SECONDS``."""
MAX_BUSY_RETRY_SECONDS: Final = 60.0
"""The longest back-off at a full or busy node, which could spend all its time on refusals."""
RESTART_RETRY_SECONDS: Final = 1.0
RESTART_ATTEMPTS: Final = 120
"""A node that cannot be reached is usually restarting, and an attempt costs it nothing. So the
back-off stops at ``RESTART_RETRY_SECONDS`` for this many attempts, which take about a minute."""


class Connector:
    """Chooses the URL of each attempt to connect, counts the failures, and checks over HTTP whether
    a node is alive while there is no open WebSocket.

    :param on_restart: called when the node is back; see :meth:`await_restart`.
    :ivar addresses: the addresses of the WebSockets of all nodes.
    :ivar index: the index in ``addresses`` of the latest attempt.
    """

    def __init__(
        self,
        host: HealthHost,
        urls: Sequence[str],
        rng: random.Random,
        on_restart: Callable[[], None],
    ) -> None:
        self._host = host
        self._urls = urls
        self._rng = rng
        self.addresses = [websocket_url(url) for url in urls]
        self.index = 0
        self._next_index = 0
        self._failures = 0  # The connections that have failed since the session was last online.
        self._refusals = 0  # Those of them that a full node has refused.
        self._unreachable = 0  # The consecutive attempts that have opened no WebSocket.
        self._is_alive = False  # Whether the node has passed the health check of this attempt.
        self._generation = 0  # Incremented whenever an attempt ends.
        self._slow_open = OneShotTimer(host.call_later)  # Starts the health check.
        self._restart = RestartDetector(host, on_restart)

    @property
    def url(self) -> str:
        """The URL of the latest attempt, as the program has given it."""
        return self._urls[self.index]

    @property
    def address(self) -> str:
        """The address of the WebSocket of the latest attempt."""
        return self.addresses[self.index]

    @property
    def failed_rounds(self) -> int:
        """How often all URLs have failed since the session was last online."""
        return self._failures // len(self._urls)

    @property
    def has_each_failed(self) -> bool:
        """Whether all URLs have failed since the session was last online."""
        return self.failed_rounds > 0

    @property
    def is_each_unreachable(self) -> bool:
        """Whether the latest attempts have tried all URLs, and have opened no WebSocket."""
        return self._unreachable >= len(self._urls)

    @property
    def should_give_up_soon(self) -> bool:
        """Whether a WebSocket that is opening gets a short timeout. A busy node queues handshakes,
        and each new attempt adds to its load. So the timeout is short only if the node seems dead
        and there is another one to try."""
        return len(self._urls) > 1 and not self._is_alive

    def choose_url(self) -> None:
        """Begin an attempt. It has the URL of the previous attempt if that has not dialed."""
        self._restart.stop()
        self.index = self._next_index

    def prefer(self, index: int) -> None:
        """Make the next attempt use the URL with this index."""
        self._next_index = index

    def await_restart(self) -> None:
        """Check the node until it responds, and call ``on_restart`` if it was down at first."""
        self._restart.start(self.address)

    def dialed(self) -> None:
        """Record that a WebSocket begins to open."""
        self._next_index = (self.index + 1) % len(self._urls)
        if len(self._urls) > 1:
            self._slow_open.start(SLOW_OPEN_SECONDS, self._check_health)

    def opened(self) -> None:
        """Record that the WebSocket is open."""
        self._slow_open.cancel()
        self._unreachable = 0

    def failed(self, *, was_opening: bool, is_reachable: bool) -> float:
        """Count a failed attempt or a lost connection, and return the back-off in seconds.

        :param was_opening: whether the WebSocket has failed before it was open.
        :param is_reachable: whether the URL has passed a health check.
        """
        self._unreachable += was_opening and not is_reachable
        may_be_restarting = was_opening and self._failures < RESTART_ATTEMPTS
        limit = RESTART_RETRY_SECONDS if may_be_restarting else MAX_RETRY_SECONDS
        return self._back_off(limit)

    def refused(self) -> float:
        """Count a WebSocket that a full node has refused, and return the back-off in seconds. A
        refusal doubles the back-off twice, so that a crowd backs off sooner."""
        self._refusals += 1
        return self._back_off(MAX_BUSY_RETRY_SECONDS)

    def reset_back_off(self) -> None:
        """Forget the failures so far."""
        self._failures = 0
        self._refusals = 0

    def stop(self) -> None:
        """End the health checks of this attempt, and ignore those in flight."""
        self._slow_open.cancel()
        self._restart.stop()
        self._is_alive = False
        self._generation += 1

    def _back_off(self, limit: float) -> float:
        doublings = min(self._failures + self._refusals, 16)
        longest: float = min(limit, FIRST_RETRY_SECONDS * 2**doublings)
        self._failures += 1
        # Randomise the whole delay (full jitter), so that thousands of clients do not all reconnect
        # at the same moment.
        return self._rng.random() * longest

    def _check_health(self) -> None:
        check = HealthCheck(self.address, partial(self._note_alive, self._generation))
        self._host.check_health(self.address, check)

    def _note_alive(self, generation: int, _node: str) -> None:
        if generation == self._generation:
            self._is_alive = True
