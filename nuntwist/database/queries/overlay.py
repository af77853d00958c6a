"""A view of an index that includes the writes which a transaction has not committed yet."""

from __future__ import annotations

from sortedcontainers import SortedList

from nuntwist.database.key_index import SortedIndex
from nuntwist.database.ranges import Ranges


class IndexOverlay(SortedIndex):
    """Hides the stored items of the written keys, and holds their new items itself.

    :param stored: the index, which must not change while this view is in use.
    :ivar write_count: how many writes :meth:`write` has recorded.
    """

    def __init__(self, stored: SortedIndex) -> None:
        super().__init__()
        self._stored = stored
        self._hidden = SortedList[bytes]()
        self._written: dict[bytes, list[bytes]] = {}
        self.write_count = 0

    def write(self, key: bytes, stored_value: bytes | None, value: bytes | None) -> None:
        """Record the latest value of a key; None stands for a missing key."""
        items = [] if value is None else self._stored.items_for(key, value)
        self.write_count += 1
        if key not in self._written and stored_value is not None:
            self._hidden.update(self._stored.items_for(key, stored_value))
        for item in self._written.get(key, ()):
            self._items.remove(item)
        self._written[key] = items
        self._items.update(items)

    def key_of(self, item: bytes) -> bytes:
        return self._stored.key_of(item)

    def count(self, ranges: Ranges) -> int:
        return self._stored.count(ranges) - len(self._hidden_in(ranges)) + super().count(ranges)

    def scan(self, ranges: Ranges, limit: int, reverse: bool = False) -> list[bytes]:
        hidden = self._hidden_in(ranges)
        stored = self._stored.scan(ranges, limit + len(hidden), reverse)
        items = [item for item in stored if item not in hidden]
        items += super().scan(ranges, limit, reverse)
        return sorted(items, reverse=reverse)[:limit]

    def _hidden_in(self, ranges: Ranges) -> set[bytes]:
        hidden: set[bytes] = set()
        for low, high in ranges:
            hidden.update(self._hidden.irange(low, high, (True, False)))
        return hidden
