"""Lists the keys of a large database in slices, as they were at one moment.

To sort a million keys at once stops the reactor for a second, so the work is done a slice a turn. A
:class:`Scan` sees the keys as they were when it began: before a key is added to a shard or removed
from it, the entries of the shard are copied (copy on write, by shard). Keys are sorted by sample
sort (Frazer and McKellar, 1970): a sorted sample gives cut points, which divide the keys into
buckets of about 2,000. The buckets are sorted one by one, in order, and each is sent while the next
is sorted.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator

from nuntwist.database.database import SHARDS, Database, shown
from nuntwist.database.patterns import matching
from nuntwist.values import KEY, VALUE, Op

SLICE = 2_000
"""Keys handled in one slice; about a millisecond of work."""
OVERSAMPLE = 8


class Scan:
    """The keys of a database as they are now.

    :param database: the scan is registered there until :meth:`close`.
    """

    of_values = False

    def __init__(self, database: Database) -> None:
        self._database = database
        self._taken: dict[int, list[Op]] = {}
        self._next = 0
        database.scans.append(self)

    def _copy(self, shard_number: int) -> None:
        """Copy a shard, if it was not copied yet; the database calls this before it changes."""
        if shard_number >= self._next and shard_number not in self._taken:
            self._taken[shard_number] = list(self._database.shards[shard_number].values())

    before_clear = _copy

    def before_replace(self, shard_number: int, old: Op | None, comes_or_goes: bool) -> None:
        """An entry is about to be replaced; this matters only if a key is added or removed."""
        if comes_or_goes:
            self._copy(shard_number)

    def shards(self) -> Iterator[list[Op]]:
        """The entries of all shards, one a step."""
        while self._next < SHARDS:
            self._copy(self._next)
            entries = self._taken.pop(self._next)
            self._next += 1
            yield entries
        self.close()

    def move(self, database: Database) -> None:
        """The contents have moved to another database."""
        self._database = database

    def close(self) -> None:
        """End the scan."""
        self._next = SHARDS
        self._taken.clear()
        if self in self._database.scans:
            self._database.scans.remove(self)


class Listing:
    """The answer to ``keys`` on a large database, made in slices.

    :param database: listed as it is at :meth:`begin`, or when the first piece is requested.
    :param pattern: which keys; empty for all.
    :param hidden: whether to include keys that begin with ``$$``.
    :param listed: whether a key may be listed; None if all may.
    :ivar index: the last operation that it depends on, once it has begun.
    :ivar length: the bytes of all keys, each with a comma; known when the first piece is returned.
    """

    def __init__(
        self,
        database: Database,
        pattern: bytes,
        hidden: bool,
        listed: Callable[[bytes], bool] | None = None,
    ) -> None:
        self.database = database
        self._listed = listed
        self._scan: Scan | None = None
        self._pattern = pattern
        self._hidden = hidden
        self.length = 0
        self.index = 0

    def begin(self) -> None:
        """Open the scan that is listed."""
        if self._scan is None:
            self._scan = Scan(self.database)
            self.index = self.database.last_index

    def close(self) -> None:
        """End early, and free the copies."""
        if self._scan is not None:
            self._scan.close()

    def pieces(self) -> Iterator[bytes | None]:
        """Work a slice a step: None while there is nothing to send, then the sorted keys in pieces,
        a comma before each key."""
        self.begin()
        assert self._scan is not None
        keys: list[bytes] = []
        for entries in self._scan.shards():
            for start in range(0, len(entries), SLICE):
                found = self._choose(entries[start : start + SLICE])
                self.length += sum(map(len, found)) + len(found)
                keys += found
                yield None
        buckets: list[list[bytes]] = []
        yield from _part(keys, buckets)
        buckets.reverse()
        while buckets:
            bucket = buckets.pop()
            bucket.sort()
            yield b"," + b",".join(bucket) if bucket else None

    def _choose(self, entries: list[Op]) -> list[bytes]:
        keys = [op[KEY] for op in entries if op[VALUE] is not None]
        keys = list(shown(self.database, keys))
        if not self._hidden:
            keys = [key for key in keys if not key.startswith(b"$$")]
        if self._pattern:
            keys = matching(self._pattern, keys)
        return keys if self._listed is None else list(filter(self._listed, keys))


def _part(keys: list[bytes], buckets: list[list[bytes]]) -> Iterator[None]:
    """Divide keys into buckets, in ascending order; ``keys`` is emptied.

    It is emptied on the way, because to free a list of a million keys at once takes 10 ms.
    """
    count = len(keys) // SLICE + 1
    step = max(1, len(keys) // (count * OVERSAMPLE))
    # Keys are in the order of their hashes, so every n-th is as good as a random sample.
    sample = keys[::step]
    sample.sort()
    stride = max(1, len(sample) // count)
    cuts = sample[stride::stride]
    buckets.extend([] for _ in range(len(cuts) + 1))
    yield None
    adders = [bucket.append for bucket in buckets]
    while keys:
        for key in keys[-SLICE:]:
            adders[bisect_right(cuts, key)](key)
        del keys[-SLICE:]
        yield None
