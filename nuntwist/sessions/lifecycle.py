"""Connects, ends and disconnects sessions, and selects their databases.

    connected ──▶ open ──finish──▶ ending ──all is answered──▶ closed ──▶ disconnected
                   │ ▲
       its buffer  │ │ is empty
       is full     ▼ │
                  paused

- ``finish``: the client sends nothing more; all its commands are run and answered first.
- ``revoke``: the client has lost the right to be connected. Waiting commands are dropped, then it
  finishes. A paused session is closed at once, because it could stay open forever.
- ``disconnect``: the connection has ended, which can happen at any moment.

The number of sessions that have a database selected, ``$connections``, exists on this node only: it
is neither logged nor replicated. Its version rises by one with each change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from nuntwist.counters import Counters
from nuntwist.database.database import CONNECTIONS_KEY, Database, local_entry
from nuntwist.database.versions import version_of
from nuntwist.sessions import subscriptions
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import (
    DROPPED,
    FULL_SYNC,
    REPLACED,
    SIGNED_OUT,
    Audience,
    Client,
    WatchCounter,
)
from nuntwist.values import Op

Notify = Callable[[Database, Op], None]


class Connections:
    """Connects and disconnects the sessions of a node.

    :param enqueue: lets the backlog of a session be run in a later turn.
    :param commit: ends the current batch.
    :param work: runs a generator, one step a turn.
    :param notify_count: notifies the watchers of ``$connections``.
    :ivar on_left: called with a session of the JSON dialect that has disconnected.
    """

    def __init__(
        self,
        counters: Counters,
        subscription_memory: WatchCounter,
        delivery: Delivery,
        enqueue: Callable[[Client], None],
        commit: Callable[[], None],
        work: Callable[[Iterator[None]], object],
        notify_count: Notify,
    ) -> None:
        self._counters = counters
        self._subscription_memory = subscription_memory
        self._delivery = delivery
        self._enqueue = enqueue
        self._commit = commit
        self._work = work
        self._notify_count = notify_count
        self.on_left: Callable[[Client], None] = lambda client: None

    def connect(self, client: Client) -> None:
        """A client has connected."""
        self._counters.connections += 1
        client.subscription_memory = self._subscription_memory

    def set_paused(self, client: Client, paused: bool) -> None:
        """The transport's buffer is full, or empty again."""
        delivery = self._delivery
        client.paused = paused
        delivery.note_state(client)
        if paused and client.revoked:
            client.connection.abort("signed out")
            return
        if not paused and not client.closed:
            delivery.note_drained(client)
            self._enqueue(client)

    def finish(self, client: Client, close_reason: bytes | None = None) -> None:
        """End a session when all its commands are answered.

        :param close_reason: why, if the node ends it and does not stop.
        """
        client.ending, client.close_reason = True, client.close_reason or close_reason
        self.end_if_answered(client)

    def database_gone(self, database: Database, replaced: bool) -> None:
        """A database was dropped or replaced. Close each connection that watches a key of it,
        because a subscription must not end without notice.

        If it was dropped, a session that had only selected it stays open; its next command is
        answered that no database is selected. If it was replaced, that session is closed as well:
        it has to select the new database, with its token.

        :param replaced: whether another database has the name now.
        """
        members, watching = detach_all(database)
        ended = dict.fromkeys([*watching, *members] if replaced else watching)
        close_reason = REPLACED if replaced else DROPPED
        for client in ended:
            client.ending, client.close_reason = True, client.close_reason or close_reason
            # In a later turn, because the session whose command this is has to be answered first.
            self._enqueue(client)

    def end_watches(self, database: Database) -> None:
        """The content of a database was exchanged. Close each connection that watches a pattern, as
        what has changed for it is not known; one of the JSON dialect goes on from its position."""
        ended: dict[Client, None] = {}
        for key, encodings in database.watchers.items():
            for encoding, clients in encodings.items():
                if isinstance(encoding, Audience) or key.endswith(b"*"):
                    ended.update(clients)
        for client in ended:
            subscriptions.unsubscribe_all(client, database)
            if client.page is not None or client.paused:
                # Nothing may follow, such as the position of an unfinished watch.
                client.revoked = True
                client.connection.abort("full sync")
                continue
            client.ending, client.close_reason = True, client.close_reason or FULL_SYNC
            self._enqueue(client)

    def revoke(self, client: Client) -> None:
        """End a session that has lost the right to be connected. Its waiting commands are
        dropped."""
        client.backlog.clear()
        for database in tuple(client.watching):
            subscriptions.unsubscribe_all(client, database)
        client.revoked = True
        if client.paused:
            # The client does not read, so the session could stay open forever.
            client.connection.abort("signed out")
            return
        client.connection.pause_reading()
        self.leave(client)
        client.ending, client.close_reason = True, client.close_reason or SIGNED_OUT
        # In a later turn, because the command that revokes the session may have more to change.
        self._enqueue(client)

    def leave(self, client: Client) -> None:
        """Deselect the databases that a session may no longer use."""
        if client.revoked:
            drop_all_tokens(client)
            deselect(client, self._notify_count)
        for database in [one for one, signed in client.tokens.items() if signed.over]:
            drop_token(client, database)
            if client.database is database:
                deselect(client, self._notify_count)

    def end_if_answered(self, client: Client) -> None:
        """End a session if nothing of it waits; called again whenever something was answered."""
        if not client.closed and not client.backlog and not client.waiting:
            self._commit()
            if client.held or client.ready:
                # In a later turn, because the end of an HTTP answer runs the next request.
                drained = self._delivery.drained(client)
                drained.addCallback(lambda _: self._enqueue(client))
            else:
                client.connection.end()

    def disconnect(self, client: Client) -> None:
        """The connection has ended: remove its subscriptions and its selected database."""
        if client.closed:
            return
        client.closed = True
        self._counters.connections -= 1
        client.backlog.clear()
        many = client.watch_count > subscriptions.AT_ONCE
        for database in tuple(client.watching):
            if many:
                # Events for it are dropped meanwhile.
                self._work(subscriptions.unsubscribe_in_steps(client, database))
            else:
                subscriptions.unsubscribe_all(client, database)
        self._commit()
        deselect(client, self._notify_count)
        drop_all_tokens(client)
        self._commit()
        if client.page is not None:
            self.on_left(client)
        # Before ``forget``, which fires the Deferreds that wait for its end.
        client.detach()
        self._delivery.forget(client)


