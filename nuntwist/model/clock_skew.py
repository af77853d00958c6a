"""Detects clock skew between a secondary and its primary, from the timestamps of log entries.

The primary stamps each entry with its own clock. If a stamp is more than ``AHEAD`` ahead of this
node's clock, one of the two clocks is wrong. The entry is applied anyway: replication and elections
use log positions and monotonic timers, and do not depend on the wall clock. But the expiry of keys
and tokens, and last-writer-wins between linked sites, do depend on it. So the skew is counted, and
logged when it begins and ends.
"""

from collections.abc import Iterable
from typing import Final

from twisted.logger import Logger

from nuntwist.base.log_entry import LogEntry, StampClock
from nuntwist.base.metrics import Counters

AHEAD: Final = 10_000 << 16
"""How far a log entry's timestamp may be ahead of this node's clock: 10 s. Timestamps are
milliseconds shifted left by 16 bits."""


class ForeignStamps:
    """Checks the timestamps of log entries from other nodes against this node's clock.

    :param stamps: the clock from which this node takes the timestamps of log entries.
    :param counters: its ``stamps_ahead`` counts the entries that are too far ahead.
    """

    _logger = Logger()

    def __init__(self, stamps: StampClock, counters: Counters) -> None:
        self._stamps = stamps
        self._counters = counters
        self._is_ahead = False

    def observe(self, stamp: int, entries: Iterable[LogEntry] = ()) -> None:
        """Check the highest timestamp of a batch of entries from the primary.

        :param entries: the entries of the batch; read only if the timestamp is too far ahead.
        """
        latest = self._stamps.wall() + AHEAD
        self._stamps.observe(stamp)
        if stamp <= latest:
            if self._is_ahead:
                self._is_ahead = False
                self._logger.info("the clocks of the primary and of this node agree again")
            return
        self._counters.stamps_ahead += sum(entry.stamp > latest for entry in entries)
        if not self._is_ahead:
            self._is_ahead = True
            self._logger.warn(
                "the clock of the primary is {ahead:.0f} s ahead of the clock of this node; no data"
                " is lost, but one of the two is wrong: set both by NTP",
                ahead=(stamp - latest + AHEAD) / (1000 << 16),
            )
