"""Monitors the keys on which the right to a visitor's watch depends.

A rule condition such as ``exists members/{board}/{me}`` is evaluated when the watch begins. A
*guard* then monitors each key that the condition has looked up, whether that part of the condition
was true or false. When a write may have changed an outcome, the guard becomes *suspect*, and
:mod:`nuntwist.core.sessions.watch_rights` checks it before any further change is sent.

All watches of a node that depend on a key share its guard, and a check visits only the sessions
whose outcome has changed. Otherwise a visitor could stall the node by writing that key.
"""

from collections.abc import Callable

from nuntwist.base.client_memory import shrink_if_sparse
from nuntwist.base.log_entry import LogEntry
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError
from nuntwist.model.access.rules.lookups import Lookup, Path, State, state_of
from nuntwist.model.database import StoredDatabase
from nuntwist.model.prefixes import adjust_count


class Guard:
    """Monitors one key that rule conditions have looked up.

    :param wanted: the key, or a pattern if the conditions ask for any key with a prefix.
    :param on_change: is called when a write may have changed the result of a condition on the key.
    """

    def __init__(
        self, database: StoredDatabase, wanted: bytes, on_change: Callable[[Guard], None]
    ) -> None:
        self.database = database
        self.wanted = wanted
        self._on_change = on_change
        # Counts the watches that depend on this key. They are grouped by the field that the
        # condition tests and the condition's result, then by the state that it expects, then by
        # session.
        self._watches: dict[tuple[Path, bool], dict[State, dict[Session, int]]] = {}
        self._count = 0
        self._field_watches = 0
        self._key_index = database.key_index
        self._prefix = wanted.removesuffix(b"*")
        self._key_index.follow(self._prefix, self, is_whole_key=self._prefix == wanted)

    def add(self, session: Session, lookup: Lookup, outcome: bool) -> None:
        """Record that a session's watch was allowed or refused while the rule condition ``lookup``
        had the result ``outcome``."""
        by_state = self._watches.setdefault((lookup.path, outcome), {})
        sessions = by_state.setdefault(lookup.expected, {})
        sessions[session] = sessions.get(session, 0) + 1
        self._count += 1
        self._field_watches += bool(lookup.path)

    def remove(self, session: Session, lookup: Lookup, outcome: bool) -> bool:
        """Undo :meth:`add`. After the last watch, stop monitoring the key and return True."""
        self._count -= 1
        self._field_watches -= bool(lookup.path)
        by_state = self._watches[lookup.path, outcome]
        # The session is missing here if `take_affected` has already removed it.
        if session in (sessions := by_state.get(lookup.expected, {})):
            adjust_count(sessions, session, -1)
            shrink_if_sparse(sessions)
            if not sessions:
                del by_state[lookup.expected]
        if not self._count:
            self._key_index.unfollow(self._prefix, self, is_whole_key=self._prefix == self.wanted)
        return not self._count

    def take_affected(self) -> list[dict[Session, int]]:
        """Return the groups of sessions for which a rule condition on this key now has a different
        result than :meth:`add` has recorded. Each group is returned only once, so the caller must
        remove all watches of these sessions from the guard before it adds any."""
        groups: list[dict[Session, int]] = []
        for (path, outcome), by_state in self._watches.items():
            try:
                state = state_of(self.database, self.wanted, path)
            except CommandError:
                groups += by_state.values()
                by_state.clear()
                continue
            if outcome:
                groups += map(by_state.pop, [other for other in by_state if other != state])
            elif state in by_state:
                groups.append(by_state.pop(state))
        return groups

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """Handle a write to a key that starts with ``wanted``. Creating or removing a longer key
        that merely has the same prefix causes a needless check, which is harmless."""
        if (old is None) != (new is None) or (self._field_watches and key == self.wanted):
            self._on_change(self)
