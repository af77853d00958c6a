"""Lets lagging sessions take turns at being sent all that they lack at once.

If keys change faster than a line carries them, only such a step gets the session to a position. Its
connection then holds a copy of it all, and the memory for output may not have room for a crowd.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.scheduling.scheduler import Scheduler
from nuntwist.sessions.delivery import Delivery
from nuntwist.sessions.session import Session

WAIT_SECONDS: Final = 1.0
"""A session waits this long for its turn. It then makes a small step, which may be enough if the
changes have slowed down, and keeps its place."""
KEEP_SECONDS: Final = 2 * WAIT_SECONDS
"""Memory is kept free for a refused session for this long, so a stalled one soon delays nobody."""
CHECK_SECONDS: Final = 0.05


@dataclass(slots=True)
class _Claim:
    size: int
    refused_at: float
    waiter: Deferred[None] | None = None


class LargeSteps:
    """Allows large steps while the buffers for output stay under half full, oldest claim first."""

    def __init__(self, delivery: Delivery, scheduler: Scheduler) -> None:
        self._delivery = delivery
        self._scheduler = scheduler
        self._refused: dict[Session, _Claim] = {}
        self._is_check_due = False

    def claim(self, session: Session, size: int) -> bool:
        """Return whether a session may add this many bytes to the current batch. If not, it gets or
        keeps a place in the queue."""
        now = self._scheduler.seconds()
        spare = self._delivery.spare_output
        for other, claim in self._refused.items():
            if other is session or spare < size:
                break
            if now < claim.refused_at + KEEP_SECONDS:
                spare -= claim.size
        if spare < size:
            claim = self._refused.setdefault(session, _Claim(size, now))
            claim.size = size
            claim.refused_at = now
            return False
        self.withdraw(session)
        self._delivery.reserve(size)
        return True

    def wait(self, session: Session) -> Deferred[None]:
        """Return a Deferred that fires when a refused session should claim again."""
        claim = self._refused[session]
        claim.waiter = claim.waiter or Deferred()
        self._schedule_check()
        return claim.waiter

    def withdraw(self, session: Session) -> None:
        """Remove a session from the queue, if it is there, and end its wait."""
        if (claim := self._refused.pop(session, None)) is not None:
            _wake(claim)

    def _schedule_check(self) -> None:
        if not self._is_check_due:
            self._is_check_due = True
            self._scheduler.call_later(CHECK_SECONDS, self._check)

    def _check(self) -> None:
        self._is_check_due = False
        now = self._scheduler.seconds()
        spare = self._delivery.spare_output
        for claim in list(self._refused.values()):
            if now < claim.refused_at + KEEP_SECONDS:
                spare -= claim.size
            if spare >= 0 or now >= claim.refused_at + WAIT_SECONDS:
                _wake(claim)
            elif claim.waiter is not None:
                self._schedule_check()


def _wake(claim: _Claim) -> None:
    waiter = claim.waiter
    claim.waiter = None
    if waiter is not None:
        waiter.callback(None)
