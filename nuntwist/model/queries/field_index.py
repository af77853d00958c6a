"""The field index, which sorts keys by a field of their values, such as ``votes``.

An item of such an index is the *sort key* of the field, followed by the key. Sort keys are byte
strings that compare as the field values do. So a field index is a sorted list of bytes, like the
key index, and an item can serve as a cursor. JSON types sort as follows:

    missing or null  <  false  <  true  <  numbers  <  strings  <  arrays and objects

A number is encoded as in the tuple layer of FoundationDB: the bits of its double, transformed so
that they sort bytewise. The difference between an integer and its double is appended, so that
whole numbers of any size sort exactly.

JavaScript writes a time with three decimals, and Python with six. Both get the sort key of the
longer form, so that the same instant compares as equal.

An index may sort by several fields, whose sort keys are then concatenated. The keys that pass a
filter (``where``) on the first fields are those whose items have a common prefix, so one index
serves all values of the filter.
"""

import re
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final, override

from nuntwist.base.log_entry import LogEntry
from nuntwist.model.database import StoredDatabase, is_secret
from nuntwist.model.json_values import parsed, parsed_in_part
from nuntwist.model.key_index import BATCH, SortedIndex
from nuntwist.model.queries.query import memory_of_paths
from nuntwist.model.ranges import END, NEXT, Ranges, clip

MAX_STRING: Final = 1_024
"""Only this many bytes of a string are used for sorting."""
EACH: Final = 48
"""The memory overhead of each key in the index, in bytes, not counting its sort key and name."""
_BASE: Final = 2_000
"""The memory of an empty index and its entry in the cache, in bytes."""
_STEP_KEYS: Final = 500
STEP_BYTES: Final = 64 << 10
"""One step of a build stops after it has parsed this many bytes of values."""
BYTES_PER_KEY: Final = 100
"""Parsing this many bytes of a value costs about as much as adding one key."""
_RUN: Final = 4_096
"""A build sorts about this many items in one step."""
_SAMPLE: Final = 128
"""While sorted runs are merged, one in this many entries of each run is sampled. The samples divide
the merge into steps of similar size."""
_AFTER_SECRETS: Final = b"%"
"""All keys that hold secrets begin with ``$``, and so sort before this string."""
LONG_VALUE: Final = 1_024
"""An index remembers the items of values that have more bytes than this."""
_NULL, _FALSE, _TRUE, _NUMBER, _STRING, _OTHER = (bytes([rank]) for rank in range(1, 7))
_STRING_END: Final = b"\x00\x01"
_SHORT_TIME: Final = re.compile(rb"\x05\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}(?=Z\x00\x01)")
"""Matches the sort key of a time with three decimals, up to the last decimal."""
_SHORT_TIME_LENGTH: Final = len("2026-01-01T00:00:00.000Z")
_DOUBLE = struct.Struct(">d")
_SORTED = struct.Struct(">QH")
_POSITIVE: Final = struct.Struct(">cdH")
_SIGN = 1 << 63
_ALL_BITS = (1 << 64) - 1
_MIDDLE = 1 << 15
_LONG_REST: Final = 128
"""The number of extra bytes in the sort key of a huge integer. They are used if the difference
between the integer and its nearest double does not fit in two bytes."""
_SORT_KEY: Final = (
    rb"(?:[\x01-\x03\x06]"
    rb"|\x04.{8}(?:(?:\x00\x00|\xff\xff).{%d}|..)"
    rb"|\x05[^\x00]*+(?:\x00\xff[^\x00]*+)*+\x00\x01)" % _LONG_REST
)
"""A regular expression that matches one sort key."""


def sort_key(value: object) -> bytes:
    """Return the sort key of a JSON value. No sort key is a prefix of another one."""
    if type(value) is int and 0 <= value <= 1 << 53:
        # A shortcut for the most common case: negating a double flips its sign bit.
        return _POSITIVE.pack(_NUMBER, -float(value), _MIDDLE)
    if isinstance(value, bool):
        return _TRUE if value else _FALSE
    if isinstance(value, int | float):
        double = float(value) + 0.0  # The sum turns -0.0 into 0.0.
        bits = int.from_bytes(_DOUBLE.pack(double))
        rest = int(value) - int(double)
        bits ^= _ALL_BITS if bits & _SIGN else _SIGN
        if -_MIDDLE < rest < _MIDDLE - 1:
            return _NUMBER + _SORTED.pack(bits, rest + _MIDDLE)
        whole_rest = (rest % (1 << 8 * _LONG_REST)).to_bytes(_LONG_REST)
        return _NUMBER + _SORTED.pack(bits, 0 if rest < 0 else 2 * _MIDDLE - 1) + whole_rest
    if isinstance(value, str):
        text = value[:MAX_STRING].encode()[:MAX_STRING]
        encoded = _STRING + text.replace(b"\x00", b"\x00\xff") + _STRING_END
        return pad_time(encoded) if len(text) == _SHORT_TIME_LENGTH else encoded
    return _NULL if value is None else _OTHER


