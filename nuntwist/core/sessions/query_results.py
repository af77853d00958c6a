"""The results of query functions, and the reads on which each result depends.

A result is delivered like the window of a live query (:mod:`nuntwist.core.sessions.topics`). Its
*read set* joins the groups through which a write finds the windows that it affects::

    write ──▶ WindowGroup ──▶ ReadRange ──▶ QueryResult (stale) ──▶ ResultTopic ──▶ sessions

A delivery never runs the function. :mod:`nuntwist.core.watches.query_reruns` does that for stale
results.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, override

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.client_memory import shrink_if_sparse
from nuntwist.base.clock import cancel_timer
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.metrics import FunctionTotals
from nuntwist.core.sessions.topics import ChangeTracker, LiveTopic, WindowGroup, WindowGroups
from nuntwist.errors import Error
from nuntwist.model.key_index import SortedIndex
from nuntwist.model.queries.window import ChangedRows, Difference
from nuntwist.model.ranges import NEXT, Range, Ranges, overlaps, union

type Session = Any
type ReadScope = Any
"""These stand for the classes of the same names, whose import would make a cycle."""

MAX_GROUPS: Final = 256
"""A larger read set joins fewer groups with shorter prefixes, because each group takes time and
memory. Its ranges remain exact, so this causes no additional runs."""
_BASE: Final = 2_000
_TOPIC: Final = 500
_GROUP: Final = 950
_READ: Final = 160
_RANGE: Final = 180
"""The estimated bytes of a result itself, of a topic, of a group, of joining a group, and of a
range. Results share their groups, so a group is charged only to its *owner*: the result that joined
it first."""

type ReadSet = dict[tuple[SortedIndex, bytes, bool], list[Range]]
"""The ranges that a run has read, by the arguments of :meth:`WindowGroups.open`."""


class QueryRun(NamedTuple):
    """One run of a query function.

    :ivar outcome: the returned value as JSON text, or the error.
    :ivar is_temporary: whether the error can disappear without a change of what was read.
    :ivar index_built: if the run was abandoned for a missing index, fires when that index is built.
    :ivar is_slow: whether the run was interrupted, or has exceeded its limit in CPU time.
    """

    outcome: bytes | Error
    reads: ReadSet
    is_temporary: bool = False
    index_built: Deferred[None] | None = None
    is_slow: bool = False


@dataclass(eq=False, slots=True)
class ReadRange:
    """The part of a result's read set that lies in one group.

    :ivar ranges: None if only the group's whole key was read, which is common and saves memory.
    :ivar matched: the sequence number of the last write that :meth:`match` has examined.
    """

    result: QueryResult
    group: WindowGroup
    ranges: Ranges | None = ()
    matched: int = 0

    def match(self) -> None:
        """Mark the result as stale if one of the group's new writes lies in the ranges."""
        group = self.group
        if self.matched < group.last and not self.result.is_stale:
            ranges = self.ranges
            if ranges is None:
                ranges = ((group.prefix, group.prefix + NEXT),)
            if overlaps(ranges, group.items_since(self.matched)):
                self.result.invalidate()
            self.matched = group.last


@dataclass(eq=False, slots=True)
class ResultWindow:
    """A result in the shape of a ``Window`` that has no keys, and always changes as a whole.

    :ivar pattern: describes the subscription to the admin.
    :ivar head: the fields that identify the result in a notification.
    :ivar body: the result's ``body`` itself, not a copy.
    :ivar size: its share of the result's memory, in bytes.
    """

    pattern: bytes
    head: bytes = b""
    body: bytes = b""
    size: int = 0

    def whole(self) -> bytes:
        """Return the result as a JSON object."""
        return b"{%b,%b}" % (self.head, self.body)

    def difference(self, known: int) -> Difference:
        """Return the whole result, whichever earlier result a session has."""
        return Difference(self.whole(), [])

    def changed_rows(self, known: int) -> ChangedRows:
        """Return no rows, because the result is one value."""
        return ChangedRows(known, [], [], [])

    def entries(self, keys: Iterable[bytes]) -> Iterator[LogEntry]:
        """Yield nothing, because subscribers may have no right to the keys that were read."""
        return iter(())

    def encoded_entries(self, most: int) -> bytes | None:
        """Return no entries; None if the result is longer than ``most`` bytes."""
        return b"" if len(self.head) + len(self.body) <= most else None


class ResultTopic(LiveTopic):
    """The subscribers of a result that have the same ``ReadScope``, and so can share messages."""

    __slots__ = ("result", "scope")
    window: ResultWindow

    def __init__(self, result: QueryResult, scope: ReadScope) -> None:
        super().__init__({})
        self.result = result
        self.scope = scope
        self.window = ResultWindow(result.function + b"()")

    @override
    def indexes(self) -> Iterable[SortedIndex]:
        return self.result.indexes


