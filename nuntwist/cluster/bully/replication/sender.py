"""Sends the log of the primary to one secondary.

The secondary first sends a ``LogSummary``: the epochs of its log and where each begins. Two logs
that have an entry of the same epoch at the same log index are equal up to there, so the summary
tells where the logs diverge (:func:`common_index`)::

    LogSummary ──▶ nothing differs ──────────────────▶ records are streamed
                   it has other entries ─────────────▶ Truncate; it sends another LogSummary
                   this log begins after that point ─▶ it needs a full sync

While streaming, records are sent as they are written, byte for byte, as long as the unacknowledged
bytes stay within the flow-control limit. The remaining records are read from the log later, so a
slow secondary costs no more memory than that limit.

Heartbeats share the connection and wait behind those records. So the limit shrinks when
acknowledgements are slow, and grows when they are fast.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from io import BytesIO
from typing import Final

from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import NO_EPOCH, Position
from nuntwist.cluster.bully.replication.messages import Append, AppendReply, LogSummary, Truncate
from nuntwist.interfaces import IOplog
from nuntwist.storage.oplog.record import records

FLOW_LIMIT: Final = 4 << 20
"""The flow-control limit: the maximum number of bytes of log records that are sent to one secondary
but not yet acknowledged."""
MIN_FLOW_LIMIT: Final = 1 << 17
"""The minimum, in bytes, to which the flow-control limit of a slow secondary can shrink."""
QUICK: Final = 0.1
"""The flow-control limit grows while records are acknowledged within this many seconds, or within
twice the fastest round trip if that is longer. Otherwise it shrinks."""
PIECE: Final = 1 << 16
"""Bytes that are read from the log at once for a lagging secondary. The size is small because the
secondary serves no client while it appends them."""


def common_index(log: IOplog, summary: LogSummary) -> int | None:
    """Where the log of a secondary diverges from this one.

    :return: the last log index up to which they are equal; None if this log no longer reaches back
        to it.
    """
    ends = {}
    end = log.last.index
    for epoch, first in reversed(log.latest_epochs(log.count + 1)):
        ends[epoch] = end
        end = first - 1
    common = summary.position.index
    for epoch, first in reversed(summary.epochs):
        if epoch in ends and ends[epoch] >= first:
            common = min(common, ends[epoch])
            return common if log.epoch_at(common) == epoch and common >= log.first - 1 else None
        common = first - 1
    return 0 if common == 0 and log.first == 1 else None


def last_index(data: bytes) -> int:
    """The log index of the last entry in a sequence of whole log records.

    :raise CorruptData: if the data does not consist of valid records.
    """
    return max(
        (head.last for head, _, _ in records(BytesIO(data), "records", len(data))), default=0
    )


class LogSender:
    """Sends the log to one secondary over one connection.

    :param log: the log of this node, the primary.
    :param number: the number of the epoch.
    :param send: sends a message to the secondary.
    :param needs_full_sync: called when the secondary needs a full sync.
    :ivar is_streaming: whether records are being sent. That requires the secondary's log to be a
        prefix of this one, and this one to still contain the entries that follow.
    :ivar answered: the send time of the last acknowledged records, in seconds.
    :ivar took: how long their acknowledgement took, in seconds.
    :ivar appended: where the log of the secondary ends.
    :ivar durable: the last log index that the secondary has on disk.
    :ivar target: the last log index of this node when the secondary connected. A node that is
        joining, or has lost entries, has caught up when it reaches that index.
    """

    def __init__(
        self,
        log: IOplog,
        number: int,
        send: Callable[[object], None],
        needs_full_sync: Callable[[], object],
        clock: IClock,
        flow_limit: int = FLOW_LIMIT,
    ) -> None:
        self._log = log
        self._number = number
        self._send = send
        self._largest_flow_limit = flow_limit
        self._flow_limit = flow_limit  # How many bytes may be unacknowledged at present.
        self._fastest = float("inf")
        self._clock = clock
        self._in_flight: deque[tuple[int, int, float]] = deque()
        self.took = 0.0
        self.answered = float("-inf")
        self._bytes = 0
        self._sent = 0
        self._committed = 0
        self._needs_full_sync = needs_full_sync
        self.is_streaming = False
        self.appended = 0
        self.durable = 0
        self.target: int = log.last.index

    @property
    def lag(self) -> int:
        """How many entries the secondary is behind."""
        last: int = self._log.last.index
        return last - self.appended

    # -- messages from the secondary ---------------------------------------------------------

    def start_from(self, summary: LogSummary) -> None:
        """Restart the stream at the point where the secondary's log ends or diverges."""
        self._in_flight.clear()
        self._bytes = 0
        common = common_index(self._log, summary)
        if common is None:
            self._stop_for_full_sync()
        elif common < summary.position.index:
            self.is_streaming = False
            self._send(Truncate(self._number, common))
        else:
            self.is_streaming = True
            self._sent = common
            self.appended = common
            self.flow()
            if not self._in_flight:
                self._send_commit_index()

    def acknowledged(self, reply: AppendReply) -> None:
        """Record an acknowledgement, and send further records if the flow-control limit allows."""
        if not self.is_streaming or reply.index > self._sent:
            return
        self.appended = max(self.appended, reply.index)
        self.durable = max(self.durable, min(reply.durable, reply.index))
        while self._in_flight and self._in_flight[0][0] <= self.appended:
            _, size, sent = self._in_flight.popleft()
            self._bytes -= size
            self.answered = sent
            self.took = self._clock.seconds() - sent
            self._adapt(size)
        self.flow()

    def _adapt(self, size: int) -> None:
        """Adapt the flow-control limit to the time that an acknowledgement took."""
        self._fastest = min(self._fastest, self.took)
        if self.took <= max(QUICK, 2 * self._fastest):
            self._flow_limit = min(self._largest_flow_limit, self._flow_limit + size)
        else:
            minimum = min(self._largest_flow_limit, MIN_FLOW_LIMIT)
            self._flow_limit = max(minimum, self._flow_limit - size // 2)

    # -- events on this node -----------------------------------------------------------------

    def written(self, first: int, last: int, data: bytes) -> None:
        """Send the records that were just written to the local log, as flow control allows."""
        if not self.is_streaming:
            return
        if self._sent == first - 1 and self._fits(len(data)):
            self._send_records(last, data)
        else:
            self.flow()

    def committed(self, index: int) -> None:
        """Record a new commit index, and send it at once if the stream is running."""
        self._committed = max(self._committed, index)
        if self.is_streaming:
            self._send_commit_index()

    def flow(self) -> None:
        """Send the entries that the secondary lacks, up to the flow-control limit."""
        while (
            self.is_streaming
            and self._sent < self._log.last.index
            and self._bytes < self._flow_limit
        ):
            try:
                data = self._log.records(self._sent, min(PIECE, self._flow_limit - self._bytes))
            except ValueError:
                # The log has dropped these entries.
                self._stop_for_full_sync()
                return
            if not data:
                # The log has not written these entries yet; it calls ``written`` when it has.
                return
            self._send_records(last_index(data), data)

    def _stop_for_full_sync(self) -> None:
        self.is_streaming = False
        self._needs_full_sync()

    def _fits(self, size: int) -> bool:
        return not self._in_flight or self._bytes + size <= self._flow_limit

    def _send_records(self, last: int, data: bytes) -> None:
        before = self._position(self._sent)
        self._send(Append(self._number, before, self._committed, data))
        self._in_flight.append((last, len(data), self._clock.seconds()))
        self._bytes += len(data)
        self._sent = last

    def _send_commit_index(self) -> None:
        self._send(Append(self._number, self._position(self._sent), self._committed, b""))

    def _position(self, index: int) -> Position:
        return Position(self._log.epoch_at(index) or NO_EPOCH, index)


@dataclass(slots=True, eq=False)
class Progress:
    """The replication state of one secondary, as the primary tracks it.

    :ivar stream: sends the log to the secondary; None until the secondary has sent a summary in
        this epoch, over this connection.
    :ivar summary: a ``LogSummary`` that arrived before this node became primary, kept until then.
    :ivar acknowledged: how far the secondary has acknowledged the log in earlier streams. If it
        reconnects with a shorter log, it has lost data.
    :ivar incomplete: whether it is connected, and may lack entries that it acknowledged.
    :ivar learns: whether it has asked to become a member, and is not one yet.
    :ivar checksum: the checksum of its state at the last check, until that is compared.
    :ivar agreed: the last log index at which its state was equal to that of this node.
    :ivar differs: whether its state was found to differ, and it had no full sync since.
    """

    stream: LogSender | None = None
    summary: LogSummary | None = None
    acknowledged: Position | None = None
    incomplete: bool = False
    learns: bool = False
    checksum: int | None = None
    agreed: int | None = None
    differs: bool = False

    @property
    def counted(self) -> int:
        """The last log index that this secondary has on disk, for computing the commit index. It is
        0 if the secondary is not replicating, or may have lost entries."""
        return 0 if self.stream is None or self.incomplete else self.stream.durable

    @property
    def has_caught_up(self) -> bool:
        """Whether the secondary has, on disk, all entries that existed when its stream began."""
        stream = self.stream
        return stream is not None and stream.is_streaming and stream.durable >= stream.target
