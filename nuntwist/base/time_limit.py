"""Interrupts the code of an application or a plugin that blocks the reactor for too long.

A *step* is one call of such code in the reactor's thread: a transaction, a command, a validator, or
what a coroutine does between two waits. While steps run, an interval timer sends SIGALRM. Its
handler measures the current step, and raises :class:`Interrupted` in it, as Ctrl-C raises
``KeyboardInterrupt``. A watchdog thread could not do this for a regular expression, which holds
the GIL but checks for signals.

The exception is never raised in the code of nuntwist or Twisted, whose state it could damage. If
the signal arrives there, a trace function raises it at the application's next line. Only the code
that checks values against type hints is interrupted directly, because it has no state.

A client can repeat a call that was interrupted, and the repeated steps must not block the node for
long enough to cause an election. So after a step has used the whole limit, a much shorter limit
applies for a while.

A C function that checks no signals cannot be interrupted, and neither can some loops with a bare
``except``. So a second timer counts CPU time, and its SIGPROF ends the process with a traceback. It
needs neither the GIL nor Python code, and does not advance while the process is suspended.
"""

import ctypes
import faulthandler
import math
import os
import signal
import sys
import time
import types
from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from types import FrameType
from typing import Any, Final, NamedTuple

from twisted.logger import Logger

TICK_SECONDS: Final = 0.05
"""The interval in seconds of the timer signal that checks on application code. Code that returns
sooner is not measured."""
SHORT_SECONDS: Final = 0.1
"""The reduced time limit in seconds for application code. It applies for a while after some call
has used up the whole normal limit."""
QUERY_SECONDS: Final = 0.1
"""The time limit in seconds for one run of a query function."""
QUERY_REMEDY: Final = (
    "read fewer keys with `where` or `limit`, page through them with context.paginate, or store"
    " totals and joined fields when you write"
)
"""The advice for a query function that exceeds a limit."""
LATE_TICK_SECONDS: Final = 1.5 * TICK_SECONDS
QUERY_LATE_WEIGHT: Final = 0.1
"""If two timer signals are over ``LATE_TICK_SECONDS`` apart, a query is charged only this fraction
of that time. Not every system reports a throttled CPU, and one pause could use up the limit."""
SAME_NAME_SECONDS: Final = 60.0
"""How long ``SHORT_SECONDS`` remains the time limit of a function or plugin after it was
interrupted."""
ANY_NAME_SECONDS: Final = 1.0
"""How long ``SHORT_SECONDS`` is the time limit of all other application code after an interruption,
so that the node can send heartbeats."""
CLEANUP_SECONDS: Final = 0.1
"""How long interrupted application code may run its ``finally`` blocks before it is interrupted
again."""
FATAL_FACTOR: Final = 5
"""The process exits when one step has used this multiple of its time limit in CPU time."""
MIN_FATAL_SECONDS: Final = 1.0
"""This lower bound leaves time for the interruption, even if the time limit is very short."""
STUCK_STATUS: Final = int(signal.SIGPROF)
"""The exit status of a process whose step could not be interrupted."""
_STANDARD_ERROR: Final = 2
_PROTECTED: Final = ("nuntwist", "twisted")
_PLUGINS: Final = "twisted.plugins."
"""The modules with this prefix belong to their authors, and not to Twisted."""
_DEFERREDS: Final = "twisted.internet.defer"
"""A module of Twisted that tolerates any exception in the code that it calls."""
_STANDARD_LIBRARY: Final = os.path.dirname(types.__file__) + os.sep
_BLOCKING_CLIENT: Final = "nuntwist.client.blocking"
"""A module of nuntwist that may be interrupted. An application uses it like any other
library, and it tolerates Ctrl-C."""
_TYPE_CHECKS: Final = (
    "nuntwist.client.values:decode",
    "nuntwist.client.values.integers:",
    "nuntwist.client.values.models:",
    "nuntwist.features.jobs.signatures.argument_limits:",
    "nuntwist.features.jobs.signatures.arguments:",
    "nuntwist.features.jobs.signatures.results:",
)
"""The code that checks values against an application's type hints, as prefixes of
``module:function``. A hint can have a regular expression that never ends, and that runs without a
frame of the application."""

_logger = Logger()


