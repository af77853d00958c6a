"""The keys of a database in order.

The order is a cache: it follows from the dictionaries of the database, and is in no log and no
snapshot. An overwrite does not touch it. Keys that come or go are collected and join it in batches,
which is faster than one by one, and a read first adds those that wait. After a snapshot was loaded
the order is built in slices, while writes go on.

*Followers* are told of each write below a prefix. Orders by a member, windows and long listings
keep themselves current that way.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, islice
from typing import Final, Protocol

from sortedcontainers import SortedList

from nuntwist.base.log_entry import KEY, VALUE, LogEntry, freeze_heap
from nuntwist.database.ranges import NEXT, Ranges

BATCH: Final = 500
"""Items that are added to an order, or read from it, in one step: one to three milliseconds."""
_FREEZE_AFTER: Final = 10_000
"""Growth after which the lists of an order are hidden from the garbage collector. It would take
50 ms to walk a million items, and they hold no cycles. The number is small, because lists that fill
at the same pace are all split, and so replaced by new ones, at about the same time."""
_SAMPLE: Final = 4
"""One in this many keys of the first shard begins a bucket of the build. So a bucket has 256 keys
on average, and rarely over 2,500."""


class _Items(SortedList[bytes]):
    """A sorted list with short sublists. An insertion among a million takes a quarter less time."""

    # The type stubs call it final, but the library reads it from the instance.
    DEFAULT_LOAD_FACTOR = 250  # type: ignore[misc]


class Follower(Protocol):
    """Something that is told of the writes below a prefix."""

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """A key has changed; ``old`` or ``new`` is None if it had or has no value."""


class Order:
    """A sorted list of items, each of which is a byte string that stands for one key.

    :ivar is_complete: whether it was built. Only then may it be read.
    """

    def __init__(self) -> None:
        self._items = _Items()
        self._frozen_size = 0
        self.is_complete = False

    def key_of(self, item: bytes) -> bytes:
        """Return the key that an item stands for."""
        return item

    def _current(self) -> SortedList[bytes]:
        return self._items

    def count(self, ranges: Ranges) -> int:
        """Count the items in some ranges, without reading them."""
        place = self._current().bisect_left
        return sum([place(high) - place(low) for low, high in ranges])

    def scan(self, ranges: Ranges, limit: int, reverse: bool = False) -> list[bytes]:
        """Return the first items in some ranges; with ``reverse`` the last ones, last first."""
        items, found = self._current(), list[bytes]()
        for low, high in reversed(ranges) if reverse else ranges:
            found += islice(items.irange(low, high, (True, False), reverse), limit - len(found))
            if len(found) == limit:
                break
        return found

    def slices(self, ranges: Ranges, size: int = BATCH) -> Iterator[list[bytes]]:
        """Return the items in some ranges, a slice a step. The order may change between steps."""
        for low, high in ranges:
            begin = low
            while found := self.scan(((begin, high),), size):
                yield found
                begin = found[-1] + NEXT

    def clear(self) -> Iterator[None]:
        """Free the items in steps, because a million at once take 50 ms."""
        self.is_complete = False
        while self._items:
            for _ in range(min(4 * BATCH, len(self._items))):
                self._items.pop()
            yield None

    def _freeze_if_grown(self, size: int) -> None:
        # Only growth counts. A freeze also keeps the cycles of other code in the process that are
        # alive at that moment, so it must not recur while the data stay the same size.
        if size > self._frozen_size + _FREEZE_AFTER:
            self._frozen_size = size
            freeze_heap()


class KeyOrder(Order):
    """The keys of one database that have a value.

    :param shards: the dictionaries of the database, which are empty now.
    :param left_out: the prefixes of the keys that no client is shown.
    :param takes: decides which of the other keys belong to it; None if all do.
    :ivar followers: by prefix.
    :ivar listings: how many long listings read it. They go on when the database is dropped.
    """

    def __init__(
        self,
        shards: Sequence[dict[bytes, LogEntry]],
        left_out: tuple[bytes, ...],
        takes: Callable[[bytes], object] | None = None,
    ) -> None:
        super().__init__()
        self._shards, self._left_out, self._takes = shards, left_out, takes
        # For each key that has not joined the list yet: True if it came, and False if it went.
        self._waiting: dict[bytes, bool] = {}
        # The list and the waiting keys together have all keys of this many shards.
        self._covered = len(shards)
        # The steps of the build, once it has begun. All callers of `build` share them.
        self._steps: Iterator[None] | None = None
        self._lengths: dict[int, int] = {}
        self.followers: dict[bytes, dict[Follower, None]] = {}
        self.listings = 0
        self.is_complete = True

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """An entry was replaced. Without followers, the call may be left out for an overwrite."""
        if key.startswith(self._left_out) or (self._takes is not None and not self._takes(key)):
            return
        old = None if old is None or old[VALUE] is None else old
        new = None if new is None or new[VALUE] is None else new
        if (old is None) != (new is None):
            waiting = self._waiting
            if self.is_complete or hash(key) % len(self._shards) < self._covered:
                if waiting.pop(key, None) is None:
                    waiting[key] = old is None
                if len(waiting) >= BATCH and self.is_complete:
                    self._current()
        lengths = self._lengths
        for length in lengths if len(lengths) <= len(key) else range(len(key) + 1):
            if length <= len(key) and length in lengths:
                for follower in self.followers.get(key[:length], ()):
                    follower.on_change(key, old, new)

    def follow(self, prefix: bytes, follower: Follower) -> None:
        """Tell a follower of each write to a key that begins with a prefix."""
        self.followers.setdefault(prefix, {})[follower] = None
        self._lengths[len(prefix)] = self._lengths.get(len(prefix), 0) + 1

    def unfollow(self, prefix: bytes, follower: Follower) -> None:
        """End what :meth:`follow` began."""
        del self.followers[prefix][follower]
        if not self.followers[prefix]:
            del self.followers[prefix]
        self._lengths[len(prefix)] -= 1
        if not self._lengths[len(prefix)]:
            del self._lengths[len(prefix)]

    def discard(self) -> None:
        """Stop keeping the order until it is built again. A database that no client uses yet is
        loaded faster without it."""
        if self._covered:
            self._items, self._waiting = _Items(), {}
            self._covered, self._steps, self.is_complete = 0, None, False

    def build(self) -> Iterator[None]:
        """Complete the order, a slice a step. Several callers may take turns."""
        while not self.is_complete:
            self._steps = self._steps or chain(self._sort_shards(), self._add_waiting())
            if next(self._steps, True):
                self._steps, self.is_complete = None, True
            yield None

    def _sort_shards(self) -> Iterator[None]:
        """Fill the list by a sample sort, because appending is much faster than inserting.

        The keys are dealt into buckets, and these are sorted one by one. The bounds of the buckets
        come from the first shard, which is a random sample of the keys.
        """
        bounds = sorted(islice(self._shards[0], 0, None, _SAMPLE))
        buckets: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
        while self._covered < len(self._shards):
            # From now on, the keys that come to this shard or leave it are noted as waiting.
            entries, takes = list(self._shards[self._covered].values()), self._takes
            self._covered += 1
            for start in range(0, len(entries), 2 * BATCH):
                for entry in entries[start : start + 2 * BATCH]:
                    key = entry[KEY]
                    is_shown = entry[VALUE] is not None and not key.startswith(self._left_out)
                    if is_shown and (takes is None or takes(key)):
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
            # A step also takes what has come since the last one, so that the build ends.
            count = min(len(waiting), BATCH + max(0, len(waiting) - left), 4 * BATCH)
            self._merge(dict([waiting.popitem() for _ in range(count)]))
            left = len(waiting)
            yield None

    def _current(self) -> SortedList[bytes]:
        if self._waiting:
            waiting, self._waiting = self._waiting, {}
            self._merge(waiting)
        return self._items

    def _merge(self, changed: dict[bytes, bool]) -> None:
        add, discard = self._items.add, self._items.discard
        # In order, the searches of neighbours find their memory in the cache.
        for key in sorted(changed):
            if changed[key]:
                add(key)
            else:
                discard(key)
        self._freeze_if_grown(len(self._items))
