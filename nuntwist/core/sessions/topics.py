"""Records what has changed for the watchers of the JSON dialect, at a cost that does not depend on
their number. :mod:`nuntwist.core.watches.send_changes` sends it later.

A *topic* is a key, a pattern or a live query, together with the sessions that watch it with the
same rights. Each recorded change gets a *sequence number*, and ``WatchSet.known`` is the number up
to which a session was sent its changes. So a topic can compute, for any session, the changes that
it is missing, with repeated changes of a key merged::

    write ──▶ KeyTopic ─────────────────────────────────▶ sessions
        └───▶ WindowGroup ──▶ WindowTopic (refresh) ────▶ sessions

A *window* is the current result of a live query. KeyTopic, WindowGroup and WindowTopic are
*sources*. A source with new changes requests a *pass*: one round that hands the changes to its
followers, which are the sessions of a topic, or the topics of a group.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, Protocol, override

from nuntwist.base.log_entry import LogEntry
from nuntwist.model.key_index import SortedIndex
from nuntwist.model.prefixes import adjust_count
from nuntwist.model.queries.window import ChangedRows, Difference, Window

LARGE_TOPIC: Final = 64
"""If a key, pattern or live query has more watchers than this, the work for it counts as shared,
and is not charged to their CPU accounts."""
MAX_GROUP_PREFIX: Final = 256
"""Live queries are grouped by the common prefix of their range bounds, cut to at most this many
bytes. Each write needs one lookup for each distinct prefix length."""
GROUP_LENGTHS: Final = 8
"""Live queries are grouped by prefix. Once the groups of one index have this many distinct prefix
lengths, a live query with yet another length joins the group of a shorter prefix."""

type Sessions = dict[Any, None]
"""An ordered set of sessions. Naming the class ``Session`` here would make an import cycle."""


class ChangeTracker:
    """Assigns sequence numbers to changes, and queues the sources whose changes await delivery.

    A *source* is a watched key, pattern, live query or group of live queries. A *pass* delivers the
    changes of one source to all its watchers.

    :ivar sequence: the number of the last change.
    :ivar due: the sources whose next pass may begin.
    :ivar scheduled: how many sources are due, in a pass, or in the pause that follows a pass.
    :ivar key_topics: the scheduled keys and patterns, by the ``id`` of their ``sessions``. A
        KeyTopic exists only while it is scheduled, so a watched key that does not change takes no
        extra memory.
    :ivar window_sources: the scheduled live queries and groups of them. No other live query has
        changes for a session that is not catching up.
    :ivar stale_results: the results of query functions (``QueryResult``) that have become stale,
        until :mod:`nuntwist.core.watches.query_reruns` queues them.
    """

    def __init__(self) -> None:
        self.sequence = 0
        self.scheduled = 0
        self.due: deque[ChangeSource] = deque()
        self.key_topics: dict[int, KeyTopic] = {}
        self.window_sources: dict[ChangeSource, None] = {}
        self.stale_results: dict[Any, None] = {}

    def announce(self, source: ChangeSource) -> None:
        """Mark a watched key, pattern or live query as changed, and schedule the delivery of its
        changes unless that is already scheduled."""
        source.has_news = True
        if not source.is_scheduled:
            source.is_scheduled = True
            self.scheduled += 1
            self.due.append(source)
            if not isinstance(source, KeyTopic):
                self.window_sources[source] = None

    def rested(self, source: ChangeSource) -> None:
        """End the pause that follows a delivery of changes. If the watched key, pattern or live
        query has changed again meanwhile, queue the next delivery."""
        if source.has_news:
            self.due.append(source)
            return
        source.is_scheduled = False
        self.scheduled -= 1
        if isinstance(source, KeyTopic):
            del self.key_topics[id(source.sessions)]
        else:
            del self.window_sources[source]

    def scheduled_windows(self, most: int) -> list[LiveTopic] | None:
        """Return the live queries that may have undelivered changes, or None if there may be more
        than ``most`` of them."""
        found: dict[Any, None] = {}
        if len(self.window_sources) > 2 * most:
            return None
        for source in self.window_sources:
            topics = source.topics if isinstance(source, WindowGroup) else {source: None}
            if len(topics) > most:
                return None
            found |= topics
        return list(found) if len(found) <= most else None

    def record(self, sessions: Sessions, entry: LogEntry, is_named: bool) -> None:
        """Record the change of a key for a group of sessions that watch the same key or pattern.

        :param is_named: whether the name of their subscription equals the key.
        """
        if (topic := self.key_topics.get(id(sessions))) is None:
            # A key may have the very name of a pattern.
            is_pattern = not is_named or entry.key.endswith(b"*")
            topic = self.key_topics[id(sessions)] = KeyTopic(sessions, is_pattern)
        self.sequence = sequence = self.sequence + 1
        topic.changes.pop(entry.key, None)
        topic.changes[entry.key] = sequence, entry
        topic.mark(sequence)
        if not topic.has_news:
            self.announce(topic)


class ChangeSource:
    """The base class of objects that record changes and later deliver them to their *followers*.
    The followers are the watching sessions or, for a group of live queries, its live queries.

    :ivar has_news: whether it has changed since the last delivery to them (*pass*) began.
    """

    __slots__ = ("has_news", "is_scheduled")

    def __init__(self) -> None:
        self.has_news = False
        self.is_scheduled = False

    def passed(self, sequence: int) -> None:
        """Record that the changes up to the number ``sequence`` have been delivered to all
        followers (sessions or live queries)."""
        raise NotImplementedError


class Topic(ChangeSource):
    """A watched key, pattern or live query, with its sessions.

    :ivar sessions: the dictionary in ``StoredDatabase.watchers`` itself, not a copy.
    :ivar last: the sequence number of its last change.
    :ivar floor: the sequence number before its oldest undelivered change. All sessions with ``known
        <= floor`` need the same changes (unless they are catching up), so they share one message
        even if they began to watch at different times.
    """

    __slots__ = ("_is_settled", "floor", "last", "sessions")

    def __init__(self, sessions: Sessions) -> None:
        super().__init__()
        self.sessions = sessions
        self.last = 0
        self.floor = 0
        # Whether all recorded changes were delivered. If so, the next change resets ``floor``.
        self._is_settled = True

    def mark(self, sequence: int) -> None:
        """Record that the watched key, pattern or live query has changed at this sequence
        number."""
        self.last = sequence
        if self._is_settled:
            self._is_settled = False
            self.floor = sequence - 1

    @override
    def passed(self, sequence: int) -> None:
        self._is_settled = self.last <= sequence
        self.floor = max(self.floor, sequence)


class KeyTopic(Topic):
    """The undelivered changes of a watched key or pattern, and its watchers.

    :ivar changes: the sequence number and the log entry of each key's latest change, oldest first.
    """

    __slots__ = ("changes", "is_pattern")

    def __init__(self, sessions: Sessions, is_pattern: bool) -> None:
        super().__init__(sessions)
        self.is_pattern = is_pattern
        self.changes: dict[bytes, tuple[int, LogEntry]] = {}

    def since(self, known: int) -> Iterator[LogEntry]:
        """Yield the changes after a sequence number, the latest first."""
        for sequence, entry in reversed(self.changes.values()):
            if sequence <= known:
                return
            yield entry

    @override
    def passed(self, sequence: int) -> None:
        super().passed(sequence)
        if self.last <= sequence:
            self.changes.clear()
        else:
            self.changes = {
                key: change for key, change in self.changes.items() if change[0] > sequence
            }


class Deliverable(Protocol):
    """What a delivery needs of a window. :class:`Window` describes the members."""

    pattern: bytes
    size: int

    def whole(self) -> bytes:
        """Return the complete result."""

    def difference(self, known: int) -> Difference:
        """Return the changes after a sequence number."""

    def changed_rows(self, known: int) -> ChangedRows:
        """Return the rows that have changed at or after a sequence number, and perhaps more."""

    def entries(self, keys: Iterable[bytes]) -> Iterator[LogEntry]:
        """Yield the log entries of keys."""

    def encoded_entries(self, most: int) -> bytes | None:
        """Return the entries of the complete result, unless they are too long."""


class LiveTopic(Topic):
    """A topic with a window: a live query, or the result of a query function."""

    __slots__ = ("window",)
    window: Deliverable

    def match(self) -> bool:
        """Return whether a delivery must call :meth:`refresh` first."""
        return False

    def refresh(self) -> int:
        """Bring the window up to date, and return the bytes of memory that it has gained."""
        raise NotImplementedError

    def indexes(self) -> Iterable[SortedIndex]:
        """Return the indexes that the window depends on."""
        raise NotImplementedError


class WindowTopic(LiveTopic):
    """A live query: its current result (``window``) and its watchers.

    :ivar matched: the sequence number of the last write that :meth:`match` has examined.
    """

    __slots__ = ("group", "matched")
    window: Window

    def __init__(self, sessions: Sessions, window: Window, group: WindowGroup) -> None:
        super().__init__(sessions)
        self.window = window
        self.group = group
        self.matched = group.last

    @override
    def match(self) -> bool:
        """Examine the new writes; return whether the query's result may be out of date."""
        group = self.group
        window = self.window
        if self.matched < group.last:
            was_stale = window.is_stale
            window.on_writes(group.items_since(self.matched))
            self.matched = group.last
            # If the result was out of date before, its refresh is scheduled already.
            if window.is_stale and not was_stale:
                group.tracker.announce(self)
        return window.is_stale

    @override
    def refresh(self) -> int:
        """Apply to the query's result the writes that :meth:`match` has just found."""
        sequence = self.group.tracker.sequence
        if self.window.refresh(sequence):
            self.mark(sequence)
        return self.window.growth()

    @override
    def indexes(self) -> Iterable[SortedIndex]:
        return (self.group.sorted_index,)


