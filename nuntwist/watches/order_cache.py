"""Builds the orders that queries need, shares them between sessions, and drops unused ones.

The order of keys is built after a start and after a full sync, and then kept. An order by a member
is built at its first use, from the keys that the session may see, and sessions with the same rights
on these keys share it. A small order is built at once, and a large one in slices while its queries
wait.

Any reader can ask for an order, and each one costs memory and makes writes slower. So there are
limits on the orders of the node, on those that one key is in, and on the work of building them. One
address gets only a part of each, so that it cannot keep others from their queries. Unused orders
make room first; a query is refused only if that is not enough.

Visitors share a few orders that the rules bound, so these need no limit and are never dropped for
room: one of the keys that match a template, and one for each member of ``order_by`` and each number
of segments in a pattern. They are built at their first use, and kept as long as the rules.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from sortedcontainers import SortedDict
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.access.policy import Policy
from nuntwist.access.rules.definitions import Rules, ranges_of
from nuntwist.access.rules.visitor_policy import VisitorPolicy
from nuntwist.access.tokens.login_throttle import address_of
from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import Database
from nuntwist.database.key_order import KeyOrder, Order
from nuntwist.database.queries.field_order import EACH, FieldOrder
from nuntwist.database.queries.query import Query, Selection
from nuntwist.database.ranges import END, EVERYTHING, Ranges, common_prefix, matched_by
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.sessions.session import Session

IDLE_SECONDS: Final = 300.0
"""How long an order is kept after its last use, at least."""
SWEEP_SECONDS: Final = 60.0
OF_KEY: Final = 64
"""Orders that one key may be in; each write to the key updates all of them."""
SHARE: Final = 4
"""One address may have asked for this fraction of the orders of a key, and of those of the node."""
WORK: Final = 2_000_000
"""Work that the builds of one address, and of one user, may take in ``IDLE_SECONDS``. The unit is
a key with a short value, which takes some 7 microseconds."""
LEAST_WORK: Final = 200
"""What a build counts for beside its keys."""
_STEPS_AT_ONCE: Final = 2
"""Steps of a build that run within the request: one that reads keys, and one that finds no more."""
_RIGHTS_PER_KEY: Final = 40
"""To check a key against so many bytes of a permission list is as much work as to add it."""
_logger = Logger()


class _Identity(NamedTuple):
    """What decides the items of an order.

    :ivar policy: None if the ranges say all about the rights.
    """

    keys: KeyOrder
    ranges: Ranges
    policy: Policy | None
    member: tuple[str, ...] | None


class _VisitorsOrder(NamedTuple):
    """What decides the items of an order for visitors; ``depth`` is that of a FieldOrder."""

    database: Database
    keys: KeyOrder
    rules: Rules
    member: tuple[str, ...] | None
    depth: int


@dataclass(eq=False, slots=True)
class _Cached:
    """An order by a member.

    :ivar address: of the session that asked for it first; None for an admin.
    :ivar used: when it was last used.
    """

    identity: _Identity
    order: FieldOrder
    address: str | None
    used: float

    @property
    def is_unused(self) -> bool:
        return self.order.is_complete and not self.order.windows


@dataclass(eq=False)
class OrderCache:
    """The orders of one node."""

    _scheduler: Scheduler
    _limits: Limits
    _counters: Counters
    # The one that was not asked for the longest comes first.
    _cached: OrderedDict[_Identity, _Cached] = field(default_factory=OrderedDict)
    _by_prefix: dict[KeyOrder, SortedDict[bytes, list[_Cached]]] = field(default_factory=dict)
    _by_address: dict[str | None, dict[_Cached, None]] = field(default_factory=dict)
    _waiting: dict[Order, list[Deferred[None]]] = field(default_factory=dict)
    # The work of each address and each user, until the period ends.
    _work: Counter[object] = field(default_factory=Counter)
    _period_ends: float = 0.0
    _of_visitors: dict[_VisitorsOrder, KeyOrder | FieldOrder] = field(default_factory=dict)
    _size: int = 0
    _timer: Any = None

    def sort_all(self, catalogue: Catalogue) -> None:
        """Begin to build the order of keys of each database, after a state was loaded."""
        for database in catalogue.by_id.values():
            self.when_sorted(database)

    def when_sorted(
        self, database: Database, session: Session | None = None
    ) -> Deferred[None] | None:
        """Complete the order of a database's keys.

        :param session: the session that waits, if any; it goes on in its own turn.
        :return: None if it is complete now; else a Deferred that fires when it is. The database may
            have other contents by then, so ask again.
        """
        order = database.order
        if not order.is_complete and order not in self._waiting:
            if database.key_count() <= self._limits.keys_at_once:
                deque(order.build(), 0)
            else:
                self._start(order, order.build())
        return self._when_built(order, session)

    def select(
        self, session: Session, database: Database, query: Query
    ) -> Selection | Deferred[None]:
        """Find the items that answer a query of a session.

        :return: these, or a Deferred that fires when it is worth asking again. It fails with
            CommandError if the order turns out to be too large.
        :raise CommandError: if an order would have to be built, and a limit forbids it.
        """
        if (unsorted := self.when_sorted(database, session)) is not None:
            return unsorted
        policy = session.policy
        if isinstance(policy, VisitorPolicy):
            policy.check_query(query)
            return self._select_for_visitor(session, database, policy.rules, query)
        ranges, is_exact = policy.shown_ranges(query.pattern)
        if not ranges or (is_exact and query.field is None):
            return Selection(query, database.order, ranges)
        identity = _Identity(database.order, ranges, None if is_exact else policy, query.field)
        cached = self._cached.get(identity) or self._begin(session, database, identity)
        cached.used = self._scheduler.seconds()
        self._cached.move_to_end(identity)
        return self._when_built(cached.order, session) or Selection(query, cached.order, EVERYTHING)

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    # -- visitors ------------------------------------------------------------------------------

    def _select_for_visitor(
        self, session: Session, database: Database, rules: Rules, query: Query
    ) -> Selection | Deferred[None]:
        depth = 0 if query.field is None else query.prefix.count(b"/")
        identity = _VisitorsOrder(database, database.order, rules, query.field, depth)
        order = self._of_visitors.get(identity)
        if order is None:
            order = self._of_visitors[identity] = _new_order(identity)
            steps = (None for _ in order.build())
            if database.key_count() <= self._limits.keys_at_once:
                deque(steps, 0)
            else:
                self._start(order, steps)
            self._timer = self._timer or self._scheduler.call_later(SWEEP_SECONDS, self._sweep)
        if query.field is None:
            return self._when_built(order, session) or Selection(
                query, order, matched_by(query.pattern)
            )
        return self._when_built(order, session) or Selection(query.grouped(), order, EVERYTHING)

    def _drop_outdated(self) -> None:
        """Drop the visitors' orders of former rules, and of former contents of a database."""
        for identity, order in list(self._of_visitors.items()):
            database, keys, rules, _, _ = identity
            is_current = database.order is keys and keys.is_complete and database.rules is rules
            if order.is_complete and not is_current:
                del self._of_visitors[identity]
                keys.unfollow(order.prefix if isinstance(order, FieldOrder) else b"", order)
                self._scheduler.work(order.clear())

    # -- building ------------------------------------------------------------------------------

    def _begin(self, session: Session, database: Database, identity: _Identity) -> _Cached:
        keys, ranges, policy, member = identity
        prefix, count = common_prefix(ranges), keys.count(ranges)
        address = None if session.admin else address_of(session.peer)
        charge = self._account(session, database)
        charge(LEAST_WORK + self._make_room_for_keys(keys, prefix, address))
        while address and len(self._by_address.get(address, ())) >= self._limits.orders // SHARE:
            self._drop_one(self._by_address[address], b"your address has too many orders in use")
        self._make_room(1, count * EACH)
        shows = None if policy is None else partial(policy.shows, is_named=False)
        weight = 1 + len((policy and policy.text) or b"") // _RIGHTS_PER_KEY
        charge(count * weight)
        order = FieldOrder(database, prefix, ranges, shows, member)
        cached = self._cached[identity] = _Cached(identity, order, address, 0.0)
        self._by_prefix.setdefault(keys, SortedDict()).setdefault(prefix, []).append(cached)
        self._by_address.setdefault(address, {})[cached] = None
        if self._timer is None:
            self._timer = self._scheduler.call_later(SWEEP_SECONDS, self._sweep)
        steps = self._build(cached, weight, charge)
        deque(islice(steps, _STEPS_AT_ONCE), 0)
        if not order.is_complete:
            self._start(order, steps)
        return cached

    def _build(self, cached: _Cached, weight: int, charge: Callable[[int], None]) -> Iterator[None]:
        order, size = cached.order, 0
        for work in order.build(weight):
            charge(work)
            self._size, size = self._size + order.size - size, order.size
            try:
                self._make_room(0, 0)
            except CommandError:
                self._drop(cached)
                raise
            yield None
        cached.used = self._scheduler.seconds()

    def _start(self, order: Order, steps: Iterator[None]) -> None:
        def ended(outcome: object) -> None:
            # The callback of a Deferred takes a failure too.
            for waiting in self._waiting.pop(order):
                waiting.callback(outcome)  # type: ignore[arg-type]

        self._waiting[order] = []
        self._scheduler.work(steps).addCallback(lambda _: None).addBoth(ended)

    def _when_built(self, order: Order, session: Session | None) -> Deferred[None] | None:
        if order.is_complete:
            return None
        built: Deferred[None] = Deferred()
        self._waiting[order].append(built)
        return built if session is None else self._scheduler.in_turn(session, built)

    # -- limits --------------------------------------------------------------------------------

    def _account(self, session: Session, database: Database) -> Callable[[int], None]:
        """Return a function that counts work for the address and the user of a session.

        :raise CommandError: if one of them has used up its work for now.
        """
        if (now := self._scheduler.seconds()) >= self._period_ends:
            self._work, self._period_ends = Counter(), now + IDLE_SECONDS
        payers: list[object] = [] if session.admin else [address_of(session.peer)]
        # All visitors with the token of the database are one principal, so only addresses count.
        if payers and session.principal.user is not None:
            payers.append((database.number, session.principal.user))
        if any(self._work[payer] >= WORK for payer in payers):
            text = b"too many new orders were asked for: try again in some minutes"
            raise self._refusal(text, ErrorKind.RATE_LIMITED)
        return lambda work: self._work.update(dict.fromkeys(payers, work))

    def _make_room_for_keys(self, keys: KeyOrder, prefix: bytes, address: str | None) -> int:
        """Drop unused orders until each key below a prefix may be in one more.

        :return: how many prefixes it has looked at.
        """
        places = self._by_prefix.get(keys, SortedDict())
        # These are the orders that a key is in, for each prefix on the way to the present one.
        path = [(b"", [one for end in range(len(prefix)) for one in places.get(prefix[:end], ())])]
        below = [prefix, *places.irange(prefix, prefix + END, inclusive=(False, False))]
        for place in below:
            while not place.startswith(path[-1][0]):
                path.pop()
            path.append((place, path[-1][1] + places.get(place, [])))
            if len(path[-1][1]) >= OF_KEY // SHARE:
                self._thin_out(path[-1][1], address)
        return len(below)

    def _thin_out(self, orders: list[_Cached], address: str | None) -> None:
        """Drop one of the orders of a key, if there is no room for a further one of an address."""
        left = [one for one in orders if one in self._by_address.get(one.address, ())]
        own = [one for one in left if address and one.address == address]
        if len(own) >= OF_KEY // SHARE or len(left) >= OF_KEY:
            chosen = own if len(own) >= OF_KEY // SHARE else left
            chosen.sort(key=lambda one: one.used)
            self._drop_one(chosen, b"these keys are watched in too many orders already")

    def _make_room(self, count: int, size: int) -> None:
        """Drop unused orders until so many further ones, with so many bytes, fit."""
        limits = self._limits
        while len(self._cached) + count > limits.orders or self._size + size > limits.order_total:
            candidates = self._cached.values() if size <= limits.order_total else ()
            self._drop_one(candidates, b"there is no room for this order: use a longer prefix")

    def _refusal(self, text: bytes, kind: ErrorKind) -> CommandError:
        self._counters.orders_refused += 1
        if self._counters.orders_refused == 1:
            _logger.warn(
                "refused a query with `order_by` ({why}); see which queries your pages make, or"
                " spread them over more nodes. The metric orders_refused counts further ones",
                why=text.decode(),
            )
        return CommandError(text, kind)

    # -- dropping ------------------------------------------------------------------------------

    def _drop_one(self, candidates: Iterable[_Cached], refusal: bytes) -> None:
        """Drop the first unused one of some orders.

        :raise CommandError: with that text, if all are in use.
        """
        unused = next((one for one in candidates if one.is_unused), None)
        if unused is None:
            raise self._refusal(refusal, ErrorKind.TOO_LARGE)
        self._drop(unused)

    def _drop(self, cached: _Cached) -> None:
        order, places = cached.order, self._by_prefix[cached.order.keys]
        del self._cached[cached.identity], self._by_address[cached.address][cached]
        places[order.prefix].remove(cached)
        if not places[order.prefix]:
            del places[order.prefix]
        if not places:
            del self._by_prefix[order.keys]
        if not self._by_address[cached.address]:
            del self._by_address[cached.address]
        self._size -= order.size
        self._scheduler.work(order.close())

    def _sweep(self) -> None:
        now = self._scheduler.seconds()
        self._drop_outdated()
        # Writes have changed the sizes since they were counted.
        self._size = sum(cached.order.size for cached in self._cached.values())
        for cached in list(self._cached.values()):
            if not cached.is_unused:
                cached.used = now
            elif cached.used < now - IDLE_SECONDS or self._size > self._limits.order_total:
                self._drop(cached)
        again = partial(self._scheduler.call_later, SWEEP_SECONDS, self._sweep)
        self._timer = again() if self._cached or self._of_visitors else None


def _new_order(identity: _VisitorsOrder) -> KeyOrder | FieldOrder:
    """Make an order for visitors. It follows the keys at once, and has yet to be built."""
    database, keys, rules, member, depth = identity
    if member is None:
        order = KeyOrder(database.shards, (), rules.of_key)
        order.discard()
        keys.follow(b"", order)
        return order
    listed = [one for one in rules.keys if member in one.order_by]
    wanted = [one for one in listed if len(one.template.literals) > depth]
    ranges = ranges_of(wanted)

    def shows(key: bytes) -> bool:
        return rules.of_key(key) in wanted

    return FieldOrder(database, common_prefix(ranges), ranges, shows, member, depth)
