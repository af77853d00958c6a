"""Chooses the connections to close when the memory that all clients share is used up.

Visitors, and callers that have not logged in, go before clients with a token; the admin goes last.
Within each rank, the address that holds most loses a connection: the largest one of its largest
user. So many small connections are no safer than a large one.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from heapq import heapify, heappop, heapreplace
from typing import NamedTuple, TypeVar

from nuntwist.sessions.session import Session

T = TypeVar("T")
VISITOR, TOKEN, ADMIN = range(3)


class Holder(NamedTuple):
    """Who holds the memory of a connection; ``rank`` is one of the three above."""

    rank: int
    address: str
    user: Hashable = None


def holder_of(session: Session) -> Holder:
    """Return who holds the memory of a session."""
    principal = session.principal
    has_token = session.database is not None and not principal.is_visitor
    rank = ADMIN if principal.admin else TOKEN if has_token else VISITOR
    return Holder(rank, session.address, principal.user)


def victims(
    sizes: Mapping[T, int], total: int, limit: int, holder: Callable[[T], Holder]
) -> Iterator[T]:
    """Yield the connections to close, until the total is a little below its limit. The margin
    keeps the next allocation from sorting all connections again.

    :param sizes: the bytes that each connection holds.
    """
    tree: dict[int, dict[str, dict[Hashable, list[T]]]] = {}
    for connection in sizes:
        rank, address, user = holder(connection)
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


def _from_largest(groups: list[tuple[int, Iterator[T]]], sizes: Mapping[T, int]) -> Iterator[T]:
    """Always yield the next connection of the group that still holds most."""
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
