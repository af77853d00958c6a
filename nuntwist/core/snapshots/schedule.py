"""Starts a round of snapshots periodically, and whenever the log has grown enough.

A failed round is retried after a short delay. While the log is full and refuses writes, a round is
always due.
"""

from typing import override

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import Timer
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.errors import CommandError

CHECK_SECONDS = 0.2
"""How often to check whether a snapshot round is due."""
RETRY_SECONDS = 10.0
"""The delay before a failed snapshot round is retried."""


class Schedule(Timer):
    """Decides when a node takes snapshots.

    :param every: the seconds between two snapshot rounds.
    :param now: whether to take the first snapshots at the start.
    """

    _logger = Logger()

    def __init__(
        self, snapshots: Snapshotter, clock: IClock, every: float, now: bool = False
    ) -> None:
        super().__init__(clock, CHECK_SECONDS, self._check, now)
        self._snapshots = snapshots
        self._every = every
        self._round: Deferred[None] | None = None
        self._not_before = 0.0
        self._has_failed = False
        self._next = clock.seconds() + (0.0 if now else every)

    @override
    def stopService(self) -> Deferred[None]:
        """Stop the timer.

        :return: fires with None when the running snapshot round, if any, has finished.
        """
        super().stopService()
        done: Deferred[None] = Deferred()
        if self._round is None:
            return succeed(None)
        self._round.addCallback(lambda _: done.callback(None))
        return done

    def _check(self) -> None:
        now = self._clock.seconds()
        if self._round is not None or now < self._not_before:
            return
        if self._snapshots.is_storage_suspended:
            return
        if now >= self._next or self._snapshots.is_due() or self._snapshots.log_is_full():
            self._round = self._snapshots.take_changed()
            self._round.addCallbacks(self._done, self._failed)

    def _done(self, _: object) -> None:
        self._round = None
        if self._has_failed:
            self._logger.info("snapshots can be written again")
        self._has_failed = False
        self._next = self._clock.seconds() + self._every

    def _failed(self, reason: Failure) -> None:
        reason.trap(CommandError)
        self._round = None
        self._has_failed = True
        delay = min(self._every, RETRY_SECONDS)
        self._next = self._clock.seconds() + delay
        self._not_before = self._next
        self._logger.warn("the next attempt to take snapshots is in {delay:g} s", delay=delay)
