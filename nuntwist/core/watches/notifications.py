"""Encodes and sends notifications of the JSON dialect, also those about lost and gained rights."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from msgspec import json
from twisted.logger import Logger

from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.protocol.calls.requests import Published
from nuntwist.core.protocol.calls.results import Notice, RightsChanged, WatchForbidden, WatchGranted
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.flow_control import QUEUE_SECONDS
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions, abandon_index, watchers_of
from nuntwist.core.sessions.topics import LiveTopic
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.core.watches.resume import position_of
from nuntwist.errors import CommandError
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.database import StoredDatabase
from nuntwist.model.json_values import encode_key

MIN_CHARGE: Final = 2e-6
"""If refreshing a live query costs each watcher fewer seconds than this, their CPU accounts are not
charged, because the accounting would cost as much as the refresh."""
TURN_MESSAGES: Final = 50_000
"""The maximum number of deliveries of published messages to visitors in one reactor iteration on a
secondary. Beyond it, messages that visitors publish are not delivered to visitors. A secondary must
drop them because, unlike the primary, it cannot make the senders wait."""
FEW_DELIVERIES: Final = 50
"""A message with at most this many deliveries to visitors is sent even beyond ``TURN_MESSAGES``,
so that a flood in one room does not silence all small rooms."""
MESSAGE_BYTES: Final = 1_024
"""For ``TURN_MESSAGES``, a large message counts as one extra delivery per this many bytes."""
_logger = Logger()
_Group = tuple[ReadScope, dict[Session, None]]


@dataclass(eq=False)
class Notifications:
    """Encodes and queues notifications, for both ``ChangeSender`` and ``CatchUp``."""

    _journal: Journal
    _node_state: NodeState
    _scheduler: Scheduler
    _delivery: Delivery
    _subscriptions: Subscriptions
    _counters: Counters
    _messages_in_turn: int = 0
    _has_logged_drop: bool = False
    _has_logged_slow_reader: bool = False

    def changes(
        self,
        scope: ReadScope,
        entries: Iterable[bytes],
        windows: Collection[bytes],
        has_position: bool = True,
    ) -> bytes:
        """Build a ``changes`` notification from the encoded changes of keys and of live queries.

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

    def refresh(self, topic: LiveTopic) -> None:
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

    def publish(
        self, database: StoredDatabase, key: bytes, encoded: bytes, after: int | None = None
    ) -> None:
        """Send a published message to the watchers of its key, but not to its sender. Watchers that
        read slowly do not get the message, and neither do visitors once the limit ``TURN_MESSAGES``
        is reached.

        :param after: the log index that must be visible before the message is sent; None if the
            message is itself the last entry of the log.
        """
        self.review()
        message = json.decode(encoded, type=Published)
        name = message.session.encode()
        text = b'"key":%b,"value":%b,"from":%b'
        sender = json.encode(message.user or message.session)
        fields = text % (encode_key(key), message.value, sender)
        groups = [
            (scope, sessions)
            for watchers in watchers_of(database, key)
            for scope, sessions in watchers.items()
            if isinstance(scope, ReadScope)
            and scope.shows(key, watchers is database.watchers.get(key))
        ]
        # ``message.user`` is set only if a visitor published the message. Secondaries limit the
        # deliveries of such messages.
        if message.user and not self._node_state.is_primary:
            groups = self._within_allowance(groups, len(fields))
        scopes: dict[ReadScope, dict[Session, None]] = {}
        for scope, sessions in groups:
            scopes.setdefault(scope, {}).update(sessions)
        for scope, sessions in scopes.items():
            others = [c for c in sessions if not name or c.identity.name != name]
            if suspended := self._subscriptions.suspended:
                others = [session for session in others if session not in suspended]
            if unchecked := self._subscriptions.rights.unchecked:
                others = [c for c in others if c not in unchecked or _may_read(c, key)]
            is_visitor = isinstance(scope.policy, VisitorPolicy)
            ready = [
                c for c in others if not (c.output.must_skip_states and self._drops(c, is_visitor))
            ]
            if len(ready) < len(others):
                self._drop_for_slow_readers(len(others) - len(ready))
            notification = scope.notify(b"message", b"", fields)
            if after is None:
                self.write(ready, notification)
            else:
                self._delivery.add_message(ready, notification, after)
                self._scheduler.open_turn()

    def _drops(self, session: Session, is_visitor: bool) -> bool:
        """Whether a lagging session loses a message. Messages cannot be merged, so a congested
        visitor still gets a burst, and any other client gets all until its transport is full."""
        if session.output.is_full:
            return True
        flow = session.output.flow
        return flow is not None and is_visitor and self.reads_pongs(session) and flow.drop_message()

    def reads_pongs(self, session: Session) -> bool:
        """Whether a missing pong says anything about the line. It does not if the node has stopped
        reading the connection for a while, as behind a long call."""
        return not session.input.is_unread_since(self._scheduler.seconds() - QUEUE_SECONDS)

    def _within_allowance(self, groups: list[_Group], size: int) -> list[_Group]:
        """Count a message's deliveries against the limit per reactor iteration (``TURN_MESSAGES``),
        and return the groups of watchers that still receive the message."""
        visitors = sum(
            len(sessions) for scope, sessions in groups if isinstance(scope.policy, VisitorPolicy)
        )
        deliveries = visitors * (1 + size // MESSAGE_BYTES)
        if deliveries <= FEW_DELIVERIES or self._messages_in_turn < TURN_MESSAGES:
            self._messages_in_turn += deliveries
            return groups
        self._drop_messages(visitors)
        return [group for group in groups if not isinstance(group[0].policy, VisitorPolicy)]

    def _drop_for_slow_readers(self, count: int) -> None:
        self._counters.messages_dropped += count
        if not self._has_logged_slow_reader:
            self._has_logged_slow_reader = True
            _logger.info(
                "dropped published messages for a client that reads too slowly; if that happens"
                " often, publish fewer or smaller ones. The metric messages_dropped counts further"
                " ones"
            )

    def _drop_messages(self, count: int) -> None:
        self._counters.messages_dropped += count
        if not self._has_logged_drop:
            self._has_logged_drop = True
            _logger.warn(
                "dropped published messages, because they arrive faster than this node can send"
                " them to its visitors; lower their rate in the rules, or {advice}. The metric"
                " messages_dropped counts further ones",
                advice=self._scheduler.overload_advice,
            )

    def end_turn(self) -> None:
        """Finish a reactor iteration: reset the count of delivered messages, and do more of the
        checks of rights and removals of watches that were postponed."""
        self._messages_in_turn = 0
        self.review()
        self._subscriptions.end_turn()

    # -- rights that depend on keys ----------------------------------------------------------

    def review(self, session: Session | None = None) -> None:
        """Notify the visitors who have lost or gained the right to a watch, because a rule depends
        on another key, such as a membership, and that key has changed. This must run before changes
        are sent, and never inside a transaction.

        One reactor iteration checks a limited number of rights. The other sessions stay unchecked,
        and must be sent no changes.

        :param session: a session that is checked even beyond that limit.
        """
        subscriptions = self._subscriptions
        while subscriptions.unreadable_indexes:
            sorted_index, _ = subscriptions.unreadable_indexes.popitem()
            for watcher in abandon_index(sorted_index):
                self._end_watches(watcher)
        rights = subscriptions.rights
        rights.find_unchecked()
        if session is not None and session in rights.unchecked:
            self._review_rights(session)
        while rights.unchecked and subscriptions.may_review:
            self._review_rights(next(iter(rights.unchecked)))

    def _review_rights(self, session: Session) -> None:
        review = self._subscriptions.review_rights(session)
        if review.must_end_all:
            self._end_watches(session)
            return
        for name, refusal in review.lost.items():
            self._send_notice(session, WatchForbidden(name, refusal))
        if review.has_gained:
            self._send_notice(session, WatchGranted())

    def _send_notice(self, session: Session, notice: Notice) -> None:
        self.write((session,), session.encoding.notice(notice))

    def _end_watches(self, session: Session) -> None:
        """End all watches of a session, and notify it that its rights have changed. The client then
        subscribes again, and so learns which pattern is refused."""
        if self._subscriptions.defer_end(session, self._journal.index):
            self._scheduler.open_turn()
            return
        self._send_notice(session, RightsChanged(self._subscriptions.end_all(session)))


def _may_read(session: Session, key: bytes) -> bool:
    """Whether a session may read a key now. This is cheaper than checking all its rights."""
    try:
        return session.identity.policy.allows(Action.READ, key)
    except CommandError:
        return False
