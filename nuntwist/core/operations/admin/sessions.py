"""The operations that list the sessions of this process, and close one."""

from itertools import count, islice
from typing import Final
from zlib import crc32

from nuntwist.base.clock import IClock
from nuntwist.base.metrics import NodeInfo
from nuntwist.core.operations.common import shown, standing_of
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import SessionFilter
from nuntwist.core.protocol.calls.results import SessionList, SessionReport
from nuntwist.core.sessions.lifecycle import SessionManager
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, ErrorKind

NAMED_WATCHES: Final = 3
"""The number of a session's watches that its report lists by name; the others are only counted."""
DISCONNECTED: Final = b"disconnected by an admin"


class Sessions:
    """Assigns an id to each client session, so that an admin can list and close sessions."""

    def __init__(self, session_manager: SessionManager, info: NodeInfo, clock: IClock) -> None:
        self._session_manager = session_manager
        self._clock = clock
        # Each process starts its ids at a different number. Otherwise an admin who has just
        # reconnected to another process could close the wrong session with an old id.
        self._ids = count((crc32(f"{info.address} {info.process_id}".encode()) >> 12 << 32) + 1)
        # The id of each session, and when it connected; the oldest session comes first.
        self._open: dict[Session, tuple[int, float]] = {}
        session_manager.opened_listeners.append(self._opened)
        session_manager.closed_listeners.append(self._closed)

    def _opened(self, session: Session) -> None:
        self._open[session] = next(self._ids), self._clock.wall()

    def _closed(self, session: Session) -> None:
        self._open.pop(session, None)

    @operation(Needs.ADMIN, waits=True, reads=False)
    def sessions(self, asking: Session, wanted: SessionFilter) -> SessionList:
        """Return up to ``wanted.limit`` sessions that match a filter, oldest first."""
        reports: list[SessionReport] = []
        for session, (number, since) in self._open.items():
            if number > wanted.after and _matches(session, wanted):
                if len(reports) == wanted.limit:
                    return SessionList(len(self._open), reports, reports[-1].id)
                reports.append(_report(session, number, since, session is asking))
        return SessionList(len(self._open), reports, None)

    @operation(Needs.ADMIN, waits=True, reads=False)
    def disconnect(self, asking: Session, number: int) -> None:
        """Close a session. Its client may connect again."""
        session = next(
            (candidate for candidate, (own, _) in self._open.items() if own == number), None
        )
        if session is None:
            raise CommandError(b"there is no such session here", ErrorKind.NOT_FOUND)
        self._session_manager.revoke(session, DISCONNECTED)


def _matches(session: Session, wanted: SessionFilter) -> bool:
    if wanted.backlog and not session.output.unsent:
        return False
    text = wanted.match
    database = session.identity.database
    return (
        not text
        or text in session.identity.peer
        or text in session.identity.name.decode()
        or text in (session.identity.principal.name or "")
        or (database is not None and text in database.name.decode())
    )


def _report(session: Session, number: int, since: float, is_self: bool) -> SessionReport:
    database = session.identity.database
    user = session.identity.principal.user
    watched = session.watches.watching.get(database, ()) if database else ()
    names: list[str] = []
    for name in islice(watched, NAMED_WATCHES):
        topic = session.watches.windows.get(name)
        names.append(shown(name if topic is None else topic.window.pattern))
    return SessionReport(
        id=number,
        public_id=session.identity.name.decode() or None,
        address=session.identity.peer,
        since=since,
        dialect="json" if session.speaks_json else "classic",
        database=None if database is None else shown(database.name),
        standing=standing_of(session),
        user=None if user is None else shown(user),
        watches=session.watches.count,
        watching=sorted(names),
        backlog=session.output.unsent,
        is_self=is_self,
    )
