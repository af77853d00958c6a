"""The secondary by itself: whom it follows, and how it reacts when its log cannot be continued."""

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.logger import LogLevel, capturedLogs

from nuntwist.base.log_entry import START, Position
from nuntwist.cluster.bully.membership.members import LogRecovered
from nuntwist.cluster.bully.replication.messages import Append, Truncate
from nuntwist.cluster.bully.replication.secondary import RETRY_SECONDS, Secondary
from nuntwist.errors import NeedsFullSync, StorageUnavailable
from tests.support.memory_sets.lone_voter import EPOCH, LoneVoter

END = Position(EPOCH, 3)


def following(caught_up: Mock | None = None, **options: Any) -> tuple[LoneVoter, Secondary]:
    """Return a node that is in sync with its primary, node 2."""
    voter = LoneVoter(**options)
    voter.replica.journal.visible = 2
    secondary = Secondary(voter, voter.replica, Mock(is_wanted=False), caught_up or Mock())
    voter.peers.primary = 2
    secondary.primary_changed()
    secondary.update()
    voter.deliver(2, Append(4, END, 0, b""))
    assert voter.peers.in_sync_with == 2
    voter.sent()
    return voter, secondary


def test_only_the_primary_of_this_epoch_is_heard() -> None:
    voter, secondary = following()
    voter.deliver(3, Append(4, END, 3, b""))
    voter.deliver(2, Append(3, END, 3, b""))
    secondary.disconnected(3)
    secondary.update()
    assert (secondary.promised, voter.sent()) == (0, [])
    voter.events.log_received.assert_called_once_with(2, 4)


@pytest.mark.parametrize(
    ("before", "committed", "expected"),
    [(END, 0, False), (END, 1, True), (END, 2, True), (END, 3, False), (START, 2, False)],
)
def test_a_secondary_has_caught_up_when_all_committed_entries_are_visible(
    before: Position, committed: int, expected: bool
) -> None:
    caught_up = Mock()
    voter, secondary = following(caught_up)
    voter.deliver(2, Append(4, before, committed, b""))
    assert (caught_up.called, secondary.promised) == (expected, committed)


@pytest.mark.parametrize(("primary", "log_error"), [(1, None), (3, "full")])
def test_a_change_of_primary_ends_the_stream_and_the_full_sync(
    primary: int, log_error: str | None
) -> None:
    voter, secondary = following()
    voter.deliver(2, Append(4, END, 3, b""))
    secondary.log_error = "full"
    secondary.full_sync.reset_mock()
    voter.peers.primary = primary
    secondary.primary_changed()
    assert (secondary.stream, secondary.promised, secondary.refusal()) == (None, 0, log_error)
    secondary.full_sync.end.assert_called_once_with()


def test_a_new_stream_waits_for_a_new_connection() -> None:
    voter, secondary = following()
    hello = voter.peers.hellos.pop(2)
    secondary.disconnected(2)
    secondary.update()
    voter.deliver(2, Truncate(4, 1))
    voter.deliver(2, Append(4, END, 3, b""))
    assert (secondary.stream, voter.peers.in_sync_with) == (None, None)
    voter.peers.hellos[2] = hello
    secondary.update()
    assert secondary.stream is not None


def test_nothing_is_applied_or_recovered_while_a_full_sync_is_pending() -> None:
    voter, secondary = following()
    secondary.full_sync.is_wanted = True
    voter.deliver(2, Append(4, END, 3, b""))
    voter.deliver(2, LogRecovered(4))
    voter.replica.commit.assert_not_called()
    voter.identity.save.assert_not_called()
    secondary.disconnected(2)
    secondary.update()
    assert secondary.stream is None


def test_an_ordered_full_sync_pauses_the_stream_until_the_state_is_installed() -> None:
    voter, secondary = following()
    with capturedLogs() as events:
        secondary.order_full_sync()
    assert (secondary.stream, len(events)) == (None, 1)
    voter.identity.hard_state.reached = 9
    secondary.state_installed()
    voter.identity.save.assert_called_once_with(reached=3)
    voter.updated.assert_called_once_with()
    secondary.update()
    assert secondary.stream is not None


def test_damaged_records_close_the_connection() -> None:
    voter, _ = following()
    with capturedLogs() as events:
        voter.deliver(2, Append(4, END, 0, b"x" * 100))
    assert "damaged data" in events[0]["log_format"]
    voter.peers.connections[2].close.assert_called_once_with()


@pytest.mark.parametrize(
    ("quorum", "index", "resets", "stops"),
    [("auto", 1, False, True), ("none", 1, True, False), ("none", 2, False, False)],
)
def test_committed_entries_are_truncated_only_without_a_quorum(
    quorum: str, index: int, resets: bool, stops: bool
) -> None:
    voter, secondary = following(quorum=quorum)
    replica = voter.replica
    replica.committed = 2
    replica.reset.side_effect = lambda: replica.configure_mock(committed=0)
    with capturedLogs() as events:
        voter.deliver(2, Truncate(4, index))
    assert replica.reset.called is resets
    assert (secondary.stream is None, bool(secondary.log_error), bool(events)) == (stops,) * 3


def test_a_truncation_that_the_state_cannot_follow_needs_a_full_sync() -> None:
    voter, secondary = following()
    voter.replica.cut.side_effect = NeedsFullSync("the snapshot is newer")
    voter.identity.hard_state.reached = 9
    voter.deliver(2, Truncate(4, 1))
    secondary.full_sync.wanted.assert_called_once_with(1)
    voter.identity.save.assert_called_once_with(reached=3)


def test_a_full_log_is_retried_and_reported_once() -> None:
    voter, secondary = following()
    voter.replica.cut.side_effect = StorageUnavailable("full")
    with capturedLogs() as events:
        for _ in range(2):
            voter.deliver(2, Truncate(4, 1))
            secondary.update()
            assert secondary.stream is None
            voter.clock.advance(RETRY_SECONDS)
            secondary.update()
        voter.deliver(2, Append(4, START, 0, b""))
        assert "full" in secondary.refusal()
        for _ in range(2):
            voter.deliver(2, Append(4, END, 0, b""))
    assert secondary.refusal() is None
    assert [event["log_level"] for event in events] == [LogLevel.error, LogLevel.info]
