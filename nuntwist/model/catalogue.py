"""All databases of a node, by name and by id.

``apply`` applies one log entry. It is deterministic and cannot fail, because all checks were made
before the entry was logged. Recovery replays the log through it; a running node calls the
individual methods, such as ``create`` and ``drop``.

A database that is being restored is *staged*: it has an id and a name that no client can type, and
it appears in no listing. A NAME_DATABASE entry gives it its real name, and drops the database that
had that name.

The database ``$admin`` is the catalogue as clients see it: it has a key with the value ``{}`` for
each database, itself included. These keys are not logged, but derived from the entries that create
and drop databases.
"""

from nuntwist.base.limits import UNLIMITED, DatabaseUsage, Memory, Quota
from nuntwist.base.log_entry import (
    ADMIN_ID,
    CREATE_DATABASE,
    DROP_DATABASE,
    NAME_DATABASE,
    REMOVE,
    SET,
    LogEntry,
)
from nuntwist.model.database import TOKEN_KEY, StoredDatabase, local_entry

ADMIN_NAME = b"$admin"
NAMED = b"{}"
STAGED = b"$restoring "
"""The name prefix of a database that is still being restored (a *staged* database). It contains a
space, so no client can use such a name."""
STRATEGIES = (b"none", b"newer", b"arbiter")


class Catalogue:
    """The databases of a node; ``$admin`` always exists.

    :param quota: the quota of each database except ``$admin``.
    :param memory_limit: the limit of ``memory``, in bytes; 0 for unlimited.
    :ivar memory: the estimated memory of all databases, staged ones included.
    :ivar by_name: the databases by name, as requests refer to them.
    :ivar by_id: the databases by id, as log entries refer to them. A database that is dropped and
        created again gets a new id.
    """

    def __init__(self, quota: Quota = UNLIMITED, memory_limit: int = 0) -> None:
        self.quota = quota
        self.admin = StoredDatabase(ADMIN_ID, ADMIN_NAME, b"newer")
        self.memory = Memory(memory_limit)
        self.admin.usage.move_to(self.memory)
        self.by_name: dict[bytes, StoredDatabase] = {ADMIN_NAME: self.admin}
        self.by_id: dict[int, StoredDatabase] = {ADMIN_ID: self.admin}
        # The token of $admin is the configured password, which is not stored. This placeholder
        # exists only so that key listings show the token's key; its value reads as <hidden>.
        self.admin.store(local_entry(self.admin, TOKEN_KEY, b"", 0))
        self._list(ADMIN_NAME, 0, 0)

    def apply(self, entry: LogEntry) -> None:
        """Apply a log entry while no client uses the databases, as during recovery."""
        kind = entry.kind
        if kind == CREATE_DATABASE:
            self.create(entry).key_index.discard()
        elif kind == DROP_DATABASE:
            self.drop(entry)
        elif kind == NAME_DATABASE:
            self.name_staged(entry)
        elif kind in (SET, REMOVE):
            database = self.by_id.get(entry.database_id)
            if database is not None:
                database.store(entry)
                if entry.value is None:
                    database.purge(entry)

    def create(self, entry: LogEntry) -> StoredDatabase:
        """Apply a CREATE_DATABASE entry, which also holds the database's token."""
        strategy, _, token = (entry.value or b"none ").partition(b" ")
        database = self.restore(entry.database_id, entry.key, strategy)
        index = entry.index
        stamp = entry.stamp
        database.store(LogEntry(token, 0, index, stamp, SET, database.number, TOKEN_KEY))
        if not entry.key.startswith(STAGED):
            self._list(entry.key, index, stamp)
        return database

    def restore(self, number: int, name: bytes, strategy: bytes) -> StoredDatabase:
        """Create an empty database, such as the one that the header of a snapshot describes."""
        database = StoredDatabase(number, name, strategy, usage=DatabaseUsage(self.quota))
        self.by_id[number] = database
        database.usage.move_to(self.memory)
        if not name.startswith(STAGED):
            self.by_name[name] = database
        return database

    def drop(self, entry: LogEntry) -> StoredDatabase | None:
        """Apply a DROP_DATABASE entry, and return the dropped database."""
        return self._remove(entry.database_id, entry.key)

    def _remove(self, number: int, name: bytes) -> StoredDatabase | None:
        database = self.by_id.pop(number, None)
        if database is not None:
            database.usage.move_to(Memory())
        if database is not None and self.by_name.get(name) is database:
            del self.by_name[name]
        if self.is_listed(number, name):
            self.admin.forget(name)
        return database

    def name_staged(self, entry: LogEntry) -> StoredDatabase | None:
        """Apply a NAME_DATABASE entry, which gives a newly restored database its real name.

        :return: the database that had the name, which is dropped.
        """
        name = entry.key
        before = self._remove(int(entry.value), name) if entry.value else None
        database = self.by_id.get(entry.database_id)
        if database is not None:
            database.name = name
            database.last_index = max(database.last_index, entry.index)
            self.by_name[name] = database
            self._list(name, database.number, entry.stamp)
            for view in self.admin.scans:
                view.exclude(name)
        return before

    def count_held_jobs(self) -> int:
        """Return how many stored jobs wait for the admin after a restore or a copy."""
        return sum(database.count_held_jobs() for database in self.by_name.values())

    def staged(self) -> list[StoredDatabase]:
        """Return the databases that are being restored, and do not have their real names yet."""
        return [d for d in self.by_id.values() if d.name.startswith(STAGED)]

    def is_listed(self, number: int, name: bytes) -> bool:
        """Whether ``$admin`` has a key that lists the database ``name`` with the id ``number``. The
        log index of such a key equals the id of its database."""
        entry = self.admin.find(name)
        return entry is not None and entry.index == number

    def loaded(self) -> None:
        """Rebuild ``by_name`` after loading snapshots and replaying the log. A snapshot can
        be newer than the replayed entries, so two databases may claim one name; the higher id
        wins."""
        named = [d for _, d in sorted(self.by_id.items()) if not d.name.startswith(STAGED)]
        self.by_name = {database.name: database for database in named}
        for name, database in self.by_name.items():
            if not self.is_listed(database.number, name):
                self._list(name, database.number, 0)
        for database in self.by_id.values():
            database.sort_by_age()
        self.recount_memory()

    def recount_memory(self) -> None:
        """Recompute ``memory`` after databases or their contents were replaced."""
        self.memory = Memory(self.memory.limit)
        for database in self.by_id.values():
            database.usage.move_to(self.memory)

    def _list(self, name: bytes, index: int, stamp: int) -> None:
        self.admin.store(LogEntry(NAMED, 0, index, stamp, SET, ADMIN_ID, name))
