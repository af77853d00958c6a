"""Connects, closes and disconnects sessions, and selects their databases.

    connected ──▶ open ──finish──▶ ending ──responses sent───▶ closed ──▶ disconnected
                   │ ▲
       its buffer  │ │ is empty
       is full     ▼ │
                  paused

- ``finish``: the client sends nothing more; its remaining commands run, and their responses are
  sent.
- ``revoke``: the client has lost the right to be connected. Waiting commands are dropped, then it
  finishes. A paused session is closed at once, because it could stay open forever.
- ``disconnect``: the connection has ended, which can happen at any moment.

The number of sessions that have a database selected, ``$connections``, exists on this node only: it
is neither logged nor replicated. Its version rises by one with each change.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from twisted.internet.task import deferLater

from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.input import Reason
from nuntwist.core.sessions.session import DROPPED, FULL_SYNC, REPLACED, SIGNED_OUT, Session
from nuntwist.core.sessions.subscriptions import AT_ONCE, Subscriptions
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.model.access.policy import Principal
from nuntwist.model.database import CONNECTIONS_KEY, StoredDatabase, local_entry
from nuntwist.model.versions import version_of

MANY_WATCHERS: Final = 100
"""With more watchers than this, ``$connections`` sends at most one event per ``COUNT_SECONDS``."""
COUNT_SECONDS: Final = 0.1
CLOSED_AT_ONCE: Final = 1000
"""The number of sessions that a stopping node closes in one reactor iteration."""


@dataclass(eq=False)
class SessionManager:
    """Connects and disconnects the sessions of a node.

    :param enqueue: schedules the queued requests of a session to run later.
    :param assign_cpu_account: chooses the CPU account of a session after a login or logout.
    :param commit: writes the current batch to the log and sends its output.
    :param work: runs a generator in the background, one step per reactor iteration.
    :param notify: notifies the watchers of a key.
    :ivar left_listeners: are called with a session and the database that it has deselected.
    :ivar opened_listeners: are called with the session of a client that has connected.
    :ivar closed_listeners: are called with a session that has disconnected.
    :ivar own: the node's internal sessions, which do not count as connections.
    """

    counters: Counters
    subscriptions: Subscriptions
    delivery: Delivery
    enqueue: Callable[[Session], None]
    assign_cpu_account: Callable[[Session], None]
    commit: Callable[[], None]
    work: Callable[[Iterator[None]], object]
    notify: Callable[[StoredDatabase, LogEntry], None]
    clock: IClock
    _counts: dict[StoredDatabase, LogEntry] = field(default_factory=dict)
    left_listeners: list[Callable[[Session, StoredDatabase], None]] = field(default_factory=list)
    opened_listeners: list[Callable[[Session], None]] = field(default_factory=list)
    closed_listeners: list[Callable[[Session], None]] = field(default_factory=list)
    own: dict[Session, None] = field(default_factory=dict)

    def connect(self, session: Session, is_own: bool = False) -> None:
        """Register a new session: that of a client, or an internal one if ``is_own``."""
        if is_own:
            self.own[session] = None
        else:
            self.counters.connections += 1
            for listener in self.opened_listeners:
                listener(session)

    def set_paused(
        self, session: Session, paused: bool, unsent: Callable[[], int] = lambda: 0
    ) -> None:
        """Pause a session when its transport's buffer is full, or resume it when that is empty.

        :param unsent: returns the bytes in that buffer.
        """
        self.delivery.set_paused(session, paused, unsent)
        if paused:
            session.input.block(Reason.TRANSPORT_FULL)
            if session.status.revoked:
                session.connection.abort("signed out")
            return
        session.input.unblock(Reason.TRANSPORT_FULL)
        if not session.status.closed:
            self.delivery.wake(session)
            self.enqueue(session)

    def finish(self, session: Session, close_reason: bytes | None = None) -> None:
        """Close a session as soon as all its responses have been sent.

        :param close_reason: the reason to send to the client; None at shutdown, or if the client
            closed the connection itself.
        """
        session.status.end(close_reason)
        self.end_if_drained(session)

    async def finish_all(self, sessions: Sequence[Session]) -> None:
        """Stop reading from sessions at shutdown, and :meth:`finish` each of them.

        Closing thousands takes seconds, so it is done in batches. The running requests, workers
        and other nodes are served in between, because they would otherwise time out.
        """
        for session in sessions:
            session.input.pause_reading()
            session.status.end(None)
        for number, session in enumerate(sessions, start=1):
            self.end_if_drained(session)
            if number % CLOSED_AT_ONCE == 0:
                await deferLater(self.clock, 0.0)

    def database_gone(self, database: StoredDatabase, replaced: bool) -> None:
        """Handle a dropped or replaced database. Close each connection that watches one of its
        keys, because a subscription must not end silently.

        A session that had only selected the database stays open after a drop, and its next command
        fails with "no database selected". After a replacement it is closed too, because it must log
        in to the new database.

        :param replaced: whether another database has the name now.
        """
        watching = self.subscriptions.sessions_of(database)
        everyone = watching | database.sessions
        for session in everyone:
            if not self.subscriptions.defer_end(session):
                self.subscriptions.unsubscribe_all(session, database)
            session.identity.drop_token(database)
        for session in database.sessions:
            session.identity.forget_database()
            self.assign_cpu_account(session)
            for listener in self.left_listeners:
                listener(session, database)
        database.sessions.clear()
        for session in self.own:
            if session.identity.database is database:
                session.identity.forget_database()
        close_reason = REPLACED if replaced else DROPPED
        for session in everyone if replaced else watching:
            session.status.end(close_reason)
            # Close it later, so that the response to the command that dropped the database is sent
            # first.
            self.enqueue(session)

    def end_watches(self, database: StoredDatabase) -> None:
        """Close the watchers that cannot continue after a full sync has replaced the contents of a
        database.

        Connections that watch a pattern are closed, because the node does not know which matching
        keys have changed. All watchers that use the JSON dialect are closed too; their clients
        reconnect and resume their watches. So are the visitors who await a right.
        """
        awaited = self.subscriptions.rights.awaited
        ended = {session: None for session in database.sessions if session in awaited}
        for key, encodings in database.watchers.items():
            for encoding, sessions in encodings.items():
                if isinstance(encoding, ReadScope) or key.endswith(b"*"):
                    ended.update(sessions)
        for session in ended:
            self.subscriptions.unsubscribe_all(session, database)
            if session.speaks_json or session.output.paused:
                # Drop the connection without flushing it: queued output could wrongly tell the
                # client that it is up to date.
                session.abort("full sync")
                continue
            session.status.end(FULL_SYNC)
            self.enqueue(session)

    def revoke(self, session: Session, close_reason: bytes = SIGNED_OUT) -> None:
        """Close a session that may no longer be connected, and drop its queued commands."""
        session.input.clear()
        self.subscriptions.release(session)
        session.status.revoke()
        if session.output.paused:
            # The client does not read, so the session could stay open forever.
            session.connection.abort("signed out")
            return
        session.input.pause_reading()
        self.deselect(session)
        session.status.end(close_reason)
        # Close it later, because the revoking command may not have finished yet.
        self.enqueue(session)

    def end_if_drained(self, session: Session) -> None:
        """Close a session that is ending, if all its responses have been sent. Otherwise this
        method is called again after each remaining response."""
        if not (session.status.closed or session.input.is_pending or session.output.parked):
            self.commit()
            if session.output.held or session.output.ready:
                # Do not close it inside the callback: finishing an HTTP response runs the
                # connection's next request.
                drained = self.delivery.drained(session)
                drained.addCallback(lambda _: self.enqueue(session))
            else:
                session.connection.end()

    def disconnect(self, session: Session) -> None:
        """Clean up a disconnected session: its subscriptions, selected database and output."""
        if session.status.closed:
            return
        session.status.close()
        if session in self.own:
            del self.own[session]
        else:
            self.counters.connections -= 1
        session.input.clear()
        if session.watches.count > AT_ONCE and session not in self.subscriptions.suspended:
            # Remove this many subscriptions in background steps, so as not to block the reactor.
            # Events for the closed session are dropped meanwhile.
            for database in tuple(session.watches.watching):
                self.work(self.subscriptions.unsubscribe_in_steps(session, database))
        else:
            self.subscriptions.release(session)
        self.commit()
        self.deselect(session)
        for database in tuple(session.identity.tokens):
            session.identity.drop_token(database)
        self.commit()
        for listener in self.closed_listeners:
            listener(session)
        # Detach the transport first, because ``forget`` fires Deferreds whose callbacks may still
        # use this session.
        session.detach()
        self.delivery.forget(session)

    def select(self, session: Session, database: StoredDatabase, principal: Principal) -> None:
        """Select a database for the commands of a session."""
        if session.identity.database is not database:
            self.deselect(session)
            session.identity.select(database)
            database.sessions[session] = None
            self._count(database)
        session.identity.authenticate(principal)
        self.assign_cpu_account(session)

    def deselect(self, session: Session) -> None:
        """Leave the selected database, if there is one."""
        database = session.identity.database
        session.identity.forget_database()
        if database is None or session not in database.sessions:
            return
        self.assign_cpu_account(session)
        for listener in self.left_listeners:
            listener(session, database)
        del database.sessions[session]
        if database not in session.watches.watching:
            session.identity.drop_token(database)
        self._count(database)

    def _count(self, database: StoredDatabase) -> None:
        """Update the key ``$connections``, the number of sessions that have selected the database.
        If the key has many watchers, its events are coalesced: otherwise n clients that connect at
        once would cause n² events."""
        version = version_of(database.find(CONNECTIONS_KEY)) + 1
        entry = local_entry(database, CONNECTIONS_KEY, b"%d" % len(database.sessions), version)
        database.store(entry)
        if database not in self._counts:
            if sum(map(len, database.watchers.get(CONNECTIONS_KEY, {}).values())) <= MANY_WATCHERS:
                self.notify(database, entry)
                return
            self.clock.callLater(
                COUNT_SECONDS, lambda: self.notify(database, self._counts.pop(database))
            )
        self._counts[database] = entry
