"""Estimates the time of the node from the two clocks of the device.

The *wall clock* jumps when it is corrected. The *steady clock* never jumps, but stops while the
device sleeps. When the two diverge, only the node can tell what has happened, and its own clock may
have been corrected too. So the connection then asks it for the time again.

The JavaScript client has the same class, in nuntwist/web/node_clock.js.
"""

from collections.abc import Callable
from typing import Final

MAX_DIVERGENCE_SECONDS: Final = 1.0
"""If the clocks of the device diverge by more, the client asks the node for the time."""


class NodeClock:
    """The clocks of one session. Any thread may call :meth:`now`.

    :param wall: returns the wall time, in seconds since 1970.
    :param steady: returns the time of the steady clock, in seconds.
    """

    def __init__(self, wall: Callable[[], float], steady: Callable[[], float]) -> None:
        self._wall = wall
        self._steady = steady
        self._last_wall = wall()
        self._last_steady = steady()
        self._age_seconds = 0.0
        self._slept_seconds = 0.0
        # The time of the node minus that of each clock.
        self._wall_offset_ms = 0.0
        self._steady_offset_ms = (self._last_wall - self._last_steady) * 1000
        # The clock of ``now`` and its offset are one value, so that another thread gets a pair.
        self._source = (wall, self._wall_offset_ms)

    def now(self) -> int:
        """Estimate the time on the node's clock, in milliseconds since 1970."""
        clock, offset_ms = self._source
        return int(clock() * 1000 + offset_ms)

    @property
    def has_diverged(self) -> bool:
        """Whether the device has slept, or its clock was corrected, since the last login."""
        by_wall = self._wall() * 1000 + self._wall_offset_ms
        by_steady = self._steady() * 1000 + self._steady_offset_ms
        return abs(by_wall - by_steady) > MAX_DIVERGENCE_SECONDS * 1000

    def logged_in(self, node_ms: int) -> None:
        """Record the time that the node has given in a login, and follow the steady clock."""
        steady_offset_ms = node_ms - self._steady() * 1000
        if self.has_diverged:
            self._slept_seconds += max(0.0, steady_offset_ms - self._steady_offset_ms) / 1000
        self._steady_offset_ms = steady_offset_ms
        self._wall_offset_ms = node_ms - self._wall() * 1000
        self._source = (self._steady, steady_offset_ms)

    def lost(self) -> None:
        """Follow the wall clock until the next login, because an offline device may sleep."""
        self._source = (self._wall, self._wall_offset_ms)

    def elapsed_seconds(self) -> float:
        """Read a clock for durations. It ignores corrections, and includes a sleep once a login has
        confirmed it."""
        return self._steady() + self._slept_seconds

    def age_seconds(self) -> float:
        """Read a clock for the age of a retried write, which must not be underestimated. Between
        two calls, it advances as far as the faster clock of the device."""
        wall = self._wall()
        steady = self._steady()
        self._age_seconds += max(wall - self._last_wall, steady - self._last_steady)
        self._last_wall = wall
        self._last_steady = steady
        return self._age_seconds
