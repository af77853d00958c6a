"""The checks that a busy machine can fail, and the only ones that ``steadily`` excuses.

An unplanned election counts as a missed deadline, namely that of the primary's heartbeat. Where it
can, a test continues after a missed deadline, so that it still checks its data.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from tests.support.processes.harness import OK, Lines, wait_until

ELECTION_ERRORS = (
    b"error no primary",
    b"error not primary",
    b"error outcome unknown",
    b"error unavailable",
)
"""The responses of a node whose primary or majority has not responded in time."""
REPEAT_SECONDS = 5.0
"""How long :func:`set_in_time` repeats a write."""

_missed: ContextVar[list[str]] = ContextVar("missed")


class MissedDeadline(AssertionError):
    """Something took too long. This never means that data is wrong."""


@contextmanager
def deferred_deadlines() -> Iterator[None]:
    """Raise the deadlines that a block has missed at its end, unless it fails in another way."""
    missed: list[str] = []
    token = _missed.set(missed)
    try:
        yield
    finally:
        _missed.reset(token)
    if missed:
        raise MissedDeadline("; ".join(missed))


def expect_in_time(is_met: bool, what: str) -> None:
    """Check a deadline inside :func:`deferred_deadlines`, and continue even if it was missed."""
    if not is_met:
        _missed.get().append(f"expected {what}")


def require_in_time(is_met: bool, what: str) -> None:
    """Check a deadline without which the rest of the test has no meaning."""
    if not is_met:
        raise MissedDeadline(f"expected {what}")


@contextmanager
def within(seconds: float, what: str) -> Iterator[None]:
    """Expect a block to end in time."""
    began = time.monotonic()
    yield
    took = time.monotonic() - began
    expect_in_time(took < seconds, f"{what} within {seconds:g} s, but it took {took:.2f} s")


def wait_within(condition: Callable[[], object], what: str, seconds: float) -> None:
    """Expect a condition to become true in time. If it never does, that is an ordinary failure."""
    with within(seconds, what):
        wait_until(condition, what)


def require_ok(response: list[bytes], command: str = "the command") -> None:
    """Check that a command has succeeded. Only ``ELECTION_ERRORS`` are a missed deadline."""
    is_late = response[-1].startswith(ELECTION_ERRORS)
    require_in_time(not is_late, f"{command} to succeed, but got {response}")
    assert response[-1] == OK, (command, response)


def set_in_time(client: Lines, key: str, value: object) -> None:
    """Expect a write to succeed at once. Repeat it during an election, so that the test goes on."""
    command = f"set {key} {value}"
    response = client.ask(command)
    expect_in_time(response[-1] == OK, f"{command} to succeed at once, but got {response}")
    end = time.monotonic() + REPEAT_SECONDS
    while response[-1].startswith(ELECTION_ERRORS) and time.monotonic() < end:
        time.sleep(0.1)
        response = client.ask(command)
    require_ok(response, command)
