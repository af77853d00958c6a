"""The Bully state machine: its transition table, and its safety and liveness rules."""

import random

import pytest

from nuntwist.base.log_entry import START, Epoch, Position
from nuntwist.cluster.bully.election.bully import Bully
from nuntwist.cluster.bully.election.messages import (
    Alive,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    Rank,
    RequestVote,
    StaleEpoch,
    StepDown,
    Victory,
    Vote,
)
from nuntwist.cluster.bully.election.states import (
    TRANSITIONS,
    ElectionState,
    Event,
    Persist,
    Send,
    StateChanged,
)
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import Timing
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
    standing,
)

# -- the table -------------------------------------------------------------------------------------


def test_every_state_is_entered_and_left_and_every_event_is_used() -> None:
    assert set(TRANSITIONS.values()) == set(ElectionState)
    assert {before for before, _ in TRANSITIONS} == set(ElectionState)
    assert {event for _, event in TRANSITIONS} == set(Event)


def test_a_primary_or_a_vote_leads_to_the_same_state_from_every_state() -> None:
    for event in (Event.HEARD, Event.VOTED):
        assert len({TRANSITIONS[state, event] for state in ElectionState}) == 1


def test_an_event_without_a_transition_changes_nothing() -> None:
    bully = following(node())
    assert response(bully, 2, Vote(9), 1.0) == []
    assert response(bully, 2, PreVoteReply(9, True), 1.0) == []
    assert response(bully, 2, Alive(9, rank(2)), 1.0) == []
    assert response(bully, 2, HeartbeatReply(9, 0.0, START), 1.0) == []
    assert bully.state is ElectionState.FOLLOWING


def test_replies_from_a_node_that_is_not_a_member_are_ignored() -> None:
    bully = node()
    bully.tick(TIMEOUT)
    bully.effects()
    for output in (
        PreVoteReply(1, True),
        Vote(1),
        Alive(1, rank(9)),
        StaleEpoch(9),
        HeartbeatReply(1, 0.0, START),
    ):
        bully.receive(7, output, TIMEOUT)
        assert (bully.state, bully.effects()) == (ElectionState.PRE_CANDIDATE, [])


# -- a whole election ------------------------------------------------------------------------------


def test_a_node_alone_becomes_primary_in_one_tick() -> None:
    bully = node(members=[1])
    bully.tick(TIMEOUT - 0.001)
    assert bully.effects() == []
    bully.tick(TIMEOUT)
    effects = bully.effects()
    assert [effect.after for effect in effects if isinstance(effect, StateChanged)] == [
        ElectionState.PRE_CANDIDATE,
        ElectionState.CANDIDATE,
        ElectionState.ELECTED,
        ElectionState.PRIMARY,
    ]
    assert Persist(1, 1) in effects
    assert bully.serves(1e9)


def test_a_secondary_whose_primary_is_silent_wins_an_election_and_serves() -> None:
    bully = following(node(promised=(5, 2)))
    silence = bully.due
    assert 1.0 + QUIET <= silence <= 1.0 + 2 * QUIET
    bully.tick(silence)
    asked = sent(bully.effects())
    assert asked == [(to, PreVote(6, bully.rank, False, 0)) for to in (2, 3)]
    bully.receive(3, PreVoteReply(6, True), silence)
    first, second, *rest = bully.effects()
    assert isinstance(first, StateChanged)
    # The node persists its own vote before it requests the votes of the others.
    assert second == Persist(6, 1)
    assert sent(rest) == [(to, RequestVote(6, bully.rank, 0)) for to in (2, 3)]
    bully.connection_changed(3, True, silence)
    bully.receive(3, Vote(6), silence)
    assert sent(bully.effects()) == [(to, Victory(6, silence)) for to in (2, 3)]
    assert (bully.state, bully.primary, bully.serves(silence)) == (ElectionState.ELECTED, 1, False)
    bully.receive(3, HeartbeatReply(6, silence, START), silence)
    assert bully.serves(silence)
    bully.tick(bully.due)
    assert sent(bully.effects())[-2:] == [(to, Heartbeat(6, silence)) for to in (2, 3)]


def test_a_winner_becomes_primary_without_a_lease_if_no_member_replies() -> None:
    bully = elected(node())
    assert bully.state is ElectionState.ELECTED
    bully.tick(bully.due)
    assert bully.state is ElectionState.PRIMARY
    assert not bully.serves(bully.due)


# -- votes -----------------------------------------------------------------------------------------


