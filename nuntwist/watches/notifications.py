"""Encodes and sends notifications of the JSON dialect, and ends watches that are now forbidden."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from msgspec import json

from nuntwist.base.log_entry import KEY, VALUE, LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.commit.journal import Journal
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.database import Database
from nuntwist.database.json_values import encode_key
from nuntwist.protocol.calls.requests import Published
from nuntwist.protocol.calls.results import RightsChanged
from nuntwist.sessions.delivery import Delivery
from nuntwist.sessions.session import Session
from nuntwist.sessions.subscriptions import Subscriptions, watchers_of
from nuntwist.sessions.topics import WindowTopic
from nuntwist.sessions.watch_set import ReadScope
from nuntwist.watches.resume import position_of

BEHIND: Final = 64 << 10
"""The bytes of unsent output above which a session counts as a slow reader."""
MIN_CHARGE: Final = 2e-6
"""If refreshing a live query costs each watcher fewer seconds than this, their CPU accounts are not
charged, because the accounting would cost as much as the refresh."""


@dataclass(eq=False)
class Notifications:
    """Encodes and queues notifications, for both ``ChangeSender`` and ``CatchUp``."""

    _journal: Journal
    _scheduler: Scheduler
    _delivery: Delivery
    _subscriptions: Subscriptions
    _counters: Counters

    def changes(
        self,
        scope: ReadScope,
        entries: Iterable[bytes],
        windows: Collection[bytes],
        has_position: bool = True,
    ) -> bytes:
        """Make a ``changes`` notification from the encoded changes of keys and of live queries.

        :param has_position: whether to include the current log position, which promises the
            receivers that they have all changes up to it.
        """
        position = position_of(self._journal, scope, self._journal.index) if has_position else b""
        fields = b'"changes":[%b]' % b",".join(entries)
        if windows:
            fields += b',"windows":[%b]' % b",".join(windows)
        return scope.notify(b"changes", position, fields)

    def write(self, sessions: Collection[Session], text: bytes) -> None:
        """Queue a message for sessions. It is sent once all log entries so far are visible."""
        self._delivery.add_event(sessions, text, self._journal.index)
        self._scheduler.open_turn()

    def refresh(self, topic: WindowTopic) -> None:
        """Update the result of a live query, and charge its watchers equally for the CPU time."""
        scheduler = self._scheduler
        sessions = topic.sessions
        began = scheduler.seconds()
        self._subscriptions.refresh(topic)
        spent = scheduler.seconds() - began
        if spent < MIN_CHARGE * len(sessions):
            scheduler.charge(None, spent)
            return
        for session in sessions:
            scheduler.charge(session.identity.account, spent / len(sessions))

    def publish(self, database: Database, entry: LogEntry) -> None:
        """Send a published message to the watchers of its key, but not to its sender. It is dropped
        for those that read slowly."""
        self.review()
        message = json.decode(entry[VALUE] or b"", type=Published)
        key = entry[KEY]
        name = message.session.encode()
        text = b'"key":%b,"value":%b,"from":%b'
        sender = json.encode(message.user or message.session)
        fields = text % (encode_key(key), message.value, sender)
        scopes: dict[ReadScope, dict[Session, None]] = {}
        for watchers in watchers_of(database, key):
            is_named = watchers is database.watchers.get(key)
            for scope, sessions in watchers.items():
                if isinstance(scope, ReadScope) and scope.shows(key, is_named):
                    scopes.setdefault(scope, {}).update(sessions)
        for scope, sessions in scopes.items():
            others = [c for c in sessions if not name or c.identity.name != name]
            ready = [c for c in others if not c.output.paused and c.output.unsent <= BEHIND]
            self._counters.messages_dropped += len(others) - len(ready)
            self.write(ready, scope.notify(b"message", b"", fields))

    # -- rights that depend on keys ----------------------------------------------------------

    def review(self) -> None:
        """End the watches whose rule condition no longer holds, because a key that it has looked up
        was written. This must run before changes are sent, and never inside a transaction."""
        suspect_guards = self._subscriptions.suspect_guards
        while suspect_guards:
            guard, _ = suspect_guards.popitem()
            for session in guard.affected():
                self.end_watches(session)

    def end_watches(self, session: Session) -> None:
        """End all watches of a session, and notify it that its rights have changed. The client then
        subscribes again, and so learns which pattern is refused."""
        notice = RightsChanged(self._subscriptions.end_all(session))
        self.write((session,), session.encoding.notice(notice))
