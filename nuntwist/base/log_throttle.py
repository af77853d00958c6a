"""Limits how often a repeated event is logged, so that clients cannot flood the server log."""

from collections import Counter, OrderedDict
from collections.abc import Hashable
from typing import Final

LOG_SECONDS: Final = 60.0
"""The minimum time between two logged messages with the same reason."""
MAX_REASONS: Final = 16
"""The default for how many different reasons a throttle tracks."""
OTHER_REASONS: Final = "other reasons"
"""The reason under which an event is counted if the throttle already tracks its maximum number of
reasons."""


class LogThrottle:
    """Decides which events to log: for each reason the first one at once, then one a minute.

    There is no timer, so suppressed events are reported only with the next event that is logged.
    All times are the seconds of a monotonic clock.

    :param max_reasons: when this many reasons are tracked, those that were not logged in the last
        minute are forgotten. If clients can choose the reasons, check :meth:`has_room` first.
    """

    def __init__(self, max_reasons: int = MAX_REASONS) -> None:
        self._max_reasons = max_reasons
        # For each reason, when it may be logged again; ordered by that time.
        self._quiet_until: OrderedDict[Hashable, float] = OrderedDict()
        self._suppressed: Counter[Hashable] = Counter()

    def add(self, now: float, reason: Hashable = None) -> int:
        """Count an event.

        :return: 0 if the event must not be logged. Otherwise the number of events with this reason
            since the last logged one, including this one.
        """
        if reason not in self._quiet_until:
            self._make_room(now)
        elif now < self._quiet_until[reason]:
            self._suppressed[reason] += 1
            return 0
        self._quiet_until[reason] = now + LOG_SECONDS
        self._quiet_until.move_to_end(reason)
        return self._suppressed.pop(reason, 0) + 1

    def has_room(self, now: float, reason: Hashable) -> bool:
        """Whether a reason can be added without exceeding ``max_reasons``."""
        return reason in self._quiet_until or not self.is_full(now)

    def is_full(self, now: float) -> bool:
        """Whether ``max_reasons`` reasons were logged in the last minute."""
        self._make_room(now)
        return len(self._quiet_until) >= self._max_reasons

    def _make_room(self, now: float) -> None:
        while len(self._quiet_until) >= self._max_reasons:
            reason, until = next(iter(self._quiet_until.items()))
            if now < until:
                return
            del self._quiet_until[reason]
            self._suppressed.pop(reason, 0)
