"""The key index: the keys of a database in sorted order.

The index is a cache: it is derived from the database's dictionaries, and is neither logged nor
replicated. Overwriting a key does not touch it. Created and removed keys are buffered and merged in
batches, which is faster than one by one; a read merges the buffer first. A snapshot is written from
the index, and loading it fills the index at once. After a full sync, or for a database that only
the log holds, the index is built in slices while writes continue.

A *follower* is an observer that is notified of each write to a key with a given prefix. Field
indexes, live queries and long listings keep themselves current that way.
"""

from bisect import bisect, bisect_left
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, Protocol, override

from sortedcontainers import SortedList

from nuntwist.base.heap import freeze_heap
from nuntwist.base.log_entry import LogEntry
from nuntwist.model.prefixes import PrefixLengths
from nuntwist.model.ranges import NEXT, Ranges

BATCH: Final = 500
"""How many keys are added to a sorted list, or read from it, in one step of 1 to 3 ms."""
_FREEZE_AFTER: Final = 10_000
"""After a sorted list has grown by this many keys, ``gc.freeze`` hides it from the garbage
collector, which would need 50 ms to walk a million keys. The number is small because sublists that
fill evenly all split at about the same time, which creates many unfrozen lists at once."""
_SAMPLE: Final = 4
"""The keys are sorted by distributing them into buckets (a sample sort). Every fourth key of the
first shard becomes a bucket boundary. With 64 shards, a bucket has 256 keys on average, and rarely
more than 2,500."""


class _Items(SortedList[bytes]):
    """A sorted list with short sublists. An insertion among a million takes a quarter less time."""

    # The type stubs declare this final, but sortedcontainers reads it from the instance.
    DEFAULT_LOAD_FACTOR = 250  # type: ignore[misc]

    def append_sorted(self, items: list[bytes]) -> None:
        """Add sorted items that all come after the present ones, without comparing any.

        sortedcontainers has no such method: ``update`` sorts the whole list again, or searches for
        each item. So this extends its sublists as ``update`` does for an empty list.
        """
        inner: Any = self
        size = self.DEFAULT_LOAD_FACTOR
        for start in range(0, len(items), size):
            inner._lists.append(items[start : start + size])
            inner._maxes.append(inner._lists[-1][-1])
        inner._len += len(items)
        inner._index.clear()

    def count_between(self, low: bytes, high: bytes) -> int:
        """Count the items from ``low`` up to, but without, ``high``."""
        inner: Any = self
        place = bisect_left(inner._maxes, low)
        if place < len(inner._maxes) and high <= inner._maxes[place]:
            # A range within one sublist does not need the slow table of positions.
            sublist = inner._lists[place]
            return bisect_left(sublist, high) - bisect_left(sublist, low)
        return self.bisect_left(high) - self.bisect_left(low)


class PrefixObserver(Protocol):
    """An observer of the writes to keys with a given prefix."""

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """Called when a key changes. ``old`` is None for a creation, ``new`` for a removal.

        A field index passes its *item* (the sort key followed by the key) as ``key``. If a write
        changes the item, the observers of both the old and the new item are called.
        """


