"""The primary by itself: the start of its epoch, its streams, its lease and its successor."""

from typing import Any
from unittest.mock import ANY, Mock

import pytest
from twisted.logger import capturedLogs

from nuntwist.base.log_entry import START, Position
from nuntwist.cluster.bully.membership.members import LogRecovered, LogShortened
from nuntwist.cluster.bully.replication.messages import Append, AppendReply, LogSummary
from nuntwist.cluster.bully.replication.primary import Primary
from nuntwist.cluster.bully.replication.sender import Progress
from nuntwist.errors import StorageUnavailable
from nuntwist.testing.conformance.oplog_entries import run
from tests.support.memory_sets.lone_voter import EPOCH, LoneVoter, hello

END = Position(EPOCH, 3)


def elected(**options: Any) -> tuple[LoneVoter, Primary]:
    voter = LoneVoter(**options)
    voter.replica.lead.return_value = 3
    return voter, Primary(voter, voter.replica, Mock())


def summary(index: int = 3, epoch_number: int = 4) -> LogSummary:
    return LogSummary(epoch_number, Position(EPOCH, index), ((EPOCH, 1),))


def streaming(index: int = 3) -> tuple[LoneVoter, Primary]:
    voter, primary = elected()
    primary.begin()
    for node in (2, 3):
        voter.deliver(node, summary(index))
    voter.sent()
    return voter, primary


def test_a_new_primary_has_a_complete_log_and_nothing_committed() -> None:
    voter, primary = elected()
    assert primary.committed == 0
    primary.committed = 2
    primary.begin()
    voter.identity.save.assert_called_once_with(incomplete=False)
    voter.replica.configure.assert_not_called()
    voter.replica.commit.assert_not_called()
    assert (primary.committed, voter.peers.in_sync_with) == (0, 1)


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_new_primary_logs_a_missing_or_outdated_member_list(has_moved: bool) -> None:
    voter, primary = elected()
    expected = voter.peers.membership
    if has_moved:
        voter.peers.membership = expected.joined(1, "old:3014")
    else:
        voter.peers.is_logged = False
    primary.begin()
    voter.replica.configure.assert_called_once_with(expected.encode())


@pytest.mark.parametrize("has_workers", [False, True])
@pytest.mark.parametrize("last", [START, END])
def test_a_single_node_needs_a_first_entry_only_for_its_workers(
    has_workers: bool, last: Position
) -> None:
    voter, primary = elected(is_alone=True, has_workers=has_workers)
    voter.replica.last = last
    primary.begin()
    voter.replica.lead.assert_called_once_with(ANY, (has_workers, last) != (True, START))


def test_a_node_that_has_left_its_set_does_not_lead() -> None:
    voter, primary = elected()
    voter.peers.failed = "the disk has failed"
    primary.begin()
    assert primary.epoch_number is None


def test_a_winner_that_cannot_write_stands_by_and_steps_down() -> None:
    voter, primary = elected()
    voter.replica.lead.side_effect = StorageUnavailable("full")
    with capturedLogs() as events:
        primary.begin()
    assert "cannot lead" in events[0]["log_format"]
    voter.replica.stand_by.assert_called_once_with()
    voter.election.step_down.assert_called_once_with()


@pytest.mark.parametrize(
    ("quorum", "others", "warns"), [("none", [], True), ("none", [2], False), ("auto", [], False)]
)
def test_a_primary_without_a_majority_warns_and_commits_alone(
    quorum: str, others: list[int], warns: bool
) -> None:
    voter, primary = elected(quorum=quorum)
    voter.peers.hellos = dict.fromkeys(others, hello())
    with capturedLogs() as events:
        primary.begin()
    assert (len(events), primary.committed) == ((1, 3) if warns else (0, 0))


def test_an_early_summary_starts_a_stream_only_in_its_own_epoch() -> None:
    voter, primary = elected()
    voter.deliver(2, summary())
    voter.deliver(3, summary(epoch_number=5))
    assert primary.streams == {}
    primary.begin()
    assert list(primary.streams) == [2]
    assert voter.peers.progress[2].summary is None


def test_an_acknowledgement_of_this_epoch_commits_and_renews_the_lease() -> None:
    voter, primary = streaming(index=2)
    sent_at = voter.clock.seconds()
    voter.clock.advance(0.05)
    voter.deliver(2, AppendReply(3, 3, 3))
    voter.deliver(9, AppendReply(4, 3, 3))
    assert primary.committed == 0
    voter.deliver(2, AppendReply(4, 3, 3))
    voter.events.log_acknowledged.assert_called_once_with(2, 4, sent_at)
    voter.deliver(3, AppendReply(4, 3, 3))
    assert primary.replication_time == pytest.approx(9.5)
    assert voter.sent() == [(node, Append(4, END, 3, b"")) for node in (2, 3)]
    voter.deliver(9, summary())
    assert voter.sent() == [(9, Append(4, END, 3, b""))]


