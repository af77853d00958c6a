"""A restore: the databases of an archive appear in a running node, all of them or none.

The archive comes in pieces. Each database is written into a *staged* one
(:mod:`nuntwist.database.catalogue`), which no client can see, with ordinary operations, a batch for
each piece. So recovery and other nodes get them like any other change. The commit is one batch: it
gives all staged databases their names, drops the databases that had these names, and sets the keys
of ``$admin``. Staged databases of an unfinished restore are dropped when
a node becomes primary.

The mode ``merge`` is different: entries are set in the existing databases as they come, like the
writes of a client.

Open conflicts are restored only into a new database with the strategy ``arbiter``, under its own
name. Everywhere else they are left out, and their keys get an ordinary version, because a key in
resolution without its conflict, or a conflict without its key, could never be resolved.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator
from typing import Any

from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.logger import Logger

from nuntwist.archives.entries import (
    check_entry,
    conflict_in,
    is_listing,
    is_local,
    is_name,
    printable,
)
from nuntwist.archives.format import DatabaseHead, Head, Reader
from nuntwist.database.catalogue import ADMIN_NAME, STAGED, STRATEGIES, Catalogue
from nuntwist.database.database import (
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    LIFETIME_PREFIX,
    RESOLVED,
    SERVER_PREFIXES,
    SHARDS,
    TOKEN_KEY,
    Database,
)
from nuntwist.database.versions import version_of
from nuntwist.engine.apply import StateMachine
from nuntwist.engine.expiry import AT_ONCE
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError, CorruptData
from nuntwist.language.parser import shorten
from nuntwist.values import (
    ADMIN_ID,
    CREATE_DATABASE,
    DATABASE,
    IN_RESOLUTION,
    KEY,
    NAME_DATABASE,
    REMOVE,
    SET,
    VALUE,
    VERSION,
    Op,
)

NEW, FORCE, MERGE = b"new", b"force", b"merge"
MODES = (NEW, FORCE, MERGE)
ADMIN_BYTES = 32 << 20
"""The limit for all keys of ``$admin`` together, because they are written in one record."""


class Restore:
    """A restore that is being written.

    :param take_if_due: takes snapshots if the log has grown; fires with None.
    :param mode: NEW refuses existing databases, FORCE replaces them, MERGE adds to them.
    :param names: the databases to restore; empty for all.
    """

    _log = Logger()

    def __init__(
        self,
        state: StateMachine,
        pipeline: Pipeline,
        catalogue: Catalogue,
        take_if_due: Callable[[], Deferred[None]],
        mode: bytes,
        names: Collection[bytes],
    ) -> None:
        self._state = state
        self._pipeline = pipeline
        self._catalogue = catalogue
        self._take_if_due = take_if_due
        self._mode = mode
        self._names = frozenset(names)
        self._reader = Reader("the backup")
        self._staged: dict[bytes, Database] = {}
        self._in_resolution: list[tuple[Database, bytes]] = []
        self._lifetimes: list[tuple[Database, Op]] = []
        self._left_out = 0
        self._target: Database | None = None
        self._in_admin = False
        self._admin: dict[bytes, Op] | None = None
        self._admin_bytes = 0
        self._count = 0
        self._databases = 0
        self._busy = False
        self._over = False

    # -- pieces ------------------------------------------------------------------------------

    @inlineCallbacks
    def write(self, data: bytes) -> Generator[Deferred[Any], Any, None]:
        """Write the next piece.

        :return: fires with None when it is in the log; fails with CommandError, and then the
            restore must be closed.
        """
        self._begin_step()
        try:
            # Otherwise a large restore would exceed the limit of the log.
            yield self._take_if_due()
            for piece in self._pieces(data):
                if isinstance(piece, Head):
                    self._check_head(piece)
                elif isinstance(piece, DatabaseHead):
                    self._begin_database(piece)
                elif isinstance(piece, list):
                    self._take(piece)
            yield self._logged()
        finally:
            self._busy = False

    def _begin_step(self) -> None:
        if self._busy or self._over:
            raise CommandError(b"the restore is busy: wait for the last answer")
        self._busy = True
        self._pipeline.commit()

    def _pieces(self, data: bytes) -> Generator[Any, None, None]:
        try:
            yield from self._reader.feed(data)
        except CorruptData as error:
            raise CommandError(str(error).encode()) from None

    @inlineCallbacks
    def _logged(self) -> Generator[Deferred[Any], Any, None]:
        pipeline = self._pipeline
        pipeline.commit()
        yield pipeline.journal.when_visible(pipeline.journal.index)

    def _is_wanted(self, name: bytes) -> bool:
        return not self._names or name in self._names

    def _check_head(self, head: Head) -> None:
        names = [database.name for database in head.databases]
        if len(set(names)) != len(names):
            raise CommandError(b"the backup names a database twice")
        missing = sorted(self._names.difference(names))
        if missing:
            raise CommandError(b"the backup has no database " + shorten(missing[0]))
        for database in head.databases:
            if not self._is_wanted(database.name):
                continue
            self._databases += 1
            if database.strategy not in STRATEGIES:
                raise CommandError(b"unknown strategy: " + printable(database.strategy))
            if database.name != ADMIN_NAME and not is_name(database.name):
                raise CommandError(b"invalid database name: " + printable(database.name))
            if self._mode == NEW:
                self._check_free(database.name)

    def _check_free(self, name: bytes) -> None:
        """Refuse to replace an existing database.

        :raise CommandError: it exists.
        """
        catalogue = self._catalogue
        if name == ADMIN_NAME:
            if self._admin_keys():
                raise CommandError(b"database already exists: $admin holds keys")
        elif name in catalogue.by_name:
            raise CommandError(b"database already exists: " + shorten(name))

    def _admin_keys(self) -> list[bytes]:
        """The keys of ``$admin``, without those that only the server writes."""
        catalogue = self._catalogue
        return [
            op[KEY]
            for shard in range(SHARDS)
            for op in catalogue.admin.entries(shard)
            if not is_listing(op, catalogue.by_id) and not op[KEY].startswith(SERVER_PREFIXES)
        ]

    def _begin_database(self, database: DatabaseHead) -> None:
        self._target, self._in_admin = None, False
        if not self._is_wanted(database.name):
            return
        there = self._catalogue.by_name.get(database.name)
        if self._mode == MERGE and there is not None:
            self._target = there
        elif database.name == ADMIN_NAME:
            self._in_admin, self._admin = True, {}
        else:
            name, value = STAGED + database.name, database.strategy + b" "
            op = self._state.decide(CREATE_DATABASE, None, name, value)
            self._target = self._staged[database.name] = self._catalogue.by_id[op[DATABASE]]

    def _take(self, entries: list[Op]) -> None:
        if self._target is not None:
            self._set(self._target, entries)
            self._count += len(entries)
        elif self._in_admin:
            self._keep_admin(entries)
            self._count += len(entries)

    def _set(self, database: Database, entries: list[Op]) -> None:
        pipeline = self._pipeline
        if self._catalogue.by_id.get(database.number) is not database:
            raise CommandError(b"the database was dropped meanwhile")
        merging = database.name in self._catalogue.by_name
        for op in entries:
            key, value, version = op[KEY], op[VALUE], op[VERSION]
            if key == CONNECTIONS_KEY or (database.number == ADMIN_ID and is_local(key)):
                continue
            check_entry(op)
            if key.startswith(SERVER_PREFIXES):
                if key.startswith(LIFETIME_PREFIX):
                    self._lifetimes.append((database, op))
            elif key.startswith(CONFLICT_PREFIX):
                if not merging:
                    self._set_conflict(database, key, value or b"", version)
                elif not (value or b"").startswith(RESOLVED):
                    self._left_out += 1
            elif not merging:
                if version == IN_RESOLUTION:
                    self._in_resolution.append((database, key))
                pipeline.change(database, SET, key, value, version)
            elif key != TOKEN_KEY:
                held = database.find(key)
                if held is not None and held[VALUE] is not None:
                    if held[VERSION] < 0:
                        raise CommandError(b"a conflict is open on the key " + shorten(key))
                    version = max(version, held[VERSION] + 1)
                pipeline.change(database, SET, key, value, max(version, 0))

    def _set_conflict(self, database: Database, key: bytes, value: bytes, version: int) -> None:
        message: bytes | None = value
        if not value.startswith(RESOLVED):
            name = database.name.removeprefix(STAGED)
            message = conflict_in(name, key, value) if database.strategy == b"arbiter" else None
        if message is None:
            self._left_out += 1
        else:
            self._pipeline.change(database, SET, key, message, max(version, 0))

    def _check_conflicts(self) -> None:
        """Make keys and conflicts consistent: each key in resolution has an open conflict, and each
        open conflict a key in resolution.
        """
        change = self._pipeline.change
        for database, key in self._in_resolution:
            if key not in database.conflicts:
                change(database, SET, key, database.value(key), 0)
        for database in self._staged.values():
            for key, pending in tuple(database.conflicts.items()):
                if version_of(database.find(key)) != IN_RESOLUTION:
                    for conflict in tuple(pending):
                        change(database, REMOVE, conflict)
                        self._left_out += 1

    def _keep_admin(self, entries: list[Op]) -> None:
        assert self._admin is not None
        for op in entries:
            if not is_local(op[KEY]):
                check_entry(op)
                self._admin[op[KEY]] = (op[VALUE], max(op[VERSION], 0), *op[2:])
                self._admin_bytes += len(op[KEY]) + len(op[VALUE] or b"")
        if self._admin_bytes > ADMIN_BYTES:
            raise CommandError(b"the keys of $admin are too large together")

    # -- commit ------------------------------------------------------------------------------

    @inlineCallbacks
    def commit(self) -> Generator[Deferred[Any], Any, tuple[int, int]]:
        """Let all databases appear.

        :return: fires with the numbers of databases and entries; fails with CommandError, and then
            no database appears.
        """
        self._begin_step()
        try:
            try:
                self._reader.finish()
            except CorruptData as error:
                raise CommandError(str(error).encode()) from None
            # After their keys: a time that is over would end before its key has come.
            if self._lifetimes:
                yield self._pipeline.streams.work(self._set_lifetimes())
            self._check_conflicts()
            yield self._logged()
            self._commit_all()
            self._over = True
            yield self._logged()
        finally:
            self._busy = False
        self._log.info(
            "restored databases: {databases}, entries: {entries}",
            databases=self._databases,
            entries=self._count,
        )
        if self._left_out:
            self._log.warn(
                "{count} open conflicts of the backup were left out: their keys have the value from"
                " before the conflict",
                count=self._left_out,
            )
        return self._databases, self._count

    def _set_lifetimes(self) -> Generator[None, None, None]:
        for count, (database, op) in enumerate(self._lifetimes, 1):
            self._pipeline.change(database, SET, op[KEY], op[VALUE])
            if count % AT_ONCE == 0:
                yield None

    def _commit_all(self) -> None:
        """Make all databases appear, with one batch.

        :raise CommandError: one cannot; then nothing has changed.
        """
        catalogue = self._catalogue
        for name, database in self._staged.items():
            if not database.value(TOKEN_KEY):
                raise CommandError(b"no token for the database " + shorten(name))
            if self._mode != FORCE:
                self._check_free(name)
        for name, database in self._staged.items():
            there = catalogue.by_name.get(name)
            old = b"" if there is None else b"%d" % there.number
            self._state.decide(NAME_DATABASE, database.number, name, old)
        if self._admin is not None:
            for key in self._admin_keys():
                if key not in self._admin:
                    self._pipeline.change(catalogue.admin, REMOVE, key)
            for key, op in self._admin.items():
                self._pipeline.change(catalogue.admin, SET, key, op[VALUE], op[VERSION])

    def close(self) -> None:
        """Drop the staged databases, unless they were committed."""
        if self._over:
            return
        self._over = True
        self._state.drop_staged(list(self._staged.values()))
