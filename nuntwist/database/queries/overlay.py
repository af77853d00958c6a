"""A view of an index that includes the writes which a transaction has not committed yet."""

from __future__ import annotations

from sortedcontainers import SortedSet

from nuntwist.database.key_index import SortedIndex
from nuntwist.database.ranges import Ranges


class IndexOverlay(SortedIndex):
    """Hides the stored items of the written keys, and holds their new items itself.

    :param stored: the index, which must not change while this view is in use.
    :ivar change_count: how many of the transaction's changes the caller has recorded here.
    """

    def __init__(self, stored: SortedIndex) -> None:
        super().__init__()
        self._stored = stored
        self._hidden: SortedSet[bytes] = SortedSet()
        self._written: dict[bytes, list[bytes]] = {}
        self.change_count = 0

    def write(self, key: bytes, stored_value: bytes | None, value: bytes | None) -> None:
        """Record the latest value of a key; None stands for a missing key."""
        items = [] if value is None else self._stored.items_for(key, value)
        if key not in self._written and stored_value is not None:
            self._hidden.update(self._stored.items_for(key, stored_value))
        for item in self._written.get(key, ()):
            self._items.remove(item)
        self._written[key] = items
        self._items.update(items)

    def key_of(self, item: bytes) -> bytes:
        return self._stored.key_of(item)

    def count(self, ranges: Ranges) -> int:
        place = self._hidden.bisect_left
        hidden = sum(place(high) - place(low) for low, high in ranges)
        return self._stored.count(ranges) - hidden + super().count(ranges)

    def scan(self, ranges: Ranges, limit: int, reverse: bool = False) -> list[bytes]:
        # The second attempt reads enough to make up for every hidden item.
        for size in (limit, limit + len(self._hidden)):
            stored = self._stored.scan(ranges, size, reverse)
            items = [item for item in stored if item not in self._hidden]
            if len(items) == len(stored):
                break
        items += super().scan(ranges, limit, reverse)
        return sorted(items, reverse=reverse)[:limit]
