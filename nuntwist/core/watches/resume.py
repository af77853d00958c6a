"""Resume tokens (*positions*), and the keys to send to a watch: all matching keys if the watch is
new, or the changed ones if it is resumed.

A position has the form ``EPOCH-INDEX-CHECK``. The check is a hash of the epoch's random id, the log
index, the database and the rights of the session. So a position is not accepted under other rights,
nor in another log, such as that of a data directory restored from a copy. Clients never learn the
random id, so they cannot forge an earlier position.

Changed keys are found by reading the log, so resuming adds no cost to writes. The log is read in
blocks that are cached for all clients. A block keeps its keys sorted, so a pattern is matched by
binary search.
"""

import re
from bisect import bisect_left
from collections.abc import Collection, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2s
from typing import Final, Protocol

from twisted.logger import Logger

from nuntwist.base.log_entry import (
    ADMIN_ID,
    NO_EPOCH,
    REMOVE,
    SET,
    Epoch,
)
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.core.watches.chunk_cache import ChunkCache
from nuntwist.errors import CorruptData
from nuntwist.model.database import CONNECTIONS_KEY, StoredDatabase
from nuntwist.model.ranges import Ranges, union

MAX_READ: Final = 100_000
"""The maximum number of log entries that a client may have missed and still resume its watch.
Beyond that it is sent the full state."""
BLOCK: Final = 512
"""How many consecutive log entries have their keys cached together, as one block."""
STEP_BYTES: Final = 1 << 20
"""One step stops reading the log after this many bytes of values."""
STEP_KEYS: Final = 500
"""How many keys are matched against the patterns in one step."""
_EACH: Final = 200
"""The memory overhead of a key in a block, in bytes."""
_POSITION: Final = re.compile(r"([0-9]{1,19})-([0-9]{1,19})-[0-9a-f]{1,8}")

type Keys = Iterator[Sequence[bytes]]
"""Yields keys in batches, each of which takes about a millisecond of work."""


def position_of(journal: Journal, scope: ReadScope, index: int) -> bytes:
    """Return the position of an applied log entry. The token is valid only for sessions with the
    database and read permissions of ``scope``. Clients copy its index into their retry token."""
    epoch = journal.oplog.epoch_at(index) or journal.epoch
    check = blake2s(b"%d %d %b" % (epoch.origin, index, scope.fingerprint), digest_size=4)
    return b"%d-%d-%b" % (epoch.number, index, check.hexdigest().encode())


def index_of(position: str) -> int:
    """Return the log index that a resume token from :func:`position_of` contains."""
    return int(position.split("-")[1])


class KeyFilter(Protocol):
    """The keys to search the log for: exact keys, and prefixes."""

    @property
    def exact(self) -> Collection[bytes]:
        """The exact keys."""

    @property
    def prefixes(self) -> Collection[bytes]:
        """The prefixes."""

    def choose(self, keys: Sequence[bytes]) -> list[bytes]:
        """Filter the keys that were found, and return those to report."""


