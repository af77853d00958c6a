"""Queries, and the parts of a sorted index that match them.

A query is served from a *selection*: an index (``SortedIndex``), plus the ranges in it that the
session's rights and the query's bounds allow. So each query costs a binary search and a short scan,
however large the database is. A *shallow* query collapses all keys below a further ``/`` into one
*level*, like the common prefixes of an S3 listing.
"""

import sys
from dataclasses import dataclass
from itertools import chain
from typing import Final

from msgspec import Struct

from nuntwist.model.key_index import BATCH, SortedIndex
from nuntwist.model.ranges import END, NEXT, Ranges, clip

MAX_IN_WINDOW: Final = 1_000
"""The maximum number of rows in the result of a live query, or of a shallow query (whose rows are
keys and collapsed prefixes)."""
MAX_WHERE: Final = 4
"""The maximum number of fields in the filter (``where``) of a query."""


def memory_of_paths(paths: tuple[tuple[str, ...], ...]) -> int:
    """Return the bytes that the field names in some paths take."""
    return sum(map(sys.getsizeof, chain(*paths)))


class IndexQuery(Struct, frozen=True):
    """The parameters of a query. Equal queries have the same result under the same rights.

    :ivar name: the id of a live query, which also names the subscription to it. It contains a
        space, so it cannot collide with a key.
    :ivar pattern: a prefix and ``*``.
    :ivar field: the path of the field to order by; empty for the whole value, and None to order by
        key.
    :ivar low: the inclusive lower bound in the sorted index; ``high`` is the exclusive upper bound.
    :ivar after: the cursor: where in the index the previous page of results ended; empty for the
        first page.
    :ivar where: the paths of the fields that the query filters by, sorted.
    :ivar wanted: the sort keys of the values that these fields must have, concatenated. The index
        sorts by these fields first, so ``low``, ``high`` and a cursor all begin with ``wanted``.
    :ivar has_limit: whether the client has chosen ``limit``, and so expects keys to be left out.
    """

    name: bytes
    pattern: bytes
    limit: int = MAX_IN_WINDOW
    reverse: bool = False
    field: tuple[str, ...] | None = None
    low: bytes = b""
    high: bytes = END
    after: bytes = b""
    count: bool = False
    shallow: bool = False
    where: tuple[tuple[str, ...], ...] = ()
    wanted: bytes = b""
    has_limit: bool = False

    @property
    def paths(self) -> tuple[tuple[str, ...], ...]:
        """The fields by which the index of the query sorts; empty if it sorts only by key."""
        return self.where if self.field is None else (*self.where, self.field)

    @property
    def prefix(self) -> bytes:
        """The prefix of all keys that the query can match."""
        return self.pattern.removesuffix(b"*")


@dataclass(slots=True)
class Selection:
    """The part of a sorted index that matches a query. A *name* is one row of the result: an item
    of the index or, in a shallow query, a *level* (a prefix that stands for all keys below it).

    :param ranges: the ranges of the index that contain exactly the keys that the session may see.
    """

    query: IndexQuery
    sorted_index: SortedIndex
    ranges: Ranges

    def __post_init__(self) -> None:
        query = self.query
        if query.low or query.high != END:
            self.ranges = clip(self.ranges, query.low, query.high)
        if query.after:
            self.ranges = self._beyond(self.name_of(query.after))

    def memory(self) -> int:
        """Return the bytes of the parts whose length a client chooses, such as the bounds."""
        query = self.query
        # A range often shares a bound with the query, and the set counts that bound once.
        texts = {query.pattern, query.low, query.high, query.after, query.wanted}
        texts.update(*self.ranges)
        return sum(map(len, texts)) + memory_of_paths(query.paths)

    def name_of(self, item: bytes) -> bytes:
        """Return the result row for an index entry. In a shallow query, a key with a further ``/``
        is collapsed into its prefix up to that slash (a *level*). Otherwise the row is the entry
        itself."""
        if not self.query.shallow or not item.startswith(self.query.prefix):
            return item
        return item[: item.find(b"/", len(self.query.prefix)) + 1] or item

    def is_level(self, name: bytes) -> bool:
        """Whether a result row is a collapsed prefix of a shallow query, which stands for all keys
        below it, as opposed to a single key."""
        return self.query.shallow and name[len(self.query.prefix) :].endswith(b"/")

    def end_of(self, name: bytes) -> bytes:
        """Return the exclusive upper bound of the index range that a result row stands for."""
        return name + (END if self.is_level(name) else NEXT)

    def count(self, name: bytes | None = None) -> int:
        """Count all matching keys, or only those that the result row ``name`` stands for."""
        ranges = self.ranges if name is None else clip(self.ranges, name, self.end_of(name))
        return self.sorted_index.count(ranges)

    def names(self, limit: int, after: bytes | None = None) -> list[bytes]:
        """Return up to ``limit`` result rows in query order, from the start or after a row."""
        sorted_index = self.sorted_index
        reverse = self.query.reverse
        ranges = self.ranges if after is None else self._beyond(after)
        if not self.query.shallow:
            return sorted_index.scan(ranges, limit, reverse)
        found: list[bytes] = []
        size = 1
        while len(found) < limit and (items := sorted_index.scan(ranges, size, reverse)):
            # Read consecutive plain keys in growing batches. At a collapsed prefix, skip all keys
            # below it with one search.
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
