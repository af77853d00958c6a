"""Takes snapshots of all changed databases without blocking clients.

A round opens a point-in-time view of each of its databases in one reactor iteration, and then reads
the views in slices. All its snapshots therefore hold the state at the same log index. Usually only
a delta is written, with the keys that have changed since the last snapshot
(:mod:`nuntwist.storage.snapshots.contents`). A failed snapshot therefore leaves nothing to undo.

The snapshot of ``$admin`` is taken last, and only if all others succeeded. If it has the log index
M, every database that existed at M therefore has a snapshot, and recovery needs no log entry before
M. It also lists those databases, so that recovery notices a missing snapshot, and ignores the
snapshot of a database that was dropped before M.

A node that starts from a bucket has no log to bring older snapshots up to date. If the storage has
such a copy, each round therefore includes ``$admin`` and all changed databases. No snapshot is
removed during a round, so what is uploaded at its end is the whole node at the round's log index.

A snapshot cannot be rolled back, so it becomes final only when a majority of the replicas has all
its writes. If that takes longer than ``Limits.snapshot_commit``, the snapshot is abandoned; the
previous snapshot and the log still hold all data.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, override

from twisted.internet.defer import Deferred, DeferredList, DeferredLock, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry, stamp_milliseconds
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.errors import (
    UNCOMMITTED,
    CommandError,
    CorruptData,
    StorageUnavailable,
    storage_unavailable,
)
from nuntwist.interfaces import ISnapshotWriter, IStorage, SnapshotHeader
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import SnapshotSize, StoredDatabase
from nuntwist.model.view import View
from nuntwist.storage.failures import FailureStreak
from nuntwist.storage.snapshots.checks import SnapshotChecks
from nuntwist.storage.snapshots.contents import (
    ENTRY_BYTES,
    ChangedKeys,
    delta_cost,
    find_changed,
    read_delta,
    write_base,
)
from nuntwist.storage.snapshots.stores.disk import DiskStorage, disk_storage_of

if TYPE_CHECKING:
    from nuntwist.storage.snapshots.stores.s3 import BucketCopy

MAX_DELTAS = 1_000
"""The maximum number of incremental parts (deltas) of a snapshot. At this number a new full
snapshot is written, however small the deltas are."""
COMMITTING = 2
"""The number of snapshots taken concurrently, so that one is flushed while the next is written."""
_FULL_LOG = 8
"""The log refuses writes at this multiple of ``Limits.replay``, which is a quarter of
NUN_MAX_OP_LOG_SIZE."""


class NotCommitted(StorageUnavailable):
    """The snapshot contains writes that are not committed, so the replica set may still lose
    them."""


@dataclass(eq=False, repr=False)
class Snapshotter(NodePart):
    """Takes the snapshots of a node, in rounds over its databases. Only one round runs at a time.

    :param _commit: appends the current batch of writes to the log.
    :ivar checks: finds damaged snapshots; None unless the storage is a ``DiskStorage``.
    """

    _logger = Logger()

    _catalogue: Catalogue
    _storage: IStorage
    _journal: Journal
    _node_state: NodeState
    _scheduler: Scheduler
    _commit: Callable[[], None]
    _limits: Limits
    _counters: Counters
    _clock: IClock

    def __post_init__(self) -> None:
        self._commit_timeout = self._limits.snapshot_commit
        self._exclusive_waiting = 0
        self._waiting: dict[Callable[[], None], None] = {}
        self._lock = DeferredLock()
        self._taken_at = 0
        # Whether the storage has failed to remove the snapshots from before a full sync.
        self._has_obsolete = False
        self._failures = FailureStreak(self._clock)
        self.checks: SnapshotChecks | None = None
        self._disk = disk_storage_of(self._storage)
        if self._disk is not None:
            oplog = self._journal.oplog
            self.checks = SnapshotChecks(self._disk, oplog, self._counters, self._clock)

    @property
    def bucket(self) -> BucketCopy | None:
        """The copy of the snapshots in S3; None if there is none."""
        return None if self._disk is None else self._disk.copy

    @property
    def is_handed_over(self) -> bool:
        """Whether the node has started from snapshots that have all writes of its predecessor."""
        return self.bucket is not None and self.bucket.is_handed_over

    @property
    def is_storage_suspended(self) -> bool:
        """Whether no snapshot can be taken, because the storage of a plugin is suspended."""
        return getattr(self._storage, "suspended", None) is not None

    @property
    def suspension(self) -> str | None:
        """Why the uploads to S3 or the storage of a plugin are suspended; None if neither is."""
        bucket_reason = None if self.bucket is None else self.bucket.suspended
        return getattr(self._storage, "suspended", None) or bucket_reason

    @property
    def why_not_saving(self) -> str | None:
        """Why this node must not write to its bucket or its storage; None if it may."""
        return self.suspension or (None if self.bucket is None else self.bucket.conflict)

    @property
    def has_stopped_saving(self) -> bool:
        """Whether snapshots are not written or not uploaded, for a reason that needs an operator.
        A short outage does not count."""
        return self.why_not_saving is not None or self._failures.needs_operator

    def warnings(self) -> list[str]:
        """Say why the snapshots are not written, not uploaded or not deleted."""
        if reason := self.why_not_saving:
            verb = "written" if self.is_storage_suspended else "uploaded"
            return [f"snapshots are not {verb}: {reason}"]
        warnings = []
        if reason := self._failures.reason:
            warnings.append(f"the latest snapshot has failed: {reason}")
        if self.bucket is not None and (reason := self.bucket.deletion_failure):
            warnings.append(f"old snapshots cannot be deleted: {reason}")
        return warnings

    # -- starting a round --------------------------------------------------------------------

    def take(self, databases: Sequence[StoredDatabase], whole: bool = False) -> Deferred[None]:
        """Take snapshots of databases. If ``$admin`` is among them, or if the storage has a remote
        copy, also take snapshots of all other databases that have changed.

        :param whole: write a full snapshot of each of the named databases instead of an incremental
            one, which reclaims space.
        :return: fires with None when all are on the disk; fails with CommandError if one could not
            be written (its previous snapshot stays).
        """
        if self.is_storage_suspended:
            return fail(CommandError(storage_unavailable(self.suspension)))
        return self._lock.run(self._round, databases, whole).addErrback(self._failed)

    def take_for_client(self, databases: Sequence[StoredDatabase], whole: bool) -> Deferred[None]:
        """Like :meth:`take`, but fail as soon as the log stops committing. A snapshot would wait up
        to a minute for a majority, which is longer than a client waits. The snapshot itself
        continues in the background."""
        journal = self._journal
        if self._node_state.commits_stalled:
            return fail(CommandError(UNCOMMITTED))
        response: Deferred[None] = Deferred()
        stalled = journal.when(lambda: self._node_state.commits_stalled)

        def finish(outcome: Failure | None) -> None:
            if not response.called:
                (succeed(None) if outcome is None else fail(outcome)).chainDeferred(response)
                # Cancel the wait for a stall, or it would stay registered with the journal.
                stalled.cancel()

        stalled.addCallbacks(lambda _: finish(Failure(CommandError(UNCOMMITTED))), lambda _: None)
        self.take(databases, whole).addBoth(finish)
        return response

    def take_and_upload(self, databases: Sequence[StoredDatabase], whole: bool) -> Deferred[None]:
        """Like :meth:`take_for_client`, but also fail if the uploads to S3 are suspended."""
        return self.take_for_client(databases, whole).addCallback(lambda _: self._check_upload())

    def _check_upload(self) -> None:
        if self.suspension is not None:
            reason = f"the snapshots are on the disk, but not in S3: {self.suspension}"
            raise CommandError(storage_unavailable(reason))

    def take_changed(self) -> Deferred[None]:
        """Take a snapshot of ``$admin`` and of every database that has changed since its last one.

        :meth:`take` adds the changed databases whenever it is given ``$admin``.
        """
        admin = self._catalogue.admin
        if not self._changed() and admin.saved_index >= self._journal.visible:
            return self.take([])
        return self.take([admin])

    async def take_last(self) -> None:
        """Take the final snapshots at a clean shutdown, and rewrite any whose files are damaged.
        Log whether they have reached S3 or the storage of a plugin.

        :raise CommandError: if they have not, or could not be written.
        """
        if self.checks is not None:
            await self.checks.verify_at_stop()
        target = None if self.bucket is None else self.bucket.target
        try:
            await self.take_changed()
            self._check_upload()
        except CommandError as error:
            # Otherwise the error of the round says all, because the data directory is the storage.
            if target is not None or not isinstance(self._storage, DiskStorage):
                self._logger.error(
                    "the node stops without saving its last snapshots in {place}, so keep its data"
                    " directory, which has the newest writes: {error}",
                    place="its storage" if target is None else target.uri(),
                    error=error.error.text,
                )
            raise
        if target is not None:
            self._logger.info("the last snapshots are in {place}", place=target.uri())

    def take_if_due(self) -> Deferred[None]:
        """Take snapshots if the log has grown so much that a replay would take long."""
        return self.take_changed() if self.is_due() else succeed(None)

    def drop(self, number: int) -> None:
        """Remove the snapshot of a dropped database, once the drop is committed and flushed.
        Otherwise a crash could lose the drop, and leave a database without its snapshot."""
        journal = self._journal
        committed: Deferred[Any] = journal.when_committed(journal.index)
        committed.addCallback(lambda _: journal.oplog.sync())
        # If the wait fails, the next start removes the snapshot.
        committed.addCallbacks(lambda _: self._lock.run(self._drop, number), lambda _: None)

    async def _drop(self, number: int) -> None:
        # A full sync may have brought another database with this id in the meantime.
        if number in self._catalogue.by_id:
            return
        if isinstance(self._storage, DiskStorage):
            await self._storage.drop(number)
        elif self._catalogue.admin.saved_index < self._journal.visible:
            # A plugin's storage may outlive the log, and a restore may have replaced the database.
            # A round saves the replacement before it removes this snapshot.
            self.make_due()

    @override
    def start(self) -> None:
        """Show in the bucket that this node is running."""
        if self.bucket is not None:
            self.bucket.start_heartbeat()

    @override
    def stop(self) -> None:
        """Abandon snapshots that wait for their writes to be committed."""
        self._commit_timeout = 0.0
        self._expire()

    def _expire(self) -> None:
        for expire in tuple(self._waiting):
            expire()

    def run_exclusively[T](self, work: Callable[[], Awaitable[T]]) -> Deferred[T]:
        """Run ``work`` while no snapshot is being taken. A snapshot that waits for a majority is
        abandoned, because its writes may be about to be removed from the log.

        :return: the result of ``work``.
        """

        async def alone() -> T:
            self._exclusive_waiting -= 1
            return await work()

        self._exclusive_waiting += 1
        self._expire()
        done: Deferred[T] = self._lock.run(alone)
        return done

    async def discard_all(self) -> None:
        """Remove all snapshots after a full sync has replaced the state, and make new ones due.
        Call this only inside :meth:`run_exclusively`."""
        for number in sorted(self._storage.held):
            await self._storage.drop(number)
        self._has_obsolete = bool(self._storage.held)
        self.make_due()

    def make_due(self) -> None:
        """Have the next round begin as soon as possible."""
        self._taken_at = -self._limits.replay

    def after_recovery(self) -> None:
        """After a restart, publish the time of the last snapshots, and count the log that they do
        not cover as growth since then, so that it can trigger new ones. Otherwise a node that
        always restarts before its first periodic snapshot would fill its log."""
        stamp = self._catalogue.admin.saved_stamp
        if self.bucket is not None and self.bucket.target is not None:
            # The snapshots on the disk may never have been uploaded.
            stamp = self.bucket.uploaded_stamp
        self._counters.snapshot_at = stamp_milliseconds(stamp) / 1000.0
        oplog = self._journal.oplog
        beyond = max(0, oplog.last.index - max(0, self.trimmable_index()))
        self._taken_at = -(oplog.size * beyond // max(1, oplog.count))

    def trimmable_index(self) -> int:
        """Return the log index up to which the log is no longer needed.

        Recovery replays the log from the snapshot of ``$admin``. A changed database needs the log
        from its own snapshot, or, if it has none, from its creation (its id is that log index).
        """
        behind = [max(d.saved_index, d.number - 1) for d in self._changed()]
        return min([self._catalogue.admin.saved_index, *behind])

    def is_due(self) -> bool:
        """Whether the log has grown so much since the last snapshots that a replay would be
        slow, or a snapshot is damaged."""
        if self.is_storage_suspended:
            return False
        if self.checks is not None and self.checks.damaged:
            return True
        appended: int = self._journal.oplog.appended
        return appended - self._taken_at >= self._limits.replay

    def log_is_full(self) -> bool:
        """Whether writes are refused until snapshots cover the beginning of the log."""
        size: int = self._journal.oplog.size
        return size >= _FULL_LOG * self._limits.replay

    def _changed(self) -> list[StoredDatabase]:
        return [d for d in self._catalogue.by_id.values() if d.last_index > d.saved_index]

    def _failed(self, reason: Failure) -> None:
        error: Any = reason.value
        self._counters.snapshots_failed += 1
        self._counters.prefix_taken = bool(self.bucket and self.bucket.conflict)
        reason.trap(StorageUnavailable)
        if isinstance(error, NotCommitted):
            self._logger.warn(
                "the snapshot was abandoned; the previous one and the log still hold all data:"
                " {error}",
                error=str(error),
            )
        else:
            self._failures.add(error)
            self._logger.error(
                "a snapshot could not be written, the previous one stays: {error}", error=str(error)
            )
        raise CommandError(storage_unavailable(error))

    # -- one round ---------------------------------------------------------------------------

    async def _round(self, databases: Sequence[StoredDatabase], whole: bool) -> None:
        began = self._scheduler.seconds()
        if self._has_obsolete:
            await self.discard_all()
        if self._has_obsolete:
            raise StorageUnavailable("the snapshots from before the full sync cannot be removed")
        if self.checks is not None:
            await self.checks.list_files()
            await self.checks.repair(self._write_bases)
        await self._take_all(databases, whole)
        if self.checks is not None:
            # Check the S3 bucket last, so that an outage of S3 does not delay the local snapshots.
            await self.checks.list_bucket()
            await self.checks.repair(self._write_bases)
        is_uploaded = self.suspension is None
        await self._storage.finish_round()
        self._failures.end()
        self._counters.prefix_taken = False
        self._counters.snapshot_seconds = self._scheduler.seconds() - began
        # A round without its upload protects nothing from the loss of the machine.
        if is_uploaded:
            self._counters.snapshots_taken += 1
            self._counters.snapshot_at = stamp_milliseconds(self._journal.stamps.wall()) / 1000.0

    async def _write_bases(self, numbers: set[int]) -> None:
        by_id = self._catalogue.by_id
        databases = [by_id[number] for number in sorted(numbers & by_id.keys())]
        await self._take_all([*databases, self._catalogue.admin], whole=True)

    async def _next_turn(self) -> None:
        """Yield to the reactor, so that no command is half done, then log the pending writes."""
        await self._scheduler.work(iter(()))
        self._commit()

    async def _take_all(self, databases: Sequence[StoredDatabase], whole: bool) -> None:
        await self._next_turn()
        named = frozenset(databases) if whole else frozenset()
        headers = {database: self._header(database) for database in self._select(databases)}
        views = {database: View(database, header.index) for database, header in headers.items()}
        admin = self._catalogue.admin
        if admin in views:
            self._taken_at = self._journal.oplog.appended
        dropped = self._storage.held.keys() - self._catalogue.by_id.keys()
        failures: list[Failure] = []
        others = (database for database in views if database is not admin and not failures)

        async def take_others() -> None:
            for database in others:
                keys = changed.pop(database.number, None)
                await self._take_one(views[database], headers[database], keys)

        try:
            changed = await self._find_changed(d for d in views if d not in named)
            workers = [Deferred.fromCoroutine(take_others()) for _ in range(COMMITTING)]
            await DeferredList([worker.addErrback(failures.append) for worker in workers])
            if failures:
                failures[0].raiseException()
            if admin in views:
                await self._take_one(views[admin], headers[admin], changed=None)
                # The drops of these databases are committed now. Remove their snapshots, so that
                # they are not uploaded again.
                for number in sorted(dropped):
                    await self._storage.drop(number)
                await self._next_turn()
                await self._journal.log.trim(self.trimmable_index())
        finally:
            for view in views.values():
                view.close()

    def _select(self, requested: Sequence[StoredDatabase]) -> list[StoredDatabase]:
        """Return the databases to snapshot now: the requested ones, and any that must be saved
        along with them. A database may occur twice."""
        admin = self._catalogue.admin
        by_id = self._catalogue.by_id
        existing = [database for database in requested if by_id.get(database.number) is database]
        covered = max(0, admin.saved_index)
        # Include all changed databases if the log could not bring older snapshots up to date during
        # recovery. That is the case after a full sync, and always for a remote copy, which has no
        # log.
        is_copied = getattr(self._storage, "has_remote_copy", False)
        needed = self._journal.index if is_copied else self._journal.oplog.base
        if admin in existing or covered < needed:
            return [*existing, *self._changed(), admin]
        return existing

    def _header(self, database: StoredDatabase) -> SnapshotHeader:
        """Return the snapshot header for a database's current state. Every applied write must
        already be in the log."""
        names = None
        if database is self._catalogue.admin:
            databases = self._catalogue.by_id.values()
            names = tuple((d.number, d.name) for d in databases if d is not database)
        return SnapshotHeader(
            database_id=database.number,
            name=database.name,
            strategy=database.strategy,
            index=self._journal.index,
            epoch=self._journal.oplog.epoch_at(self._journal.index) or self._journal.epoch,
            stamp=self._journal.stamps.catch_up(),
            databases=names,
        )

    def _room(self, database: StoredDatabase) -> float:
        """Return the maximum size in bytes of the next incremental snapshot (delta) of a database,
        or 0 if it needs a full snapshot."""
        held = self._storage.held.get(database.number)
        size = database.saved_size
        # $admin always needs a full snapshot. Deltas are found by reading the log, and its keys
        # that list the databases change without log entries of their own.
        if held is None or held.index != database.saved_index or database is self._catalogue.admin:
            return 0
        if not size.is_sorted or held.partitions >= self._limits.partitions + MAX_DELTAS:
            return 0
        used: int = size.delta_bytes + held.partitions * self._limits.delta_file
        return max(0, size.base_bytes * self._limits.deltas - used)

    async def _find_changed(self, databases: Iterable[StoredDatabase]) -> dict[int, ChangedKeys]:
        """Read the log once, to find the changed keys of those databases that can be saved
        incrementally (as a delta).

        This includes the writes that are not visible yet. They may be acknowledged before the
        snapshot is, and a node that has lost its disk has only the snapshot.

        :return: the keys by database id. A database that is not in the result needs a full
            snapshot.
        """
        oplog = self._journal.oplog
        until = self._journal.index
        # The log can be skipped up to the snapshot of $admin, because the snapshots of all
        # databases already contain those entries.
        covered = self._catalogue.admin.saved_index
        rooms = {database: room for database in databases if (room := self._room(database))}
        since = {database.number: max(covered, database.saved_index) for database in rooms}
        changed: dict[int, ChangedKeys] = {}
        if not since or max(since.values()) > until:
            return changed
        # Read the log only if it is short compared with the databases. Otherwise writing full
        # snapshots is cheaper.
        full = sum(database.saved_size.base_bytes for database in rooms) * self._limits.deltas
        if (until - min(since.values())) * ENTRY_BYTES <= full:
            await self._committed(until)
            if oplog.durable < until:
                # Flush first, because records that are still queued in memory cannot be read from
                # the log.
                await oplog.sync()
            try:
                await self._scheduler.work(find_changed(oplog, since, until, changed))
            except (CorruptData, OSError) as error:
                self._logger.error(
                    "the log cannot be read, so snapshots are written in full: {error}",
                    error=str(error),
                )
        return changed

    async def _take_one(
        self, view: View, header: SnapshotHeader, changed: ChangedKeys | None
    ) -> None:
        """Take the snapshot of one database, even if it was dropped after the round began.

        :param changed: the keys that have changed before the round began; None to write a full
            snapshot.
        """
        if view.database.is_unloaded:
            raise StorageUnavailable("the database is being replaced, and is not in memory")
        await self._next_turn()
        size = None if changed is None else await self._write_delta(view, header, changed)
        size = size or await self._write_base(view, header)
        database = view.database
        database.saved_index = header.index
        database.saved_stamp = header.stamp
        database.saved_size = size

    async def _write_base(self, view: View, header: SnapshotHeader) -> SnapshotSize:
        database = view.database
        limits = self._limits
        size = SnapshotSize()
        partitions = limits.partitions if database.key_count() >= limits.one_partition else 1
        writer = self._storage.begin(replace(header, partitions=partitions), None)
        await self._write(writer, view, write_base(writer, view, partitions, size))
        return size

    async def _write_delta(
        self, view: View, header: SnapshotHeader, changed: ChangedKeys
    ) -> SnapshotSize | None:
        """Write the changed keys as an incremental part (delta) of the snapshot, and return the
        snapshot's new size. Return None if a full snapshot must be written instead."""
        database = view.database
        size = database.saved_size
        cost = 0
        blocks: list[list[LogEntry]] = []

        def read() -> Iterator[None]:
            nonlocal cost
            for _ in read_delta(view, changed, blocks):
                cost += delta_cost(blocks[-1], size)
                if cost >= self._room(database):
                    return
                yield None

        await self._scheduler.work(read())
        if cost >= self._room(database):
            return None
        # Without changed keys, only the header is replaced.
        number = self._storage.held[database.number].partitions
        added = [number] if blocks else []
        header = replace(header, partitions=number + len(added), base_entries=size.base_entries)
        try:
            writer = self._storage.begin(header, added)
        except ValueError:
            # The storage cannot reuse its partitions, so fall back to a full snapshot.
            return None
        await self._write(writer, view, map(partial(writer.write, number), blocks))
        return replace(size, delta_bytes=size.delta_bytes + cost)

    async def _write(self, writer: ISnapshotWriter, view: View, steps: Iterator[None]) -> None:
        try:
            await self._scheduler.work(steps)
            view.close()
            await self._journal.oplog.sync()
            await self._committed(view.index)
        except Exception:
            writer.abort()
            raise
        await writer.commit()

    def _committed(self, index: int) -> Deferred[None]:
        """Wait until a log index is committed. Fail with NotCommitted after the timeout."""
        settled = self._journal.when_committed(index)
        if settled.called:
            return settled

        def expire() -> None:
            if not settled.called:
                settled.errback(NotCommitted("some of its writes are not committed by a majority"))

        def stop[T](result: T) -> T:
            self._waiting.pop(expire, None)
            cancel_timer(waiting)
            return result

        timeout = 0.0 if self._exclusive_waiting else self._commit_timeout
        waiting = self._scheduler.call_later(timeout, expire)
        self._waiting[expire] = None
        return settled.addBoth(stop)
