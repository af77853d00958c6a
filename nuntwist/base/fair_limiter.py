"""Runs work with a bounded concurrency, and shares it fairly among client IP addresses.

The file store, routes, the accounts proxy and the hashing of tokens each have a limiter.

- Each address has a queue. The address with the least running work goes next; among equals, the one
  that was served least recently does.
- An address gets another slot only while it holds fewer than are free. So it leaves at least half
  of the slots to others, however long its work takes.
- If too many requests wait, the newest one of the longest queue is refused, so a new caller always
  gets a place (McKenney, "Stochastic Fairness Queueing", 1990).
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

from sortedcontainers import SortedKeyList
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.recent import Recent

REMEMBERED_ADDRESSES: Final = 1_000
"""The number of addresses for which the time of the last turn is remembered."""


class Overloaded(Exception):
    """A request was not run because a limit was reached.

    :ivar status: the HTTP status for the client.
    :ivar retry_seconds: when the client may try again.
    """

    def __init__(self, reason: str, status: int = 503, retry_seconds: int = 1) -> None:
        super().__init__(reason)
        self.status = status
        self.retry_seconds = retry_seconds


@dataclass(slots=True)
class _WaitingWork:
    start: Callable[[], Deferred[Any]]
    penalty: float
    timer: IDelayedCall | None = None


@dataclass(slots=True, eq=False)
class _AddressQueue:
    """The requests of one address. Each is identified by the Deferred of its result.

    :ivar number: rises with each new queue.
    :ivar refusable: the waiting requests that may be refused, with their penalties.
    """

    address: str
    number: int
    last_turn: int
    running: int = 0
    waiting: OrderedDict[Deferred[Any], _WaitingWork] = field(default_factory=OrderedDict)
    refusable: OrderedDict[Deferred[Any], float] = field(default_factory=OrderedDict)

    def start_order(self) -> tuple[float, ...]:
        penalty = next(iter(self.waiting.values())).penalty
        return self.running + penalty, self.last_turn, len(self.waiting), self.number

    def refusal_order(self) -> tuple[float, ...]:
        penalty = next(reversed(self.refusable.values()), 0.0)
        return -(len(self.refusable) + penalty), self.number


class FairLimiter:
    """A fair queue in front of ``slots`` threads or connections.

    :param max_waiting: how many requests may wait, without those that are admitted already.
    :param timeout: the seconds for which a request may wait, and the clock; None for no limit.
    :ivar waiting: the number of requests that count towards ``max_waiting``.
    """

    def __init__(
        self, slots: int, max_waiting: int, timeout: tuple[float, IClock] | None = None
    ) -> None:
        self._free = slots
        self._max_waiting = max_waiting
        self._timeout = timeout
        self.waiting = 0
        self._queues: dict[str, _AddressQueue] = {}
        self._next_to_start = SortedKeyList(key=_AddressQueue.start_order)
        self._next_to_refuse = SortedKeyList(key=_AddressQueue.refusal_order)
        self._last_turns = Recent[str, int](REMEMBERED_ADDRESSES)
        self._numbers = count(1)
        self._is_starting = False
        self._stop_error: Exception | None = None

    def run[T](
        self,
        address: str,
        start: Callable[[], Deferred[T]],
        *,
        penalty: float = 0.0,
        is_admitted: bool = False,
    ) -> Deferred[T]:
        """Call ``start`` in the turn of an address, and hold a slot until its Deferred fires.

        :param penalty: ranks the request as if its address had this many more requests.
        :param is_admitted: whether this continues earlier work, and so must not be refused.
        :return: has the outcome of the work, or fails with :class:`Overloaded`. Cancelling it drops
            a request that still waits; running work keeps its slot.
        """
        if self._stop_error is not None:
            return fail(self._stop_error)
        result = Deferred[T](lambda cancelled: self._withdraw(address, cancelled))
        work = _WaitingWork(start, penalty)
        if self._timeout is not None:
            seconds, clock = self._timeout
            late = Overloaded(f"the request has waited for {seconds:g} s")
            work.timer = clock.callLater(seconds, self._refuse, address, result, late)
        with self._changing(address) as queue:
            queue.waiting[result] = work
            if not is_admitted:
                queue.refusable[result] = penalty
        self.start_waiting()
        if self.waiting > self._max_waiting:
            longest = self._next_to_refuse[0]
            full = Overloaded("too many requests from your address are waiting", 429)
            self._refuse(longest.address, next(reversed(longest.refusable)), full)
        return result

    @property
    def waiting_addresses(self) -> int:
        """The number of addresses that have waiting requests."""
        return len(self._next_to_start)

    def waiting_from(self, address: str) -> int:
        """Return how many requests of an address wait."""
        return len(self._queues[address].waiting) if address in self._queues else 0

    def start_waiting(self) -> None:
        """Start all requests that may start now."""
        # Work that ends at once calls this method again, and a long queue would overflow the stack.
        if self._is_starting or self._stop_error is not None:
            return
        self._is_starting = True
        while (queue := self._choose()) is not None:
            result, work = next(iter(queue.waiting.items()))
            with self._changing(queue.address):
                queue.running += 1
                queue.last_turn = next(self._numbers)
            self._last_turns[queue.address] = queue.last_turn
            self._withdraw(queue.address, result)
            self._free -= 1
            maybeDeferred(work.start).addBoth(self._finish, queue.address, result)
        self._is_starting = False

    def stop(self, error: Exception) -> None:
        """Fail the waiting requests, and all later ones."""
        self._stop_error = error
        while self._next_to_start:
            queue = self._next_to_start[0]
            self._refuse(queue.address, next(iter(queue.waiting)), error)

    def _is_paused(self) -> bool:
        """A subclass returns True while no work can start."""
        return False

    def _count_abandoned(self, address: str) -> int:
        """A subclass returns the threads that count against an address, but hold no slot."""
        return 0

    def _choose(self) -> _AddressQueue | None:
        if self._free and not self._is_paused():
            for queue in self._next_to_start:
                if queue.running + self._count_abandoned(queue.address) < self._free:
                    return queue
        return None

    def _finish(self, outcome: object, address: str, result: Deferred[Any]) -> None:
        self._free += 1
        with self._changing(address) as queue:
            queue.running -= 1
        self.start_waiting()
        if not result.called:
            result.callback(outcome)

    def _refuse(self, address: str, result: Deferred[Any], error: Exception) -> None:
        self._withdraw(address, result)
        result.errback(error)

    def _withdraw(self, address: str, result: Deferred[Any]) -> None:
        with self._changing(address) as queue:
            queue.refusable.pop(result, None)
            if work := queue.waiting.pop(result, None):
                cancel_timer(work.timer)

    @contextmanager
    def _changing(self, address: str) -> Iterator[_AddressQueue]:
        """Yield the queue of an address, and sort it into both lists again afterwards."""
        queue = self._queues.pop(address, None)
        if queue is None:
            queue = _AddressQueue(address, next(self._numbers), self._last_turns.get(address, 0))
        if queue.waiting:
            self._next_to_start.remove(queue)
            self._next_to_refuse.remove(queue)
        self.waiting -= len(queue.refusable)
        yield queue
        self.waiting += len(queue.refusable)
        if queue.waiting:
            self._next_to_start.add(queue)
            self._next_to_refuse.add(queue)
        if queue.waiting or queue.running:
            self._queues[address] = queue
