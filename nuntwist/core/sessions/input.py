"""The input of one session: the requests that have not run yet, and why they wait.

A connection is not read in these cases:

- It is blocked for ``TRANSPORT_FULL``, ``HELD_OUTPUT``, ``RATE`` or ``MEMORY``.
- Requests wait in its backlog, because it is blocked or other sessions go first. The other reasons
  pause reading only in this way, so a client that does not pipeline costs no system calls for it.
- The node is closing it, because it was revoked or the node stops.
- A WebSocket has read more frames than it may parse in one reactor iteration. It then pauses its
  own transport until the next :meth:`Input.resume_reading`.
"""

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from nuntwist.core.protocol.calls.call import Call

type Requests = list[bytes] | tuple[Call, ...]
"""Requests that arrived together: either a list of unparsed texts, or a tuple of parsed calls.

Even a session that normally queues texts may have calls, because a forwarded write that the primary
did not run is queued again in its parsed form. The container types differ so that the fast paths
can tell the two apart with a single type check.
"""


class Reason(IntEnum):
    """Why input is blocked. The values are bits; the operators of an IntFlag would be too slow."""

    CALL = 1
    """A call waits, for example for password hashing, the disk or a majority."""
    FORWARDING = 2
    """Writes were forwarded to the primary, and some of them have no response yet."""
    OWN_CHANGES = 4
    """Responses are parked until the session has been notified of the changes of its own writes,
    and the next request is not a write, or those responses are long."""
    NEW_SESSION = 8
    """The session is new, and this worker process has not yet received all writes that were made
    before the session opened."""
    TRANSPORT_FULL = 16
    """The client does not read its output."""
    HELD_OUTPUT = 32
    """More than ``Limits.output_high_water`` bytes of output were unsent, and some of it is waiting
    for log entries to commit. Reading resumes when no output waits for the log any more. Requests
    that were already read still run."""
    RATE = 64
    """The client is over its command rate. Requests that were read already still run."""
    MEMORY = 128
    """The node has no room yet for the rest of a large request. Earlier requests still run."""


_WAITS_FOR_NODE: Final = Reason.CALL | Reason.FORWARDING | Reason.OWN_CHANGES | Reason.NEW_SESSION
_STOPS_RUNNING: Final = _WAITS_FOR_NODE | Reason.TRANSPORT_FULL
_STOPS_READING: Final = Reason.TRANSPORT_FULL | Reason.HELD_OUTPUT | Reason.RATE | Reason.MEMORY


class InputTransport(Protocol):
    """The reading side of a transport. Each method may be called repeatedly."""

    def pause_reading(self) -> None:
        """Stop reading from the connection."""

    def resume_reading(self) -> None:
        """Read from the connection again."""

    def release_input(self) -> None:
        """Stop counting the session's queued requests against the memory limit, because all of them
        have run."""


@dataclass(slots=True)
class ForwardedCommands:
    """The commands of a session that were forwarded to the primary.

    :ivar count: how many of them have no response yet.
    :ivar size: their bytes.
    :ivar alone: whether the forwarded command is a blocking call, which must not overlap with other
        calls.
    """

    count: int = 0
    size: int = 0
    alone: bool = False

    def add(self, size: int, alone: bool) -> None:
        """Count a command of ``size`` bytes."""
        self.count += 1
        self.size += size
        self.alone = alone

    def remove(self, size: int) -> None:
        """Stop counting a command of ``size`` bytes."""
        self.count -= 1
        self.size -= size