def test_a_vote_is_persisted_before_it_is_sent_and_is_cast_once_per_epoch() -> None:
    bully = node()
    bully.receive(2, RequestVote(3, rank(2), 0), QUIET)
    keep, vote, turned = bully.effects()
    assert (keep, vote) == (Persist(3, 2), Send(2, Vote(3)))
    assert isinstance(turned, StateChanged)
    assert turned.after is ElectionState.YIELDING
    assert response(bully, 3, RequestVote(3, rank(3, position(2, 9)), 0), QUIET) == [StaleEpoch(3)]
    assert response(bully, 2, RequestVote(3, rank(2), 0), QUIET) == [Vote(3)]
    assert response(bully, 3, RequestVote(4, rank(3), 0), QUIET) == [Vote(4)]


@pytest.mark.parametrize("epoch_number", [3, 5])
def test_a_candidate_ignores_the_replies_of_another_epoch(epoch_number: int) -> None:
    bully = standing(node(promised=(3, 1)))
    for reply in (
        Vote(epoch_number),
        PreVoteReply(epoch_number, False),
        Alive(epoch_number, rank(2)),
        StaleEpoch(3),
    ):
        bully.receive(2, reply, TIMEOUT)
        bully.receive(3, reply, TIMEOUT)
        assert bully.state is ElectionState.CANDIDATE
    bully.receive(2, Vote(4), TIMEOUT)
    assert bully.state is ElectionState.PRIMARY


def test_a_vote_from_before_a_restart_still_binds_the_node() -> None:
    bully = node(promised=(3, 2))
    assert response(bully, 3, RequestVote(3, rank(3), 0), 9.0) == [StaleEpoch(3)]
    assert response(bully, 3, PreVote(3, rank(3), False, 0), 9.0) == [StaleEpoch(3)]
    assert response(bully, 2, RequestVote(3, rank(2), 0), 9.0) == [Vote(3)]


@pytest.mark.parametrize("more", [position(2, 1), position(1, 8)])
def test_a_node_with_a_newer_log_refuses_to_vote_and_starts_its_own_election(
    more: Position,
) -> None:
    bully = node(at=more)
    less = rank(2, position(1, 7))
    alive, ask = response(bully, 2, RequestVote(3, less, 0), QUIET)
    assert alive == Alive(3, bully.rank)
    # The node becomes a candidate itself, for the epoch after the one in the request.
    assert ask == PreVote(4, bully.rank, False, 0)
    assert bully.state is ElectionState.PRE_CANDIDATE
    assert response(bully, 2, PreVote(3, less, True, 0), QUIET) == [Alive(3, bully.rank)]


def test_with_equal_logs_the_older_process_has_priority_unless_the_other_insists() -> None:
    bully = node(started=1_000)
    assert response(bully, 2, PreVote(1, rank(2), False, 0), QUIET)[0] == Alive(1, bully.rank)
    assert response(bully, 2, PreVote(1, rank(2), True, 0), QUIET) == [PreVoteReply(1, True)]
    assert response(bully, 2, PreVote(1, rank(2, started=900), False, 0), QUIET) == [
        PreVoteReply(1, True)
    ]
    # The start time matters only for pre-votes. A real vote depends only on the log.
    assert response(bully, 2, RequestVote(1, rank(2), 0), QUIET) == [Vote(1)]


def test_a_candidate_that_yielded_to_a_node_that_did_not_win_insists_next_time() -> None:
    bully = node()
    bully.tick(TIMEOUT)
    bully.receive(2, Alive(1, rank(2)), TIMEOUT)
    assert bully.state is ElectionState.YIELDING
    bully.effects()
    bully.tick(bully.due)
    assert sent(bully.effects())[0] == (2, PreVote(1, bully.rank, True, 0))
    bully.receive(2, Alive(1, rank(2)), bully.due)
    assert bully.state is ElectionState.PRE_CANDIDATE
    bully.receive(3, PreVoteReply(1, True), bully.due)
    assert bully.state is ElectionState.CANDIDATE


@pytest.mark.parametrize("refusal", [PreVoteReply(1, False), StaleEpoch(1)])
def test_a_round_ends_early_when_a_majority_refuses(refusal: PeerMessage) -> None:
    bully = standing(node())
    bully.receive(2, refusal, TIMEOUT)
    assert bully.state is ElectionState.CANDIDATE
    bully.receive(3, refusal, TIMEOUT)
    assert bully.state is ElectionState.STARTING
    assert bully.due < 1.5 * TIMEOUT


