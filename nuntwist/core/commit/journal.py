"""The current batch, and the log indexes that track the progress of the log.

The log files are in :mod:`nuntwist.storage.oplog`. These invariants always hold::

    visible <= index            index is the last entry applied on this node
    committed, durable <= last  last is the last entry in the log

A primary applies each new entry in memory at once, and adds it to the batch that is written at the
end of the reactor iteration. The entry becomes *visible* (it may be revealed to clients) when it is
as durable as configured, or, if the node's write concern is ``majority`` or its lease has lapsed,
when it is committed. An applied entry is never undone in memory: the log cannot refuse it, and if a
new primary lacks it, this node's state is replaced by a full sync.

A secondary applies only committed entries, which are visible at once.

An unexpected exception, such as a MemoryError, can leave a transaction half applied or a batch
unlogged. Code that applies or logs entries reports it to :meth:`Journal.interrupted`, which ends
the process. It uses ``try`` and not a context manager, which would slow every write.
"""

from collections.abc import Callable
from typing import Final

from msgspec import structs
from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import (
    ADMIN_ID,
    BEGIN_EPOCH,
    NO_EPOCH,
    REMOVE,
    Epoch,
    LogEntry,
    StampClock,
)
from nuntwist.core.commit.log_health import LogHealth
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.commit.replica_set import ReplicatedLog
from nuntwist.errors import (
    CommandError,
    NodeError,
    StorageUnavailable,
)
from nuntwist.interfaces import IOplog
from nuntwist.model.database import TOMBSTONE_VERSION, StoredDatabase

REPLACED: Final = "storage unavailable: the state was replaced by that of the primary"