class Interrupted(BaseException):
    """Raised in application code that has blocked the reactor for too long. ``except Exception``
    does not catch this, and neither do libraries that retry after an ``OSError``."""


class Times(NamedTuple):
    """The clocks of the reactor's thread, in seconds.

    :ivar starved: the time for which the thread was ready to run, but had no CPU.
    """

    monotonic: float
    cpu: float
    starved: float


def is_signal_free(number: signal.Signals) -> bool:
    """Whether a timer's signal has no handler yet. If it has one, such as a profiler's, warn."""
    is_free = signal.getsignal(number) in (signal.SIG_DFL, signal.SIG_IGN)
    if not is_free:
        _logger.warn(
            "{name} has a handler already, so the watchdog for stuck functions cannot use it; turn"
            " the profiler off when you no longer need it",
            name=number.name,
        )
    return is_free


def thread_times() -> Times:
    """Read the clocks of the calling thread. Only Linux reports the time spent waiting for a
    CPU."""
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            starved = int(file.read().split()[1]) / 1e9
    except OSError, IndexError, ValueError:
        starved = 0.0
    return Times(time.monotonic(), time.thread_time(), starved)


@dataclass(slots=True)
class Stopwatch:
    """Measures how long a call of application code has been computing or blocking. It is read at
    each timer signal.

    :ivar offset: the seconds for which the call had already run at ``first``.
    :ivar late_weight: the fraction that counts of the time before a late signal.
    """

    first: Times
    offset: float = 0.0
    late_weight: float = 1.0
    _latest: float | None = None
    _elapsed: float = 0.0

    def read(self, now: Times) -> float:
        """Return how many seconds the call has run so far, excluding time in which the process was
        suspended or waiting for a CPU."""
        previous = self.first.monotonic if self._latest is None else self._latest
        self._latest = now.monotonic
        # Cap the time between two timer signals. A signal is late if the process was suspended,
        # which must not count, or if a C function has delayed it. If that function was computing,
        # the CPU time still shows it.
        interval = min(now.monotonic - previous, 2 * TICK_SECONDS)
        self._elapsed += interval * self.late_weight if interval > LATE_TICK_SECONDS else interval
        starved = now.starved - self.first.starved
        return self.offset + max(now.cpu - self.first.cpu, self._elapsed - starved)


@dataclass(slots=True)
class _LongStep:
    """A call of application code (a *step*) that has run long enough for the timer signal to
    arrive.

    :ivar reason: the message of the interruption; empty before it.
    :ivar attempts: how often the step has been interrupted.
    :ivar repeat_at: the reading of the stopwatch at which the step is interrupted again.
    :ivar previous_trace: the trace function, such as that of a coverage tool, to restore after the
        step.
    """

    stopwatch: Stopwatch
    limit: float
    previous_trace: Any
    reason: str = ""
    attempts: int = 0
    repeat_at: float = 0.0


