"""Pauses work that serves many clients, but only while other work needs the time.

A pause has an upper bound, and ends earlier once the thread is *idle*: it has used less than half
of the pause so far, and no queue of requests or handshakes is long. A thread that shares its core,
or has used up a CPU quota, would look idle too. So its waits for a CPU count as use.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from nuntwist.core.commit.journal import Journal
from nuntwist.core.scheduling.scheduler import Scheduler

CHECK_SECONDS: Final = 0.0005
"""How often a pause checks whether it can end."""
IDLE_SHARE: Final = 0.5
"""The thread is idle if it has used less than this share of a pause."""


@dataclass(slots=True)
class _Pause:
    """A pause in progress.

    :ivar awaited_index: the log index for whose commit the paused work's messages are held.
    :ivar began: when those messages had been sent; None before that.
    :ivar busy_before: the thread's busy time at ``began``.
    """

    resume: Callable[[], None]
    deadline: float
    awaited_index: int
    began: float | None = None
    busy_before: float = 0.0


class Pauses:
    """Runs the pauses between deliveries, and between reruns of query functions."""

    def __init__(self, scheduler: Scheduler, journal: Journal) -> None:
        self._scheduler = scheduler
        self._journal = journal
        self._clock = scheduler.clock
        self._starved_seconds = 0.0  # How long the thread has waited for a CPU.
        self._sampled_at = -math.inf  # When that was read.

    def pause(self, longest: float, resume: Callable[[], None]) -> None:
        """Call ``resume`` after ``longest`` seconds, or earlier if the thread is idle."""
        self._wait(_Pause(resume, self._clock.seconds() + longest, self._journal.index))

    def _wait(self, pause: _Pause) -> None:
        now = self._clock.seconds()
        if pause.began is None and self._journal.visible >= pause.awaited_index:
            pause.began = now
            pause.busy_before = self._busy_seconds()
        remaining = pause.deadline - now
        if remaining <= CHECK_SECONDS:
            self._clock.callLater(max(0.0, remaining), pause.resume)
        else:
            self._clock.callLater(CHECK_SECONDS, self._check, pause)

    def _check(self, pause: _Pause) -> None:
        if self._is_idle(pause):
            pause.resume()
        else:
            self._wait(pause)

    def _is_idle(self, pause: _Pause) -> bool:
        if pause.began is None or self._scheduler.is_busy or self._scheduler.keeps_clients_waiting:
            return False
        if self._scheduler.has_paused_requests:
            return False
        used = self._busy_seconds() - pause.busy_before
        return used < IDLE_SHARE * (self._clock.seconds() - pause.began)

    def _busy_seconds(self) -> float:
        # Pauses share the costly reading, or the checks of twenty would keep the thread busy.
        now = self._clock.seconds()
        if now >= self._sampled_at + CHECK_SECONDS:
            self._starved_seconds = self._clock.starved_seconds()
            self._sampled_at = now
        return self._clock.cpu_seconds() + self._starved_seconds
