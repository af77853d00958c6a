"""Applies log entries on a running node.

Besides the data, it updates what depends on them: it notifies watchers, closes sessions that have
lost their rights, and has the snapshots of dropped databases removed. This is the same for entries
that this node creates and for entries replicated from the primary. Recovery calls
:meth:`nuntwist.model.catalogue.Catalogue.apply` instead, because there are no sessions yet.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from twisted.logger import Logger

from nuntwist.base.log_entry import (
    ADMIN_ID,
    BEGIN_EPOCH,
    CHECK_STATE,
    CREATE_DATABASE,
    DROP_DATABASE,
    IN_RESOLUTION,
    NAME_DATABASE,
    PUBLISH,
    REMOVE,
    SET,
    LogEntry,
)
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.lifecycle import SessionManager
from nuntwist.core.watches.send_changes import ChangeSender
from nuntwist.errors import CommandError
from nuntwist.model.catalogue import STAGED, Catalogue
from nuntwist.model.database import LIFETIME_PREFIX, StoredDatabase
from nuntwist.model.lifetimes import StoredLifetime
from nuntwist.model.versions import version_of


@dataclass(eq=False)
class EntryListeners:
    """The node's internal listeners for applied log entries.

    Listeners are called in the order in which they were added. Only the records of lifetimes and of
    files have several listeners. These only set timers and update their own tables, so their order
    does not matter.

    :ivar of_keys: pairs of a key prefix, which begins with ``$``, and a listener. The listener is
        called with the database and the log entry for each change of a key with that prefix.
    :ivar of_drops: are called with the id of a database that was dropped or replaced.
    :ivar of_epochs: are called when another node has begun an epoch as the primary.
    :ivar of_checks: are called with the log index of a CHECK_STATE entry (a consistency check), at
        the moment when the state includes exactly the entries up to that log index.
    """

    of_keys: list[tuple[bytes, Callable[[StoredDatabase, LogEntry], None]]] = field(
        default_factory=list
    )
    of_drops: list[Callable[[int], None]] = field(default_factory=list)
    of_epochs: list[Callable[[], None]] = field(default_factory=list)
    of_checks: list[Callable[[int], None]] = field(default_factory=list)


@dataclass(eq=False)
class StateMachine:
    """Changes the databases of a running node."""

    _catalogue: Catalogue
    _journal: Journal
    _node_state: NodeState
    _scheduler: Scheduler
    _batches: Batches
    _changes: ChangeSender
    _session_manager: SessionManager
    entry_listeners: EntryListeners = field(default_factory=EntryListeners)

    _logger = Logger()

    def change(
        self,
        database: StoredDatabase,
        kind: int,
        key: bytes,
        value: bytes | None = None,
        version: int = 0,
    ) -> LogEntry:
        """Add a log entry for one key to the current batch, and apply it. Nothing is validated
        here: the writes of clients are checked by :mod:`nuntwist.core.operations.writes.writer`.

        :param kind: SET or REMOVE.
        :raise CommandError: if writes are refused.
        """
        try:
            entry = self._journal.add(kind, database.number, key, value, version)
            self._store(database, entry)
        except Exception as error:
            self._journal.interrupted(error)
            raise
        return entry

    def set_coalesced(
        self, database: StoredDatabase, key: bytes, value: bytes, version: int = 0
    ) -> None:
        """Set an internal key, and log only the last value that it gets in the current batch.

        That value gets the log index of the first one, so it can precede changes that it describes.
        This is safe, because a batch is recovered and replicated as a whole or not at all. It is
        not suitable for the keys of clients, whose versions must differ for each value.

        :raise CommandError: if a new entry is needed, and writes are refused.
        """
        old = database.find(key)
        if old is not None:
            # The database keeps the first copy of a key, so a second one would waste memory.
            key = old.key
        try:
            entry = None
            if old is not None and old.kind == SET:
                entry = self._journal.amend(old, value)
            entry = entry or self._journal.add(SET, database.number, key, value, version)
            self._store(database, entry)
        except Exception as error:
            self._journal.interrupted(error)
            raise

    def publish(self, database: StoredDatabase, key: bytes, message: bytes, after: int) -> None:
        """Send a message to the watchers of a key on all nodes, once clients may see the log entry
        at the index ``after``.

        The log only carries the message to other processes, so it is bypassed if there are none. In
        the log, the message waits for all earlier entries.

        :param message: an encoded :class:`nuntwist.core.protocol.calls.requests.Published`.
        :raise CommandError: if the log is needed, and writes are refused.
        """
        if self._journal.log.is_followed:
            self.decide(PUBLISH, database.number, key, message)
        else:
            self._changes.notifications.publish(database, key, message, after)

    def set_lifetime(
        self, database: StoredDatabase, changed: LogEntry, expires: int, owner: bytes
    ) -> None:
        """Store the expiry time and the ephemeral owner of the key that ``changed`` has just
        written, or clear them if there are none. :class:`StoredLifetime` explains the arguments."""
        key = changed.key
        if changed.value is not None and (expires or owner):
            lifetime = StoredLifetime(changed.version, expires, owner)
            self.change(database, SET, LIFETIME_PREFIX + key, lifetime.encode())
        elif key in database.lifetimes.by_key:
            self.change(database, REMOVE, LIFETIME_PREFIX + key)

    def _store(self, database: StoredDatabase, entry: LogEntry) -> None:
        old = database.store(entry)
        key = entry.key
        if entry.value is None:
            self._journal.purge_when_visible(database, entry)
        if key[:1] == b"$":
            for prefix, listener in self.entry_listeners.of_keys:
                if key.startswith(prefix):
                    listener(database, entry)
        # Do not notify watchers when a key enters conflict resolution, because only its version
        # changes then, and not its value.
        if entry.version != IN_RESOLUTION or version_of(old) == IN_RESOLUTION:
            self._batches.notify(database, entry)

    def decide(
        self, kind: int, database: int | None, name: bytes, value: bytes | None = None
    ) -> LogEntry:
        """Add a log entry that changes no key, such as the creation of a database or a published
        message, to the current batch, and apply it.

        :param database: the id of the database; None for a new one.
        :raise CommandError: writes are refused.
        """
        try:
            entry = self._journal.add(kind, database, name, value)
            self.apply(entry)
            self._scheduler.open_turn()
        except Exception as error:
            self._journal.interrupted(error)
            raise
        return entry

    def apply(self, entry: LogEntry) -> None:
        """Apply a log entry, and notify the sessions concerned."""
        kind = entry.kind
        catalogue = self._catalogue
        if kind == CREATE_DATABASE:
            catalogue.create(entry)
            self._notify_listed(entry)
        elif kind == DROP_DATABASE:
            self._remove(catalogue.drop(entry), replaced=False)
            self._notify_listed(entry)
        elif kind == NAME_DATABASE:
            gone = catalogue.name_staged(entry)
            if (restored := catalogue.by_id.get(entry.database_id)) is not None:
                restored.sort_by_age()
            self._remove(gone, replaced=True)
            self._notify_listed(entry)
        elif kind == CHECK_STATE:
            for listener in self.entry_listeners.of_checks:
                listener(entry.index)
        elif kind == BEGIN_EPOCH:
            is_barrier = bool(entry.key)
            if not is_barrier:
                for on_epoch in self.entry_listeners.of_epochs:
                    on_epoch()
        else:
            database = catalogue.by_id.get(entry.database_id)
            if database is not None and kind == PUBLISH:
                self._changes.notifications.publish(database, entry.key, entry.value or b"")
            elif database is not None:
                self._store(database, entry)

    def drop_staged(self, databases: Sequence[StoredDatabase]) -> None:
        """Drop the databases of an unfinished restore. If this node refuses writes now, the next
        primary drops them."""
        for database in databases:
            if self._catalogue.by_id.get(database.number) is database:
                try:
                    self.decide(DROP_DATABASE, database.number, database.name)
                except CommandError:
                    return
                self._logger.info("dropped a database of an unfinished restore")

    def end_json_watches(self) -> None:
        """End the watches of the JSON dialect, because this node is cut off from the primary.

        A session that may own ephemeral keys (one with a name) is notified even without watches,
        because those keys are removed while its node is cut off. So is one that awaits a right. A
        paused session is left alone.
        """
        self._batches.commit()
        for database in tuple(self._catalogue.by_id.values()):
            for session in tuple(database.sessions):
                is_paused = self._node_state.clients_paused and session.identity.can_pause
                if is_paused or not session.speaks_json:
                    continue
                if session.output.held:
                    # The session's output waits for a commit that may never come, and a
                    # notification would queue behind that output. So close the connection instead.
                    session.abort("no primary")
                elif session.watches.size or session.identity.name:
                    self._batches.cut_off(session)

    def _remove(self, gone: StoredDatabase | None, replaced: bool) -> None:
        """Release the sessions and the memory of a database that was dropped or replaced."""
        if gone is not None:
            self._session_manager.database_gone(gone, replaced)
            self._scheduler.work(gone.free())
            for listener in self.entry_listeners.of_drops:
                listener(gone.number)

    def _notify_listed(self, log_entry: LogEntry) -> None:
        """Notify the watchers of the key in ``$admin`` that lists a created or dropped database."""
        name = log_entry.key
        admin = self._catalogue.admin
        if name.startswith(STAGED):
            return
        entry = admin.find(name)
        if entry is None:
            gone = LogEntry(None, -1, log_entry.index, 0, DROP_DATABASE, ADMIN_ID, name)
            self._batches.notify(admin, gone)
        elif entry.value is not None:
            self._batches.notify(admin, entry)
