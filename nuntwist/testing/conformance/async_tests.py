"""Lets a test await Deferreds, and needs pytest-twisted only if one of them has not fired yet."""

import sys
from collections.abc import Callable, Coroutine
from functools import cached_property, wraps
from typing import Any, Final

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock, LoopingCall, deferLater
from twisted.python.failure import Failure

TIMEOUT_SECONDS: Final = 60


class AsyncSuite:
    """The base of a suite whose tests are decorated with :func:`async_test`."""

    @cached_property
    def _thread(self) -> Clock:
        return Clock()

    def in_thread(self, function: Callable[..., object], *arguments: object) -> Deferred[Any]:
        """Stand in for a node's thread: run the calls in order, but only when the test waits."""
        return deferLater(self._thread, 0.0, function, *arguments)

    def crash(self, backend: Any) -> None:
        """Simulate that the process of an open log or storage is killed. The suite then calls
        ``again`` without ``close``. Override this if that needs a lock to be released, and write
        nothing here."""

    def _drop_thread_calls(self) -> None:
        """Drop the calls for which nobody has waited, as a crash would."""
        for call in tuple(self._thread.getDelayedCalls()):
            call.cancel()


def async_test(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., object]:
    """Turn an ``async`` test into a plain one."""

    @wraps(test)
    def run(self: AsyncSuite, **fixtures: object) -> Deferred[None] | None:
        finished = Deferred.fromCoroutine(test(self, **fixtures))
        self._thread.advance(0.0)
        if finished.called:
            failures: list[Failure] = []
            finished.addErrback(failures.append)
            if failures:
                failures[0].raiseException()
            return None
        if "pytest_twisted" not in sys.modules:
            pytest.fail("A Deferred has not fired. To run a reactor, install pytest-twisted.")
        reactor: Any = sys.modules["twisted.internet.reactor"]
        return Deferred.fromCoroutine(wait(self, finished.addTimeout(TIMEOUT_SECONDS, reactor)))

    async def wait(self: AsyncSuite, finished: Deferred[None]) -> None:
        thread = LoopingCall(self._thread.advance, 0.0)
        thread.start(0.001)
        try:
            await finished
        finally:
            thread.stop()

    return run
