"""Helpers for the real threads that run an application's synchronous jobs and routes."""

import threading
from collections.abc import Iterator

import pytest

LIMIT = 600.0
"""The timeout, in seconds, when a test and a thread wait for each other. It only ends a failed
test, and is long because the tests may run at the lowest priority on a busy machine."""


class Gate(threading.Event):
    """An event that jobs and routes can wait for."""

    def __init__(self) -> None:
        super().__init__()
        # The thread of an earlier test may still be ending, or wait for a node that nobody runs.
        self._earlier_threads = set(threading.enumerate())

    def threads(self, kind: str) -> list[threading.Thread]:
        """Return this test's running threads of one kind, ``job`` or ``route``."""
        started = set(threading.enumerate()) - self._earlier_threads
        return [thread for thread in started if thread.name.startswith(f"{kind} ")]


@pytest.fixture
def gate() -> Iterator[Gate]:
    """A gate that is set when the test ends."""
    event = Gate()
    yield event
    event.set()
