"""Sends conflicts to arbiters: an open conflict goes to each arbiter of its database.

A conflict is a replicated key, so each node sends it to the arbiters that are connected to it. The
first ``resolve`` decides it; later ones are answered ``no such conflict``.

Each arbiter has a *window*, a limit for the conflicts (and their bytes) that were sent to it and
are not decided. The next ones follow as those are decided, by any arbiter. So thousands of open
conflicts do not overflow the connection of a new arbiter.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.task import LoopingCall

from nuntwist.database.database import CONFLICT_PREFIX, RESOLVED, Database
from nuntwist.database.limits import RESOLVED_SECONDS
from nuntwist.values import INDEX, REMOVE, STAMP, VALUE, Op, stamp_milliseconds

if TYPE_CHECKING:
    from nuntwist.database.catalogue import Catalogue
    from nuntwist.database.limits import Limits
    from nuntwist.engine.pipeline import Pipeline
    from nuntwist.sessions.session import Session

WINDOW_SHARE: Final = 4
"""A window holds at most the output limit of a connection divided by this."""
AT_ONCE: Final = 1_000
"""Conflicts that are checked, or removed, in one turn."""
CHECK_SECONDS: Final = 1.0


@dataclass(slots=True)
class _Window:
    """The conflicts of one arbiter.

    :ivar sent: undecided conflicts that were sent, with their bytes; ``size`` is the sum of these.
    :ivar waiting: conflicts that are still to be sent, oldest first. Some may be decided by now.
    """

    sent: dict[bytes, int] = field(default_factory=dict)
    size: int = 0
    waiting: deque[bytes] = field(default_factory=deque)


class Arbitration:
    """Sends open conflicts to the arbiters that are connected to this node.

    :ivar elsewhere: whether another node has an arbiter of a database, given by its id.
    :ivar on_changed: called when arbiters have connected or disconnected.
    """

    def __init__(self, pipeline: Pipeline, catalogue: Catalogue, limits: Limits) -> None:
        self.elsewhere: Callable[[int], bool] = lambda number: False
        self.on_changed: Callable[[], None] = lambda: None
        self._most = limits.arbiter_window
        self._bytes = limits.output_limit // WINDOW_SHARE
        self._pipeline = pipeline
        self._windows: dict[Session, _Window] = {}
        self._ready: dict[Session, None] = {}
        self._is_sending = False
        catalogue.on_arbiters = self._arbiter_changed
        catalogue.on_conflicts = self._conflict_changed

    @property
    def count(self) -> int:
        """How many arbiters are connected to this node."""
        return len(self._windows)

    @property
    def databases(self) -> frozenset[int]:
        """The ids of the databases that have an arbiter connected to this node."""
        return frozenset(c.database.number for c in self._windows if c.database is not None)

    def has_arbiter(self, database: Database) -> bool:
        """Whether a database has an arbiter, on any node."""
        return bool(database.arbiters) or self.elsewhere(database.number)

    def begin(self, client: Session) -> list[Op]:
        """Return the conflicts to send to an arbiter that has just registered, or registers
        again."""
        self._offer(client, again=True)
        return self._take(client)

    def send_again(self) -> None:
        """Send all open conflicts again: answers of arbiters may be lost, or the state was
        replaced."""
        for client in self._windows:
            self._offer(client, again=True)
            self._send_later(client)

    def rights_changed(self, database: Database) -> None:
        """Send arbiters the conflicts that new permissions let them decide."""
        for client in database.arbiters:
            self._offer(client, again=False)
            self._send_later(client)

    def _offer(self, client: Session, again: bool) -> None:
        """Queue all open conflicts; without ``again`` only those that were not sent."""
        window, database = self._windows[client], client.database
        if again:
            window.sent.clear()
            window.size = 0
        conflicts = () if database is None else database.conflicts.values()
        window.waiting = deque(conflict for pending in conflicts for conflict in pending)

    def _arbiter_changed(self, database: Database, client: Session) -> None:
        if client not in database.arbiters:
            self._windows.pop(client, None)
            self._ready.pop(client, None)
        elif client not in self._windows:
            self._windows[client] = _Window()
        else:
            self.rights_changed(database)
        self.on_changed()

    def _conflict_changed(self, database: Database, key: bytes, conflict: bytes) -> None:
        now_open = _is_open(database.find(conflict))
        for client in database.arbiters:
            window = self._windows[client]
            if now_open:
                window.waiting.append(conflict)
                self._send(client)
            elif conflict in window.sent:
                window.size -= window.sent.pop(conflict)
                # After the answer to the command that decided it.
                self._send_later(client)

    def _take(self, client: Session) -> list[Op]:
        """Remove and return the next conflicts that fit into an arbiter's window."""
        window, database, taken = self._windows[client], client.database, list[Op]()
        assert database is not None
        for _ in range(min(len(window.waiting), AT_ONCE)):
            conflict = window.waiting[0]
            entry = database.find(conflict)
            if (
                entry is not None
                and _is_open(entry)
                and conflict not in window.sent
                and client.may(b"a", _key_of(conflict))
            ):
                size = len(entry[VALUE] or b"")
                is_full = len(window.sent) >= self._most or window.size + size > self._bytes
                if window.sent and is_full:
                    return taken
                window.sent[conflict] = size
                window.size += size
                taken.append(entry)
            window.waiting.popleft()
        if window.waiting:
            self._send_later(client)
        return taken

    def _send(self, client: Session) -> None:
        for entry in self._take(client):
            self._pipeline.tell(client, entry[VALUE] or b"", entry[INDEX])

    def _send_later(self, client: Session) -> None:
        self._ready[client] = None
        if not self._is_sending:
            self._is_sending = True
            self._pipeline.streams.work(self._send_ready())

    def _send_ready(self) -> Iterator[None]:
        while self._ready:
            client = next(iter(self._ready))
            del self._ready[client]
            self._send(client)
            yield None
        self._is_sending = False


class DecidedConflicts:
    """Removes conflicts some time after they were decided, if this node is primary.

    :param wall: wall time in seconds since 1970.
    :param clock: an IReactorTime.
    :param kept: for how many seconds they are kept.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        catalogue: Catalogue,
        wall: Callable[[], float],
        clock: Any,
        kept: float = RESOLVED_SECONDS,
    ) -> None:
        self._pipeline = pipeline
        self._catalogue = catalogue
        self._wall = wall
        self._kept = kept
        self._loop = LoopingCall(self._remove)
        self._loop.clock = clock

    def start(self) -> None:
        """Check every second."""
        self._loop.start(CHECK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop."""
        self._loop.stop()

    def _remove(self) -> None:
        if self._pipeline.journal.refusal is not None:
            return
        left, before = AT_ONCE, (self._wall() - self._kept) * 1000.0
        for database in tuple(self._catalogue.by_id.values()):
            old = [key for key in database.resolved if _milliseconds(database, key) < before]
            for key in old[:left]:
                self._pipeline.change(database, REMOVE, key)
            left -= min(left, len(old))


def _milliseconds(database: Database, key: bytes) -> int:
    """When a key was set, in milliseconds since 1970."""
    entry = database.find(key)
    return 0 if entry is None else stamp_milliseconds(entry[STAMP])


def _key_of(conflict: bytes) -> bytes:
    """The key that a conflict, ``$conflicts_KEY_OPID``, is about."""
    return conflict[len(CONFLICT_PREFIX) :].rpartition(b"_")[0]


def _is_open(entry: Op | None) -> bool:
    """Whether a conflict, given by its entry, is still to be decided."""
    value = None if entry is None else entry[VALUE]
    return value is not None and not value.startswith(RESOLVED)