class Patterns:
    """The keys and patterns of a watch, and the read permissions that filter their matches.

    :param cache: shares the check of the permissions with other sessions.
    :ivar exact: the exact keys.
    :ivar prefixes: the patterns without their ``*``.
    """

    def __init__(self, patterns: Sequence[bytes], scope: ReadScope, cache: ChunkCache) -> None:
        self.exact = dict.fromkeys(pattern for pattern in patterns if not pattern.endswith(b"*"))
        self.prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith(b"*"))
        self._special = tuple(prefix for prefix in self.prefixes if prefix.startswith(b"$"))
        self._secure = tuple(prefix for prefix in self._special if prefix.startswith(b"$$"))
        self._scope = scope
        self._cache = cache

    def choose(self, keys: Sequence[bytes]) -> list[bytes]:
        """The keys that match and may be read."""
        named = [key for key in keys if key in self.exact and self._scope.shows(key, True)]
        return named + self._choose_by_prefix(keys)

    def _choose_by_prefix(self, keys: Sequence[bytes]) -> list[bytes]:
        exact = self.exact
        prefixes = self.prefixes
        matching = [
            key
            for key in keys
            if key not in exact and key.startswith(prefixes) and self._reaches(key)
        ]
        return self._cache.shown(self._scope, matching)

    def _reaches(self, key: bytes) -> bool:
        """Whether a key that matches a pattern may be reported. A key that begins with ``$`` or
        ``$$`` is reported only if the pattern begins the same way."""
        if key[:1] != b"$":
            return True
        return key.startswith(self._secure if key[:2] == b"$$" else self._special)

    def ranges(self) -> Ranges:
        """Return key ranges that cover all readable keys with one of the prefixes."""
        shown = self._scope.policy.shown_ranges
        return union(span for prefix in self.prefixes for span in shown(prefix + b"*")[0])

    def all_keys(self, database: StoredDatabase) -> Keys:
        """Yield the matching keys of a database. Keys created or removed meanwhile may be
        missed."""
        named = self.choose([key for key in self.exact if database.value(key) is not None])
        if self.prefixes:
            yield from (() for _ in database.key_index.build())
            size = max(1, STEP_KEYS // (1 + len(self.prefixes) // 50))
            for keys in database.key_index.slices(self.ranges(), size):
                yield named + self._choose_by_prefix(keys)
                named = []
        if named:
            yield named


class _Probe:
    """A search that only records whether any of the given keys and patterns has changed in the log,
    without collecting the keys."""

    def __init__(self, patterns: Sequence[bytes]) -> None:
        self.exact = {pattern for pattern in patterns if not pattern.endswith(b"*")}
        self.prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith(b"*"))
        self.has_found = False

    def choose(self, keys: Sequence[bytes]) -> list[bytes]:
        self.has_found |= any(key in self.exact or key.startswith(self.prefixes) for key in keys)
        return []


@dataclass(slots=True)
class _Block:
    """The keys that the log entries from ``after + 1`` to ``last`` have changed.

    :ivar epoch: the epoch of the last entry; a mismatch shows that the log has been replaced.
    :ivar indexes: the log index of the last change, by database and key.
    :ivar names: the keys of ``indexes``, sorted.
    :ivar size: its approximate memory, in bytes.
    """

    after: int
    last: int
    epoch: Epoch | None = None
    indexes: dict[tuple[int, bytes], int] = field(default_factory=dict)
    names: list[tuple[int, bytes]] = field(default_factory=list)
    size: int = 0

    def changed(self, number: int, patterns: KeyFilter, since: int) -> list[bytes]:
        names = self.names
        indexes = self.indexes
        found = [key for key in patterns.exact if indexes.get((number, key), 0) > since]
        for prefix in patterns.prefixes:
            # UTF-8 never has the byte 0xff, so ``prefix + 0xff`` sorts after all keys with the
            # prefix.
            begin = bisect_left(names, (number, prefix))
            for name in names[begin : bisect_left(names, (number, prefix + b"\xff"), begin)]:
                if indexes[name] > since:
                    found.append(name[1])
        return found


