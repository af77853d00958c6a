"""Queries, and the items of an order that answer one.

A query is answered from a *selection*: an order, and the ranges in it that the session may see and
the bounds allow. So each query is a binary search and a short scan, whatever the database holds.
A shallow query folds the keys below a further ``/`` into one *level*, as a listing of S3 does.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from nuntwist.database.key_order import BATCH, Order
from nuntwist.database.ranges import END, NEXT, Ranges, clip

MOST_IN_WINDOW: Final = 1_000
"""Keys of a live query, and keys and levels of a shallow one."""


@dataclass(frozen=True, slots=True)
class Query:
    """What a client asks for. Equal queries have the same answer under the same rights.

    :ivar name: the id of its window, and the name of a subscription to that. No key can have this
        name, because it has a space.
    :ivar pattern: a key, or a prefix and ``*``.
    :ivar field: the names that lead to the field to order by; empty for the value itself, and
        None for the key.
    :ivar low: the first item that the bounds allow; ``high`` is the first one beyond them.
    :ivar after: the item or level after which the answer begins; empty for the first.
    :ivar group: what its items begin with, in an order with groups.
    """

    name: bytes
    pattern: bytes
    limit: int = MOST_IN_WINDOW
    reverse: bool = False
    field: tuple[str, ...] | None = None
    low: bytes = b""
    high: bytes = END
    after: bytes = b""
    count: bool = False
    shallow: bool = False
    group: bytes = b""

    @property
    def prefix(self) -> bytes:
        """What all its keys begin with."""
        return self.pattern.removesuffix(b"*")

    def grouped(self) -> Query:
        """Return this query for an order in which its prefix is a group."""
        group = self.prefix
        low, high, after = group + self.low, group + self.high, self.after and group + self.after
        return replace(self, low=low, high=high, after=after, group=group)


@dataclass(slots=True)
class Selection:
    """The items that match a query. A *name* is one of them, or a level.

    :param ranges: of the order, which hold just the keys that the session may see.
    """

    query: Query
    order: Order
    ranges: Ranges

    def __post_init__(self) -> None:
        query = self.query
        self.ranges = clip(self.ranges, query.low, query.high)
        if query.after:
            self.ranges = self._beyond(self.name_of(query.after))

    def name_of(self, item: bytes) -> bytes:
        """Return the level that an item is folded into, or else the item."""
        if not self.query.shallow or not item.startswith(self.query.prefix):
            return item
        return item[: item.find(b"/", len(self.query.prefix)) + 1] or item

    def is_level(self, name: bytes) -> bool:
        """Whether a name is a level."""
        return self.query.shallow and name[len(self.query.prefix) :].endswith(b"/")

    def end_of(self, name: bytes) -> bytes:
        """Return the first byte string after the items of a name."""
        return name + (END if self.is_level(name) else NEXT)

    def count(self, name: bytes | None = None) -> int:
        """Count all items, or those of one name."""
        ranges = self.ranges if name is None else clip(self.ranges, name, self.end_of(name))
        return self.order.count(ranges)

    def names(self, limit: int, after: bytes | None = None) -> list[bytes]:
        """Return the first names in the direction of the query, or those after a name."""
        order, reverse = self.order, self.query.reverse
        ranges = self.ranges if after is None else self._beyond(after)
        if not self.query.shallow:
            return order.scan(ranges, limit, reverse)
        found: list[bytes] = []
        size = 1
        while len(found) < limit and (items := order.scan(ranges, size, reverse)):
            # Runs of plain keys are read together; a level is skipped with one search.
            size = min(2 * size, BATCH)
            for item in items:
                found.append(self.name_of(item))
                if self.is_level(found[-1]):
                    size = 1
                    break
            ranges = self._beyond(found[-1])
        return found[:limit]

    def _beyond(self, name: bytes) -> Ranges:
        if self.query.reverse:
            return clip(self.ranges, b"", name)
        return clip(self.ranges, self.end_of(name), END)
