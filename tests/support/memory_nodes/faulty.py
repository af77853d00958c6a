"""Test doubles: a disk that injects faults, a manual thread pool, and a log with manual flushes.

:class:`FaultyFiles` fails the n-th call of an operation. After a failed fsync, later fsyncs of that
file report success but persist nothing, as can happen on real systems.
"""

import errno
import os
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.storage.oplog.segment import UNFLUSHED
from nuntwist.testing import MemoryOplog
from tests.support.memory_nodes.simulated_files import SimulatedFiles


class FaultyFiles(SimulatedFiles):
    """An in-memory directory in which selected calls fail.

    :ivar calls: how often each operation has been called.
    :ivar faults: maps an operation and a call number, counted from 1, to the errno to raise.
    """

    def __init__(self) -> None:
        super().__init__()
        self.calls: Counter[str] = Counter()
        self.faults: dict[tuple[str, int], int] = {}
        self._lying = False
        self._lies: set[int] = set()

    def fail_next(self, operation: str, number: int = errno.EIO) -> None:
        """Make the next call of an operation fail with the errno ``number``."""
        self.faults[operation, self.calls[operation] + 1] = number

    def step(self, operation: str) -> None:
        """Count a call, and fail it if a fault is planned for it."""
        self.calls[operation] += 1
        number = self.faults.pop((operation, self.calls[operation]), None)
        if number is not None:
            self._lying = operation == "sync"
            if not self._lying:
                raise OSError(number, os.strerror(number))
        super().step(operation)

    def mark_synced(self, data: bytearray, length: int) -> None:
        """Mark a file as durable, unless this or an earlier fsync of the file has failed."""
        if self._lying:
            self._lying = False
            self._lies.add(id(data))
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if id(data) not in self._lies:
            super().mark_synced(data, length)

    def sync_names(self) -> None:
        """Sync the directory. The call can fail, but this fake never loses directory entries."""
        super().sync_names()
        if self._lying:
            self._lying = False
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _forget(self, name: str) -> None:
        self._lies.discard(id(self.contents.get(name)))
        super()._forget(name)

    def restart(self, *, power_lost: bool = False, rng: random.Random | None = None) -> None:
        """Simulate a process restart, which clears all planned faults.

        After a failed fsync, later fsyncs of that file persist nothing, even across the restart.
        That fault is cleared too after a power loss, or if the node could not write its
        ``UNFLUSHED`` marker file, because without the marker it cannot know about the failure.
        """
        super().restart(power_lost=power_lost, rng=rng)
        self.faults.clear()
        self._lying = False
        if power_lost or UNFLUSHED not in self.contents:
            self._lies.clear()
        self.room = self.at_most = None


class Threads:
    """A fake thread pool that queues calls until the test runs them."""

    def __init__(self) -> None:
        self.calls: list[tuple[Callable[[], Any], Deferred[Any]]] = []

    def __call__(self, function: Callable[..., Any], *args: Any) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self.calls.append((lambda: function(*args), done))
        return done

    def run(self) -> None:
        """Run the call that has waited longest, if there is one."""
        if not self.calls:
            return
        function, done = self.calls.pop(0)
        try:
            result = function()
        except OSError:
            done.errback(Failure())
        else:
            done.callback(result)

    def run_all(self) -> None:
        """Run all queued calls, including those that are queued meanwhile."""
        while self.calls:
            self.run()


class LateOplog(MemoryOplog):
    """An in-memory log whose entries are durable at once, unless ``hold`` has been called."""

    def __init__(self) -> None:
        super().__init__()
        self._held: int | None = None

    @property
    def durable(self) -> int:
        """The log index of the last durable entry."""
        return self.last.index if self._held is None else self._held

    def hold(self) -> None:
        """Prevent entries that are appended from now on from becoming durable."""
        self._held = self.last.index

    def flush(self, count: int | None = None) -> None:
        """Make ``count`` more entries durable. By default, flush all entries and end the hold."""
        self._held = None if self._held is None or count is None else self._held + count
        self.progressed()


class ShortOplog(MemoryOplog):
    """An in-memory log that discards each entry as soon as the snapshots include its change."""

    def forget(self, index: int, keep: int | None = None) -> Deferred[int]:
        return super().forget(index, 0)
