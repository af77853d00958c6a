"""Restores the databases of an archive into a running node, atomically.

The archive arrives in pieces. Each database is written into a *staged* database
(:mod:`nuntwist.model.catalogue`), which clients cannot see. These writes are ordinary log
entries, one batch per piece, so they are replicated and recovered like any other. The commit is a
single batch: it gives the staged databases their names, drops the databases that had those names,
and sets the keys of ``$admin``. A new primary drops the staged databases of an unfinished restore.

The mode ``merge`` is not atomic: keys are set in the existing databases as they arrive, like the
writes of a client. A key that replaces another gets a higher version. Its stored lifetime refers to
the version, and is updated to match.

The mode ``missing`` is a merge of the keys that do not exist. Its archive must list the lifetimes
(TTLs and owners) of a database before the keys, so that an expired or ephemeral key is never
visible.

Open conflicts are restored only into a new database with the strategy ``arbiter``. Otherwise they
are skipped, and their keys get an ordinary version. A key that is locked for arbitration without
its conflict, or a conflict without its locked key, could never be resolved.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.limits import INTERNAL_KEY_MEMORY, memory_growth
from nuntwist.base.log_entry import (
    ADMIN_ID,
    CREATE_DATABASE,
    IN_RESOLUTION,
    NAME_DATABASE,
    REMOVE,
    SET,
    LogEntry,
    stamp_milliseconds,
)
from nuntwist.core.commit.journal import Journal
from nuntwist.core.operations.writes.foreign_entries import printable
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.classic.fixed_texts import DATABASE_EXISTS
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.errors import CommandError, CorruptData, ErrorKind, shorten
from nuntwist.features.backups.block_buffer import BlockBuffer
from nuntwist.features.backups.credentials import LeftOut, copy_credentials, is_credential
from nuntwist.features.backups.merged_files import MergedFiles
from nuntwist.features.backups.references import portable_record
from nuntwist.features.backups.validation import (
    check_entry,
    conflict_in,
    is_listing,
    is_local,
    is_name,
)
from nuntwist.features.jobs.holds import hold_jobs
from nuntwist.model.access.rule_compatibility import refuse_unreadable
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.tokens.user_ids import proof_key_to_save
from nuntwist.model.catalogue import ADMIN_NAME, STAGED, STRATEGIES, Catalogue
from nuntwist.model.database import (
    ANONYMOUS_KEY,
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    HAD_RULES_KEY,
    JOB_PREFIX,
    LIFETIME_PREFIX,
    RECOUNT_KEY,
    RESOLVED,
    RESTORED,
    RULES_KEY,
    SERVER_PREFIXES,
    SHARDS,
    TOKEN_KEY,
    StoredDatabase,
)
from nuntwist.model.file_records import FILE_PREFIX
from nuntwist.model.lifetimes import StoredLifetime
from nuntwist.model.versions import version_of
from nuntwist.storage.archive_format import ArchiveHead, ArchiveReader, DatabaseHead

NEW = b"new"
FORCE = b"force"
MERGE = b"merge"


class RestoreExclusions(Enum):
    """What a restore leaves unchanged in an existing database."""

    NOTHING = auto()
    TOKEN = auto()
    CREDENTIALS = auto()
    ALL_KEYS = auto()


class Mode(NamedTuple):
    """How a restore treats an existing database.

    :ivar action: NEW refuses it, FORCE replaces it, MERGE adds to it.
    :ivar keeps_rules: whether its access rules stay, if it has any.
    """

    action: bytes
    exclusions: RestoreExclusions
    keeps_rules: bool = False


MODES = {
    NEW: Mode(NEW, RestoreExclusions.NOTHING),
    FORCE: Mode(FORCE, RestoreExclusions.NOTHING),
    b"force-data": Mode(FORCE, RestoreExclusions.CREDENTIALS),
    MERGE: Mode(MERGE, RestoreExclusions.TOKEN),
    b"merge-all": Mode(MERGE, RestoreExclusions.NOTHING),
    b"merge-data": Mode(MERGE, RestoreExclusions.CREDENTIALS),
    b"missing": Mode(MERGE, RestoreExclusions.ALL_KEYS),
    b"force-keep-rules": Mode(FORCE, RestoreExclusions.NOTHING, keeps_rules=True),
    b"force-data-keep-rules": Mode(FORCE, RestoreExclusions.CREDENTIALS, keeps_rules=True),
    b"merge-all-keep-rules": Mode(MERGE, RestoreExclusions.NOTHING, keeps_rules=True),
    b"merge-data-keep-rules": Mode(MERGE, RestoreExclusions.CREDENTIALS, keeps_rules=True),
}
"""The modes of ``restore-begin``. A node refuses a mode that it does not know, so an older release
cannot ignore an option of a newer CLI."""
AT_ONCE = 100
"""The number of keys whose expiry time or owner is restored in one step, before yielding to the
reactor."""
ADMIN_BYTES = 32 << 20
"""The size limit for all keys of ``$admin`` together, because they are restored atomically in one
log record."""
_NO_ROOM = b"the data does not fit in the node's memory: raise NUN_MAX_MEMORY"
_OFFLINE = b", or stop a single node and use nun-db restore --force --offline"


def _refuse_linked(database: StoredDatabase) -> None:
    """Refuse to merge a backup into a database that is linked with another replica set. The merged
    writes would bypass the version vector, and so would not be replicated correctly."""
    if database.links is not None:
        text = b"%b is linked, so nothing can be merged into it: write the keys with a client"
        raise CommandError(text % shorten(database.name), ErrorKind.CONFLICT)


class Restore:
    """A restore in progress.

    :param take_if_due: takes snapshots if the log has grown; fires with None.
    :param mode: a key of ``MODES``.
    :param names: the databases to restore; empty for all.
    :ivar left_out: the report of what was not restored.
    :ivar objects: the sizes of the objects that are known to be stored, by database name and id.
        The record of a file is restored only if its object is among them.
    :ivar blocks: holds the received bytes of an object until they fill a block of the file store.
    """

    _logger = Logger()

    def __init__(
        self,
        state: StateMachine,
        journal: Journal,
        scheduler: Scheduler,
        commit: Callable[[], None],
        catalogue: Catalogue,
        take_if_due: Callable[[], Deferred[None]],
        mode: bytes,
        names: Collection[bytes],
    ) -> None:
        self._state = state
        self._journal = journal
        self._epoch = journal.epoch
        self._scheduler = scheduler
        self._commit = commit
        self._catalogue = catalogue
        self._take_if_due = take_if_due
        self._mode = MODES[mode].action
        self._exclusions = MODES[mode].exclusions
        self._keeps_rules = MODES[mode].keeps_rules
        self.left_out = LeftOut()
        self.objects: dict[tuple[bytes, str], int] = {}
        self.blocks = BlockBuffer()
        # For the mode "missing": the archived TTLs and owners of the keys of the current database,
        # and whether an ordinary key was read yet. The TTLs and owners must come first.
        self._archived_lifetimes: dict[bytes, StoredLifetime | None] = {}
        self._has_read_keys = False
        self._names = frozenset(names)
        self._reader = ArchiveReader("the backup")
        self._staged: dict[bytes, StoredDatabase] = {}
        self._in_resolution: list[tuple[StoredDatabase, bytes]] = []
        self._lifetimes: list[tuple[StoredDatabase, LogEntry]] = []
        # For each merged key whose version had to be raised: its archived and its new version.
        self._merged_files = MergedFiles(self._state)
        self._renumbered: dict[StoredDatabase, dict[bytes, tuple[int, int]]] = {}
        self._skipped_conflicts = 0
        self._target: StoredDatabase | None = None
        self._admin: dict[bytes, LogEntry] | None = None
        self._admin_bytes = 0
        # The bytes of memory that are set aside for the keys' TTLs and owners, which are stored
        # only at the commit.
        self._reserved = 0
        self._count = 0
        self._databases = 0
        self._busy = False
        self._over = False

    @property
    def created(self) -> Collection[StoredDatabase]:
        """The databases that this restore creates or replaces, without those it merges into."""
        return self._staged.values()

    # -- pieces ------------------------------------------------------------------------------

    async def write(self, data: bytes) -> None:
        """Restore the next piece of the archive, and wait until its writes are in the log.

        :raise CommandError: if it failed; the restore must be closed.
        """
        with self._step():
            # Take snapshots as the log grows, or a large restore would exceed the log's size limit.
            await self._take_if_due()
            for piece in self._reader.feed(data):
                if isinstance(piece, ArchiveHead):
                    self._check_head(piece)
                elif isinstance(piece, DatabaseHead):
                    self._target = self._target_for(piece)
                elif self._target is not None:
                    self._set(self._target, piece)
            await self._logged()

    @contextmanager
    def _step(self) -> Iterator[None]:
        if self._journal.epoch != self._epoch:
            # The election may have undone earlier pieces, and a secondary may repeat the last one.
            raise CommandError(b"no such restore", ErrorKind.NOT_FOUND)
        if self._busy or self._over:
            raise CommandError(b"the restore is busy: wait for the previous answer")
        self._busy = True
        self._commit()
        try:
            yield
        except CorruptData as error:
            raise CommandError(str(error).encode()) from None
        finally:
            self._busy = False

    def _logged(self) -> Deferred[None]:
        self._commit()
        return self._journal.when_visible_or_stalled(self._journal.index)

    def _is_wanted(self, name: bytes) -> bool:
        return not self._names or name in self._names

    def _check_head(self, head: ArchiveHead) -> None:
        names = [database.name for database in head.databases]
        if len(set(names)) != len(names):
            raise CommandError(b"the backup names a database twice")
        missing = sorted(self._names.difference(names))
        if missing:
            raise CommandError(b"the backup has no database " + shorten(missing[0]))
        wanted = [database for database in head.databases if self._is_wanted(database.name)]
        self._databases = len(wanted)
        for database in wanted:
            if database.strategy not in STRATEGIES:
                raise CommandError(b"unknown strategy: " + printable(database.strategy))
            if database.name != ADMIN_NAME and not is_name(database.name):
                raise CommandError(b"invalid database name: " + printable(database.name))
            if self._mode == NEW:
                self._check_free(database.name)
            elif self._mode == MERGE and database.name in self._catalogue.by_name:
                _refuse_linked(self._catalogue.by_name[database.name])

    def _check_free(self, name: bytes) -> None:
        """Refuse to replace an existing database.

        :raise CommandError: if it exists.
        """
        if name == ADMIN_NAME:
            if self._admin_keys():
                raise CommandError(DATABASE_EXISTS + b": $admin holds keys", ErrorKind.CONFLICT)
        elif name in self._catalogue.by_name:
            raise CommandError(DATABASE_EXISTS + b": " + shorten(name), ErrorKind.CONFLICT)

    def _admin_keys(self) -> list[bytes]:
        """The keys of ``$admin``, without those that only the server writes."""
        catalogue = self._catalogue
        return [
            entry.key
            for shard in range(SHARDS)
            for entry in catalogue.admin.entries(shard)
            if not is_listing(entry, catalogue.by_id) and not entry.key.startswith(SERVER_PREFIXES)
        ]

    def _target_for(self, database: DatabaseHead) -> StoredDatabase | None:
        if not self._is_wanted(database.name):
            return None
        there = self._catalogue.by_name.get(database.name)
        if self._exclusions is RestoreExclusions.ALL_KEYS:
            if there is None:
                text = b"no database to merge into: " + shorten(database.name)
                raise CommandError(text, ErrorKind.NOT_FOUND)
            self._archived_lifetimes.clear()
            self._has_read_keys = False
        if self._mode == MERGE and there is not None:
            _refuse_linked(there)
            self._mark_restored(there)
            return there
        if database.name == ADMIN_NAME:
            # $admin cannot be restored into a hidden copy like other databases, so its entries are
            # buffered until the commit.
            self._admin = {}
            return there
        name = STAGED + database.name
        value = database.strategy + b" "
        entry = self._state.decide(CREATE_DATABASE, None, name, value)
        staged = self._staged[database.name] = self._catalogue.by_id[entry.database_id]
        self._mark_restored(staged)
        return staged

    def _mark_restored(self, database: StoredDatabase) -> None:
        """Mark a database as restored. A backup lacks the responses that are saved to deduplicate
        retries, so the server must know that it can no longer recognize a retried write.
        """
        if database.number != ADMIN_ID:
            self._state.change(database, SET, RESTORED, b"")

    def _set(self, database: StoredDatabase, entries: list[LogEntry]) -> None:
        if self._catalogue.by_id.get(database.number) is not database:
            raise CommandError(b"the database was dropped meanwhile")
        _refuse_linked(database)
        if self._exclusions is RestoreExclusions.ALL_KEYS:
            for entry in entries:
                self._set_if_missing(database, entry)
            return
        self._count += len(entries)
        merging = database.name in self._catalogue.by_name
        for entry in entries:
            key = entry.key
            value = entry.value
            version = entry.version
            if key == CONNECTIONS_KEY or (database.number == ADMIN_ID and is_local(key)):
                continue
            check_entry(entry)
            if key == RULES_KEY:
                refuse_unreadable(value or b"", self._journal.log.rule_settings())
            if database.number == ADMIN_ID and self._admin is not None:
                self._admin[key] = entry
                self._admin_bytes += len(key) + len(value or b"")
                if self._admin_bytes > ADMIN_BYTES:
                    raise CommandError(b"the keys of $admin are too large together")
            elif key.startswith(SERVER_PREFIXES):
                if key.startswith(LIFETIME_PREFIX):
                    self._reserve_lifetime(database, key)
                    self._lifetimes.append((database, entry))
                elif key.startswith(FILE_PREFIX):
                    self._set_file(database, entry)
                elif key.startswith(JOB_PREFIX) and self._mode != MERGE:
                    self._check_room(database, entry)
                    self._state.change(database, SET, key, value)
            elif key.startswith(CONFLICT_PREFIX):
                self._set_conflict(database, entry, merging)
            elif not merging:
                if version == IN_RESOLUTION:
                    self._in_resolution.append((database, key))
                self._check_room(database, entry)
                self._state.change(database, SET, key, value, version)
            else:
                self._merge(database, entry)

    def _set_file(self, database: StoredDatabase, entry: LogEntry) -> None:
        if (found := portable_record(entry)) is None:
            return
        file_id, record = found
        if self.objects.get((database.name.removeprefix(STAGED), file_id)) != record.size:
            text = b"the file %b of %b is not stored, or has another size"
            raise CommandError(text % (file_id.encode(), printable(record.key.encode())))
        self._check_room(database, entry)
        if database.name in self._catalogue.by_name:
            self._merged_files.add_record(database, file_id, record)
        else:
            self._state.change(database, SET, entry.key, record.encode())

    def _check_room(self, database: StoredDatabase, entry: LogEntry) -> None:
        """Raise CommandError if storing an entry would exceed the memory limit."""
        more = memory_growth(database.find(entry.key), entry.key, entry.value)
        if more > 0 and not self._catalogue.memory.fits(more + self._reserved):
            raise self._no_room()

    def _no_room(self) -> CommandError:
        replaced = filter(None, map(self._catalogue.by_name.get, self._staged))
        holds_both = any(not database.is_unloaded for database in replaced)
        return CommandError(_NO_ROOM + (_OFFLINE if holds_both else b""), ErrorKind.TOO_LARGE)

    def _reserve_lifetime(self, database: StoredDatabase, key: bytes) -> None:
        if database.value(key) is None:
            self._reserved += INTERNAL_KEY_MEMORY + len(key)
            if not self._catalogue.memory.fits(self._reserved):
                raise self._no_room()

    def _merge(self, database: StoredDatabase, entry: LogEntry) -> None:
        key = entry.key
        version = entry.version
        if self._exclusions is RestoreExclusions.CREDENTIALS and is_credential(key):
            self.left_out.add_credential(database, key, entry.value)
            return
        if key == RULES_KEY and self._keeps_rules and database.rules is not None:
            if entry.value != database.value(RULES_KEY):
                self.left_out.rules.add(database.name.decode())
            return
        if key == ANONYMOUS_KEY or (
            key == TOKEN_KEY and self._exclusions is RestoreExclusions.TOKEN
        ):
            return
        if key == TOKEN_KEY and (proof_key := proof_key_to_save(database)):
            self._state.change(database, SET, ANONYMOUS_KEY, proof_key)
        held = version_of(database.find(key))
        if held == IN_RESOLUTION:
            raise CommandError(b"a conflict is open on the key " + shorten(key))
        self._check_room(database, entry)
        renumbered = self._renumbered.setdefault(database, {})
        if version <= held:
            renumbered[key] = version, held + 1
        else:
            # An import may contain a key twice, so discard any version mapping from its first
            # occurrence.
            renumbered.pop(key, None)
        version = max(version, held + 1)
        value = self._merged_files.value_for(database, key, entry.value, version)
        self._state.change(database, SET, key, value, version)

    def _set_if_missing(self, database: StoredDatabase, entry: LogEntry) -> None:
        key = entry.key
        if key.startswith(LIFETIME_PREFIX):
            if self._has_read_keys:
                raise CommandError(b"the mode missing needs the lifetimes before the keys")
            about = key.removeprefix(LIFETIME_PREFIX)
            self._archived_lifetimes[about] = StoredLifetime.decode(entry.value)
        elif key.startswith(FILE_PREFIX):
            self._set_file(database, entry)
        if key.startswith((b"$$", CONFLICT_PREFIX)) or key == CONNECTIONS_KEY:
            return
        check_entry(entry)
        self._has_read_keys = True
        lifetime = self._archived_lifetimes.get(key)
        if lifetime is not None and lifetime.version != entry.version:
            lifetime = None
        if database.value(key) is not None:
            self.left_out.existing += 1
        elif lifetime is not None and (lifetime.owner or self._has_expired(lifetime)):
            self.left_out.ended += 1
        else:
            self._check_room(database, entry)
            version = max(entry.version, 0)
            value = self._merged_files.value_for(database, key, entry.value, version)
            # Set the TTL together with the key. If the merge were interrupted in between, a second
            # merge would skip the existing key, which would then never expire.
            changed = self._state.change(database, SET, key, value, version)
            expires = 0 if lifetime is None else lifetime.expires
            self._state.set_lifetime(database, changed, expires=expires, owner=b"")
            self._count += 1

    def _has_expired(self, lifetime: StoredLifetime) -> bool:
        return 0 < lifetime.expires <= stamp_milliseconds(self._journal.stamps.wall())

    def _set_conflict(self, database: StoredDatabase, entry: LogEntry, merging: bool) -> None:
        value = entry.value or b""
        message = None if merging else value
        if not value.startswith(RESOLVED):
            fits = not merging and database.strategy == b"arbiter"
            name = database.name.removeprefix(STAGED)
            message = conflict_in(name, entry.key, value) if fits else None
            self._skipped_conflicts += message is None
        if message is not None:
            self._state.change(database, SET, entry.key, message, max(entry.version, 0))

    def _check_conflicts(self) -> None:
        """Make restored write conflicts consistent: unlock each key that waits for arbitration but
        has no open conflict, and remove each open conflict whose key is not locked."""
        change = self._state.change
        for database, key in self._in_resolution:
            if key not in database.conflicts:
                change(database, SET, key, database.value(key), 0)
        for database in self._staged.values():
            for key, pending in tuple(database.conflicts.items()):
                if version_of(database.find(key)) != IN_RESOLUTION:
                    for conflict in tuple(pending):
                        change(database, REMOVE, conflict)
                        self._skipped_conflicts += 1

    # -- commit ------------------------------------------------------------------------------

    async def commit(self) -> tuple[int, int]:
        """Publish all restored databases, and return the numbers of databases and of keys.

        :raise CommandError: if the commit failed; no database is published then.
        """
        with self._step():
            self._reader.finish()
            if self._merged_files.is_waiting:
                await self._scheduler.work(self._merged_files.finish(self._catalogue.by_id))
            # Restore expiry times only after all keys. Otherwise one that has already passed would
            # be processed before its key exists, and the key would never expire.
            if self._lifetimes:
                await self._scheduler.work(self._set_lifetimes())
            self._check_conflicts()
            if self._mode == FORCE and self._exclusions is RestoreExclusions.CREDENTIALS:
                await self._scheduler.work(self._keep_credentials(self.left_out))
                await self._logged()
                # Copy the credentials again, this time without yielding. A credential may have been
                # revoked during the first copy, and the restore must not bring it back.
                list(self._keep_credentials(LeftOut()))
            else:
                await self._logged()
            before = self._journal.index
            try:
                self._commit_all()
            except Exception as error:
                self._journal.interrupted(error, since=before)
                raise
            self._over = True
            await self._logged()
        self._logger.info(
            "restored databases: {databases}, entries: {entries}",
            databases=self._databases,
            entries=self._count,
        )
        if self._skipped_conflicts:
            self._logger.warn(
                "{count} open conflicts of the backup were left out: their keys have the value from"
                " before the conflict",
                count=self._skipped_conflicts,
            )
        return self._databases, self._count

    def _keep_credentials(self, left_out: LeftOut) -> Iterator[None]:
        for name, staged in self._staged.items():
            if (current := self._catalogue.by_name.get(name)) is not None:
                yield from copy_credentials(
                    self._state, current=current, staged=staged, left_out=left_out
                )

    def _keep_rules(self, current: StoredDatabase, staged: StoredDatabase) -> None:
        rules = rules_of(current)
        stored = current.value(RULES_KEY)
        if rules is None or stored == staged.value(RULES_KEY):
            return
        self.left_out.rules.add(current.name.decode())
        self._state.change(staged, SET, RULES_KEY, stored)
        if rules.counting:
            # The restored values have the counts of other rules. With this key in the same batch,
            # the next primary recounts them if this node fails right after the commit.
            self._state.change(staged, SET, RECOUNT_KEY, b"")

    def _set_lifetimes(self) -> Iterator[None]:
        for count, (database, entry) in enumerate(self._lifetimes, 1):
            self._set_lifetime(database, entry.key.removeprefix(LIFETIME_PREFIX), entry.value)
            if count % AT_ONCE == 0:
                yield None

    def _set_lifetime(self, database: StoredDatabase, key: bytes, stored: bytes | None) -> None:
        """Give a restored key the lifetime (expiry time and owner) that it has in the archive."""
        lifetime = StoredLifetime.decode(stored)
        entry = database.find(key)
        if lifetime is None or entry is None:
            return
        renumbered = self._renumbered.get(database, {}).get(key)
        archived, restored = renumbered or (lifetime.version, lifetime.version)
        # Skip the lifetime if it belongs to an older version of the key, or if a client has
        # overwritten the key since it was restored.
        if archived == lifetime.version and restored == version_of(entry):
            self._state.set_lifetime(database, entry, lifetime.expires, lifetime.owner)

    def _commit_all(self) -> None:
        """Give all restored, still hidden databases their final names, in one atomic batch.

        :raise CommandError: if a database has no token, or its name is taken; nothing has changed.
        """
        catalogue = self._catalogue
        if self._over:
            raise CommandError(b"the restore was cancelled")
        for name, database in self._staged.items():
            if not database.value(TOKEN_KEY):
                raise CommandError(b"no token for the database " + shorten(name))
            if self._mode != FORCE:
                self._check_free(name)
        for name, database in self._staged.items():
            there = catalogue.by_name.get(name)
            if there is not None and self._keeps_rules:
                self._keep_rules(current=there, staged=database)
            if there is not None and there.has_had_visitors and not database.has_had_visitors:
                # The backup predates the access rules, so this restore removes them. Set the marker
                # that keeps tokens issued to visitors under the rules from being accepted as the
                # tokens of classic users with the same name.
                self._state.change(database, SET, HAD_RULES_KEY, b"true")
            if there is not None and there.links is not None and there.links.lineage_id:
                self._logger.warn(
                    "the restore has removed the links of the database {name}, and the other sites"
                    " refuse it as unrelated; to get their data, link an empty database",
                    name=name.decode(),
                )
            hold_jobs(self._state, database)
            old = b"" if there is None else b"%d" % there.number
            self._state.decide(NAME_DATABASE, database.number, name, old)
        if self._admin is not None:
            for key in self._admin_keys():
                if key not in self._admin:
                    self._state.change(catalogue.admin, REMOVE, key)
            for key, entry in self._admin.items():
                self._state.change(catalogue.admin, SET, key, entry.value, max(entry.version, 0))

    def close(self) -> None:
        """Drop the hidden databases that this restore was filling, unless it was committed."""
        if self._over:
            return
        self._over = True
        self._state.drop_staged(list(self._staged.values()))
