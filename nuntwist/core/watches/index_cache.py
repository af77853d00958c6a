"""Builds the indexes that queries need, shares them, and evicts unused ones.

The key index is built after a start and after a full sync, and then kept. An index by a field of
the values (``order_by``) is built at its first use, from the keys that the session may read;
sessions with the same rights on these keys share it. A small index is built at once, and a large
one in slices while its queries wait.

Any reader can cause an index to be built, and each one costs memory and slows down writes. So there
are limits on the indexes of the node, on the indexes that contain one key, and on the work of
building them. One IP address gets only a part of each limit, so that it cannot block the queries of
others. Unused indexes are evicted first, and then visitors' indexes, starting with the IP address
that has the most; a query is refused only if that is not enough.

Visitors see only the keys that match a template, so each of their queries needs an index. All
visitors share it, and it covers only the pattern that they ask for, such as one room of a chat.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple, override

from sortedcontainers import SortedDict
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.clock import cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions, watchers_of_index
from nuntwist.errors import ALREADY_LOGGED, CommandError, ErrorKind, shorten
from nuntwist.model.access.policy import Policy
from nuntwist.model.access.rules.definitions import Rules, ranges_of
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase
from nuntwist.model.key_index import BATCH, KeyIndex, SortedIndex
from nuntwist.model.queries.array_index import LIMITS, ArrayIndex, is_array
from nuntwist.model.queries.field_index import EACH, FieldIndex, empty_size
from nuntwist.model.queries.query import IndexQuery, Selection
from nuntwist.model.ranges import (
    END,
    EVERYTHING,
    Ranges,
    common_prefix,
    intersection,
    matched_by,
)

IDLE_SECONDS: Final = 300.0
"""The minimum time that an index is kept after its last use."""
SWEEP_SECONDS: Final = 60.0
OF_KEY: Final = 64
"""The maximum number of indexes that may contain one key. Each write to the key updates them
all."""
ADDRESS_DIVISOR: Final = 4
"""One IP address may use 1/ADDRESS_DIVISOR of the indexes allowed per key and per node."""
WORK: Final = 2_000_000
"""The budget for building indexes per ``IDLE_SECONDS``, for each IP address and for each user. The
unit is indexing one key with a short value, which takes about 3 microseconds."""
SMALL_WORK: Final = 50_000
"""Index builds up to this cost (in units of ``WORK``) are charged to a separate budget, so that one
large build cannot prevent small ones."""
MIN_WORK: Final = 200
"""The fixed cost of building an index, in units of ``WORK``."""
ARRAY_ITEMS_PER_TURN: Final = 8_000
"""How many items of array indexes the writes of one reactor iteration may update at once."""
_STEPS_AT_ONCE: Final = 2
"""How many steps of an index build run synchronously, within the request. Two steps complete a
small index: one reads the keys, and one finds that there are no more."""
_MAX_STEPS_AT_ONCE: Final = 64
"""How many steps of an index build run at once for a caller that cannot wait. This many steps read
about 4 MiB of values."""
_RIGHTS_PER_KEY: Final = 40
"""Checking a key against this many bytes of a permission list costs as much as indexing the key."""
_NO_ROOM: Final = b"there is no room for this index: use a longer prefix"
_logger = Logger()


class _Identity(NamedTuple):
    """The cache key of an index: all that determines its contents.

    :ivar rights: filters the keys in the ranges; None if all of them may be read.
    """

    keys: KeyIndex
    ranges: Ranges
    rights: Policy | Rules | None
    paths: tuple[tuple[str, ...], ...]


@dataclass(eq=False, slots=True)
class _Cached:
    """An index in the cache.

    :ivar address: the IP address of the session that first requested it; None for an admin.
    :ivar used: when it was last used.
    :ivar has_trusted_user: whether a session other than a visitor's has used it.
    :ivar counted: its bytes in the total of the cache. Writes change its size between sweeps.
    """

    identity: _Identity
    index: FieldIndex
    address: str | None
    used: float
    has_trusted_user: bool = False
    counted: int = 0

    @property
    def is_unused(self) -> bool:
        return self.index.is_complete and not self.index.followers

    @property
    def is_of_visitors(self) -> bool:
        """Whether the index is completely built, and serves only visitors, directly or through
        functions."""
        return self.index.is_complete and not self.has_trusted_user


@dataclass(eq=False)
class IndexCache(NodePart):
    """The indexes that the queries on one node use.

    :ivar total_work: the cost of all builds so far, in units of ``WORK``.
    """

    _scheduler: Scheduler
    _limits: Limits
    _counters: Counters
    _subscriptions: Subscriptions
    total_work: int = 0
    # Least recently used first.
    _cached: OrderedDict[_Identity, _Cached] = field(default_factory=OrderedDict)
    _by_prefix: dict[KeyIndex, SortedDict[bytes, list[_Cached]]] = field(default_factory=dict)
    _by_address: dict[str | None, dict[_Cached, None]] = field(default_factory=dict)
    _waiting: dict[SortedIndex, list[Deferred[None]]] = field(default_factory=dict)
    # The cost of the indexes built in the current period, by IP address and by user. The first
    # counter is for small builds, the second for large ones.
    _work: tuple[Counter[object], Counter[object]] = field(
        default_factory=lambda: (Counter(), Counter())
    )
    _period_ends: float = 0.0
    _size: int = 0
    _array_items_in_turn: int = 0
    _has_logged_oversized: bool = False
    _has_logged_refusal: bool = False
    _timer: Any = None

    @property
    def room(self) -> int:
        """The bytes by which the indexes may still grow."""
        return self._limits.index_total - self._size

    def sort_all(self, catalogue: Catalogue) -> None:
        """Begin to sort the keys of each database, after a start or a full sync."""
        for database in catalogue.by_id.values():
            self.when_sorted(database)

    def when_sorted(
        self, database: StoredDatabase, session: Session | None = None
    ) -> Deferred[None] | None:
        """Sort the keys of a database, unless they are sorted already.

        :param session: the session that waits, if any; it is charged for the Deferred's callbacks.
        :return: None if the index is complete now; else a Deferred that fires when it is. A full
            sync may have replaced the database's contents by then, so call this again.
        """
        index = database.key_index
        if not index.is_complete and index not in self._waiting:
            if database.key_count() <= self._limits.keys_at_once:
                deque(index.build(), 0)
            else:
                self._start(index, index.build())
        return self._when_built(index, session)

    def select(
        self,
        session: Session,
        database: StoredDatabase,
        query: IndexQuery,
        policy: Policy | None = None,
        keys_at_once: int | None = 0,
    ) -> Selection | Deferred[None]:
        """Find the index that serves a session's query, and the ranges to read in it.

        :param policy: the rights to read with, in place of those of the session.
        :param keys_at_once: a missing index of up to this many keys is built before this returns,
            unless their values are very long. With None, even a small index is built in slices.
        :return: the selection; or, while the index is being built, a Deferred after which to call
            this again. The Deferred fails with CommandError if the index turns out too large.
        :raise CommandError: if an index would have to be built, and a limit forbids it; or if an
            array is too large for the index.
        """
        if (unsorted := self.when_sorted(database, session)) is not None:
            return unsorted
        has_own_rights = policy is None
        policy = policy or session.identity.policy
        shown = EVERYTHING
        if isinstance(policy, VisitorPolicy):
            policy.check_query(query)
            if not query.paths:
                shown = matched_by(query.pattern)
            ranges = _visitors_ranges(policy.rules, query.pattern)
            identity = _Identity(database.key_index, ranges, policy.rules, query.paths)
        else:
            ranges, is_exact = policy.shown_ranges(query.pattern)
            if not ranges or (is_exact and not query.paths):
                return Selection(query, database.key_index, ranges)
            identity = _Identity(
                database.key_index, ranges, None if is_exact else policy, query.paths
            )
        if (cached := self._cached.get(identity)) is None:
            cached = self._begin(session, database, identity, keys_at_once)
        cached.used = self._scheduler.seconds()
        cached.has_trusted_user |= not session.identity.principal.is_visitor
        self._cached.move_to_end(identity)
        if (built := self._when_built(cached.index, session)) is not None:
            return built
        if isinstance(cached.index, ArrayIndex) and cached.index.oversized:
            # A function reads keys whose names its caller must not learn.
            raise self._oversized_error(cached.index, names_key=has_own_rights)
        return Selection(query, cached.index, shown)

    @override
    def stop(self) -> None:
        """Stop the periodic eviction of unused indexes."""
        cancel_timer(self._timer)

    # -- the owner of array indexes ------------------------------------------------------------

    def may_update(self) -> bool:
        """Whether this reactor iteration has time to index another array."""
        return self._array_items_in_turn < ARRAY_ITEMS_PER_TURN

    def count_updates(self, count: int) -> None:
        """Count items against ``ARRAY_ITEMS_PER_TURN``."""
        if count and not self._array_items_in_turn:
            self._scheduler.call_later(0, self._reset_updates)
        self._array_items_in_turn += count

    def _reset_updates(self) -> None:
        self._array_items_in_turn = 0

    def on_unreadable(self, index: ArrayIndex) -> None:
        """Make the clients of an index watch again, so that they wait for it or get its error."""
        self._subscriptions.end_watches_of(index)
        if not index.is_complete and index not in self._waiting:
            self._start(index, index.apply_backlog())

    # -- building ------------------------------------------------------------------------------

    def _begin(
        self,
        session: Session,
        database: StoredDatabase,
        identity: _Identity,
        keys_at_once: int | None,
    ) -> _Cached:
        keys, ranges, rights, paths = identity
        prefix = common_prefix(ranges)
        shows: Callable[[bytes], object] | None = None
        weight = 1
        if isinstance(rights, Rules):
            shows = rights.match
        elif rights is not None:
            shows = partial(rights.shows, is_named=False)
            weight += len(rights.text or b"") // _RIGHTS_PER_KEY
        # Try a short scan first. ``count`` needs the sorted list's table of positions, whose cost
        # grows with the size of the database.
        if (count := len(keys.scan(ranges, BATCH))) == BATCH:
            count = keys.count(ranges)
        address = _address(session)
        charge = self._account(session, database)
        work = MIN_WORK + count * weight
        charge(work)
        self.total_work += work
        charge(self._make_room_for_keys(keys, prefix, session))
        while (
            address
            and len(self._by_address.get(address, ())) >= self._limits.indexes // ADDRESS_DIVISOR
        ):
            text = b"your address has too many indexes in use"
            self._drop_one(self._by_address[address], text, session)
        while len(self._cached) >= self._limits.indexes:
            self._drop_one(self._cached.values(), _NO_ROOM, session)
        self._make_room(empty_size(ranges, paths) + count * EACH, session)
        index: FieldIndex
        if any(map(is_array, paths)):
            index = ArrayIndex(database, prefix, ranges, shows, paths, owner=self)
        else:
            index = FieldIndex(database, prefix, ranges, shows, paths)
        cached = self._cached[identity] = _Cached(identity, index, address, 0.0)
        self._count(cached)
        self._by_prefix.setdefault(keys, SortedDict()).setdefault(prefix, []).append(cached)
        self._by_address.setdefault(address, {})[cached] = None
        if self._timer is None:
            self._timer = self._scheduler.call_later(SWEEP_SECONDS, self._sweep)
        steps = self._build(cached, weight, charge, session)
        if keys_at_once is not None:
            deque(islice(steps, _MAX_STEPS_AT_ONCE if count <= keys_at_once else _STEPS_AT_ONCE), 0)
        if not index.is_complete:
            self._start(index, steps)
        return cached

    def _build(
        self, cached: _Cached, weight: int, charge: Callable[[int], None], session: Session
    ) -> Iterator[None]:
        index = cached.index
        for work in index.build(weight):
            self._count(cached)
            self.total_work += work
            try:
                charge(work)
                self._make_room(0, session)
            except CommandError:
                self._drop(cached)
                raise
            yield None
        cached.used = self._scheduler.seconds()

    def _start(self, index: SortedIndex, steps: Iterator[None]) -> None:
        def ended(outcome: object) -> None:
            # If ``outcome`` is a Failure, ``callback`` runs the errbacks.
            for waiting in self._waiting.pop(index):
                waiting.callback(outcome)  # type: ignore[arg-type]
                # Only the first caller was charged for the build, so only it gets the rate limit
                # error. The other callers retry with their own budgets.
                error = getattr(outcome, "value", None)
                if isinstance(error, CommandError) and error.error.kind is ErrorKind.RATE_LIMITED:
                    outcome = None

        self._waiting[index] = []
        self._scheduler.work(steps).addCallback(lambda _: None).addBoth(ended)

    def _when_built(self, index: SortedIndex, session: Session | None) -> Deferred[None] | None:
        if index.is_complete:
            return None
        built: Deferred[None] = Deferred()
        self._waiting[index].append(built)
        return built if session is None else self._scheduler.in_turn(session, built)

    # -- limits --------------------------------------------------------------------------------

    def _account(self, session: Session, database: StoredDatabase) -> Callable[[int], None]:
        """Return a function that charges build work to the IP address and the user of a session.

        :raise CommandError: if the address or the user has used up its budget for small builds. The
            returned function raises the same error if the build turns out to be large and the
            budget for large builds is used up.
        """
        if (now := self._scheduler.seconds()) >= self._period_ends:
            self._work = (Counter(), Counter())
            self._period_ends = now + IDLE_SECONDS
        charged_addresses: list[object] = (
            [] if session.identity.admin else [address_of(session.identity.peer)]
        )
        # Clients that log in with the database token have no user id, so they are limited only by
        # IP address.
        if charged_addresses and session.identity.principal.user is not None:
            charged_addresses.append((database.number, session.identity.principal.user))
        (small, large) = self._work
        spent = 0

        def check(budget: Counter[object]) -> None:
            if any(budget[charged_address] >= WORK for charged_address in charged_addresses):
                text = b"too many new indexes were requested: try again in some minutes"
                raise self._refusal(text, ErrorKind.RATE_LIMITED)

        def charge(work: int) -> None:
            nonlocal spent
            if spent <= SMALL_WORK < spent + work:
                check(large)
                small.subtract(dict.fromkeys(charged_addresses, spent))
                large.update(dict.fromkeys(charged_addresses, spent))
            spent += work
            for charged_address in charged_addresses:
                (large if spent > SMALL_WORK else small)[charged_address] += work

        check(small)
        return charge

    def _make_room_for_keys(self, keys: KeyIndex, prefix: bytes, session: Session) -> int:
        """Evict indexes until every key that begins with ``prefix`` may be in one more index (see
        ``OF_KEY``).

        :return: how many prefixes it has examined.
        """
        places = self._by_prefix.get(keys, SortedDict())
        own = self._by_address.get(address, {}) if (address := _address(session)) else {}
        above = [cached for end in range(len(prefix)) for cached in places.get(prefix[:end], ())]
        # A stack of nested key prefixes. Each element holds a prefix, the indexes that contain keys
        # with that prefix, and how many of these indexes this session's IP address has requested.
        stack = [(b"", above, sum(cached in own for cached in above))]
        below = [prefix, *places.irange(prefix, prefix + END, inclusive=(False, False))]
        for place in below:
            while not place.startswith(stack[-1][0]):
                stack.pop()
            here = places.get(place, [])
            (_, indexes, owned) = stack[-1]
            indexes = indexes + here
            owned = owned + sum(map(own.__contains__, here))
            stack.append((place, indexes, owned))
            if owned >= OF_KEY // ADDRESS_DIVISOR or len(indexes) >= OF_KEY:
                self._thin_out(indexes, session)
        return len(below)

    def _thin_out(self, indexes: list[_Cached], session: Session) -> None:
        """Evict one of ``indexes``, which all contain the same key, if the per-key limit would keep
        the session from adding another index."""
        address = _address(session)
        left = [cached for cached in indexes if cached in self._by_address.get(cached.address, ())]
        own = [cached for cached in left if address and cached.address == address]
        if len(own) >= OF_KEY // ADDRESS_DIVISOR or len(left) >= OF_KEY:
            chosen = own if len(own) >= OF_KEY // ADDRESS_DIVISOR else left
            chosen.sort(key=lambda cached: cached.used)
            self._drop_one(chosen, b"too many watched indexes already contain these keys", session)

    def _make_room(self, size: int, session: Session) -> None:
        """Evict indexes to make room for ``size`` more bytes: first unused indexes, then indexes
        that visitors are watching.

        :raise CommandError: if that would not be enough. No index is evicted then.
        """
        if (lacking := self._size + size - self._limits.index_total) <= 0:
            return
        everything = self._cached.values()
        chosen = []
        unused = (cached for cached in everything if cached.is_unused)
        for cached in chain(unused, _by_memory(everything, session, size)):
            chosen.append(cached)
            if (lacking := lacking - cached.counted) <= 0:
                break
        else:
            raise self._refusal(_NO_ROOM, ErrorKind.TOO_LARGE)
        for cached in chosen:
            self._subscriptions.close_watchers_of(cached.index)
            self._drop(cached)

    def _oversized_error(self, index: ArrayIndex, names_key: bool) -> CommandError:
        key = shorten(next(iter(index.oversized)))
        self._counters.orders_refused += 1
        if not self._has_logged_oversized:
            self._has_logged_oversized = True
            _logger.warn(
                "refused a query, because the array in {key!r} is too large to index; shorten it,"
                " and list the filter in the rules' `where`, which refuses such writes. The metric"
                " orders_refused counts further ones",
                key=key.decode("utf-8", "replace"),
            )
        holder = b'"%b"' % key if names_key else b"one of the keys"
        text = b"the array in %b is too large for `where`: it may have %b"
        return CommandError(text % (holder, LIMITS.encode()), ErrorKind.TOO_LARGE)

    def _refusal(self, text: bytes, kind: ErrorKind) -> CommandError:
        self._counters.orders_refused += 1
        if not self._has_logged_refusal:
            self._has_logged_refusal = True
            _logger.warn(
                "refused a query that needs a new index ({why}); see which queries your clients"
                " make, or spread them over more nodes. The room for indexes follows"
                " NUN_TOTAL_MEMORY. The metric orders_refused counts further ones",
                why=text.decode(),
            )
        return CommandError(text, kind, limit=ALREADY_LOGGED)

    # -- dropping ------------------------------------------------------------------------------

    def _drop_one(self, candidates: Collection[_Cached], refusal: bytes, session: Session) -> None:
        """Evict the first unused index among ``candidates``, or else an index of visitors, to make
        room for a session.

        :raise CommandError: with the message ``refusal``, if none can be evicted.
        """
        chosen = next((cached for cached in candidates if cached.is_unused), None)
        if chosen is None and (chosen := _to_take_back(candidates, session)):
            self._subscriptions.close_watchers_of(chosen.index)
        if chosen is None:
            raise self._refusal(refusal, ErrorKind.TOO_LARGE)
        self._drop(chosen)

    def _count(self, cached: _Cached) -> None:
        """Bring the total up to date with the size of one index."""
        if self._cached.get(cached.identity) is cached:
            self._size += cached.index.size - cached.counted
            cached.counted = cached.index.size

    def _drop(self, cached: _Cached) -> None:
        index = cached.index
        places = self._by_prefix[cached.index.keys]
        del self._cached[cached.identity], self._by_address[cached.address][cached]
        places[index.prefix].remove(cached)
        if not places[index.prefix]:
            del places[index.prefix]
        if not places:
            del self._by_prefix[index.keys]
        if not self._by_address[cached.address]:
            del self._by_address[cached.address]
        self._size -= cached.counted
        self._scheduler.work(index.close())

    def _sweep(self) -> None:
        now = self._scheduler.seconds()
        # Recompute the total, because writes have changed the sizes of the indexes.
        for cached in self._cached.values():
            self._count(cached)
        for cached in list(self._cached.values()):
            if not cached.is_unused:
                cached.used = now
            elif cached.used < now - IDLE_SECONDS or self._size > self._limits.index_total:
                self._drop(cached)
        # An array index can grow many times faster than the data, so watchers must not keep it
        # beyond the limit.
        arrays = [
            cached for cached in self._cached.values() if isinstance(cached.index, ArrayIndex)
        ]
        for cached in sorted(arrays, key=lambda cached: -cached.index.size):
            if self._size > self._limits.index_total and cached.index.is_complete:
                self._subscriptions.close_watchers_of(cached.index)
                self._drop(cached)
        again = partial(self._scheduler.call_later, SWEEP_SECONDS, self._sweep)
        self._timer = again() if self._cached else None


def _address(session: Session) -> str | None:
    return None if session.identity.admin else address_of(session.identity.peer)


def _to_take_back(candidates: Collection[_Cached], session: Session) -> _Cached | None:
    """Choose a visitors' index to evict so that a session can build a new one.

    The index is taken from the IP address that has requested the most indexes. Among that address's
    indexes, the one with the fewest watchers at other addresses is chosen. If the session is itself
    a visitor, that address must have at least two more indexes than the session's address.
    """
    held = Counter([cached.address for cached in candidates])
    minimum = held[_address(session)] + 2 if session.identity.principal.is_visitor else 0
    found = [
        cached
        for cached in _of_other_visitors(candidates, session)
        if held[cached.address] >= minimum
    ]
    maximum = max([held[cached.address] for cached in found], default=0)
    found = [cached for cached in found if held[cached.address] == maximum]
    return min(found, key=_watchers_elsewhere, default=None)


def _by_memory(candidates: Collection[_Cached], session: Session, size: int) -> Iterator[_Cached]:
    """Yield the visitors' indexes that may be evicted to free ``size`` bytes for a session.

    Each index is taken from the IP address whose remaining indexes use the most memory. If the
    session is itself a visitor, that address must use more than twice as much as the session's
    address will. Otherwise two addresses could keep evicting each other's indexes.
    """
    held = Counter[str | None]()
    for cached in candidates:
        held[cached.address] += 0 if cached.is_unused else cached.index.size
    minimum = 2 * (held[_address(session)] + size) if session.identity.principal.is_visitor else 0
    found = _of_other_visitors(candidates, session)
    found.sort(key=lambda cached: (_watchers_elsewhere(cached) > 0, -cached.index.size))
    left = {}
    for cached in found:
        left[cached] = held[cached.address]
        held[cached.address] -= cached.index.size
    yield from sorted(
        (cached for cached in found if left[cached] > minimum), key=lambda cached: -left[cached]
    )


def _of_other_visitors(candidates: Collection[_Cached], session: Session) -> list[_Cached]:
    """Return the indexes that visitors are watching, except those that ``session`` watches
    itself."""
    own = {index for topic in session.watches.windows.values() for index in topic.indexes()}
    watched = [cached for cached in candidates if cached.is_of_visitors and not cached.is_unused]
    return [cached for cached in watched if cached.index not in own]


def _watchers_elsewhere(cached: _Cached) -> int:
    """Count the watchers of an index at addresses other than the one that the index is charged to.
    They must not lose the index just because that address was the first to request it."""
    return sum(_address(session) != cached.address for session in watchers_of_index(cached.index))


def _visitors_ranges(rules: Rules, pattern: bytes) -> Ranges:
    """Return the key ranges of the index that serves a visitor's pattern.

    The pattern is widened to whole path segments. Otherwise visitors could request one index for
    each prefix of a key, and so exhaust the limit of indexes per key (``OF_KEY``).
    """
    reached, segments = rules.reached_by(pattern[:-1])
    return intersection(ranges_of(reached), matched_by(b"/".join([*segments, b"*"])))
