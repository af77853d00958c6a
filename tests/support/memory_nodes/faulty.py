"""A disk whose faults come when they are wanted, threads that run when they are told to, and a log
that is durable when it is told to be.

:class:`FaultyFiles` fails the n-th call of an operation; where it is a flush, the disk lies from
then on, as real ones do: later flushes of that file succeed and keep nothing.
"""

from __future__ import annotations

import errno
import os
from collections import Counter
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.storage.files import MemoryFiles
from nuntwist.storage.oplog.segment import UNFLUSHED
from nuntwist.testing import MemoryOplog


class FaultyFiles(MemoryFiles):
    """A directory in memory that fails once, at the calls that are named.

    :ivar calls: how often each operation was begun.
    :ivar faults: the errno for an operation and the number of its call, from 1.
    """

    def __init__(self) -> None:
        super().__init__()
        self.calls: Counter[str] = Counter()
        self.faults: dict[tuple[str, int], int] = {}
        self._lying = False
        self._lies: set[int] = set()

    def fail_next(self, operation: str, number: int = errno.EIO) -> None:
        """Let the next call of an operation fail."""
        self.faults[operation, self.calls[operation] + 1] = number

    def step(self, operation: str) -> None:
        """Count, and fail where that was asked for."""
        self.calls[operation] += 1
        number = self.faults.pop((operation, self.calls[operation]), None)
        if number is not None:
            self._lying = operation == "sync"
            if not self._lying:
                raise OSError(number, os.strerror(number))
        super().step(operation)

    def mark_synced(self, data: bytearray) -> None:
        """Nothing is on the disk of what it has failed to write."""
        if self._lying:
            self._lying = False
            self._lies.add(id(data))
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if id(data) not in self._lies:
            super().mark_synced(data)

    def sync_names(self) -> None:
        """Names are never lost here, but this may fail."""
        super().sync_names()
        if self._lying:
            self._lying = False
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _forget(self, name: str) -> None:
        self._lies.discard(id(self.contents.get(name)))
        super()._forget(name)

    def restart(self, *, power_lost: bool = False) -> None:
        """As a new process finds it; nothing fails from here on, but unless the power was lost,
        flushes of a file that once failed still keep nothing.  (Where not even the note of that
        could be written, nothing is promised, so the disk is a good one then.)"""
        super().restart(power_lost=power_lost)
        self.faults.clear()
        self._lying = False
        if power_lost or UNFLUSHED not in self.contents:
            self._lies.clear()
        self.room = self.at_most = None


class Threads:
    """Runs what is given to it when told to."""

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
        """Run all, and what comes of them."""
        while self.calls:
            self.run()


class LateOplog(MemoryOplog):
    """A log in memory whose new operations are durable at once, or from ``hold`` on when told."""

    def __init__(self) -> None:
        super().__init__()
        self._held: int | None = None

    @property
    def durable(self) -> int:
        """The last durable index."""
        return self.last.index if self._held is None else self._held

    def hold(self) -> None:
        """Keep what is appended from now on from being durable."""
        self._held = self.last.index

    def flush(self, count: int | None = None) -> None:
        """Make some operations durable; by default all, and those that follow."""
        self._held = None if self._held is None or count is None else self._held + count
        self.progressed()


class ShortOplog(MemoryOplog):
    """Keeps nothing that snapshots cover."""

    def forget(self, index: int, keep: int | None = None) -> Deferred[int]:
        return super().forget(index, 0)
