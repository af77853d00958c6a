"""Counts the memory of all watches of a node. :mod:`nuntwist.core.sessions.subscriptions` limits
it."""

from dataclasses import dataclass, field

from nuntwist.core.sessions.session import Session


@dataclass(slots=True, eq=False)
class WatchMemory:
    """The memory of subscriptions, and of the rights that are monitored for them.

    :ivar total: the bytes of all sessions, and of what they share.
    :ivar holders: the sessions that are charged for any of it.
    """

    total: int = 0
    holders: dict[Session, None] = field(default_factory=dict)

    def charge(self, session: Session | None, size: int) -> None:
        """Count ``size`` bytes, which may be negative, for a session; for None if they are
        shared."""
        self.total += size
        if session is None:
            return
        session.watches.charge(size)
        if session.watches.size:
            self.holders[session] = None
        else:
            self.holders.pop(session, None)
