"""Logs and counts each time that the reactor is blocked, with the code that was running.

A timer, the *heartbeat*, measures the time since its previous call. While it is overdue, the thread
of the node's clock samples the stack of the reactor's thread. So requests have no overhead, and all
code on any reactor is covered. A *step* is the time for which the reactor runs code without running
its timers.

A C call that holds the GIL also blocks the sampling thread. That thread gets the GIL when the call
returns, and so finds the caller.
"""

import gc
import math
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from traceback import walk_stack
from types import FrameType
from typing import Final, override

from twisted.application.service import Service
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.manual import manual
from nuntwist.base.metrics import Counters
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.sessions.session import Session
from nuntwist.model.database import StoredDatabase
from nuntwist.net.clock import CHECK_SECONDS

SLOW_SECONDS: Final = 0.25
HEARTBEAT_SECONDS: Final = 0.05
"""The interval of the timer that detects a blocked reactor. A reported delay may be overstated by
up to this interval."""
SAMPLES: Final = 200
"""The maximum number of stack samples that are taken each time the reactor is blocked."""
FRAMES: Final = 12
"""How many of the innermost functions are logged."""
LINES: Final = 10
PERIOD_SECONDS: Final = 60.0
"""The rate limit for reports of a blocked reactor. After ``LINES`` reports within
``PERIOD_SECONDS``, a delay is logged only if it is at least twice the longest one so far. The
server log's own rate limit is not enough, because an embedded node does not use that log."""

_logger = Logger()


@dataclass(frozen=True, slots=True)
class _Sample:
    """What the reactor was running. It has no keys, values or arguments, which may be secret."""

    request: str = "no request"
    stack: str = "unknown code"


@dataclass(slots=True)
class _Interval:
    """The time since the last heartbeat.

    :ivar cpu_time: the CPU time of the process at the beginning.
    :ivar checks: how often the sampling thread has run.
    :ivar collecting: the seconds spent in garbage collection.
    :ivar samples: each sample, with the time at which it was taken.
    """

    began: float
    cpu_time: float
    checks: int = 0
    collecting: float = 0.0
    samples: list[tuple[float, _Sample]] = field(default_factory=list)

    def main_sample(self) -> _Sample:
        """Return the most representative stack sample: find the request that took the most time,
        and choose the stack in which that request spent the longest."""
        requests: defaultdict[str, float] = defaultdict(float)
        stacks: defaultdict[_Sample, float] = defaultdict(float)
        previous = self.began + HEARTBEAT_SECONDS
        for taken, sample in self.samples:
            requests[sample.request] += taken - previous
            stacks[sample] += taken - previous
            previous = taken
        return max(
            stacks, key=lambda sample: (requests[sample.request], stacks[sample]), default=_Sample()
        )


