"""The status of a link. It is kept in the primary's memory; only the time since which the link has
been lagging is stored in the database."""

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.metrics import Counters
from nuntwist.core.operations.writes.foreign_entries import printable
from nuntwist.features.links.interrupted_chunks import InterruptedChunks

MAX_LOGGED_PROBLEMS: Final = 20
"""The maximum number of distinct problems that are logged for a link until it works again."""
QUIET_SECONDS: Final = 60.0
"""The same problem is not logged again within this time, even if the link has worked meanwhile."""
MAX_PROBLEM: Final = 500
"""The text of a problem is truncated to this many bytes, because it may come from the other site.
"""
MAX_SKEW: Final = 10.0
"""Seconds by which the clocks of two sites may differ without a warning."""
TIME_BYTES: Final = 8
_logger = Logger()


class LinkStatus:
    """The lag and the last problem of one link.

    :param database: the name of the database, for log messages.
    :param name: the URLs of the other site, or its site id if the link is incoming.
    :param behind_since: the wall time since which the link has been lagging, if an earlier primary
        has stored one.
    :ivar sync_end: the log index up to which the latest sync sends changes.
    :ivar on_lag: is called when a lag begins while the link is down.
    :ivar clock_skew: a conservative estimate of how many seconds the other site's clock is ahead
        (negative if it is behind); None until it is measured.
    :ivar site: the id of the other site; empty until its ``hello`` has arrived.
    :ivar last_contact: the wall time of the last frame; None if there was none in this epoch.
    :ivar problem: why the last connection or attempt failed; None once the link works again.
    :ivar successes: the number of connections that completed a sync in both directions.
    :ivar interrupted: the incomplete chunks, which are kept across connections.
    """

    def __init__(
        self,
        database: str,
        name: str,
        clock: IClock,
        counters: Counters,
        behind_since: float | None = None,
    ) -> None:
        self.database = database
        self.name = name
        self.site = ""
        self.user = ""  # The user as whom the link logs in.
        self.is_connected = False
        self.last_contact: float | None = None
        self.problem: str | None = None
        self.successes = 0
        self.interrupted = InterruptedChunks()
        self._clock = clock
        self._counters = counters
        # Start out as lagging: the other site may lack writes from before this node was primary.
        self._unsent_since: float | None = behind_since or clock.wall()
        self._unconfirmed_since: float | None = None
        self._logged: set[str] = set()
        self._logged_at = 0.0
        self.on_lag: Callable[[], None] = lambda: None
        self.sync_end = 0
        self.clock_skew: float | None = None
        self._sync_began_at: float | None = None
        self._has_logged_skew = False
        self._works = False  # Whether the link has worked since its last failure.
        self._has_worked_since_logged = False
        self._has_logged_recovery = False

    @property
    def behind_since(self) -> float | None:
        """The wall time of the oldest change that the other site has not confirmed, if any."""
        return self._unconfirmed_since or self._unsent_since

    @property
    def lag(self) -> float:
        """The seconds since the oldest change that the other site has not confirmed."""
        since = self.behind_since
        return 0.0 if since is None else max(0.0, self._clock.wall() - since)

    @property
    def has_unsent(self) -> bool:
        """Whether the database has changed since the last sync started."""
        return self._unsent_since is not None

    def changed(self) -> None:
        """Record that the database has a change that must be sent."""
        self._unsent_since = self._unsent_since or self._clock.wall()
        if not self.is_connected:
            self.on_lag()

    def sync_began(self, index: int) -> None:
        """Record the start of a sync that includes all changes up to a log index."""
        self.sync_end = index
        self._unconfirmed_since = self._unconfirmed_since or self._unsent_since
        self._unsent_since = None
        self._sync_began_at = self._clock.wall()

    def sync_confirmed(self) -> None:
        """Record that the other site has logged the whole sync."""
        self._unconfirmed_since = None

    def heard(self) -> None:
        """Record that a frame has arrived from the other site."""
        self.last_contact = self._clock.wall()

    def time(self) -> bytes:
        """Return the wall time as the payload of an ``ack``, so that the other site can detect
        clock skew."""
        return max(0, round(self._clock.wall() * 1e3)).to_bytes(TIME_BYTES)

    def compare_clocks(self, time: bytes) -> None:
        """Estimate the clock skew from the wall time in an ``ack``, and warn once if it is
        large."""
        if self._sync_began_at is None:
            return
        # The other site read its clock between the start of the sync and now, which bounds the
        # skew. Move the estimate only as far as these bounds require, so that network latency is
        # not mistaken for skew.
        theirs = int.from_bytes(time) / 1e3
        now = self._clock.wall()
        minimum = theirs - now
        maximum = theirs - min(now, self._sync_began_at)
        self.clock_skew = skew = min(max(self.clock_skew or 0.0, minimum), maximum)
        if abs(skew) > MAX_SKEW and not self._has_logged_skew:
            self._has_logged_skew = True
            _logger.warn(
                "the clock of {link.name}, which is linked with {link.database}, is {seconds:.0f} s"
                " {way} the clock of this node; the faster clock wins conflicts and expires keys"
                " early: set both by NTP",
                link=self,
                seconds=abs(skew),
                way="ahead of" if skew > 0 else "behind",
            )
        elif abs(skew) < MAX_SKEW / 2 and self._has_logged_skew:
            self._has_logged_skew = False
            _logger.info("the clocks of {link.name} and of this node agree again", link=self)

    def connected(self) -> None:
        """Record that the handshake is complete."""
        self.is_connected = True

    def works(self) -> None:
        """Record that a sync has completed in each direction."""
        if not self._works:
            self._works = True
            self.problem = None
            self.successes += 1
            self._has_worked_since_logged = True
        if not self._has_logged_recovery:
            self._has_logged_recovery = True
            _logger.info("the link of {link.database} with {link.name} works", link=self)

    def failed(self, problem: str) -> None:
        """Record that a connection or an attempt has failed. Each distinct problem is logged
        once."""
        self.is_connected = False
        self._works = False
        self.problem = problem = printable(problem.encode(), MAX_PROBLEM).decode()
        self._counters.link_failures += 1
        if self._has_worked_since_logged and self._clock.wall() >= self._logged_at + QUIET_SECONDS:
            self._logged.clear()
        if problem not in self._logged and len(self._logged) < MAX_LOGGED_PROBLEMS:
            self._logged.add(problem)
            self._logged_at = self._clock.wall()
            self._has_worked_since_logged = False
            self._has_logged_recovery = False
            _logger.warn(
                "the link of {link.database} with {link.name} is down: {problem}; writes go on"
                " here, and nun-db link status shows the lag",
                link=self,
                problem=problem,
            )
