"""Measures how much output is on its way to a WebSocket client, by pings that carry a byte count.

A full socket shows a slow client too late, because the kernel and a proxy can buffer megabytes. But
a browser responds to a ping by itself, and only after it has received all earlier bytes. So a ping
follows each ``PING_BYTES`` of output, and its pong *confirms* that output.

The *flow-control limit* is the amount that was confirmed in the last *period*: the shortest round
trip plus ``QUEUE_SECONDS``. A line carries that much without a longer queue. While more is
unconfirmed, the connection is *congested*, and its watches skip states. This is the estimate of the
bandwidth-delay product in BBR (Cardwell et al., "BBR: Congestion-Based Congestion Control", 2016).

Invariants:

- A congested connection has an unanswered ping, whose pong ends the congestion. No timer is needed.
  A missing pong proves nothing while the node does not read the connection; callers check that.
- A client that has never responded is never congested, so only its full socket slows it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

PING_BYTES: Final = 16 << 10
MIN_LIMIT: Final = 2 * PING_BYTES
"""The lowest flow-control limit. Output goes on while one ping is on its way, so that a distant
client with few changes never waits."""
QUEUE_SECONDS: Final = 0.3
"""How long output may be queued on the line."""
MAX_ROUND_TRIP: Final = 0.7
"""The shortest round trip counts as at most this many seconds. It may have been measured behind a
queue, which the limit would then keep."""
LATE_SECONDS: Final = 1.0
"""A congested visitor gets no published messages while a ping has been unanswered this long."""
EXCESS_SECONDS: Final = 3.0
"""For this long after a dropped message, congestion alone drops the next one. Otherwise a lasting
excess would fill the line for another ``LATE_SECONDS`` each time."""
MAX_PINGS: Final = 256
"""The maximum number of unanswered pings, and of the pongs in one period, that are remembered."""
PAYLOAD_BYTES: Final = 16
"""The payload of a ping is its byte count in this many decimal digits."""
_NEVER: Final = float("-inf")
_PING: Final = b"\x89\x10%016d"


class FlowControl:
    """The pings and pongs of one connection. The caller writes the frames that it returns.

    :param seconds: returns the monotonic time.
    :param stagger: shortens the distance to the second ping by that many bytes, so that the
        watchers of one key do not all respond at the same change.
    :ivar interval: the bytes of output after which the next ping is due; 0 before the first ping.
    :ivar sent: the bytes of output when the last ping was due.
    :ivar confirmed: the bytes of output that the client has received.
    :ivar is_congested: whether more than the flow-control limit is unconfirmed.
    :ivar has_reserve: whether no ping was due since the congestion began. Until then, a write is
        still preceded by all its changes, so that one large change delays no fast client's write.
    """

    __slots__ = (
        "_dropped_at",
        "_has_responded",
        "_pings",
        "_pongs",
        "_round_trip",
        "_seconds",
        "_stagger",
        "confirmed",
        "has_reserve",
        "interval",
        "is_congested",
        "sent",
    )

    def __init__(self, seconds: Callable[[], float], stagger: int) -> None:
        self._seconds = seconds
        self._stagger = stagger % PING_BYTES
        self._has_responded = False
        self._dropped_at = _NEVER
        self._round_trip = MAX_ROUND_TRIP
        # When each unanswered ping was sent, by its byte count, oldest first.
        self._pings: dict[int, float] = {}
        # The time of each pong in the last period, with the bytes that it adds to the limit.
        self._pongs: list[tuple[float, float]] = []
        self.interval = 0
        self.sent = 0
        self.confirmed = 0
        self.is_congested = False
        self.has_reserve = True

    def drop_message(self) -> bool:
        """Decide whether a published message for a visitor is dropped."""
        if not self.is_congested:
            return False
        now = self._seconds()
        oldest_ping = next(iter(self._pings.values()))
        if now < oldest_ping + LATE_SECONDS and now >= self._dropped_at + EXCESS_SECONDS:
            return False
        self._dropped_at = now
        return True

    def ping(self, excess: int) -> bytes:
        """Return the first ping, or the one that is due after ``interval`` bytes.

        :param excess: by how many bytes the output has exceeded the interval.
        :return: a frame; empty while ``MAX_PINGS`` are unanswered.
        """
        self.sent += self.interval + excess
        self.interval = PING_BYTES - self._stagger
        self._stagger = 0
        self.has_reserve = not self.is_congested
        now = self._seconds()
        self._update(now)
        return self._new_ping(now)

    def last_ping(self) -> bytes:
        """Return the frame of the newest ping if it is unanswered; otherwise empty bytes."""
        return _PING % next(reversed(self._pings)) if self._pings else b""

    def pong(self, payload: bytes) -> bytes | None:
        """Handle a pong, which also stands for those of all earlier pings.

        :return: the frame of a ping that had to be left out, which is usually empty. None if the
            pong responds to no unanswered ping, and so was ignored.
        """
        pings = self._pings
        if not payload.isdigit() or (confirmed := int(payload)) not in pings:
            return None
        now = self._seconds()
        waited = now - pings[confirmed]
        has_left_out = self.sent not in pings
        while confirmed in pings:
            del pings[next(iter(pings))]
        self._round_trip = min(self._round_trip, waited)
        # Bytes that took longer than a period count only in part. Otherwise a large value, or the
        # pongs that arrive together after a stall, would make a slow line look fast.
        period = self._round_trip + QUEUE_SECONDS
        share = period / max(period, waited)
        self._pongs.append((now, (confirmed - self.confirmed) * share))
        self.confirmed = confirmed
        self._has_responded = True
        self._update(now)
        return self._new_ping(now) if has_left_out else b""

    def _new_ping(self, now: float) -> bytes:
        if len(self._pings) >= MAX_PINGS:
            return b""
        self._pings[self.sent] = now
        return _PING % self.sent

    def _update(self, now: float) -> None:
        pongs = self._pongs
        period_began = now - self._round_trip - QUEUE_SECONDS
        while pongs and (pongs[0][0] < period_began or len(pongs) > MAX_PINGS):
            del pongs[0]
        unconfirmed = self.sent - self.confirmed
        is_above_minimum = self._has_responded and unconfirmed > MIN_LIMIT
        self.is_congested = is_above_minimum and unconfirmed > sum(size for _, size in pongs)
