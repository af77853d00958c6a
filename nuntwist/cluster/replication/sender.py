"""Sends the log of the primary to one secondary.

The secondary first sends a ``LogSummary``: the epochs of its log and where each begins. Two logs
that have an entry of the same epoch at the same index are equal up to there, so the summary tells
where the logs diverge (:func:`common_index`)::

    WAITING ─LogSummary─▶ nothing differs ──────────────▶ STREAMING ──rejected, new link──▶ WAITING
                          it has other entries: Truncate ▶ WAITING for its next LogSummary
                          the log begins after that point ▶ LACKING: it needs a full sync

While streaming, records are sent as they are written, byte for byte, as long as the unacknowledged
ones fit the window. The rest is read from the log again when there is room, so a slow secondary
costs no memory beyond the window.

Heartbeats share the connection and wait behind those records. So the window shrinks when
acknowledgements are slow, and grows when they are fast.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import Final

from nuntwist.cluster.replication.messages import (
    Append,
    AppendRejected,
    AppendReply,
    LogSummary,
    Truncate,
)
from nuntwist.interfaces import IOplog
from nuntwist.oplog.record import HEAD_SIZE, read_head
from nuntwist.values import NO_EPOCH, Epoch, Position

WINDOW: Final = 4 << 20
"""Bytes of records in flight to one secondary, at most."""
LEAST_WINDOW: Final = 1 << 17
"""The window never shrinks below this."""
QUICK: Final = 0.1
"""Records should be acknowledged within this many seconds; on a slow network, within twice its
delay."""
PIECE: Final = 1 << 16
"""Bytes read from the log at once for a secondary that is behind. The clients of the secondary wait
while it appends them."""


class Stage(Enum):
    """The state of a sender."""

    WAITING = "the secondary has not said what it has"
    STREAMING = "records go out as they are written"
    LACKING = "the secondary needs a full sync first"


def common_index(log: IOplog, have: LogSummary) -> int | None:
    """Where the log of a secondary diverges from this one.

    :return: the last index up to which they are equal; None if this log no longer reaches back to
        it.
    """
    common = _common(log, have)
    return common if common is not None and common >= log.first - 1 else None


def _common(log: IOplog, have: LogSummary) -> int | None:
    end = have.position.index
    for epoch, first in reversed(have.epochs):
        index = min(end, log.last.index)
        # Its operations of that epoch are those from ``first`` to ``end``.
        while index >= first:
            ours = log.epoch_at(index)
            if ours is None:
                return None
            if ours == epoch:
                return int(index)
            if ours < epoch:
                break
            index = _before(log, ours, index)
        end = first - 1
    return 0 if end == 0 else None


def _before(log: IOplog, epoch: Epoch, index: int) -> int:
    """The last index with another epoch before ``index``; by bisection, because epochs ascend."""
    low: int = log.first - 1
    high = index
    while high - low > 1:
        middle = (low + high) // 2
        if log.epoch_at(middle) == epoch:
            high = middle
        else:
            low = middle
    return low


def last_index(data: bytes) -> int:
    """The index of the last entry in a run of whole records.

    :raise CorruptData: these are no records.
    """
    at, last = 0, 0
    while at < len(data):
        head = read_head(data, at, "records", at)
        last = head.last
        at += HEAD_SIZE + head.length
    return last


class LogSender:
    """The stream to one secondary over one connection.

    :param log: of this node, the primary.
    :param number: of the epoch.
    :param send: sends a message to the secondary.
    :param seconds: monotonic time, in seconds.
    :ivar lacks: called when the secondary needs a full sync.
    :ivar stage: see the module's header.
    :ivar answered: when the records were sent that were acknowledged last, in seconds.
    :ivar took: how long their acknowledgement took, in seconds.
    :ivar applied: where the log of the secondary ends.
    :ivar durable: up to where it is on disk there.
    :ivar target: where the log ended here when the secondary connected. A learner or a doubtful
        member counts when it has that.
    """

    def __init__(
        self,
        log: IOplog,
        number: int,
        send: Callable[[object], None],
        window: int = WINDOW,
        seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._log = log
        self._number = number
        self._send = send
        self._most = self._window = window
        self._least_took = float("inf")
        self._seconds = seconds
        self._under_way: deque[tuple[int, int, float]] = deque()
        self.took = 0.0
        self.answered = float("-inf")
        self._bytes = 0
        self._sent = 0
        self._committed = 0
        self.lacks: Callable[[], object] = lambda: None
        self.stage = Stage.WAITING
        self.applied = 0
        self.durable = 0
        self.target: int = log.last.index

    @property
    def lag(self) -> int:
        """How many entries the secondary is behind."""
        last: int = self._log.last.index
        return last - self.applied

    # -- what the secondary says -------------------------------------------------------------

    def have(self, have: LogSummary) -> None:
        """Start again from what the secondary has; earlier records in flight no longer count."""
        self._under_way.clear()
        self._bytes = 0
        common = common_index(self._log, have)
        if common is None:
            self._lack()
        elif common < have.position.index:
            self.stage = Stage.WAITING
            self._send(Truncate(self._number, common))
        else:
            self.stage = Stage.STREAMING
            self._sent = self.applied = common
            self.flow()
            if not self._under_way:
                self._tell()

    def acknowledged(self, applied: AppendReply) -> None:
        """The secondary acknowledged records."""
        if self.stage is not Stage.STREAMING or applied.index > self._sent:
            return
        self.applied = max(self.applied, applied.index)
        self.durable = max(self.durable, min(applied.durable, applied.index))
        while self._under_way and self._under_way[0][0] <= self.applied:
            _, size, sent = self._under_way.popleft()
            self._bytes -= size
            self.answered, self.took = sent, self._seconds() - sent
            self._adapt(size)
        self.flow()

    def _adapt(self, size: int) -> None:
        """Adapt the window to the time that an acknowledgement took."""
        self._least_took = min(self._least_took, self.took)
        if self.took <= max(QUICK, 2 * self._least_took):
            self._window = min(self._most, self._window + size)
        else:
            least = min(self._most, LEAST_WINDOW)
            self._window = max(least, self._window - size // 2)

    def refused(self, refused: AppendRejected) -> None:
        """The secondary could not append the records; it sends a new ``LogSummary``."""
        self.stage = Stage.WAITING

    # -- what happens here -------------------------------------------------------------------

    def written(self, first: int, last: int, data: bytes) -> None:
        """Records were written to the log here."""
        if self.stage is not Stage.STREAMING:
            return
        if self._sent == first - 1 and self._fits(len(data)):
            self._send_records(last, data)
        else:
            self.flow()

    def committed(self, index: int) -> None:
        """Send the commit index, with the next records or alone."""
        self._committed = max(self._committed, index)
        if self.stage is Stage.STREAMING:
            self._tell()

    def flow(self) -> None:
        """Send what the log has and the secondary lacks, while there is room in the window."""
        while (
            self.stage is Stage.STREAMING
            and self._sent < self._log.last.index
            and self._bytes < self._window
        ):
            try:
                data = self._log.records(self._sent, min(PIECE, self._window - self._bytes))
            except ValueError:
                # The log has dropped these entries.
                self._lack()
                return
            if not data:
                # Accepted but not written yet: ``written`` is called then.
                return
            self._send_records(last_index(data), data)

    def _lack(self) -> None:
        self.stage = Stage.LACKING
        self.lacks()

    def _fits(self, size: int) -> bool:
        return not self._under_way or self._bytes + size <= self._window

    def _send_records(self, last: int, data: bytes) -> None:
        before = self._position(self._sent)
        self._send(Append(self._number, before, self._committed, data))
        self._under_way.append((last, len(data), self._seconds()))
        self._bytes += len(data)
        self._sent = last

    def _tell(self) -> None:
        self._send(Append(self._number, self._position(self._sent), self._committed, b""))

    def _position(self, index: int) -> Position:
        return Position(self._log.epoch_at(index) or NO_EPOCH, index)
