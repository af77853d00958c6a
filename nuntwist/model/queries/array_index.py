"""The array index, which finds the keys whose array contains a value.

In a filter, ``tags[]`` stands for any element of the array ``tags``. The index is a field index
with one item for each distinct element. A query fixes the element, so it finds each key once.

Each item repeats the key and the other sort keys, so a short value could need a large index. A
value that exceeds ``MAX_ELEMENTS`` or ``MAX_BYTES`` is *oversized*, and gets no items. An index
must not be read while it covers such a value. To prevent that, the rules refuse to write one to an
array that they list in ``where``.

One request can change a thousand arrays, which is too much work for one reactor iteration. The
index then keeps a *backlog* of the changed keys, and is incomplete until it has applied them in
slices.
"""

from collections.abc import Callable, Collection, Iterator
from typing import Final, Protocol, override

from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.model.database import StoredDatabase, is_secret
from nuntwist.model.key_index import BATCH
from nuntwist.model.queries.field_index import (
    BYTES_PER_KEY,
    EACH,
    LONG_VALUE,
    STEP_BYTES,
    FieldIndex,
    parsed_once,
    sort_key,
    sort_key_of_fields,
)
from nuntwist.model.ranges import NEXT, Ranges

MAX_ELEMENTS: Final = 256
"""The maximum length of an indexed array."""
MAX_BYTES: Final = 64 << 10
"""The maximum memory of the items of one value in one index."""
LIMITS: Final = f"at most {MAX_ELEMENTS} elements and {MAX_BYTES >> 10} KiB of index"
"""The limits of an array, as error messages state them."""
_MARK: Final = "[]"
_Path = tuple[str, ...]


def is_array(path: _Path) -> bool:
    """Whether a path stands for the elements of an array."""
    return bool(path) and path[-1].endswith(_MARK)


def check_paths(where: Collection[_Path] = (), order_by: Collection[_Path] = ()) -> None:
    """Check the use of ``[]`` in the fields of one filter, and in fields to sort by.

    :raise ValueError: if no index can serve them.
    """
    if any(_MARK in name for path in order_by for name in path):
        raise ValueError("`order_by` cannot sort by the elements of an array, so it takes no []")
    for text in map(".".join, where):
        field = text.removesuffix(_MARK)
        if _MARK in field or field.endswith("."):
            raise ValueError('in `where`, [] follows the last name of a field, as in "a.tags[]"')
    if sum(map(is_array, where)) > 1:
        raise ValueError("`where` takes only one array")


def items_of(key: bytes, value: object, paths: tuple[_Path, ...]) -> list[bytes] | None:
    """Return the items of a JSON value in an array index; None if the value is oversized.

    :param paths: the fields that the index sorts by, of which one is an array.
    """
    place = list(map(is_array, paths)).index(True)
    *parents, last = paths[place]
    array = value
    if last != _MARK:
        for name in (*parents, last.removesuffix(_MARK)):
            array = array.get(name) if type(array) is dict else None
    if type(array) is not list:
        return []
    if len(array) > MAX_ELEMENTS:
        return None
    elements = dict.fromkeys(map(sort_key, array))
    head = sort_key_of_fields(value, paths[:place])
    tail = sort_key_of_fields(value, paths[place + 1 :]) + key
    size = len(elements) * (EACH + len(head) + len(tail)) + sum(map(len, elements))
    if size > MAX_BYTES:
        return None
    return [head + element + tail for element in elements]


class IndexOwner(Protocol):
    """The cache that holds array indexes. An index calls it in the middle of a write."""

    def may_update(self) -> bool:
        """Whether this reactor iteration has time to index another array."""

    def count_updates(self, count: int) -> None:
        """Record that a write has visited so many items."""

    def on_unreadable(self, index: ArrayIndex) -> None:
        """Called when an index gets its first oversized value, or becomes incomplete. The owner
        must then run :meth:`ArrayIndex.apply_backlog`, unless the index is being built."""