class SortedIndex:
    """A sorted index. Each *item* is a byte string: a key, or a sort key followed by a key.

    :ivar prefix: a prefix that all keys of the index share.
    :ivar is_complete: whether the index has been built; it must not be read until then.
    :ivar followers: the followers, by the prefix of the items that they follow.
    """

    def __init__(self) -> None:
        self.prefix = b""
        self._items = _Items()
        self._frozen_size = 0
        self._lengths = PrefixLengths()
        self.followers: dict[bytes, dict[PrefixObserver, None]] = {}
        self.is_complete = False

    def key_of(self, item: bytes) -> bytes:
        """Return the database key to which an entry of this index refers."""
        return item

    def items_for(self, key: bytes, value: bytes) -> list[bytes]:
        """Return the items that this index would hold for a key with the given stored text."""
        return [key]

    def _current(self) -> _Items:
        return self._items

    def count(self, ranges: Ranges) -> int:
        """Count the index entries in the given ranges, without reading them."""
        items = self._current()
        total = 0
        for low, high in ranges:
            total += items.count_between(low, high)
        return total

    def scan(self, ranges: Ranges, limit: int, reverse: bool = False) -> list[bytes]:
        """Return the first ``limit`` index entries in the given ranges. With ``reverse``, return
        the last ones, in descending order."""
        items = self._current()
        found = list[bytes]()
        for low, high in reversed(ranges) if reverse else ranges:
            found += islice(items.irange(low, high, (True, False), reverse), limit - len(found))
            if len(found) == limit:
                break
        return found

    def extent(self) -> Ranges:
        """Return a range that contains all current entries of the index."""
        items = self._current()
        return ((b"", items[-1] + NEXT),) if items else ()

    def slices(self, ranges: Ranges, size: int = BATCH) -> Iterator[list[bytes]]:
        """Yield the index entries in the given ranges, in lists of up to ``size``. The index may
        change between two lists."""
        for low, high in ranges:
            begin = low
            while found := self.scan(((begin, high),), size):
                yield found
                begin = found[-1] + NEXT

    def clear(self) -> Iterator[None]:
        """Empty the index in steps, because freeing a million entries at once takes 50 ms."""
        self.is_complete = False
        while self._items:
            for _ in range(min(4 * BATCH, len(self._items))):
                self._items.pop()
            yield None

    def follow(
        self, prefix: bytes, follower: PrefixObserver, *, is_whole_key: bool = False
    ) -> None:
        """Register an observer that is notified of each write whose index entry begins with
        ``prefix``.

        :param is_whole_key: whether the observer needs only the entry that equals ``prefix``, so
            that it need not be notified of longer ones.
        """
        self.followers.setdefault(prefix, {})[follower] = None
        self._lengths.adjust(prefix, 1, is_whole_key=is_whole_key)

    def unfollow(
        self, prefix: bytes, follower: PrefixObserver, *, is_whole_key: bool = False
    ) -> None:
        """Undo :meth:`follow`."""
        del self.followers[prefix][follower]
        if not self.followers[prefix]:
            del self.followers[prefix]
        self._lengths.adjust(prefix, -1, is_whole_key=is_whole_key)

    def _notify(self, item: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        for length in self._lengths.candidates(item):
            if length <= len(item):
                for follower in self.followers.get(item[:length], ()):
                    follower.on_change(item, old, new)

    def _freeze_if_grown(self, size: int) -> None:
        # Call ``gc.freeze`` only after the index has grown. Each call also leaks every reference
        # cycle that is alive in the process at that moment, so it must not be repeated while the
        # data stay the same size.
        if size > self._frozen_size + _FREEZE_AFTER:
            self._frozen_size = size
            freeze_heap()


class KeyIndex(SortedIndex):
    """The sorted index of all keys of one database that have a value.

    :param shards: the dictionaries of the database, which must still be empty.
    :param left_out: the prefixes of internal keys, which are excluded.
    :ivar listings: the number of long listings that are reading this index. They continue even if
        the database is dropped.
    """

    def __init__(
        self, shards: Sequence[dict[bytes, LogEntry]], left_out: tuple[bytes, ...]
    ) -> None:
        super().__init__()
        self._shards = shards
        self._left_out = left_out
        # The buffer of changes not yet merged into the list: True if created, False if removed.
        self._waiting: dict[bytes, bool] = {}
        # How many shards the build has read. Their keys are in the list or in the buffer.
        self._covered = len(shards)
        # The steps of the build, once it has begun. All callers of `build` share them.
        self._steps: Iterator[None] | None = None
        self.listings = 0
        self.is_complete = True

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """Update the index after a key was created, overwritten or removed. Callers may skip this
        call for an overwrite if no observers (``followers``) are registered."""
        if key.startswith(self._left_out):
            return
        old = None if old is None or old.value is None else old
        new = None if new is None or new.value is None else new
        if (old is None) != (new is None):
            waiting = self._waiting
            if self.is_complete or hash(key) % len(self._shards) < self._covered:
                if waiting.pop(key, None) is None:
                    waiting[key] = old is None
                if len(waiting) >= BATCH and self.is_complete:
                    self._current()
        if self._lengths:
            self._notify(key, old, new)

    def discard(self) -> None:
        """Drop the index until :meth:`build` is called, so that loading a database is faster."""
        if self._covered:
            self._items = _Items()
            self._waiting = {}
            self._covered = 0
            self._steps = None
            self.is_complete = False

    def fill(self, keys: list[bytes]) -> None:
        """Build the index in one step, which is fast if the keys are almost sorted.

        :param keys: each key of the database that has a value, once. The list is changed.
        """
        keys.sort()
        for prefix in self._left_out:
            after = prefix[:-1] + bytes([prefix[-1] + 1])
            del keys[bisect_left(keys, prefix) : bisect_left(keys, after)]
        self._items = _Items()
        self._waiting = {}
        self._frozen_size = len(keys)
        self._items.append_sorted(keys)
        self._covered = len(self._shards)
        self._steps = None
        self.is_complete = True

    def build(self) -> Iterator[None]:
        """Build the index, one slice per step. Concurrent callers advance the same build."""
        while not self.is_complete:
            self._steps = self._steps or chain(self._sort_shards(), self._add_waiting())
            if next(self._steps, True):
                self._steps = None
                self.is_complete = True
            yield None

    def _sort_shards(self) -> Iterator[None]:
        """Fill the list by a sample sort, because appending is much faster than inserting.

        The keys are distributed into buckets, which are then sorted one by one. The bucket
        boundaries come from the first shard, which is a random sample of the keys.
        """
        bounds = sorted(islice(self._shards[0], 0, None, _SAMPLE))
        buckets: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
        while self._covered < len(self._shards):
            # From now on, `on_change` buffers the creations and removals in this shard.
            entries = list(self._shards[self._covered].values())
            self._covered += 1
            for start in range(0, len(entries), 2 * BATCH):
                for entry in entries[start : start + 2 * BATCH]:
                    key = entry.key
                    if entry.value is not None and not key.startswith(self._left_out):
                        buckets[bisect(bounds, key)].append(key)
                yield None
            self._freeze_if_grown(sum(map(len, buckets)))
        self._frozen_size = 0
        for bucket in buckets:
            self._merge(dict.fromkeys(bucket, True))
            bucket.clear()
            yield None

    def _add_waiting(self) -> Iterator[None]:
        left = len(self._waiting)
        while waiting := self._waiting:
            # On top of one batch, merge as many changes as have arrived since the previous step.
            # Otherwise a high write rate could keep the build from ever finishing.
            count = min(len(waiting), BATCH + max(0, len(waiting) - left), 4 * BATCH)
            self._merge(dict([waiting.popitem() for _ in range(count)]))
            left = len(waiting)
            # Do not yield after the last batch. Otherwise one new key per reactor iteration would
            # keep the build from finishing.
            if left:
                yield None

    @override
    def _current(self) -> _Items:
        if self._waiting:
            waiting, self._waiting = self._waiting, {}
            self._merge(waiting)
        return self._items

    def _merge(self, changed: dict[bytes, bool]) -> None:
        add = self._items.add
        discard = self._items.discard
        # Inserting in sorted order makes consecutive searches hit the CPU cache.
        for key in sorted(changed):
            if changed[key]:
                add(key)
            else:
                discard(key)
        self._freeze_if_grown(len(self._items))
