"""Notices that another process of this node has gone silent."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.task import LoopingCall

from nuntwist.base.clock import IClock

TICK_SECONDS: Final = 0.5
"""How often a watchdog ticks, and how often the main process checks a worker."""


class Watchdog:
    """Calls a function once when a sign of life is overdue.

    It counts ticks and not time. After a pause of this process, or of the whole machine, the other
    process is therefore not blamed for the time in which nothing was read from it.

    :ivar silence: the seconds that were counted since :meth:`expect`.
    """

    def __init__(self, clock: IClock, on_silence: Callable[[], None]) -> None:
        self._on_silence = on_silence
        self.silence = self._limit = 0.0
        self._ticks = LoopingCall(self._tick)
        self._ticks.clock = clock

    def expect(self, seconds: float) -> None:
        """The other process is alive, and must show that again within some seconds."""
        self.silence, self._limit = 0.0, seconds
        if not self._ticks.running:
            self._ticks.start(TICK_SECONDS, now=False)

    def stop(self) -> None:
        """Expect nothing."""
        if self._ticks.running:
            self._ticks.stop()

    def _tick(self) -> None:
        self.silence += TICK_SECONDS
        if self.silence >= self._limit:
            self.stop()
            self._on_silence()
