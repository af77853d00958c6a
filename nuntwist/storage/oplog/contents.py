"""The read side of the log: its segments, its epochs and its entries."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from operator import itemgetter

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import NO_EPOCH, Epoch, LogEntry, Position
from nuntwist.storage.data_directory import pieces_of
from nuntwist.storage.oplog.segment import Segment


class LogContents:
    """Provides read access to a log. Its subclass ``FileOplog`` opens the log and changes it."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._reset()

    def _reset(self) -> None:
        self._segments: list[Segment] = []
        # Each epoch with its first log index. Only restarts and elections add to this list, so it
        # stays short.
        self._epochs: list[tuple[Epoch, int]] = []
        self._epoch = NO_EPOCH
        self._last = 0  # The last log index that was appended.
        # The last log index that was written to a file. Later records wait in memory for a flush to
        # end.
        self._written = 0
        # The last log index in the segments that a thread is removing; 0 if it is removing none.
        self._dropping = 0

    @property
    def last(self) -> Position:
        """The epoch and log index of the last appended entry, even if it is not written to a file
        yet."""
        return Position(self._epoch, self._last)

    @property
    def first(self) -> int:
        """The index of the first log entry in the log."""
        return self._segments[0].first if self._segments else 1

    @property
    def count(self) -> int:
        """The number of log entries in the log."""
        return self._last - self.first + 1

    @property
    def segments(self) -> int:
        """The number of segment files."""
        return len(self._segments)

    @property
    def file_names(self) -> frozenset[str]:
        """The names of the segment files, except those that are being removed."""
        needed = (
            segment.name
            for segment in self._segments
            if segment.last > self._dropping or segment.handle
        )
        return frozenset(needed)

    def epoch_at(self, index: int) -> Epoch | None:
        """The epoch of a log entry; None if the log does not know it."""
        begun = self._epochs_up_to(index)
        return self._epochs[begun - 1][0] if begun and index <= self._last else None

    def _epochs_up_to(self, index: int) -> int:
        return bisect_right(self._epochs, index, key=itemgetter(1))

    def _add_epoch(self, epoch: Epoch, first: int) -> None:
        if epoch != self._epoch:
            self._epoch = epoch
            self._epochs.append((epoch, first))

    def latest_epochs(self, count: int) -> Sequence[tuple[Epoch, int]]:
        """Return the latest ``count`` epochs, each with its first log index."""
        return tuple(self._epochs[-count:])

    def records(self, after: int, limit: int) -> bytes:
        """Return the encoded records after a log index, up to about ``limit`` bytes. The result
        never spans two segments, and omits records that are not written yet."""
        if self._written <= after <= self._last:
            return b""
        for segment in self._segments:
            if segment.first <= after + 1 <= segment.last:
                # The thread that deletes old segments may have just removed the file.
                with suppress(FileNotFoundError):
                    begin, end = segment.span(after, limit)
                    return b"".join(pieces_of(self._files, segment.name, begin, end))
        raise ValueError(f"no record begins with index {after + 1}")

    def read(self, after: int) -> Iterator[Sequence[LogEntry]]:
        """Return the written entries after a log index, a record at a time."""
        for segment in tuple(self._segments):
            if segment.last > after:
                yield from segment.read(after)

    def _scan(self, segments: list[Segment]) -> None:
        for before, segment in zip([None, *segments], segments, strict=False):
            if gap := segment.gap_after(before):
                raise gap
            try:
                for _ in segment.scan(segment is segments[-1]):
                    pass
            finally:
                # The records before a torn write remain in use.
                for epoch, first in segment.epochs:
                    self._add_epoch(epoch, first)
