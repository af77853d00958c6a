"""The results of the operations on links and their conflicts."""

from msgspec import Raw, Struct


class LinkReport(Struct):
    """The status of one link to another site.

    :ivar name: the URLs of the other site for an outgoing link; its id for an incoming one.
    :ivar direction: ``out`` if this site opens the connection, else ``in``.
    :ivar last_contact: in seconds since 1970; None if it is not known.
    :ivar lag: the seconds since the oldest change that the other site has not confirmed.
    :ivar problem: why the link does not work; None while it does.
    :ivar clock_skew: the seconds by which the clock of the other site is ahead; negative if it is
        behind, and None if that is not known.
    """

    name: str
    direction: str
    user: str
    connected: bool
    last_contact: float | None
    lag: float
    problem: str | None
    clock_skew: float | None = None


class LinksReport(Struct):
    """The links that synchronise a database with other sites, and the number of its conflicts.

    ``family`` is the random id that all linked copies of the database share, and ``site`` is the id
    of this site. Both are None for a database that is not linked.
    """

    database: str
    family: str | None
    site: str | None
    conflicts: int
    links: list[LinkReport]


class Candidate(Struct):
    """One of the values that linked sites have written to a key concurrently.

    :ivar time: when it was written, in seconds since 1970 by the clock of its site.
    :ivar local: whether it was written at this site.
    """

    value: Raw
    time: float
    local: bool


class SiteConflict(Struct):
    """A key to which linked sites have written concurrently. Reads return ``winner``, and
    ``losers`` are the other values. A write resolves the conflict by passing ``version`` as
    ``if_version``."""

    key: str
    version: str
    winner: Candidate
    losers: list[Candidate]


class ConflictList(Struct):
    """One batch from the list of a database's conflicts; ``next`` is the cursor for the rest, or
    None at the end."""

    total: int
    conflicts: list[SiteConflict]
    next: str | None
