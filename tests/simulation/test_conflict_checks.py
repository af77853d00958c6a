"""The conflict checks of the simulation accept correct logs, and reject each kind of wrong log."""

import pytest

from nuntwist.base.log_entry import IN_RESOLUTION, REMOVE, SET, LogEntry
from nuntwist.model.database import CONFLICT_PREFIX, RESOLVED
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.conflict_checks import Decisions

GIVEN = {b"mine!": b"3", b"ours!": b"4"}
"""The values that arbiters have sent, each with the number of its conflict."""
FIRST, SECOND = CONFLICT_PREFIX + b"k_3", CONFLICT_PREFIX + b"k_4"


def write(value: bytes | None, version: int) -> LogEntry:
    return LogEntry(value, version, 0, 0, REMOVE if value is None else SET, 9, b"k")


def conflict(name: bytes, old: bytes) -> LogEntry:
    return LogEntry(b"resolve 3 d 1 k " + old + b" new!", 0, 0, 0, SET, 9, name)


def decision(name: bytes, value: bytes) -> LogEntry:
    return LogEntry(RESOLVED + value, 1, 0, 0, SET, 9, name)


def gone(name: bytes) -> LogEntry:
    return LogEntry(None, 1, 0, 0, REMOVE, 9, name)


HELD = [write(b"old", 1), conflict(FIRST, b"old"), write(b"old", IN_RESOLUTION)]
"""The log of a key that has one open conflict."""
DECIDED = [decision(FIRST, b"mine!"), write(b"mine!", 2)]


def decisions_of(*ops: LogEntry) -> Decisions:
    decisions = Decisions(GIVEN)
    for op in ops:
        decisions.take(op)
    decisions.end()
    return decisions


def test_a_resolved_conflict_leaves_the_decided_value() -> None:
    decisions = decisions_of(*HELD, *DECIDED)
    assert decisions.conflicts == 1
    assert (decisions.keys[b"k"].value, decisions.keys[b"k"].version) == (b"mine!", 2)


def test_two_queued_conflicts_leave_the_value_of_the_second_decision() -> None:
    decisions = decisions_of(
        *HELD,
        conflict(SECOND, FIRST),
        decision(FIRST, b"mine!"),
        write(b"mine!", IN_RESOLUTION),
        decision(SECOND, b"ours!"),
        write(b"ours!", 3),
    )
    assert decisions.conflicts == 2
    assert decisions.keys[b"k"].value == b"ours!"


def test_a_resolved_conflict_may_be_removed() -> None:
    assert decisions_of(*HELD, *DECIDED, gone(FIRST)).conflicts == 1


@pytest.mark.parametrize(
    ("ops", "why"),
    [
        (HELD, "is in conflict in the end"),
        ([*HELD, gone(FIRST)], "was removed, and was not decided"),
        ([*HELD, *DECIDED, decision(FIRST, b"mine!")], "was decided, and was not open"),
        ([*HELD, decision(FIRST, b"ours!")], "which no arbiter answered"),
        ([*HELD, conflict(SECOND, b"old")], "comes after b'old'"),
        ([*HELD, write(b"x", 2)], "while"),
        ([write(b"x", IN_RESOLUTION)], "while"),
        ([*HELD, decision(FIRST, b"mine!"), write(b"x", 2)], "where b'mine!' was decided"),
        ([*HELD, decision(FIRST, b"mine!"), write(b"mine!", 1)], "the place of a later one"),
        ([write(b"x", 2), write(b"y", 2)], "the place of a later one"),
    ],
)
def test_a_log_that_breaks_a_conflict_rule_raises_a_violation(
    ops: list[LogEntry], why: str
) -> None:
    with pytest.raises(Violation, match=why):
        decisions_of(*ops)
