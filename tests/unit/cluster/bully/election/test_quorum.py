"""When a round of an election is won or lost, and when the winner steps down for another node."""

import pytest

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.quorum import LogPositions, Tally, is_quorum


def tally(agree: str, refuse: str) -> Tally:
    """Return the tally of node 1. Each digit of the arguments is the id of another node."""
    votes = Tally(1)
    votes.agreed.update(map(int, agree))
    votes.refused.update(map(int, refuse))
    return votes


@pytest.mark.parametrize(
    ("members", "agree", "refuse", "incomplete", "won", "lost"),
    [
        ("1", "", "", "", True, False),
        ("12", "", "", "", False, False),
        ("12", "2", "", "", True, False),
        ("12", "", "2", "", False, True),
        ("123", "2", "", "", True, False),
        ("123", "", "2", "", False, False),
        ("123", "", "23", "", False, True),
        # The vote of a node with an incomplete log counts only if all members agree.
        ("123", "2", "", "2", False, False),
        ("123", "2", "", "1", False, False),
        ("123", "23", "", "12", True, False),
        ("12345", "23", "45", "", True, False),
        ("12345", "23", "4", "3", False, False),
        # Two replies from the same node count as one.
        ("12345", "22", "33", "", False, False),
    ],
)
def test_a_round_is_won_by_a_majority_of_complete_logs_or_by_all_members(
    members: str, agree: str, refuse: str, incomplete: str, won: bool, lost: bool
) -> None:
    votes, all_of_them = tally(agree, refuse), set(map(int, members))
    majority = len(members) // 2 + 1
    assert is_quorum(votes.agreed, all_of_them, set(map(int, incomplete))) is won
    assert votes.is_lost(all_of_them, majority) is lost


MINE = Position(Epoch(2, 1), 10)
LONGER = Position(Epoch(2, 1), 11)


def test_a_winner_steps_down_only_once_for_the_same_longer_log() -> None:
    positions = LogPositions()
    positions.begin()
    assert not positions.hear(2, MINE, MINE)
    assert not positions.hear(2, Position(Epoch(1, 1), 99), MINE)
    assert positions.hear(3, LONGER, MINE)
    positions.begin()
    assert not positions.hear(3, LONGER, MINE)
    # The winner does step down again if another node has a longer log, or if the log of the same
    # node has grown since.
    assert positions.hear(2, LONGER, MINE)
    assert positions.hear(3, Position(Epoch(2, 1), 12), MINE)


def test_a_winner_collects_the_log_positions_again_after_each_election() -> None:
    positions = LogPositions()
    positions.begin()
    assert positions.has(())
    positions.hear(2, MINE, MINE)
    assert positions.has((2,))
    assert not positions.has((2, 3))
    positions.begin()
    assert not positions.has((2,))


def test_a_node_that_knows_no_members_has_no_quorum() -> None:
    assert not is_quorum(set(), set(), set())
