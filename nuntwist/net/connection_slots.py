"""Limits the number of connections, and shares them between addresses when the limit is reached.

Each accepted socket has a :class:`Slot`, from before its TLS handshake until it is closed. While
slots are free, any address may take them. At a limit, a new connection takes the slot of an *idle*
HTTP connection, whose client loses nothing and connects again for its next request.

If none is idle, the new connection *evicts* a connection of the address that has the most slots,
provided that its own address has fewer. Connections of back ends, the admin and other nodes are
*protected*: they are never closed to make room, and do not count in that comparison.

A *download* also needs a slot of a second, smaller pool, which is shared by the same rules. So
downloads always leave room for pages and WebSockets. An address loses its downloads before any
other connection.

The pages of a full node must still be able to renew their tokens over HTTP. So a node that serves
accounts adds a *reserve* to its limit, and counts its WebSockets in a third pool, which has the
original limit. There a WebSocket competes only with other WebSockets.

A few *spare* slots exist beyond the limit, and are shared by the same rule. They serve monitoring,
other nodes, and connections that cannot be classified before their first bytes arrive: a connection
may come from a node or the admin, and a trusted proxy has not reported its client's address yet.

A client that finds the node full, and may be the admin, stays in a spare slot for its login. Only
the admin's password gives it one of the ``ADMIN_SLOTS``, so other clients cannot use those up.

The time of an operation does not grow with the number of connections.
"""

import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, NamedTuple

from nuntwist.base.addresses import UNIX
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.prefixes import adjust_count
from nuntwist.net.proxy import TrustedProxies

SPARE: Final = 64
"""The number of extra connections allowed beyond the connection limit. They serve monitoring, other
nodes, and connections whose client is not known yet."""
ADMIN_SLOTS: Final = 16
"""How many of the spare slots the admin may keep."""
GRACE_SECONDS: Final = 1.0
"""For this long after a connection has opened or sent a response, a request may well be on its way.
Clients do not retry the first request of a connection, so a new one is not idle before then."""
FEW_CONNECTIONS: Final = 8
"""The connections of one browser. An address with more must leave the connections of other clients
their ``GRACE_SECONDS``, so that a flood cannot close them between two consecutive requests."""
MAX_IDLE_CHECKS: Final = 64
"""How many connections of one queue are examined to find one that can be closed."""
DOWNLOAD_PERCENT: Final = 75
"""The part of a connection limit that downloads may use."""
CROWDED_PERCENT: Final = 94
"""While so many connections are busy, the address that has the most gets only a few downloads."""


def download_allowance(connections: int) -> int:
    """Return how many of so many connections may be downloads."""
    return math.ceil(connections * DOWNLOAD_PERCENT / 100)


class IdleState(NamedTuple):
    """The state of an HTTP connection that waits for a request.

    :ivar since: when it began to wait, in seconds.
    :ivar was_used: whether it has served a request.
    :ivar close: closes it unless that would lose input or output, and returns whether it did.
    """

    since: float
    was_used: bool
    close: Callable[[], bool]


class SlotPriority(IntEnum):
    """How strongly a connection is protected from being closed to make room for new connections.
    Lower ranks are closed first."""

    NO_LOGIN = 0
    VISITOR = 1
    PROTECTED = 2
    """The connection has logged in as the admin, a back end or another node."""


