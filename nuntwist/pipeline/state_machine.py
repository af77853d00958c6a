"""Applies an operation on a running node.

Beside the data, it changes what depends on them: watchers are notified, sessions that lost their
rights are ended, snapshots of dropped databases are removed. This is the same for an operation that
this node decides and for one of the primary that it follows. Recovery calls
:meth:`nuntwist.database.catalogue.Catalogue.apply` instead, because there are no sessions yet.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from twisted.logger import Logger

from nuntwist.base.log_entry import (
    ADMIN_ID,
    BEGIN_EPOCH,
    CHECK_STATE,
    CREATE_DATABASE,
    DATABASE,
    DROP_DATABASE,
    IN_RESOLUTION,
    INDEX,
    KEY,
    KIND,
    NAME_DATABASE,
    PUBLISH,
    REMOVE,
    SET,
    VALUE,
    VERSION,
    LogEntry,
)
from nuntwist.commit.journal import Journal
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.catalogue import STAGED, Catalogue
from nuntwist.database.database import LIFETIME_PREFIX, Database
from nuntwist.database.lifetimes import Lifetime
from nuntwist.database.versions import version_of
from nuntwist.errors import CommandError
from nuntwist.pipeline.batches import Batches
from nuntwist.sessions.lifecycle import Connections
from nuntwist.sessions.subscriptions import Subscriptions
from nuntwist.watches.send_changes import ChangeSender


@dataclass(eq=False)
class Feed:
    """Those who act on applied operations, beside the watchers.

    :ivar of_keys: pairs of a prefix that begins with ``$``, and a listener that is called with the
        database and the operation for each key that has it.
    :ivar of_drops: are called with the id of a database that was dropped or replaced.
    :ivar of_checks: are called with the index of an operation CHECK_STATE, when the state has all
        operations up to it and none after it.
    """

    of_keys: list[tuple[bytes, Callable[[Database, LogEntry], None]]] = field(default_factory=list)
    of_drops: list[Callable[[int], None]] = field(default_factory=list)
    of_checks: list[Callable[[int], None]] = field(default_factory=list)


@dataclass(eq=False)
class StateMachine:
    """Changes the databases of a running node."""

    _catalogue: Catalogue
    _journal: Journal
    _scheduler: Scheduler
    _batches: Batches
    _changes: ChangeSender
    _subscriptions: Subscriptions
    _connections: Connections
    feed: Feed = field(default_factory=Feed)

    _logger = Logger()

    def change(
        self,
        database: Database,
        kind: int,
        key: bytes,
        value: bytes | None = None,
        version: int = 0,
    ) -> LogEntry:
        """Add an operation on one key to the current batch, and apply it. It checks nothing: the
        writes of clients come through :mod:`nuntwist.operations.writes.writer`.

        :param kind: SET or REMOVE.
        :raise CommandError: if writes are refused.
        """
        entry = self._journal.add(kind, database.number, key, value, version)
        self._store(database, entry)
        return entry

    def set_lifetime(
        self, database: Database, changed: LogEntry, expires: int, owner: bytes
    ) -> None:
        """Record when an entry ends that was just written; the arguments are those of Lifetime."""
        key = changed[KEY]
        if changed[VALUE] is not None and (expires or owner):
            lifetime = Lifetime(changed[VERSION], expires, owner)
            self.change(database, SET, LIFETIME_PREFIX + key, lifetime.encode())
        elif key in database.lifetimes.by_key:
            self.change(database, REMOVE, LIFETIME_PREFIX + key)

    def _store(self, database: Database, entry: LogEntry) -> None:
        old, key = database.store(entry), entry[KEY]
        if entry[VALUE] is None:
            self._journal.purge_when_visible(database, entry)
        if key[:1] == b"$":
            for prefix, listener in self.feed.of_keys:
                if key.startswith(prefix):
                    listener(database, entry)
        # A key that comes into conflict keeps its value until the conflict is decided.
        if entry[VERSION] != IN_RESOLUTION or version_of(old) == IN_RESOLUTION:
            self._batches.notify(database, entry)

    def decide(
        self, kind: int, database: int | None, name: bytes, value: bytes | None = None
    ) -> LogEntry:
        """Decide an operation that changes no key, such as the creation of a database or a
        message: add it to the current batch, and apply it.

        :param database: its id; None for a new one.
        :raise CommandError: writes are refused.
        """
        entry = self._journal.add(kind, database, name, value)
        self.apply(entry)
        self._scheduler.open_turn()
        return entry

    def apply(self, entry: LogEntry) -> None:
        """Apply an operation, and notify the sessions concerned."""
        kind, catalogue = entry[KIND], self._catalogue
        if kind == CREATE_DATABASE:
            catalogue.create(entry)
            self._notify_listed(entry)
        elif kind == DROP_DATABASE:
            self._remove(catalogue.drop(entry), replaced=False)
            self._notify_listed(entry)
        elif kind == NAME_DATABASE:
            gone = catalogue.name_staged(entry)
            restored = catalogue.by_id.get(entry[DATABASE])
            if restored is not None:
                restored.sort_by_age()
            self._remove(gone, replaced=True)
            self._notify_listed(entry)
        elif kind == CHECK_STATE:
            for listener in self.feed.of_checks:
                listener(entry[INDEX])
        elif kind != BEGIN_EPOCH:
            database = catalogue.by_id.get(entry[DATABASE])
            if database is not None and kind == PUBLISH:
                self._changes.notifications.publish(database, entry)
            elif database is not None:
                self._store(database, entry)

    def drop_staged(self, databases: Sequence[Database]) -> None:
        """Drop the databases of an unfinished restore. If writes are refused now, the next primary
        does it."""
        for database in databases:
            if self._catalogue.by_id.get(database.number) is database:
                try:
                    self.decide(DROP_DATABASE, database.number, database.name)
                except CommandError:
                    return
                self._logger.info("dropped a database of an unfinished restore")

    def end_json_watches(self) -> None:
        """Tell the sessions of the JSON dialect that this node gets no more changes.

        A named session without watches is told too, because its ephemeral keys end while its node
        is cut off.
        """
        self._batches.commit()
        for database in tuple(self._catalogue.by_id.values()):
            for session in tuple(database.selected):
                if not session.speaks_json:
                    continue
                if session.held:
                    # Its output waits for a commit that may never come, and so would the message.
                    session.revoked = True
                    session.connection.abort("no primary")
                elif session.watch_count or session.name:
                    self._batches.cut_off(session)

    def _remove(self, gone: Database | None, replaced: bool) -> None:
        """Release what belongs to a database that was dropped, or whose name another one has."""
        if gone is not None:
            self._connections.database_gone(gone, replaced)
            self._scheduler.work(gone.free())
            for listener in self.feed.of_drops:
                listener(gone.number)

    def _notify_listed(self, log_entry: LogEntry) -> None:
        """Notify the watchers of a database's key in ``$admin``."""
        name, admin = log_entry[KEY], self._catalogue.admin
        if name.startswith(STAGED):
            return
        entry = admin.find(name)
        if entry is None:
            gone: LogEntry = (None, -1, log_entry[INDEX], 0, DROP_DATABASE, ADMIN_ID, name)
            self._batches.notify(admin, gone)
        elif entry[VALUE] is not None:
            self._batches.notify(admin, entry)
