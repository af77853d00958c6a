"""A view of an index that includes the writes which a transaction has not committed yet.

A transaction that works through a queue hides ever more items at the start of the index. A scan
must not read them all again, so adjacent hidden items are joined into a *run*, which a scan skips
with one search.
"""

from collections.abc import Iterator
from itertools import chain, islice, pairwise
from typing import override

from sortedcontainers import SortedList

from nuntwist.model.key_index import SortedIndex
from nuntwist.model.ranges import END, NEXT, Range, Ranges


class IndexOverlay(SortedIndex):
    """Hides the stored items of the written keys, and holds their new items itself.

    :param stored: the index, which must not change while this view is in use.
    :ivar change_count: how many of the transaction's changes the caller has recorded here.
    """

    def __init__(self, stored: SortedIndex) -> None:
        super().__init__()
        self._stored = stored
        self._hidden = SortedList[bytes]()
        # In turn, the first item of a run and the first stored item after that run.
        self._run_bounds = SortedList[bytes]()
        self._written: dict[bytes, list[bytes]] = {}
        self.change_count = 0

    def write(self, key: bytes, stored_value: bytes | None, value: bytes | None) -> None:
        """Record the latest value of a key; None stands for a missing key."""
        items = [] if value is None else self._stored.items_for(key, value)
        if key not in self._written and stored_value is not None:
            for item in self._stored.items_for(key, stored_value):
                self._hide(item)
        for item in self._written.get(key, ()):
            self._items.remove(item)
        self._written[key] = items
        for item in items:
            self._items.add(item)

    def _hide(self, item: bytes) -> None:
        self._hidden.add(item)
        (following,) = self._stored.scan(((item + NEXT, END),), 1) or [END]
        for bound in (item, following):
            # A bound that exists already belongs to an adjacent run, which this item joins.
            if bound in self._run_bounds:
                self._run_bounds.remove(bound)
            else:
                self._run_bounds.add(bound)

    @override
    def key_of(self, item: bytes) -> bytes:
        return self._stored.key_of(item)

    @override
    def count(self, ranges: Ranges) -> int:
        place = self._hidden.bisect_left
        hidden = sum(place(high) - place(low) for low, high in ranges)
        return self._stored.count(ranges) - hidden + super().count(ranges)

    @override
    def scan(self, ranges: Ranges, limit: int, reverse: bool = False) -> list[bytes]:
        items: list[bytes] = []
        for gap in self._between_runs(ranges, reverse):
            items += self._stored.scan((gap,), limit - len(items), reverse)
            if len(items) == limit:
                break
        items += super().scan(ranges, limit, reverse)
        return sorted(items, reverse=reverse)[:limit]

    def _between_runs(self, ranges: Ranges, reverse: bool) -> Iterator[Range]:
        """Yield the parts of ``ranges`` that have no hidden item, in the order of a scan."""
        bounds = self._run_bounds
        for low, high in reversed(ranges) if reverse else ranges:
            inner = bounds.irange(low, high, (False, False), reverse)
            if reverse:
                parts = pairwise(chain([high], inner, [low]))
                begins_in_run = bounds.bisect_left(high) % 2
            else:
                parts = pairwise(chain([low], inner, [high]))
                begins_in_run = bounds.bisect_right(low) % 2
            for first, last in islice(parts, begins_in_run, None, 2):
                yield (last, first) if reverse else (first, last)
