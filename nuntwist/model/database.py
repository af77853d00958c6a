"""One database: its keys, and the sessions that watch or have selected it.

Keys are hashed into 64 dictionaries (*shards*), because resizing one dictionary of a million keys
blocks the reactor for 100 ms, while resizing a shard takes less than 3 ms. Each key maps to the
immutable log entry that last set it (:mod:`nuntwist.base.log_entry`). A removed key keeps its
REMOVE entry as a tombstone until the removal is visible to clients, so that a read of the key
knows which log index to wait for.

``store`` applies any log entry for a key. The fast paths inline the same steps for keys that do not
begin with ``$``.
"""

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from nuntwist.base.heap import permanent_dicts
from nuntwist.base.limits import INTERNAL_KEY_MEMORY, DatabaseUsage
from nuntwist.base.log_entry import ADMIN_ID, SET, LogEntry
from nuntwist.model.expired_responses import EXPIRED_PREFIX, ExpiredResponses
from nuntwist.model.file_records import FILE_PREFIX, StoredFiles, named_file
from nuntwist.model.jobs import NO_HOLD, JobHold, StoredJobs
from nuntwist.model.key_index import KeyIndex
from nuntwist.model.lifetimes import Lifetimes
from nuntwist.model.link_state import DIAL_PREFIX, LINK_PREFIX, LinkState
from nuntwist.model.prefixes import PrefixLengths

SHARDS = 64
MASK = SHARDS - 1

TOKEN_KEY = b"$$token"
USER_PREFIX = b"$$user_"
PERMISSION_PREFIX = b"$$permission_$"
SIGNED_OUT_PREFIX = b"$$signed_out_"
"""Writing the key that consists of this prefix and a user name closes that user's sessions on all
nodes. Writing the prefix alone closes the sessions that use the database's own token."""
SIGNING_KEYS = b"$$signing_keys"
"""The database key that stores the cryptographic keys for verifying signed tokens. Its value is a
JWK set, which is encrypted if it contains a secret."""
ANONYMOUS_KEY = b"$$anonymous_key"
"""The database key that stores the secret for signing the tokens of anonymous users. It exists only
after the database's token has changed; see :mod:`nuntwist.model.access.tokens.user_ids`."""
CONNECTIONS_KEY = b"$connections"
CONFLICT_PREFIX = b"$conflicts_"
RESOLVED = b"resolved "
ALL_USERS = b"all"
SIGNED = b"jwt"
"""A reserved user name that stands for all sessions with a signed token."""
RESERVED_NAMES = frozenset((ALL_USERS, SIGNED))
"""Names that no user can have."""
RESPONSES_PREFIX = b"$$session_"
"""Prefix of the saved responses for retried writes (:mod:`nuntwist.core.pipeline.idempotency`)."""
RESTORED = RESPONSES_PREFIX + b"restored"
"""The key that records the log index of the last restore, before which writes have no saved
responses. An empty value stands for the log index of the key itself."""
LIFETIME_PREFIX = b"$$lifetime_"
"""Prefix of the records of a key's expiry and owner (:mod:`nuntwist.model.lifetimes`)."""
MEMBERS_KEY = b"$$members"
"""The key in ``$admin`` that lists the members of the replica set."""
RULES_KEY = b"$$rules"
"""The rules of a database, as a JSON string; see :mod:`nuntwist.model.access.rules.parser`."""
HAD_RULES_KEY = b"$$had_rules"
"""This key is set when the access rules are removed. While it exists, signed tokens that were
issued to visitors under the rules are refused. Otherwise such a token would get the rights of a
classic user (one with a permission list) of the same name."""
RECOUNT_KEY = b"$$recount"
"""This key exists while the fields that count other keys (``counts`` in the rules) are being
recomputed, so that a new primary knows to restart that job."""
JOB_PREFIX = b"$$job_"
"""Prefix of the stored jobs of an application (:mod:`nuntwist.features.jobs.records`)."""
JOBS_HELD_KEY = b"$$jobs_held"
"""Says which jobs do not run until the admin releases them, because they may already have run since
a backup or a copy was made (:class:`nuntwist.model.jobs.JobHold`)."""
SERVER_PREFIXES = (
    RESPONSES_PREFIX,
    MEMBERS_KEY,
    LIFETIME_PREFIX,
    RECOUNT_KEY,
    LINK_PREFIX,
    JOB_PREFIX,
    JOBS_HELD_KEY,
    FILE_PREFIX,
)
"""Prefixes of internal keys. Only the server writes them, and they have no meaning in another
replica set."""
_OF_ACCESS = (TOKEN_KEY, USER_PREFIX, SIGNING_KEYS, ANONYMOUS_KEY, RULES_KEY, HAD_RULES_KEY)

