"""How the elections use their node: what they read, store, send and report."""

import pytest
from twisted.logger import LogLevel, capturedLogs
from zope.interface.verify import verifyObject

from nuntwist.base.log_entry import START
from nuntwist.cluster.bully.election.kinds import BULLY, BullyElection, Unopposed
from nuntwist.cluster.bully.election.messages import (
    Heartbeat,
    HeartbeatReply,
    PreVoteReply,
    StepDown,
    Vote,
)
from nuntwist.cluster.bully.election.reader import Observer
from nuntwist.interfaces import IVoter
from tests.support.memory_sets.lone_voter import LoneVoter, hello


def pre_candidate() -> tuple[LoneVoter, BullyElection]:
    voter = LoneVoter()
    election = BULLY.make(voter)
    election.start()
    voter.clock.advance(0.5)
    assert (election.number, election.primary, voter.sent()) == (0, None, [])
    voter.clock.advance(0.5)
    voter.sent()
    return voter, election


def primary() -> tuple[LoneVoter, BullyElection]:
    voter, election = pre_candidate()
    for reply in (PreVoteReply(5, True), Vote(5), HeartbeatReply(5, voter.clock.seconds(), START)):
        voter.deliver(2, reply)
        voter.deliver(3, reply)
        election.update()
    voter.clock.advance(0.01)
    voter.sent()
    return voter, election


def test_every_transition_is_logged_but_only_a_new_role_is_reported() -> None:
    with capturedLogs() as events:
        voter, _ = primary()
    assert [event["log_level"] for event in events] == [LogLevel.debug] * 3 + [LogLevel.info]
    assert voter.transitions[0].startswith("6.000 STARTING -> PRE_CANDIDATE")
    assert voter.transitions[0].endswith("epoch 0, log ends at 4:3, runs since 5.000")
    assert "epoch 5" in voter.transitions[1]
    voter.updated.assert_called_once_with()


def test_an_epoch_that_cannot_be_stored_is_not_used() -> None:
    voter, election = pre_candidate()
    voter.identity.raise_epoch.side_effect = voter.identity.save.side_effect = OSError()
    voter.deliver(2, PreVoteReply(5, True))
    election.update()
    assert voter.sent() == []
    unopposed = Unopposed(voter)
    unopposed.start()
    assert (unopposed.number, unopposed.primary) == (0, None)
    voter.save(incomplete=True)
    assert voter.on_failed.call_count == 3


def test_an_unopposed_node_succeeds_itself_in_the_next_epoch() -> None:
    election = Unopposed(LoneVoter())
    election.step_down()
    assert (election.number, election.primary) == (5, 1)


def test_acknowledged_records_renew_the_lease_of_the_node() -> None:
    voter, election = primary()
    election.log_acknowledged(2, 5, voter.clock.seconds())
    election.update()
    assert voter.lease == voter.clock.seconds() + voter.peers.options.timing.lease


def test_received_records_postpone_an_election() -> None:
    voter, election = pre_candidate()
    voter.deliver(2, Heartbeat(5, 0.0))
    for _ in range(20):
        election.log_received(2, 5)
        voter.clock.advance(0.4)
    assert election.primary == 2


@pytest.mark.parametrize("successor", [0, 3])
def test_a_step_down_is_announced_at_once_and_also_to_learners(successor: int) -> None:
    voter, election = primary()
    voter.peers.progress[9].learns = True
    election.update()
    election.step_down(successor)
    assert voter.sent() == [(node, StepDown(5, successor)) for node in (2, 3, 9)]
    assert election.primary is None


def test_confirmations_share_heartbeats_and_fail_at_a_stop() -> None:
    voter, election = primary()
    results: list[bool] = []
    first_at = voter.clock.seconds()
    for _ in range(3):
        election.confirm().addBoth(lambda failure: results.append(failure is None))
        voter.clock.advance(0.01)
    assert voter.sent() == [(node, Heartbeat(5, first_at)) for node in (2, 3)]
    voter.deliver(2, HeartbeatReply(5, first_at + 0.001, START))
    election.update()
    assert (results, len(voter.sent())) == ([True], 2)
    election.stop()
    election.update()
    assert results == [True, False, False]
    assert not voter.clock.getDelayedCalls()


def test_the_election_sees_changes_of_its_node() -> None:
    voter, election = primary()
    rank = election.machine.rank
    voter.reluctant = voter.identity.hard_state.incomplete = True
    del voter.peers.hellos[3]
    election.update()
    assert election.machine.rank < rank
    assert (election.machine.incomplete, election.machine.connected) == ({1}, {2})


def test_a_reader_follows_the_latest_primary_and_never_an_earlier_one() -> None:
    voter = LoneVoter()
    hellos = voter.peers.hellos
    hellos[2] = hello(serves=True)
    observer = Observer(voter)
    observer.update()
    assert (observer.number, observer.primary) == (0, None)
    observer.start()
    assert (observer.number, observer.primary) == (4, 2)
    for serves, expected in ((True, 3), (True, 3), (False, None)):
        hellos[3] = hello(serves=serves, epoch_number=5)
        observer.update()
        assert (observer.number, observer.primary) == (5, expected)
    observer.stop()
    hellos[3] = hello(serves=True, epoch_number=6)
    observer.update()
    assert voter.updated.call_count == len(voter.transitions) == 3
    assert "follows no primary" in voter.transitions[-1]


def test_the_voter_provides_its_interface() -> None:
    voter = LoneVoter()
    assert verifyObject(IVoter, voter)
    assert (voter.node_id, voter.set_id, voter.members) == (1, 7, {1, 2, 3})
    assert voter.address_of(1) == "node-1:3014"


def test_a_quorum_is_a_majority_of_connected_complete_members_with_the_same_election() -> None:
    voter = LoneVoter()
    voter.peers.hellos[9] = hello()
    assert voter.is_quorum([1, 2])
    assert not voter.is_quorum([1, 9])
    voter.peers.progress[2].incomplete = True
    assert not voter.is_quorum([1, 2])
    assert voter.is_quorum([1, 3])
    voter.peers.elections[3] = "other"
    assert not voter.is_quorum([1, 3])
    del voter.peers.elections[3], voter.peers.hellos[3]
    assert not voter.is_quorum([1, 3])


def test_the_quorum_none_lets_a_lone_survivor_win() -> None:
    voter = LoneVoter(quorum="none")
    assert not voter.is_quorum([1])
    voter.peers.hellos.clear()
    assert voter.is_quorum([1])