class TimeLimit:
    """Runs calls of application code (*steps*), and interrupts those that block the reactor for too
    long. The limit applies only between :meth:`start` and :meth:`stop`.

    :ivar cpu_time: returns the CPU time of the calling thread, in seconds.
    """

    def __init__(self) -> None:
        self.cpu_time: Callable[[], float] = time.thread_time
        self._seconds = 0.0
        self._fatal_seconds = 0.0
        self._needs_timer = False
        self._name: str | None = None
        self._cpu_before_query: float | None = None
        self._long_step: _LongStep | None = None
        self._used_up_at: dict[str, float] = {}

    @property
    def seconds(self) -> float:
        """The normal time limit; infinite if none applies."""
        return self._seconds or math.inf

    def start(self, seconds: float) -> None:
        """Handle SIGALRM and SIGPROF, and limit each call of application code to ``seconds``.
        Call this in the main thread."""
        signal.signal(signal.SIGALRM, self._tick)
        self._seconds = seconds
        self._needs_timer = True
        if is_signal_free(signal.SIGPROF):
            # After the traceback, faulthandler calls the earlier handler. That is C's `_exit`,
            # because the default action would not end a process with the id 1, as in a container.
            libc = ctypes.CDLL(None)
            libc.signal(signal.SIGPROF, libc._exit)
            faulthandler.register(signal.SIGPROF, _STANDARD_ERROR, chain=True)
            self._fatal_seconds = max(FATAL_FACTOR * seconds, MIN_FATAL_SECONDS)

    def stop(self) -> None:
        """Stop the timer, whose signal would kill a process that is exiting."""
        faulthandler.unregister(signal.SIGPROF)
        self._seconds = 0.0
        self._fatal_seconds = 0.0
        self._needs_timer = False
        signal.setitimer(signal.ITIMER_REAL, 0.0)

    def run[Result](self, name: str, function: Callable[..., Result], *arguments: Any) -> Result:
        """Call a function under the time limit.

        :param name: the name of the application's function, or of the plugin.
        :raise Interrupted: if the function was interrupted, even if it has caught the exception.
        """
        outer_name = self._name
        outer_step = self._long_step
        self._long_step = None
        self._name = name
        if self._needs_timer:
            self._needs_timer = False
            signal.setitimer(signal.ITIMER_REAL, TICK_SECONDS, TICK_SECONDS)
        is_watched = self._fatal_seconds > 0.0 and outer_name is None
        if is_watched:
            signal.setitimer(signal.ITIMER_PROF, self._fatal_seconds)
        try:
            return function(*arguments)
        finally:
            if is_watched:
                signal.setitimer(signal.ITIMER_PROF, 0.0)
            step = self._long_step
            self._long_step = outer_step
            self._name = outer_name
            if step is not None:
                _finish(step)  # type: ignore[unreachable]  # The signal handler sets it.

    def run_query[Result](
        self, name: str, function: Callable[..., Result], *arguments: Any
    ) -> Result:
        """Call a function as :meth:`run` does, but limit it to ``QUERY_SECONDS``."""
        self._cpu_before_query = self.cpu_time()
        try:
            return self.run(name, function, *arguments)
        finally:
            self._cpu_before_query = None

    @types.coroutine
    def run_steps[Result](
        self, name: str, coroutine: Coroutine[Any, Any, Result]
    ) -> Generator[Any, Any, Result]:
        """Await a coroutine, and apply the time limit to each stretch of its code between two
        awaits."""
        resume: Callable[[Any], Any] = coroutine.send
        value: Any = None
        while True:
            try:
                awaited = self.run(name, resume, value)
            except StopIteration as stop:
                result: Result = stop.value
                return result
            except Interrupted:
                # Close the coroutine, because it is still suspended if it caught the exception and
                # then awaited something.
                self.run(name, coroutine.close)
                raise
            try:
                value = yield awaited
                resume = coroutine.send
            except GeneratorExit:
                # The garbage collector may have closed the coroutine already.
                self.run(name, coroutine.close)
                raise
            except BaseException as error:
                value = error
                resume = coroutine.throw

    def _tick(self, number: int, frame: FrameType | None) -> None:
        name = self._name
        if name is None:
            signal.setitimer(signal.ITIMER_REAL, 0.0)
            self._needs_timer = self._seconds > 0.0
            return
        if frame is None or frame.f_globals is globals():
            return
        now = thread_times()
        step = self._long_step
        if step is None:
            limit = self._limit_of(name, now.monotonic)
            stopwatch = Stopwatch(now)
            if self._cpu_before_query is not None:
                # The limit of a query is only two ticks, so the time before the first one matters.
                offset = min(now.cpu - self._cpu_before_query, TICK_SECONDS)
                stopwatch = Stopwatch(now, offset, QUERY_LATE_WEIGHT)
            self._long_step = _LongStep(stopwatch, limit, sys.gettrace())
            return
        seconds = step.stopwatch.read(now)
        if seconds < max(step.limit, step.repeat_at):
            return
        own_frames, called_frames, is_protected = _application_frames(frame)
        if _is_checking_types(frame):
            is_protected = False
        elif not own_frames:
            return
        step.attempts += 1
        is_repeated = step.attempts > 1
        if not is_repeated:
            step.reason = self._describe(step.limit, own_frames)
            if step.limit == self._seconds:
                self._used_up_at[name] = now.monotonic
        step.repeat_at = seconds + CLEANUP_SECONDS
        # Raise at the application's next line if the node's own code is running now. Do the same
        # for a repeated interruption: a loop that catches every exception can be left only by
        # raising inside its ``except`` clause.
        if is_protected or is_repeated:
            _raise_at_next_line(own_frames, step.reason)
        # If two attempts have failed, the loop is in a module that the application has called.
        if step.attempts > 2:
            _raise_at_next_line(called_frames, step.reason)
        if not is_protected:
            raise Interrupted(step.reason)

    def _limit_of(self, name: str, now: float) -> float:
        if self._cpu_before_query is not None:
            return min(QUERY_SECONDS, self._seconds)
        same_name_at = self._used_up_at.get(name, -math.inf)
        any_name_at = max(self._used_up_at.values(), default=-math.inf)
        if now < max(same_name_at + SAME_NAME_SECONDS, any_name_at + ANY_NAME_SECONDS):
            return min(SHORT_SECONDS, self._seconds)
        return self._seconds

    def _describe(self, limit: float, own_frames: list[FrameType]) -> str:
        place = "the check of its type hints"
        if own_frames:
            code = own_frames[0].f_code
            line = own_frames[0].f_lineno or code.co_firstlineno
            place = f"{os.path.basename(code.co_filename)}, line {line}"
        reason = f"interrupted in {place}, after blocking the node for {limit:g} s"
        if self._cpu_before_query is not None:
            reason += f": {QUERY_REMEDY}"
        elif limit < self._seconds:
            reason += f" (the limit is lower because code has just blocked for {self._seconds:g} s)"
        return reason


