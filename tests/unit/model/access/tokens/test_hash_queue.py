"""The threads that check tokens are shared fairly between client addresses."""

from typing import Any

from twisted.internet.defer import Deferred

from nuntwist.errors import CommandError
from nuntwist.model.access.tokens.secrets import PER_ADDRESS, TOTAL, ScryptSecrets


class Threads:
    """Fake threads whose checks finish only when the test calls ``end``.

    :ivar begun: the names of the checks, in the order in which they began.
    """

    def __init__(self, count: int = 2) -> None:
        self.secrets = ScryptSecrets(self._in_thread, bytes, threads=count)
        self.begun: list[str] = []
        self.at_work: list[Deferred[Any]] = []
        self.results: dict[str, Any] = {}

    def _in_thread(self, check: object, secret: bytes, stored: bytes) -> Deferred[Any]:
        self.begun.append(secret.decode())
        self.at_work.append(Deferred())
        return self.at_work[-1]

    def add(self, name: str, address: str, failures: float = 0.0) -> None:
        done = self.secrets.verify(name.encode(), address.encode(), address, failures)
        done.addBoth(lambda result: self.results.__setitem__(name, result))

    def end(self, count: int = 1) -> None:
        for _ in range(count):
            self.at_work.pop(0).callback(True)

    def refused(self) -> list[str]:
        found = [name for name, result in self.results.items() if result is not True]
        for name in found:
            assert self.results[name].check(CommandError)
        return found


def test_concurrent_checks_are_limited_to_the_number_of_threads() -> None:
    threads = Threads(2)
    for name in "abcd":
        threads.add(name, name)
    assert len(threads.begun) == 2
    threads.end()
    assert len(threads.begun) == 3
    threads.at_work.pop(0).errback(MemoryError())
    threads.end(2)
    assert sorted(threads.begun) == ["a", "b", "c", "d"]
    assert [result is True for result in threads.results.values()].count(False) == 1


def test_a_new_address_waits_for_only_a_few_checks_during_a_flood() -> None:
    """The flood is 100 addresses that each queue nine checks."""
    threads = Threads()
    for number in range(9):
        for address in range(100):
            threads.add(f"{address}/{number}", f"{address}", 0.0)
    threads.end(50)
    for number in range(3):
        before = len(threads.begun)
        threads.add("right", f"new {number}")
        threads.end(4)
        assert "right" in threads.begun[before:]


def test_an_address_with_failed_logins_goes_later_but_not_behind_a_whole_flood() -> None:
    threads = Threads(1)
    for number in range(10):
        threads.add(f"flood {number}", "a")
    threads.add("after a typo", "b", 1.5)
    threads.add("first login", "c")
    threads.end(4)
    assert threads.begun == ["flood 0", "first login", "flood 1", "flood 2", "after a typo"]


def test_checks_beyond_the_limit_of_one_address_are_refused() -> None:
    threads = Threads(1)
    for number in range(PER_ADDRESS + 3):
        threads.add(f"{number}", "a")
    assert threads.refused() == [str(PER_ADDRESS + 1), str(PER_ADDRESS + 2)]
    threads.add("other", "b")
    threads.end(PER_ADDRESS + 2)
    assert threads.results["other"] is True
    threads.add("again", "a")
    threads.end()
    assert threads.results["again"] is True


def test_a_full_queue_refuses_the_check_of_the_address_with_most_failures() -> None:
    threads = Threads(1)
    for number in range(TOTAL + 1):
        threads.add(f"{number}", f"{number}", float(number == 7))
    threads.add("first login", "new")
    assert threads.refused() == ["7"]
    threads.add("guess", "guesses", 5.0)
    assert threads.refused() == ["7", "guess"]