def select(client: Client, database: Database, user: bytes | None, notify: Notify) -> None:
    """Select a database for the commands of a session."""
    client.user = user
    if client.database is database:
        return
    deselect(client, notify)
    client.user = user
    client.database = database
    database.selected[client] = None
    _count(database, notify)


def deselect(client: Client, notify: Notify) -> None:
    """Leave the selected database, if there is one."""
    database, client.database, client.user = client.database, None, None
    if database is None or client not in database.selected:
        return
    database.drop_arbiter(client)
    del database.selected[client]
    if database not in client.watching:
        drop_token(client, database)
    _count(database, notify)


def drop_token(client: Client, database: Database) -> None:
    """End the access that a session has to a database by a signed token, if any."""
    signed = client.tokens.pop(database, None)
    if signed is not None:
        signed.stop()


def drop_all_tokens(client: Client) -> None:
    """End the access that a session has to any database by a signed token."""
    for database in tuple(client.tokens):
        drop_token(client, database)


def detach_all(database: Database) -> tuple[list[Client], list[Client]]:
    """Remove a dropped database from all sessions that had selected or watched it.

    :return: the sessions that had selected it, and those that watched a key of it.
    """
    watching: dict[Client, None] = {}
    for clients in [c for e in database.watchers.values() for c in e.values()]:
        watching.update(clients)
        for watcher in tuple(clients):
            subscriptions.unsubscribe_all(watcher, database)
            drop_token(watcher, database)
    members = list(database.selected)
    for member in members:
        member.database = member.user = None
        drop_token(member, database)
    database.selected.clear()
    for arbiter in tuple(database.arbiters):
        database.drop_arbiter(arbiter)
    return members, list(watching)


def _count(database: Database, notify: Notify) -> None:
    version = version_of(database.find(CONNECTIONS_KEY)) + 1
    entry = local_entry(database, CONNECTIONS_KEY, b"%d" % len(database.selected), version)
    database.store(entry)
    notify(database, entry)
