"""A point-in-time view of a database, which is read in slices while writes continue.

Entries are immutable, so nothing is copied in advance. For each shard that has not been read yet,
the view keeps the entries that get replaced (copy-on-write per entry). Reading a shard returns the
current entries up to the view's log index, plus the kept ones. Snapshots look up keys instead of
reading shards, because they need them in sorted order, or need only a few.

The *checksum* of a state is equal on all nodes that have applied the same log entries. Each entry
is hashed from its database, log index, stamp, version, key and value. The checksum is the sum of
these hashes modulo 2**64, so the order of entries does not matter. Tombstones are left out, and so
are entries that are not in the log: ``$connections``, and the keys of ``$admin`` that list the
databases.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final
from zlib import crc32

from nuntwist.base.log_entry import ADMIN_ID, LogEntry
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import MASK, SHARDS, StoredDatabase

_MASK: Final = (1 << 64) - 1
# Odd numbers with irregular bits (from the golden ratio and the roots of 2 and 3).
_BY_INDEX: Final = 0x9E3779B97F4A7C15
_BY_VERSION: Final = 0x6A09E667F3BCC909
_BY_DATABASE: Final = 0xBB67AE8584CAA73B
SLICE: Final = 2_000
"""How many entries are added to the checksum in one step of about a millisecond."""


class View:
    """The logged entries of a database at the moment when the view is created.

    :param database: the view is registered there until :meth:`close`.
    :param index: the log index of the last applied entry.
    """

    def __init__(self, database: StoredDatabase, index: int) -> None:
        self.database = database
        self.index = index
        # The entries that were replaced after the view was opened, by shard and key. None hides a
        # key from the view; see `exclude`.
        self._saved: defaultdict[int, dict[bytes, LogEntry | None]] = defaultdict(dict)
        self._read_shards: set[int] = set()
        database.scans.append(self)

    def before_replace(self, shard_number: int, old: LogEntry | None) -> None:
        """Keep an entry that is about to be replaced, if the view still needs it."""
        if old is None or not 0 < old.index <= self.index or old.value is None:
            return
        if shard_number not in self._read_shards:
            self._saved[shard_number].setdefault(old.key, old)

    def before_clear(self, shard_number: int) -> None:
        """Keep the entries of a shard that is about to be emptied."""
        if shard_number not in self._read_shards:
            current = {entry.key: entry for entry in self._still_there(shard_number)}
            self._saved[shard_number] = {**current, **self._saved[shard_number]}

    def exclude(self, key: bytes) -> None:
        """Hide a key that was set after the view was opened, but with a log index so old that the
        view would otherwise include it."""
        self._saved[hash(key) & MASK].setdefault(key, None)

    def read(self, shard_number: int) -> list[LogEntry]:
        """Return the entries of one shard. The view then forgets that shard."""
        self._read_shards.add(shard_number)
        entries = self._still_there(shard_number)
        if saved := self._saved.pop(shard_number, None):
            entries = [entry for entry in entries if entry.key not in saved]
            entries += filter(None, saved.values())
        return entries

    def find_all(self, keys: Sequence[bytes]) -> list[LogEntry | None]:
        """Return the entry of each key, or None if the key does not exist in the view."""
        last = self.index
        # Look up all keys in separate, tight loops, so that the CPU can overlap the cache misses of
        # several keys.
        numbers = [number & MASK for number in map(hash, keys)]
        shards = map(self.database.shards.__getitem__, numbers)
        found: list[Any] = list(map(dict.get, shards, keys, strict=True))
        if self._saved:
            found = list(
                map(dict.get, map(self._saved.__getitem__, numbers), keys, found, strict=True)
            )
        return [
            entry if entry and entry.value is not None and 0 < entry.index <= last else None
            for entry in found
        ]

    def replaced_keys(self, shard_number: int) -> list[bytes]:
        """Return the keys of a shard that were overwritten or removed after the view was
        created."""
        return list(self._saved.get(shard_number, ()))

    def _still_there(self, shard_number: int) -> list[LogEntry]:
        last = self.index
        return [
            entry
            for entry in self.database.shards[shard_number].values()
            if 0 < entry.index <= last and entry.value is not None
        ]

    def move(self, database: StoredDatabase) -> None:
        """Point the view at the ``StoredDatabase`` object to which the viewed contents have been
        moved."""
        self.database = database

    def close(self) -> None:
        """Unregister the view, and free the entries that it has kept."""
        self._saved.clear()
        if self in self.database.scans:
            self.database.scans.remove(self)


def _entries_sum(entries: Sequence[LogEntry]) -> int:
    # Multiply the CRC of key and value by the metadata, instead of adding it, so that swapping the
    # values of two entries changes the sum.
    return sum(
        [
            (2 * crc32(entry.value or b"", crc32(entry.key, len(entry.key))) + 1)
            * (
                (entry.index * _BY_INDEX ^ entry.stamp)
                + entry.version * _BY_VERSION
                + entry.database_id * _BY_DATABASE
            )
            for entry in entries
        ]
    )


def checksum_steps(catalogue: Catalogue, index: int) -> Iterator[int]:
    """Compute the checksum of the state at the time of the first step, while writes continue.

    :param index: the log index of the last applied entry.
    :return: the sum so far after each step; the last one is the checksum.
    """
    databases = frozenset(catalogue.by_id)
    views = [(number, View(database, index)) for number, database in catalogue.by_id.items()]
    total = 0
    try:
        for number, view in views:
            for shard in range(SHARDS):
                entries = view.read(shard)
                if number == ADMIN_ID:
                    # Skip the keys that list databases. Only they have a database's id as their log
                    # index.
                    entries = [entry for entry in entries if entry.index not in databases]
                for start in range(0, len(entries), SLICE):
                    total = total + _entries_sum(entries[start : start + SLICE]) & _MASK
                    yield total
            view.close()
    finally:
        for _, view in views:
            view.close()
    yield total
