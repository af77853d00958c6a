"""The log of a node in files: a row of segments, the last of which is appended to.

What was decided cannot be refused any more, so ``append`` does not fail. A *reserve* of disk space,
which only the log may use, makes that possible: when the disk is full, the log frees the reserve,
writes on, and sets ``refusal``, so that nothing new is decided. It accepts writes again when the
disk has twice the reserve. If a write or a flush fails all the same, ``fatal`` ends the process:
after a failed flush the system may have dropped data, and only a restart reads back what is on the
disk (:mod:`nuntwist.oplog.unflushed`).

What a write has given to the operating system survives the end of the process; what was flushed
survives a loss of power too. The *durability* says which of them ``durable`` means:

- ``os``: written. Flushes run beside the writes.
- ``interval``: written, and flushed every second by :meth:`FileOplog.tick`.
- ``disk``: flushed. One flush covers all batches before it (group commit).

Flushes run in a thread, one at a time. A write during a flush would block the node, so with
``interval`` and ``disk`` batches wait in memory until the flush ends::

    append ── no flush runs ──▶ written ──▶ flushed
       └───── a flush runs ───▶ waits ────▶ written when the flush ends

At the start all checksums are checked. A torn record at the very end is cut off and reported; any
other damage, and any gap, stops the start. A segment is full when it has a tenth of the limit of
the log. The next one begins when all of it was flushed, so a gap between two segments is always
damage. The oldest segments are removed when snapshots cover them and the log is over its limit; at
twice the limit new writes are refused.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NoReturn

from twisted.internet.defer import Deferred, execute, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.errors import LogFailed, StartError, StorageUnavailable
from nuntwist.files import WRITE_BACK_EVERY, Files, Handle
from nuntwist.interfaces import IOplog, Received
from nuntwist.oplog import removal
from nuntwist.oplog.base import read_base, write_base
from nuntwist.oplog.epochs import Epochs
from nuntwist.oplog.record import check_row, encode
from nuntwist.oplog.segment import Segment, check_segments, segment_name, segments_in
from nuntwist.oplog.unflushed import rewrite_unflushed
from nuntwist.values import INDEX, NO_EPOCH, STAMP, Epoch, Op, Position

SEGMENTS: Final = 10
"""The limit of the log, in full segments."""
LIMIT: Final = 1 << 30
"""The default limit of the log, in bytes."""
WAITING_LIMIT: Final = 64 << 20
"""Bytes that wait in memory for a flush to end; above it new writes are refused."""
_FULL: Final = (errno.ENOSPC, errno.EDQUOT)
_REFUSED: Final = (
    "new writes are refused, because the disk is full: {error}. Reads and watches go on. Free"
    " space; nothing has to be restarted"
)


def _raise(reason: str) -> NoReturn:
    raise LogFailed(reason)


@implementer(IOplog)
class FileOplog:
    """The log of a node on a disk.

    :param files: the data directory.
    :param origin: the id of this node.
    :param in_thread: runs a function in a thread and gives a Deferred of its result.
    :param limit: in bytes; above it, segments that snapshots cover are removed.
    :param durability: ``os``, ``interval`` or ``disk``.
    :param fatal: called with the reason if the log cannot be written; it ends the process.
    :ivar appended: bytes appended since ``open``.
    :ivar committed: the commit index in the last record that was found by ``open``.
    """

    _log = Logger()

    def __init__(
        self,
        files: Files,
        origin: int,
        in_thread: Callable[..., Deferred[Any]] = execute,
        limit: int = LIMIT,
        durability: str = "os",
        fatal: Callable[[str], object] = _raise,
    ) -> None:
        self._files = files
        self._in_thread = in_thread
        self._origin = origin
        self._limit = limit
        self._segment_bytes = limit // SEGMENTS
        self._flushed_first = durability == "disk"
        self._waits = durability != "os"
        self._every_second = durability == "interval"
        self._fatal = fatal
        self.progressed: Callable[[], None] = lambda: None
        self._reset()

    def _reset(self) -> None:
        self.base = self.committed = 0
        self._closed = True
        self._segments: list[Segment] = []
        self._dropping = 0
        self._gap = 0
        self._epochs = Epochs()
        self._last = self._written = self._flushed = 0
        self.last_stamp = 0
        self.size = 0
        self.appended = 0
        self.written: Callable[[int, int, bytes], None] | None = None
        self.refusal: str | None = None
        self.failed: str | None = None
        self._is_full = self._warned = False
        # Records that wait for a flush to end, each with its first index and last operation.
        self._waiting: list[tuple[bytes, int, Op]] = []
        self._waiting_bytes = 0
        self._flushing = self._hinting = self._in_call = False
        self._covers = 0
        self._syncs: list[Deferred[None]] = []
        self._closing: list[Segment] = []

    # -- content -----------------------------------------------------------------------------

    @property
    def last(self) -> Position:
        """The position of the last operation, written or waiting."""
        return Position(self._epochs.newest or NO_EPOCH, self._last)

    @property
    def durable(self) -> int:
        """The last index that is as durable as configured."""
        return self._flushed if self._flushed_first else self._written

    @property
    def first(self) -> int:
        """The index of the first operation in the log."""
        return self._segments[0].first if self._segments else 1

    @property
    def count(self) -> int:
        """The number of operations in the log."""
        return self._last - self.first + 1

    @property
    def segments(self) -> int:
        """The number of files."""
        return len(self._segments)

    @property
    def file_names(self) -> frozenset[str]:
        """The files the log needs, without those that are being removed."""
        needed = (one.name for one in self._segments if one.last > self._dropping or one.handle)
        return frozenset(needed)

    def epoch_at(self, index: int) -> Epoch | None:
        """The epoch of an operation; None if the log does not know it."""
        return self._epochs.at(index) if index <= self._last else None

    def latest_epochs(self, count: int) -> Sequence[tuple[Epoch, int]]:
        """The last epochs, each with its first index."""
        return self._epochs.latest(count)

    def records(self, after: int, limit: int) -> bytes:
        """Give records of one segment; so they may be fewer than the limit allows. Nothing is given
        of records that wait to be written.
        """
        if self._written <= after <= self._last:
            return b""
        for segment in self._segments:
            if segment.first <= after + 1 <= segment.last:
                # A thread may have just removed it.
                with suppress(FileNotFoundError):
                    return segment.raw(after, limit)
        raise ValueError(f"no record begins with index {after + 1}")

    def read(self, after: int) -> Iterator[Sequence[Op]]:
        """Give the written operations after an index, a record at a time."""
        for segment in tuple(self._segments):
            if segment.last > after:
                yield from segment.read(after)

    # -- opening -----------------------------------------------------------------------------

    def open(self) -> None:
        """Check all records, cut off a torn tail, and open the last segment for appending."""
        self._reset()
        name = segment_name(1)
        try:
            base = read_base(self._files)
            segments = segments_in(self._files)
            if segments:
                name = segments[-1].name
                rewrite_unflushed(self._files, name)
            else:
                segments = [Segment(self._files, 1)]
            check_segments(self._files, segments)
            whole = segments[-1].size
            torn = segments[-1].activate()
            # The process before may not have flushed its last records, and they are served from
            # now on: a loss of power must not remove them.
            segments[-1].sync()
        except OSError as error:
            raise StartError(f"The log {name} cannot be opened: {error.strerror}.") from None
        if torn > 0 and whole > 0:
            self._log.warn(
                "cut {lost} bytes of an incomplete last record off {name}: the node stopped while"
                " it wrote them, and no client was told that the write succeeded",
                lost=torn,
                name=name,
            )
        self._segments = segments
        self._closed = False
        self.base = base.index
        if self.first == base.index + 1:
            self._add_base_epoch(base)
        for segment in segments:
            for epoch, first in segment.epochs:
                self._epochs.add(epoch, first)
        self._update_end()
        self.committed = max(base.index, *(segment.committed for segment in segments))
        if not self._reserve():
            self._log.error(_REFUSED, error=self.refusal)

    def _add_base_epoch(self, base: Position) -> None:
        # Without an epoch, positions of two logs cannot be compared.
        if base.epoch != NO_EPOCH:
            self._epochs.add(base.epoch, base.index)

    def _update_end(self) -> None:
        """Compute end and size of the log from its segments; all of it is on the disk."""
        self._last = self._written = self._flushed = self._segments[-1].last
        self.last_stamp = max(segment.last_stamp for segment in self._segments)
        self.size = sum(segment.size for segment in self._segments)

    def begin_after(self, position: Position) -> None:
        """Begin a new first segment after a position. The base is written first, so that after a
        crash in between the same call can be repeated.
        """
        if self.count:
            raise ValueError("the log holds operations")
        try:
            self._replace_all(position)
        except OSError as error:
            raise StartError(f"The log cannot be begun: {error.strerror}.") from None

    def _replace_all(self, position: Position) -> None:
        """Replace all segments with an empty one after a position. The old ones are removed first,
        because one of them may have the same name.
        """
        old, segment = self._segments, Segment(self._files, position.index + 1)
        self._segments = [segment]
        self.base = self.committed = position.index
        self._epochs = Epochs()
        self._add_base_epoch(position)
        write_base(self._files, position)
        for one in old:
            self._close_segment(one)
            self._files.remove(one.name)
        segment.activate()
        self._update_end()

    # -- appending ---------------------------------------------------------------------------

    def append(self, epoch: Epoch, ops: Sequence[Op], committed: int = 0) -> None:
        """Append a batch as one record.

        :raise ValueError: the operations do not follow the last one. A log with a gap could not be
            read back.
        """
        first, last = ops[0][INDEX], ops[-1]
        self._check_open()
        if first != self._last + 1:
            raise ValueError(f"index {first} was to be logged after {self._last}")
        if epoch != self._epochs.newest:
            self._epochs.add(epoch, first)
        self._put(encode(epoch, self._origin, ops, committed), first, last)

    def append_records(self, records: Sequence[Received]) -> None:
        """Append records of another node.

        :raise ValueError: the operations do not follow the last one, or an epoch is lower than the
            one before it.
        """
        self._check_open()
        check_row(records, self.last)
        for one in records:
            self._epochs.add(one.epoch, one.ops[0][INDEX])
        data = b"".join([one.data for one in records])
        self._put(data, records[0].ops[0][INDEX], records[-1].ops[-1])

    def _check_open(self) -> None:
        if self._closed:
            raise StorageUnavailable("the log is closed")

    def _put(self, data: bytes, first: int, last: Op) -> None:
        """Write one or more records, or let them wait for the running flush.

        :param first: the index of the first operation.
        :param last: the last operation.
        """
        self._last, self.last_stamp = last[INDEX], last[STAMP]
        if self._flushing and self._waits:
            self._waiting.append((data, first, last))
            self._waiting_bytes += len(data)
            if self._waiting_bytes > WAITING_LIMIT:
                self._update_refusal()
            return
        self._write(data, first, last)
        if self._flushed_first:
            self._flush()

    def _write(self, data: bytes, first: int, last: Op) -> None:
        """Write records; the operating system has them on return."""
        segment = self._segments[-1]
        handle = segment.handle
        assert handle is not None
        offset, size = segment.size, len(data)
        try:
            written = handle.write(data)
        except OSError as error:
            self._full(error)
            written = 0
        if written != size:
            self._write_rest(handle, data[written:])
        segment.size = offset + size
        if offset >= segment.next_indexed:
            segment.index_record(first, offset)
            self._write_back(segment, handle)
        self.size += size
        self.appended += size
        self._written = segment.last = last[INDEX]
        segment.last_stamp = last[STAMP]
        if segment.size >= self._segment_bytes and not self._flushing:
            # The next segment begins when this one was flushed.
            self._flush()
        if self.size >= self._limit:
            self._update_refusal()
        if self.written is not None:
            self.written(first, last[INDEX], data)

    def _write_rest(self, handle: Handle, data: bytes) -> None:
        while data:
            try:
                written = handle.write(data)
                if not written:
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            except OSError as error:
                self._full(error)
            else:
                data = data[written:]

    def _full(self, error: OSError) -> None:
        """A write has failed. If the disk is full, free the reserve, so that the write can be
        repeated; otherwise end the process.
        """
        if error.errno not in _FULL or not self._files.free_reserve():
            self._fail(error)
        self._is_full = True
        self._update_refusal()
        self._log.error(_REFUSED, error=error.strerror)

    def _fail(self, error: BaseException | None) -> NoReturn:
        reason = getattr(error, "strerror", None) or str(error)
        self._closed = True
        self._fatal(reason)
        raise LogFailed(reason)

    # -- refusing new writes -----------------------------------------------------------------

    def _reserve(self) -> bool:
        """Reserve disk space; give whether there is enough. Not every file system can reserve it;
        the log then works without.
        """
        self._is_full = False
        try:
            self._files.reserve()
        except OSError as error:
            self._is_full = error.errno in _FULL
        self._update_refusal()
        return not self._is_full

    def _update_refusal(self) -> None:
        """Compute why no new operations may be decided."""
        self.refusal = self.failed
        if self.refusal is not None:
            return
        if self._is_full:
            self.refusal = "No space left on device"
        elif self._waiting_bytes > WAITING_LIMIT:
            self.refusal = f"over {WAITING_LIMIT} bytes wait for the disk, which is too slow"
        elif self.size >= 2 * self._limit:
            self.refusal = (
                f"the log has twice its limit of {self._limit} bytes (NUN_MAX_OP_LOG_SIZE),"
                " because snapshots do not cover it yet"
            )
        elif self.size >= self._limit * 3 // 2 and not self._warned:
            self._warned = True
            self._log.warn(
                "the log has {size:,} bytes, over its limit of {limit:,}, because snapshots do not"
                " cover its beginning; at twice the limit writes are refused: check why"
                " snapshots fail, or raise NUN_MAX_OP_LOG_SIZE",
                size=self.size,
                limit=self._limit,
            )
        self._warned = self._warned and self.size >= self._limit

    def refuse(self, reason: str) -> None:
        """Refuse new writes until a restart."""
        self.failed = reason
        self._update_refusal()
        self.progressed()

    def tick(self) -> None:
        """A second has passed: flush with ``interval``; on a full disk, check whether there is room
        again.
        """
        if self._is_full and self._reserve():
            self._log.info("the disk has room again: new writes are accepted")
            self.progressed()
        if self._every_second and self._flushed < self._written:
            self._flush()

    # -- flushing ----------------------------------------------------------------------------

    def sync(self) -> Deferred[None]:
        """Flush the log to the disk."""
        if self._closed:
            return fail(StorageUnavailable("the log is closed"))
        done: Deferred[None] = Deferred()
        self._syncs.append(done)
        self._flush()
        return done

    def _flush(self) -> None:
        """Flush what is written. While a flush runs nothing happens: its end begins the next."""
        if self._flushing:
            return
        self._flushing, self._covers = True, self._written
        syncs, self._syncs = self._syncs, []
        # Without threads the flush ends within this call, and its caller looks at ``durable`` next.
        before, self._in_call = self._in_call, True
        flushed: Deferred[None] = self._in_thread(self._segments[-1].sync)
        flushed.addCallbacks(self._flush_done, self._flush_failed, (syncs,), {}, (syncs,))
        # The process has ended then.
        flushed.addErrback(lambda reason: reason.trap(LogFailed) and None)
        self._in_call = before

    def _flush_done(self, _: object, syncs: list[Deferred[None]]) -> None:
        self._flushed = self._covers
        for segment in self._closing:
            segment.close()
        self._closing.clear()
        if self._closed:
            # Closing the log has flushed the rest.
            self._flushing = False
            for done in (*syncs, *self._syncs):
                done.callback(None)
            return
        if self._segments[-1].size >= self._segment_bytes:
            self._begin_next()
        self._write_waiting()
        self._flushing = False
        if self._syncs or (self._flushed_first and self._flushed < self._written):
            self._flush()
        for done in syncs:
            done.callback(None)
        if not self._in_call:
            self.progressed()

    def _flush_failed(self, reason: Failure, syncs: list[Deferred[None]]) -> None:
        reason.trap(OSError)
        if not self._closed:
            self._fail(reason.value)

    def _write_waiting(self) -> None:
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        for data, first, last in waiting:
            self._write(data, first, last)
        if waiting:
            self._update_refusal()

    def _begin_next(self) -> None:
        """Begin the next segment after a full one that was flushed. If it cannot be created, the
        full one is used until the next flush.
        """
        full = self._segments[-1]
        try:
            # What was written during the flush: little, so it needs no thread.
            full.sync()
        except OSError as error:
            self._fail(error)
        self._flushed = self._written
        try:
            segment = self._create_next()
        except OSError:
            return
        full.close()
        self._segments.append(segment)
        self.size += segment.size

    def _create_next(self) -> Segment:
        """Create the file of the next segment.

        :raise OSError: it could not be created, and nothing of it is left: a start would take it
            for damage, because the operations that follow are in another file.
        """
        segment = Segment(self._files, self._written + 1)
        try:
            segment.activate()
        except OSError:
            try:
                if segment.name in self._files.names():
                    self._files.remove(segment.name)
            except OSError as error:
                self._fail(error)
            raise
        return segment

    def _write_back(self, segment: Segment, handle: Handle) -> None:
        """Ask the system to begin writing, so that a flush has little left to do. One request runs
        at a time: on a slow disk more of them would delay the flushes. It is a hint, and may fail.
        """
        if segment.size - segment.written_back < WRITE_BACK_EVERY or self._hinting:
            return
        segment.written_back = segment.size
        self._hinting = True

        def hinted(_: object) -> None:
            self._hinting = False

        self._in_thread(handle.write_back).addBoth(hinted)

    def _close_segment(self, segment: Segment) -> None:
        """Close a segment, after the running flush: closing it earlier would make that fail."""
        if self._flushing:
            self._closing.append(segment)
        else:
            segment.close()

    # -- deleted files -----------------------------------------------------------------------

    def begin_segment(self) -> None:
        """Continue in a new file, because files of the log were deleted. A start could not read
        past the gap, so everything before it is removed as soon as snapshots cover it.

        :raise StorageUnavailable: the file could not be created; the old one stays in use.
        """
        self._write_waiting()
        old = self._segments[-1]
        try:
            segment = self._create_next()
        except OSError as error:
            raise StorageUnavailable(error.strerror or str(error)) from None
        self._close_segment(old)
        if old.first == segment.first:
            # The old one was empty, so both have the same name.
            self._segments.pop()
        self._segments.append(segment)
        self.size = sum(one.size for one in self._segments)
        self._gap = segment.first

    # -- removing ----------------------------------------------------------------------------

    def forget(self, index: int, keep: int | None = None) -> Deferred[int]:
        """Remove the oldest segments, in a thread; the active one stays."""
        if self.first < self._gap:
            keep = 0
        keep = self._limit if keep is None else keep
        going = removal.covered(self._segments, index, self.size, keep)
        if self._dropping or not going:
            return succeed(0)
        self._dropping = going[-1].last
        names = [segment.name for segment in going]
        done: Deferred[int] = self._in_thread(removal.remove, self._files, names)
        return done.addCallback(self._removed)

    def _removed(self, number: int) -> int:
        self._dropping = 0
        gone, self._segments = self._segments[:number], self._segments[number:]
        freed = sum(segment.size for segment in gone)
        self.size -= freed
        self._epochs.forget(self.first)
        self._update_refusal()
        self.progressed()
        return freed

    def cut(self, index: int, kept_as: str) -> int:
        """Remove the end of the log. Waiting records are written first, so that they are kept in
        the same file. A running flush continues.
        """
        self._check_open()
        self._write_waiting()
        number = self._last - index
        if number == 0:
            return 0
        if self._dropping and index <= self._dropping:
            raise ValueError(f"index {index} is being dropped")
        try:
            place = removal.place_after(self._segments, index)
            removal.keep(self._files, self._segments, place, kept_as)
        except OSError as error:
            raise StorageUnavailable(error.strerror or str(error)) from None
        try:
            removal.cut(self._files, self._segments, place, self._close_segment)
        except OSError as error:
            self._fail(error)
        self._update_end()
        self._covers = min(self._covers, index)
        self._epochs.cut(self._last)
        return number

    def keep(self, index: int, kept_as: str) -> Deferred[int]:
        """Copy the end of the log, in a thread."""
        if self._closed:
            return fail(StorageUnavailable("the log is closed"))
        self._write_waiting()
        number, segments = self._last - index, tuple(self._segments)

        def copy() -> None:
            removal.keep(self._files, segments, removal.place_after(segments, index), kept_as)

        if not number:
            return succeed(0)
        copied: Deferred[None] = self._in_thread(copy)
        return copied.addCallbacks(lambda _: number, _not_copied)

    def replace(self, position: Position) -> None:
        """Replace all files with an empty log after a position; the old files are removed on
        return. Waiting records are never written.
        """
        self._check_open()
        if self._dropping:
            raise StorageUnavailable("the log is being shortened")
        self._waiting, self._waiting_bytes = [], 0
        try:
            self._replace_all(position)
        except OSError as error:
            self._fail(error)
        self._covers = position.index
        self._update_refusal()

    def close(self) -> None:
        """Flush the log to the disk and close its files."""
        if self._closed:
            return
        self._write_waiting()
        self._closed = True
        try:
            self._segments[-1].sync()
        except OSError as error:
            self._log.error("the log could not be flushed: {error}", error=error.strerror)
        self._close_segment(self._segments[-1])


def _not_copied(reason: Failure) -> int:
    reason.trap(OSError)
    raise StorageUnavailable(getattr(reason.value, "strerror", None) or str(reason.value))
