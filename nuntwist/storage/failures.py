"""Tells a failure of a storage that needs an operator from one that may pass by itself."""

from typing import Final

from nuntwist.base.clock import IClock
from nuntwist.errors import StorageUnavailable

FAILING_SECONDS: Final = 300.0
"""A storage counts as stopped when it has failed for this long, whatever the cause."""


class RequestRefused(StorageUnavailable):
    """A request has failed for a reason that waiting does not remove, such as wrong credentials."""


class ConditionFailed(RequestRefused):
    """A conditional write was refused. Another request may have written the object first."""


class FailureStreak:
    """The failures of one activity since its last success.

    :ivar reason: the message of the latest failure; None if the activity has succeeded since.
    """

    def __init__(self, clock: IClock) -> None:
        self._clock = clock
        self.reason: str | None = None
        self._is_refused = False
        self._first_at = 0.0
        self._latest_at = 0.0

    def add(self, error: StorageUnavailable) -> None:
        """Record a failure."""
        self._latest_at = self._clock.seconds()
        if self.reason is None:
            self._first_at = self._latest_at
        self.reason = str(error)
        self._is_refused = isinstance(error, RequestRefused)

    def end(self) -> None:
        """Record a success."""
        self.reason = None

    def expire(self) -> None:
        """Forget an outage that has not shown for ``FAILING_SECONDS``. This is for an activity that
        nothing retries, so that no success may come to end the streak."""
        if not self._is_refused and self._clock.seconds() - self._latest_at >= FAILING_SECONDS:
            self.end()

    @property
    def is_confirmed(self) -> bool:
        """Like ``needs_operator``, for an activity that nothing retries: time counts only up to the
        latest failure, because the outage may have ended since."""
        if self.reason is None:
            return False
        return self._is_refused or self._latest_at - self._first_at >= FAILING_SECONDS

    @property
    def needs_operator(self) -> bool:
        """Whether the latest request was refused, or the streak has lasted ``FAILING_SECONDS``."""
        if self.reason is None:
            return False
        return self._is_refused or self._clock.seconds() - self._first_at >= FAILING_SECONDS
