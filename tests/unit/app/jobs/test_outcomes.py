"""What is stored, counted and logged about a job at the start and at the end of its runs."""

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from nuntwist.app.jobs.outcomes import INTERRUPTED, PREDECESSOR_INTERRUPTED, Outcomes
from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.model.jobs import Header, header_of

NOW = 50_000


def header(**fields: Any) -> Header:
    return Header(**{"name": "work", "due": 0, **fields})


class Store:
    """Stands in for the writer and the database, with one stored job."""

    name = b"shop"

    def __init__(self, stored: Header) -> None:
        self.jobs: dict[bytes, Any] = {}
        self.counters = Counters()
        self.clock = Mock(wall=lambda: NOW / 1000)
        self.calls = Mock()
        self.outcomes = Outcomes(self, self.calls, Mock(node_id=1))
        self.write_unchecked(self, b"$$job_1", stored.encode(b"{}"))
        (self.entry,) = self.jobs.values()

    def write_unchecked(self, database: object, key: bytes, value: bytes | None) -> None:
        self.jobs[key] = LogEntry(value, 0, 0, 0, SET, 1, key)

    def headers(self) -> list[Header]:
        return [header_of(entry) for entry in self.jobs.values() if entry.value]


@pytest.mark.parametrize(
    ("event", "before", "after", "lines"),
    [
        (
            "started",
            header(attempts=3, predecessor="p"),
            header(attempts=3, runs=4, is_started=True),
            0,
        ),
        ("recover", header(is_started=True), header().due_in(2, NOW), 1),
        ("recover", header(predecessor="p"), header(), 0),
        ("released", header(is_started=True), header(), 1),
        (
            "interrupted",
            header(is_started=True),
            header(interruptions=1, error=INTERRUPTED).due_in(2, NOW),
            1,
        ),
        (
            "interrupted",
            header(interruptions=2),
            header(interruptions=3, error=INTERRUPTED, due=NOW, has_failed=True),
            1,
        ),
        (
            "predecessor_interrupted",
            header(predecessor="p"),
            header(interruptions=1).due_in(2, NOW),
            1,
        ),
        (
            "predecessor_interrupted",
            header(due=NOW + 2_000),
            header(due=NOW + 2_000, interruptions=1),
            1,
        ),
        (
            "predecessor_interrupted",
            header(interruptions=2),
            header(interruptions=3, error=PREDECESSOR_INTERRUPTED, due=NOW, has_failed=True),
            1,
        ),
        ("predecessor_ended", header(predecessor="p", interruptions=2), header(), 0),
    ],
)
def test_each_event_is_stored_and_reported(
    event: str, before: Header, after: Header, lines: int
) -> None:
    store = Store(before)
    with capturedLogs() as logged:
        getattr(store.outcomes, event)(store, store.entry)
    assert (store.headers(), len(logged)) == ([after], lines)
    assert store.counters.job_interruptions == (event == "interrupted")
    assert store.counters.jobs_failed == after.has_failed


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize(
    ("repeats", "fails", "expected"),
    [
        (False, False, []),
        (False, True, [header(attempts=2, runs=2, error="OSError: no").due_in(4, NOW)]),
        (True, False, [header(repeats=True).due_in(9, NOW)]),
        (True, True, [header(repeats=True, attempts=2, error="OSError: no").due_in(9, NOW)]),
    ],
)
def test_the_end_of_a_run_is_stored_and_reported(
    repeats: bool, fails: bool, expected: list[Header], is_cancelled: bool
) -> None:
    store = Store(header(repeats=repeats, is_started=True, attempts=1, runs=2, interruptions=1))
    if is_cancelled:
        store.jobs.clear()
    failure = Failure(OSError("no")) if fails else None
    store.outcomes.ended(store, store.entry, Mock(every=9, cron=None, attempts=10), failure)
    assert store.headers() == ([] if is_cancelled else expected)
    assert (store.counters.job_runs, store.counters.job_errors) == (1, fails)
    assert store.calls.failed.called == store.calls.recent_errors.add.called == fails
