"""One database: its keys, and the sessions that watch or have selected it.

Keys are distributed over 64 dictionaries by their hash, because a single dictionary of a million
keys stops the reactor for 100 ms when it grows; 64 stop it for less than 3 ms. An entry is the
operation that made it (see :mod:`nuntwist.base.log_entry`), and is replaced, never changed. A
removed key leaves its REMOVE operation as a tombstone until that is visible, so that a read of it
knows what to wait for.

``store`` applies any operation on a key. The fast path does the same in place for keys that do not
begin with ``$``.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeAlias
from zlib import crc32

from nuntwist.base.limits import Usage
from nuntwist.base.log_entry import INDEX, KEY, SET, STAMP, VALUE, LogEntry, permanent_dicts
from nuntwist.database.key_order import KeyOrder
from nuntwist.database.lifetimes import Lifetimes
from nuntwist.database.link_state import DIAL_PREFIX, LINK_PREFIX, LinkState

SHARDS = 64
MASK = SHARDS - 1

TOKEN_KEY = b"$$token"
USER_PREFIX = b"$$user_"
PERMISSION_PREFIX = b"$$permission_$"
SIGNED_OUT_PREFIX = b"$$signed_out_"
"""To set such a key signs out the user whose name follows; without a name, all sessions with the
database's own token."""
SIGNING_KEYS = b"$$signing_keys"
"""The keys that signed tokens are checked with: a JWK set, sealed if it contains a secret."""
CONNECTIONS_KEY = b"$connections"
CONFLICT_PREFIX = b"$conflicts_"
RESOLVED = b"resolved "
ALL_USERS = b"all"
SIGNED = b"jwt"
"""In the place of a user name: all sessions with a signed token."""
RESERVED_NAMES = frozenset((ALL_USERS, SIGNED))
"""Names that no user can have."""
SESSION_PREFIX = b"$$session_"
"""Keys with the answers to numbered requests (:mod:`nuntwist.pipeline.idempotency`)."""
LIFETIME_PREFIX = b"$$lifetime_"
"""When a key ends; see :mod:`nuntwist.database.lifetimes`."""
MEMBERS_KEY = b"$$members"
"""The key of ``$admin`` with the members of the set."""
RULES_KEY = b"$$rules"
"""The rules of a database, as a JSON string; see :mod:`nuntwist.access.rules.parser`."""
HAD_RULES_KEY = b"$$had_rules"
"""This key is set when the rules are removed. The signed tokens of former visitors are refused
while it exists, because they would get the rights of the classic user that has their name."""
RECOUNT_KEY = b"$$recount"
"""This key exists while the counts of the rules are brought up to date."""
SERVER_PREFIXES = (SESSION_PREFIX, MEMBERS_KEY, LIFETIME_PREFIX, RECOUNT_KEY, LINK_PREFIX)
"""Keys that only the server writes; they are valid in this set only."""

TOMBSTONE_VERSION = -1
"""The version of a REMOVE: the next one is 0, the version of a new key."""


Session: TypeAlias = Any
"""A :class:`nuntwist.sessions.session.Session`. Sessions depend on databases, not the other way."""


class OpenView(Protocol):
    """Reads a database in slices, as it was at one moment."""

    def before_replace(self, shard_number: int, old: LogEntry | None) -> None:
        """An entry is about to be replaced."""

    def before_clear(self, shard_number: int) -> None:
        """A shard is about to be emptied."""

    def move(self, database: Database) -> None:
        """The contents have moved to another database."""


def is_secret(key: bytes) -> bool:
    """Whether the value of a key is never shown: the hash of a token, the keys of signed tokens,
    or the sealed token of a link."""
    return key in (TOKEN_KEY, SIGNING_KEYS) or key.startswith((USER_PREFIX, DIAL_PREFIX))


