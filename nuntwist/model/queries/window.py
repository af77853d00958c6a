"""A window: the result of a live query, kept current while the database changes.

A write is only compared with the two ends of the window, and queued if it lies between them.
``refresh`` later processes the queued items, and then trims or refills the far end, so its cost is
proportional to the change. It runs between transactions, so no client sees a half-updated window.

A *name* is one row of the window: an item of the sorted index, or a prefix (*level*) that stands
for many keys in a shallow query. The window records the sequence number at which each name last
changed, so it can serve sessions that know different earlier states, and holds nothing for each.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import filterfalse, islice
from typing import Any, Final, NamedTuple

from msgspec import json

from nuntwist.base.log_entry import LogEntry
from nuntwist.model.database import StoredDatabase
from nuntwist.model.json_values import encode_entry
from nuntwist.model.queries.query import Selection
from nuntwist.model.ranges import END

UNKNOWN: Final = -1
"""Stands in for the sequence number of a session that has never been sent the live query's
result."""
SPARE_NAMES: Final = 32
"""To compute differences, a live query remembers the rows that have left its result. It remembers
as many as the result has rows, plus this many."""
SPARE_ITEMS: Final = 256
"""A live query is recomputed from scratch if the number of its queued writes exceeds twice the
number of its rows plus this constant."""
_BASE: Final = 2_000
_EACH: Final = 100
"""The estimated memory in bytes of a live query itself (``_BASE``), and of each current or
remembered row (``_EACH``)."""


class Difference(NamedTuple):
    """How the result of a live query has changed.

    :ivar text: the rows that entered, moved or left, as a JSON object; empty if there are none.
    :ivar keys: the keys that have entered the result, or were written while in it.
    """

    text: bytes
    keys: list[bytes]


class RowCursor(NamedTuple):
    """A place among the rows of a result, which are ordered by their last change and then by name.

    :ivar name: the last row before the cursor; None for all rows with that sequence number.
    """

    sequence: int
    name: bytes | None = None


BEFORE_ALL_ROWS: Final = RowCursor(UNKNOWN, b"")


class ChangedRows(NamedTuple):
    """The rows of a result that have changed at or after the sequence number ``since``. The three
    lists are parallel, and ordered as ``RowCursor`` describes."""

    since: int
    sequences: list[int]
    names: list[bytes]
    keys: list[bytes]

    def start_after(self, cursor: RowCursor) -> int:
        """Return the place of the first row after a cursor."""
        end = bisect_right(self.sequences, cursor.sequence)
        if cursor.name is None:
            return end
        start = bisect_left(self.sequences, cursor.sequence)
        return bisect_right(self.names, cursor.name, start, end)

    def cursor_at(self, end: int) -> RowCursor:
        """Return the cursor after the first ``end`` rows; there must be at least one."""
        return RowCursor(self.sequences[end - 1], self.names[end - 1])


class _History(NamedTuple):
    """When a row last changed, last entered the result, and first entered it (sequence numbers)."""

    changed: int = UNKNOWN
    entered: int = UNKNOWN
    first_entered: int = UNKNOWN


_FROM_THE_START: Final = _History()


def _after(histories: dict[bytes, _History], known: int) -> dict[bytes, _History]:
    found = {}
    for name, history in reversed(histories.items()):
        if history.changed <= known:
            break
        found[name] = history
    return found


class Window:
    """The current result of one live query, shared by all sessions with the same rights.

    :ivar name: the id of the window in messages to clients.
    :ivar pattern: the pattern of its query.
    :ivar is_count: whether its query only counts keys.
    :ivar size: its estimated memory in bytes, which counts against the node's limit for watches.
    :ivar is_stale: whether relevant writes have arrived since the last refresh.
    """

    def __init__(self, database: StoredDatabase, selection: Selection) -> None:
        self._database = database
        self._selection = selection
        self.name = selection.query.name
        self.pattern = selection.query.pattern
        self.is_count = selection.query.count
        self._query = selection.query
        self._sorted_index = selection.sorted_index
        # The rows of the result, in ascending order even if the query is reversed.
        self._names: list[bytes] = []
        # Their total length. The cached text of the result, and a shallow query, hold copies.
        self._name_bytes = 0
        self._query_bytes = selection.memory()
        # The longest text that is cached. Long bounds or keys do not raise it.
        self._cache_limit = 0
        # The number of keys that each row stands for. It is 1 unless the row is a collapsed prefix
        # of a shallow query.
        self._counts: dict[bytes, int] = {}
        self._total = selection.count() if self._query.count else 0
        # The index entries written since the last refresh; None if there were too many to keep.
        self._pending: list[bytes] | None = []
        # The sequence numbers of the rows that have changed, and of the rows that have left the
        # result, oldest first.
        self._changed: dict[bytes, _History] = {}
        self._left: dict[bytes, _History] = {}
        # Changes are remembered from this sequence number on. A session whose state is older is
        # sent the whole result.
        self._remembers_from = 0
        # A write outside this range of the index cannot change the result.
        self._low = self._query.low
        self._high = self._query.high
        # Whether a query without a limit matches more rows than fit, and the sequence number at
        # which that last changed.
        self._is_truncated = False
        self._truncation_changed = UNKNOWN
        self._whole = b""
        self._encoded_entries: bytes | None = None
        self._changed_rows: ChangedRows | None = None
        if not self._query.count:
            self._fill({})
        self.size = 0
        self.is_stale = False

    def on_writes(self, items: list[bytes]) -> None:
        """Queue the writes that may change the result. ``items`` holds the index entries of the
        written keys, in ascending order."""
        first = bisect_left(items, self._low)
        if first == len(items) or items[first] >= self._high:
            return
        self.is_stale = True
        if self._pending is not None and not self._query.count:
            end = bisect_left(items, self._high, first)
            if len(self._pending) + end - first > 2 * len(self._names) + SPARE_ITEMS:
                self._pending = None
            else:
                self._pending += items[first:end]

    def growth(self) -> int:
        """Raise ``size`` to cover the live query's current memory, and return the increase in
        bytes."""
        names = len(self._names) + len(self._changed) + len(self._left)
        overhead = _BASE + _EACH * (1 << names.bit_length())
        self._cache_limit = max(self._cache_limit, overhead)
        more = max(0, overhead + self._query_bytes + self._name_bytes - self.size)
        self.size += more
        return more

    def entries(self, keys: Iterable[bytes]) -> Iterator[LogEntry]:
        """Yield the current log entries of the given keys, skipping keys that have none."""
        return filter(None, map(self._database.find, keys))

    def whole(self) -> bytes:
        """Return the complete result as a JSON object, for a session that has no earlier state to
        update."""
        if self._whole:
            return self._whole
        names = self._names[::-1] if self._query.reverse else self._names
        keys = {"keys": list(map(self._text, names)), **self._levels(names)}
        whole = self._encode({"count": self._total} if self._query.count else keys)
        if len(whole) <= self._cache_limit:
            self._whole = whole
        return whole

    def encoded_entries(self, most: int) -> bytes | None:
        """Return the keys and values of the result as comma-separated JSON objects, for a new
        watcher. The result must be up to date. The text is kept until the next refresh.

        :param most: the maximum length of the text, in bytes.
        :return: None if the text is longer than that, or too long to be cached.
        """
        if self._encoded_entries is None:
            room = min(most, self._cache_limit)
            texts = []
            for entry in self.entries(self._keys_of(self._names)):
                # Check the size first, so that a value which cannot fit is not encoded.
                if len(entry.key) + len(entry.value or b"") > room:
                    return None
                texts.append(encode_entry(entry))
                room -= len(texts[-1]) + 1
                if room < 0:
                    return None
            self._encoded_entries = b",".join(texts)
        return self._encoded_entries

    def _keys_of(self, names: list[bytes]) -> list[bytes]:
        is_level = self._selection.is_level
        return [self._sorted_index.key_of(name) for name in names if not is_level(name)]

    def refresh(self, sequence: int) -> bool:
        """Apply the queued writes to the query's result; return whether anything has changed.

        :param sequence: the sequence number of these changes, which must increase with each call.
        """
        pending = self._pending
        self._pending = []
        self._encoded_entries = None
        self._changed_rows = None
        self.is_stale = False
        selection = self._selection
        if self._query.count:
            total = selection.count()
            if total == self._total:
                return False
            self._total = total
            self._whole = b""
            self._remembers_from = sequence
            return True
        # For each affected row, the number of keys that it stood for before this refresh; 0 if it
        # was not in the result.
        before: dict[bytes, int] = {}
        if pending is None:
            before, self._counts = self._counts, {}
            self._names.clear()
            self._name_bytes = 0
        for name in dict.fromkeys(map(selection.name_of, pending or ())):
            self._set(name, selection.count(name), before)
        was_truncated = self._is_truncated
        self._fill(before)
        has_changed = self._remember(before, sequence)
        if self._is_truncated == was_truncated:
            return has_changed
        self._truncation_changed = sequence
        self._whole = b""
        return True

    def _remember(self, before: dict[bytes, int], sequence: int) -> bool:
        has_changed = False
        for name, had in before.items():
            count = self._counts.get(name, 0)
            if had == count and (not count or self._selection.is_level(name)):
                continue
            has_changed = True
            old = self._changed.pop(name, None) or self._left.pop(name, None)
            _, entered, first_entered = old or (
                _FROM_THE_START if had else _History(first_entered=sequence)
            )
            history = _History(sequence, entered if had else sequence, first_entered)
            (self._changed if count else self._left)[name] = history
            if had != count:
                self._whole = b""
        for name in list(islice(self._left, max(0, len(self._left) - self._most_left(before)))):
            self._remembers_from = self._left.pop(name).changed
        return has_changed

    def _most_left(self, before: dict[bytes, int]) -> int:
        """Return how many rows that have left the result to remember. Those of the last refresh
        always fit, so an up-to-date session never needs to be sent the whole result."""
        return max(len(before), len(self._names) + SPARE_NAMES)

    def difference(self, known: int) -> Difference:
        """Return how the query's result has changed since the sequence number ``known``."""
        reverse = self._query.reverse
        changed = _after(self._changed, known)
        now = self._names if known == UNKNOWN else sorted(changed, reverse=reverse)
        keys = self._keys_of(now)
        if known < self._remembers_from:
            return Difference(self.whole(), keys)
        placed = [[self._place(n), self._text(n)] for n in now if changed[n].entered > known]
        left = _after(self._left, known).items()
        gone = {self._text(name) for name, history in left if history.first_entered <= known}
        fields = {
            "left": sorted(gone.difference(key for _, key in placed)),
            "placed": placed,
            **self._levels(now),
        }
        has_changed = any(fields.values()) or self._truncation_changed > known
        return Difference(self._encode(fields) if has_changed else b"", keys)

    def changed_rows(self, since: int) -> ChangedRows:
        """Return the rows that have changed at or after a sequence number, and perhaps earlier
        ones. The result must be up to date. Lagging sessions share the lists until its refresh."""
        if self._changed_rows is None or self._changed_rows.since > since:
            names = self._names if since == UNKNOWN else _after(self._changed, since - 1)
            rows = sorted(
                (self._changed.get(name, _FROM_THE_START).changed, name)
                for name in filterfalse(self._selection.is_level, names)
            )
            self._changed_rows = ChangedRows(
                since,
                sequences=[sequence for sequence, _ in rows],
                names=[name for _, name in rows],
                keys=[self._stored_key(name) for _, name in rows],
            )
        return self._changed_rows

    def _stored_key(self, name: bytes) -> bytes:
        """Return the key of a row as the database's own object, which takes no further memory."""
        key = self._sorted_index.key_of(name)
        entry = self._database.find(key)
        return key if entry is None else entry.key

    def _set(self, name: bytes, count: int, before: dict[bytes, int]) -> None:
        had = self._counts.pop(name, 0)
        before.setdefault(name, had)
        if count:
            self._counts[name] = count
        if count and not had:
            self._names.insert(bisect_left(self._names, name), name)
            self._name_bytes += len(name)
        elif had and not count:
            del self._names[bisect_left(self._names, name)]
            self._name_bytes -= len(name)

    def _fill(self, before: dict[bytes, int]) -> None:
        """Drop or add rows at the end of the result to meet the query's limit, and update the index
        range in which writes can affect the result."""
        query = self._query
        names = self._names
        selection = self._selection
        far = 0 if query.reverse else -1
        while len(names) > query.limit:
            self._set(names[far], 0, before)
        if len(names) < query.limit:
            for name in selection.names(query.limit - len(names), names[far] if names else None):
                self._set(name, selection.count(name) if selection.is_level(name) else 1, before)
        ranges = selection.ranges
        self._low, self._high = (ranges[0][0], ranges[-1][1]) if ranges else (END, END)
        self._is_truncated = False
        if len(names) < query.limit:
            return
        last = names[far]
        if not query.has_limit:
            following = selection.names(1, last)
            if not following:
                return
            # Follow the first omitted row too, because its removal may end the truncation.
            self._is_truncated = True
            last = following[0]
        if query.reverse:
            self._low = last
        else:
            self._high = selection.end_of(last)

    def _place(self, name: bytes) -> int:
        place = bisect_left(self._names, name)
        return len(self._names) - 1 - place if self._query.reverse else place

    def _text(self, name: bytes) -> str:
        return self._sorted_index.key_of(name).decode("utf-8", "replace")

    def _levels(self, names: list[bytes]) -> dict[str, Any]:
        if not self._query.shallow:
            return {}
        levels = filter(self._selection.is_level, names)
        return {"prefixes": [{"prefix": self._text(n), "count": self._counts[n]} for n in levels]}

    def _encode(self, fields: dict[str, Any]) -> bytes:
        mark = {"truncated": True} if self._is_truncated else {}
        return json.encode({"id": self.name.decode(), **fields, **mark})