class Journal:
    """Creates log entries, writes them to the log, and tracks the progress of the log. Only its
    methods assign its attributes.

    :param oplog: this node's copy of the log, already open.
    :param node_state: decides whether entries may be added, and learns when the log refuses them.
    :param fatal: ends the process; see :meth:`interrupted`.
    :ivar log: the replicated log; see :meth:`attach`.
    :ivar batch: the entries of the current batch. The classic fast path appends to it, and then
        calls :meth:`advance_to`.
    :ivar barriers: how many entries :meth:`confirm_primary` has added.
    :ivar needs_majority: see :meth:`require_majority`.
    :ivar epoch: the epoch in which this node is, or last was, primary.
    """

    log: ReplicatedLog

    def __init__(
        self,
        oplog: IOplog,
        stamps: StampClock,
        node_state: NodeState,
        fatal: Callable[[Exception], object] | None = None,
    ) -> None:
        self._node_state = node_state
        self._fatal = fatal
        self.oplog = oplog
        self.log_health = LogHealth(oplog)
        self.stamps = stamps
        self.epoch = NO_EPOCH
        self.index: int = oplog.last.index
        self.visible: int = self.index
        self.committed: int = self.index
        self.batch: list[LogEntry] = []
        self.barriers = 0
        self.needs_majority = False
        self._reset_listeners: list[Callable[[], None]] = []
        self._tombstones: list[tuple[StoredDatabase, LogEntry]] = []
        self._waiting: list[tuple[Callable[[], bool], Deferred[None]]] = []

    def attach(self, log: ReplicatedLog) -> None:
        """Write to the log of a replica set from now on. Call this after recovery."""
        self.log = log

    def require_majority(self, is_required: bool) -> None:
        """Set whether clients may see an entry only after a majority has stored it."""
        self.needs_majority = is_required

    def begin_epoch(self, epoch: Epoch) -> None:
        """Write the next batches as the primary of an epoch."""
        self.epoch = epoch

    def add_reset_listener(self, listener: Callable[[], None]) -> None:
        """Have a function called by each :meth:`reset`."""
        self._reset_listeners.append(listener)

    # -- the batch ---------------------------------------------------------------------------

    def add(
        self, kind: int, database: int | None, key: bytes, value: bytes | None, version: int = 0
    ) -> LogEntry:
        """Create a log entry, and add it to the current batch. The caller applies it at once.

        :param database: the id of the database; None if the entry creates one.
        :raise CommandError: writes are refused.
        """
        if (error := self._node_state.write_error) is not None:
            raise CommandError(error)
        if kind == REMOVE:
            value = None
            version = version or TOMBSTONE_VERSION
        self.index += 1
        number = self.index if database is None else database
        entry = LogEntry(value, version, self.index, self.stamps.next(), kind, number, key)
        self.batch.append(entry)
        return entry

    def add_prepared(self, entry: LogEntry) -> None:
        """Add an entry that a fast path has built with the next log index, and applies at once."""
        self.index += 1
        self.batch.append(entry)

    def confirm_primary(self) -> None:
        """Make sure that ``index`` becomes visible only if this node is still the primary now.

        A valid lease proves that, and so does the commit of the current batch. If there is neither
        a lease nor a batch, add a *barrier*: a log entry that changes nothing.
        """
        if not self.batch and self._node_state.accepts_writes and not self.log.has_lease():
            self.add(BEGIN_EPOCH, ADMIN_ID, b"barrier", b"")
            self.barriers += 1

    def amend(self, entry: LogEntry, value: bytes) -> LogEntry | None:
        """Replace the value of an entry in the current batch. The caller applies it at once.

        :return: the new entry, with the same log index; None if ``entry`` is in the log already.
        """
        offset = entry.index - (self.index + 1 - len(self.batch))
        if offset < 0:
            return None
        self.batch[offset] = structs.replace(entry, value=value)
        return self.batch[offset]

    def write(self) -> None:
        """Write the current batch to the log, and begin a new one."""
        entries, self.batch = self.batch, []
        try:
            self.committed = self.log.append(self.epoch, entries, self.committed)
        except Exception as error:
            self.interrupted(error)
            raise
        self.update()

    def interrupted(self, error: Exception, since: int | None = None) -> None:
        """End the process, because an exception may have left the databases different from the log.
        The current batch is not written, so the next start recovers only complete transactions.

        :param error: a NodeError is ignored, because those are raised only between changes.
        :param since: the value of ``index`` when the interrupted work began. If it is given, and no
            entry has been added since, the process continues.
        """
        if self._fatal is not None and since != self.index and not isinstance(error, NodeError):
            self._fatal(error)

    @property
    def keeps_up(self) -> bool:
        """Whether the log keeps up with the writes: clients may already see all batches before the
        current one."""
        return self.index - len(self.batch) <= self.visible

    # -- progress ----------------------------------------------------------------------------

    @property
    def durable(self) -> int:
        """The last log index that is stored with the configured durability."""
        durable: int = self.oplog.durable
        return durable

    @property
    def waits_for_commit(self) -> bool:
        """Whether clients may see a new entry only after it is committed, and not as soon as this
        node has stored it."""
        return self.needs_majority or self._node_state.is_lease_lapsed

    def advance_to(self, index: int) -> None:
        """Record that the entries up to a log index are applied."""
        self.index = index

    def commit_up_to(self, index: int) -> None:
        """Record that the entries up to a log index are committed."""
        self.committed = max(self.committed, index)

    def forget_commits(self) -> None:
        """Count no entry as committed, because the node joins another replica set."""
        self.committed = 0

    def update(self) -> None:
        """Recompute the last log index that clients may see, and whether writes are refused."""
        self._node_state.set_log_error(self.oplog.refusal)
        # This runs for each batch, and comparisons are faster than calls of `min` and `max`.
        reached = self.committed
        if not self.waits_for_commit and (durable := self.oplog.durable) > reached:
            reached = durable
        if reached > self.index:
            reached = self.index
        if reached > self.visible:
            self.visible = reached
        if self._tombstones:
            self._purge()
        if self._waiting:
            self._check_waiting()

    def reset(self, index: int, committed: int) -> None:
        """Reset the log indexes after a full sync. All Deferreds of :meth:`when` fail.

        :param index: the log index of the last entry in the new state.
        :param committed: the highest log index that is known to be committed.
        """
        self.batch = []
        self._tombstones = []
        self.index = index
        self.visible = min(committed, index)
        self.committed = self.visible
        waiting, self._waiting = self._waiting, []
        for _, done in waiting:
            if not done.called:
                done.errback(StorageUnavailable(REPLACED))
        for listener in self._reset_listeners:
            listener()
        self.update()

    # -- waiting -----------------------------------------------------------------------------

    def when(self, holds: Callable[[], bool]) -> Deferred[None]:
        """Wait until a condition on the log indexes is true.

        :param holds: the condition; it is checked after each :meth:`update`.
        :return: fires with None when it is true; fails with StorageUnavailable if the state is
            replaced meanwhile. The caller may fire it to stop waiting.
        """
        done: Deferred[None] = Deferred()
        if holds():
            done.callback(None)
        else:
            self._waiting.append((holds, done))
        return done

    def when_visible(self, index: int) -> Deferred[None]:
        """Wait until clients may see the entry at a log index; see :meth:`when`."""
        return self.when(lambda: index <= self.visible)

    def when_visible_or_stalled(self, index: int) -> Deferred[None]:
        """Wait until clients may see the entry at a log index, or until commits have stalled."""
        return self.when(lambda: index <= self.visible or self._node_state.commits_stalled)

    def when_committed(self, index: int) -> Deferred[None]:
        """Wait until the entry at a log index is committed; see :meth:`when`."""
        return self.when(lambda: index <= self.committed)

    def when_stored(self, index: int, by_majority: bool) -> Deferred[None]:
        """Wait until an applied entry meets a write concern; see :meth:`when`.

        :param by_majority: whether it must be committed, and not only durable on this node.
        """

        def is_stored() -> bool:
            needs_commit = by_majority or self._node_state.is_lease_lapsed
            stored = self.committed if needs_commit else self.durable
            return index <= min(self.index, stored)

        return self.when(is_stored)

    def _check_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        left = []
        for waiter in waiting:
            holds, done = waiter
            if done.called:
                continue
            if holds():
                done.callback(None)
            else:
                left.append(waiter)
        # A callback may have added new waits.
        self._waiting = left + self._waiting

    # -- removed keys ------------------------------------------------------------------------

    def purge_when_visible(self, database: StoredDatabase, tombstone: LogEntry) -> None:
        """Remove the tombstone of a key once clients may see the removal. Until then, a read of the
        key needs the tombstone's log index to know which commit to wait for.
        """
        self._tombstones.append((database, tombstone))

    def last_removal(self, database: StoredDatabase, prefix: bytes) -> int:
        """Return the log index of the last removal of a key with a prefix, if clients may not see
        that removal yet; otherwise 0."""
        for removed_from, tombstone in reversed(self._tombstones):
            if removed_from is database and tombstone.key.startswith(prefix):
                return tombstone.index
        return 0

    def _purge(self) -> None:
        left = []
        for database, tombstone in self._tombstones:
            if tombstone.index > self.visible:
                left.append((database, tombstone))
            else:
                database.purge(tombstone)
        self._tombstones = left