def _finish(step: _LongStep) -> None:
    """After a call of application code was interrupted, restore the trace function, and raise
    Interrupted even if the code has caught that exception."""
    if step.reason:
        sys.settrace(step.previous_trace)
        if not isinstance(sys.exception(), Interrupted):
            raise Interrupted(step.reason)


def _application_frames(innermost: FrameType) -> tuple[list[FrameType], list[FrameType], bool]:
    """Find the application's frames on the stack. The application is the outermost module in the
    current call that is not part of nuntwist, Twisted or the standard library.

    :return: the frames of that module, innermost first; the frames of other such modules that it
        has called, up to the first call to nuntwist or Twisted; and whether it is in such a call,
        which must not be interrupted.
    """
    frames: list[FrameType] = []
    frame: FrameType | None = innermost
    while frame is not None and frame.f_code is not TimeLimit.run.__code__:
        frames.append(frame)
        frame = frame.f_back
    outermost = next(filter(_is_foreign, reversed(frames)), None)
    if outermost is None:
        return [], [], True
    own_frames = [frame for frame in frames if _module_of(frame) == _module_of(outermost)]
    called = frames[: frames.index(own_frames[0])]
    called_frames = []
    for frame in reversed(called):
        if _is_foreign(frame):
            called_frames.append(frame)
        elif _is_protected(frame) and _module_of(frame) != _DEFERREDS:
            break
    protected = [_module_of(frame) for frame in called if _is_protected(frame)]
    return own_frames, called_frames, bool(protected) and protected[0] != _BLOCKING_CLIENT


def _is_checking_types(frame: FrameType | None) -> bool:
    """Whether the innermost frame of nuntwist or Twisted belongs to ``_TYPE_CHECKS``."""
    while frame is not None:
        if _is_protected(frame):
            return f"{_module_of(frame)}:{frame.f_code.co_name}".startswith(_TYPE_CHECKS)
        frame = frame.f_back
    return False


def _module_of(frame: FrameType) -> str:
    """Return the name of a frame's module. It is empty for a .tac file."""
    return str(frame.f_globals.get("__name__", ""))


def _is_protected(frame: FrameType) -> bool:
    module = _module_of(frame)
    return module.partition(".")[0] in _PROTECTED and not module.startswith(_PLUGINS)


def _is_foreign(frame: FrameType) -> bool:
    if _module_of(frame).partition(".")[0] in sys.stdlib_module_names:
        # An application's module can have the name of a standard one, such as `mailbox`.
        path = frame.f_globals.get("__file__")
        return path is not None and not str(path).startswith(_STANDARD_LIBRARY)
    return not _is_protected(frame)


def _raise_at_next_line(frames: list[FrameType], reason: str) -> None:
    def trace(frame: FrameType, event: str, argument: object) -> Any:
        if event == "line":
            raise Interrupted(reason)
        return trace

    for frame in frames:
        frame.f_trace = trace
    # Python calls a frame's trace function only while a trace function is also set for the thread,
    # so set one that does nothing.
    sys.settrace(lambda frame, event, argument: None)