class ChangeHistory:
    """Reads the log to find the keys that have changed since a client's resume token (position)."""

    _logger = Logger()

    def __init__(self, journal: Journal, counters: Counters, cache_bytes: int) -> None:
        self._cache_bytes = cache_bytes
        self._counters = counters
        self._journal = journal
        self._blocks: dict[int, _Block] = {}
        self._size = 0

    def is_ahead(self, position: str) -> bool:
        """Whether a client's resume token refers to a later log entry than the last one that this
        node may show to clients."""
        found = _POSITION.fullmatch(position)
        epoch = self._journal.oplog.epoch_at(self._journal.visible) or NO_EPOCH
        return found is not None and (int(found[1]), int(found[2])) > (
            epoch.number,
            self._journal.visible,
        )

    def find(self, scope: ReadScope, position: str) -> int | None:
        """Return the log index of a resume token, or None if the client cannot resume from that
        token."""
        found = _POSITION.fullmatch(position)
        journal = self._journal
        index = 0 if found is None else int(found[2])
        if found is None or not journal.index - MAX_READ <= index <= journal.index:
            return None
        is_known = journal.oplog.epoch_at(index) is not None
        is_same = position_of(journal, scope, index) == position.encode()
        return index if is_known and is_same else None

    def changes_since(
        self, database: StoredDatabase, patterns: KeyFilter, since: int, until: int
    ) -> Generator[Sequence[bytes], None, bool]:
        """Yield the matching keys that have changed after the log index ``since``.

        :param until: the last log index to include; it must have been written to the log.
        :return: False if the log no longer has all the entries that are needed.
        """
        if database.number == ADMIN_ID:
            # The log cannot show all changes of ``$admin``: its keys also change when databases are
            # created or dropped, without a log entry for the key.
            return False
        # ``$connections`` changes without a log entry, so it is always reported.
        found = {CONNECTIONS_KEY: None}
        work = 0
        while since < until:
            block = self._block(since // BLOCK)
            if block.after > since:
                return False
            if block.last > since:
                keys = block.changed(database.number, patterns, since)
                found.update(dict.fromkeys(keys))
                work += len(keys) + len(patterns.exact) + 4 * len(patterns.prefixes)
                since = block.last
            else:
                before = block.last
                if not self._read(block):
                    return False
                is_whole = block.last >= until
                work += 4 * (block.last - before) if is_whole else STEP_KEYS
            if work >= STEP_KEYS:
                work = 0
                yield ()
            if len(found) >= STEP_KEYS:
                yield patterns.choose(list(found))
                found.clear()
        yield patterns.choose(list(found))
        return True

    def are_unchanged(
        self, database: StoredDatabase, patterns: Sequence[bytes], since: int, until: int
    ) -> Generator[Sequence[bytes], None, bool]:
        """Return whether the log shows that no key of ``patterns`` has changed after the log index
        ``since``. The steps yield no keys; see :meth:`changes_since`."""
        if not patterns:
            return True
        probe = _Probe(patterns)
        is_whole = yield from self.changes_since(database, probe, since, until)
        return is_whole and not probe.has_found

    def _block(self, number: int) -> _Block:
        oplog = self._journal.oplog
        block = self._blocks.get(number)
        # A partly cached block of log entries cannot be completed if its remaining entries were
        # removed from the log.
        is_stuck = block is not None and block.last < min(oplog.first - 1, (number + 1) * BLOCK)
        if block is None or is_stuck or block.epoch != oplog.epoch_at(block.last):
            if block is not None:
                self._size -= self._blocks.pop(number).size
            # Evict only what is needed: freeing all blocks would stall clients for tens of
            # milliseconds.
            while self._size > self._cache_bytes:
                self._size -= self._blocks.pop(next(iter(self._blocks))).size
            after = max(number * BLOCK, oplog.first - 1)
            block = self._blocks[number] = _Block(after, after)
        return block

    def _read(self, block: _Block) -> bool:
        """Add the next entries of the log to a block; return whether there were any."""
        oplog = self._journal.oplog
        before = block.last
        size = 0
        old_size = block.size
        end = min((before // BLOCK + 1) * BLOCK, self._journal.index)
        try:
            for entries in oplog.read(before):
                if entries[0].index != block.last + 1:
                    break
                for entry in entries[: end - block.last]:
                    block.last += 1
                    size += len(entry.value or b"")
                    block.size += _EACH + len(entry.key)
                    if entry.kind in (SET, REMOVE):
                        name = entry.database_id, entry.key
                        if name not in block.indexes:
                            block.names.append(name)
                        block.indexes[name] = block.last
                if block.last >= end or size > STEP_BYTES:
                    break
        except (OSError, CorruptData) as error:
            self._counters.resumes_failed += 1
            if self._counters.resumes_failed == 1:
                self._logger.error(
                    "the log cannot be read ({error}): resuming clients get their whole state; take"
                    " a snapshot, and check the disk",
                    error=error,
                )
        self._size += block.size - old_size
        block.names.sort()
        block.epoch = oplog.epoch_at(block.last)
        return block.last > before
