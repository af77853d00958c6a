"""The files of the log: its segments, and two small ones beside them.

A segment has a head (magic, format) and then records. Each batch is written with one ``write`` on a
descriptor that is open for appending. The name of the file holds the index of its first operation.
The last segment of a log is *active*; all others are on the disk, closed, and only read.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from zlib import crc32

from twisted.logger import Logger

from nuntwist.base.log_entry import STAMP, START, Epoch, LogEntry, Position
from nuntwist.errors import CorruptData
from nuntwist.storage.files import Files, Handle, pieces_of, write_all, write_durably
from nuntwist.storage.oplog.record import HEAD_SIZE, Record, decode, records

SEGMENT_HEAD = b"NUNLOG\r\n\x01\x00\x00\x00\x00\x00\x00\x00"
"""Magic (with a line end, which a copy in text mode would change), then the format, 8 bytes."""
_MAGIC = SEGMENT_HEAD[:8]
_NAME = re.compile(r"oplog-([0-9]{20})\.seg")
INDEX_EVERY = 1 << 16
"""Bytes between two entries of the index of a segment: ``read`` skips at most this much before the
first record it needs. An entry takes 16 bytes, so 256 KiB for a log of 1 GiB.
"""
BASE = "oplog.base"
"""The file with the position that the log begins after, if it continues snapshots from elsewhere.
It distinguishes such a log from one whose first segments are missing. With its epoch an empty log
can be compared with that of another node.
"""
_BASE = re.compile(rb"(([0-9]{1,20}) ([0-9]{1,20}) ([0-9a-f]{16})) ([0-9a-f]{8})\n")
UNFLUSHED = "oplog.unflushed"
"""An empty file: a flush of the last segment has failed. See :func:`rewrite_unflushed`."""

_logger = Logger()


class Segment:
    """One segment. Its methods raise OSError, and those that read raise CorruptData.

    :param files: the directory of the log.
    :param first: the index of its first operation.
    :param name: the name of a file that only has the format of a segment; ``first`` is 0 then.
    :ivar last: the index of the last operation; ``first - 1`` if there is none.
    :ivar size: bytes of complete records, with the head of the file.
    :ivar handle: open for appending while the segment is active.
    :ivar next_indexed: the offset from which the next record gets an entry in the index.
    :ivar torn: the length of the torn tail that ``scan`` has found.
    :ivar committed: the commit index in the last record that ``scan`` has found; 0 for none.
    :ivar epochs: the epochs that ``scan`` has found, each with its first index.
    """

    def __init__(self, files: Files, first: int, name: str = "") -> None:
        self.name = name or segment_name(first)
        self.first = first
        self.last = first - 1
        self.size = 0
        self.torn = 0
        self.committed = 0
        self.handle: Handle | None = None
        self.epochs: list[tuple[Epoch, int]] = []
        self._files = files
        # The index holds the first operation and the offset of records INDEX_EVERY bytes apart. It
        # uses arrays, because the garbage collector does not visit their items.
        self._firsts = array("Q")
        self._offsets = array("Q")
        self.next_indexed = 0
        # The bookmark is such an entry for the record read last. Most readers continue there, which
        # may be hundreds of small records past the last entry of the index.
        self._bookmark = (0, 0)

    def scan(self, is_last: bool) -> Iterator[Record]:
        """Check and yield every record. The attributes include a record once the next is requested.

        :param is_last: whether the log ends here, so that a torn tail is no damage.
        """
        name, size, epoch = self.name, self._files.size(self.name), None
        with self._files.open_read(name) as file:
            if self._has_head(file.read(len(SEGMENT_HEAD)), size):
                self.size = len(SEGMENT_HEAD)
            for record in records(file, name, size):
                head, _, offset = record
                first, wanted = head.first, self.last + 1
                if wanted and first != wanted:
                    raise CorruptData(name, offset, f"index {first} stands where {wanted} must")
                yield record
                self.last, self.committed = first + head.operations - 1, head.committed
                self.size = offset + HEAD_SIZE + head.length
                if offset >= self.next_indexed:
                    self.index_record(first, offset)
                if head[8:10] != epoch:
                    epoch = head[8:10]
                    self.epochs.append((head.epoch, first))
        if self.size < size and not is_last:
            reason = "it ends within a record, and another segment follows"
            raise CorruptData(name, self.size, reason)
        self.torn = size - self.size

    def _has_head(self, begin: bytes, size: int) -> bool:
        """False if a crash has torn the head of the file."""
        if begin == SEGMENT_HEAD:
            return True
        if size <= len(SEGMENT_HEAD) and (SEGMENT_HEAD.startswith(begin) or not any(begin)):
            return False
        if begin.startswith(_MAGIC):
            raise CorruptData(self.name, len(_MAGIC), "a newer release wrote it, or it is damaged")
        raise CorruptData(self.name, 0, "it does not begin as a log does")

    def gap_after(self, before: Segment | None) -> CorruptData | None:
        """The error, if this segment does not begin where another one ends."""
        if before is None or self.first == before.last + 1:
            return None
        reason = f"it begins with index {self.first}, where {before.last + 1} must stand"
        return CorruptData(self.name, 0, reason)

    def index_record(self, first: int, offset: int) -> None:
        """Add a record to the index."""
        self._firsts.append(first)
        self._offsets.append(offset)
        self.next_indexed = offset + INDEX_EVERY

    # -- reading -----------------------------------------------------------------------------

    def _records_after(self, index: int) -> Iterator[Record]:
        place = bisect_right(self._firsts, index + 1)
        start = self._offsets[place - 1] if place else len(SEGMENT_HEAD)
        first, offset = self._bookmark
        with self._files.open_read(self.name) as file:
            file.seek(max(start, offset) if first <= index + 1 else start)
            for record in records(file, self.name, self.size):
                if record[0].last > index:
                    self._bookmark = record[0].first, record[2]
                    yield record

    def read(self, after: int) -> Iterator[Sequence[LogEntry]]:
        """Return the operations after an index, a record at a time."""
        for head, body, offset in self._records_after(after):
            entries = decode(head, body, self.name, offset)
            yield entries if head.first > after else entries[after + 1 - head.first :]

    def span(self, after: int, limit: int = 0) -> tuple[int, int]:
        """The offsets at which the records after an index begin and end.

        :param limit: in bytes; the first record counts even if it is longer.
        :raise ValueError: if no record begins there.
        """
        begin = end = 0
        for head, _, offset in self._records_after(after):
            following = offset + HEAD_SIZE + head.length
            if head.first <= after or (begin and following - begin > limit):
                break
            begin, end = begin or offset, following
            if end - begin >= limit:
                break
        if not begin:
            raise ValueError(f"no record begins with index {after + 1}")
        return begin, end

    def last_stamp(self) -> int:
        """The highest stamp, which is in the last record; 0 if there is none."""
        for head, body, offset in self._records_after(self.last - 1):
            return max(entry[STAMP] for entry in decode(head, body, self.name, offset))
        return 0

    # -- writing -----------------------------------------------------------------------------

    def activate(self) -> None:
        """Open the file for appending: create it if needed, and cut off all beyond ``size``."""
        self.handle = self.handle or self._files.append_to(self.name)
        try:
            if self.handle.size > self.size:
                self.handle.truncate(self.size)
            if self.size == 0:
                write_all(self.handle, SEGMENT_HEAD)
                self.size = len(SEGMENT_HEAD)
        except OSError:
            self.close()
            raise

    def cut(self, index: int, offset: int) -> None:
        """Remove all operations after an index, and make the segment active; flushed on return.

        :param offset: where the first of them begins.
        """
        self.size, self.last, self._bookmark = offset, index, (0, 0)
        place = bisect_right(self._firsts, index)
        del self._firsts[place:], self._offsets[place:]
        self.next_indexed = self._offsets[-1] + INDEX_EVERY if place else 0
        self.activate()
        self.sync()

    def sync(self) -> None:
        """Flush the file to the disk, or create ``UNFLUSHED`` if that fails."""
        try:
            if self.handle is not None:
                self.handle.sync()
        except OSError:
            with suppress(OSError):
                self._files.create(UNFLUSHED).close()
            raise

    def close(self) -> None:
        """Close the file."""
        handle, self.handle = self.handle, None
        if handle is not None:
            handle.close()


def segment_name(first: int) -> str:
    """The file name of the segment that begins with an index."""
    return f"oplog-{first:020d}.seg"


def segments_in(files: Files) -> list[Segment]:
    """The segments of a directory in the order of their indexes, not scanned yet."""
    return [Segment(files, int(match[1])) for match in map(_NAME.fullmatch, files.names()) if match]


def remove_segments(files: Files, segments: Sequence[Segment]) -> int:
    """Remove files up to the first failure, so that there is no gap; return how many."""
    for number, segment in enumerate(segments):
        try:
            with suppress(FileNotFoundError):
                files.remove(segment.name)
        except OSError as error:
            _logger.error(
                "{name} is covered by snapshots but cannot be removed: {error}",
                name=segment.name,
                error=error.strerror,
            )
            return number
    return len(segments)


def remove_log(files: Files) -> None:
    """Remove a whole log, the newest segment first.

    :raise OSError: if it could not be removed; what remains is the beginning of the log.
    """
    for segment in reversed(segments_in(files)):
        files.remove(segment.name)
    for name in sorted({BASE, UNFLUSHED}.intersection(files.names())):
        files.remove(name)


def copy_tail(files: Files, segments: Sequence[Segment], index: int, name: str) -> int:
    """Copy the operations after an index into a file with the format of a segment, and flush it.

    :return: the offset of the first one in its segment.
    :raise ValueError: if no record begins there, or a file with that name holds something else.
    :raise OSError: if they could not be copied; nothing of the file is left.
    """
    tail = [segment for segment in segments if segment.last > index]
    if not tail or tail[0].first > index + 1:
        raise ValueError(f"no record begins with index {index + 1}")
    offset, _ = tail[0].span(index)

    def pieces() -> Iterator[bytes]:
        yield SEGMENT_HEAD
        for segment in tail:
            begin = offset if segment is tail[0] else len(SEGMENT_HEAD)
            yield from pieces_of(files, segment.name, begin, segment.size)

    if name not in files.names():
        write_durably(files, name, pieces())
        return offset
    # An interrupted cut has left this file behind.
    with files.open_read(name) as file:
        if any(file.read(len(piece)) != piece for piece in pieces()):
            raise ValueError(f"there is a file {name} already, which holds something else")
    return offset


def rewrite_unflushed(files: Files, name: str) -> None:
    """Replace the last segment with a flushed copy, if a flush of it has failed.

    The system reports such a failure once, and then treats the pages as written: the file reads
    well and the next flush succeeds, but after a loss of power the data is missing (Rebello and
    others, "Can Applications Recover from fsync Failures?", USENIX ATC 2020). The mark itself need
    not be flushed: a loss of power that removes it removes the unwritten pages too.

    :raise OSError: if it could not be written; nothing has changed.
    """
    if UNFLUSHED in files.names():
        write_durably(files, name, pieces_of(files, name, 0))
        files.remove(UNFLUSHED)
        _logger.warn(
            "{name} was written again, because an earlier flush of it had failed and parts of it"
            " may not have been on the disk",
            name=name,
        )


def read_base(files: Files) -> Position:
    """Read the position that the log begins after; START if there is no such file.

    :raise CorruptData: if the file is damaged.
    :raise OSError: if it cannot be read.
    """
    try:
        match = _BASE.fullmatch(next(pieces_of(files, BASE, 0), b""))
    except FileNotFoundError:
        return START
    if match is None or int(match[5], 16) != crc32(match[1]):
        raise CorruptData(BASE, 0, "it does not match its checksum")
    epoch, index = Epoch(int(match[3]), int(match[4], 16)), int(match[2])
    if max(index, epoch.number) >= 1 << 64:
        raise CorruptData(BASE, 0, "it has a number of more than 64 bits")
    return Position(epoch, index)


def write_base(files: Files, position: Position) -> None:
    """Write the position that the log begins after; it is on the disk on return.

    :raise OSError: if it could not be written.
    """
    text = b"%d %d %016x" % (position.index, *position.epoch)
    write_durably(files, BASE, [b"%b %08x\n" % (text, crc32(text))])
