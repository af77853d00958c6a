"""Deletes the objects that no key has, and expires unfinished uploads and unused receipts.

The primary first removes an object's record, after which no write can refer to the object. It
deletes the object once that removal is flushed and committed, which also proves that it is still
the primary. An object without a record (an *orphan*), as after a crash between these steps or after
a restore, is given a record without a key, and so gets the same seven days as any other.

Only a restore can bring a record back. So nothing is deleted while a restore is open, and a restore
waits for the deletions that have begun before it looks for its objects.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final, override

from msgspec import structs
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import FeaturePart
from nuntwist.base.log_entry import REMOVE, SET, LogEntry
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.errors import CommandError, ErrorKind, StorageUnavailable
from nuntwist.features.files.ownership import Ownership
from nuntwist.features.files.transfers import FileTransfers
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import FILE_PREFIX, FileRecord, record_key

DAY_SECONDS: Final = 86_400
GRACE_SECONDS: Final = 7 * DAY_SECONDS
"""How long an object stays after it was first seen without a reference."""
SWEEP_SECONDS: Final = 1_800.0
"""The pause between two sweeps. The store is searched for orphans only once a day."""
HOLD_SECONDS: Final = 120.0
"""How long a backup's hold on deletions lasts unless it is renewed."""
MAX_HOLDS: Final = 64
AT_ONCE: Final = 200
"""How many records are examined before other work may run."""
LISTED_AT_ONCE: Final = 50_000
"""The ids in one listing of the store. It is large because each one reads a whole folder."""
SAMPLED_FILES: Final = 8
"""How many files a starting node looks for in its store."""
NOT_OWNER: Final = (
    "the file store belongs to another deployment or is shared with one, so nothing is deleted"
    " from it; once only this one uses it, run nun-db files adopt"
)
_logger = Logger()


@dataclass
class SweepRun:
    """The options and the result of one sweep.

    :ivar grace: the seconds for which an unreferenced object stays.
    :ivar deleted: the number of deleted objects.
    :ivar size: their bytes.
    """

    grace: int
    is_owner: bool
    finds_orphans: bool
    deleted: int = 0
    size: int = 0


