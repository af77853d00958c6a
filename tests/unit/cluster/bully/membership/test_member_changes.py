"""The members of a set change one at a time, without a set around it; with one, see
``test_member.py``."""

from __future__ import annotations

import pytest
from twisted.python.failure import Failure

from nuntwist.cluster.bully.membership.member_changes import MemberChanges
from nuntwist.cluster.bully.membership.members import MAX_MEMBERS, Membership, decode_members
from nuntwist.errors import CommandError

BEGINS = 5


class Epoch:
    """The epoch of node 1, in a set of three that all follow."""

    def __init__(self, members: int = 3) -> None:
        self.last, self.committed = BEGINS, 0
        self.ready: dict[int, str] = {}
        self.following = {1, 2, 3}
        self.logged: list[list[int]] = []
        self.answers: list[object] = []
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
        self.changing.leave(node).addBoth(self.answers.append)
        self.next()

    def refusal(self) -> str:
        """The one answer, which is a failure."""
        [answer] = self.answers
        assert isinstance(answer, Failure)
        assert isinstance(answer.value, CommandError)
        return str(answer.value)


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
    assert (epoch.logged, epoch.answers) == ([[1, 2]], [])
    epoch.commit()
    assert (epoch.logged, epoch.answers) == ([[1, 2], [1]], [None])
    epoch.commit()
    assert epoch.answers == [None, None]


def test_removals_go_before_additions() -> None:
    epoch = Epoch()
    epoch.ready[4] = "node-4"
    epoch.leave(3)
    epoch.commit()
    epoch.commit()
    assert epoch.logged == [[1, 2], [1, 2, 4]]


def test_a_learner_replaces_the_member_at_its_address_once_that_is_gone() -> None:
    epoch = Epoch()
    epoch.ready[4] = "node-3"
    epoch.commit()
    assert epoch.logged == []
    epoch.following.discard(3)
    epoch.next()
    epoch.commit()
    assert epoch.logged == [[1, 2], [1, 2, 4]]


def test_a_full_set_takes_no_further_member() -> None:
    epoch = Epoch(MAX_MEMBERS)
    epoch.ready[99] = "node-99"
    epoch.commit()
    assert epoch.logged == []


def test_who_is_no_member_has_left() -> None:
    epoch = Epoch()
    epoch.commit()
    epoch.leave(9)
    assert epoch.answers == [None]
    assert epoch.logged == []


def test_a_node_leaves_once() -> None:
    epoch = Epoch()
    epoch.changing.leave(3).addErrback(lambda reason: None)
    epoch.leave(3)
    assert "leaving already" in epoch.refusal()


def test_removals_that_wait_together_leave_one_member() -> None:
    epoch = Epoch()
    for node in (3, 2, 1):
        epoch.leave(node)
    assert "the last member" in epoch.refusal()


@pytest.mark.parametrize("logged", [False, True])
def test_at_the_end_of_the_epoch_nobody_knows(logged: bool) -> None:
    epoch = Epoch()
    if logged:
        epoch.commit()
    epoch.leave(3)
    assert epoch.logged == ([[1, 2]] if logged else [])
    epoch.changing.end()
    assert "outcome unknown" in epoch.refusal()
