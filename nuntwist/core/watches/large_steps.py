"""Lets lagging sessions take turns at being sent all that they lack at once.

If keys change faster than a line carries them, only such a step gets the session to a position. Its
connection then holds a copy of it all, and the memory for output may not have room for a crowd.
"""

from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.session import Session

WAIT_SECONDS: Final = 1.0
"""If no session has had its turn for this long, stalled clients may hold the memory. The waiting
sessions then make a small step, which may be enough if the changes have slowed down."""
KEEP_SECONDS: Final = 1.0
"""Memory is kept free this long for a session that has stopped waiting, and keeps its place."""
CHECK_SECONDS: Final = 0.05


@dataclass(slots=True)
class _Claim:
    """The refused claim of a session.

    :ivar changed_at: when it was last refused, or its wait has ended.
    :ivar waiter: fires when its wait ends; None if the session is not waiting.
    """

    size: int
    changed_at: float
    waiter: Deferred[None] | None = None

    def kept_bytes(self, now: float) -> int:
        """Return the memory that later claims must leave for this one."""
        return self.size if self.waiter or now < self.changed_at + KEEP_SECONDS else 0

    def wake(self, now: float) -> None:
        """End the wait, if there is one."""
        if (waiter := self.waiter) is not None:
            self.waiter = None
            self.changed_at = now
            waiter.callback(None)


class LargeSteps:
    """Allows large steps while the buffers for output stay under half full, oldest claim first."""

    def __init__(self, delivery: Delivery, scheduler: Scheduler) -> None:
        self._delivery = delivery
        self._scheduler = scheduler
        self._refused: dict[Session, _Claim] = {}
        self._granted_at = 0.0
        self._is_check_due = False

    def claim(self, session: Session, size: int) -> bool:
        """Return whether a session may add this many bytes to the current batch. If not, it gets or
        keeps a place in the queue."""
        now = self._scheduler.seconds()
        spare = self._delivery.spare_output
        for other, claim in self._refused.items():
            if other is session or spare < size:
                break
            spare -= claim.kept_bytes(now)
        if spare < size:
            claim = self._refused.setdefault(session, _Claim(size, now))
            claim.size = size
            claim.changed_at = now
            return False
        self.withdraw(session)
        self._delivery.reserve(size)
        self._granted_at = now
        return True

    def wait(self, session: Session) -> Deferred[None]:
        """Return a Deferred that fires when a refused session should claim again."""
        claim = self._refused[session]
        claim.waiter = claim.waiter or Deferred()
        self._schedule_check()
        return claim.waiter

    def wake(self, session: Session) -> None:
        """End the wait of a session, if it is waiting."""
        if (claim := self._refused.get(session)) is not None:
            claim.wake(self._scheduler.seconds())

    def withdraw(self, session: Session) -> None:
        """Remove a session from the queue, if it is there."""
        self.wake(session)
        self._refused.pop(session, None)

    def _schedule_check(self) -> None:
        if not self._is_check_due:
            self._is_check_due = True
            self._scheduler.call_later(CHECK_SECONDS, self._check)

    def _check(self) -> None:
        self._is_check_due = False
        now = self._scheduler.seconds()
        spare = self._delivery.spare_output
        for place, (session, claim) in enumerate(list(self._refused.items())):
            spare -= claim.kept_bytes(now)
            has_timed_out = now >= max(claim.changed_at, self._granted_at) + WAIT_SECONDS
            if has_timed_out and place == 0:
                # The first claim may never fit, and must not block smaller ones.
                self._refused[session] = self._refused.pop(session)
            if spare >= 0 or has_timed_out:
                claim.wake(now)
            elif claim.waiter is not None:
                self._schedule_check()
