"""The timers of a node, which follow the monotonic clock.

``reactor.callLater`` follows the wall clock: a step forwards fires its timers early, and a step
backwards delays them. Elections, leases and timeouts must not depend on that. Other services in the
process expect wall time from the reactor, so the node keeps its timers in a heap of its own, and
asks the reactor for one call, the *alarm*, when the first of them is due.

If the alarm fires early, no timer is due and the alarm is set again. If it is late, a background
thread notices and wakes the reactor.
"""

import math
import select
import threading
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count
from time import monotonic, thread_time
from time import time as wall_time
from typing import Any, Final

from twisted.internet import error
from twisted.internet.base import DelayedCall
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from zope.interface import implementer

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.time_limit import thread_times

CHECK_SECONDS: Final = 0.05
"""How often a background thread checks for an overdue timer. Setting the wall clock back delays a
timer by about this much at most."""
SPARE: Final = 50
"""The heap of timers is rebuilt when the number of cancelled timers in it exceeds half of its size
plus this margin."""


@implementer(IClock)
class MonotonicClock:
    """The clock of a real node. Its timers are not affected when the wall clock is set.

    :param reactor: the reactor in whose thread the timers run. Its own ``callLater`` keeps
        following the wall clock.
    """

    _logger = Logger()
    seconds = staticmethod(monotonic)
    wall = staticmethod(wall_time)
    cpu_seconds = staticmethod(thread_time)

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        # A timer that was cancelled, or moved to an earlier time, leaves a stale entry behind.
        self._heap: list[tuple[float, int, DelayedCall]] = []
        self._stale = 0
        self._numbers = count()
        self._alarm: IDelayedCall | None = None
        self._alarm_at = math.inf
        self._is_waking = False
        self._thread: threading.Thread | None = None

    def starved_seconds(self) -> float:
        """Return the total time that the calling thread has waited for a CPU; 0 if unknown."""
        return thread_times().starved

    def start(self, check: Callable[[], None]) -> None:
        """Start the thread that wakes the reactor if a wall clock change makes a timer overdue.

        :param check: is called in that thread every ``CHECK_SECONDS``.
        """
        self._thread = threading.Thread(target=self._watch, args=[check], name="clock", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread that checks for overdue timers. Pending timers are still called."""
        self._thread = None

    def discard_timers(self) -> None:
        """Drop the timers that are not due, so that a stopped node leaves no call in the reactor.
        Timers that are due still run, because they deliver the last results."""
        now = monotonic()
        self._heap[:] = sorted(timer for timer in self._heap if timer[0] <= now)
        self._reset_alarm()
        self._stale = 0

    def callLater(
        self, delay: float, callable: Callable[..., Any], *args: object, **kwargs: object
    ) -> DelayedCall:
        """Call a function after ``delay`` seconds, in a later iteration of the reactor."""
        call = DelayedCall(
            monotonic() + delay, callable, args, kwargs, self._forget, self._move, monotonic
        )
        self._add(call)
        return call

    def getDelayedCalls(self) -> list[DelayedCall]:
        """Return the pending timers."""
        return list(dict.fromkeys(call for _, _, call in self._heap if call.active()))

    def _add(self, call: DelayedCall) -> None:
        heappush(self._heap, (call.time, next(self._numbers), call))
        if call.time < self._alarm_at:
            self._set_alarm(call.time)

    def _move(self, call: DelayedCall) -> None:
        self._forget(call)
        self._add(call)

    def _forget(self, call: DelayedCall) -> None:
        self._stale += 1
        if self._stale > SPARE + len(self._heap) // 2:
            self._heap[:] = [
                timer for timer in self._heap if timer[2].active() and timer[0] == timer[2].time
            ]
            heapify(self._heap)
            self._stale = 0

    def _reset_alarm(self) -> None:
        """Set the alarm for the first timer that was not cancelled."""
        heap = self._heap
        while heap and not heap[0][2].active():
            heappop(heap)
            self._stale -= 1
        self._set_alarm(heap[0][0] if heap else math.inf)

    def _set_alarm(self, time: float) -> None:
        cancel_timer(self._alarm)
        self._alarm = None
        self._alarm_at = time
        if time < math.inf:
            self._alarm = self._reactor.callLater(max(0.0, time - monotonic()), self._run)

    def _run(self) -> None:
        """Call the timers that are due. Timers created by those calls wait for the next reactor
        iteration."""
        heap = self._heap
        now = monotonic()
        newest = next(self._numbers)
        # -inf keeps ``_add`` from rescheduling this method for each new timer. The next run is
        # scheduled once, after the loop.
        self._alarm_at = -math.inf
        self._is_waking = False
        while heap and heap[0][0] <= now and heap[0][1] < newest:
            time, _, call = heappop(heap)
            if call.cancelled or call.called or time != call.time:
                self._stale -= 1
            elif call.delayed_time > 0.0:
                call.activate_delay()
                self._add(call)
            else:
                call.called = 1
                try:
                    call.func(*call.args, **call.kw)
                except BaseException:
                    # As in the reactor, an exception in one timer does not stop the other timers.
                    self._logger.failure("a timer has failed")
        self._reset_alarm()

    def _watch(self, check: Callable[[], None]) -> None:
        while self._thread is threading.current_thread():
            check()
            if -math.inf < self._alarm_at <= monotonic() and not self._is_waking:
                self._is_waking = True
                self._reactor.callFromThread(self._run)
            # Sleep with select, because on some systems the timeout of a lock follows the wall
            # clock.
            select.select([], [], [], CHECK_SECONDS)


class ConnectingReactor:
    """Stands in for a reactor in client endpoints, so that their timeouts follow a node's clock.

    Only connecting is affected: the established connections use the real reactor.
    """

    def __init__(self, reactor: Any, clock: MonotonicClock) -> None:
        self._reactor = reactor
        self.callLater = clock.callLater
        self.seconds = clock.seconds

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30.0, bindAddress: Any = None
    ) -> Any:
        """Connect to a port; see ``IReactorTCP``."""
        connector = self._reactor.connectTCP(host, port, factory, None, bindAddress)
        # Replace the connector's wall-clock timeout with a monotonic one. The connector cancels
        # ``timeoutID`` when the connection attempt ends.
        fail = connector.transport.failIfNotConnected
        connector.timeoutID = self.callLater(timeout, fail, error.TimeoutError())
        return connector
