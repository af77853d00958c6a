"""The Bully state machine with late messages, changing members, and nodes that cannot win."""

import random

import pytest

from nuntwist.base.log_entry import START
from nuntwist.cluster.bully.election.bully import Bully
from nuntwist.cluster.bully.election.messages import (
    Alive,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    StaleEpoch,
    StepDown,
    Vote,
)
from nuntwist.cluster.bully.election.states import ElectionState, Send
from nuntwist.cluster.peers.frames import PeerMessage
from tests.support.memory_sets.bully_states import (
    QUIET,
    TIMEOUT,
    TIMING,
    elected,
    following,
    node,
    position,
    rank,
    response,
    sent,
    serving,
)


@pytest.mark.parametrize(
    ("nodes", "delay", "state"),
    [
        ({2, 3}, 0, ElectionState.STARTING),
        ({2, 3}, -0.01, ElectionState.PRIMARY),
        ({3}, 0, ElectionState.PRIMARY),
        ({9}, 0, ElectionState.PRIMARY),
    ],
)
def test_a_primary_without_a_lease_steps_down_when_a_member_becomes_incomplete(
    nodes: set[int], delay: float, state: ElectionState
) -> None:
    bully = serving(node())
    bully.set_incomplete({3}, TIMEOUT)
    bully.set_incomplete(nodes, bully.lease() + delay)
    assert (bully.state, bully.incomplete) == (state, nodes)


def test_a_primary_hears_of_a_later_epoch_from_a_learner_and_stands_above_it() -> None:
    bully = serving(node())
    bully.learners.add(9)
    bully.receive(9, StaleEpoch(7), TIMEOUT)
    assert (bully.state, bully.primary) == (ElectionState.STARTING, None)
    bully.tick(bully.due)
    assert sent(bully.effects())[0] == (2, PreVote(8, bully.rank, False, 0))


@pytest.mark.parametrize(("members", "due"), [([1], 0.1), ([1, 2], TIMEOUT)])
def test_only_the_last_member_stands_at_once(members: list[int], due: float) -> None:
    bully = node()
    bully.reconfigure(members, 0.1)
    assert bully.due == due


@pytest.mark.parametrize(
    ("sender", "epoch_number", "counts"), [(2, 5, True), (3, 5, False), (2, 4, False)]
)
def test_only_records_from_the_primary_count_as_a_heartbeat(
    sender: int, epoch_number: int, counts: bool
) -> None:
    bully = following(node())
    bully.log_received(sender, epoch_number, 3.0)
    assert (bully.due >= 3.0 + QUIET) is counts
    expected = PreVoteReply(6, False) if counts else Vote(6)
    assert response(bully, 3, RequestVote(6, rank(3), 0), 3.1) == [expected]


def test_records_postpone_a_vote_even_if_the_timer_needs_no_restart() -> None:
    bully = following(node())
    due = bully.due
    bully.log_received(2, 5, 1.01)
    assert bully.due == due
    assert response(bully, 3, RequestVote(6, rank(3), 0), 1.0 + QUIET) == [PreVoteReply(6, False)]


def test_a_secondary_ignores_what_only_a_primary_or_a_candidate_acts_on() -> None:
    bully = following(node())
    bully.send_heartbeat(1.0)
    bully.release(3, 1.0)
    bully.log_acknowledged(3, 5, 1.0)
    bully.receive(3, HeartbeatReply(5, 1.0, START), 1.0)
    bully.receive(3, StepDown(5, 1), 1.0)
    bully.receive(2, StepDown(4, 1), 1.0)
    assert (bully.effects(), bully.primary) == ([], 2)
    assert bully.lease() < 0


def test_a_primary_ignores_late_messages() -> None:
    bully = serving(node(promised=(3, 1)))
    for message in (StepDown(3, 0), StaleEpoch(4), HeartbeatReply(4, TIMEOUT, position(3, 9))):
        bully.receive(2, message, TIMEOUT)
    assert bully.effects() == []
    assert bully.confirmed() == pytest.approx(TIMEOUT)


