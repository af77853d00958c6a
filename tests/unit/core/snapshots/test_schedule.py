"""Snapshot rounds start automatically after an interval, many writes, or a failed round."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from nuntwist.core.snapshots.schedule import CHECK_SECONDS, RETRY_SECONDS, Schedule
from nuntwist.errors import CommandError


class Rounds:
    """A fake snapshotter whose rounds finish only when the test fires their Deferreds."""

    def __init__(self) -> None:
        self.begun: list[Deferred[None]] = []
        self.due = self.full = False
        self.is_storage_suspended = False

    def take_changed(self) -> Deferred[None]:
        self.due = False
        self.begun.append(Deferred())
        return self.begun[-1]

    def is_due(self) -> bool:
        return self.due

    def log_is_full(self) -> bool:
        return self.full


@pytest.fixture
def rounds() -> Rounds:
    return Rounds()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def schedule(rounds: Rounds, clock: Clock) -> Schedule:
    return Schedule(rounds, clock, 300.0)  # type: ignore[arg-type]


def advance(clock: Clock, seconds: float) -> None:
    """Advance the clock in steps of one check interval."""
    clock.pump([CHECK_SECONDS] * round(seconds / CHECK_SECONDS))


def test_a_round_starts_one_interval_after_the_previous_one_has_finished(
    rounds: Rounds, clock: Clock, schedule: Schedule
) -> None:
    schedule.startService()
    advance(clock, 299)
    assert len(rounds.begun) == 0
    advance(clock, 2)
    assert len(rounds.begun) == 1
    advance(clock, 600)
    assert len(rounds.begun) == 1, "one at a time"
    rounds.begun[0].callback(None)
    advance(clock, 299)
    assert len(rounds.begun) == 1
    advance(clock, 2)
    assert len(rounds.begun) == 2


def test_a_round_starts_early_when_the_log_has_grown_enough(
    rounds: Rounds, clock: Clock, schedule: Schedule
) -> None:
    schedule.startService()
    advance(clock, 10)
    rounds.due = True
    advance(clock, 0.4)
    assert len(rounds.begun) == 1


def test_the_first_round_starts_immediately_if_that_is_requested(
    rounds: Rounds, clock: Clock
) -> None:
    schedule = Schedule(rounds, clock, 300.0, now=True)  # type: ignore[arg-type]
    schedule.startService()
    assert len(rounds.begun) == 1


def test_no_round_starts_while_the_storage_is_suspended(rounds: Rounds, clock: Clock) -> None:
    rounds.is_storage_suspended = True
    Schedule(rounds, clock, 300.0, now=True).startService()  # type: ignore[arg-type]
    clock.advance(400.0)
    assert rounds.begun == []
    rounds.is_storage_suspended = False
    clock.advance(1.0)
    assert len(rounds.begun) == 1


def test_a_failed_round_is_retried_after_a_short_delay(rounds: Rounds, clock: Clock) -> None:
    schedule = Schedule(rounds, clock, 300.0, now=True)  # type: ignore[arg-type]
    schedule.startService()
    rounds.full = True
    for number in range(3):
        rounds.begun[-1].errback(CommandError(b"storage unavailable: no route"))
        advance(clock, RETRY_SECONDS - 1)
        assert len(rounds.begun) == number + 1
        advance(clock, 2)
        assert len(rounds.begun) == number + 2
    rounds.full = False
    rounds.begun[-1].callback(None)
    advance(clock, 299)
    assert len(rounds.begun) == 4


def test_stopping_waits_for_the_running_round_and_starts_no_other(
    rounds: Rounds, clock: Clock
) -> None:
    schedule = Schedule(rounds, clock, 300.0, now=True)  # type: ignore[arg-type]
    schedule.startService()
    stopped: list[None] = []
    schedule.stopService().addCallback(stopped.append)
    assert stopped == []
    rounds.begun[0].callback(None)
    assert stopped == [None]
    advance(clock, 1_000)
    assert len(rounds.begun) == 1
    assert clock.getDelayedCalls() == []
    schedule.stopService().addCallback(stopped.append)
    assert stopped == [None, None]
