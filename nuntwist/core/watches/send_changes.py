"""Sends changes to watchers of the JSON dialect. Under load, it merges them into fewer messages.

A write is only recorded (:mod:`nuntwist.core.sessions.topics`). At the end of the reactor
iteration, each changed *topic* (a watched key, pattern or live query) begins a *pass* over its
sessions. A session gets one message with the latest values for all its watches and the current log
position, so it never sees part of a transaction at a position. Sessions that are missing the same
changes share one encoded message.

A pass over many sessions runs in slices, and newly begun passes go first. Afterwards the topic
*rests* while other work needs the time (:mod:`nuntwist.core.scheduling.pauses`), and changes during
the rest are merged into the next pass. So a topic with many watchers delays neither requests nor
small topics. A session that writes a key it watches is sent the change before its response.

Work that benefits only a few sessions, such as refreshing an unshared live query, is charged to
their CPU accounts. Passes do only a bounded amount of such *private* work. Beyond that bound, or if
a session reads slowly, the session falls *behind*, and :mod:`nuntwist.core.watches.catch_up` serves
it.
"""

import math
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.protocol.calls.requests import Transaction, Write
from nuntwist.core.scheduling.pauses import Pauses
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.sessions.topics import (
    LARGE_TOPIC,
    ChangeSource,
    KeyTopic,
    LiveTopic,
    Topic,
    WindowGroup,
    WindowTopic,
)
from nuntwist.core.watches.catch_up import CatchUp
from nuntwist.core.watches.chunk_cache import ChunkCache
from nuntwist.core.watches.large_steps import LargeSteps
from nuntwist.core.watches.notifications import Notifications
from nuntwist.core.watches.query_reruns import Reruns
from nuntwist.model.json_values import encode_entry

SLICE: Final = 256
"""How many sessions or live queries one delivery of changes (a pass) serves before it yields to
other deliveries."""
MAX_VISIT: Final = 0.0002
"""An upper bound on the seconds that serving one session or live query takes, even over TLS."""
REST: Final = 2.0
BUSY_REST: Final = 5.0
"""The longest pause of a watched key, pattern or live query after each delivery, as a
multiple of the time that the delivery took. ``REST`` applies normally, and ``BUSY_REST`` while many
requests are queued."""
MIN_REST: Final = 0.002
"""A pause of fewer seconds is not worth a timer."""
MAX_BUSY_REST: Final = 1.2
"""``BUSY_REST`` does not lengthen a pause beyond this many seconds."""
COUNT_REST: Final = 25.0
MAX_COUNT_REST: Final = 3.0
"""The pause between updates of a live query that counts keys, while many clients wait for their
handshake. It is ``COUNT_REST`` times the duration of the last delivery, and at most
``MAX_COUNT_REST`` seconds. Each new connection changes a count of online users, and sending that
count to all clients would delay the next connections."""
HELD_COST: Final = 4.0
"""The cost of a delivery is multiplied by this factor if its messages must wait for a commit,
because most of that cost then arises later, when they are sent. So a reactor iteration serves fewer
sessions meanwhile, and the others get their message directly after the commit."""
MAX_LIVE: Final = 256 << 10
"""The maximum bytes of keys and values in one live notification, or less for a crowd. Larger
changes are sent in chunks by :mod:`nuntwist.core.watches.catch_up`."""
FEW_WINDOWS: Final = 16
FEW_TOPICS: Final = 256
"""The maximum number of live queries (``FEW_WINDOWS``), and of keys and patterns (``FEW_TOPICS``),
that a shared delivery examines for one session. If the session watches more than this and more than
this have changed on the node, :mod:`nuntwist.core.watches.catch_up` serves the session instead."""
SHARED_MESSAGES: Final = 4
"""When a watch has more than ``LARGE_TOPIC`` watchers, building this many distinct messages per
``SLICE`` sessions counts as shared work, and is not charged to any session."""
SHARED_SECONDS: Final = 0.015
"""Once a step has spent this long on building messages, no further one counts as shared work. Long
messages would otherwise delay other clients, while catch-up shares their encoding too."""
PRIVATE_FRACTION: Final = 0.25
PRIVATE_BURST: Final = 0.01
"""Limits on the work that deliveries do for individual sessions: the long-term fraction of CPU time
(``PRIVATE_FRACTION``), and the burst in seconds (``PRIVATE_BURST``)."""