class SlowSteps(Service):
    """Reports code that blocks the reactor for too long, and pauses of the whole process.

    :param clock: runs the periodic timer whose lateness is measured.
    :param cpu_time: returns the CPU time of the process, in seconds.
    """

    def __init__(
        self, clock: IClock, counters: Counters, cpu_time: Callable[[], float] = time.process_time
    ) -> None:
        self._clock = clock
        self._counters = counters
        self._cpu_time = cpu_time
        self._timer: IDelayedCall | None = None
        self._interval: _Interval | None = None
        self._reactor_thread = 0
        self._collection_began = math.inf
        self._period_ends = math.inf
        self._logged: list[float] = []
        self._omitted = 0

    @override
    def startService(self) -> None:
        """Begin to measure as soon as the reactor runs."""
        super().startService()
        gc.callbacks.append(self._time_collection)
        self._timer = self._clock.callLater(0.0, self._heartbeat, self._counters)

    @override
    def stopService(self) -> None:
        """Stop measuring."""
        super().stopService()
        gc.callbacks.remove(self._time_collection)
        cancel_timer(self._timer)
        self._interval = None
        self._end_period()

    def check(self) -> None:
        """Sample the reactor's stack if its periodic timer is overdue. A background thread calls
        this every ``CHECK_SECONDS``."""
        interval = self._interval
        if interval is None:
            return
        interval.checks += 1
        now = self._clock.seconds()
        if now - interval.began > 2 * HEARTBEAT_SECONDS and len(interval.samples) < SAMPLES:
            interval.samples.append((now, _sample_thread(self._reactor_thread)))

    def _time_collection(self, phase: str, details: object) -> None:
        now = self._clock.seconds()
        if phase == "start":
            self._collection_began = now
        elif (interval := self._interval) is not None:
            interval.collecting += max(0.0, now - self._collection_began)

    def _heartbeat(self, counters: Counters) -> None:
        self._timer = self._clock.callLater(HEARTBEAT_SECONDS, self._heartbeat, counters)
        self._reactor_thread = threading.get_ident()
        ended = self._interval
        now = self._clock.seconds()
        self._interval = _Interval(began=now, cpu_time=self._cpu_time())
        if now >= self._period_ends:
            self._end_period()
        if ended is not None and now - ended.began > SLOW_SECONDS:
            self._report(ended, now - ended.began, counters)

    def _report(self, interval: _Interval, seconds: float, counters: Counters) -> None:
        cpu_seconds = self._cpu_time() - interval.cpu_time
        # Estimate how long the process really ran. Code that blocks the reactor either uses CPU
        # time, or waits and so lets the sampling thread run its checks. For the remaining time the
        # whole process was paused, which must not be blamed on a request.
        running = min(seconds, cpu_seconds + (interval.checks + 1) * CHECK_SECONDS)
        sample = interval.main_sample()
        is_slow = running > SLOW_SECONDS
        if is_slow:
            counters.slow_steps += 1
            if self._may_log(running):
                _logger.warn(
                    "a slow step blocked the node for {seconds:.2f} s (CPU time {processor:.2f} s,"
                    " garbage collection {collecting:.2f} s): {request}, in {stack};"
                    " see {page}",
                    page=manual("operations/monitoring.md", "Slow steps"),
                    seconds=running,
                    processor=cpu_seconds,
                    collecting=interval.collecting,
                    request=sample.request,
                    stack=sample.stack,
                )
        paused = seconds - running if is_slow else seconds
        if paused > SLOW_SECONDS:
            counters.process_pauses += 1
            if self._may_log(paused):
                _logger.info(
                    "the process was paused for about {seconds:.1f} s, as by SIGSTOP, swapping or a"
                    " lack of CPU time; it continued in {function}",
                    seconds=paused,
                    function=sample.stack.partition(" < ")[0],
                )

    def _may_log(self, seconds: float) -> bool:
        if not self._logged:
            self._period_ends = self._clock.seconds() + PERIOD_SECONDS
        if len(self._logged) >= LINES and seconds < 2 * max(self._logged):
            self._omitted += 1
            return False
        self._logged.append(seconds)
        return True

    def _end_period(self) -> None:
        if self._omitted:
            _logger.warn("slow steps and pauses that were not logged: {count}", count=self._omitted)
        self._omitted = 0
        self._logged.clear()
        self._period_ends = math.inf


def _sample_thread(thread: int) -> _Sample:
    # Disable garbage collection, because one may start while this thread reads the frames of
    # another. That can deadlock, or let the other thread leave the frame that is being read.
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        innermost = sys._current_frames().get(thread)
        if innermost is None:
            return _Sample()
        frames = list(walk_stack(innermost))
        request = _describe_request([frame for frame, _ in frames])
    except Exception as error:
        # Catch everything, even MemoryError. This thread must keep running, because it also wakes
        # the reactor for overdue timers.
        return _Sample(stack=f"unknown code ({type(error).__name__})")
    finally:
        if was_enabled:
            gc.enable()
    functions = [
        f"{frame.f_globals.get('__name__', frame.f_code.co_filename)}.{frame.f_code.co_name}:{line}"
        for frame, line in frames
        if frame.f_globals is not globals()
    ]
    return _Sample(request=request, stack=" < ".join(functions[:FRAMES]))


def _describe_request(frames: list[FrameType]) -> str:
    """Describe the running request, from the local variables ``call``, ``session`` and ``database``
    in the stack frames.

    The outermost frames take precedence, because inner frames of a write may refer to the sessions
    of the clients that it notifies.
    """
    method = ""
    name = ""
    peer = ""
    for frame in reversed(frames):
        code = frame.f_code
        if {"call", "session", "database"}.isdisjoint(code.co_varnames + code.co_cellvars):
            continue
        variables = frame.f_locals
        call = variables.get("call")
        session = variables.get("session")
        database = variables.get("database")
        # Avoid ``isinstance``: it reads ``__class__``, which could run arbitrary code if the
        # variable is a proxy object of an embedding program.
        if type(call) is Call:
            method = method or call.name
        if issubclass(type(session), Session) and session is not None and not peer:
            peer = session.identity.peer
            # For a forwarded write, ``peer`` is the forwarding node, so add the client's address.
            if session.identity.address not in peer:
                peer += f" (address {session.identity.address})"
            database = session.identity.database
        if type(database) is StoredDatabase:
            name = name or database.name.decode(errors="replace")
    parts = {"method": method, "database": name, "client": peer}
    return ", ".join(f"{label} {text}" for label, text in parts.items() if text) or "no request"
