"""Builds the orders that queries need, shares them between sessions, and drops unused ones.

The order of keys is built after a start and after a full sync, and then kept. An order by a member
is built at its first use, from the keys that the session may see, and sessions with the same rights
on these keys share it. A small order is built at once, and a large one in slices while its queries
wait.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.access.login_throttle import address_of
from nuntwist.access.policy import Policy
from nuntwist.counters import Counters
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import Database
from nuntwist.database.key_order import KeyOrder, Order
from nuntwist.database.limits import Limits
from nuntwist.database.member_order import EACH, MemberOrder
from nuntwist.database.queries import Query, Selection
from nuntwist.database.ranges import EVERYTHING, Ranges, common_prefix
from nuntwist.engine.scheduler import Scheduler
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.sessions.session import Session

IDLE_SECONDS: Final = 300.0
"""How long an order is kept after its last use, at least."""
SWEEP_SECONDS: Final = 60.0
BUILDS: Final = 10
"""Large orders that one address, and one user, may begin within ``IDLE_SECONDS``."""
ALL_BUILDS: Final = 1_000
"""The same for all sessions together."""
MEMBERS: Final = 16
"""Orders of the same keys; each write to these keys updates all of them."""
OF_PREFIX: Final = 256
"""Orders below one prefix, for sessions with different rights; each write there checks them all."""
_STEPS_AT_ONCE: Final = 3
"""An order that takes more steps is large."""
_log = Logger()


class _Identity(NamedTuple):
    """What decides the items of an order.

    :ivar policy: None if the ranges say all about the rights.
    """

    keys: KeyOrder
    ranges: Ranges
    policy: Policy | None
    member: tuple[str, ...] | None

    @property
    def place(self) -> tuple[KeyOrder, bytes]:
        """The database, and the longest prefix that all keys of the order have."""
        return self.keys, common_prefix(self.ranges)


@dataclass(eq=False)
class OrderCache:
    """The orders of one node."""

    _scheduler: Scheduler
    _limits: Limits
    _counters: Counters
    # The orders by a member, each with the time of its last use; the longest unused comes first.
    _orders: OrderedDict[_Identity, tuple[MemberOrder, float]] = field(default_factory=OrderedDict)
    _by_place: dict[tuple[KeyOrder, bytes], list[_Identity]] = field(default_factory=dict)
    _waiting: dict[Order, list[Deferred[None]]] = field(default_factory=dict)
    # When each large order was begun, by which address, and by which user.
    _begun: deque[tuple[float, str, object]] = field(default_factory=deque)
    _size: int = 0
    _timer: Any = None

    def sort_all(self, catalogue: Catalogue) -> None:
        """Begin to build the order of keys of each database, after a state was loaded."""
        for database in catalogue.by_id.values():
            self.when_sorted(database)

    def when_sorted(self, database: Database) -> Deferred[None] | None:
        """Complete the order of a database's keys.

        :return: None if it is complete now; else a Deferred that fires when it is. The database may
            have other contents by then, so ask again.
        """
        order = database.order
        if not order.is_complete and order not in self._waiting:
            if database.key_count() <= self._limits.keys_at_once:
                deque(order.build(), 0)
            else:
                self._start(order, order.build())
        return self._when_built(order)

    def select(
        self, client: Session, database: Database, query: Query
    ) -> Selection | Deferred[None]:
        """Find the items that answer a query of a session.

        :return: these, or a Deferred that fires when it is worth asking again. It fails with
            CommandError if the order turns out to be too large.
        :raise CommandError: if an order would have to be built, and a limit forbids it.
        """
        if (unsorted := self.when_sorted(database)) is not None:
            return unsorted
        policy = client.policy
        ranges, is_exact = policy.shown_ranges(query.pattern)
        if not ranges or (is_exact and query.member is None):
            return Selection(query, database.order, ranges)
        identity = _Identity(database.order, ranges, None if is_exact else policy, query.member)
        known = self._orders.pop(identity, None)
        order = known[0] if known else self._begin(client, database, identity)
        self._orders[identity] = order, self._scheduler.seconds()
        if self._timer is None:
            self._timer = self._scheduler.call_later(SWEEP_SECONDS, self._sweep)
        return self._when_built(order) or Selection(query, order, EVERYTHING)

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    # -- building ------------------------------------------------------------------------------

    def _begin(self, client: Session, database: Database, identity: _Identity) -> MemberOrder:
        keys, ranges, policy, member = identity
        self._make_room_beside(identity)
        self._make_room(1, keys.count(ranges) * EACH)
        shows = None if policy is None else partial(policy.shows, is_named=False)
        order = MemberOrder(database, identity.place[1], ranges, shows, member)
        steps = order.build()
        deque(islice(steps, _STEPS_AT_ONCE), 0)
        if not order.is_complete:
            try:
                self._count_build(client, database)
            except CommandError:
                deque(order.close(), 0)
                raise
            self._start(order, self._within_memory(identity, order, steps))
        self._by_place.setdefault(identity.place, []).append(identity)
        self._size += order.size
        return order

    def _within_memory(
        self, identity: _Identity, order: MemberOrder, steps: Iterator[None]
    ) -> Iterator[None]:
        size = order.size
        for _ in steps:
            self._size, size = self._size + order.size - size, order.size
            try:
                self._make_room(0, 0)
            except CommandError:
                self._drop(identity)
                raise
            yield None
        self._orders[identity] = self._orders.pop(identity)[0], self._scheduler.seconds()

    def _start(self, order: Order, steps: Iterator[None]) -> None:
        def ended(outcome: object) -> None:
            # The callback of a Deferred takes a failure too.
            for waiting in self._waiting.pop(order):
                waiting.callback(outcome)  # type: ignore[arg-type]

        self._waiting[order] = []
        self._scheduler.work(steps).addCallback(lambda _: None).addBoth(ended)

    def _when_built(self, order: Order) -> Deferred[None] | None:
        if order.is_complete:
            return None
        built: Deferred[None] = Deferred()
        self._waiting[order].append(built)
        return built

    # -- limits --------------------------------------------------------------------------------

    def _count_build(self, client: Session, database: Database) -> None:
        if client.admin:
            return
        begun, now, address = self._begun, self._scheduler.seconds(), address_of(client.peer)
        # All visitors with the token of the database are one principal, so only addresses count.
        user = client.principal.user and (database.number, client.principal.user)
        while begun and begun[0][0] <= now - IDLE_SECONDS:
            begun.popleft()
        own = sum(one[1] == address or (user is not None and one[2] == user) for one in begun)
        if own >= BUILDS or len(begun) >= ALL_BUILDS:
            text = b"too many new orders were asked for: try again in some minutes"
            raise self._refusal(text, ErrorKind.RATE_LIMITED)
        begun.append((now, address, user))

    def _make_room_beside(self, identity: _Identity) -> None:
        """Drop an unused order of the same keys or the same prefix, if they have their limit."""
        near = self._by_place.get(identity.place, [])
        same = [one for one in near if one[:3] == identity[:3]]
        for orders, limit in ((same, MEMBERS), (near, OF_PREFIX)):
            if len(orders) >= limit:
                unused = list(filter(self._is_unused, orders))
                if not unused:
                    text = b"these keys are watched in %d orders already" % limit
                    raise self._refusal(text, ErrorKind.TOO_LARGE)
                self._drop(min(unused, key=lambda one: self._orders[one][1]))

    def _make_room(self, count: int, size: int) -> None:
        """Drop unused orders until so many further ones, with so many bytes, fit."""
        limits = self._limits
        while len(self._orders) + count > limits.orders or self._size + size > limits.order_total:
            unused = next(filter(self._is_unused, self._orders), None)
            if unused is None or size > limits.order_total:
                text = b"there is no room for the order of this query: use a longer prefix"
                raise self._refusal(text, ErrorKind.TOO_LARGE)
            self._drop(unused)

    def _refusal(self, text: bytes, kind: ErrorKind) -> CommandError:
        self._counters.orders_refused += 1
        if self._counters.orders_refused == 1:
            _log.warn(
                "refused a query with `order_by` ({why}); see which queries your pages make, or"
                " spread them over more nodes. The metric orders_refused counts further ones",
                why=text.decode(),
            )
        return CommandError(text, kind)

    # -- dropping ------------------------------------------------------------------------------

    def _is_unused(self, identity: _Identity) -> bool:
        order, _ = self._orders[identity]
        return order.is_complete and not order.windows

    def _drop(self, identity: _Identity) -> None:
        order, _ = self._orders.pop(identity)
        self._by_place[identity.place].remove(identity)
        if not self._by_place[identity.place]:
            del self._by_place[identity.place]
        self._size -= order.size
        self._scheduler.work(order.close())

    def _sweep(self) -> None:
        now = self._scheduler.seconds()
        for identity, (order, used) in list(self._orders.items()):
            if not self._is_unused(identity):
                self._orders[identity] = order, now
            elif used < now - IDLE_SECONDS:
                self._drop(identity)
        # Writes have changed the sizes since they were counted.
        self._size = sum(order.size for order, _ in self._orders.values())
        again = partial(self._scheduler.call_later, SWEEP_SECONDS, self._sweep)
        self._timer = again() if self._orders else None
