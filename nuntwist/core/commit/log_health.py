"""Detects a log whose flush hangs, as on a network volume that no longer responds.

Such a log refuses no write, because the flush may still end, and all members may share the stalled
storage. But its node must not be primary while another member can write.

A secondary gets no entries from such a primary, so it would not notice that its own storage has
stalled too. An election would then block it while it flushes its vote, and it could no longer serve
reads. So it *probes* its disk with a flush, and the primary waits a moment for the result.
"""

from typing import Final

from twisted.logger import Logger

from nuntwist.interfaces import IOplog

CHECK_SECONDS: Final = 0.5
"""How often a node checks its log."""
HUNG_SECONDS: Final = 10
"""A flush counts as hung when entries have waited for it this long."""
HUNG: Final = f"a flush has taken over {HUNG_SECONDS} s"
PROBE_SECONDS: Final = 1
"""How long the other members get to probe their disks, before a hung primary chooses one."""

_logger = Logger()


class LogHealth:
    """Tells whether a log, built in or of a plugin, stores new entries."""

    def __init__(self, oplog: IOplog) -> None:
        self._oplog = oplog
        self._durable: int | None = None
        """The durable log index at the last check, if entries were waiting then."""
        self._waited = 0.0
        self._is_probing = False

    @property
    def is_hung(self) -> bool:
        """Whether entries have waited for one flush for ``HUNG_SECONDS``."""
        return self._waited >= HUNG_SECONDS

    @property
    def fault(self) -> str | None:
        """Why the log stores no new entries; None if it does."""
        return self._oplog.refusal or (HUNG if self.is_hung else None)

    @property
    def can_lead(self) -> bool:
        """Whether the log is fit for a primary: it has no fault, and no probe is running."""
        return self.fault is None and not self._is_probing

    @property
    def must_hand_over(self) -> bool:
        """Whether a primary with this log must now pass its role to a member that can lead."""
        return self._oplog.refusal is not None or self._waited >= HUNG_SECONDS + PROBE_SECONDS

    def probe(self) -> None:
        """Flush the log, to learn whether the disk responds."""
        if not self._is_probing:
            self._is_probing = True
            # The log itself reports a flush that fails.
            self._oplog.sync().addBoth(self._probe_ended)

    def _probe_ended(self, _: object) -> None:
        self._is_probing = False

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