class WindowGroup(ChangeSource):
    """The live queries on one sorted index whose ranges have the same common prefix. A write to an
    index entry with that prefix is recorded once for the whole group; other writes cost the group
    nothing.

    :ivar last: the sequence number of the last recorded write.
    :ivar reads: the ranges with that prefix that query functions have read (``ReadRange``).
    :ivar is_whole_key: whether only the key that equals the prefix is of interest.
    """

    __slots__ = (
        "_items",
        "_sorted",
        "is_whole_key",
        "last",
        "prefix",
        "reads",
        "sorted_index",
        "topics",
        "tracker",
    )

    def __init__(
        self,
        tracker: ChangeTracker,
        sorted_index: SortedIndex,
        prefix: bytes,
        is_whole_key: bool = False,
    ) -> None:
        super().__init__()
        self.tracker = tracker
        self.sorted_index = sorted_index
        self.prefix = prefix
        self.is_whole_key = is_whole_key
        self.topics: dict[WindowTopic, None] = {}
        self.reads: dict[Any, None] = {}
        self.last = 0
        # The index entries that were written, each with the sequence number of its last write,
        # oldest first.
        self._items: dict[bytes, int] = {}
        self._sorted: dict[int, list[bytes]] = {}

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """Record a write. ``key`` is the written key's entry in the sorted index, which may begin
        with a sort key."""
        tracker = self.tracker
        tracker.sequence += 1
        self.last = tracker.sequence
        if old or new:
            self._items.pop(key, None)
            self._items[key] = self.last
        self._sorted.clear()
        if not self.has_news:
            tracker.announce(self)

    def items_since(self, matched: int) -> list[bytes]:
        """Return the sort keys that were written after a sequence number, in ascending order."""
        if (found := self._sorted.get(matched)) is None:
            found = self._sorted[matched] = []
            for item, sequence in reversed(self._items.items()):
                if sequence <= matched:
                    break
                found.append(item)
            found.sort()
        return found

    @override
    def passed(self, sequence: int) -> None:
        self._items = {item: number for item, number in self._items.items() if number > sequence}
        self._sorted.clear()


