"""Sends missed changes to the sessions of the JSON dialect that have fallen *behind*.

A session is behind right after it has begun to watch, while it reads slowly or much of its output
waits for the log, and when its message would be too costly to build in a pass
(:mod:`nuntwist.core.watches.send_changes`). Then only the names of its changed keys are kept
(:mod:`nuntwist.core.sessions.backlogs`). Their current values are sent in chunks, which sessions
share (:mod:`nuntwist.core.watches.chunk_cache`). Each step waits until the client has read the
previous one, so it never gets an older value after a newer one. The changes of a live query
(window) follow its values. Only the last message has a position, so the client never applies part
of a transaction.

A catch-up of a congested connection (:mod:`nuntwist.core.sessions.flow_control`) waits for pongs
before its first chunk. It never waits for one afterwards, nor while a response depends on it,
because the node may not be reading the connection.

Each step is a task in the session's own queue (:mod:`nuntwist.core.scheduling.scheduler`), so the
work is charged to that session and does not delay others.
"""

import math
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.metrics import Counters
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.backlogs import WindowProgress
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.sessions.topics import KeyTopic, LiveTopic
from nuntwist.core.watches.catch_up_state import CatchUpState, queue_of
from nuntwist.core.watches.chunk_cache import ChunkCache, KeyQueue, encode_change
from nuntwist.core.watches.large_steps import LargeSteps
from nuntwist.core.watches.notifications import Notifications
from nuntwist.core.watches.query_reruns import Reruns
from nuntwist.core.watches.resume import Keys
from nuntwist.core.watches.step_writer import WINDOW_BYTES, StepWriter
from nuntwist.model.queries.window import BEFORE_ALL_ROWS, UNKNOWN, ChangedRows, RowCursor

STEP_BYTES: Final = 24 << 10
"""A step sends chunks until it has handled this many bytes."""
ONE_CHUNK: Final = 1
"""Replaces ``STEP_BYTES`` while a buffer for output is half full, because the other half must hold
one step for each page of a stalled crowd. Any chunk uses up this room."""
LAST_KEYS: Final = 2_500
LAST_BYTES: Final = 4 << 20
"""The maximum number of keys (``LAST_KEYS``) and bytes (``LAST_BYTES``) that are sent
in a single step. This is done when keys change faster than chunks can be sent."""
MAX_KEYS: Final = 25_000
"""The maximum number of changed keys that may be queued for a session. Beyond that the session is
closed, and its client can reconnect and resume its watches."""
MAX_WAITING_KEYS: Final = MAX_KEYS // 2
"""A catch-up with more keys waits for no pong, so that only a full socket gets a session closed."""
MAX_OWN_BYTES: Final = 8 << 10
"""A congested writer gets no more of its own changes ahead of their responses once it was sent this
many bytes of them in one catch-up. They would fill its line with outdated values."""
MAX_STEP: Final = 4
"""The longest time that one step may spend refreshing live queries, as a multiple of
``Limits.turn_seconds``. Steps are lengthened when the results change faster than shorter steps can
refresh them."""
STARVED_SECONDS: Final = 10.0
"""A session is closed if its live queries keep changing faster than they can be refreshed for this
many seconds."""

_logger = Logger()


class _PendingWindow(NamedTuple):
    """A live query that is up to date, and whose changes a session lacks."""

    topic: LiveTopic
    progress: WindowProgress
    rows: ChangedRows

    @property
    def queue(self) -> KeyQueue:
        """The keys whose values the session lacks."""
        return KeyQueue(self.rows.keys, self.rows.start_after(self.progress.cursor))