@dataclass(eq=False, slots=True)
class QueryResult:
    """The latest result of a query function for some arguments and, unless shared, one principal.

    :ivar key: all that determines the result. Subscriptions with equal keys share it.
    :ivar name: the id of its window in messages to clients.
    :ivar run: runs the function on the current state, on behalf of one of the subscribers.
    :ivar is_shared: whether different users get this same result.
    :ivar addresses: the subscribers at each IP address.
    :ivar body: the field ``value`` or ``error`` as JSON text; ``digest`` is its hash.
    :ivar size: the bytes that count against the node's limit for watches.
    :ivar read_bytes: the part of ``size`` for its read set and the groups that it owns.
    :ivar is_stale: whether it needs another run.
    :ivar backoff: the seconds of the pause after its last run; 0 if that run needed no pause.
    :ivar timer: ends that pause.
    :ivar is_unavailable: whether the last run has ended with a temporary error.
    :ivar refused_address: the address for which the last run was refused an index. The limits of
        indexes apply to each address, so a run for another subscriber may succeed.
    """

    tracker: ChangeTracker
    key: Hashable
    name: bytes
    function: bytes
    run: Callable[[Session], QueryRun]
    totals: FunctionTotals
    argument_bytes: int
    is_shared: bool = False
    topics: dict[ReadScope, ResultTopic] = field(default_factory=dict)
    addresses: dict[str, dict[Session, None]] = field(default_factory=dict)
    reads: dict[WindowGroup, ReadRange] = field(default_factory=dict)
    indexes: tuple[SortedIndex, ...] = ()
    body: bytes = b""
    digest: bytes = b""
    size: int = 0
    is_stale: bool = True
    backoff: float = 0.0
    timer: IDelayedCall | None = None
    is_unavailable: bool = False
    refused_address: str | None = None
    read_bytes: int = 0

    def sessions(self) -> Iterator[Session]:
        """Yield the subscribers."""
        for topic in self.topics.values():
            yield from topic.sessions

    def add(self, session: Session) -> ResultTopic:
        """Add a subscriber, and return its topic."""
        scope = session.watches.read_scope
        if scope not in self.topics:
            self.topics[scope] = ResultTopic(self, scope)
        self.topics[scope].sessions[session] = None
        self.addresses.setdefault(session.identity.address, {})[session] = None
        self.totals.subscribers += 1
        return self.topics[scope]

    def remove(self, session: Session, topic: ResultTopic) -> None:
        """Undo :meth:`add`."""
        del topic.sessions[session]
        shrink_if_sparse(topic.sessions)
        if not topic.sessions:
            del self.topics[topic.scope]
        address = session.identity.address
        del self.addresses[address][session]
        shrink_if_sparse(self.addresses[address])
        if not self.addresses[address]:
            del self.addresses[address]
            shrink_if_sparse(self.addresses)
        self.totals.subscribers -= 1
        if not self.topics:
            cancel_timer(self.timer)

    def invalidate(self) -> None:
        """Ask for another run."""
        self.is_stale = True
        self.tracker.stale_results[self] = None

    def match(self) -> bool:
        """Examine the writes that no pass has examined yet; return whether the result is stale."""
        if not self.is_stale:
            for group in self.reads.keys() & self.tracker.window_sources.keys():
                self.reads[group].match()
        return self.is_stale

    def follow(self, reads: ReadSet, groups: WindowGroups) -> set[QueryResult]:
        """Replace the read set by that of a run which has seen all writes so far.

        :return: the results that have become owners of its former groups, and must be resized.
        """
        by_group: dict[WindowGroup, list[Range]] = {}
        for location, ranges in _with_few_groups(reads).items():
            by_group.setdefault(groups.open(*location), []).extend(ranges)
        previous = self.reads
        self.reads = {}
        size = _READ * len(by_group)
        for group, ranges in by_group.items():
            read = previous.pop(group, None) or ReadRange(self, group)
            read.matched = group.last
            group.reads[read] = None
            self.reads[group] = read
            if _owner(group) is self:
                size += _GROUP + len(group.prefix)
            if group.is_whole_key:
                read.ranges = None
                continue
            read.ranges = union(ranges) if len(ranges) > 1 else tuple(ranges)
            for low, high in read.ranges:
                size += _RANGE + len(low) + len(high)
        new_owners = set()
        for group, read in previous.items():
            # A pass in progress may still visit this object.
            read.ranges = ()
            was_owner = _owner(group) is self
            del group.reads[read]
            if was_owner and group.reads:
                owner = _owner(group)
                owner.read_bytes += _GROUP + len(group.prefix)
                new_owners.add(owner)
            groups.close_if_unused(group)
        self.indexes = tuple({group.sorted_index: None for group in by_group})
        self.read_bytes = size
        return new_owners

    def resize(self) -> int:
        """Update ``size``, and return by how many bytes it has grown."""
        before = self.size
        size = (
            _BASE
            + _TOPIC * len(self.topics)
            + self.argument_bytes
            + self.read_bytes
            + len(self.body)
        )
        self.size = size if self.topics else 0
        for topic in self.topics.values():
            topic.window.size = size // len(self.topics)
        return self.size - before

    def head(self, position: bytes) -> bytes:
        """Return the fields that identify the result in ``windows`` of a notification."""
        return b'"id":"%b","position":"%b","digest":"%b"' % (self.name, position, self.digest)


def _owner(group: WindowGroup) -> QueryResult:
    first: ReadRange = next(iter(group.reads))
    return first.result


def _with_few_groups(reads: ReadSet) -> ReadSet:
    """Shorten the prefixes of a large read set to their first segment, or else to nothing."""
    for keeps_segment in (True, False):
        if len(reads) <= MAX_GROUPS:
            break
        merged: ReadSet = {}
        for (sorted_index, prefix, _), ranges in reads.items():
            length = prefix.find(b"/") + 1 if keeps_segment else 0
            merged.setdefault((sorted_index, prefix[:length], False), []).extend(ranges)
        reads = merged
    return reads