class WindowGroups:
    """The groups of a node, through which a write finds the windows that it may change."""

    def __init__(self, tracker: ChangeTracker) -> None:
        self._tracker = tracker
        self._groups: dict[tuple[SortedIndex, bytes, bool], WindowGroup] = {}
        self._lengths: dict[SortedIndex, dict[int, int]] = {}

    def __len__(self) -> int:
        return len(self._groups)

    def open(
        self, sorted_index: SortedIndex, prefix: bytes, is_whole_key: bool = False
    ) -> WindowGroup:
        """Find or create a group that records the writes to the index entries with a prefix."""
        if not is_whole_key:
            prefix = prefix[:MAX_GROUP_PREFIX]
            lengths = self._lengths.setdefault(sorted_index, {})
            if len(lengths) >= GROUP_LENGTHS:
                shorter = [length for length in lengths if length <= len(prefix)]
                prefix = prefix[: max(shorter, default=0)]
        location = sorted_index, prefix, is_whole_key
        if (group := self._groups.get(location)) is None:
            group = self._groups[location] = WindowGroup(self._tracker, *location)
            sorted_index.follow(prefix, group, is_whole_key=is_whole_key)
            if not is_whole_key:
                adjust_count(self._lengths[sorted_index], len(prefix), 1)
        return group

    def close_if_unused(self, group: WindowGroup) -> None:
        """Remove a group if it has neither live queries nor reads of query functions."""
        if group.topics or group.reads:
            return
        sorted_index = group.sorted_index
        del self._groups[sorted_index, group.prefix, group.is_whole_key]
        sorted_index.unfollow(group.prefix, group, is_whole_key=group.is_whole_key)
        if not group.is_whole_key:
            adjust_count(self._lengths[sorted_index], len(group.prefix), -1)
            if not self._lengths[sorted_index]:
                del self._lengths[sorted_index]