@dataclass(eq=False)
class CatchUp:
    """Sends missed changes, in chunks, to watchers that are new or cannot keep up (are *behind*).

    :ivar sessions: the sessions that are behind, each with the changes that it has yet to be sent.
    """

    _notifications: Notifications
    _scheduler: Scheduler
    _delivery: Delivery
    _subscriptions: Subscriptions
    _counters: Counters
    _reruns: Reruns
    _chunks: ChunkCache
    _large_steps: LargeSteps
    sessions: dict[Session, CatchUpState] = field(default_factory=dict)

    def send(
        self,
        session: Session,
        keys: Keys | None,
        ready: Deferred[None] | None,
        are_few: bool,
        window: bytes | None = None,
    ) -> Deferred[bool]:
        """Send a session the initial state of a new watch, as fast as its client reads.

        :param keys: the keys to send; one that no longer exists is sent as a removal.
        :param ready: fires when ``keys`` may be iterated; None if they may be now. New changes are
            collected meanwhile.
        :param are_few: whether there are probably few keys; then the first chunk is sent at once.
        :param window: the name of a live query whose whole result must be sent.
        :return: a Deferred that fires with True when the session was sent all changes so far, or
            with False if its database or its rights have changed.
        """
        behind, is_new = self._state_of(session)
        done: Deferred[bool] = Deferred()
        behind.source = keys
        behind.ready = ready
        behind.done = done
        self._stop_waiting(session, behind)
        if window is not None:
            behind.lag.windows[window] = WindowProgress(UNKNOWN, BEFORE_ALL_ROWS)
        if is_new and not (
            are_few and not ready and session.output.direct and self._step(session, behind)
        ):
            self._later(session, behind)
        return done

    def finish_before(self, session: Session, patterns: list[bytes]) -> Deferred[bool] | None:
        """Bring a session to a position before it begins to watch some keys or patterns, if it may
        hold values of them that have been removed since. It would take those for the initial state.

        :return: None if that is not needed; otherwise a Deferred like that of :meth:`send`.
        """
        behind = self.sessions.get(session)
        if behind is None or not (behind.is_for(session) and behind.has_sent):
            return None
        if not any(map(behind.lag.overlaps_unfollowed, patterns)):
            return None

        def send_position(is_complete: bool) -> bool:
            if is_complete:
                text = self._notifications.changes(behind.scope, (), ())
                self._notifications.write((session,), text)
            return is_complete

        return self.send(session, keys=None, ready=None, are_few=False).addCallback(send_position)

    def send_shared(self, session: Session, name: bytes) -> bool:
        """Send the initial state of a small live query, which is encoded once for all its watchers.

        :param name: the name of the live query.
        :return: False if nothing was sent, so that :meth:`send` is needed.
        """
        self._notifications.review(session)
        topic = session.watches.windows.get(name)
        if topic is None or len(topic.sessions) == 1 or not session.output.direct:
            return False
        if session in self.sessions or session in self._subscriptions.suspended:
            return False
        if session.watches.known != self._subscriptions.tracker.sequence:
            return False
        if topic.match():
            self._notifications.refresh(topic)
        entries = topic.window.encoded_entries(WINDOW_BYTES)
        if entries is None:
            return False
        text = self._notifications.changes(
            session.watches.read_scope, [entries], [topic.window.whole()], has_position=False
        )
        self._notifications.write((session,), text)
        return True

    def fall_behind(self, session: Session, topic: KeyTopic | None = None) -> None:
        """Take a session out of the shared delivery of changes, and schedule tasks in its own queue
        that send it the changes it has missed.

        :param topic: a watched key or pattern whose recorded changes are about to be discarded, and
            so must be copied now.
        """
        if session.identity.database is None or session.status.revoked:
            return
        behind, is_new = self._state_of(session)
        if is_new:
            self._later(session, behind)
        behind.is_slow |= session.output.congested or session.output.is_full
        if behind.awaited is not None and not self._notifications.reads_pongs(session):
            self._stop_waiting(session, behind)
        if topic is not None:
            self._collect_keys(session, behind, [topic])

    def collect(self, session: Session) -> None:
        """Start a catch-up for a session, unless one is running, and queue all of its watched keys
        that have changed so far."""
        self.fall_behind(session)
        if (behind := self.sessions.get(session)) is not None and behind.is_for(session):
            self._collect_all_keys(session, behind)

    def send_without_pong(self, session: Session) -> None:
        """If a session's changes wait for a pong, send them without it."""
        if (behind := self.sessions.get(session)) is not None:
            self._stop_waiting(session, behind)

    def must_wait(self, session: Session, written: list[bytes], may_work: bool) -> bool:
        """Whether the response to a write must wait until its session has caught up. A slow reader
        might take very long to catch up, so it is sent just the written keys now, and does not
        wait.

        :param written: the keys of the write; empty if they are unknown, as for a function.
        :param may_work: whether the CPU time is now charged to this session, so that a chunk may be
            sent at once.
        """
        behind = self.sessions.get(session)
        if behind is None or not behind.is_for(session):
            return False
        flow = session.output.flow
        if behind.may_wait and flow is not None and flow.is_congested and flow.has_reserve:
            behind.is_slow = session.output.is_full
        if not behind.is_slow:
            self._stop_waiting(session, behind)
            return not (may_work and session.output.direct and self._step(session, behind))
        self._send_own_changes(session, behind, written)
        return False

    def _send_own_changes(
        self, session: Session, behind: CatchUpState, written: list[bytes]
    ) -> None:
        """Send a slow reader the keys that it has written, without a position."""
        if behind.own_bytes >= MAX_OWN_BYTES and session.output.congested:
            return
        queued = [key for key in written if behind.lacks(session, key)]
        entries = [encode_change(behind.database, key, has_expired=False) for key in queued]
        behind.own_bytes += sum(map(len, entries))
        # Even an empty message tells the client that its watches lack the write, so that a page
        # does not remove its own new row until the live query has it.
        may_lack_write = not written or bool(session.watches.windows)
        if entries or (may_lack_write and not behind.has_sent):
            behind.has_sent = True
            text = self._notifications.changes(behind.scope, entries, (), has_position=False)
            self._notifications.write((session,), text)

    def release_all_responses(self) -> None:
        """Release all responses that are held back until their session has caught up. Those
        sessions could wait forever, because the changes that they are missing may never commit."""
        for session in (*self.sessions, *self._reruns.waiting, *self._reruns.released):
            self._delivery.unpark(session)

    def _state_of(self, session: Session) -> tuple[CatchUpState, bool]:
        behind = self.sessions.get(session)
        if behind is not None and behind.is_for(session):
            return behind, False
        assert session.identity.database is not None
        behind = self.sessions[session] = CatchUpState(
            session.identity.database,
            session.watches.read_scope,
            session.watches.known,
            self._subscriptions.backlogs.begin(session),
        )
        return behind, True

    # -- collecting ----------------------------------------------------------------------------

    def _collect_all_keys(self, session: Session, behind: CatchUpState) -> None:
        tracker = self._subscriptions.tracker
        if session.watches.known < tracker.sequence:
            self._collect_keys(session, behind, self._subscriptions.changed_for(session))
            session.watches.advance(tracker.sequence)

    def _collect_keys(self, session: Session, behind: CatchUpState, topics: list[KeyTopic]) -> None:
        collect = self._subscriptions.backlogs.collect
        lengths = [collect(session, topic, session.watches.known) for topic in topics]
        count = len(behind.lag.keys) + sum(lengths)
        if count > MAX_WAITING_KEYS:
            self._stop_waiting(session, behind)
        if count > MAX_KEYS:
            reason = "changed keys wait for it; the client reads too slowly for the keys it watches"
            self._close(session, f"over {MAX_KEYS} {reason}")

    def _refresh_windows(
        self, session: Session, behind: CatchUpState
    ) -> tuple[list[_PendingWindow], bool]:
        """Refresh the live queries of a session, until a time or size limit is reached.

        :return: those whose changes the session lacks, and whether no others do.
        """
        scheduler = self._scheduler
        now = scheduler.seconds()
        deadline = now + scheduler.turn_seconds * min(1 + behind.setbacks, MAX_STEP)
        pending: list[_PendingWindow] = []
        row_count = 0
        has_room = True
        is_setback = False
        for name, topic in session.watches.windows.items():
            progress = behind.lag.windows.get(name)
            is_stale = topic.match()
            if not is_stale and topic.last <= (progress.known if progress else behind.since):
                continue
            if not has_room:
                if is_setback:
                    self._note_setback(session, behind, now)
                return pending, False
            if is_stale:
                self._notifications.refresh(topic)
            if progress is None:
                progress = WindowProgress(behind.since, RowCursor(behind.since))
                behind.lag.windows[name] = progress
            is_setback |= progress.refreshed is not None and topic.last > progress.refreshed
            progress.refreshed = self._subscriptions.tracker.sequence
            rows = topic.window.changed_rows(progress.cursor.sequence)
            pending.append(_PendingWindow(topic, progress, rows))
            row_count += pending[-1].queue.length
            if rows.keys:
                behind.lag.add_unfollowed(topic.window.pattern)
            has_room = row_count <= LAST_KEYS and scheduler.seconds() <= deadline
        return pending, True

    def _note_setback(self, session: Session, behind: CatchUpState, now: float) -> None:
        if not behind.setbacks:
            behind.starved_at = now
        behind.setbacks += 1
        # Elapsed time alone is not enough to close the session, because on a busy node it may have
        # had only a few steps. So also require a minimum number of steps that failed to catch up
        # (setbacks).
        if behind.setbacks > 2 * MAX_STEP and now > behind.starved_at + STARVED_SECONDS:
            reason = "have changed faster than they were refreshed; watch fewer or smaller ones"
            self._close(session, f"for {STARVED_SECONDS:g} s its live queries {reason}")

    def _close(self, session: Session, why: str) -> None:
        if not session.status.revoked:
            self._counters.watchers_closed += 1
            _logger.warn("closed {peer}: {why}", peer=session.identity.peer, why=why)
            session.abort("output limit")

    # -- sending -------------------------------------------------------------------------------

    def _later(self, session: Session, behind: CatchUpState) -> None:
        self._scheduler.submit(session.identity.account, partial(self._run, session, behind))

    def _run(self, session: Session, behind: CatchUpState) -> None:
        """Run the next step of a catch-up, or wait until the session can accept more output."""
        wait: Deferred[None] | None = None
        try:
            if self.sessions.get(session) is not behind or not behind.is_for(session):
                self._end(session, behind, False)
                return
            if behind.ready is not None:
                wait, behind.ready = behind.ready, None
            elif _awaits_output(session, behind):
                wait = self._delivery.drained(session)
                if session.output.paused:
                    # The client is reading slowly. That is not the fault of its live queries, so
                    # reset the count of steps in which they failed to catch up.
                    behind.setbacks = 0
                    behind.is_slow = True
            elif self._awaits_pong(session, behind):
                wait = self._delivery.drained(session)
            elif behind.has_just_stepped and session.output.dirty:
                # Until the last step's output is written, a full socket would not be noticed.
                behind.has_just_stepped = False
                self._scheduler.call_later(0, partial(self._later, session, behind))
                return
            elif self._step(session, behind):
                return
        except Exception:
            _logger.failure("unexpected error in a watch")
            session.connection.abort("internal error")
            self._end(session, behind, False)
            return
        if wait is None:
            self._later(session, behind)
        else:
            wait.addCallback(lambda _: self._later(session, behind))

    def _awaits_pong(self, session: Session, behind: CatchUpState) -> bool:
        """Whether a catch-up must wait, because earlier output is still on its way."""
        flow = session.output.flow
        if flow is None or not (flow.is_congested and behind.may_wait):
            return False
        if not self._notifications.reads_pongs(session):
            return False
        if behind.awaited is None:
            behind.awaited = flow.sent
            behind.is_slow = True
            self._counters.congestion_waits += 1
        # Later output does not count, or steady messages or responses could starve the watches.
        return flow.confirmed < behind.awaited

    def _stop_waiting(self, session: Session, behind: CatchUpState) -> None:
        """Let a catch-up run to its end without waiting for pongs, and end a wait for memory."""
        self._large_steps.wake(session)
        if behind.may_wait:
            behind.may_wait = False
            if behind.awaited is not None:
                self._delivery.wake(session)

    def _step(self, session: Session, behind: CatchUpState) -> bool:
        """Send a few chunks. If the session lacks no less than before the previous step, send it
        all, because it would otherwise never catch up.

        :return: whether the session is no longer behind.
        """
        # A client applies only complete positions, so a pause now would only make the data older.
        behind.may_wait = False
        behind.awaited_index = None
        self._notifications.review(session)
        if behind.is_for(session):
            self._collect_all_keys(session, behind)
        if behind.is_for(session):
            behind.read_source()
        windows: list[_PendingWindow] = []
        is_current = False
        if behind.is_for(session) and behind.source is None:
            windows, is_current = self._refresh_windows(session, behind)
        if not behind.is_for(session):
            self._end(session, behind, False)
            return True
        room = self._room_of_step(session, behind, windows)
        if not room:
            return False
        writer = StepWriter(session, behind, self._notifications, self._chunks, room)
        is_last = (
            self._send_keys(session, behind, writer)
            and self._send_windows(windows, writer)
            and is_current
        )
        writer.finish(is_last)
        if is_last:
            self._end(session, behind, True)
        else:
            behind.has_just_stepped = True
            session.connection.set_lagging(True)
        return is_last

    def _room_of_step(
        self, session: Session, behind: CatchUpState, windows: list[_PendingWindow]
    ) -> float:
        """Return the bytes that a step may handle; 0 if the session waits for its turn instead."""
        has_waited = behind.has_waited
        behind.has_waited = False
        size = None if behind.source else _size_if_stuck(session, behind, windows)
        if size is not None and (size <= STEP_BYTES or self._large_steps.claim(session, size)):
            return math.inf
        # Small steps would fill the memory with values that are outdated before their position.
        if size is None or has_waited or behind.done is not None or session.output.parked:
            return STEP_BYTES if self._delivery.spare_output > 0 else ONE_CHUNK
        behind.has_waited = True
        behind.ready = self._large_steps.wait(session)
        return 0

    def _send_keys(self, session: Session, behind: CatchUpState, writer: StepWriter) -> bool:
        """Send the next values of watched keys and patterns; return whether they were the last."""
        backlogs = self._subscriptions.backlogs
        lag = behind.lag
        del behind.initial[: writer.send_keys(KeyQueue(behind.initial))]
        if lag.keys:
            keys = list(islice(lag.keys, LAST_KEYS))
            end = writer.send_keys(KeyQueue(keys, 0, lag.keys))
            backlogs.remove_keys(session, keys[:end])
        while lag.backlogs and writer.room > 0:
            backlog = next(iter(lag.backlogs.values()))
            end = writer.send_keys(queue_of(session, backlog))
            if end == len(backlog.keys):
                backlogs.leave(session, backlog)
            else:
                backlog.advance(session, end)
        return not (behind.initial or lag.keys or lag.backlogs)

    def _send_windows(self, windows: list[_PendingWindow], writer: StepWriter) -> bool:
        """Send the next values and changes of live queries; return whether they were the last."""
        sequence = self._subscriptions.tracker.sequence
        for window in windows:
            topic, progress, rows = window
            if writer.room <= 0:
                return False
            end = writer.send_keys(window.queue)
            if end < len(rows.keys):
                progress.cursor = rows.cursor_at(end)
                return False
            writer.send_window(topic.window.difference(progress.known).text)
            progress.known = sequence
            progress.cursor = RowCursor(sequence)
        return True

    def _end(self, session: Session, behind: CatchUpState, is_complete: bool) -> None:
        if self.sessions.get(session) is behind:
            del self.sessions[session]
            self._subscriptions.backlogs.end(session)
            self._large_steps.withdraw(session)
            session.connection.set_lagging(False)
            self._delivery.unpark(session, self._reruns.first_awaited(session))
        done, behind.done = behind.done, None
        if done is not None:
            done.callback(is_complete)


