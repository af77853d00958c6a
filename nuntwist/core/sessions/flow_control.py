"""Measures how much output is on its way to a WebSocket client, by pings that carry a byte count.

A full socket shows a slow client too late, because the kernel and a proxy can buffer megabytes. But
a browser responds to a ping by itself, and only after it has received all earlier bytes. So pings
follow the output, and each pong *confirms* the bytes before its ping.

The *period* is the shortest round trip plus ``QUEUE_SECONDS``. The *stride* estimates the bytes
that the line carries in a period, and a ping follows each stride. Each pong corrects the stride by
how late it is, much as FAST TCP corrects its window (Wei et al., "FAST TCP", 2006). The stride has
no minimum, so pages that share a line together queue only what it carries.

A connection is *congested* while two pings are unanswered, or more than two strides are
unconfirmed. Its watches then skip states. Only visitors and browsers get these pings; see
``Session.begin_flow_control``.

A line that suddenly slows is noticed after about 1.2 s, and the client must first receive what was
sent meanwhile. After a fall from 1 MB/s to 400 kbit/s, it is 10 to 25 s behind for a moment.

Invariants:

- A congested connection has an unanswered ping, whose pong can end the congestion, so no timer is
  needed. That is why only the bytes before the last ping count as unconfirmed.
- A missing pong proves nothing while the node does not read the connection, which callers check.
  Nor does it while the client uploads; see :meth:`FlowControl.note_input`.
- A client that has never responded is never congested, so only its full socket slows it.
"""

from collections.abc import Callable
from typing import Final

PING_BYTES: Final = 16 << 10
"""The first stride. While no ping is unanswered, the clock is read only after this many bytes."""
PING_SECONDS: Final = 1.0
"""``PING_BYTES`` of output get a ping after this time, so that the stride cannot grow far beyond
what the line has really carried."""
QUEUE_SECONDS: Final = 0.15
"""How long output may be queued on the line."""
MAX_ROUND_TRIP: Final = 0.7
"""The shortest round trip counts as at most this many seconds. It may have been measured behind a
queue, which the stride would then keep."""
MAX_GROWTH: Final = 2.0
"""A stride is at most this multiple of the bytes that the last answered ping has covered."""
LATE_SECONDS: Final = 1.0
"""A congested visitor gets no published messages while a ping has been unanswered this long."""
EXCESS_SECONDS: Final = 3.0
"""For this long after a dropped message, congestion alone drops the next one. Otherwise a lasting
excess would fill the line for another ``LATE_SECONDS`` each time."""
FEW_BYTES: Final = 8 << 10
"""No published message is dropped while at most this many bytes are unconfirmed."""
UPLOAD_SECONDS: Final = 0.5
"""During an upload, waiting changes are sent without a pong at most this often."""
UPLOAD_MIN_RATE: Final = 8 << 10
"""The bytes a second that may be sent in that way even if late pongs have shrunk the stride."""
MAX_PINGS: Final = 256
"""The maximum number of unanswered pings."""
PAYLOAD_BYTES: Final = 16
"""The payload of a ping is its byte count in this many decimal digits."""
_NEVER: Final = float("-inf")
_PING: Final = b"\x89\x10%016d"