@dataclass(slots=True, eq=False, repr=False)
class Slot:
    """One connection's entry in the connection limit. Only this module changes its fields.

    :ivar address: the client address that the connection counts against; for IPv6, a /64 network.
    :ivar is_limited: whether the limit for one address applies. It does not apply to a trusted
        proxy or a unix socket.
    :ivar may_stay_spare: whether the connection may keep one of the spare slots beyond the limit,
        because its port serves other nodes or monitoring.
    :ivar pool: the pool (regular or spare) that holds the slot; None if the connection is closed or
        evicted.
    :ivar transport: the socket's transport, below any TLS.
    :ivar idle: None unless this is an HTTP connection that waits for a request.
    :ivar download: the connection's slot in the pool of downloads, while it sends a file.
    :ivar websocket: its slot in the pool of WebSockets, if the node has a reserve.
    :ivar limit: the limit that has accepted the connection.
    :ivar awaits_admin: whether the node was full, so that only the admin may log in.
    :ivar admin_address: the address from which the admin has logged in; None for other clients.
    """

    address: str
    is_limited: bool = False
    may_stay_spare: bool = False
    rank: SlotPriority = SlotPriority.NO_LOGIN
    pool: _Pool | None = None
    transport: Any = None
    idle: IdleState | None = None
    download: Slot | None = None
    websocket: Slot | None = None
    limit: ConnectionSlots | None = None
    awaits_admin: bool = False
    admin_address: str | None = None

    @property
    def is_evictable(self) -> bool:
        """Whether its pool may close the connection to make room. A WebSocket competes only in the
        pool of WebSockets, or the pages of a hall would count against its token renewals."""
        return self.rank is not SlotPriority.PROTECTED and self.websocket is None

    def set_idle(self, idle: IdleState | None) -> None:
        """Offer the slot to new connections, or withdraw the offer with None."""
        if self.pool is not None:
            self.pool.dequeue_idle(self)
            self.idle = idle
            self.pool.enqueue_idle(self)
        if self.download is not None:
            self.download.set_idle(idle)

    def attach(self, transport: Any) -> None:
        """Set the transport to abort if this connection is closed to make room for another."""
        self.transport = transport

    def admit_login(self, *, is_admin: bool) -> bool:
        """Return whether there is room for a login whose credentials are right."""
        return self.limit is None or self.limit.admit_login(self, is_admin=is_admin)

    def warnings(self) -> list[str]:
        """Return what the node's status says about the connection limit."""
        return [] if self.limit is None else self.limit.warnings()

    def note_login(self, identity: SessionIdentity) -> None:
        """Protect the connection from eviction according to its login. The admin and back ends are
        never evicted; visitors are evicted after connections without a login."""
        if identity.admin:
            self.raise_rank(SlotPriority.PROTECTED)
        elif identity.database is not None:
            self.raise_rank(
                SlotPriority.VISITOR if identity.principal.is_visitor else SlotPriority.PROTECTED
            )

    def raise_rank(self, rank: SlotPriority) -> None:
        """Raise the slot's rank; a higher rank is evicted later. The rank never falls, so a back
        end stays protected between HTTP requests."""
        pool = self.pool
        if pool is not None and rank > self.rank:
            pool.remove(self)
            self.rank = rank
            pool.add(self)
        if self.websocket is not None:
            self.websocket.raise_rank(rank)


def slot_of(transport: Any) -> Slot | None:
    """Return a transport's entry in the connection limit, even if it is wrapped in TLS; None if the
    connection does not count towards the limit."""
    return getattr(transport, "slot", None)


def awaits_admin(transport: Any) -> bool:
    """Whether a connection has found the node full, and has yet to log in as the admin."""
    slot = slot_of(transport)
    return slot is not None and slot.awaits_admin


