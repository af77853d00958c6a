"""Tells a slow engine from one that is away, while a call waits for a server that responds.

Such a call is not cancelled early (:class:`nuntwist.cluster.shared_log.entries.TimedLog`). Nor may
the primary take it for a stall, because a stalled node refuses reads and watches: its clients would
reconnect, and the next slow commit would refuse them again.
"""

import math
from typing import Final

from twisted.logger import Logger

from nuntwist.cluster.peers.table import Peers
from nuntwist.cluster.shared_log.engine_health import EngineHealth
from nuntwist.cluster.shared_log.entries import CALL_SECONDS, WRITE_SECONDS, TimedLog
from nuntwist.core.commit.stalls import Stalls

SLOW_SECONDS: Final = 0.8
"""A call that takes this long is reported to the operator."""
REPORT_SECONDS: Final = 30.0
"""For how long a slow call is reported."""
OUTAGE_SECONDS: Final = WRITE_SECONDS - CALL_SECONDS
"""A call that takes this long begins an outage, so that clients are paused before their writes time
out. The call itself may still succeed."""
SLOW_DRAIN_SECONDS: Final = 7.0
"""How long a resigning primary waits for a slow engine: for the running commit and the next."""
_logger = Logger()


class SlowCommits:
    """Watches the running call to the main log."""

    def __init__(self, log: TimedLog, health: EngineHealth, stalls: Stalls, peers: Peers) -> None:
        self._log = log
        self._health = health
        self._stalls = stalls
        self._peers = peers
        self._reported_until = -math.inf

    @property
    def is_slow(self) -> bool:
        """Whether a call of this node has been slow lately."""
        return bool(self._peers.clock.seconds() < self._reported_until)

    @property
    def warning(self) -> str:
        """What the operator is told about a slow engine."""
        return (
            f"{self._health.description} is slow: its commits are delayed or blocked, and writes"
            " wait for them. Check its disk, its load and its replication"
        )

    def update(self, resumed_at: float) -> None:
        """Judge the running call. Call this ten times in an election timeout.

        :param resumed_at: when this process was last suspended or blocked; that is not the engine's
            fault.
        """
        now = self._peers.clock.seconds()
        if not self._log.responded_after(now - CALL_SECONDS):
            return
        began = self._log.waiting_since()
        # NATS repeats a slow call instead of waiting, because a failover may have lost it.
        is_trying = began is not None or self._health.outage is not None
        is_recent = now < self._health.responded_at + OUTAGE_SECONDS
        if is_trying and is_recent and self._peers.has_won_election:
            self._stalls.excuse()
        if began is None:
            return
        waited = now - max(began, resumed_at)
        if waited >= OUTAGE_SECONDS:
            self._health.fails(f"it responds, but has committed nothing for {OUTAGE_SECONDS:g} s")
        if waited >= SLOW_SECONDS and self._log.responded_after(began + SLOW_SECONDS / 2):
            if not self.is_slow:
                _logger.warn("{problem}", problem=self.warning)
            self._reported_until = now + REPORT_SECONDS