@dataclass(eq=False, repr=False)
class Sweeper(FeaturePart):
    """Sweeps the files of all databases while this node is the primary.

    :param is_restoring: returns whether a restore is open.
    :ivar deleting: is locked from the removal of records until their objects are gone.
    """

    _files: FileTransfers
    _catalogue: Catalogue
    _pipeline: Pipeline
    _snapshots: Snapshotter
    _clock: IClock
    _is_restoring: Callable[[], bool]

    def __post_init__(self) -> None:
        self._journal = self._pipeline.journal
        self._node_state = self._pipeline.node_state
        self.ownership = Ownership(self._catalogue, self._pipeline.state)
        self.deleting = DeferredLock()
        self._sweeping = DeferredLock()
        self._holds: dict[bytes, float] = {}
        self._timer: IDelayedCall | None = None
        self._next_listing = 0.0
        self._tickets_since_claim = 0
        self._has_stopped = False
        self._has_sampled = False
        self._is_owner = False
        self._sweep_failure: str | None = None
        # The object of a failed deletion has no record, so the next sweeps succeed without it.
        self._deletion_failure: str | None = None
        self._started_ms = int(self._clock.wall() * 1000)
        self._pipeline.state.entry_listeners.of_keys.append((FILE_PREFIX, self._on_record))

    @override
    def start(self) -> None:
        Deferred.fromCoroutine(self._warn_of_missing())

    @override
    def become_primary(self) -> None:
        """Begin to sweep, unless this deployment has never had a file."""
        databases = self._catalogue.by_name.values()
        if self.ownership.has_id or any(database.files.records for database in databases):
            self._schedule(0.0)

    @override
    def step_down(self) -> None:
        """Pass the deployment id to a successor that was seeded from a copy since the last
        sweep."""
        self.keep_id()

    def keep_id(self) -> None:
        """Log the deployment id again, so that it does not count as copied at a later start."""
        if self.ownership.has_id and self._node_state.accepts_writes:
            self.ownership.log_id()

    @override
    def stop(self) -> None:
        """End the sweep at its next step."""
        self._has_stopped = True
        cancel_timer(self._timer)

    @override
    def warnings(self) -> list[str]:
        """Say why unused files are still in the store."""
        reason = self._sweep_failure or self._deletion_failure
        if reason is None or not self._node_state.is_primary:
            return []
        return [f"unused files cannot be deleted: {reason}; fix that, and run nun-db files purge"]

    def hold(self, name: bytes) -> None:
        """Delete nothing for ``HOLD_SECONDS``, or until :meth:`release` is called with this name.

        :raise CommandError: if there are too many holds.
        """
        now = self._clock.seconds()
        self._holds = {other: end for other, end in self._holds.items() if end > now}
        if name not in self._holds and len(self._holds) >= MAX_HOLDS:
            raise CommandError(b"too many backups at once", ErrorKind.RATE_LIMITED)
        self._holds[name] = now + HOLD_SECONDS

    def release(self, name: bytes) -> None:
        """End a hold. An unknown name is ignored."""
        self._holds.pop(name, None)

    async def purge(self, database: StoredDatabase) -> SweepRun:
        """Delete the unreferenced objects of a database now.

        :raise CommandError: if this node may not delete.
        :raise StorageUnavailable: if the store or the log has failed.
        """
        async with self._sweeping:
            if not await self._claim():
                raise CommandError(NOT_OWNER.encode(), ErrorKind.CONFLICT)
            sweep = SweepRun(GRACE_SECONDS, is_owner=True, finds_orphans=True)
            await self._sweep(database, sweep)
            # The last snapshot may still have the keys of the objects that are now marked, and a
            # node may start from it. Its failure must not keep a purge from freeing a full disk.
            with suppress(CommandError):
                await self._snapshots.take([database])
            sweep.grace = 0
            sweep.finds_orphans = False
            await self._sweep(database, sweep)
            self._sweep_failure = None
            self._deletion_failure = None
        return sweep

    async def discard(self, database: StoredDatabase, file_ids: list[str]) -> SweepRun:
        """Delete those of these uploads whose receipts are unused. No backup needs them.

        :raise CommandError: if this node is not the primary, or the database is gone.
        :raise StorageUnavailable: if the store or the log has failed.
        """
        sweep = SweepRun(0, self._is_owner, finds_orphans=False)
        for start in range(0, len(file_ids), AT_ONCE):
            await self._pause()
            async with self.deleting:
                self._check_database(database)
                removed = {}
                for file_id in file_ids[start : start + AT_ONCE]:
                    record = database.files.records.get(file_id)
                    if record is None or not record.expires:
                        continue
                    self._pipeline.state.change(database, REMOVE, record_key(file_id))
                    # A copy may have inherited an older upload that the original has finished.
                    if sweep.is_owner or record.created > self._started_ms:
                        removed[file_id] = record.size
                await self._delete(database, removed, sweep)
        return sweep

    async def adopt(self) -> None:
        """Make this deployment the only one that deletes from the store.

        :raise CommandError: if this node is not the primary.
        :raise StorageUnavailable: if the store or the log has failed.
        """
        async with self._sweeping:
            await self._claim(take_over=True)

    def _on_record(self, database: StoredDatabase, entry: LogEntry) -> None:
        if not self._node_state.is_primary:
            return
        file_id = entry.key.removeprefix(FILE_PREFIX).decode("ascii", "replace")
        if file_id in database.files.unfinished:
            self._tickets_since_claim += 1
        # Claim the store with the first file, before a copy of this deployment can.
        if self._timer is None:
            self._schedule(0.0)

    def _schedule(self, delay: float) -> None:
        cancel_timer(self._timer)
        if not self._has_stopped:
            self._timer = self._clock.callLater(delay, lambda: Deferred.fromCoroutine(self._run()))

    async def _run(self) -> None:
        if not self._node_state.is_primary:
            self._timer = None
            return
        try:
            async with self._sweeping:
                await self._sweep_all()
            self._sweep_failure = None
        except StorageUnavailable as error:
            self._sweep_failure = str(error)
            _logger.warn("files cannot be deleted: {error}; check NUN_FILES", error=error)
        except CommandError as error:
            _logger.info("the sweep of files is postponed: {error}", error=error)
        finally:
            self._schedule(SWEEP_SECONDS)

    async def _warn_of_missing(self) -> None:
        """Look once for a few files, so that a wrong ``NUN_FILES`` does not go unnoticed."""
        used = (
            (database.name, file_id)
            for database in self._catalogue.by_name.values()
            for file_id, record in islice(database.files.records.items(), LISTED_AT_ONCE)
            if not record.expires and not record.unreferenced_since
        )
        if self._has_sampled or not (sample := list(islice(used, SAMPLED_FILES))):
            return
        self._has_sampled = True
        store = self._files.store
        # The sweep and the transfers report a store that fails.
        with suppress(CommandError, StorageUnavailable):
            sizes = [await self._files.in_thread(store.size, *file) for file in sample]
            if None in sizes:
                _logger.error(
                    "{missing} of {count} sampled files are missing from {location}, so their"
                    " downloads fail; if NUN_FILES has changed, change it back or copy the old"
                    " location's content there, and otherwise restore a backup",
                    missing=sizes.count(None),
                    count=len(sizes),
                    location=store.location,
                )

    async def _sweep_all(self) -> None:
        # A node that gets its data from others had no records when it started.
        await self._warn_of_missing()
        is_owner = await self._claim()
        is_daily = self._clock.seconds() >= self._next_listing
        if is_daily and not is_owner:
            _logger.warn(NOT_OWNER)
        # Another deployment's store is left alone, but records still expire, to free the quotas.
        sweep = SweepRun(GRACE_SECONDS, is_owner, finds_orphans=is_owner and is_daily)
        for database in tuple(self._catalogue.by_name.values()):
            if database is not self._catalogue.admin:
                await self._sweep(database, sweep)
        if is_daily:
            self._next_listing = self._clock.seconds() + DAY_SECONDS
        if sweep.deleted:
            _logger.info("deleted files: {sweep.deleted}, bytes: {sweep.size}", sweep=sweep)

    async def _claim(self, take_over: bool = False) -> bool:
        self._check_primary()
        deployment_id = self.ownership.log_id(replace=take_over)
        await self._commit()
        store = self._files.store
        claim = self.ownership.claim
        tickets = self._tickets_since_claim
        is_owner = await self._files.in_thread(claim, store, deployment_id, take_over, tickets > 0)
        self._tickets_since_claim -= tickets
        self._is_owner = bool(is_owner)
        return self._is_owner

    async def _commit(self) -> None:
        """Wait until neither a failover nor a power failure can undo the writes so far."""
        journal = self._journal
        epoch = journal.epoch
        self._pipeline.batches.commit()
        index = journal.index
        await journal.oplog.sync()
        await journal.when(lambda: index <= journal.committed or not self._node_state.is_primary)
        await self._pause()
        self._check_primary()
        if journal.epoch != epoch or journal.committed < index:
            raise CommandError(b"the primary has changed", ErrorKind.UNAVAILABLE)

    def _pause(self) -> Deferred[object]:
        return self._pipeline.scheduler.work(iter(()))

    def _check_primary(self) -> None:
        if self._has_stopped:
            raise CommandError(b"the node is stopping", ErrorKind.UNAVAILABLE)
        if (error := self._node_state.role_error) is not None:
            raise CommandError(error)

    def _check_database(self, database: StoredDatabase) -> None:
        self._check_primary()
        if self._catalogue.by_name.get(database.name) is not database:
            raise CommandError(b"the database was dropped or replaced", ErrorKind.CONFLICT)

    def _check(self, database: StoredDatabase) -> None:
        """Raise CommandError unless the sweep of a database may continue after a wait."""
        self._check_database(database)
        now = self._clock.seconds()
        if self._is_restoring() or any(end > now for end in self._holds.values()):
            raise CommandError(b"a backup or a restore is running", ErrorKind.CONFLICT)

    async def _sweep(self, database: StoredDatabase, sweep: SweepRun) -> None:
        if sweep.finds_orphans:
            await self._record_orphans(database)
        for file_ids in _slices(database):
            await self._pause()
            async with self.deleting:
                self._check(database)
                removed = self._update(database, file_ids, sweep.grace)
                if removed and sweep.is_owner:
                    await self._delete(database, removed, sweep)

    async def _delete(
        self, database: StoredDatabase, removed: dict[str, int], sweep: SweepRun
    ) -> None:
        """Delete the objects whose records were just removed, given their sizes by their ids."""
        await self._commit()
        for file_id, size in removed.items():
            self._check_primary()
            try:
                await self._files.in_thread(self._files.store.delete, database.name, file_id)
            except StorageUnavailable as error:
                self._deletion_failure = str(error)
                raise
            self._deletion_failure = None
            sweep.deleted += 1
            sweep.size += size

    def _update(self, database: StoredDatabase, file_ids: list[str], grace: int) -> dict[str, int]:
        """Update or remove records; return the sizes of the removed ones by their ids."""
        now = int(self._clock.wall() * 1000)
        removed = {}
        for file_id in file_ids:
            if (record := database.files.records.get(file_id)) is None:
                continue
            is_referenced = database.file_of(record.key.encode()) == file_id
            updated = _updated(record, is_referenced, now, grace)
            if updated is None:
                self._pipeline.state.change(database, REMOVE, record_key(file_id))
                removed[file_id] = record.size
            elif updated != record:
                self._pipeline.state.change(database, SET, record_key(file_id), updated.encode())
        self._pipeline.batches.commit()
        return removed

    async def _record_orphans(self, database: StoredDatabase) -> None:
        store = self._files.store
        in_thread = self._files.in_thread
        self._check(database)
        # No ticket is valid for a day, so these parts have lost their records.
        await in_thread(store.remove_unfinished, database.name, self._clock.wall() - DAY_SECONDS)
        after = ""
        while file_ids := await in_thread(store.list, database.name, after, LISTED_AT_ONCE):
            after = file_ids[-1]
            for count, file_id in enumerate(file_ids):
                if count % AT_ONCE == 0:
                    await self._pause()
                    self._check(database)
                if file_id not in database.files.records:
                    await self._record_orphan(database, file_id)

    async def _record_orphan(self, database: StoredDatabase, file_id: str) -> None:
        size = await self._files.in_thread(self._files.store.size, database.name, file_id)
        self._check(database)
        if size is not None and file_id not in database.files.records:
            now = int(self._clock.wall() * 1000)
            record = FileRecord("", size, "", "", created=now, unreferenced_since=now)
            self._pipeline.state.change(database, SET, record_key(file_id), record.encode())
            self._pipeline.batches.commit()


def _slices(database: StoredDatabase) -> Iterator[list[str]]:
    """Yield the ids of the records in short lists, between which the database may change."""
    groups: Iterable[list[str]]
    if len(database.files.records) <= LISTED_AT_ONCE:
        groups = [list(database.files.records)]
    else:
        # Copying a million ids at once would block the reactor for 75 ms.
        groups = map(_ids_among, database.shards)
    for file_ids in groups:
        for start in range(0, len(file_ids), AT_ONCE):
            yield file_ids[start : start + AT_ONCE]


def _ids_among(keys: Iterable[bytes]) -> list[str]:
    return [key.removeprefix(FILE_PREFIX).decode() for key in keys if key.startswith(FILE_PREFIX)]


def _updated(record: FileRecord, is_referenced: bool, now: int, grace: int) -> FileRecord | None:
    """Return a record as it should be at ``now``, in milliseconds; None if its object should go."""
    if record.expires:
        return record if now < record.expires else None
    since = 0 if is_referenced else min(record.unreferenced_since or now, now)
    if not is_referenced and record.unreferenced_since and now - since >= grace * 1000:
        return None
    address = record.address if now - record.created < DAY_SECONDS * 1000 else ""
    return structs.replace(record, unreferenced_since=since, address=address)
