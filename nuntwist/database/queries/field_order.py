"""Orders by a field of the values, such as ``votes``.

An item of such an order is the *sort key* of the field, followed by the key. Sort keys are byte
strings that compare as the fields do, so an order is a sorted list of bytes like that of the keys,
and an item serves as a cursor:

    missing or null  <  false  <  true  <  numbers  <  strings  <  arrays and objects

A number is stored as in the tuple layer of FoundationDB: the bits of its double, changed so that
they sort. What a whole number has beyond its double follows, so counters of 64 bits sort exactly.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final, Protocol

from nuntwist.base.log_entry import KEY, VALUE, LogEntry
from nuntwist.database.database import Database, is_secret
from nuntwist.database.json_values import parsed
from nuntwist.database.key_order import Order
from nuntwist.database.ranges import NEXT, Ranges, clip

LONGEST_STRING: Final = 1_024
"""Bytes of a string that decide its place."""
EACH: Final = 48
"""Bytes of an item beside its content."""
_STEP_KEYS: Final = 300
_STEP_BYTES: Final = 64 << 10
"""Bytes of values that one step of a build parses, unless one value is longer."""
_BYTES_PER_KEY: Final = 100
"""To parse so many bytes of a value is as much work as to add a key."""
_LONG_VALUE: Final = 1_024
_NULL, _FALSE, _TRUE, _NUMBER, _STRING, _OTHER = (bytes([rank]) for rank in range(1, 7))
_STRING_END: Final = b"\x00\x01"
_DOUBLE, _SORTED = struct.Struct(">d"), struct.Struct(">QH")
_SIGN, _ALL_BITS, _MIDDLE = 1 << 63, (1 << 64) - 1, 1 << 15


def sort_key(value: object) -> bytes:
    """Return the sort key of a JSON value. No sort key is a prefix of another one."""
    if isinstance(value, bool):
        return _TRUE if value else _FALSE
    if isinstance(value, int | float):
        double = float(value) + 0.0  # The sum turns -0.0 into 0.0.
        bits = int.from_bytes(_DOUBLE.pack(double))
        beyond = max(-_MIDDLE, min(int(value) - int(double), _MIDDLE - 1))
        bits ^= _ALL_BITS if bits & _SIGN else _SIGN
        return _NUMBER + _SORTED.pack(bits, beyond + _MIDDLE)
    if isinstance(value, str):
        text = value[:LONGEST_STRING].encode()[:LONGEST_STRING]
        return _STRING + text.replace(b"\x00", b"\x00\xff") + _STRING_END
    return _NULL if value is None else _OTHER


_parsed: Final = lru_cache(maxsize=2)(parsed)
"""The values of a write are parsed once for all orders."""


class ItemFollower(Protocol):
    """Something that is told of the changes in an order."""

    def on_item_change(self, old: bytes | None, new: bytes | None) -> None:
        """The key of an item was written; ``old`` or ``new`` is None if it came or went."""


class FieldOrder(Order):
    """Some keys of a database, in the order of a field of their values.

    :param prefix: all its keys begin with it.
    :param ranges: where its keys are; at least one.
    :param shows: decides whether a key in these ranges belongs to it; None if all do.
    :param field: the names that lead to the field; empty for the value itself. With None it is
        in the order of the keys, which serves rights that ranges cannot express.
    :param depth: the number of segments that make a *group*. Each item begins with its group, so
        one order serves all prefixes of that many segments, such as the rooms of a chat. All its
        keys must have more segments than that.
    :ivar size: the memory of its items, in bytes.
    :ivar windows: those who are told of the changes in a group, by its prefix.
    """

    def __init__(
        self,
        database: Database,
        prefix: bytes,
        ranges: Ranges,
        shows: Callable[[bytes], bool] | None,
        field: tuple[str, ...] | None,
        depth: int = 0,
    ) -> None:
        super().__init__()
        self.keys, self.prefix, self._find = database.order, prefix, database.find
        self._ranges, self._shows, self._field = ranges, shows, field
        self._depth = depth
        # The keys before this one were read by the build, so a write to them counts.
        self._built_to = b""
        # The items of long values are kept, so that a removal does not have to parse them.
        self._of_long: dict[bytes, bytes] = {}
        self.size = 0
        self.windows: dict[bytes, dict[ItemFollower, None]] = {}
        self.keys.follow(prefix, self)

    def key_of(self, item: bytes) -> bytes:
        if self._field is None:
            return item
        if self._depth:
            item = item.split(b"/", self._depth)[-1]
        if item[:1] == _STRING:
            return item.partition(_STRING_END)[2]
        return item[1 + _SORTED.size :] if item[:1] == _NUMBER else item[1:]

    def _group_of(self, key: bytes) -> bytes:
        return key.removesuffix(key.split(b"/", self._depth)[-1]) if self._depth else b""

    def follow(self, group: bytes, window: ItemFollower) -> None:
        """Tell a follower of the changes in a group, which is empty in an order without groups."""
        self.windows.setdefault(group, {})[window] = None

    def unfollow(self, group: bytes, window: ItemFollower) -> None:
        """End what :meth:`follow` began."""
        del self.windows[group][window]
        if not self.windows[group]:
            del self.windows[group]

    def _item(self, entry: LogEntry) -> bytes:
        key = entry[KEY]
        if self._field is None:
            return key
        # Bounds would let a client search for the value of a secret.
        value = None if is_secret(key) else _parsed(entry[VALUE])
        for name in self._field:
            value = value.get(name) if isinstance(value, dict) else None
        item = self._group_of(key) + sort_key(value) + key
        if len(entry[VALUE] or b"") > _LONG_VALUE:
            self._of_long[key] = item
        return item

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """A key below the prefix has changed."""
        if not (self.is_complete or key < self._built_to):
            return
        if not clip(self._ranges, key, key + NEXT) or (self._shows and not self._shows(key)):
            return
        before = None if old is None else self._of_long.pop(key, None) or self._item(old)
        after = new and self._item(new)
        if before != after:
            if before is not None:
                self._items.remove(before)
                self.size -= EACH + len(before)
            if after is not None:
                self._add(after)
        for window in self.windows.get(self._group_of(key), ()):
            window.on_item_change(before, after)

    def _add(self, item: bytes) -> None:
        self._items.add(item)
        self.size += EACH + len(item)
        self._freeze_if_grown(len(self._items))

    def build(self, weight: int = 1) -> Iterator[int]:
        """Read the keys, a slice a step. The order of the keys must be complete.

        :param weight: how many times the usual work a key takes, because of ``shows``.
        :return: for each step, the number of keys that would be as much work as its values were.
        """
        size = max(1, _STEP_KEYS // weight)
        high = self._ranges[-1][1]
        while keys := self.keys.scan(clip(self._ranges, self._built_to, high), size):
            read = 0
            for key in keys:
                entry, self._built_to = self._find(key), key + NEXT
                if entry is not None and (self._shows is None or self._shows(key)):
                    self._add(self._item(entry))
                    read += len(entry[VALUE] or b"")
                    if read > _STEP_BYTES:
                        break
            yield read // _BYTES_PER_KEY
        self.is_complete = True

    def close(self) -> Iterator[None]:
        """Stop following the keys; return the steps that free the items."""
        self.keys.unfollow(self.prefix, self)
        self._of_long.clear()
        return self.clear()