TOMBSTONE_VERSION = -1
"""The version of a REMOVE entry. It is -1 so that a recreated key starts at version 0."""


type Session = Any
"""Stands for :class:`nuntwist.core.sessions.session.Session`; importing that class would be a
cycle."""


class OpenView(Protocol):
    """A point-in-time view of a database, which must be notified before the database changes."""

    def before_replace(self, shard_number: int, old: LogEntry | None) -> None:
        """Called before an entry is replaced."""

    def before_clear(self, shard_number: int) -> None:
        """Called before a shard is emptied."""

    def exclude(self, key: bytes) -> None:
        """Called when a key was just set with an old log index. The view must leave the key out,
        although its log index suggests that it existed when the view was opened."""

    def move(self, database: StoredDatabase) -> None:
        """Called when the contents have moved to another ``StoredDatabase`` object."""


@dataclass(slots=True)
class SnapshotSize:
    """The size of a snapshot (:mod:`nuntwist.storage.snapshots.contents`).

    :ivar delta_bytes: the accumulated size of its incremental snapshots (deltas), which decides
        when a new full snapshot (base) is written.
    :ivar is_sorted: whether its base is sorted by key.
    """

    base_entries: int = 0
    base_bytes: int = 0
    delta_bytes: int = 0
    is_sorted: bool = True


def user_of_responses(key: bytes) -> bytes:
    """Return the visitor in a key ``$$session_USER/NAME``; empty for other clients' sessions."""
    return key[len(RESPONSES_PREFIX) :].rpartition(b"/")[0]


def is_secret(key: bytes) -> bool:
    """Whether a key's value must never be shown: token hashes, signing keys and link tokens."""
    if key in (TOKEN_KEY, SIGNING_KEYS, ANONYMOUS_KEY):
        return True
    return key.startswith((USER_PREFIX, DIAL_PREFIX))