def test_a_pre_candidate_ignores_replies_to_its_earlier_candidacy() -> None:
    bully = node(promised=(3, 1))
    bully.tick(TIMEOUT)
    for reply in (Vote(3), StaleEpoch(3), PreVoteReply(3, True), PreVoteReply(3, False)):
        bully.receive(2, reply, TIMEOUT)
        bully.receive(3, reply, TIMEOUT)
    bully.receive(2, PreVoteReply(4, False), TIMEOUT)
    assert bully.state is ElectionState.PRE_CANDIDATE
    bully.receive(3, PreVoteReply(4, False), TIMEOUT)
    assert bully.state is ElectionState.STARTING


def test_pre_votes_do_not_count_as_votes() -> None:
    bully = node(members=range(1, 6))
    bully.tick(TIMEOUT)
    for sender, reply in (
        (2, PreVoteReply(1, True)),
        (3, PreVoteReply(1, True)),
        (4, PreVoteReply(1, True)),
        (5, Vote(1)),
    ):
        bully.receive(sender, reply, TIMEOUT)
    assert bully.state is ElectionState.CANDIDATE


def test_a_winner_votes_for_no_other_node() -> None:
    assert response(elected(node()), 3, RequestVote(2, rank(3), 0), TIMEOUT) == [
        PreVoteReply(2, False)
    ]


def test_a_repeated_heartbeat_is_only_acknowledged() -> None:
    bully = following(node())
    bully.receive(2, Heartbeat(5, 0.1), 1.1)
    assert bully.effects() == [Send(2, HeartbeatReply(5, 0.1, START))]
    following(bully, number=6)


@pytest.mark.parametrize("kind", [PreVote(1, rank(2), True, 0), RequestVote(1, rank(2), 0)])
def test_a_node_that_may_not_be_primary_gets_no_vote(kind: PeerMessage) -> None:
    bully = Bully(
        1,
        (1, 2, 3),
        START,
        0,
        TIMING,
        random.Random(1),
        0.0,
        may_be_primary=lambda other: other != 2,
    )
    assert response(bully, 2, kind, QUIET) == [PreVoteReply(1, False)]


def test_a_node_that_cannot_write_never_stands_but_blocks_a_shorter_log() -> None:
    bully = node(at=position(1, 2))
    bully.can_write = False
    bully.tick(TIMEOUT)
    assert (bully.effects(), bully.due) == ([], 2 * TIMEOUT)
    assert response(bully, 2, PreVote(2, rank(2), False, 0), TIMEOUT) == [Alive(2, bully.rank)]
    assert response(bully, 2, PreVote(2, rank(2, position(1, 2)), False, 0), TIMEOUT) == [
        PreVoteReply(2, True)
    ]


@pytest.mark.parametrize("is_refused", [False, True])
def test_without_a_quorum_a_node_wins_unless_another_refuses(is_refused: bool) -> None:
    bully = Bully(1, (1, 2, 3), START, 0, TIMING, random.Random(1), 0.0, survives=True)
    bully.tick(TIMEOUT)
    if is_refused:
        bully.receive(2, PreVoteReply(1, False), TIMEOUT)
    bully.tick(bully.due)
    bully.tick(bully.due)
    assert bully.serves(99.0) is not is_refused


def test_the_next_pre_vote_names_the_epoch_that_was_released() -> None:
    primary = serving(node(promised=(4, 1)))
    assert response(primary, 2, StepDown(5, 0), TIMEOUT) == [StepDown(5, 0)]
    secondary = following(node())
    secondary.receive(2, StepDown(5, 0), TIMEOUT)
    assert secondary.primary is None
    for bully in (primary, secondary):
        assert bully.due > TIMEOUT
        bully.tick(bully.due)
        assert sent(bully.effects())[0] == (2, PreVote(6, bully.rank, False, 5))
    senior = following(node())
    assert response(senior, 3, PreVote(6, rank(3), False, 5), 1.1)[1] == PreVote(
        6, senior.rank, False, 5
    )


def test_a_node_stops_insisting_once_it_has_a_primary() -> None:
    bully = following(node())
    bully.receive(2, StepDown(5, 1), 1.0)
    following(bully, number=6).tick(bully.due)
    assert sent(bully.effects())[0] == (2, PreVote(7, bully.rank, False, 5))


def test_a_forced_election_asks_only_a_primary_that_is_being_followed() -> None:
    released = following(node())
    released.receive(2, StepDown(5, 3), TIMEOUT)
    for bully in (elected(node()), released):
        bully.force(TIMEOUT)
        assert bully.effects() == []