def test_a_round_without_replies_times_out() -> None:
    bully = standing(node())
    bully.tick(2 * TIMEOUT)
    assert bully.state is ElectionState.STARTING
    assert bully.due > 2 * TIMEOUT


# -- refusing to replace a live primary ------------------------------------------------------------


def test_a_node_that_has_just_heard_from_its_primary_refuses_to_vote() -> None:
    bully = following(node())
    for message in (
        PreVote(6, rank(3, position(7, 7)), True, 0),
        RequestVote(6, rank(3, position(7, 7)), 0),
    ):
        assert response(bully, 3, message, 1.0 + QUIET - 0.001) == [PreVoteReply(6, False)]
    assert bully.state is ElectionState.FOLLOWING
    assert response(bully, 3, PreVote(6, rank(3, position(7, 7)), True, 0), 1.0 + QUIET) == [
        PreVoteReply(6, True)
    ]


def test_a_node_that_has_just_started_neither_votes_nor_starts_an_election() -> None:
    bully = node()
    assert response(bully, 2, RequestVote(1, rank(2), 0), QUIET - 0.001) == [PreVoteReply(1, False)]
    bully.force(QUIET - 0.001)
    assert bully.state is ElectionState.STARTING
    bully.force(QUIET)
    assert bully.state is ElectionState.PRE_CANDIDATE


def test_a_secondary_votes_at_once_if_its_primary_has_released_the_epoch() -> None:
    bully = following(node())
    assert response(bully, 3, PreVote(6, rank(3, position(7, 7)), False, 4), 1.1) == [
        PreVoteReply(6, False)
    ]
    assert response(bully, 3, PreVote(6, rank(3, position(7, 7)), False, 5), 1.1) == [
        PreVoteReply(6, True)
    ]
    assert response(bully, 3, RequestVote(6, rank(3, position(7, 7)), 5), 1.1) == [Vote(6)]


def test_a_node_that_is_not_a_member_neither_votes_nor_starts_an_election() -> None:
    bully = node(members=[2, 3])
    assert response(bully, 2, RequestVote(1, rank(2), 0), 9.0) == [PreVoteReply(1, False)]
    bully.tick(TIMEOUT)
    assert sent(bully.effects()) == []
    # The node still follows a primary.
    following(bully)


# -- epochs ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("message", [Victory(4, 0.0), Heartbeat(4, 0.0)])
def test_a_message_from_an_earlier_epoch_is_rejected_with_the_current_epoch(
    message: PeerMessage,
) -> None:
    bully = following(node(), number=5)
    assert response(bully, 3, message, 1.0) == [StaleEpoch(5)]
    assert bully.primary == 2


def test_a_later_epoch_is_persisted_before_its_primary_is_followed() -> None:
    bully = following(node(), number=5)
    bully.receive(3, Heartbeat(6, 7.5), 1.0)
    keep, turned, reply = bully.effects()
    assert keep == Persist(6, 3)
    assert isinstance(turned, StateChanged)
    assert turned.primary == 3
    assert reply == Send(3, HeartbeatReply(6, 7.5, START))


@pytest.mark.parametrize(
    "message", [StaleEpoch(2), Victory(2, 0.0), Heartbeat(2, 0.0)], ids=["stale", "victory", "beat"]
)
def test_a_primary_steps_down_for_a_later_epoch(message: PeerMessage) -> None:
    bully = serving(node())
    bully.receive(2, message, TIMEOUT)
    assert bully.state is not ElectionState.PRIMARY
    assert not bully.serves(TIMEOUT)


def test_a_primary_ignores_a_heartbeat_from_another_node_in_its_own_epoch() -> None:
    bully = serving(node())
    assert response(bully, 2, Heartbeat(1, 0.0), TIMEOUT) == []
    assert bully.state is ElectionState.PRIMARY


# -- the lease -------------------------------------------------------------------------------------


def test_the_lease_starts_when_the_heartbeat_that_a_majority_acknowledged_was_sent() -> None:
    bully = serving(node())
    assert bully.lease() == TIMEOUT + TIMING.lease
    assert bully.serves(bully.lease() - 0.001)
    assert not bully.serves(bully.lease())
    bully.receive(3, HeartbeatReply(1, TIMEOUT + 0.2, START), TIMEOUT + 0.39)
    assert bully.lease() == TIMEOUT + 0.2 + TIMING.lease
    # A late reply to an older heartbeat does not shorten the lease.
    bully.receive(3, HeartbeatReply(1, TIMEOUT + 0.1, START), TIMEOUT + 0.39)
    assert bully.lease() == TIMEOUT + 0.2 + TIMING.lease


