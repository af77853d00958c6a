"""A directory in memory that can fill up, fail, crash at any byte, and lose power."""

import errno
import os
import random
from typing import BinaryIO, Final

from nuntwist.base.file_access import Handle
from nuntwist.storage.data_directory import MemoryFiles, MemoryHandle, write_durably
from nuntwist.storage.oplog.torn_writes import SECTOR

IN_MEMORY_RESERVE: Final = 1 << 16
"""The number of bytes that the log preallocates in a :class:`SimulatedFiles`."""
IN_MEMORY_PADDING: Final = 4_096
"""A padded file has between this many zeros and twice as many."""


class Stopped(Exception):
    """Simulates that the process using a :class:`SimulatedFiles` was killed at this point.

    It is not an OSError, so no error handler catches it. The test does, and reopens the files.
    """


class SimulatedHandle(MemoryHandle):
    """A file of a :class:`SimulatedFiles`."""

    def __init__(self, files: SimulatedFiles, name: str) -> None:
        super().__init__(files.contents.setdefault(name, bytearray()))
        self._files = files
        self._end = len(self._data)

    def _put(self, data: bytes) -> int:
        self._data[self._end : self._end + len(data)] = data
        self._end += len(data)
        return len(data)

    def write(self, data: bytes) -> int:
        files = self._files
        try:
            files.step("write")
        except Stopped:
            if files.steps - 1 == files.stop_at:
                self._put(data[: len(data) // 2])
            raise
        taken = len(data) if files.at_most is None else min(len(data), files.at_most)
        reserved = files.reserved.get(id(self._data), 0)
        if files.room is not None:
            taken = min(taken, files.room + reserved)
            if data and not taken:
                raise _error(errno.ENOSPC)
            files.room -= max(0, taken - reserved)
        if reserved:
            files.reserved[id(self._data)] = max(0, reserved - taken)
        return self._put(data[:taken])

    def reserve(self, was_full: bool) -> int | None:
        files = self._files
        if files.room is not None:
            missing = IN_MEMORY_RESERVE - files.reserved.get(id(self._data), 0)
            if files.room < (2 * IN_MEMORY_RESERVE if was_full else missing):
                return None
            files.room -= missing
        files.reserved[id(self._data)] = IN_MEMORY_RESERVE
        return 0

    def pad(self, length: int) -> None:
        if len(self._data) < self._end + IN_MEMORY_PADDING:
            self._data += bytes(self._end + 2 * IN_MEMORY_PADDING - len(self._data))
        # In this simulation, the new size is durable at once, which exposes the most sectors.
        self._files.padded[id(self._data)] = len(self._data)

    def truncate(self, size: int) -> None:
        self._files.step("truncate")
        if id(self._data) in self._files.padded:
            # The padding has taken no room.
            del self._data[max(size, len(self._data.rstrip(b"\0"))) :]
        self._files.free(self._data, size)
        super().truncate(size)
        self._end = size
        # In this simulation, a truncation is durable without a flush.
        synced = self._files.synced
        synced[id(self._data)] = min(synced.get(id(self._data), 0), size)

    def sync(self) -> None:
        self._files.step("sync")
        self._files.mark_synced(self._data, self._end)


class SimulatedFiles(MemoryFiles):
    """An in-memory directory that simulates disk failures.

    :ivar failing: the calls that fail (open, write, truncate, sync, rename, remove), each with its
        ``errno``.
    :ivar room: bytes until the disk is full; None for no limit.
    :ivar at_most: the maximum number of bytes that one write accepts; None for no limit.
    :ivar there: False simulates that the directory was deleted or replaced.
    :ivar made: the creation time that is reported for every file.
    :ivar steps: the number of modifying calls so far.
    :ivar stop_at: the number of modifying calls that succeed before a simulated crash; None for no
        crash. An interrupted write is half done, and any other call has no effect.
    :ivar synced: how many bytes of each file survive a power loss. The key is the ``id`` of the
        file's buffer, which a rename does not change.
    :ivar reserved: the bytes preallocated past the end of each file, with the same key.
    :ivar padded: the size that each padded file has at least after a power loss, with the same key.
    """

    def __init__(self) -> None:
        super().__init__()
        self.failing: dict[str, int] = {}
        self.room: int | None = None
        self.at_most: int | None = None
        self.there = True
        self.made = 0
        self.steps = 0
        self.stop_at: int | None = None
        self.synced: dict[int, int] = {}
        self.reserved: dict[int, int] = {}
        self.padded: dict[int, int] = {}

    def step(self, call: str) -> None:
        """Count a modifying call, and inject the failure that is configured for it.

        :raise OSError: if the call is listed in ``failing``.
        :raise Stopped: if ``stop_at`` is reached.
        """
        if (number := self.failing.get(call)) is not None:
            raise _error(number)
        self.steps += 1
        if self.stop_at is not None and self.steps > self.stop_at:
            raise Stopped

    def mark_synced(self, data: bytearray, length: int) -> None:
        """Mark the first ``length`` bytes of a file as durable."""
        self.synced[id(data)] = length

    def free(self, data: bytearray, size: int) -> None:
        """Return the space that a file occupies beyond ``size`` bytes to the simulated disk."""
        reserved = self.reserved.pop(id(data), 0)
        self.padded.pop(id(data), None)
        if self.room is not None:
            self.room += len(data) + reserved - size

    def restart(self, *, power_lost: bool = False, rng: random.Random | None = None) -> None:
        """Simulate a restart of the process. A power loss also discards all unflushed data.

        :param rng: chooses unflushed sectors of padded files that survive the power loss.
        """
        self.stop_at = None
        self.failing.clear()
        self.unlock()
        if not power_lost:
            return
        for data in self.contents.values():
            synced = self.synced.get(id(data), 0)
            del data[max(synced, self.padded.get(id(data), 0)) :]
            for sector in range(synced - synced % SECTOR, len(data), SECTOR):
                lost = slice(max(sector, synced), sector + SECTOR)
                if rng is None or not any(data[lost]) or rng.random() < 0.5:
                    data[lost] = bytes(len(data[lost]))

    def copy(self) -> SimulatedFiles:
        """A directory with the same files."""
        copy = SimulatedFiles()
        for name, data in self.contents.items():
            write_durably(copy, name, (bytes(data),))
        return copy

    def is_there(self) -> bool:
        return self.there

    def born(self, name: str) -> int:
        return self.made

    def open_read(self, name: str) -> BinaryIO:
        if (number := self.failing.get("open")) is not None:
            raise _error(number)
        return super().open_read(name)

    def append_to(self, name: str) -> Handle:
        self.step("open")
        return SimulatedHandle(self, name)

    def create(self, name: str) -> Handle:
        self.step("open")
        self._forget(name)
        self.contents[name] = bytearray()
        return SimulatedHandle(self, name)

    def overwrite(self, name: str, data: bytes) -> None:
        """The data is durable at once, as if the kernel had written it before anything else."""
        super().overwrite(name, data)
        self.mark_synced(self.contents[name], len(self.contents[name]))

    def sync_names(self) -> None:
        self.step("sync")

    def rename(self, old: str, new: str) -> None:
        self._there(old)
        self.step("rename")
        self._forget(new)
        super().rename(old, new)

    def remove(self, name: str) -> None:
        self._there(name)
        self.step("remove")
        self._forget(name)
        super().remove(name)

    def _forget(self, name: str) -> None:
        if (data := self.contents.get(name)) is not None:
            self.synced.pop(id(data), None)
            self.free(data, 0)


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