def pad_time(item: bytes, start: int = 0) -> bytes:
    """If the sort key at the offset ``start`` of an item is a time with three decimals, extend it
    to six. Cursors need this too, because those of release 3.0.0 hold the time as it is stored."""
    time = _SHORT_TIME.match(item, start)
    return item if time is None else item[: time.end()] + b"000" + item[time.end() :]


def range_of_type(bound: bytes) -> tuple[bytes, bytes]:
    """Return the range of all sort keys that have the same JSON type as the sort key ``bound``."""
    if bound[:1] in (_FALSE, _TRUE):
        return _FALSE, _NUMBER
    return bound[:1], bytes([bound[0] + 1])


def sort_key_of_fields(value: object, paths: tuple[tuple[str, ...], ...]) -> bytes:
    """Return the concatenated sort keys of the fields at ``paths`` in a JSON value. An empty path
    stands for the whole value, and a missing field sorts as null."""
    joined = b""
    for path in paths:
        found = value
        for name in path:
            found = found.get(name) if type(found) is dict else None
        joined += sort_key(found)
    return joined


def empty_size(ranges: Ranges, paths: tuple[tuple[str, ...], ...]) -> int:
    """Return the bytes of an index without keys. Clients can request thousands of those."""
    bounds = sum(len(low) + len(high) for low, high in ranges)
    return _BASE + bounds + memory_of_paths(paths)


parsed_once: Final = lru_cache(maxsize=2)(parsed)
"""A cache, so that the old and new value of a write are parsed once for all indexes."""


