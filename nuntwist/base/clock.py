"""The interface through which a node reads the time and starts timers."""

from twisted.internet.interfaces import IDelayedCall, IReactorTime


class IClock(IReactorTime):
    """An ``IReactorTime`` whose ``seconds`` and ``callLater`` use monotonic time, plus wall time.

    A real node uses :class:`nuntwist.net.clock.MonotonicClock`; tests use a simulated clock.
    """

    def wall() -> float:
        """Return seconds since 1970. Unlike ``seconds``, this jumps when the clock is set."""

    def cpu_seconds() -> float:
        """Return the CPU time that the calling thread has used."""

    def starved_seconds() -> float:
        """Return the total time that the calling thread has waited for a CPU; 0 if unknown."""


def cancel_timer(timer: IDelayedCall | None) -> None:
    """Cancel a timer, unless there is none or it has already fired or been cancelled."""
    if timer is not None and timer.active():
        timer.cancel()
