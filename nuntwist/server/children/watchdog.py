"""Detects that another process of this node has stopped responding."""

from collections.abc import Callable
from typing import Final

from twisted.internet.task import LoopingCall

from nuntwist.base.clock import IClock

TICK_SECONDS: Final = 0.5
"""How often a watchdog ticks, and how often a node checks each child process."""


class Watchdog:
    """Calls a function once when the other process has not responded in time.

    It counts timer ticks instead of elapsed time. So if this process or the whole machine is
    suspended, that time does not count as silence of the other process.

    :ivar silence: the seconds for which the other process has been silent, counted in ticks since
        the last call of :meth:`expect`.
    """

    def __init__(self, clock: IClock, on_silence: Callable[[], None]) -> None:
        self._on_silence = on_silence
        self.silence = 0.0
        self._limit = 0.0  # How long the silence may last, in seconds.
        self._ticks = LoopingCall(self._tick)
        self._ticks.clock = clock

    def expect(self, seconds: float) -> None:
        """Restart the countdown: ``on_silence`` runs unless this is called again in time."""
        self.silence = 0.0
        self._limit = seconds
        if not self._ticks.running:
            self._ticks.start(TICK_SECONDS, now=False)

    def stop(self) -> None:
        """Cancel the countdown."""
        if self._ticks.running:
            self._ticks.stop()

    def _tick(self) -> None:
        self.silence += TICK_SECONDS
        if self.silence >= self._limit:
            self.stop()
            self._on_silence()