class ArrayIndex(FieldIndex):
    """A field index in which one of ``paths`` stands for the elements of an array.

    :ivar oversized: the keys that are missing from the index, because their values are oversized.
    """

    def __init__(
        self,
        database: StoredDatabase,
        prefix: bytes,
        ranges: Ranges,
        shows: Callable[[bytes], object] | None,
        paths: tuple[_Path, ...],
        owner: IndexOwner,
    ) -> None:
        super().__init__(database, prefix, ranges, shows, paths)
        self._owner = owner
        # For each key whose change was postponed, the entry that the index still reflects.
        self._backlog: dict[bytes, LogEntry | None] = {}
        self.oversized: dict[bytes, None] = {}
        # The items of long values, so that a removal need not parse the JSON again.
        self._items_of_long: dict[bytes, list[bytes]] = {}

    @override
    def _items_of_value(self, key: bytes, value: object) -> list[bytes]:
        items = items_of(key, value, self._paths)
        if items is None:
            raise CommandError(f"a queried array may have {LIMITS}".encode(), ErrorKind.TOO_LARGE)
        return items

    def _items_of(self, entry: LogEntry) -> list[bytes] | None:
        # A filter on a secret would let a client guess its value.
        if is_secret(entry.key):
            return []
        return items_of(entry.key, parsed_once(entry.value), self._paths)

    def _register(self, entry: LogEntry) -> list[bytes]:
        """Return the items of a new value, and record whether it is oversized."""
        items = self._items_of(entry)
        if items is None:
            self.oversized[entry.key] = None
            self.size += EACH
            return []
        if len(entry.value or b"") > LONG_VALUE:
            self._items_of_long[entry.key] = items
        return items

    def _unregister(self, entry: LogEntry) -> list[bytes]:
        """Undo :meth:`_register`, and return the same items."""
        key = entry.key
        if key in self.oversized:
            del self.oversized[key]
            self.size -= EACH
            return []
        if key in self._items_of_long:
            return self._items_of_long.pop(key)
        return self._items_of(entry) or []

    @override
    def _update(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        was_complete = self.is_complete
        had_oversized = bool(self.oversized)
        if key not in self._backlog and self._owner.may_update():
            self._owner.count_updates(self._apply(old, new))
        else:
            self.is_complete = False
            if self._backlog.setdefault(key, old) is None and new is None:
                del self._backlog[key]
        if was_complete != self.is_complete or (self.oversized and not had_oversized):
            self._owner.on_unreadable(self)

    def _apply(self, old: LogEntry | None, new: LogEntry | None) -> int:
        """Replace the items of one value by those of another; return how many were visited."""
        before = dict.fromkeys(self._unregister(old) if old else ())
        after = dict.fromkeys(self._register(new) if new else ())
        items = before | after
        for item in items:
            if (item in before) != (item in after):
                self._put(item, item in after)
            self._notify(item, old, new)
        return len(items)

    @override
    def build(self, weight: int = 1) -> Iterator[int]:
        yield from super().build(weight)
        for _ in self.apply_backlog():
            yield 0

    def apply_backlog(self) -> Iterator[None]:
        """Apply the postponed changes, one slice per step. The index is complete afterwards."""
        self.is_complete = False
        while self._backlog:
            yield None
            work = 0
            while self._backlog and work < BATCH:
                key, old = self._backlog.popitem()
                entry = self._find(key)
                text = entry and entry.value
                work += 1 + len(text or b"") // BYTES_PER_KEY
                work += self._apply(old, None if text is None else entry)
        self.is_complete = True

    @override
    def _read(self, keys: list[bytes]) -> tuple[list[bytes], int]:
        items: list[bytes] = []
        cost = 0
        for key in keys:
            self._built_to = key + NEXT
            entry = self._find(key)
            if entry is None or (self._shows and not self._shows(key)):
                continue
            added = self._register(entry)
            items += added
            cost += len(entry.value or b"") + BYTES_PER_KEY * len(added)
            if cost >= STEP_BYTES:
                break
        return items, cost

    @override
    def close(self) -> Iterator[None]:
        self._items_of_long.clear()
        return super().close()
