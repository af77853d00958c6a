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
- A client that has never responded is never congested, so only its full socket slows it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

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
MAX_PINGS: Final = 256
"""The maximum number of unanswered pings, and of the pongs in one period, that are remembered."""
PAYLOAD_BYTES: Final = 16
"""The payload of a ping is its byte count in this many decimal digits."""
_PING: Final = b"\x89\x10%016d"


class _Mark(NamedTuple):
    """A byte count at a time."""

    size: int
    time: float


class FlowControl:
    """The pings and pongs of one connection.

    :param write: passes a frame to the transport.
    :param seconds: returns the monotonic time.
    :param stagger: shortens the distance to the second ping by that many bytes, so that the
        watchers of one key do not all respond at the same change.
    :ivar sent: the bytes of output when the last ping was due.
    :ivar confirmed: the bytes of output that the client has received.
    :ivar is_congested: whether more than the flow-control limit is unconfirmed.
    """

    __slots__ = (
        "_has_responded",
        "_interval",
        "_pings",
        "_pongs",
        "_round_trip",
        "_seconds",
        "_stagger",
        "_write",
        "confirmed",
        "is_congested",
        "sent",
    )

    def __init__(
        self, write: Callable[[bytes], None], seconds: Callable[[], float], stagger: int
    ) -> None:
        self._write = write
        self._seconds = seconds
        self._stagger = stagger % PING_BYTES
        self._interval = 0
        self._has_responded = False
        self.sent = 0
        self.confirmed = 0
        self._round_trip = MAX_ROUND_TRIP
        # The unanswered pings, each with the bytes that were sent before it.
        self._pings: list[_Mark] = []
        # The pongs of the last period, each with the bytes that it adds to the limit.
        self._pongs: list[_Mark] = []
        self.is_congested = False

    def ping(self, excess: int) -> int:
        """Send the first ping, or the one that is due after the amount that the last call returned.

        :param excess: by how many bytes the output has exceeded that amount.
        :return: the bytes of output after which the next ping is due.
        """
        self.sent += self._interval + excess
        self._interval = PING_BYTES - self._stagger
        self._stagger = 0
        now = self._seconds()
        self._send_ping(now)
        self._update(now)
        return self._interval

    @property
    def has_begun(self) -> bool:
        """Whether the first ping was sent."""
        return self._interval > 0

    @property
    def is_late(self) -> bool:
        """Whether a ping has been unanswered for ``LATE_SECONDS``."""
        return bool(self._pings) and self._seconds() >= self._pings[0].time + LATE_SECONDS

    def last_ping(self) -> bytes:
        """Return the frame of the newest ping if it is unanswered; otherwise empty bytes."""
        return _PING % self._pings[-1].size if self._pings else b""

    def pong(self, payload: bytes) -> bool:
        """Handle a pong, which also stands for those of all earlier pings.

        :return: False if it responds to no unanswered ping, and so was ignored.
        """
        pings = self._pings
        sizes = [ping.size for ping in pings]
        if not payload.isdigit() or (confirmed := int(payload)) not in sizes:
            return False
        place = sizes.index(confirmed)
        now = self._seconds()
        waited = now - pings[place].time
        del pings[: place + 1]
        self._round_trip = min(self._round_trip, waited)
        # Bytes that took longer than a period count only in part. Otherwise a large value, or the
        # pongs that arrive together after a stall, would make a slow line look fast.
        period = self._round_trip + QUEUE_SECONDS
        share = period / max(period, waited)
        self._pongs.append(_Mark(int((confirmed - self.confirmed) * share), now))
        self.confirmed = confirmed
        self._has_responded = True
        if self.sent > sizes[-1]:
            # The last ping was left out, because too many were unanswered.
            self._send_ping(now)
        self._update(now)
        return True

    def _send_ping(self, now: float) -> None:
        if len(self._pings) < MAX_PINGS:
            self._pings.append(_Mark(self.sent, now))
            self._write(self.last_ping())

    def _update(self, now: float) -> None:
        if not self._has_responded:
            return
        pongs = self._pongs
        period_began = now - self._round_trip - QUEUE_SECONDS
        while pongs and (pongs[0].time < period_began or len(pongs) > MAX_PINGS):
            del pongs[0]
        unconfirmed = self.sent - self.confirmed
        limit = max(MIN_LIMIT, sum([pong.size for pong in pongs]))
        self.is_congested = unconfirmed > limit