class FlowControl:
    """The pings and pongs of one connection. The caller writes the frames that it returns.

    :param seconds: returns the monotonic time.
    :param stagger: bytes that count as written after the first ping, so that the watchers of one
        key do not all respond at the same change.
    :ivar interval: the bytes of output after which :meth:`count` must be called; 0 for any write.
    :ivar sent: the bytes of output before the last ping.
    :ivar confirmed: the bytes of output that the client has received.
    :ivar is_congested: whether the watches must skip states.
    :ivar has_reserve: whether the connection was not congested before its last ping. While that is
        true, all changes still precede the response to a write, so that one large change delays no
        fast client's write.
    """

    __slots__ = (
        "_defers_pings",
        "_dropped_at",
        "_has_responded",
        "_period",
        "_pinged_at",
        "_pings",
        "_received",
        "_seconds",
        "_spared_until",
        "_stride",
        "_waiting_from",
        "_waiting_since",
        "_written",
        "confirmed",
        "has_reserve",
        "interval",
        "is_congested",
        "sent",
    )

    def __init__(self, seconds: Callable[[], float], stagger: int) -> None:
        self._seconds = seconds
        self._period = MAX_ROUND_TRIP + QUEUE_SECONDS
        self._stride = PING_BYTES
        self._written = stagger % PING_BYTES
        self._has_responded = False
        self._defers_pings = False
        self._pinged_at = seconds()
        # The unanswered pings by their byte counts, oldest first. Each has the time when it was
        # sent, and the bytes that were unconfirmed then.
        self._pings = {0: (self._pinged_at, 0)}
        self._dropped_at = _NEVER
        # The present wait for a pong: when it began, the byte count of the output that it began
        # with, and the bytes of input since then.
        self._waiting_since = self._pinged_at
        self._waiting_from = 0
        self._received = 0
        self._spared_until = _NEVER
        self.interval = PING_BYTES - self._written
        self.sent = 0
        self.confirmed = 0
        self.is_congested = False
        self.has_reserve = True

    @property
    def unconfirmed(self) -> int:
        """The counted bytes that no pong has confirmed, including those after the last ping."""
        return self._written - self.confirmed

    def last_ping(self) -> bytes:
        """Return the frame of the newest ping if it is unanswered; otherwise empty bytes. For a new
        connection that is the first ping, which measures the round trip."""
        return _PING % self.sent if self._pings else b""

    def count(self, size: int) -> bytes:
        """Count the bytes that were written since the last call, and set ``interval``.

        :return: the frame of a ping that must follow these bytes; empty if none is due.
        """
        now = self._seconds()
        self._written += size
        frame = self._ping(now) if self._is_ping_due(now) else b""
        if self._pings and self._has_responded:
            self.interval = 0
        else:
            new_bytes = self._written - self.sent
            self.interval = max(0, min(self._stride - new_bytes, PING_BYTES))
        return frame

    def defer_pings(self, defers: bool) -> None:
        """Stop or resume the pings. Meanwhile, the connection does not become congested."""
        self._defers_pings = defers

    def _is_ping_due(self, now: float) -> bool:
        new_bytes = self._written - self.sent
        if not new_bytes or self._defers_pings or len(self._pings) >= MAX_PINGS:
            return False
        waited = now - self._pinged_at
        if self._pings and waited >= self._period:
            return True
        return new_bytes >= self._stride or (new_bytes >= PING_BYTES and waited >= PING_SECONDS)

    def _ping(self, now: float) -> bytes:
        if not self.is_congested:
            self._begin_wait(now, self.sent)
        self.sent = self._written
        self._pinged_at = now
        self._pings[self.sent] = now, self.sent - self.confirmed
        self.has_reserve = not self.is_congested
        self._update()
        return _PING % self.sent

    def pong(self, payload: bytes) -> bool:
        """Handle a pong, which also stands for those of all earlier pings.

        :return: False if the pong responds to no unanswered ping, and so was ignored.
        """
        pings = self._pings
        if not payload.isdigit() or (confirmed := int(payload)) not in pings:
            return False
        pinged_at, in_flight = pings[confirmed]
        delay = self._seconds() - pinged_at
        while confirmed in pings:
            del pings[next(iter(pings))]
        self._period = min(self._period, delay + QUEUE_SECONDS)
        # A punctual pong covers all that was in flight. If only the newly confirmed bytes counted,
        # as for a late one, the stride of a distant client would grow by just a few per cent.
        is_punctual = delay <= self._period
        covered = in_flight if is_punctual else confirmed - self.confirmed
        if covered:
            growth = self._period / max(delay, self._period / MAX_GROWTH)
            self._stride = round(covered * growth)
        self.confirmed = confirmed
        self._has_responded = True
        self._update()
        return True

    def _update(self) -> None:
        is_late = len(self._pings) >= 2 or self.sent - self.confirmed > 2 * self._stride
        self.is_congested = is_late and self._has_responded

    def _begin_wait(self, now: float, output_from: int) -> None:
        self._waiting_since = now
        self._waiting_from = output_from
        self._received = 0

    def note_input(self, size: int) -> bool:
        """Count the input of a congested client, whose pongs may be queued behind an upload.

        The line to the client may be slow as well. So the output without a pong stays within what
        the client has sent meanwhile, and within half of the rate that the stride stands for.

        :return: whether to send the waiting changes now, without a pong.
        """
        self._received += size
        now = self._seconds()
        waited = now - self._waiting_since
        rate = max(self._stride / self._period / 2, UPLOAD_MIN_RATE)
        allowance = min(self._received, rate * waited)
        if waited < UPLOAD_SECONDS or self._written - self._waiting_from > allowance:
            return False
        self._begin_wait(now, self._written)
        self._spared_until = now + LATE_SECONDS
        return True

    def drop_message(self) -> bool:
        """Decide whether a published message for a visitor is dropped."""
        if not self.is_congested or self.sent - self.confirmed <= FEW_BYTES:
            return False
        now = self._seconds()
        if now < self._spared_until:
            return False
        oldest_ping, _ = next(iter(self._pings.values()))
        if now < oldest_ping + LATE_SECONDS and now >= self._dropped_at + EXCESS_SECONDS:
            return False
        self._dropped_at = now
        return True