@dataclass(eq=False, repr=False, slots=True)
class Database:
    """The state of one database.

    :param number: its id in the log.
    :param name: its name.
    :param strategy: for conflicts: ``none``, ``newer`` or ``arbiter``.

    :ivar order: its keys in order, for the scan of a range.
    :ivar watchers: by key, then by encoding or scope, the sessions that watch the key.
    :ivar pattern_lengths: how many watched keys are patterns (``x*``), by their length.
    :ivar selected: the sessions that have selected it, in order.
    :ivar permissions: the permission lists, by user name.
    :ivar rules: None if it has none. This is their stored text until their first use, when
        :func:`nuntwist.access.rules.parser.rules_of` replaces it by the parsed rules.
    :ivar conflicts: by key in resolution, the keys of its open conflicts, oldest first.
    :ivar resolved: the keys of decided conflicts, until they are removed.
    :ivar arbiters: the sessions of this node that are arbiters.
    :ivar lifetimes: the keys that end by themselves.
    :ivar links: what it remembers of other sites; None if it is not linked.
    :ivar sessions: the keys with answers to numbered requests, and the bytes of each; those used
        last at the end. A plain dictionary would search for its first key after removals.
    :ivar session_bytes: the sum of these.
    :ivar visitor_sessions: those keys of each visitor, which are ``$$session_USER/NAME``.
    :ivar usage: its size, if there is a quota.
    :ivar scans: open views, which are notified before an entry changes.
    :ivar last_index: the index of the last operation on it.
    :ivar saved_index: the index at which its last snapshot was begun; -1 before the first.
    :ivar saved_stamp: the time of that snapshot; 0 if unknown.
    :ivar removed_stamp: when a key was last removed, as far as known.
    :ivar selected_at: wall time in seconds when it was last selected; 0 for never since the start.
    :ivar partitions: the number of partitions of that snapshot.
    :ivar removed_from: the partitions from which keys were removed since. Changed entries are found
        by their index.
    """

    number: int
    name: bytes
    strategy: bytes
    shards: list[dict[bytes, LogEntry]] = field(default_factory=lambda: permanent_dicts(SHARDS))
    watchers: dict[bytes, dict[Any, dict[Session, None]]] = field(default_factory=dict)
    pattern_lengths: dict[int, int] = field(default_factory=dict)
    selected: dict[Session, None] = field(default_factory=dict)
    permissions: dict[bytes, bytes] = field(default_factory=dict)
    rules: Any = None
    conflicts: dict[bytes, list[bytes]] = field(default_factory=dict)
    resolved: dict[bytes, None] = field(default_factory=dict)
    arbiters: dict[Session, None] = field(default_factory=dict)
    lifetimes: Lifetimes = field(default_factory=Lifetimes)
    links: LinkState | None = None
    sessions: OrderedDict[bytes, int] = field(default_factory=OrderedDict)
    session_bytes: int = 0
    visitor_sessions: dict[bytes, set[bytes]] = field(default_factory=dict)
    scans: list[OpenView] = field(default_factory=list)
    usage: Usage | None = None
    last_index: int = 0
    saved_index: int = -1
    saved_stamp: int = 0
    removed_stamp: int = 0
    selected_at: float = 0.0
    partitions: int = 1
    removed_from: set[int] = field(default_factory=set)
    order: KeyOrder = field(init=False)

    def __post_init__(self) -> None:
        self.order = KeyOrder(self.shards, SERVER_PREFIXES)

    def find(self, key: bytes) -> LogEntry | None:
        """The entry or tombstone of a key; None if there is none."""
        return self.shards[hash(key) & MASK].get(key)

    def is_overdue(self, key: bytes, now: float) -> bool:
        """Whether the TTL of a key is over, although the primary has not removed the key yet.

        A key in conflict between sites is never overdue, because a loser may take the place of the
        value that expires.

        :param now: wall time in seconds since 1970.
        """
        lifetime = self.lifetimes.of(self.find(key)) if key in self.lifetimes.by_key else None
        if lifetime is None or not 0 < lifetime.expires <= now * 1000.0:
            return False
        return self.links is None or key not in self.links.conflicts

    def value(self, key: bytes) -> bytes | None:
        """The value of a key; None if it has none."""
        entry = self.find(key)
        return None if entry is None else entry[VALUE]

    def store(self, entry: LogEntry) -> LogEntry | None:
        """Apply an operation on a key.

        :return: the entry or tombstone that it replaces.
        """
        key = entry[KEY]
        shard_number = hash(key) & MASK
        shard = self.shards[shard_number]
        old = shard.get(key)
        for scan in self.scans:
            scan.before_replace(shard_number, old)
        shard[key] = entry
        self.order.on_change(key, old, entry)
        if self.usage is not None and not key.startswith(SERVER_PREFIXES):
            self.usage.note(old, entry)
        if entry[INDEX] > self.last_index:
            self.last_index = entry[INDEX]
        if key.startswith(b"$"):
            self._index_special(key, old, entry[VALUE])
        return old

    def load(self, entries: Sequence[LogEntry]) -> None:
        """Add entries of a snapshot or a full sync to a database that no client uses yet."""
        shards = self.shards
        self.order.discard()
        for entry in entries:
            key = entry[KEY]
            if key[:1] == b"$":
                self.store(entry)
            else:
                shards[hash(key) & MASK][key] = entry
        if self.usage is not None:
            self.usage.add(entry for entry in entries if entry[KEY][:1] != b"$")

    def purge(self, tombstone: LogEntry) -> None:
        """Remove a tombstone, unless the key was set again."""
        shard = self.shards[hash(tombstone[KEY]) & MASK]
        if shard.get(tombstone[KEY]) is tombstone:
            del shard[tombstone[KEY]]
            self.removed_from.add(partition_of(tombstone[KEY], self.partitions))
            self.removed_stamp = max(self.removed_stamp, tombstone[STAMP])

    def forget(self, key: bytes) -> None:
        """Remove an entry for which the log has no REMOVE operation."""
        shard_number = hash(key) & MASK
        old = self.shards[shard_number].get(key)
        for scan in self.scans:
            scan.before_replace(shard_number, old)
        self.shards[shard_number].pop(key, None)
        self.order.on_change(key, old, None)
        self.removed_from.add(partition_of(key, self.partitions))

    def entries(self, shard_number: int) -> list[LogEntry]:
        """The logged entries of one shard, which a snapshot contains."""
        return [
            entry
            for entry in self.shards[shard_number].values()
            if entry[VALUE] is not None and entry[INDEX] > 0
        ]

    def key_count(self) -> int:
        """How many entries there are, tombstones included."""
        return sum(map(len, self.shards))

    @property
    def has_had_visitors(self) -> bool:
        """Whether it has rules, or has had some; see ``HAD_RULES_KEY``."""
        return self.rules is not None or self.value(HAD_RULES_KEY) is not None

    def user_token(self, user: bytes | None) -> bytes | None:
        """The stored hash of a user's token; with None, that of the database's own token."""
        return self.value(TOKEN_KEY if user is None else USER_PREFIX + user)

    def exchange(self, other: Database) -> None:
        """Exchange the contents with another database. Open views follow their contents; sessions
        stay."""
        for name in _CONTENT:
            mine = getattr(self, name)
            setattr(self, name, getattr(other, name))
            setattr(other, name, mine)
        for database in (self, other):
            for scan in database.scans:
                scan.move(database)

    def free(self) -> Iterator[None]:
        """Free the memory of a dropped database, a shard a turn: a million keys at once take 100
        ms."""
        for number, shard in enumerate(self.shards):
            for scan in self.scans:
                scan.before_clear(number)
            shard.clear()
            yield None
        if not self.order.listings:
            yield from self.order.clear()

    def sort_by_age(self) -> None:
        """Sort sessions and open conflicts, because a snapshot does not keep their order."""
        for key in sorted(self.sessions, key=self._age):
            self.sessions.move_to_end(key)
        for pending in self.conflicts.values():
            pending.sort(key=self._age)
        in_order = sorted(self.conflicts.items(), key=lambda item: self._age(item[1][0]))
        self.conflicts = dict(in_order)

    def _age(self, key: bytes) -> int:
        entry = self.find(key)
        return 0 if entry is None else entry[INDEX]

    def _index_special(self, key: bytes, old: LogEntry | None, value: bytes | None) -> None:
        if key.startswith(LINK_PREFIX):
            links = self.links or LinkState()
            links.update(key, None if old is None else old[VALUE], value)
            self.links = links if links.size else None
        elif key.startswith(PERMISSION_PREFIX):
            self.permissions.pop(key[len(PERMISSION_PREFIX) :], None)
            if value is not None:
                self.permissions[key[len(PERMISSION_PREFIX) :]] = value
        elif key.startswith(CONFLICT_PREFIX):
            self._index_conflict(key, value)
        elif key.startswith(LIFETIME_PREFIX):
            self.lifetimes.update(key[len(LIFETIME_PREFIX) :], value)
        elif key.startswith(SESSION_PREFIX):
            self._index_session(key, value)
        elif key == RULES_KEY:
            self.rules = value

    def _index_session(self, key: bytes, value: bytes | None) -> None:
        self.session_bytes += len(value or b"") - self.sessions.pop(key, 0)
        if value is not None:
            self.sessions[key] = len(value)
        if user := key[len(SESSION_PREFIX) :].rpartition(b"/")[0]:
            own = self.visitor_sessions.setdefault(user, set())
            (own.discard if value is None else own.add)(key)
            if not own:
                del self.visitor_sessions[user]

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


_CONTENT = frozenset(Database.__slots__) - {
    *("arbiters", "number", "selected", "selected_at", "pattern_lengths", "watchers")
}
"""The attributes that follow from operations, and the views of them."""


def partition_of(key: bytes, partitions: int) -> int:
    """The partition of a snapshot that a key belongs to; the same in each process."""
    return crc32(key) % partitions


def local_entry(database: Database, key: bytes, value: bytes, version: int) -> LogEntry:
    """An entry that exists on this node only: it is neither logged nor replicated."""
    return (value, version, 0, 0, SET, database.number, key)
