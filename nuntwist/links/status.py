"""How a link is doing. This is in the memory of the primary, and in no log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from nuntwist.archives.entries import printable
from nuntwist.counters import Counters
from nuntwist.links.transfers import Transfers

MOST_TOLD: Final = 20
"""Different problems of a link that are logged before it has worked again."""
QUIET_SECONDS: Final = 60.0
"""A problem is not logged again within this time, even if the link has worked meanwhile."""
LONGEST_PROBLEM: Final = 500
"""Bytes of a problem that are shown. Its text may come from the other site."""
_log = Logger()


class LinkStatus:
    """The lag and the last problem of one link.

    :param database: the name of the database, for the log.
    :param name: the URLs of the other site, or its id if it is the one that dials.
    :param wall: wall time in seconds since 1970.
    :ivar site: the id of the other site; empty until it has said hello.
    :ivar last_contact: when the other site was last heard; None if not since this node leads.
    :ivar problem: why the last exchange or attempt has ended; None once the link works again.
    :ivar successes: how often the link has begun to work.
    :ivar transfers: the unfinished pages, which outlast a connection.
    """

    def __init__(
        self, database: str, name: str, wall: Callable[[], float], counters: Counters
    ) -> None:
        self.database, self.name = database, name
        self.site = self.user = ""
        self.is_connected = False
        self.last_contact: float | None = None
        self.problem: str | None = None
        self.successes = 0
        self.transfers = Transfers()
        self._wall, self._counters = wall, counters
        # What was written before this node began to lead may be missing at the other site.
        self._unsent_since: float | None = wall()
        self._unconfirmed_since: float | None = None
        self._told: set[str] = set()
        self._told_at = 0.0
        self._works = self._has_worked_since_told = self._has_told_works = False

    @property
    def lag(self) -> float:
        """The seconds since the oldest change that the other site has not confirmed."""
        since = self._unconfirmed_since or self._unsent_since
        return 0.0 if since is None else max(0.0, self._wall() - since)

    @property
    def has_unsent(self) -> bool:
        """Whether something has changed since the last round began."""
        return self._unsent_since is not None

    def changed(self) -> None:
        """The database has changed."""
        self._unsent_since = self._unsent_since or self._wall()

    def round_began(self) -> None:
        """A round has begun, with all changes so far."""
        self._unconfirmed_since = self._unconfirmed_since or self._unsent_since
        self._unsent_since = None

    def round_confirmed(self) -> None:
        """The other site has the whole round in its log."""
        self._unconfirmed_since = None

    def heard(self) -> None:
        """The other site has sent something."""
        self.last_contact = self._wall()

    def connected(self) -> None:
        """The two sites have agreed, and their rounds begin."""
        self.is_connected = True

    def works(self) -> None:
        """A round has ended in each direction."""
        if not self._works:
            self._works, self.problem = True, None
            self.successes += 1
            self._has_worked_since_told = True
        if not self._has_told_works:
            self._has_told_works = True
            _log.info("the link of {link.database} with {link.name} works", link=self)

    def failed(self, problem: str) -> None:
        """An exchange has ended, or an attempt to connect. Each problem is logged once."""
        self.is_connected = self._works = False
        self.problem = problem = printable(problem.encode(), LONGEST_PROBLEM).decode()
        self._counters.link_failures += 1
        if self._has_worked_since_told and self._wall() >= self._told_at + QUIET_SECONDS:
            self._told.clear()
        if problem not in self._told and len(self._told) < MOST_TOLD:
            self._told.add(problem)
            self._told_at = self._wall()
            self._has_worked_since_told = self._has_told_works = False
            _log.warn(
                "the link of {link.database} with {link.name} is down: {problem}; writes go on"
                " here, and nun-db link status shows the lag",
                link=self,
                problem=problem,
            )
