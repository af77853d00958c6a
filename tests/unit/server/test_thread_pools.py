"""The thread pools of a node."""

import threading
import weakref
from contextlib import ExitStack
from queue import SimpleQueue

import pytest

from nuntwist.server.thread_pools import thread_pool
from tests.support.processes.harness import LIMIT, wait_until


class Reactor:
    """Collects the calls of other threads, so that the test runs them."""

    def __init__(self) -> None:
        self.calls = SimpleQueue()

    def callFromThread(self, function, *arguments) -> None:
        self.calls.put((function, arguments))

    def run(self, count: int = 1) -> None:
        for _ in range(count):
            function, arguments = self.calls.get(timeout=LIMIT)
            function(*arguments)


@pytest.fixture
def closing():
    with ExitStack() as stack:
        yield stack


def threads_named(name: str) -> int:
    return sum(thread.name == name for thread in threading.enumerate())


def test_results_and_errors_arrive_in_the_reactor_in_their_order(closing: ExitStack) -> None:
    reactor = Reactor()
    in_thread = thread_pool(reactor, closing, "ordered", 1, daemon=False)
    outcomes = []
    for text in ("1", "x", "3"):
        in_thread(int, text).addErrback(lambda failure: failure.type).addCallback(outcomes.append)
    assert outcomes == []
    reactor.run(3)
    assert outcomes == [1, ValueError, 3]


def test_a_thread_starts_only_if_all_others_are_busy(closing: ExitStack) -> None:
    reactor = Reactor()
    in_thread = thread_pool(reactor, closing, "lazy", 3, daemon=False)
    assert threads_named("lazy") == 0
    for _ in range(5):
        in_thread(int)
        reactor.run()
    assert threads_named("lazy") == 1
    together = threading.Barrier(3)
    for _ in range(6):
        in_thread(together.wait, LIMIT)
    reactor.run(6)
    assert threads_named("lazy") == 3


def test_stopping_waits_for_the_queued_calls(closing: ExitStack) -> None:
    in_thread = thread_pool(Reactor(), closing, "stopped", 1, daemon=False)
    done = []
    for number in range(100):
        in_thread(done.append, number)
    closing.close()
    in_thread(done.append, "late")
    assert (done, threads_named("stopped")) == (list(range(100)), 0)


def test_stopping_does_not_wait_for_a_daemon(closing: ExitStack) -> None:
    released = threading.Event()
    thread_pool(Reactor(), closing, "hanging", 1, daemon=True)(released.wait, LIMIT)
    closing.close()
    assert threads_named("hanging") == 1
    released.set()
    wait_until(lambda: not threads_named("hanging"), "the end of the thread")


def test_an_idle_thread_does_not_keep_its_last_arguments(closing: ExitStack) -> None:
    reactor = Reactor()
    argument = {"large"}
    reference = weakref.ref(argument)
    thread_pool(reactor, closing, "idle", 1, daemon=False)(len, argument)
    del argument
    reactor.run()
    wait_until(lambda: reference() is None, "the release of the argument")
