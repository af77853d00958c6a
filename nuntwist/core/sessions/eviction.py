"""Chooses the connections to close when the memory that all clients share is used up.

Connections are ranked. Visitors and callers that have not logged in are closed first, then clients
with a token, and the admin last. Within a rank, the node picks the IP address that holds the most
memory, then the user at that address who holds the most, and closes that user's largest connection.
So an attacker gains nothing by spreading its memory over many small connections.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping
from heapq import heapify, heappop, heapreplace
from typing import NamedTuple

from nuntwist.core.sessions.session import Session

VISITOR, TOKEN, ADMIN = range(3)
STALL_SECONDS = 8.0
PROGRESS_BYTES = 4 << 10
"""A client is *stalled* if it transfers fewer bytes in ``STALL_SECONDS``."""
ORDINARY_BYTES = 1 << 20
"""An address or a user that holds up to this much, and up to 1/64 of the limit, is never closed for
another client of the same rank."""


class ReadProgress:
    """Follows a client whose send buffer is full.

    :param unsent: returns the bytes in that buffer.
    """

    def __init__(self, unsent: Callable[[], int], now: float) -> None:
        self._unsent = unsent
        self._size = unsent()
        self._since = now

    def is_stalled(self, now: float) -> bool:
        """Whether the client has stopped reading."""
        size = self._unsent()
        if abs(self._size - size) >= PROGRESS_BYTES:
            self._size = size
            self._since = now
        return now - self._since >= STALL_SECONDS


def is_far_above_share(held: int, held_by_other: int) -> bool:
    """Whether a client holds so much that it must give way to another. The factor keeps two clients
    from displacing each other in turn."""
    return held > 2 * held_by_other


class MemoryOwner(NamedTuple):
    """The owner of a connection's memory; ``rank`` is VISITOR, TOKEN or ADMIN."""

    rank: int
    address: str
    user: Hashable = None


def owner_of(session: Session) -> MemoryOwner:
    """Return the owner to whom the memory of a session is attributed."""
    principal = session.identity.principal
    has_token = session.identity.database is not None and not principal.is_visitor
    rank = ADMIN if principal.admin else TOKEN if has_token else VISITOR
    return MemoryOwner(rank, session.identity.address, principal.user)


def user_of(session: Session) -> MemoryOwner:
    """Like :func:`owner_of`, but a session without a user counts as a user of its own."""
    rank, address, user = owner_of(session)
    return MemoryOwner(rank, address, user or id(session))


def displaced_by(
    requester: Session, sizes: Mapping[Session, int], needed: int, limit: int
) -> list[Session]:
    """Return the sessions to close to free ``needed`` bytes; none if that much cannot be freed.

    A session gives way if its rank is lower, or if its address is far above its share. At the same
    address, their users are compared.

    :param sizes: the bytes that each session holds, including what the requester asks for.
    """
    own = user_of(requester)
    owners = {session: user_of(session) for session in sizes}
    by_address = Counter[str]()
    by_user = Counter[MemoryOwner]()
    for session, owner in owners.items():
        if owner.rank == own.rank:
            by_address[owner.address] += sizes[session]
            by_user[owner] += sizes[session]
    ordinary = min(limit >> 6, ORDINARY_BYTES)

    def gives_way(owner: MemoryOwner) -> bool:
        if owner.rank != own.rank:
            return owner.rank < own.rank
        if owner.address != own.address:
            held = by_address[owner.address]
            return held > ordinary and is_far_above_share(held, by_address[own.address])
        return by_user[owner] > ordinary and is_far_above_share(by_user[owner], by_user[own])

    candidates = {session: size for session, size in sizes.items() if gives_way(owners[session])}
    chosen = []
    for session in victims(candidates, sum(candidates.values()), 0, owners.__getitem__):
        owner = owners[session]
        if not gives_way(owner):
            continue
        chosen.append(session)
        needed -= sizes[session]
        if needed <= 0:
            return chosen
        if owner.rank == own.rank:
            by_address[owner.address] -= sizes[session]
            by_user[owner] -= sizes[session]
    return []


def victims[T](
    sizes: Mapping[T, int], total: int, limit: int, owner: Callable[[T], MemoryOwner]
) -> Iterator[T]:
    """Yield the connections to close, until the total is a little below its limit. The margin
    keeps the next allocation from sorting all connections again.

    :param sizes: the bytes that each connection holds.
    """
    tree: dict[int, dict[str, dict[Hashable, list[T]]]] = {}
    for connection in sizes:
        rank, address, user = owner(connection)
        tree.setdefault(rank, {}).setdefault(address, {}).setdefault(user, []).append(connection)

    def of_user(connections: list[T]) -> tuple[int, Iterator[T]]:
        connections.sort(key=sizes.__getitem__, reverse=True)
        return sum(map(sizes.__getitem__, connections)), iter(connections)

    def merged(groups: list[tuple[int, Iterator[T]]]) -> tuple[int, Iterator[T]]:
        return sum(size for size, _ in groups), _from_largest(groups, sizes)

    for rank in sorted(tree):
        addresses = [merged(list(map(of_user, users.values()))) for users in tree[rank].values()]
        for connection in _from_largest(addresses, sizes):
            if total <= limit - (limit >> 6):
                return
            total -= sizes[connection]
            yield connection


def _from_largest[T](groups: list[tuple[int, Iterator[T]]], sizes: Mapping[T, int]) -> Iterator[T]:
    """Yield connections, each time from the group that holds the most remaining memory."""
    heap = [(-size, number, group) for number, (size, group) in enumerate(groups)]
    heapify(heap)
    while heap:
        negative, number, group = heap[0]
        connection = next(group, None)
        if connection is None:
            heappop(heap)
        else:
            heapreplace(heap, (negative + sizes[connection], number, group))
            yield connection
