"""The limits of a node: quotas of databases, and the limit of each queue and buffer, by name.

A write beyond a quota is refused with an error that begins with ``quota``, until keys are removed
or values are shortened. Only the primary refuses, but each node counts, as it may become primary;
without quotas nothing is counted. A restore by an admin and the decisions of arbiters are never
refused, and ``$admin`` has no quota.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

from nuntwist.base.log_entry import INDEX, KEY, VALUE, LogEntry

TELL_SECONDS: Final = 60.0
"""The least time between two log lines about a full database."""


@dataclass(frozen=True, slots=True)
class Quota:
    """The quotas of a node; 0 for unlimited.

    :ivar keys: of one database.
    :ivar size: bytes of the keys and values of one database.
    """

    keys: int = 0
    size: int = 0

    def usage(self) -> Usage | None:
        """The counters for a new database; None if nothing has to be counted."""
        return Usage(self) if self.keys or self.size else None


UNLIMITED: Final = Quota()


Write: TypeAlias = tuple[LogEntry | None, bytes, bytes]
"""The entry that a write would replace, its key and its value."""


class Usage:
    """The size of one database.

    :ivar keys: how many keys have a value.
    :ivar size: bytes of these keys and their values.
    :ivar told_at: when a refusal was last logged, by the monotonic clock; None for never.
    """

    __slots__ = ("keys", "quota", "size", "told_at")

    def __init__(self, quota: Quota) -> None:
        self.quota = quota
        self.keys = self.size = 0
        self.told_at: float | None = None

    def note(self, old: LogEntry | None, new: LogEntry | None) -> None:
        """An entry was replaced by another one."""
        for entry, sign in ((old, -1), (new, 1)):
            # Entries without an index exist on this node only.
            if entry is not None and entry[INDEX] and (value := entry[VALUE]) is not None:
                self.keys += sign
                self.size += sign * (len(entry[KEY]) + len(value))

    def add(self, entries: Iterable[LogEntry]) -> None:
        """Entries of new keys were added."""
        for entry in entries:
            self.note(None, entry)

    def refusal(self, *writes: Write) -> bytes | None:
        """The error if these writes together exceed the quota; None if they fit."""
        quota, keys, more = self.quota, 0, 0
        for old, key, value in writes:
            held = None if old is None else old[VALUE]
            keys += held is None
            more += len(value) - len(held) if held is not None else len(key) + len(value)
        if quota.keys and keys and self.keys + keys > quota.keys:
            return b"quota of %d keys of this database is used up" % quota.keys
        if quota.size and more > 0 and self.size + more > quota.size:
            return b"quota of %d bytes of this database is used up" % quota.size
        return None


OUTPUT_LIMIT: Final = 16 << 20
"""Bytes that may wait for one session, or four times the longest command if that is more."""
RESOLVED_SECONDS: Final = 86_400.0
"""How long decided conflicts are kept: a day, so that decisions can be checked."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of a node.

    :ivar line: bytes of one command, WebSocket message or HTTP command.
    :ivar key: bytes of a key that is set or watched.
    :ivar quota: how large each database may be.
    :ivar output_high_water: bytes of replies that one session may produce in a turn. Its next
        commands wait until a later turn, and until those replies were read.
    :ivar output_limit: bytes that wait for one session, above which it is closed.
    :ivar output_total: bytes that wait for all sessions, above which some are closed
        (:mod:`nuntwist.sessions.eviction`).
    :ivar watches: keys that one session may watch.
    :ivar visitor_watches: the same for a visitor, who can have them all ended in one step.
    :ivar watch_total: bytes of all subscriptions, likewise.
    :ivar windows: live queries of one session.
    :ivar visitor_windows: live queries of one visitor that has a user.
    :ivar orders: orders by a member, for all databases.
    :ivar order_total: bytes of these; above it unused ones are dropped, and new ones refused.
    :ivar arbiters: arbiters of one node, for all its databases.
    :ivar arbiter_conflicts: undecided conflicts that one arbiter may have been sent.
    :ivar turn_seconds: how long one turn runs commands before the rest waits for the next.
    :ivar early_commit: sessions with output at which a batch is committed before its turn ends. It
        is low enough that clients work on their answers while the turn goes on, and high enough
        that they share a write of the log. A batch without operations is committed at once.
    :ivar slice_commands: commands between two checks of the time.
    :ivar sends: sessions that are written to in one turn when many watch a key.
    :ivar replay: bytes logged since the last snapshots at which new ones are taken, whatever the
        time. It limits what a start has to replay.
    :ivar partitions: files of a snapshot.
    :ivar one_partition: a database with fewer keys has one file.
    :ivar snapshot_commit: seconds that a snapshot in a set waits until its operations are
        committed; then it is abandoned.
    :ivar failed_logins: failures from which the logins of an address are delayed; 0 for never.
    :ivar token_warning: seconds before the end of a signed token at which the client is warned, or
        half of its remaining time if that is shorter.
    :ivar presence_grace: seconds that ephemeral keys stay after their connection was lost.
    :ivar keys_at_once: at most this many keys are listed or sorted at once; more in slices.
    :ivar forwards: unanswered commands of one session that a secondary has sent to the primary;
        above it the connection is not read.
    :ivar forward_bytes: bytes of these, except for one command that is longer.
    :ivar all_forwards: the same for all sessions together.
    :ivar all_forward_bytes: bytes of these, except for one command that is longer.
    """

    line: int = 1 << 20
    key: int = 4096
    quota: Quota = UNLIMITED
    output_high_water: int = 256 << 10
    output_limit: int = OUTPUT_LIMIT
    output_total: int = 256 << 20
    watches: int = 100_000
    visitor_watches: int = 5_000
    watch_total: int = 256 << 20
    windows: int = 1_000
    visitor_windows: int = 1_000
    orders: int = 20_000
    order_total: int = 512 << 20
    arbiters: int = 100
    arbiter_conflicts: int = 500
    turn_seconds: float = 0.004
    early_commit: int = 20
    slice_commands: int = 512
    sends: int = 1_024
    replay: int = 256 << 20
    partitions: int = 10
    one_partition: int = 1_000
    snapshot_commit: float = 60.0
    failed_logins: int = 10
    token_warning: float = 60.0
    presence_grace: float = 5.0
    keys_at_once: int = 2_000
    forwards: int = 512
    forward_bytes: int = 256 << 10
    all_forwards: int = 65_536
    all_forward_bytes: int = 64 << 20
