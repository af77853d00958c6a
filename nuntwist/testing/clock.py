"""Simulated time: a clock that the test advances, and processes that can be paused and killed.

All events of a process go through :meth:`Process.run`: bytes that arrive, and timers that are due.
While the process is paused (as after SIGSTOP), its events are queued and time continues. After it
was killed, its events are dropped.
"""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall
from zope.interface import implementer

from nuntwist.base.clock import IClock
from nuntwist.errors import LogFailed

EPOCH_2026 = 1_767_225_600.0
"""The wall time at which a simulated clock starts."""


@implementer(IDelayedCall)
class SimulatedCall:
    """A delayed call. It stays active until the function is called, even if it is overdue."""

    __slots__ = ("_called", "_moves", "_process", "args", "function", "kwargs", "time")

    def __init__(
        self, process: Process, time: float, function: Callable[..., Any], args: Any, kwargs: Any
    ) -> None:
        self.time = time
        self.function = function
        self.args = args
        self.kwargs = kwargs
        self._process = process
        self._called = False
        # Rescheduling or cancelling increments this counter, which invalidates the old heap entry.
        self._moves = 0
        process.timers[self] = None
        process.clock.call_at(time, self._due, 0)

    def _due(self, moves: int) -> None:
        if moves == self._moves:
            self._process.run(self._call, moves)

    def _call(self, moves: int) -> None:
        # The timer may have been cancelled or rescheduled while the process was paused.
        if moves == self._moves:
            self._called = True
            del self._process.timers[self]
            self.function(*self.args, **self.kwargs)

    def getTime(self) -> float:
        return self.time

    def active(self) -> bool:
        return self in self._process.timers

    def cancel(self) -> None:
        self._unschedule()
        # Twisted also frees the arguments at once.
        self.args = ()

    def _unschedule(self) -> None:
        if self not in self._process.timers:
            raise AlreadyCalled() if self._called else AlreadyCancelled()
        del self._process.timers[self]
        self._moves += 1

    def delay(self, secondsLater: float) -> None:
        self._move(self.time + secondsLater)

    def reset(self, secondsFromNow: float) -> None:
        self._move(self._process.clock.now + secondsFromNow)

    def _move(self, time: float) -> None:
        self._unschedule()
        self.time = time
        self._process.timers[self] = None
        self._process.clock.call_at(time, self._due, self._moves)


@implementer(IClock)
class Process:
    """The timers and the events of one process.

    :param after: called after each event.
    :ivar timers: pending delayed calls.
    """

    def __init__(self, clock: HeapClock, after: Callable[[], None] | None = None) -> None:
        self.clock = clock
        self.paused = False
        self.ended = False
        self.timers: dict[SimulatedCall, None] = {}
        self._after = after
        self._held: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()

    def seconds(self) -> float:
        return self.clock.now

    def wall(self) -> float:
        """Return the simulated time in seconds since 1970."""
        return EPOCH_2026 + self.seconds()

    def cpu_seconds(self) -> float:
        """Return 0, because simulated work takes no time."""
        return 0.0

    def starved_seconds(self) -> float:
        """Return 0, because a simulated process never waits for a CPU."""
        return 0.0

    def callLater(
        self, delay: float, callable: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> SimulatedCall:
        """Call in ``delay`` seconds, or later if the process is paused then."""
        return SimulatedCall(self, self.clock.now + delay, callable, args, kwargs)

    def getDelayedCalls(self) -> list[SimulatedCall]:
        return list(self.timers)

    def run(self, function: Callable[..., object], *args: Any) -> None:
        """Handle an event now, or when the process is resumed."""
        if self.ended:
            return
        if self.paused:
            self._held.append((function, args))
            return
        try:
            function(*args)
        except LogFailed:
            # LogFailed is expected if the failed write has killed the simulated process. If the
            # process is still alive, it is a bug, so raise it.
            if not self.ended:
                raise
        if self._after is not None:
            self._after()

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        """Handle the events that have waited, in order."""
        self.paused = False
        while self._held and not self.paused:
            function, args = self._held.popleft()
            self.run(function, *args)

    def end(self) -> None:
        """Kill the process."""
        self.ended = True
        for timer in list(self.timers):
            timer.cancel()


@implementer(IClock)
class SkewedClock:
    """The clock of a process whose wall time is wrong.

    :param skew: returns the seconds by which the wall time is ahead.
    """

    def __init__(self, process: Process, skew: Callable[[], float]) -> None:
        self._process = process
        self._skew = skew
        self.seconds = process.seconds
        self.cpu_seconds = process.cpu_seconds
        self.starved_seconds = process.starved_seconds
        self.callLater = process.callLater
        self.getDelayedCalls = process.getDelayedCalls

    def wall(self) -> float:
        """Return the process's wall time plus the skew, in seconds since 1970."""
        return self._process.wall() + self._skew()


class HeapClock(Process):
    """A manually advanced clock, like ``task.Clock``, but fast with thousands of timers.

    It is also the ``Process`` of the test itself; other processes can share its time.
    """

    def __init__(self) -> None:
        super().__init__(self)
        self.now = 0.0
        self._heap: list[tuple[float, int, Callable[[Any], object], Any]] = []
        self._count = 0

    def call_at(self, time: float, function: Callable[[Any], object], argument: Any) -> None:
        """Call a function at a time. Cheaper than a timer, because it cannot be cancelled."""
        self._count += 1
        heappush(self._heap, (time, self._count, function, argument))

    def advance(self, amount: float) -> None:
        """Advance the time by ``amount`` seconds, and run the calls that become due, in order."""
        until = self.now + amount
        heap = self._heap
        while heap and heap[0][0] <= until:
            time, _, function, argument = heappop(heap)
            if time > self.now:
                self.now = time
            function(argument)
        self.now = until
