"""Detects a log whose flush hangs, as on a network volume that no longer responds.

Such a log refuses no write, because the flush may still end, and all members may share the stalled
storage. But its node must not be primary while another member can write.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from nuntwist.interfaces import IOplog

CHECK_SECONDS: Final = 0.5
"""How often a node checks its log. Members that share a stalled storage must all have noticed that
before their primary gives up waiting for one of them, and hands over its role."""
HUNG_SECONDS: Final = 10
"""A flush counts as hung when entries have waited for it this long."""
HUNG: Final = f"a flush has taken over {HUNG_SECONDS} s"

_logger = Logger()


class LogHealth:
    """Tells whether a log, built in or of a plugin, stores new entries."""

    def __init__(self, oplog: IOplog) -> None:
        self._oplog = oplog
        self._durable: int | None = None
        """The durable log index at the last check, if entries were waiting then."""
        self._waited = 0.0

    @property
    def is_hung(self) -> bool:
        """Whether entries have waited for one flush for ``HUNG_SECONDS``."""
        return self._waited >= HUNG_SECONDS

    @property
    def fault(self) -> str | None:
        """Why the log stores no new entries; None if it does."""
        return self._oplog.refusal or (HUNG if self.is_hung else None)

    def check(self, seconds: float = CHECK_SECONDS) -> None:
        """Check the progress of the log.

        :param seconds: the interval of these calls. Adding it up, instead of reading a clock, keeps
            a pause of the process from counting as a fault of the disk.
        """
        was_hung = self.is_hung
        durable = self._oplog.durable
        has_backlog = durable < self._oplog.last.index
        is_stuck = has_backlog and durable == self._durable
        self._waited = self._waited + seconds if is_stuck else 0.0
        self._durable = durable if has_backlog else None
        if self.is_hung and not was_hung:
            _logger.error(
                "a flush of the log has taken over {seconds} s, and new entries wait for it. Check"
                " the disk of this node",
                seconds=HUNG_SECONDS,
            )
        elif was_hung and not self.is_hung:
            _logger.info("entries no longer wait for a flush of the log")