def _awaits_output(session: Session, behind: CatchUpState) -> bool:
    """Whether a catch-up must wait, because earlier output has not left the node."""
    output = session.output
    if output.held and behind.awaited_index is None:
        behind.awaited_index = output.index
    # Output that is held later does not count. In a replica set, steady messages would otherwise
    # starve the watches, and the responses that wait for them.
    return output.paused or output.ready > 0 or output.holds_until(behind.awaited_index or 0)


def _size_if_stuck(
    session: Session, behind: CatchUpState, windows: list[_PendingWindow]
) -> int | None:
    """Return the bytes that a session lacks, if it has made no progress since the last call and
    they fit into one step; otherwise None."""
    waited_before = behind.waiting
    behind.waiting = None
    if len(behind.lag.keys) + len(behind.lag.backlogs) > LAST_KEYS:
        return None
    queues = [*behind.queues(session), *(window.queue for window in windows)]
    key_count = sum([queue.length for queue in queues])
    behind.waiting = key_count + len(windows)
    if waited_before is None or behind.waiting < waited_before or key_count > LAST_KEYS:
        return None
    keys = chain(*(queue.part(0, queue.length) for queue in queues))
    size = sum([len(key) + len(behind.database.value(key) or b"") for key in keys])
    size += sum([len(window.topic.window.whole()) for window in windows])
    return size if size <= LAST_BYTES else None
