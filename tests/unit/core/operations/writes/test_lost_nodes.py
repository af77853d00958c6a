"""The primary removes the ephemeral keys of a node that it cannot reach."""

from collections.abc import Callable
from cProfile import Profile

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.operations.key_expiry import AT_ONCE
from nuntwist.core.operations.presence import NODE_SECONDS
from nuntwist.model.database import LIFETIME_PREFIX
from tests.support.memory_nodes.remote_owners import OTHER_NODE, RemoteOwners

GRACE = int(Limits().presence_grace + NODE_SECONDS)


def calls_in_two_seconds(count: int, reachable: set[bytes] | None) -> int:
    owners = RemoteOwners(count)
    owners.reachable = reachable
    with Profile() as profile:
        owners.run(2)
    return sum(entry.callcount for entry in profile.getstats())


def lose_node(owners: RemoteOwners, after_first_slice: Callable[[], object]) -> None:
    pending = [after_first_slice]

    def removed(*_: object) -> None:
        if pending:
            owners.node.clock.callLater(0, pending.pop())

    owners.node.core.state.entry_listeners.of_keys.append((LIFETIME_PREFIX, removed))
    owners.reachable = set()
    owners.run(GRACE + 2)


@pytest.mark.parametrize("reachable", [{OTHER_NODE}, set(), None])
def test_the_check_does_not_visit_the_owners_of_other_nodes(reachable: set[bytes] | None) -> None:
    assert calls_in_two_seconds(1_000, reachable) < 2 * calls_in_two_seconds(1, reachable)


def test_each_loss_of_a_node_has_a_whole_grace_period() -> None:
    owners = RemoteOwners(0)
    owners.reachable = set()
    for _ in range(2):
        owners.write(0)
        owners.run(GRACE - 1)
        assert owners.database.value(b"online/0") == b"1"
        owners.run(4)
        assert owners.database.value(b"online/0") is None
        assert not owners.database.lifetimes.by_node


@pytest.mark.parametrize("reachable", [{OTHER_NODE}, None], ids=["returns", "other primary"])
def test_the_removal_stops_when_the_node_may_be_alive(reachable: set[bytes] | None) -> None:
    owners = RemoteOwners(3 * AT_ONCE)
    lose_node(owners, lambda: setattr(owners, "reachable", reachable))
    assert len(owners.database.lifetimes.by_owner) == 2 * AT_ONCE


def test_a_key_that_moves_during_the_removal_stays() -> None:
    owners = RemoteOwners(3 * AT_ONCE)
    lose_node(owners, lambda: owners.write(2 * AT_ONCE, address=b"third:3014"))
    assert list(owners.database.lifetimes.by_key) == [b"online/%d" % (2 * AT_ONCE)]
