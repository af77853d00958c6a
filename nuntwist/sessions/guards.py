"""Follows the keys on which the right to a visitor's watch depends.

A condition such as ``exists members/{board}/{me}`` is decided when the watch begins. A guard then
follows each key that was looked for, present or absent. When one comes or goes, the guard is *in
doubt*, and :mod:`nuntwist.watches.notifications` checks it before it sends anything more.

All watches of a session that depend on a key share its guard. Otherwise a visitor with many watches
could hold up the node by creating and removing that key.
"""

from __future__ import annotations

from collections.abc import Callable

from nuntwist.access.rules.visitor_policy import VisitorPolicy
from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import CommandError
from nuntwist.sessions.session import Session


class Guard:
    """Follows one key that a condition has looked for, for one session.

    :param wanted: the key, or a pattern for any key below.
    :param found: whether it existed when the watches were allowed.
    :param on_change: is called when that may have changed.
    :ivar watches: how many subscriptions depend on it.
    """

    def __init__(
        self,
        session: Session,
        policy: VisitorPolicy,
        wanted: bytes,
        found: bool,
        on_change: Callable[[Guard], None],
    ) -> None:
        self.session, self.wanted, self.found, self.watches = session, wanted, found, 0
        self._policy, self._on_change, self._order = policy, on_change, policy.database.order
        self._order.follow(wanted.removesuffix(b"*"), self)

    def holds(self) -> bool:
        """Whether the key is present or absent as it was."""
        try:
            return self._policy.exists(self.wanted) == self.found
        except CommandError:
            return False

    def close(self) -> None:
        """Stop following the key."""
        self._order.unfollow(self.wanted.removesuffix(b"*"), self)

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """A key below the prefix was written. If it only begins like the key that is wanted, the
        guard is checked without need, which does no harm."""
        if (old is None) != (new is None):
            self._on_change(self)