class _Message(NamedTuple):
    """A message with the sessions that get it.

    :ivar text: the encoded message; empty if the sessions are not missing any change.
    :ivar sequence: the latest sequence number when the message was built.
    :ivar cost: the seconds that it took to build.
    """

    text: bytes
    sequence: int
    sessions: list[Session]
    cost: float


type _Missing = tuple[tuple[Topic, int], ...]
"""The watches of a session that have changed, each with the sequence number up to which the session
already has its changes."""
type _Messages = dict[_Missing, _Message | None]
"""The messages built in one step of a delivery, keyed by the changes that they contain. None stands
for a message that would be too long."""


@dataclass(slots=True)
class _Pass:
    """A delivery in progress: it sends the changes of one watched key, pattern or live query to all
    its watchers.

    :ivar followers: the watching sessions; for a ``WindowGroup``, its live queries.
    :ivar sequence: the number of the last change when it began.
    :ivar done: how many followers it has visited.
    :ivar cost: the CPU time that it has taken so far, in seconds.
    """

    source: ChangeSource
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
        node_state: NodeState,
        scheduler: Scheduler,
        delivery: Delivery,
        subscriptions: Subscriptions,
        limits: Limits,
        counters: Counters,
    ) -> None:
        self._journal = journal
        self._node_state = node_state
        self._scheduler = scheduler
        self._delivery = delivery
        self._subscriptions = subscriptions
        self._tracker = subscriptions.tracker
        self._most_sends = limits.sends
        self.notifications = Notifications(
            journal, node_state, scheduler, delivery, subscriptions, counters
        )
        self._pauses = Pauses(scheduler, journal)
        self.reruns = Reruns(journal, scheduler, subscriptions, self._pauses)
        self.chunks = ChunkCache(limits.chunk_cache, scheduler.clock, counters)
        self.catch_up = CatchUp(
            self.notifications,
            scheduler,
            delivery,
            subscriptions,
            counters,
            self.reruns,
            self.chunks,
            LargeSteps(delivery, scheduler),
        )
        self._long_passes: deque[_Pass] = deque()
        # A leaky bucket limits the work that is done for individual sessions. This is the time at
        # which the bucket will be empty again.
        self._private_until = -math.inf

    # -- one session -------------------------------------------------------------------------

    def update(self, session: Session) -> None:
        """Send a session its missing changes now, or else queue the changed keys for catch-up."""
        self.notifications.review(session)
        if session in self._subscriptions.suspended:
            if self._is_own_turn(session):
                self._subscriptions.finish_end(session)
            return
        if session.watches.known == self._tracker.sequence:
            return
        message = None
        if not (session.output.must_skip_states or session in self.catch_up.sessions):
            message = self._message_for(session, {}, self._is_own_turn(session))
        if message is None:
            self.catch_up.collect(session)
            return
        session.watches.advance(message.sequence)
        if message.text:
            self.notifications.write((session,), message.text)

    def before_response(
        self, session: Session, arguments: Sequence[object], has_written: bool
    ) -> bool:
        """Send a watcher the changes of the call whose response is about to be sent.

        :param arguments: the arguments of that call.
        :return: whether the response must be parked: until these changes were sent, or because an
            earlier response is.
        """
        self.update(session)
        must_wait = False
        if has_written and session in self.catch_up.sessions:
            written = list(_written_keys(arguments))
            must_wait = self.catch_up.must_wait(session, written, self._is_own_turn(session))
        if has_written and session.watches.results:
            must_wait |= self.reruns.await_results(session)
        return must_wait or session.output.parked > 0

    def heartbeat(self, session: Session) -> bytes:
        """Give an idle session the current position, in a ``changes`` message without changes.

        Omitting a heartbeat is safe, because a client that receives nothing asks for the position.
        That is also how it finds out that its node is stale. The current batch must be empty.

        :return: the message, if the caller must write it now. Empty if there is none, or if it was
            queued behind a commit or other output.
        """
        journal = self._journal
        # Before its first watch, a reconnecting client still needs its old position to resume from.
        if not session.watches.has_watched or session.identity.database is None:
            return b""
        if not self._node_state.is_current or self._node_state.commits_stalled:
            return b""
        self.notifications.review(session)
        if session.status.ending or not self._has_all_changes(session):
            return b""
        text = self.notifications.changes(session.watches.read_scope, (), ())
        if journal.visible == journal.index and session.output.direct and not session.output.items:
            return text
        self.notifications.write((session,), text)
        return b""

    def _has_all_changes(self, session: Session) -> bool:
        """Whether a session is missing no change; False also if that is costly to find out."""
        watches = session.watches
        if session in self.catch_up.sessions or session in self._subscriptions.suspended:
            return False
        if watches.known == self._tracker.sequence:
            return True
        if watches.count > FEW_TOPICS or len(watches.windows) > FEW_WINDOWS:
            return False
        for window in watches.windows.values():
            if window.match() or window.last > watches.known:
                return False
        return not self._subscriptions.changed_for(session)

    def _is_own_turn(self, session: Session) -> bool:
        return (
            session.identity.account is None or session.identity.account is self._scheduler.running
        )

    # -- passes ------------------------------------------------------------------------------

    def run_passes(self) -> bool:
        """Deliver changes for up to ``Limits.turn_seconds``. The current batch must be empty.

        :return: whether work is left for the next reactor iteration.
        """
        due = self._tracker.due
        long_passes = self._long_passes
        scheduler = self._scheduler
        if due or long_passes:
            is_owed = bool(long_passes)
            deadline = scheduler.seconds() + scheduler.turn_seconds
            room: float = self._most_sends
            while due and room > 0 and scheduler.seconds() <= deadline:
                room -= self._advance(self._begin(due.popleft()))
            # Unfinished deliveries always get at least one step, so that new deliveries cannot
            # starve them.
            while long_passes and (is_owed or (room > 0 and scheduler.seconds() <= deadline)):
                room -= self._advance(long_passes.popleft())
                is_owed = False
        subscriptions = self._subscriptions
        if subscriptions.results or subscriptions.closed_results or self.reruns.released:
            self.reruns.run_slice()
            self._release_responses()
        # The memory of the watches may have grown beyond its limit. It is safe to close sessions
        # here, because no delivery is iterating over them.
        subscriptions.enforce_limit()
        return bool(due or long_passes or subscriptions.closed_results)

    def _release_responses(self) -> None:
        """Send the results of query functions to the writers that have waited for them."""
        released = tuple(self.reruns.released)
        self.reruns.released.clear()
        for session in released:
            if session.watches.count:
                self.update(session)
            if not self.catch_up.must_wait(session, written=[], may_work=False):
                self._delivery.unpark(session, self.reruns.first_awaited(session))

    def _begin(self, source: ChangeSource) -> _Pass:
        followers: list[Any]
        if isinstance(source, WindowGroup):
            followers = [*source.topics, *source.reads]
        else:
            assert isinstance(source, Topic)
            followers = list(source.sessions)
        if isinstance(source, WindowTopic) and len(followers) > LARGE_TOPIC:
            if source.match():
                self.notifications.refresh(source)
            # The query's result has not changed since it was last sent.
            if source.last <= source.floor:
                followers.clear()
        source.has_news = False
        return _Pass(source, followers, self._tracker.sequence)

    def _advance(self, this_pass: _Pass) -> float:
        """Run one step of a delivery: serve its next sessions or live queries. Return the number of
        sessions served, multiplied by ``HELD_COST`` if their messages wait for a commit."""
        source = this_pass.source
        scheduler = self._scheduler
        before = this_pass.done
        began = scheduler.seconds()
        cpu_before = scheduler.clock.cpu_seconds()
        weight = 1.0
        followers = this_pass.followers[before : before + min(SLICE, self._most_sends)]
        if isinstance(source, Topic):
            this_pass.done += self._serve(source, followers, this_pass.sequence, began)
            weight = HELD_COST if self._journal.visible < self._journal.index else 1.0
        else:
            this_pass.done += len(followers)
            for follower in followers:
                if not isinstance(follower, Topic) or follower.sessions:
                    follower.match()
        # The pause after this delivery must not grow with the time of other threads and processes,
        # or with that of a garbage collection.
        longest = scheduler.turn_seconds + MAX_VISIT * len(followers)
        this_pass.cost += min(scheduler.clock.cpu_seconds() - cpu_before, longest) * weight
        if this_pass.done < len(this_pass.followers):
            self._long_passes.append(this_pass)
        else:
            source.passed(this_pass.sequence)
            if this_pass.cost * REST < MIN_REST:
                self._tracker.rested(source)
            else:
                is_shared = isinstance(source, Topic) and len(source.sessions) > LARGE_TOPIC
                pause = self._pauses.pause if is_shared else scheduler.call_later
                pause(self._rest_after(this_pass), partial(self._end_rest, source))
        return (this_pass.done - before) * weight if isinstance(source, Topic) else 0

    def _rest_after(self, this_pass: _Pass) -> float:
        source = this_pass.source
        rest = this_pass.cost * REST
        is_count = isinstance(source, WindowTopic) and source.window.is_count
        if is_count and self._scheduler.keeps_clients_waiting:
            return max(rest, min(this_pass.cost * COUNT_REST, MAX_COUNT_REST))
        if self._scheduler.is_busy:
            return max(rest, min(this_pass.cost * BUSY_REST, MAX_BUSY_REST))
        return rest

    def _end_rest(self, source: ChangeSource) -> None:
        self._tracker.rested(source)
        self._scheduler.open_turn()

    def _serve(self, topic: Topic, sessions: list[Session], sequence: int, began: float) -> int:
        """Send the missing changes to each of ``sessions`` that does not yet have all changes up to
        the number ``sequence``.

        :param began: the time at which this step of the delivery began.
        :return: how many of the sessions were visited before the time ran out.
        """
        scheduler = self._scheduler
        watching = topic.sessions
        behind = self.catch_up.sessions
        # A catch-up checks the rights of such a session before it sends anything.
        unchecked = self._subscriptions.rights.unchecked
        is_large = len(watching) > LARGE_TOPIC
        visited = len(sessions)
        messages: _Messages = {}
        # Sessions get the same message if they have the same watches and have been sent the changes
        # up to the same sequence number (``known``), so the message is computed only for the first
        # of them. If nothing else on the node has changed, even their other watches may differ.
        is_only_source = self._tracker.scheduled == 1
        alike = dict[object, _Message]()
        floor = topic.floor
        building_seconds = 0.0
        for session in sessions:
            known = session.watches.known
            if known >= sequence or session not in watching:
                continue
            message = None
            signature: object = None
            if not (session.output.must_skip_states or session in behind or session in unchecked):
                if is_only_source:
                    signature = known if known > floor else floor
                elif session.watches.count <= FEW_WINDOWS:
                    # A query function's result has the same name for different users.
                    results = session.watches.results.values()
                    signature = known, *chain(*session.watches.watching.values(), results)
                if (message := alike.get(signature)) is not None:
                    message.sessions.append(session)
                    continue
                has_room = len(messages) < SHARED_MESSAGES and building_seconds < SHARED_SECONDS
                message = self._message_for(session, messages, False, is_large and has_room)
            if message is None:
                self.catch_up.fall_behind(session, topic if isinstance(topic, KeyTopic) else None)
            else:
                if not message.sessions:
                    # The step forgets its messages at its end. If building one could end it, a long
                    # message would be built again for each session.
                    building_seconds += message.cost
                message.sessions.append(session)
                if signature is not None:
                    alike[signature] = message
                # Building the message may have refreshed the live query, and so changed the
                # sequence number at which its undelivered changes begin.
                floor = topic.floor
            if scheduler.seconds() - building_seconds > began + scheduler.turn_seconds:
                visited = sessions.index(session) + 1
                break
        for message in filter(None, messages.values()):
            self._send(message)
        return visited

    def _send(self, message: _Message) -> None:
        journal = self._journal
        text, sequence, sessions, _ = message
        for session in sessions:
            session.watches.advance(sequence)
        if text and journal.visible == journal.index:
            sessions = self._delivery.send_event(sessions, text)
        if text and sessions:
            self._delivery.add_event(sessions, text, journal.index)
            self._delivery.send_batch(journal.visible, journal.index)

    # -- messages ----------------------------------------------------------------------------

    def _message_for(
        self, session: Session, messages: _Messages, is_own_turn: bool, is_shared: bool = False
    ) -> _Message | None:
        """Find or build the message that brings a session up to date; None if it is too costly now.

        :param messages: the messages already built for the current state; a new one is added.
        :param is_own_turn: whether the running task is charged to this session, so that its work
            needs no separate limit.
        :param is_shared: whether a new message is likely to serve many sessions.
        """
        scheduler = self._scheduler
        known = session.watches.known
        looked_at = min(session.watches.count, len(self._tracker.key_topics))
        if looked_at > FEW_TOPICS and not is_own_turn:
            return None
        windows: Collection[LiveTopic] = session.watches.windows.values()
        if len(windows) > FEW_WINDOWS:
            if (scheduled := self._tracker.scheduled_windows(FEW_WINDOWS)) is None:
                return None
            windows = [window for window in scheduled if session in window.sessions]
        topics: list[Topic] = [*self._subscriptions.changed_for(session)] if looked_at else []
        for window in windows:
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
            scheduler.charge(session.identity.account, spent)
        return messages.get(missing)

    def _may_work_for(self, session: Session) -> bool:
        scheduler = self._scheduler
        has_time = self._private_until <= scheduler.seconds() + PRIVATE_BURST / PRIVATE_FRACTION
        return has_time and not scheduler.is_heavy(session.identity.account)

    def _spend(self, seconds: float) -> None:
        now = self._scheduler.seconds()
        self._private_until = max(self._private_until, now) + seconds / PRIVATE_FRACTION

    def _compose(self, session: Session, missing: _Missing) -> _Message | None:
        began = self._scheduler.seconds()
        changed: dict[bytes, LogEntry] = {}
        windows: list[bytes] = []
        size = 0
        # A slow connection holds a copy of the message, and all watchers may be slow at once.
        audience = max([1, *(len(topic.sessions) for topic, _ in missing)])
        max_size = min(MAX_LIVE, self._delivery.share_of_output(audience))
        for topic, known in missing:
            log_entries: list[LogEntry] = []
            if isinstance(topic, LiveTopic):
                text, keys = topic.window.difference(known)
                found: Iterator[LogEntry] = topic.window.entries(reversed(keys))
                if text:
                    windows.append(text)
                    size += len(text)
                if size > max_size:
                    return None
            else:
                assert isinstance(topic, KeyTopic)
                found = topic.since(known)
            for entry in found:
                size += len(entry.key) + len(entry.value or b"")
                if size > max_size:
                    return None
                log_entries.append(entry)
            for entry in reversed(log_entries):
                changed[entry.key] = entry
        text = b""
        if changed or windows:
            entries = map(encode_entry, changed.values())
            text = self.notifications.changes(session.watches.read_scope, entries, windows)
        return _Message(text, self._tracker.sequence, [], self._scheduler.seconds() - began)
