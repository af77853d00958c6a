"""The primary changes the member list one node at a time.

``test_member.py`` tests the same with whole nodes.
"""

import pytest
from twisted.python.failure import Failure

from nuntwist.cluster.bully.membership.member_changes import MemberChanges
from nuntwist.cluster.bully.membership.members import MAX_MEMBERS, Membership, decode_members
from nuntwist.errors import CommandError

BEGINS = 5


class Epoch:
    """Drives the membership changes of primary 1, in a replica set whose members are all in
    sync."""

    def __init__(self, members: int = 3) -> None:
        self.last, self.committed = BEGINS, 0
        self.ready: dict[int, str] = {}
        self.following = {1, 2, 3}
        self.logged: list[list[int]] = []
        self.responses: list[object] = []
        known = {node: f"node-{node}" for node in range(1, members + 1)}
        self.changing = MemberChanges(Membership(7, known), BEGINS, self.configure)

    def configure(self, members: bytes) -> int:
        self.last += 1
        self.logged.append(sorted(decode_members(members).members))
        return self.last

    def next(self) -> None:
        self.changing.next(self.committed, self.ready, self.following)

    def commit(self) -> None:
        self.committed = self.last
        self.next()

    def leave(self, node: int) -> None:
        self.changing.leave(node).addBoth(self.responses.append)
        self.next()

    def refusal(self) -> str:
        """Return the message of the only response, which must be an error."""
        [response] = self.responses
        assert isinstance(response, Failure)
        assert isinstance(response.value, CommandError)
        return str(response.value)


def test_a_learner_becomes_a_member_once_an_entry_of_the_epoch_is_committed() -> None:
    epoch = Epoch()
    epoch.ready[4] = "node-4"
    epoch.next()
    assert epoch.logged == []
    epoch.commit()
    assert epoch.logged == [[1, 2, 3, 4]]


def test_the_next_change_waits_until_the_last_one_is_committed() -> None:
    epoch = Epoch()
    epoch.commit()
    epoch.leave(3)
    epoch.leave(2)
    assert (epoch.logged, epoch.responses) == ([[1, 2]], [])
    epoch.commit()
    assert (epoch.logged, epoch.responses) == ([[1, 2], [1]], [None])
    epoch.commit()
    assert epoch.responses == [None, None]


def test_removals_are_logged_before_additions() -> None:
    epoch = Epoch()
    epoch.ready[4] = "node-4"
    epoch.leave(3)
    epoch.commit()
    epoch.commit()
    assert epoch.logged == [[1, 2], [1, 2, 4]]


def test_a_learner_replaces_the_member_at_its_address_once_that_stops_following() -> None:
    epoch = Epoch()
    epoch.ready[4] = "node-3"
    epoch.commit()
    assert epoch.logged == []
    epoch.following.discard(3)
    epoch.next()
    epoch.commit()
    assert epoch.logged == [[1, 2], [1, 2, 4]]


def test_a_replica_set_with_the_maximum_number_of_members_adds_no_more() -> None:
    epoch = Epoch(MAX_MEMBERS)
    epoch.ready[99] = "node-99"
    epoch.commit()
    assert epoch.logged == []


def test_removing_a_node_that_is_not_a_member_succeeds_without_a_log_entry() -> None:
    epoch = Epoch()
    epoch.commit()
    epoch.leave(9)
    assert epoch.responses == [None]
    assert epoch.logged == []


def test_removing_a_node_that_is_already_leaving_is_refused() -> None:
    epoch = Epoch()
    epoch.changing.leave(3).addErrback(lambda reason: None)
    epoch.leave(3)
    assert "leaving already" in epoch.refusal()


def test_queued_removals_cannot_remove_the_last_member() -> None:
    epoch = Epoch()
    for node in (3, 2, 1):
        epoch.leave(node)
    assert "the last member" in epoch.refusal()


@pytest.mark.parametrize("logged", [False, True])
def test_a_pending_removal_has_an_unknown_outcome_when_the_epoch_ends(logged: bool) -> None:
    epoch = Epoch()
    if logged:
        epoch.commit()
    epoch.leave(3)
    assert epoch.logged == ([[1, 2]] if logged else [])
    epoch.changing.end()
    assert "outcome unknown" in epoch.refusal()