class Input:
    """The input of one session. Only its methods change it.

    Invariants:

    - Requests run in the order of their arrival: a new one runs at once only if ``may_run`` is true
      and the backlog is empty.
    - Reasons are independent. Each is removed by the code that added it, and leaves the others.
    - ``waiting`` and ``may_run`` follow from ``reasons``. They are stored for the fast paths.
    - ``forwards`` is set exactly while ``FORWARDING`` is a reason.
    - Reading resumes only when the backlog is empty and no reason forbids it.

    :ivar backlog: input that has not run yet, as tuples: the requests, the index of the next one,
        and whether the classic fast path may run them.
    :ivar arrived_at: when the running requests and the backlog were read, by the monotonic clock.
        One time serves for all, because a backlog pauses reading. It is None without a connection.
    :ivar reasons: the sum of the reasons for which it is blocked.
    :ivar waiting: whether the next request waits for the node, as opposed to the client.
    :ivar may_run: whether no reason keeps requests from running.
    :ivar forwards: the commands that were sent to the primary.
    :ivar queued: whether the scheduler has a task that will run the backlog.
    """

    __slots__ = (
        "_reader",
        "arrived_at",
        "backlog",
        "forwards",
        "may_run",
        "queued",
        "reasons",
        "waiting",
    )

    def __init__(self, reader: InputTransport) -> None:
        self._reader: InputTransport | None = reader
        self.backlog: deque[tuple[Requests, int, bool]] = deque()
        self.arrived_at: float | None = None
        self.reasons = 0
        self.waiting = False
        self.may_run = True
        self.forwards: ForwardedCommands | None = None
        self.queued = False

    # -- reasons -----------------------------------------------------------------------------

    def block(self, reason: Reason) -> None:
        """Block the input for a reason, and pause reading from the socket if that reason requires
        it. A repeated call has no effect."""
        if not self.reasons & reason:
            self._set_reasons(self.reasons | reason)
            if reason & _STOPS_READING:
                self.pause_reading()

    def unblock(self, reason: Reason) -> None:
        """Remove one reason for which the input is blocked. The caller must then call
        ``Scheduler.enqueue``, which runs the queued requests and resumes reading."""
        self._set_reasons(self.reasons & ~reason)

    def is_blocked_by(self, reason: Reason) -> bool:
        """Whether the input is currently blocked for the given reason."""
        return self.reasons & reason != 0

    def begin_forwarding(self) -> None:
        """Block the input while commands are forwarded to the primary, and begin to count them."""
        self.forwards = ForwardedCommands()
        self.block(Reason.FORWARDING)

    def end_forwarding(self) -> None:
        """Stop blocking the input for forwarded commands. The caller must then call
        ``Scheduler.enqueue``."""
        self.forwards = None
        self.unblock(Reason.FORWARDING)

    def _set_reasons(self, reasons: int) -> None:
        self.reasons = reasons
        self.waiting = reasons & _WAITS_FOR_NODE != 0
        self.may_run = not reasons & _STOPS_RUNNING

    # -- the backlog -------------------------------------------------------------------------

    @property
    def is_pending(self) -> bool:
        """Whether the session has unfinished work: queued requests, or a request that is waiting
        for the node."""
        return self.waiting or bool(self.backlog)

    def is_unread_since(self, time: float) -> bool:
        """Whether reading is paused, and the last requests were read before a monotonic time."""
        is_paused = bool(self.backlog or self.reasons & _STOPS_READING)
        return is_paused and self.arrived_at is not None and self.arrived_at < time

    def note_arrival(self, now: float) -> None:
        """Record that requests were read. Call this before they run or are queued."""
        if not self.backlog:
            self.arrived_at = now

    def note_progress(self, now: float) -> None:
        """Record that a write has completed. The requests behind it count as arriving now."""
        if self.arrived_at is not None:
            self.arrived_at = now

    def add(self, requests: Requests, plain: bool = False) -> None:
        """Queue requests behind all others."""
        self.backlog.append((requests, 0, plain))

    def take(self) -> tuple[Requests, int, bool]:
        """Remove and return the first element of the backlog, which must not be empty."""
        return self.backlog.popleft()

    def put_back(self, requests: Requests, at: int = 0, plain: bool = False) -> None:
        """Queue the requests from the index ``at`` ahead of all others."""
        self.backlog.appendleft((requests, at, plain))

    def clear(self) -> None:
        """Drop the requests that have not run."""
        self.backlog.clear()

    def set_queued(self, queued: bool) -> None:
        """Record whether the scheduler has a queued task that will run this session's requests."""
        self.queued = queued

    # -- the transport -----------------------------------------------------------------------

    def pause_reading(self) -> None:
        """Stop reading, because requests stay in the backlog or the session is being closed."""
        if self._reader is not None:
            self._reader.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading from the socket, unless requests are still queued or a blocking reason
        forbids reading."""
        if self._reader is None or self.backlog:
            return
        if self.reasons & _STOPS_READING:
            # Release the memory of requests that have already run. The pause may be long, and that
            # memory must not cause the connection to be evicted.
            self._reader.release_input()
        else:
            self._reader.resume_reading()

    def detach(self) -> None:
        """Drop the reference to the transport."""
        self._reader = None