@pytest.mark.parametrize(("epoch_number", "renews"), [(3, False), (4, True), (5, False)])
@pytest.mark.parametrize("is_heartbeat", [False, True])
def test_only_an_acknowledgement_of_this_epoch_renews_the_lease(
    epoch_number: int, renews: bool, is_heartbeat: bool
) -> None:
    bully = serving(node(promised=(3, 1)))
    if is_heartbeat:
        bully.receive(2, HeartbeatReply(epoch_number, 3.0, START), 3.0)
    else:
        bully.log_acknowledged(2, epoch_number, 3.0)
    assert bully.serves(3.0) is renews


def test_a_primary_whose_connections_have_closed_steps_down_within_a_second() -> None:
    bully = serving(node())
    for other in (2, 3):
        bully.connection_changed(other, False, TIMEOUT)
    beats = []
    while bully.state is ElectionState.PRIMARY and bully.due < 9.0:
        now = bully.due
        bully.tick(now)
        beats += [now for _, message in sent(bully.effects()) if isinstance(message, Heartbeat)]
    assert bully.state is ElectionState.STARTING
    assert TIMEOUT + TIMING.lease + TIMING.suspicion <= now <= TIMEOUT + 1.05
    assert len(beats) == 2 * 9


def tick_while(bully: Bully, state: ElectionState) -> float:
    """Run the timers until the node leaves a state, and return the time at which it does."""
    while bully.state is state:
        now = bully.due
        assert now < 60.0
        bully.tick(now)
    return now


def following_a_connected_primary() -> Bully:
    """Return a node that has last heard from its primary, node 2, at the time 1."""
    bully = node()
    bully.connection_changed(2, True, 0.0)
    return following(bully)


def test_a_primary_with_silent_connections_steps_down_after_the_silence_timeout() -> None:
    stepped_down = tick_while(serving(node()), ElectionState.PRIMARY)
    assert stepped_down - TIMEOUT == pytest.approx(TIMING.silence, abs=2 * TIMING.beat)


def test_a_primary_whose_lease_has_lapsed_serves_again_when_a_majority_replies() -> None:
    bully = serving(node())
    now = TIMEOUT + 3.0
    bully.tick(now)
    assert bully.state is ElectionState.PRIMARY
    assert response(bully, 3, PreVote(2, rank(3, started=1), False, 0), now) == [
        PreVoteReply(2, False)
    ]
    # This heartbeat reply waited in a socket while the primary was paused. It is too old to renew
    # the lease, so the primary must not serve yet.
    bully.receive(2, HeartbeatReply(1, TIMEOUT, START), now)
    assert not bully.serves(now)
    bully.receive(2, HeartbeatReply(1, now, START), now)
    assert bully.serves(now)


def test_a_secondary_waits_for_a_connected_primary_until_the_silence_timeout() -> None:
    stood = tick_while(following_a_connected_primary(), ElectionState.FOLLOWING)
    assert TIMING.silence <= stood - 1.0 <= TIMING.silence + TIMING.beat


@pytest.mark.parametrize("connects_again", [False, True])
def test_a_secondary_starts_an_election_within_the_timeout_if_the_connection_closes(
    connects_again: bool,
) -> None:
    bully = following_a_connected_primary()
    bully.connection_changed(2, False, 1.1)
    bully.connection_changed(2, connects_again, 1.2)
    assert QUIET <= tick_while(bully, ElectionState.FOLLOWING) - 1.0 <= TIMEOUT


def test_a_secondary_refuses_pre_votes_while_it_waits_for_a_connected_primary() -> None:
    bully = following_a_connected_primary()
    for sender, released, now, agrees in (
        (3, 0, 4.0, False),
        (3, 5, 4.0, True),
        (2, 0, 4.0, True),
        (3, 0, 1.0 + TIMING.silence - QUIET, True),
    ):
        ask = PreVote(6, rank(sender, started=1), False, released)
        assert response(bully, sender, ask, now) == [PreVoteReply(6, agrees)]


def test_a_longer_election_timeout_replaces_the_silence_timeout() -> None:
    assert Timing(8.0, 5.0).silence == 8.0
    assert Timing(1.0, 2.0).silence == 2.0


def test_a_primary_votes_for_another_node_only_after_its_lease_has_expired() -> None:
    bully = serving(node())
    assert response(bully, 2, RequestVote(2, rank(2), 0), TIMEOUT + 0.399) == [
        PreVoteReply(2, False)
    ]
    assert response(bully, 2, RequestVote(2, rank(2), 0), TIMEOUT + 0.4) == [Vote(2)]
    assert bully.state is ElectionState.YIELDING


