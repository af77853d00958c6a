"""Monitors the keys on which the permission for a visitor's watch depends.

A rule condition such as ``exists members/{board}/{me}`` is evaluated when the watch begins. A
*guard* then monitors each key that the condition has looked up, whether it existed or not. When the
key is created or removed, the guard becomes *suspect*, and :mod:`nuntwist.watches.notifications`
checks it before any further change is sent.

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
    """Monitors, for one session, one key that a rule condition has looked up.

    :param wanted: the key, or a pattern if the condition asks for any key with a prefix.
    :param found: whether the key existed when the rules allowed the subscriptions that depend on
        it.
    :param on_change: is called when the key may have been created or removed.
    :ivar watches: how many subscriptions depend on this key.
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
        """Whether the key still exists, or is still absent, as when the watches were allowed."""
        try:
            return self._policy.exists(self.wanted) == self.found
        except CommandError:
            return False

    def close(self) -> None:
        """Stop monitoring the key."""
        self._order.unfollow(self.wanted.removesuffix(b"*"), self)

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """Handle a write to a key that starts with ``wanted``. A longer key that merely has the
        same prefix causes a needless check, which is harmless."""
        if (old is None) != (new is None):
            self._on_change(self)
