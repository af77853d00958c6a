"""Pauses work that serves many clients, but only while other work needs the time.

A pause has an upper bound, and ends earlier once the thread is *idle*: it has used less than half
of the pause so far, and no queue of requests or handshakes is long. A thread that shares its core,
or has used up a CPU quota, would look idle too. So no pause ends early while the thread has
recently had to wait for a CPU.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from nuntwist.commit.journal import Journal
from nuntwist.scheduling.scheduler import Scheduler

CHECK_SECONDS: Final = 0.0005
"""How often a pause checks whether it can end."""
IDLE_SHARE: Final = 0.5
"""The thread is idle if it has used less than this share of a pause."""
SAMPLE_SECONDS: Final = 0.1
STARVED_SHARE: Final = 0.1
CONTENDED_SECONDS: Final = 2.0
"""If the thread has waited for a CPU during ``STARVED_SHARE`` of a sample, other processes need the
time, and all pauses have their full length for this many seconds."""


@dataclass(slots=True)
class _Pause:
    """A pause in progress.

    :ivar awaited_index: the log index for whose commit the paused work's messages are held.
    :ivar began: when those messages had been sent; None before that.
    :ivar cpu_before: the thread's CPU time at ``began``.
    """

    resume: Callable[[], None]
    deadline: float
    awaited_index: int
    began: float | None = None
    cpu_before: float = 0.0


class Pauses:
    """Runs the pauses between deliveries, and between reruns of query functions."""

    def __init__(self, scheduler: Scheduler, journal: Journal) -> None:
        self._scheduler = scheduler
        self._journal = journal
        self._clock = scheduler.clock
        self._sampled_at = -math.inf  # When the contention for the CPU was last measured.
        self._contended_until = -math.inf  # Until when the CPU counts as contended.
        self._starved_seconds = 0.0

    def pause(self, longest: float, resume: Callable[[], None]) -> None:
        """Call ``resume`` after ``longest`` seconds, or earlier if the thread is idle."""
        self._wait(_Pause(resume, self._clock.seconds() + longest, self._journal.index))

    def _wait(self, pause: _Pause) -> None:
        now = self._clock.seconds()
        if pause.began is None and self._journal.visible >= pause.awaited_index:
            pause.began = now
            pause.cpu_before = self._clock.cpu_seconds()
        remaining = pause.deadline - now
        if remaining <= CHECK_SECONDS or self._is_contended(now):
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
        used = self._clock.cpu_seconds() - pause.cpu_before
        return used < IDLE_SHARE * (self._clock.seconds() - pause.began)

    def _is_contended(self, now: float) -> bool:
        elapsed = now - self._sampled_at
        if elapsed >= SAMPLE_SECONDS:
            starved = self._clock.starved_seconds()
            if starved - self._starved_seconds > STARVED_SHARE * elapsed:
                self._contended_until = now + CONTENDED_SECONDS
            self._sampled_at = now
            self._starved_seconds = starved
        return now < self._contended_until
