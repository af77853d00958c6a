"""Interrupts the blocking code of a plugin at a chosen step, with an error or as a crash."""

import errno
import inspect
import sys
from collections.abc import Callable, Iterable
from types import FrameType

from twisted.internet.defer import Deferred


class _Killed(BaseException):
    """Ends a function without running its handlers of ordinary exceptions."""


class InjectedFault:
    """Counts the steps of the functions that it runs, and strikes before one of them.

    A *step* is the start of such a function, or a call that the plugin's own code makes in it.
    Libraries are not interrupted, because they may hold locks.

    :param step: the number of steps that run before the fault.
    :param is_crash: whether nothing runs after the fault; otherwise that step raises OSError.
    :param owners: the objects whose modules count as the plugin's own code.
    :ivar crashed: fires with None at the crash.
    """

    def __init__(self, step: int, is_crash: bool, owners: Iterable[object]) -> None:
        self._steps_left = step
        self._is_crash = is_crash
        self._files = {inspect.getfile(type(owner)) for owner in owners}
        self.crashed: Deferred[None] = Deferred()

    @property
    def has_struck(self) -> bool:
        """Whether the step of the fault was reached."""
        return self._steps_left < 0

    def run(self, function: Callable[..., object], *arguments: object) -> object:
        """Call a function, and return its result; after a crash, a Deferred that never fires."""
        if self.crashed.called:
            return Deferred()
        profiler = sys.getprofile()
        try:
            self._step()
            sys.setprofile(self._on_event)
            try:
                return function(*arguments)
            finally:
                sys.setprofile(profiler)
        except _Killed:
            pass
        self.crashed.callback(None)
        return Deferred()

    def _on_event(self, frame: FrameType, event: str, builtin: object) -> None:
        if event == "call":
            caller = frame.f_back
            name = frame.f_code.co_name
        elif event == "c_call":
            caller = frame
            name = getattr(builtin, "__name__", "")
        else:
            return
        # The end of a ``with`` block releases locks, as the end of a process would.
        if caller is not None and caller.f_code.co_filename in self._files and name != "__exit__":
            self._step()

    def _step(self) -> None:
        self._steps_left -= 1
        if self._steps_left == -1:
            raise (
                _Killed() if self._is_crash else OSError(errno.EIO, "the test has failed this call")
            )
