"""Sends each open conflict to all *arbiters* of its database: the clients that resolve conflicts.

A conflict is a replicated key, so each node sends it to the arbiters that are connected to it. The
first ``resolve`` resolves it; later ones fail with ``no such conflict``.

Flow control limits the number and the bytes of the unresolved conflicts that an arbiter has been
sent. Further ones follow as those are resolved, by any arbiter. So thousands of open conflicts do
not overflow the connection of a new arbiter.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.core.commit.journal import Journal
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.pipeline.state_machine import EntryListeners
from nuntwist.core.protocol.calls.results import ConflictOpened
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.lifecycle import SessionManager
from nuntwist.core.sessions.session import Session
from nuntwist.model.access.policy import Action
from nuntwist.model.database import CONFLICT_PREFIX, RESOLVED, StoredDatabase

OUTPUT_DIVISOR: Final = 4
"""The unresolved conflicts that were sent to one client may take up at most 1/``OUTPUT_DIVISOR`` of
its output limit."""
AT_ONCE: Final = 1_000
"""The maximum number of queued conflicts that are examined in one step, so that other work is not
delayed."""


@dataclass(slots=True)
class _Outbox:
    """The sent and the unsent conflicts of one arbiter.

    :ivar sent: the sizes of the conflicts that were sent and are unresolved; ``size`` is their sum.
    :ivar waiting: conflicts that are still to be sent, oldest first. Some may be resolved by now.
    """

    sent: dict[bytes, int] = field(default_factory=dict)
    size: int = 0
    waiting: deque[bytes] = field(default_factory=deque)


class Arbitration:
    """Sends open conflicts to the arbiters that are connected to this node."""

    def __init__(
        self,
        entry_listeners: EntryListeners,
        session_manager: SessionManager,
        journal: Journal,
        scheduler: Scheduler,
        batches: Batches,
        limits: Limits,
    ) -> None:
        self._journal = journal
        self._scheduler = scheduler
        self._batches = batches
        self._most = limits.arbiter_conflicts
        self._bytes = limits.output_limit // OUTPUT_DIVISOR
        self._outboxes: dict[Session, _Outbox] = {}
        self._ready: OrderedDict[Session, None] = OrderedDict()
        self._is_sending = False
        entry_listeners.of_keys.append((CONFLICT_PREFIX, self._conflict_changed))
        session_manager.left_listeners.append(self.drop)

    @property
    def count(self) -> int:
        """How many arbiters are connected to this node."""
        return len(self._outboxes)

    @property
    def databases(self) -> frozenset[int]:
        """The ids of the databases that have an arbiter connected to this node."""
        return frozenset(
            c.identity.database.number for c in self._outboxes if c.identity.database is not None
        )

    def has_arbiter(self, database: StoredDatabase) -> bool:
        """Whether a database has an arbiter, on any node."""
        return bool(database.arbiters) or self._journal.log.has_arbiter(database.number)

    def begin(self, session: Session, database: StoredDatabase) -> list[LogEntry]:
        """Register a session as an arbiter, and return the first conflicts to send it."""
        if session not in database.arbiters:
            database.arbiters[session] = None
            self._outboxes[session] = _Outbox()
            self._journal.log.arbiters_changed()
        self._offer(session, again=True)
        return self._take(session)

    def review(self, session: Session, database: StoredDatabase) -> None:
        """After a session has logged in again, check whether its new rights still allow it to
        resolve conflicts."""
        if not session.identity.policy.allows_any(Action.ARBITRATE):
            self.drop(session, database)
        elif session in database.arbiters:
            self.rights_changed(database)

    def drop(self, session: Session, database: StoredDatabase) -> None:
        """Unregister a session as an arbiter of a database, if it is one."""
        if session in database.arbiters:
            del database.arbiters[session], self._outboxes[session]
            self._ready.pop(session, None)
            self._journal.log.arbiters_changed()

    def send_again(self) -> None:
        """Send all open conflicts again, after a failover or a full sync may have lost
        resolutions."""
        for session in self._outboxes:
            self._offer(session, again=True)
            self._send_later(session)

    def rights_changed(self, database: StoredDatabase) -> None:
        """After a change of permissions, send each arbiter client the open conflicts that it may
        now resolve and has not been sent."""
        for session in database.arbiters:
            self._offer(session, again=False)
            self._send_later(session)

    def _offer(self, session: Session, again: bool) -> None:
        """Queue the open conflicts for a session. Those that it has already been sent are sent a
        second time only if ``again`` is true."""
        outbox = self._outboxes[session]
        database = session.identity.database
        if again:
            outbox.sent.clear()
            outbox.size = 0
        conflicts = () if database is None else database.conflicts.values()
        outbox.waiting = deque(conflict for pending in conflicts for conflict in pending)

    def _conflict_changed(self, database: StoredDatabase, entry: LogEntry) -> None:
        conflict = entry.key
        now_open = _is_open(entry)
        for session in database.arbiters:
            outbox = self._outboxes[session]
            if now_open:
                outbox.waiting.append(conflict)
                self._send(session)
            elif conflict in outbox.sent:
                outbox.size -= outbox.sent.pop(conflict)
                # Send the next conflict later, so that it follows the response to the ``resolve``
                # command.
                self._send_later(session)

    def _take(self, session: Session) -> list[LogEntry]:
        """Dequeue and return as many conflicts as an arbiter's flow-control limit allows."""
        outbox = self._outboxes[session]
        database = session.identity.database
        taken = list[LogEntry]()
        assert database is not None
        for _ in range(min(len(outbox.waiting), AT_ONCE)):
            conflict = outbox.waiting[0]
            entry = database.find(conflict)
            if (
                entry is not None
                and _is_open(entry)
                and conflict not in outbox.sent
                and session.identity.policy.allows(Action.ARBITRATE, _key_of(conflict))
            ):
                size = len(entry.value or b"")
                is_full = len(outbox.sent) >= self._most or outbox.size + size > self._bytes
                if outbox.sent and is_full:
                    return taken
                outbox.sent[conflict] = size
                outbox.size += size
                taken.append(entry)
            outbox.waiting.popleft()
        if outbox.waiting:
            self._send_later(session)
        return taken

    def _send(self, session: Session) -> None:
        for entry in self._take(session):
            self._batches.send_notice(session, ConflictOpened(entry.value or b""), entry.index)

    def _send_later(self, session: Session) -> None:
        self._ready[session] = None
        if not self._is_sending:
            self._is_sending = True
            self._scheduler.work(self._send_ready())

    def _send_ready(self) -> Iterator[None]:
        while self._ready:
            session, _ = self._ready.popitem(last=False)
            self._send(session)
            yield None
        self._is_sending = False


def _key_of(conflict: bytes) -> bytes:
    """The key that a conflict, ``$conflicts_KEY_OPID``, is about."""
    return conflict[len(CONFLICT_PREFIX) :].rpartition(b"_")[0]


def _is_open(entry: LogEntry) -> bool:
    """Whether a conflict, given by its entry, is still unresolved."""
    value = entry.value
    return value is not None and not value.startswith(RESOLVED)
