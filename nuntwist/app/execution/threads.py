"""The threads in which plain ``def`` jobs run.

Each run has a daemon thread of its own, so a job that blocks delays neither the reactor nor other
jobs, and does not keep the process from exiting. Python cannot kill a thread. One that outlives its
run is *abandoned*: it can no longer use the database, and counts towards a limit until it returns.
"""

from __future__ import annotations

import ctypes
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.metrics import Counters
from nuntwist.operations.in_process.local_driver import CallFromThread

MAX_ABANDONED: Final = 16
"""A function is not started again while this many of its threads are abandoned, that is, still
running after their runs were cancelled or timed out."""
MAX_CPU_SECONDS: Final = 1.0
"""``SystemExit`` is raised in a thread that uses this much CPU time after its run was cancelled.
Otherwise each attempt of a job with an endless loop would leave another thread that competes with
the reactor for the GIL."""
CHECK_SECONDS: Final = 1.0
_logger = Logger()


def no_threads(action: Callable[[], object]) -> NoReturn:
    """Stand in for ``call_from_thread`` on a node that has no way to run threads."""
    raise RuntimeError("this node was built without call_from_thread")


class ApplicationThread(threading.Thread):
    """Runs one call of an application's code.

    :param on_end: is called in this thread with the call's exception, or with None.
    """

    def __init__(
        self, name: str, work: Callable[[], object], on_end: Callable[[Failure | None], object]
    ) -> None:
        super().__init__(name=name, daemon=True)
        self._work: Callable[[], object] | None = work
        self._on_end: Callable[[Failure | None], object] | None = on_end
        self._cpu_clock: int | None = None

    def run(self) -> None:
        # Clear the references to both functions. They refer to the owner of this thread, and so
        # would form a reference cycle.
        work, self._work = self._work, None
        on_end, self._on_end = self._on_end, None
        assert work is not None
        assert on_end is not None
        # macOS has no clock for the CPU time of another thread.
        if (clock_of := getattr(time, "pthread_getcpuclockid", None)) is not None:
            self._cpu_clock = clock_of(threading.get_ident())
        try:
            work()
        except BaseException:
            on_end(Failure())
        else:
            on_end(None)

    def cpu_seconds(self) -> float:
        """Return the CPU time that this thread has used; 0 if that is unknown."""
        try:
            return 0.0 if self._cpu_clock is None else time.clock_gettime(self._cpu_clock)
        except OSError:
            # The thread has just ended.
            return 0.0

    def raise_system_exit(self) -> None:
        """Make this thread raise ``SystemExit`` when it next executes Python code."""
        ident = ctypes.c_ulong(self.ident or 0)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ident, ctypes.py_object(SystemExit))


@dataclass(frozen=True, slots=True)
class _Abandoned:
    thread: ApplicationThread
    cpu_limit: float


class Threads(NodePart):
    """Starts the threads of a node's jobs and routes, and tracks the abandoned threads, which still
    run after a cancellation or a timeout."""

    def __init__(self, clock: IClock, call_from_thread: CallFromThread, counters: Counters) -> None:
        self.call_from_thread = call_from_thread
        self._clock = clock
        self._counters = counters
        self._abandoned: dict[str, list[_Abandoned]] = {}
        self._reported: set[str] = set()
        self._timer: IDelayedCall | None = None

    def spawn(
        self, name: str, work: Callable[[], object], on_end: Callable[[Failure | None], object]
    ) -> ApplicationThread:
        """Call a function in a new thread.

        :param name: names the application's function, such as ``job send_mail``.
        :param on_end: is called in the reactor's thread with the exception, or with None.
        :raise RuntimeError: if the system cannot create a thread.
        """
        thread = ApplicationThread(
            name, work, lambda failure: self.call_from_thread(partial(on_end, failure))
        )
        thread.start()
        return thread

    def may_start(self, name: str) -> bool:
        """Whether a function may start, which requires that fewer than ``MAX_ABANDONED`` of its
        cancelled threads are still running. A refusal is logged once, and not again until all these
        threads have returned."""
        has_room = len(self._abandoned.get(name, ())) < MAX_ABANDONED
        if not has_room and name not in self._reported:
            self._reported.add(name)
            _logger.error(
                "the {name} is not started again while {count} of its threads are still blocked"
                " after their runs were cancelled; give its network calls a timeout, and restart"
                " the node",
                name=name,
                count=MAX_ABANDONED,
            )
        return has_room

    def abandon(self, thread: ApplicationThread) -> None:
        """Track a thread whose result is no longer wanted, until it returns."""
        abandoned = self._abandoned.setdefault(thread.name, [])
        abandoned.append(_Abandoned(thread, thread.cpu_seconds() + MAX_CPU_SECONDS))
        self._counters.threads_abandoned += 1
        if self._timer is None:
            self._timer = self._clock.callLater(CHECK_SECONDS, self._check)

    def stop(self) -> None:
        """Stop tracking the abandoned threads."""
        cancel_timer(self._timer)
        self._timer = None

    def _check(self) -> None:
        for name, abandoned in tuple(self._abandoned.items()):
            abandoned[:] = [run for run in abandoned if run.thread.is_alive()]
            if not abandoned:
                del self._abandoned[name]
                self._reported.discard(name)
            for run in abandoned:
                if run.thread.cpu_seconds() > run.cpu_limit:
                    run.thread.raise_system_exit()
        self._timer = self._clock.callLater(CHECK_SECONDS, self._check) if self._abandoned else None
