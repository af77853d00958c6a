"""Sends sessions of the JSON dialect what has changed; under load, in fewer and larger messages.

A write is only recorded (:mod:`nuntwist.sessions.topics`). At the end of the turn, each topic with
news begins a *pass* over its sessions. A session gets one message with the latest values for all
its watches and with the present position, so a transaction is whole at each position. Sessions that
lack the same changes share one message.

A pass over many sessions runs in slices, after the passes that have just begun. Then the topic
*rests* for at least twice as long as the pass took, and the changes of that time are merged into
the next pass. So a large scope takes a bounded share of the node, and delays no small one. A
writer that watches is served alone before its answer.

Work for few sessions, such as refreshing a window of their own, is charged to them. A pass does
only a bounded amount of it; beyond that, and if a session reads slowly, the session falls behind
and is served in its own queue (:mod:`nuntwist.watches.catch_up`).
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import KEY, VALUE, LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.commit.journal import Journal
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.json_values import encode_entry
from nuntwist.protocol.calls.requests import Transaction, Write
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import Session
from nuntwist.sessions.subscriptions import Subscriptions
from nuntwist.sessions.topics import KeyTopic, Source, Topic, WindowGroup, WindowTopic
from nuntwist.watches.catch_up import CatchUp
from nuntwist.watches.notifications import BEHIND, Notifications

SLICE: Final = 256
"""Sessions or windows that a pass visits before other passes get their turn."""
LONGEST_VISIT: Final = 0.0002
"""Seconds that one of them can take, also over TLS."""
REST: Final = 2.0
BUSY_REST: Final = 5.0
"""How long a source rests after a pass, as a multiple of the time of that pass; and how long while
many requests wait."""
LONGEST_BUSY_REST: Final = 1.2
"""Seconds beyond which waiting requests do not lengthen a rest."""
SHORTEST_REST: Final = 0.002
"""Seconds below which a rest is not worth a timer."""
HELD_COST: Final = 4.0
"""What a message costs in all, as a multiple of its time in the pass, if it is sent only later
because it waits for the log."""
LONGEST_LIVE: Final = 256 << 10
"""Bytes of changed keys and values in one message of a pass."""
FEW_WINDOWS: Final = 16
FEW_TOPICS: Final = 256
"""The windows, and the keys and patterns, of one session that a pass looks at."""
LARGE_TOPIC: Final = 64
"""Sessions above which the work for a topic counts as shared."""
SHARED_MESSAGES: Final = 4
"""Different messages in one slice of a large scope that count as shared."""
PRIVATE_FRACTION: Final = 0.25
PRIVATE_BURST: Final = 0.01
"""The share of the node, and the seconds at once, that passes spend on work that is not shared."""


class _Message(NamedTuple):
    """A message with the sessions that get it.

    :ivar text: empty if they lack nothing.
    :ivar sequence: the number of the last change when it was made.
    """

    text: bytes
    sequence: int
    sessions: list[Session]


_Missing: TypeAlias = tuple[tuple[Topic, int], ...]
"""The topics that have changed for a session, each with the sequence number that it knows."""
_Messages: TypeAlias = dict[_Missing, _Message | None]
"""The messages of one slice; None for one that is too long."""


@dataclass(slots=True)
class _Pass:
    """A pass that has begun.

    :ivar followers: the sessions of a topic, or the topics of a group.
    :ivar sequence: the number of the last change when it began.
    :ivar done: how many followers it has visited.
    :ivar cost: its seconds so far.
    """

    source: Source
    followers: list[Any]
    sequence: int
    done: int = 0
    cost: float = 0.0


def _written_keys(arguments: Sequence[object]) -> Iterator[bytes]:
    for argument in arguments:
        for write in argument.writes if isinstance(argument, Transaction) else [argument]:
            if isinstance(write, Write) and write.kind != "check":
                yield write.key


class ChangeSender:
    """Sends changes to the sessions of a node."""

    def __init__(
        self,
        journal: Journal,
        scheduler: Scheduler,
        delivery: Delivery,
        subscriptions: Subscriptions,
        limits: Limits,
        counters: Counters,
    ) -> None:
        self._journal, self._scheduler, self._delivery = journal, scheduler, delivery
        self._subscriptions, self._tracker = subscriptions, subscriptions.tracker
        self._most_sends = limits.sends
        self.notifications = Notifications(journal, scheduler, delivery, subscriptions, counters)
        self.catch_up = CatchUp(self.notifications, scheduler, delivery, subscriptions, counters)
        self._long_passes: deque[_Pass] = deque()
        # A leaky bucket for work that is not shared: the time at which it is empty again.
        self._private_until = -math.inf

    # -- one session -------------------------------------------------------------------------

    def update(self, session: Session) -> None:
        """Send a session what it lacks now, or let it be behind with its changed keys collected."""
        self.notifications.review()
        if session.known == self._tracker.sequence:
            return
        message = None
        if not (session in self.catch_up.sessions or session.paused or session.unsent > BEHIND):
            message = self._message_for(session, {}, self._is_own_turn(session))
        if message is None:
            self.catch_up.collect(session)
            return
        session.known = message.sequence
        if message.text:
            self.notifications.write((session,), message.text)

    def before_answer(
        self, session: Session, arguments: Sequence[object], has_written: bool
    ) -> bool:
        """Send a watcher the changes of the call that is about to be answered.

        :param arguments: of that call.
        :return: whether the answer has to wait in ``Session.parked`` for these changes.
        """
        self.update(session)
        if not has_written or session not in self.catch_up.sessions:
            return False
        written = _written_keys(arguments)
        return self.catch_up.must_wait(session, written, self._is_own_turn(session))

    def _is_own_turn(self, session: Session) -> bool:
        return session.account is None or session.account is self._scheduler.running

    # -- passes ------------------------------------------------------------------------------

    def run_passes(self) -> bool:
        """Go on with the passes for one turn; the batch must be empty.

        :return: whether some are left for the next turn.
        """
        due, long_passes, scheduler = self._tracker.due, self._long_passes, self._scheduler
        if due or long_passes:
            is_owed = bool(long_passes)
            deadline, room = scheduler.seconds() + scheduler.turn_seconds, self._most_sends
            while due and room > 0 and scheduler.seconds() <= deadline:
                room -= self._advance(self._begin(due.popleft()))
            # The long passes always get a slice, so that new ones cannot starve them.
            while long_passes and (is_owed or (room > 0 and scheduler.seconds() <= deadline)):
                room -= self._advance(long_passes.popleft())
                is_owed = False
        # Windows and collected keys have grown, and here no session is being worked on.
        self._subscriptions.make_room()
        return bool(due or long_passes)

    def _begin(self, source: Source) -> _Pass:
        followers: list[Any]
        if isinstance(source, WindowGroup):
            followers = list(source.topics)
        else:
            assert isinstance(source, Topic)
            followers = list(source.sessions)
        if isinstance(source, WindowTopic) and len(followers) > LARGE_TOPIC:
            if source.match():
                self.notifications.refresh(source)
            # The refresh has found no difference since the last pass, so nobody lacks anything.
            if source.last <= source.floor:
                followers.clear()
        source.has_news = False
        return _Pass(source, followers, self._tracker.sequence)

    def _advance(self, one: _Pass) -> int:
        """Run one slice of a pass; return how many sessions it has visited (0 for a group)."""
        source, scheduler, before = one.source, self._scheduler, one.done
        began, weight = scheduler.seconds(), 1.0
        followers = one.followers[before : before + min(SLICE, self._most_sends)]
        if isinstance(source, Topic):
            one.done += self._serve(source, followers, one.sequence, began)
            weight = HELD_COST if self._journal.visible < self._journal.index else 1.0
        else:
            one.done += len(followers)
            for topic in followers:
                if topic.sessions:
                    topic.match()
        # A longer time is a pause of the whole process, which must not lengthen the rest.
        longest = scheduler.turn_seconds + LONGEST_VISIT * len(followers)
        one.cost += min(scheduler.seconds() - began, longest) * weight
        if one.done < len(one.followers):
            self._long_passes.append(one)
        else:
            source.passed(one.sequence)
            if one.cost * REST < SHORTEST_REST:
                self._tracker.rested(source)
            else:
                rest = one.cost * REST
                if scheduler.is_busy:
                    rest = max(rest, min(one.cost * BUSY_REST, LONGEST_BUSY_REST))
                scheduler.call_later(rest, self._end_rest, source)
        return one.done - before if isinstance(source, Topic) else 0

    def _end_rest(self, source: Source) -> None:
        self._tracker.rested(source)
        self._scheduler.open_turn()

    def _serve(self, topic: Topic, sessions: list[Session], sequence: int, began: float) -> int:
        """Bring those of some sessions of a topic up to date that lack changes before ``sequence``.

        :param began: when this slice began.
        :return: how many of them there was time for.
        """
        scheduler, watching, behind = self._scheduler, topic.sessions, self.catch_up.sessions
        is_large, visited = len(watching) > LARGE_TOPIC, len(sessions)
        messages: _Messages = {}
        # Sessions with equal watches that know the same get the same message, without a look at
        # their topics. If no other source has news, their other watches make no difference.
        is_only_source, alike = self._tracker.scheduled == 1, dict[object, _Message]()
        floor = topic.floor
        for session in sessions:
            known = session.known
            if known >= sequence or session not in watching:
                continue
            message = None
            signature: object = None
            if not (session.paused or session.unsent > BEHIND or session in behind):
                if is_only_source:
                    signature = known if known > floor else floor
                elif session.watch_count <= FEW_WINDOWS:
                    signature = known, *chain(*session.watching.values())
                if (message := alike.get(signature)) is not None:
                    message.sessions.append(session)
                    continue
                is_shared = is_large and len(messages) < SHARED_MESSAGES
                message = self._message_for(session, messages, False, is_shared)
            if message is None:
                self.catch_up.fall_behind(session, topic if isinstance(topic, KeyTopic) else None)
            else:
                message.sessions.append(session)
                if signature is not None:
                    alike[signature] = message
                # The first session may have refreshed the window.
                floor = topic.floor
            if scheduler.seconds() > began + scheduler.turn_seconds:
                visited = sessions.index(session) + 1
                break
        for message in filter(None, messages.values()):
            self._send(message)
        return visited

    def _send(self, message: _Message) -> None:
        journal, delivery = self._journal, self._delivery
        text, sequence, sessions = message
        for session in sessions:
            session.known = sequence
        if text and journal.visible == journal.index:
            sessions = delivery.send_event(sessions, text)
        if text and sessions:
            delivery.add_event(sessions, text, journal.index)
            delivery.send_batch(journal.visible, journal.index)

    # -- messages ----------------------------------------------------------------------------

    def _message_for(
        self, session: Session, messages: _Messages, is_own_turn: bool, is_shared: bool = False
    ) -> _Message | None:
        """Find or make the message that brings a session up to date; None if it is too costly now.

        :param messages: those that were made for the present state; a new one is added.
        :param is_own_turn: whether the running task is the session's, which pays for all work.
        :param is_shared: whether a new message is likely to serve many sessions.
        """
        tracker, scheduler, known = self._tracker, self._scheduler, session.known
        looked_at = min(session.watch_count, len(tracker.key_topics))
        if len(session.windows) > FEW_WINDOWS or (looked_at > FEW_TOPICS and not is_own_turn):
            return None
        topics: list[Topic] = [*self._subscriptions.changed_for(session)] if looked_at else []
        for window in session.windows.values():
            if window.match():
                is_free = is_own_turn or len(window.sessions) > LARGE_TOPIC
                if not (is_free or self._may_work_for(session)):
                    return None
                began = scheduler.seconds()
                self.notifications.refresh(window)
                if not is_free:
                    self._spend(scheduler.seconds() - began)
            if window.last > known:
                topics.append(window)
        missing = tuple([(topic, max(known, topic.floor)) for topic in topics])
        if missing in messages:
            return messages[missing]
        if is_own_turn or is_shared or not missing:
            messages[missing] = self._compose(session, missing)
        elif self._may_work_for(session):
            began = scheduler.seconds()
            messages[missing] = self._compose(session, missing)
            self._spend(spent := scheduler.seconds() - began)
            scheduler.charge(session.account, spent)
        return messages.get(missing)

    def _may_work_for(self, session: Session) -> bool:
        scheduler = self._scheduler
        has_time = self._private_until <= scheduler.seconds() + PRIVATE_BURST / PRIVATE_FRACTION
        return has_time and not scheduler.is_heavy(session.account)

    def _spend(self, seconds: float) -> None:
        now = self._scheduler.seconds()
        self._private_until = max(self._private_until, now) + seconds / PRIVATE_FRACTION

    def _compose(self, session: Session, missing: _Missing) -> _Message | None:
        changed: dict[bytes, LogEntry] = {}
        windows: list[bytes] = []
        size = 0
        for topic, known in missing:
            log_entries: list[LogEntry] = []
            if isinstance(topic, WindowTopic):
                text, keys = topic.window.difference(known)
                found: Iterator[LogEntry] = topic.window.entries(reversed(keys))
                if text:
                    windows.append(text)
                    size += len(text)
            else:
                assert isinstance(topic, KeyTopic)
                found = topic.since(known)
            for entry in found:
                size += len(entry[KEY]) + len(entry[VALUE] or b"")
                if size > LONGEST_LIVE:
                    return None
                log_entries.append(entry)
            for entry in reversed(log_entries):
                changed[entry[KEY]] = entry
        text = b""
        if changed or windows:
            entries = map(encode_entry, changed.values())
            text = self.notifications.changes(session.read_scope, entries, windows)
        return _Message(text, self._tracker.sequence, [])