class FieldIndex(SortedIndex):
    """An index that sorts some keys of a database by a field of their values.

    :param prefix: a prefix that all keys of the index share.
    :param ranges: the key ranges that the index covers; at least one.
    :param shows: a filter that selects the keys within these ranges; None for all.
    :param paths: the fields to sort by, most significant first; an empty path is the whole value.
        Without paths it sorts by key, for permission lists that cannot be expressed as ranges.
    :ivar size: its estimated memory, in bytes.
    """

    def __init__(
        self,
        database: StoredDatabase,
        prefix: bytes,
        ranges: Ranges,
        shows: Callable[[bytes], object] | None,
        paths: tuple[tuple[str, ...], ...],
    ) -> None:
        super().__init__()
        self.keys = database.key_index
        self.prefix = prefix
        self._find = database.find
        self._ranges = ranges
        self._shows = shows
        self._paths = paths
        self._skip_sort_keys: Any = re.compile(_SORT_KEY * len(paths), re.DOTALL).match
        # The build has read all keys before this one, so writes to those must update the index.
        self._built_to = b""
        # Changes are buffered here until the build has sorted the entries that it has read. True
        # means that the index entry was added, and False that it was removed.
        self._waiting: dict[bytes, bool] = {}
        self._is_sorted = False
        # For long values, the encoded sort key is cached, so that a removal need not parse the JSON
        # again.
        self._of_long: dict[bytes, bytes] = {}
        self.size = empty_size(ranges, paths)
        self.keys.follow(prefix, self)

    @override
    def key_of(self, item: bytes) -> bytes:
        return item[self._skip_sort_keys(item).end() :]

    @override
    def items_for(self, key: bytes, value: bytes) -> list[bytes]:
        if not self._covers(key):
            return []
        return self._items_of_value(key, None if is_secret(key) else parsed(value))

    def _items_of_value(self, key: bytes, value: object) -> list[bytes]:
        return [sort_key_of_fields(value, self._paths) + key]

    def _covers(self, key: bytes) -> bool:
        return bool(clip(self._ranges, key, key + NEXT) and (not self._shows or self._shows(key)))

    def _item(self, entry: LogEntry) -> bytes:
        key = entry.key
        if not self._paths:
            return key
        # Sort secrets as null, or a client could find their value by bisecting with query bounds.
        value = None if is_secret(key) else parsed_once(entry.value)
        item = sort_key_of_fields(value, self._paths) + key
        if len(entry.value or b"") > LONG_VALUE:
            self._of_long[key] = item
        return item

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """Move a changed key to its new place in the index, and notify the affected live
        queries."""
        if key < self._built_to and self._covers(key):
            self._update(key, old, new)

    def _update(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        before = None if old is None else self._of_long.pop(key, None) or self._item(old)
        after = None if new is None else self._item(new)
        if before != after:
            if before is not None:
                self._put(before, False)
            if after is not None:
                self._put(after, True)
        if before is not None and before != after:
            self._notify(before, old, new)
        if after is not None:
            self._notify(after, old, new)

    def _put(self, item: bytes, is_added: bool) -> None:
        self.size += EACH + len(item) if is_added else -EACH - len(item)
        # If a change of the same index entry is buffered, it must be the opposite change (an
        # addition or a removal), so the two cancel out.
        if self._waiting and self._waiting.pop(item, None) is not None:
            return
        if not self._is_sorted:
            self._waiting[item] = is_added
        elif is_added:
            self._items.add(item)
            self._freeze_if_grown(len(self._items))
        else:
            self._items.remove(item)

    def build(self, weight: int = 1) -> Iterator[int]:
        """Build the index, one slice per step. The key index must be complete.

        The items are collected in sorted runs, which are then merged. That is several times faster
        than inserting each item. Writes that arrive meanwhile are applied last.

        :param weight: the relative cost of one key, which is above 1 if the filter ``shows`` is
            slow.
        :return: for each step, the cost of parsing its values, as an equivalent number of keys.
        """
        size = maximum = max(1, _STEP_KEYS // weight)
        high = self._ranges[-1][1]
        runs: list[list[bytes]] = [[]]
        while keys := self.keys.scan(clip(self._ranges, self._built_to, high), size):
            if len(runs[-1]) >= _RUN:
                runs[-1].sort()
                runs.append([])
                self._freeze_if_grown(self.size // BYTES_PER_KEY)
            items, read = self._read(keys)
            runs[-1] += items
            self.size += EACH * len(items) + sum(map(len, items))
            # If long values ended this step early, fetch fewer keys next time, because the step
            # would not reach the rest.
            size = min(maximum, 2 * (max(1, len(items)) if read >= STEP_BYTES else size))
            yield read // BYTES_PER_KEY
        # Keys that are created from now on are added by `on_change`.
        self._built_to = END
        self._frozen_size = 0
        runs[-1].sort()
        yield from self._merge(runs)
        self._is_sorted = True
        while self._waiting:
            for _ in range(min(len(self._waiting), BATCH)):
                item, is_added = self._waiting.popitem()
                (self._items.add if is_added else self._items.remove)(item)
            yield 0
        self.is_complete = True

    def _read(self, keys: list[bytes]) -> tuple[list[bytes], int]:
        """Build the index entries for as many of ``keys`` as fit in one step. Return the entries,
        and the total bytes of the values read.

        The result is the same as from calling :meth:`_item` for each key, but processing all keys
        stage by stage saves many function calls.
        """
        self._built_to = keys[-1] + NEXT
        if self._shows is not None:
            keys = list(filter(self._shows, keys))
        if not (keys and self._paths):
            return keys, 0
        texts = [(entry and entry.value) or b"" for entry in map(self._find, keys)]
        if (read := sum(map(len, texts))) > STEP_BYTES:
            sums = list(accumulate(map(len, texts)))
            last = bisect_left(sums, STEP_BYTES)
            keys = keys[: last + 1]
            texts = texts[: last + 1]
            read = sums[last]
            self._built_to = keys[-1] + NEXT
        values = parsed_in_part(texts, self._paths)
        if keys[0] < _AFTER_SECRETS:
            values = [None if is_secret(k) else v for k, v in zip(keys, values, strict=True)]
        columns = []
        for path in self._paths:
            found = values
            for name in path:
                found = [value.get(name) if type(value) is dict else None for value in found]
            columns.append(map(sort_key, found))
        items = list(map(b"".join, zip(*columns, keys, strict=True)))
        if max(map(len, texts)) > LONG_VALUE:
            rows = zip(keys, items, texts, strict=True)
            self._of_long.update({key: item for key, item, text in rows if len(text) > LONG_VALUE})
        return items, read

    def _merge(self, runs: list[list[bytes]]) -> Iterator[int]:
        """Merge sorted runs into the index, about ``_RUN // 2`` entries per step. The boundaries
        between steps come from an evenly spaced sample of the runs."""
        sample: list[bytes] = []
        for number, run in enumerate(runs):
            # Runs often have similar values at the same position. With a common offset, their
            # samples would form clusters, and the steps between the clusters would be long.
            offset = number % _SAMPLE
            sample += run[offset::_SAMPLE]
        sample.sort()
        each = _RUN // 2 // _SAMPLE
        starts = [0] * len(runs)
        for bound in sample[each::each]:
            ends = [bisect_left(run, bound) for run in runs]
            self._append(runs, starts, ends)
            starts = ends
            yield 0
        self._append(runs, starts, list(map(len, runs)))
        # Free one run per step, because freeing all of them at once would visit every entry and
        # block the reactor.
        while len(runs) > 1:
            runs.pop()
            yield 0

    def _append(self, runs: list[list[bytes]], starts: list[int], ends: list[int]) -> None:
        items: list[bytes] = []
        for run, start, end in zip(runs, starts, ends, strict=True):
            items += run[start:end]
        items.sort()
        self._items.append_sorted(items)
        self._freeze_if_grown(len(self._items))

    def close(self) -> Iterator[None]:
        """Stop updating the index; return an iterator that frees its memory step by step."""
        self.keys.unfollow(self.prefix, self)
        self._of_long.clear()
        self.is_complete = False
        return self.clear()