def test_the_end_of_an_epoch_ends_streams_and_pending_removals() -> None:
    voter, primary = streaming()
    primary.replication_time = 5.0
    failures: list[object] = []
    primary.changes.leave(3).addErrback(failures.append)
    primary.end()
    assert (primary.streams, primary.replication_time, len(failures)) == ({}, 0, 1)
    assert voter.peers.progress[2].acknowledged is None


@pytest.mark.parametrize("by_write", [False, True])
def test_responses_are_delayed_from_the_end_of_the_lease_until_its_renewal(by_write: bool) -> None:
    voter, primary = streaming()
    primary.check_lease()
    voter.lease = voter.clock.seconds()
    if by_write:
        voter.oplog.append(EPOCH, run(4, 1))
    else:
        primary.check_lease()
    assert voter.replica.node_state.is_lease_lapsed
    voter.lease += 1
    primary.check_lease()
    assert not voter.replica.node_state.is_lease_lapsed
    voter.replica.batches.progress.assert_called_once_with()


@pytest.mark.parametrize(
    "flaw", ["lag", "diverged", "silent", "removed", "incomplete", "eligible", "can_write"]
)
def test_the_successor_is_the_healthy_member_with_the_least_lag(flaw: str) -> None:
    voter, primary = streaming()
    peers = voter.peers
    assert primary.successor() == (3, 0)
    match flaw:
        case "lag":
            voter.deliver(3, summary(2))
        case "diverged":
            primary.streams[3].start_from(summary(5))
        case "silent":
            peers.connections.is_responsive = lambda node: node != 3
        case "removed":
            peers.membership = peers.membership.left(3)
        case "incomplete":
            primary.hello_received(3, hello(complete=False))
        case _:
            peers.hellos[3] = hello(**{flaw: False})
    assert primary.successor() == (2, 0)


@pytest.mark.parametrize(
    ("durable", "incomplete", "joins"), [(3, False, True), (2, False, False), (3, True, False)]
)
def test_a_learner_joins_when_its_log_is_complete(
    durable: int, incomplete: bool, joins: bool
) -> None:
    voter, primary = streaming()
    voter.deliver(2, AppendReply(4, 3, 3))
    voter.peers.progress[9] = Progress(learns=True, incomplete=incomplete)
    voter.deliver(9, summary())
    voter.deliver(9, AppendReply(4, 3, durable))
    primary.change_members()
    assert (9 in primary.changes.membership.members) is joins
    assert (9 in voter.peers.learners) is not joins


def test_a_disconnected_node_is_forgotten_and_without_a_quorum_is_not_awaited() -> None:
    voter, primary = elected(quorum="none")
    primary.begin()
    progress = voter.peers.progress[2] = Progress(summary=summary(), incomplete=True, learns=True)
    voter.peers.hellos.clear()
    primary.disconnected(2)
    assert (progress.summary, progress.acknowledged) == (None, None)
    assert (progress.incomplete, progress.learns, primary.committed) == (False, False, 3)


@pytest.mark.parametrize(
    ("changes", "incomplete", "is_notified"),
    [
        ({}, True, True),
        ({"position": END}, False, False),
        ({"reader": True}, False, False),
        ({"complete": False}, True, False),
    ],
)
def test_a_member_is_notified_of_entries_that_it_has_lost_unknowingly(
    changes: dict[str, Any], incomplete: bool, is_notified: bool
) -> None:
    voter, primary = streaming()
    voter.deliver(2, AppendReply(4, 3, 3))
    primary.disconnected(2)
    voter.sent()
    with capturedLogs() as events:
        primary.hello_received(2, hello(**changes))
    assert voter.peers.progress[2].incomplete is incomplete
    assert voter.sent() == ([(2, LogShortened(4, END))] if is_notified else [])
    assert len(events) == is_notified


def test_an_incomplete_member_counts_only_after_it_has_confirmed_its_recovery() -> None:
    voter, primary = streaming()
    primary.hello_received(2, hello(complete=False))
    voter.deliver(2, AppendReply(4, 3, 3))
    primary.hello_received(2, hello(complete=False))
    assert voter.sent() == [(2, LogRecovered(4))] * 2
    assert voter.peers.progress[2].counted == 0
    primary.hello_received(2, hello())
    assert primary.committed == 3


def test_a_learner_does_not_replace_a_member_that_has_moved_from_its_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    voter, primary = elected()
    peers = voter.peers
    expected = peers.membership
    peers.membership = expected.joined(2, "old:3014")
    primary.begin()
    primary.committed = 3
    voter.replica.configure.return_value = 4
    monkeypatch.setattr(peers.connections, "is_contested", lambda node: False)
    monkeypatch.setattr(peers, "address_of", {**expected.members, 4: "old:3014"}.get)
    peers.progress[4] = Mock(has_caught_up=True, incomplete=False)
    primary.change_members()
    voter.replica.configure.assert_called_once_with(expected.encode())
