"""Tracks whether the engine accepts writes, and logs each change once.

An engine that is *away* does not respond. An engine that *refuses* serves reads, but stores no
entry of this node, as when it is full or read-only.
"""

from typing import Final

from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.metrics import Counters
from nuntwist.cluster.shared_log.appender import REFUSED
from nuntwist.cluster.shared_log.entries import WRITE_SECONDS
from nuntwist.core.commit.replica_set import UnavailableReason

MAX_REASONS: Final = 16
"""How many different reasons are logged during one outage."""
_logger = Logger()


class EngineHealth:
    """The health of NATS or PostgreSQL, as the calls of this node show it.

    :param description: names the engine in messages.
    :ivar outage: why the last call has failed; None if it has succeeded.
    :ivar responded_at: when a call has last succeeded.
    :ivar failed_at: when a call has last failed.
    """

    def __init__(self, description: str, counters: Counters, clock: IClock) -> None:
        self.description = description
        self._counters = counters
        self._clock = clock
        self.outage: UnavailableReason | None = None
        self.responded_at: float = clock.seconds()
        self.failed_at = 0.0
        self._away_since = 0.0
        self._reasons: set[str] = set()
        self._refusal: UnavailableReason | None = None
        self._refused_after = 0

    def why_unavailable(self) -> UnavailableReason | None:
        """Return why the engine keeps this node from accepting writes; None if it does not.

        An outage shorter than ``WRITE_SECONDS``, such as a failover of the engine, is tolerated.
        """
        is_gone = (
            self.outage is not None and self._clock.seconds() >= self._away_since + WRITE_SECONDS
        )
        return self.outage if is_gone else self._refusal

    def fails(self, why: str) -> None:
        """Record that a call to the engine has failed."""
        self.failed_at = self._clock.seconds()
        if self.outage is None:
            self._away_since = self._clock.seconds()
            self._counters.engine_failures += 1
            self._reasons.clear()
        # Log each distinct reason, because the cause can change during an outage: the server may
        # first be unreachable, and then come back without its data.
        if why not in self._reasons and len(self._reasons) < MAX_REASONS:
            self._reasons.add(why)
            _logger.warn(
                "the engine ({engine}) is not available, and this node keeps trying: {why}",
                engine=self.description,
                why=why,
            )
        self.outage = UnavailableReason("the engine is not available", why, is_stalled=True)

    def refuses(self, why: str, last: int) -> None:
        """Record that NATS or PostgreSQL has refused to store the entry after number ``last``, as
        when it is full or read-only."""
        if self._refusal is None:
            self._counters.engine_failures += 1
            _logger.error(
                "the engine ({engine}) refuses writes. Free disk space, raise its limits or make"
                " it writable; nothing has to be restarted: {why}",
                engine=self.description,
                why=why,
            )
        self._refusal = UnavailableReason(REFUSED, why, is_stalled=True)
        self._refused_after = last

    def responds(self, last: int) -> None:
        """Record a successful call; ``last`` is the number of the last entry that this node has."""
        self.responded_at = self._clock.seconds()
        if self.outage is not None:
            self.outage = None
            _logger.info("the engine responds again")
        # A new entry, whichever node has appended it, shows that the engine accepts writes again.
        if self._refusal is not None and last > self._refused_after:
            self._refusal = None
            _logger.info("the engine accepts writes again")