class _Pool:
    """A limited set of connection slots, indexed so that the next one to evict is found at once.

    :param capacity: the maximum number of slots; 0 for no limit.
    :ivar by_address: the number of slots of each address that is subject to the per-address limit.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self.count = 0
        self.by_address = Counter[str]()
        # Unlike a dict, an OrderedDict finds its first key in constant time after many removals.
        self._evictable = defaultdict[tuple[str, SlotPriority], OrderedDict[Slot, None]](
            OrderedDict
        )
        self._by_weight = defaultdict[int, OrderedDict[str, None]](OrderedDict)
        self._top_weight = 0
        # The idle slots, oldest first, by address (None for all) and by ``was_used``.
        self._idle = defaultdict[tuple[str | None, bool], OrderedDict[Slot, IdleState]](OrderedDict)

    @property
    def is_full(self) -> bool:
        return 0 < self._capacity <= self.count

    @property
    def room(self) -> float:
        return max(0, self._capacity - self.count) if self._capacity else math.inf

    @property
    def is_crowded(self) -> bool:
        idle = sum(len(self._idle.get((None, was_used), ())) for was_used in (False, True))
        return 0 < self._capacity * CROWDED_PERCENT < 100 * (self.count - idle)

    def add(self, slot: Slot) -> None:
        slot.pool = self
        self.count += 1
        self.enqueue_idle(slot)
        if slot.is_limited:
            self.by_address[slot.address] += 1
        if slot.is_evictable:
            before = self._weight(slot.address)
            self._evictable[slot.address, slot.rank][slot] = None
            self._reorder(slot.address, before)

    def remove(self, slot: Slot) -> None:
        slot.pool = None
        self.count -= 1
        self.dequeue_idle(slot)
        if slot.is_limited:
            adjust_count(self.by_address, slot.address, -1)
        if slot.is_evictable:
            before = self._weight(slot.address)
            _remove_from(self._evictable, (slot.address, slot.rank), slot)
            self._reorder(slot.address, before)

    def enqueue_idle(self, slot: Slot) -> None:
        if slot.idle is not None and slot.is_evictable:
            for address in (None, slot.address):
                self._idle[address, slot.idle.was_used][slot] = slot.idle

    def dequeue_idle(self, slot: Slot) -> None:
        if slot.idle is not None and slot.is_evictable:
            for address in (None, slot.address):
                _remove_from(self._idle, (address, slot.idle.was_used), slot)

    def close_idle(self, owner: str | None, now: float, *, is_greedy: bool = False) -> bool:
        """Close the connection that has been idle the longest. Return whether a slot was freed.

        :param owner: the address whose connections may be closed; None for all.
        :param is_greedy: whether the slot is for an address with over ``FEW_CONNECTIONS``.
        """

        def idle_since(was_used: bool) -> float:
            states = self._idle.get((owner, was_used))
            return next(iter(states.values())).since if states else now

        # The first request of a new connection may be late, and a browser does not repeat it. So
        # such a connection is never closed in place of one that has been idle for longer.
        for was_used in sorted((False, True), key=idle_since):
            queue = (owner, was_used)
            for _ in range(min(MAX_IDLE_CHECKS, len(self._idle.get(queue, ())))):
                slot, idle = next(iter(self._idle[queue].items()))
                has_grace = not was_used or (is_greedy and slot.is_limited)
                if has_grace and now < idle.since + GRACE_SECONDS:
                    break
                if idle.close():
                    self.remove(slot)
                    return True
                slot.set_idle(idle._replace(since=now))
        return False

    def held_by(self, address: str) -> int:
        """Return the number of connections from an address that may be evicted."""
        return self._weight(address) // 2

    def victim(self, held: int) -> Slot | None:
        """Choose the connection to evict for a new one whose address already has ``held`` evictable
        connections; None if no connection may be evicted.

        A logged-in connection is evicted only if its address has at least ``held + 2``. Otherwise
        the two addresses would merely swap places, and evict each other with each reconnection.
        """
        if self._top_weight <= 2 * (held + 1):
            return None
        address = next(iter(self._by_weight[self._top_weight]))
        rank = (
            SlotPriority.NO_LOGIN
            if (address, SlotPriority.NO_LOGIN) in self._evictable
            else SlotPriority.VISITOR
        )
        return next(iter(self._evictable[address, rank]))

    def room_before_new_connection(self, now: float) -> float:
        """Return how many slots can be taken before the next victim is a proxy's new connection,
        whose first request is still on its way; infinite if there is none."""
        victim = self.victim(held=0)
        if victim is None or victim.is_limited:
            return math.inf
        for older, slot in enumerate(self._evictable[victim.address, victim.rank]):
            idle = slot.idle
            if idle is not None and not idle.was_used and now < idle.since + GRACE_SECONDS:
                return self.room + older
        return math.inf

    def clients(self) -> Iterator[Slot]:
        """Yield the evictable slots whose port serves neither other nodes nor monitoring. This
        searches the pool, so it is only for the few spare slots."""
        slots = (slot for group in self._evictable.values() for slot in group)
        return (slot for slot in slots if not slot.may_stay_spare)

    def newest_visitor(self, address: str) -> Slot | None:
        """Return the slot of rank ``VISITOR`` that an address has taken last."""
        return next(reversed(self._evictable.get((address, SlotPriority.VISITOR), ())), None)

    def _weight(self, address: str) -> int:
        """Return an address's priority for eviction: twice the number of its evictable slots, plus
        1 if any of them has no login."""
        without_login = len(self._evictable.get((address, SlotPriority.NO_LOGIN), ()))
        visitors = len(self._evictable.get((address, SlotPriority.VISITOR), ()))
        return 2 * (without_login + visitors) + (without_login > 0)

    def _reorder(self, address: str, weight_before: int) -> None:
        if weight_before:
            _remove_from(self._by_weight, weight_before, address)
        if weight := self._weight(address):
            self._by_weight[weight][address] = None
            self._top_weight = max(self._top_weight, weight)
        # Adding or removing one slot changes an address's weight by at most 3, so this loop is
        # short.
        while self._top_weight and self._top_weight not in self._by_weight:
            self._top_weight -= 1


def _remove_from(groups: dict[Any, Any], key: object, item: object) -> None:
    del groups[key][item]
    if not groups[key]:
        del groups[key]


class ConnectionSlots:
    """Limits how many connections there are, in total and from one address.

    :param total: the maximum total number of connections; 0 for no limit.
    :param per_address: the maximum number of connections from one address; 0 for no limit.
    :param report: called with the name of a counter, and a description of the connection.
    :param trusted: the trusted proxies, which are exempt from the per-address limit.
    :param seconds: returns the time of the clock that ``IdleState.since`` refers to.
    :param reserve: the number of further slots, which WebSockets cannot use.
    :ivar evictions: how many connections have been closed to make room for new ones.
    """

    def __init__(
        self,
        total: int,
        per_address: int,
        report: Callable[[str, str], object],
        trusted: TrustedProxies,
        seconds: Callable[[], float],
        reserve: int = 0,
    ) -> None:
        self._seconds = seconds
        self._per_address = per_address
        self._report = report
        self._trusted = trusted
        self._regular = _Pool(total + reserve)
        self._has_reserve = reserve > 0
        self._websockets = _Pool(total)
        self._spare = _Pool(SPARE)
        self._admins: set[Slot] = set()  # The spare slots that the admin keeps.
        self._admin_addresses: Counter[str] = Counter()
        self._total = total
        self._downloads = _Pool(download_allowance(total))
        self.evictions = 0

    @property
    def count(self) -> int:
        """The number of connections, without those in spare slots."""
        return self._regular.count

    @property
    def room(self) -> float:
        """How many more connections fit without an eviction; infinite if there is no limit."""
        return min(self._regular.room, self._websockets.room)

    @property
    def is_crowded(self) -> bool:
        """Whether nearly all connections are in use, and not idle."""
        return self._regular.is_crowded

    def warnings(self) -> list[str]:
        """Return a warning if the node is full. Idle HTTP connections do not fill a node."""
        if self._websockets.is_full or (self._regular.is_full and self.is_crowded):
            return [f"it is full at {self._total:,} connections (NUN_MAX_CONNECTIONS)"]
        return []

    def accept_allowance(self) -> float:
        """Return how many connections a port for clients may accept now; infinite for any number.

        A busy proxy opens hundreds of connections before it sends their requests. They have to wait
        in the listen backlog, or they would evict each other before their clients are known. None
        waits for an idle connection, so this closes one if there is no other room.
        """
        room = self._regular.room + self._spare.room_before_new_connection(self._seconds())
        if room:
            return room
        has_closed = self._close_idle(self._regular, None) or self._close_idle(self._spare, None)
        return 1 if has_closed else 0

    def add(self, host: str | None, *, may_stay_spare: bool = False) -> Slot | None:
        """Return a slot for a new connection, or None if the connection is refused.

        :param host: None for a unix socket.
        :param may_stay_spare: whether the port serves other nodes or monitoring.
        """
        slot = Slot("", may_stay_spare=may_stay_spare, limit=self)
        self._set_host(slot, host)
        if self._trusted.includes(host) and not self._find_room(self._regular, slot):
            # The proxy has not reported its client's address yet. Use a spare slot until then,
            # instead of evicting a regular connection for an unknown client.
            is_placed = self._take(self._spare, slot, held=0)
        else:
            is_placed = self._place(slot, may_be_spare=True)
        if not is_placed:
            self._refuse(slot)
            return None
        return slot

    def remove(self, slot: Slot) -> None:
        """Free the slot of a closed connection. Further calls do nothing."""
        if slot.pool is not None:
            slot.pool.remove(slot)
        self._admins.discard(slot)
        self._forget_admin(slot)
        slot.transport = None
        slot.idle = None
        self.end_download(slot)
        if slot.websocket is not None:
            self.remove(slot.websocket)

    def has_room_for_websocket(self, peer: str) -> bool:
        """Whether the pool of WebSockets would admit a client, if necessary by an eviction.
        Without a reserve, that pool stays empty."""
        return not self._websockets.is_full or self._has_websocket_room(address_of(peer))

    def _has_websocket_room(self, address: str) -> bool:
        pool = self._websockets
        if not pool.is_full:
            return True
        return self._choose_victim(pool, address, pool.held_by(address)) is not None

    def admit_websocket(
        self, transport: Any, behind: str | None, *, may_be_admin: bool = False
    ) -> bool:
        """Call :meth:`admit` for a WebSocket, and keep that connection out of the reserve."""
        slot = slot_of(transport)
        if slot is None:
            return True
        if may_be_admin and not self._has_websocket_room(
            address_of(behind) if behind else slot.address
        ):
            return self.await_admin(transport, behind)
        if not self.admit(transport, behind, may_be_admin=may_be_admin):
            return False
        if slot.awaits_admin or not self._has_reserve:
            return True
        pool = self._websockets
        websocket = Slot(slot.address, transport=slot.transport)
        if not self._take(pool, websocket, held=pool.held_by(slot.address)):
            self._refuse(slot)
            return False
        self._regular.remove(slot)
        slot.websocket = websocket
        self._regular.add(slot)
        return True

    def await_admin(self, transport: Any, behind: str | None = None) -> bool:
        """Move a connection to a spare slot, in which only the admin may log in. Return False if
        there is none; the connection then keeps its previous slot until it is closed.

        :param behind: the address that a trusted proxy has reported.
        """
        slot = slot_of(transport)
        if slot is None or (pool := slot.pool) is None:
            return False
        pool.remove(slot)
        if behind is not None:
            self._set_host(slot, behind)
        slot.rank = SlotPriority.NO_LOGIN
        slot.awaits_admin = self._take_spare(slot)
        if not slot.awaits_admin:
            pool.add(slot)
            self._refuse(slot)
        return slot.awaits_admin

    def admit_login(self, slot: Slot, *, is_admin: bool) -> bool:
        """Return whether there is room for a login, and let the admin keep a spare slot."""
        if slot.awaits_admin:
            if not is_admin or slot.pool is None or len(self._admins) >= ADMIN_SLOTS:
                self._refuse(slot)
                return False
            slot.awaits_admin = False
            self._admins.add(slot)
        if is_admin and slot.pool is not None and slot.admin_address is None:
            slot.admin_address = slot.address
            self._admin_addresses[slot.address] += 1
        return True

    def has_admin_at(self, address: str) -> bool:
        """Whether the admin is logged in from an address."""
        return address in self._admin_addresses

    def _forget_admin(self, slot: Slot) -> None:
        if slot.admin_address is not None:
            adjust_count(self._admin_addresses, slot.admin_address, -1)
            slot.admin_address = None

    def begin_download(self, slot: Slot) -> bool:
        """Count a connection as a download until :meth:`end_download`; False if it is refused."""
        regular = self._regular
        held = self._downloads.held_by(slot.address)
        is_over = slot.is_limited and 0 < download_allowance(self._per_address) <= held
        is_heaviest = regular.victim(regular.held_by(slot.address)) is None
        is_crowding = regular.is_crowded and is_heaviest and held >= FEW_CONNECTIONS
        download = Slot(slot.address, rank=SlotPriority.VISITOR, transport=slot.transport)
        may_add = not (is_over or is_crowding) or self._close_idle(self._downloads, slot.address)
        if may_add and self._take(self._downloads, download, held=held):
            slot.download = download
            return True
        self._report("downloads_refused", f"{slot.address}, which had {held}")
        return False

    def end_download(self, slot: Slot) -> None:
        """Stop counting a connection as a download. Further calls do nothing."""
        if slot.download is not None:
            self.remove(slot.download)
            slot.download = None

    def is_spare(self, transport: Any) -> bool:
        """Whether a connection uses one of the spare slots beyond the connection limit."""
        slot = slot_of(transport)
        return slot is not None and slot.pool is self._spare

    def admit(
        self,
        transport: Any,
        behind: str | None = None,
        *,
        is_client: bool = True,
        may_be_admin: bool = False,
    ) -> bool:
        """Apply the regular connection limits to a connection, now that its client is known.

        :param behind: the address that a trusted proxy has reported; the slot then counts for that
            address.
        :param is_client: False if the connection may still turn out to come from a node, from
            monitoring or from the admin.
        :param may_be_admin: whether to call :meth:`await_admin` if the node is full.
        :return: False if the connection is refused. It then keeps its previous slot until it is
            closed.
        """
        slot = slot_of(transport)
        if slot is None or (behind is None and slot.pool is self._regular):
            return True
        pool = slot.pool
        if pool is None:
            return False
        address = slot.address
        is_limited = slot.is_limited
        pool.remove(slot)
        if behind is not None:
            self._set_host(slot, behind)
        if self._place(slot, may_be_spare=may_be_admin or not is_client):
            slot.awaits_admin = may_be_admin and slot.pool is self._spare
            return True
        self._refuse(slot)
        slot.address = address
        slot.is_limited = is_limited
        slot.rank = SlotPriority.NO_LOGIN
        pool.add(slot)
        return False

    def reassign(self, slot: Slot, peer: str) -> None:
        """Count a proxy's connection for the client whose request has begun to arrive, or for the
        proxy again after the response. No limit is checked before :meth:`admit`."""
        # Spare slots stay with the proxy, so that the oldest one is evicted and not an unread one.
        # A back end at the proxy's own address keeps its rank.
        pool = self._regular
        if slot.pool is pool and address_of(peer) != slot.address:
            pool.remove(slot)
            self._set_host(slot, peer)
            slot.is_limited = False
            pool.add(slot)

    def _set_host(self, slot: Slot, host: str | None) -> None:
        self._forget_admin(slot)
        slot.address = address_of(host or UNIX)
        slot.is_limited = host is not None and not self._trusted.includes(host)
        slot.rank = SlotPriority.NO_LOGIN

    def _place(self, slot: Slot, *, may_be_spare: bool) -> bool:
        regular = self._regular
        address = slot.address
        is_over = slot.is_limited and 0 < self._per_address <= regular.by_address[address]
        if is_over and self._close_idle(regular, address):
            is_over = False
        if not is_over and self._take(regular, slot, held=regular.held_by(address)):
            return True
        if is_over and not slot.may_stay_spare:
            return False
        return may_be_spare and self._take_spare(slot)

    def _take_spare(self, slot: Slot) -> bool:
        held = self._spare.held_by(slot.address)
        if slot.may_stay_spare:
            # Refused clients must not count against a node or monitoring at the same address.
            held -= sum(client.address == slot.address for client in self._spare.clients())
        return self._take(self._spare, slot, held=held)

    def _find_room(self, pool: _Pool, slot: Slot) -> bool:
        """Return whether a pool has room for a slot, after closing an idle connection if needed."""
        if not pool.is_full:
            return True
        is_greedy = pool.by_address[slot.address] > FEW_CONNECTIONS
        if self._close_idle(pool, None, is_greedy=is_greedy):
            return True
        return is_greedy and self._close_idle(pool, slot.address)

    def _close_idle(self, pool: _Pool, owner: str | None, *, is_greedy: bool = False) -> bool:
        is_closed = pool.close_idle(owner, self._seconds(), is_greedy=is_greedy)
        if is_closed:
            self.evictions += 1
        return is_closed

    def _take(self, pool: _Pool, slot: Slot, *, held: int) -> bool:
        """Add a slot to a pool, with an eviction if necessary; return False if there is no room."""
        if not self._find_room(pool, slot):
            victim = self._choose_victim(pool, slot.address, held)
            if victim is None:
                return False
            self._report("evicted", f"{victim.address}, which had {pool.held_by(victim.address)}")
            pool.remove(victim)
            self.end_download(victim)
            self.evictions += 1
            # Abort, because after a graceful close the client could keep the file descriptor in
            # use.
            victim.transport.abortConnection()
        pool.add(slot)
        return True

    def _choose_victim(self, pool: _Pool, address: str, held: int) -> Slot | None:
        if pool is self._websockets:
            # A new client waits instead of displacing the tabs of one user or household.
            return pool.victim(max(held, FEW_CONNECTIONS - 1))
        victim = pool.victim(held)
        if pool is self._spare:
            if victim and victim.may_stay_spare and pool.held_by(victim.address) <= FEW_CONNECTIONS:
                # A crowd at the other ports must not evict a node in the middle of its handshake.
                return next(pool.clients(), victim)
            return victim
        if pool is self._downloads:
            # The newest download has the least to lose.
            return pool.newest_visitor(victim.address) if victim else None
        # If no other address has to give way, one of this address's own many downloads does.
        if victim is None and self._downloads.held_by(address) <= FEW_CONNECTIONS:
            return None
        download = self._downloads.newest_visitor(victim.address if victim else address)
        slot = slot_of(download.transport) if download else None
        is_evictable = slot and slot.pool is pool and slot.is_evictable
        return slot if is_evictable else victim

    def _refuse(self, slot: Slot) -> None:
        self._report("refused_connections", f"{slot.address}, with {self._regular.count} connected")
