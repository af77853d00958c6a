"""The current batch, and how far the log has come. The log itself is :mod:`nuntwist.storage.oplog`.

These indexes are always in this order; those on one line have none::

    visible <= index            the last operation applied here
    committed, durable <= last  the end of the log

On a primary, ``index`` is the last operation that was decided. It is applied in
memory at once, and joins the batch that is written at the end of the turn. It is *visible*, that
is, clients may know of it, when the log has it as durable as configured; where all writes have the
concern ``majority``, when it is committed. What was decided is never undone in memory: the log does
not refuse it, and where the set goes on without it, the node gets a full sync.

A secondary applies only committed operations, which are visible at once.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import INDEX, NO_EPOCH, REMOVE, LogEntry, StampClock
from nuntwist.commit.replica_set import ReplicatedLog
from nuntwist.database.database import TOMBSTONE_VERSION, Database
from nuntwist.errors import CommandError, Error, StorageUnavailable, storage_unavailable
from nuntwist.interfaces import IOplog

REPLACED: Final = "storage unavailable: the state was replaced by that of the primary"


class Staleness(Enum):
    """How current the state of a node is."""

    STARTING = auto()
    """It has not caught up with its set since its start. Its data and its rights may be of any age,
    so only the commands of admins and forwarded writes are served."""
    CURRENT = auto()
    """It is the primary, or follows one."""
    CUT_OFF = auto()
    """It has had no primary for some seconds. Single reads go on; the JSON dialect refuses watches,
    so that pages move to another node."""


class Journal:
    """Makes operations, writes them to the log, and keeps the indexes above.

    :param oplog: open.
    :ivar log: the log of the set; :mod:`nuntwist.cluster.services` sets it after the recovery.
    :ivar batch: the operations of the current batch; the fast path appends to it directly.
    :ivar majority: whether clients see only committed operations.
    :ivar is_stalled: whether they have waited too long for a commit; see ``stalls``.
    :ivar epoch: in which this node decides.
    :ivar not_primary: why clients may not write here; None on a primary.
    :ivar congestion: why the log of the set takes no more for now; None while it does.
    :ivar refusal: the error with which writes are refused; None while they are taken.
    :ivar staleness: how current the state is; the log of the set keeps it.
    :ivar reset_listeners: are called when another state was loaded.
    """

    log: ReplicatedLog

    def __init__(self, oplog: IOplog, stamps: StampClock) -> None:
        self.oplog = oplog
        self.stamps = stamps
        self.majority = self.is_stalled = False
        self.epoch = NO_EPOCH
        self.index: int = oplog.last.index
        self.visible: int = self.index
        self.committed: int = self.index
        self.batch: list[LogEntry] = []
        self.not_primary: Error | None = None
        self.congestion: str | None = None
        self.refusal: Error | None = None
        self.staleness = Staleness.CURRENT
        self.reset_listeners: list[Callable[[], None]] = []
        self._tombstones: list[tuple[Database, LogEntry]] = []
        self._waiting: list[tuple[Callable[[], bool], Deferred[None]]] = []

    # -- the batch ---------------------------------------------------------------------------

    def add(
        self, kind: int, database: int | None, key: bytes, value: bytes | None, version: int = 0
    ) -> LogEntry:
        """Make an operation, and add it to the current batch. The caller applies it at once.

        :param database: its id; None for a new one.
        :raise CommandError: writes are refused.
        """
        if self.refusal is not None:
            raise CommandError(self.refusal)
        if kind == REMOVE:
            value, version = None, version or TOMBSTONE_VERSION
        self.index += 1
        number = self.index if database is None else database
        entry: LogEntry = (value, version, self.index, self.stamps.next(), kind, number, key)
        self.batch.append(entry)
        return entry

    def write(self) -> None:
        """Write the current batch to the log, and begin a new one."""
        entries, self.batch = self.batch, []
        self.committed = self.log.append(self.epoch, entries, self.committed)
        self.update()

    @property
    def keeps_up(self) -> bool:
        """Whether all batches before the current one are visible."""
        return self.index - len(self.batch) <= self.visible

    # -- progress ----------------------------------------------------------------------------

    @property
    def durable(self) -> int:
        """The last index that the log has as durable as configured."""
        durable: int = self.oplog.durable
        return durable

    @property
    def replayed_after(self) -> int:
        """The index after which the log completes a snapshot that begins now. After a full sync the
        log begins behind what is visible."""
        base: int = self.oplog.base
        return max(self.visible, base)

    def update(self) -> None:
        """Compute what is visible, and whether writes are refused."""
        oplog = self.oplog
        refusal = oplog.refusal or self.congestion
        self.refusal = self.not_primary
        if refusal is not None and self.refusal is None:
            # A client may be repeating a write that waits in the congested log and will still be
            # committed. A final refusal would tell it that the write was not done.
            self.refusal = storage_unavailable(refusal, retry=self.congestion is not None)
        reached = self.committed if self.majority else max(oplog.durable, self.committed)
        self.visible = max(self.visible, min(reached, self.index))
        if self._tombstones:
            self._purge()
        if self._waiting:
            self._check_waiting()

    def refuse(self, not_primary: Error | None) -> None:
        """Set why clients may not write here; None on a primary."""
        self.not_primary = not_primary
        self.update()

    def reset(self, index: int, committed: int) -> None:
        """Another state was loaded. All Deferreds of :meth:`when` fail.

        :param index: of its last operation.
        :param committed: up to which index it is known to be committed.
        """
        self.batch, self._tombstones = [], []
        self.index = index
        self.visible = self.committed = min(committed, index)
        waiting, self._waiting = self._waiting, []
        for _, done in waiting:
            if not done.called:
                done.errback(StorageUnavailable(REPLACED))
        for listener in self.reset_listeners:
            listener()
        self.update()

    # -- waiting -----------------------------------------------------------------------------

    def when(self, holds: Callable[[], bool]) -> Deferred[None]:
        """Wait for progress.

        :param holds: tells whether it has come far enough.
        :return: fires with None when it has; fails with StorageUnavailable if the state is replaced
            meanwhile. The caller may fire it to stop waiting.
        """
        done: Deferred[None] = Deferred()
        if holds():
            done.callback(None)
        else:
            self._waiting.append((holds, done))
        return done

    def when_visible(self, index: int) -> Deferred[None]:
        """Wait until clients may know of an operation; as of :meth:`when`."""
        return self.when(lambda: index <= self.visible)

    def when_visible_or_stalled(self, index: int) -> Deferred[None]:
        """As :meth:`when_visible`, but a stall of the log ends the wait too."""
        return self.when(lambda: index <= self.visible or self.is_stalled)

    def when_committed(self, index: int) -> Deferred[None]:
        """Wait until an operation cannot be lost any more; as of :meth:`when`."""
        return self.when(lambda: index <= self.committed)

    def _check_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        left = []
        for one in waiting:
            holds, done = one
            if done.called:
                continue
            if holds():
                done.callback(None)
            else:
                left.append(one)
        # A callback may have begun to wait again.
        self._waiting = left + self._waiting

    # -- removed keys ------------------------------------------------------------------------

    def purge_when_visible(self, database: Database, tombstone: LogEntry) -> None:
        """Remove the tombstone of a key when its removal is visible. Until then a read of the key
        finds what it has to wait for.
        """
        self._tombstones.append((database, tombstone))

    def _purge(self) -> None:
        left = []
        for database, tombstone in self._tombstones:
            if tombstone[INDEX] > self.visible:
                left.append((database, tombstone))
            else:
                database.purge(tombstone)
        self._tombstones = left