@dataclass(eq=False, repr=False, slots=True)
class StoredDatabase:
    """The state of one database.

    :param number: its id in the log.
    :param strategy: how classic version conflicts are settled: ``none``, ``newer`` or ``arbiter``.

    :ivar key_index: its keys in sorted order, for range scans.
    :ivar watchers: the watching sessions by key, grouped so that each group is sent the same bytes.
    :ivar pattern_lengths: the lengths of the watched patterns (``x*``), without the ``*``.
    :ivar sessions: the sessions that have selected this database, oldest first.
    :ivar permissions: the permission lists, by user name.
    :ivar rules: None if the database has no rules. Otherwise the stored text, until
        :func:`nuntwist.model.access.rules.parser.rules_of` replaces it with the parsed rules.
    :ivar conflicts: for each key with open conflicts, its conflict keys, oldest first.
    :ivar resolved: the conflict keys that have been resolved but not yet removed, oldest first.
    :ivar arbiters: the sessions on this node that have offered to decide version conflicts.
    :ivar lifetimes: the TTLs and owners of its expiring and ephemeral keys.
    :ivar jobs: the entries of its stored jobs, by key.
    :ivar files: the records of its uploaded files.
    :ivar links: its replication state with other sites; None if it is not linked.
    :ivar response_sizes: the size of each key that saves responses for retried writes
        (``RESPONSES_PREFIX``), least recently written first. It is an OrderedDict because a plain
        dict is slow to find its first key after many removals.
    :ivar response_bytes: the sum of the sizes in ``response_sizes``.
    :ivar visitor_response_keys: each visitor's keys in ``response_sizes``, in the same order.
    :ivar expired_responses: for sessions whose saved responses have expired, which of their writes
        have already run.
    :ivar usage: its size, for the quota and the memory limit.
    :ivar scans: the point-in-time views being read, which are notified before an entry changes.
    :ivar last_index: the log index of the last change to this database.
    :ivar access_index: the log index of the last change to its credentials, permissions or rules.
    :ivar saved_index: the log index of its last snapshot; -1 before the first.
    :ivar is_unloaded: whether its data is only on the disk, during an offline restore.
    :ivar saved_stamp: the time of that snapshot; 0 if unknown.
    :ivar removed_stamp: the timestamp of the latest known removal of a key. Saved responses do not
        count, because their expiry must not make a replayed write conflict.
    :ivar selected_at: the wall time in seconds when a session last selected it; 0 if none has since
        the node started.
    :ivar saved_size: the size of its last snapshot.
    """

    number: int
    name: bytes
    strategy: bytes
    shards: list[dict[bytes, LogEntry]] = field(default_factory=lambda: permanent_dicts(SHARDS))
    watchers: dict[bytes, dict[Any, dict[Session, None]]] = field(default_factory=dict)
    pattern_lengths: PrefixLengths = field(default_factory=PrefixLengths)
    sessions: dict[Session, None] = field(default_factory=dict)
    permissions: dict[bytes, bytes] = field(default_factory=dict)
    rules: Any = None
    conflicts: dict[bytes, list[bytes]] = field(default_factory=dict)
    resolved: dict[bytes, None] = field(default_factory=dict)
    arbiters: dict[Session, None] = field(default_factory=dict)
    lifetimes: Lifetimes = field(default_factory=Lifetimes)
    jobs: StoredJobs = field(default_factory=StoredJobs)
    files: StoredFiles = field(default_factory=StoredFiles)
    links: LinkState | None = None
    response_sizes: OrderedDict[bytes, int] = field(default_factory=OrderedDict)
    response_bytes: int = 0
    visitor_response_keys: dict[bytes, list[bytes]] = field(default_factory=dict)
    expired_responses: ExpiredResponses = field(default_factory=ExpiredResponses)
    scans: list[OpenView] = field(default_factory=list)
    usage: DatabaseUsage = field(default_factory=DatabaseUsage)
    last_index: int = 0
    access_index: int = 0
    saved_index: int = -1
    saved_stamp: int = 0
    is_unloaded: bool = False
    removed_stamp: int = 0
    selected_at: float = 0.0
    saved_size: SnapshotSize = field(default_factory=SnapshotSize)
    key_index: KeyIndex = field(init=False)

    def __post_init__(self) -> None:
        self.key_index = KeyIndex(self.shards, SERVER_PREFIXES)

    def find(self, key: bytes) -> LogEntry | None:
        """The entry or tombstone of a key; None if there is none."""
        return self.shards[hash(key) & MASK].get(key)

    def find_all(self, keys: Sequence[bytes]) -> list[LogEntry | None]:
        """The result of :meth:`find` for each key, without the cost of a call for each."""
        shards = self.shards
        return [shards[hash(key) & MASK].get(key) for key in keys]

    def is_overdue(self, key: bytes, now: float) -> bool:
        """Whether a key has expired but the primary has not removed it yet.

        A key with concurrent values from linked sites is never overdue, because another of those
        values may replace the one that expires.

        :param now: wall time in seconds since 1970.
        """
        lifetime = self.lifetimes.of(self.find(key)) if key in self.lifetimes.by_key else None
        if lifetime is None or not 0 < lifetime.expires <= now * 1000.0:
            return False
        return self.links is None or key not in self.links.conflicts

    def value(self, key: bytes) -> bytes | None:
        """The value of a key; None if it has none."""
        entry = self.find(key)
        return None if entry is None else entry.value

    def file_of(self, key: bytes) -> str | None:
        """Return the id of the file that a key has; None if it has none."""
        file_id = named_file(self.value(key) or b"")
        record = self.files.records.get(file_id)
        if record is None or record.expires or record.key.encode() != key:
            return None
        return file_id

    def key_with_file(self, file_id: str) -> bytes | None:
        """Return the key that has a file; None if no key has it."""
        if (record := self.files.records.get(file_id)) is None:
            return None
        key = record.key.encode()
        return key if self.file_of(key) == file_id else None

    def store(self, entry: LogEntry) -> LogEntry | None:
        """Apply a SET or REMOVE log entry.

        :return: the entry or tombstone that the key had before.
        """
        key = entry.key
        shard_number = hash(key) & MASK
        shard = self.shards[shard_number]
        old = shard.get(key)
        for scan in self.scans:
            scan.before_replace(shard_number, old)
        shard[key] = entry
        self.key_index.on_change(key, old, entry)
        is_special = key[:1] == b"$"
        self.usage.note(old, entry, is_special and key.startswith(SERVER_PREFIXES))
        if entry.index > self.last_index:
            self.last_index = entry.index
        if is_special:
            self._index_special(key, old, entry)
        return old

    def before_replace(self, key: bytes, old: LogEntry | None) -> None:
        """Notify the open point-in-time views that an entry is about to be replaced. Fast paths
        that bypass :meth:`store` must call this."""
        for scan in self.scans:
            scan.before_replace(hash(key) & MASK, old)

    def load(self, entries: Sequence[LogEntry]) -> None:
        """Add entries of a snapshot or a full sync to a database that no client uses yet."""
        shards = self.shards
        self.key_index.discard()
        ordinary = []
        for entry in entries:
            key = entry.key
            if key[:1] == b"$":
                self.store(entry)
            else:
                shards[hash(key) & MASK][key] = entry
                ordinary.append(entry)
        self.usage.add(ordinary)

    def purge(self, tombstone: LogEntry) -> None:
        """Remove a tombstone, unless the key was set again."""
        shard = self.shards[hash(tombstone.key) & MASK]
        if shard.get(tombstone.key) is tombstone:
            del shard[tombstone.key]
            if not tombstone.key.startswith(RESPONSES_PREFIX):
                self.removed_stamp = max(self.removed_stamp, tombstone.stamp)

    def forget(self, key: bytes) -> None:
        """Remove a key without a REMOVE log entry, and so without a tombstone."""
        shard_number = hash(key) & MASK
        old = self.shards[shard_number].get(key)
        for scan in self.scans:
            scan.before_replace(shard_number, old)
        self.shards[shard_number].pop(key, None)
        self.key_index.on_change(key, old, None)
        self.usage.note(old, None, key.startswith(SERVER_PREFIXES))

    def entries(self, shard_number: int) -> list[LogEntry]:
        """Return the entries of one shard that belong in a snapshot. That excludes tombstones, and
        entries that were never logged (log index 0), such as the node's own count of
        connections."""
        return [
            entry
            for entry in self.shards[shard_number].values()
            if entry.value is not None and entry.index > 0
        ]

    @property
    def job_hold(self) -> JobHold:
        """Which jobs wait for the admin."""
        marker = self.find(JOBS_HELD_KEY)
        return NO_HOLD if marker is None or marker.value is None else JobHold.of(marker)

    def count_held_jobs(self) -> int:
        """Return the number of jobs that wait for the admin."""
        before = self.job_hold.before
        return self.jobs.count_before(before) if before else 0

    def key_count(self) -> int:
        """How many entries there are, tombstones included."""
        return sum(map(len, self.shards))

    @property
    def has_had_visitors(self) -> bool:
        """Whether the database has access rules or once had them, so that visitors may have logged
        in. See ``HAD_RULES_KEY``."""
        return self.rules is not None or self.value(HAD_RULES_KEY) is not None

    def user_token(self, user: bytes | None) -> bytes | None:
        """Return the stored hash of a user's token, or of the database's own token if ``user`` is
        None."""
        return self.value(TOKEN_KEY if user is None else USER_PREFIX + user)

    def exchange(self, other: StoredDatabase) -> None:
        """Swap contents with another database. Open views move with the contents, while sessions
        stay with their ``StoredDatabase`` object."""
        for name in _CONTENT:
            mine = getattr(self, name)
            setattr(self, name, getattr(other, name))
            setattr(other, name, mine)
        for database in (self, other):
            for scan in database.scans:
                scan.move(database)

    def free(self) -> Iterator[None]:
        """Free a dropped database one shard per step; a million keys at once would take 100 ms."""
        for number, shard in enumerate(self.shards):
            for scan in self.scans:
                scan.before_clear(number)
            shard.clear()
            yield None
        if not self.key_index.listings:
            yield from self.key_index.clear()

    def sort_by_age(self) -> None:
        """Sort ``response_sizes``, ``conflicts`` and ``resolved`` by log index, as a snapshot does
        not keep their order."""
        for key in sorted(self.response_sizes, key=self.index_of):
            self.response_sizes.move_to_end(key)
        for keys in (*self.visitor_response_keys.values(), *self.conflicts.values()):
            keys.sort(key=self.index_of)
        in_order = sorted(self.conflicts.items(), key=lambda item: self.index_of(item[1][0]))
        self.conflicts = dict(in_order)
        self.resolved = dict.fromkeys(sorted(self.resolved, key=self.index_of))

    def index_of(self, key: bytes) -> int:
        """Return the log index of a key's entry or tombstone; 0 if there is none."""
        entry = self.find(key)
        return 0 if entry is None else entry.index

    def _index_special(self, key: bytes, old: LogEntry | None, entry: LogEntry) -> None:
        value = entry.value
        if key.startswith(LINK_PREFIX):
            links = self.links or LinkState()
            links.update(key, None if old is None else old.value, value)
            self.links = links if links.size else None
        elif key.startswith(PERMISSION_PREFIX):
            self.access_index = max(self.access_index, entry.index)
            self.permissions.pop(key[len(PERMISSION_PREFIX) :], None)
            if value is not None:
                self.permissions[key[len(PERMISSION_PREFIX) :]] = value
        elif key.startswith(CONFLICT_PREFIX):
            self._index_conflict(key, value)
        elif key.startswith(LIFETIME_PREFIX):
            subject = key[len(LIFETIME_PREFIX) :]
            self.lifetimes.update(subject, value, self.find(subject))
        elif key.startswith(EXPIRED_PREFIX) and b"/" not in key:
            # The keys of a visitor's saved responses could have this prefix too, depending on the
            # user id. Those keys always contain a slash, which tells them apart.
            self.expired_responses.update(key, value)
        elif key.startswith(RESPONSES_PREFIX) and key != RESTORED:
            self._index_responses(key, value)
        elif key.startswith(JOB_PREFIX):
            self.jobs.apply(entry)
        elif key.startswith(FILE_PREFIX):
            self.files.update(key, value)
        elif key.startswith(_OF_ACCESS):
            self.access_index = max(self.access_index, entry.index)
            if key == RULES_KEY:
                self.rules = value

    def _index_responses(self, key: bytes, value: bytes | None) -> None:
        was_stored = key in self.response_sizes
        growth = len(value or b"") - self.response_sizes.pop(key, 0)
        self.response_bytes += growth
        if value is not None:
            self.response_sizes[key] = len(value)
        # The responses in `$admin` belong to forwarding nodes, and are not evicted for memory.
        if self.number != ADMIN_ID:
            added_keys = (value is not None) - was_stored
            self.usage.note_responses(growth + added_keys * (INTERNAL_KEY_MEMORY + len(key)))
        if user := user_of_responses(key):
            if value is not None and user not in self.visitor_response_keys:
                # Most visitors have one session, and `append` would allocate room for four.
                self.visitor_response_keys[user] = [key]
                return
            own = self.visitor_response_keys.setdefault(user, [])
            if was_stored:
                own.remove(key)
            if value is not None:
                own.append(key)
            if not own:
                del self.visitor_response_keys[user]

    def _index_conflict(self, key: bytes, value: bytes | None) -> None:
        about = key[len(CONFLICT_PREFIX) :].rpartition(b"_")[0]
        self.resolved.pop(key, None)
        if value is not None and value.startswith(RESOLVED):
            self.resolved[key] = None
        pending = self.conflicts.setdefault(about, [])
        if key in pending:
            pending.remove(key)
        if value is not None and not value.startswith(RESOLVED):
            pending.append(key)
        if not pending:
            del self.conflicts[about]


_CONTENT = frozenset(StoredDatabase.__slots__) - {
    "arbiters",
    "number",
    "sessions",
    "selected_at",
    "pattern_lengths",
    "watchers",
}
"""The attributes that ``exchange`` swaps: the state derived from the log, and its open views."""


def local_entry(database: StoredDatabase, key: bytes, value: bytes, version: int) -> LogEntry:
    """An entry that exists on this node only: it is neither logged nor replicated."""
    return LogEntry(value, version, 0, 0, SET, database.number, key)