def test_a_winner_that_was_paused_for_too_long_gives_up_its_victory() -> None:
    bully = elected(node())
    bully.tick(TIMEOUT + TIMING.suspicion)
    assert bully.state is ElectionState.STARTING


# -- handing over to a node with a newer log -------------------------------------------------------


def test_a_winner_steps_down_only_once_for_a_node_with_a_newer_log() -> None:
    bully = elected(node())
    more = HeartbeatReply(1, TIMEOUT, position(1, 4))
    bully.receive(3, more, TIMEOUT)
    turned, *_ = bully.effects()
    assert isinstance(turned, Send)
    assert bully.state is ElectionState.STARTING
    assert bully.due == 2 * TIMEOUT
    # Node 3 did not win, perhaps because it reaches no other node. This node wins again and keeps
    # the role this time.
    bully.tick(bully.due)
    bully.receive(2, PreVoteReply(2, True), bully.due)
    bully.receive(2, Vote(2), bully.due)
    bully.receive(3, HeartbeatReply(2, 2.0, position(1, 4)), bully.due)
    bully.receive(2, HeartbeatReply(2, 2.0, START), bully.due)
    assert bully.state is ElectionState.PRIMARY


def test_the_named_successor_starts_an_election_at_once() -> None:
    bully = following(node(at=position(4, 2)))
    assert response(bully, 2, StepDown(5, 1), 1.1) == [PreVote(6, bully.rank, True, 5)]
    assert bully.state is ElectionState.PRE_CANDIDATE


def test_the_other_secondaries_give_the_named_successor_time_to_win() -> None:
    bully = following(node())
    bully.receive(2, StepDown(5, 3), 1.1)
    assert bully.due == 1.1 + TIMEOUT
    bully.receive(2, StepDown(4, 1), 1.1)
    bully.receive(3, StepDown(5, 1), 1.1)
    assert bully.state is ElectionState.FOLLOWING


def test_a_winner_does_not_wait_for_the_reply_of_a_disconnected_member() -> None:
    bully = elected(node())
    bully.receive(2, HeartbeatReply(1, TIMEOUT, START), TIMEOUT)
    assert bully.state is ElectionState.ELECTED
    bully.connection_changed(3, False, TIMEOUT)
    assert bully.state is ElectionState.PRIMARY


# -- forced elections ------------------------------------------------------------------------------


def test_a_forced_election_makes_a_primary_step_down() -> None:
    bully = serving(node())
    bully.force(TIMEOUT)
    assert [message for _, message in sent(bully.effects())] == [StepDown(1, 0)] * 2
    assert not bully.serves(TIMEOUT)


def test_a_forced_election_on_a_secondary_asks_the_primary_to_step_down() -> None:
    bully = following(node())
    bully.force(1.1)
    assert sent(bully.effects()) == [(2, StepDown(5, 0))]
    primary = serving(node())
    primary.receive(3, StepDown(1, 0), TIMEOUT)
    assert primary.state is ElectionState.STARTING
    # When the primary announces that it has stepped down, the secondaries soon start an election.
    bully.receive(2, StepDown(5, 0), 1.2)
    assert bully.due <= 1.2 + 2 * TIMING.beat


def test_the_majority_and_the_lease_follow_a_change_of_members() -> None:
    bully = serving(node())
    bully.reconfigure([1, 2, 3, 4, 5], TIMEOUT)
    assert bully.majority == 3
    assert bully.serves(TIMEOUT)
    bully.reconfigure([1, 4, 5], TIMEOUT)
    assert not bully.serves(TIMEOUT)


def test_a_node_follows_a_primary_that_is_not_in_its_member_list_yet() -> None:
    """The primary joined while this node was down, and only the primary can send it that entry."""
    late = Bully(3, {1, 2, 3}, Position(Epoch(1, 1), 5), 0, Timing(), random.Random(1), 0.0)
    late.receive(4, Victory(7, 0.5), 1.0)
    assert (late.state, late.primary, late.epoch_number) == (ElectionState.FOLLOWING, 4, 7)


def test_a_node_votes_for_a_candidate_that_is_not_in_its_member_list_yet() -> None:
    late = Bully(3, {1, 2, 3}, Position(Epoch(1, 1), 5), 0, Timing(), random.Random(1), 0.0)
    late.receive(4, RequestVote(7, Rank(Position(Epoch(1, 1), 9), 0, 4), 0), 1.0)
    assert Send(4, Vote(7)) in late.effects()
