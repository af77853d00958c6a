"""Retries timing-sensitive replica set tests when the machine is too busy to run them.

Some tests assert that no election happens, or that something finishes quickly. A primary that
stalls for longer than the failure detector's timeout is correctly replaced, so on an overloaded
machine such a test can fail without a bug. Every node is therefore pinged throughout the test. A
test that has missed a deadline (see ``deadlines.py``) is retried a few times if a node stalled. Any
other failure is reported at once, because no stall excuses wrong data. Each discarded failure is a
warning, so the summary of pytest names every test that was repeated or skipped.
"""

import functools
import threading
import time
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

import pytest

from tests.support.processes.deadlines import (
    MissedDeadline,
    deferred_deadlines,
)
from tests.support.processes.harness import OK, Lines
from tests.support.processes.replica_set import NodeSet

TRIES = 4
"""The maximum number of attempts, after which the test is skipped."""
LATE = 0.2
"""If a node did not respond for this many seconds in a test, a missed deadline is excused."""
LEASE = 0.4
"""The duration of the primary's lease, in seconds. If the last attempt fails, the test is skipped
only if a node stalled for at least this long."""
ASKED_EVERY = 0.02

Test = Callable[..., None]


class BusyMachineWarning(UserWarning):
    """A test was repeated or skipped, because the machine was too busy."""


def skip_as_too_busy(reason: str) -> NoReturn:
    """Skip the current test, and report it by name in the summary of the run."""
    message = f"NOT TESTED, because this machine is too busy: {reason}"
    warnings.warn(message, BusyMachineWarning, stacklevel=2)
    pytest.skip(message)


class Pulse(threading.Thread):
    """A thread that pings a node continuously, to detect when the node stalls. Periods in which the
    test deliberately pauses a node do not count.

    :ivar longest: the longest gap between two responses, in seconds.
    """

    def __init__(self, nodes: NodeSet, place: int) -> None:
        super().__init__(daemon=True)
        self.longest = 0.0
        self._nodes, self._place = nodes, place
        self._over = threading.Event()

    def run(self) -> None:
        """Ping the node until :meth:`end` is called."""
        while not self._over.wait(ASKED_EVERY):
            # Connecting fails while the node is starting or stopping.
            with suppress(OSError, AssertionError):
                if self._place in self._nodes.running:
                    with self._nodes.processes[self._place].tcp() as client:
                        self._ask(client)

    def _ask(self, client: Lines) -> None:
        last, pauses = time.monotonic(), self._nodes.pauses
        while not self._over.is_set():
            assert client.ask("ping")[-1] == OK
            now = time.monotonic()
            if pauses == self._nodes.pauses:
                self.longest = max(self.longest, now - last)
            last, pauses = now, self._nodes.pauses
            self._over.wait(ASKED_EVERY)

    def end(self) -> float:
        """Stop pinging, and return the longest time between two responses, in seconds."""
        self._over.set()
        return self.longest


def steadily(again: Callable[[Any], None]) -> Callable[[Test], Test]:
    """Return a decorator that retries a test if it has only missed deadlines, and a node stalled.

    :param again: resets the nodes, which are the test's first argument, before a retry.
    """

    def made(test: Test) -> Test:
        @functools.wraps(test)
        def repeated(nodes: NodeSet, *arguments: Any, **named: Any) -> None:
            for number in range(TRIES):
                pulses = [Pulse(nodes, place) for place in range(len(nodes.processes))]
                for pulse in pulses:
                    pulse.start()
                try:
                    with deferred_deadlines():
                        test(nodes, *arguments, **named)
                    return
                except MissedDeadline as error:
                    # A deadline that was missed in a ``finally`` clause may hide another failure.
                    if not isinstance(error.__context__, MissedDeadline | None):
                        raise
                    longest = max(pulse.end() for pulse in pulses)
                    if longest < (LATE if number < TRIES - 1 else LEASE):
                        raise
                    message = f"attempt {number + 1} failed in a stall of {longest:.2f} s: {error}"
                    warnings.warn(message, BusyMachineWarning, stacklevel=1)
                finally:
                    for pulse in pulses:
                        pulse.end()
                if number < TRIES - 1:
                    again(nodes)
            skip_as_too_busy(f"a node stalled for {longest:.2f} s")

        return repeated

    return made
