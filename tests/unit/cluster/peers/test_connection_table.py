"""The table keeps one connection for each peer, and finds the peer of a connection."""

from typing import Any

import pytest

from nuntwist.cluster.peers.handshake import Peer
from nuntwist.cluster.peers.table import COPY_SECONDS, ONE_IS_A_COPY, ConnectionTable
from nuntwist.testing import HeapClock


class OneLink:
    def __init__(self, made_here: bool, node: int = 2, run: int = 1, address: str = "b:1") -> None:
        self.connecting, self.peer = made_here, Peer(node, address, run)
        self.heard = 0.0


def table(me: int = 1) -> Any:
    return ConnectionTable(me, HeapClock())


@pytest.mark.parametrize(
    ("me", "other", "before", "new", "stays"),
    [
        # The connection that the node with the lower id has opened is kept.
        (1, 2, True, False, True),
        (1, 2, False, True, False),
        (2, 1, True, False, False),
        (2, 1, False, True, True),
        # If the same node has opened both connections, the newer one is kept.
        (1, 2, True, True, False),
        (2, 1, False, False, False),
    ],
)
def test_of_two_connections_both_ends_close_the_same_one(
    me: int, other: int, before: bool, new: bool, stays: bool
) -> None:
    connections = table(me)
    assert not connections.stays(other, OneLink(before))
    connections[other] = OneLink(before)
    assert connections.stays(other, OneLink(new)) is stays
    # The other node sees the same two connections with the opposite directions.
    there = table(other)
    there[me] = OneLink(not before)
    assert there.stays(me, OneLink(not new)) is stays


def test_of_two_live_processes_with_one_node_id_the_older_keeps_its_connection() -> None:
    clock = HeapClock()
    connections: Any = ConnectionTable(1, clock)
    connections[2] = OneLink(True, run=5)
    notifications: list[object] = []
    connections._logger = type(
        "Log", (), {"error": lambda self, line, **fields: notifications.append(fields)}
    )()
    assert not connections.stays(2, OneLink(True, run=4))
    assert connections.stays(2, OneLink(True, run=6, address="c:1"))
    # No duplicate node id is reported yet, because the second process may be the same node after a
    # restart.
    assert notifications == []
    clock.advance(COPY_SECONDS)
    # The second process replaces the first if the first has gone silent, but not if it is still
    # sending.
    assert not connections.stays(2, OneLink(True, run=6, address="c:1"))
    connections[2].heard = clock.seconds()
    for _ in range(2):
        assert connections.stays(2, OneLink(True, run=6, address="c:1"))
    assert notifications == [{"node": 2, "first": "b:1", "second": "c:1", "advice": ONE_IS_A_COPY}]


def test_a_node_is_found_by_its_connection_and_by_its_address() -> None:
    connections = table()
    first, second = OneLink(True), OneLink(True)
    connections[2] = first
    assert (connections.node_of(first), connections.at("b:1"), connections.at("c:1")) == (
        2,
        2,
        None,
    )
    connections[2] = second
    assert (connections.node_of(first), connections.node_of(second)) == (None, 2)
