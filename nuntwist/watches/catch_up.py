"""Sends missed changes to the sessions of the JSON dialect that have fallen *behind*.

A session is behind right after it has begun to watch, while it reads slowly, and when its message
would be too costly to build in a pass (:mod:`nuntwist.watches.send_changes`). Then only the names
of its changed keys are collected. Their current values are sent in chunks, which sessions share
(:mod:`nuntwist.watches.chunk_cache`). Each step waits until the client has read the previous one,
so it never gets an older value after a newer one. The changes of its live queries (windows) follow
the values. Only the last message has a position, so the client never applies part of a transaction.

A catch-up of a congested connection (:mod:`nuntwist.sessions.flow_control`) waits for pongs before
its first chunk. It never waits for one afterwards, nor while a response depends on it, because the
node may not be reading the connection.

Each step is a task in the session's own queue (:mod:`nuntwist.scheduling.scheduler`), so the work
is charged to that session and does not delay others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, filterfalse, islice
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.metrics import Counters
from nuntwist.database.database import StoredDatabase
from nuntwist.database.queries.window import UNKNOWN
from nuntwist.scheduling.scheduler import Scheduler
from nuntwist.sessions.delivery import Delivery
from nuntwist.sessions.session import Session
from nuntwist.sessions.subscriptions import Subscriptions, watchers_of
from nuntwist.sessions.topics import KeyTopic
from nuntwist.sessions.watch_set import ReadScope
from nuntwist.watches.chunk_cache import ChunkCache, KeyQueue, encode_change, encode_to_cut
from nuntwist.watches.notifications import Notifications
from nuntwist.watches.query_reruns import Reruns
from nuntwist.watches.resume import STEP_KEYS, Keys

WINDOW_BYTES: Final = 32 << 10
"""A message takes no further changes of live queries beyond this many bytes. A longer initial
result is not sent as one shared message."""
STEP_BYTES: Final = 24 << 10
"""A step sends chunks until it has handled this many bytes: the encoded size of each chunk that it
builds, and the compressed size of each cached one."""
SHORT_REST: Final = 1 << 10
"""If the last changes have fewer bytes, they go into the last message, and are not cached."""
LAST_KEYS: Final = 2_500
LAST_BYTES: Final = 4 << 20
"""The maximum number of keys (``LAST_KEYS``) and bytes (``LAST_BYTES``) in a backlog that is sent
in a single step. This is done when keys change faster than chunks can be sent."""
MAX_UNSENT_QUERY_BYTES: Final = 1 << 20
"""Collecting the changes of live queries pauses while more than this many bytes of them are
unsent."""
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
_EACH: Final = 100
"""The memory overhead of a queued key in bytes, without its name."""

_logger = Logger()


@dataclass(slots=True)
class _Behind:
    """The catch-up state of one session: what it has yet to be sent.

    :ivar scope: the read permissions with which the keys were selected.
    :ivar since: the sequence number up to which the session had the changes of its live queries
        when it fell behind. While it is behind, ``WatchSet.known`` covers only keys and patterns.
    :ivar collected: for each live query, the sequence number up to which changes were collected.
    :ivar keys: the keys to send, each with whether its last change was an expiry.
    :ivar windows: the changes of live queries as JSON, which are sent after the keys.
    :ivar source: yields further keys: the initial state of a ``watch`` that has no response yet.
    :ivar source_ready: fires when the source may be read.
    :ivar done: fires when the response to that ``watch`` can be sent.
    :ivar size: the bytes that are charged to the session's watch memory.
    :ivar backlog: how many keys and live queries waited before the last step; None at first.
    :ivar is_slow: whether the client has read too slowly since the session fell behind.
    :ivar may_wait: whether the catch-up may still wait for pongs.
    :ivar awaited: the bytes of output when it began to wait for pongs; None if it has not.
    :ivar own_bytes: the size of the session's own changes that were sent ahead of the others.
    :ivar has_sent: whether a chunk was sent without a log position. The client applies it only when
        a position follows.
    :ivar setbacks: how many steps had to refresh a live query again, and then reached their time or
        size limit before all others were up to date.
    :ivar starved_at: the time of the first setback.
    """

    database: StoredDatabase
    scope: ReadScope
    since: int
    collected: dict[bytes, int] = field(default_factory=dict)
    keys: dict[bytes, bool] = field(default_factory=dict)
    windows: deque[bytes] = field(default_factory=deque)
    source: Keys | None = None
    source_ready: Deferred[None] | None = None
    done: Deferred[bool] | None = None
    size: int = 0
    backlog: int | None = None
    is_slow: bool = False
    may_wait: bool = True
    awaited: int | None = None
    own_bytes: int = 0
    has_sent: bool = False
    setbacks: int = 0
    starved_at: float = 0.0

    def is_for(self, session: Session) -> bool:
        """Whether this catch-up is still valid: the session was not revoked, and its database and
        read permissions have not changed."""
        is_same = (
            session.identity.database is self.database and session.watches.read_scope is self.scope
        )
        return is_same and not session.status.revoked


def _memory_of(keys: Collection[bytes]) -> int:
    return _EACH * len(keys) + sum(map(len, keys))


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
    sessions: dict[Session, _Behind] = field(default_factory=dict)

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
        behind.source_ready = ready
        behind.done = done
        self._stop_waiting(session, behind)
        if window is not None:
            behind.collected[window] = UNKNOWN
        if is_new and not (
            are_few and not ready and session.output.direct and self._step(session, behind)
        ):
            self._later(session, behind)
        return done

    def send_shared(self, session: Session, name: bytes) -> bool:
        """Send the initial state of a small live query, which is encoded once for all its watchers.

        :param name: the name of the live query.
        :return: False if nothing was sent, so that :meth:`send` is needed.
        """
        self._notifications.review()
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
        behind.is_slow |= session.output.is_slow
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

    def has_unsent_rest(self, session: Session) -> bool:
        """Whether changes are queued for a session that :meth:`discard_unwatched` cannot remove,
        because its catch-up has begun."""
        behind = self.sessions.get(session)
        return behind is not None and not behind.may_wait and bool(behind.keys or behind.windows)

    def discard_unwatched(self, session: Session, pattern: bytes) -> None:
        """Remove the queued keys that only a watch which has just ended has matched."""
        behind = self.sessions.get(session)
        # Before the first step, no queued key belongs to a live query.
        if behind is None or not behind.may_wait:
            return
        if pattern.endswith(b"*"):
            matched = [key for key in behind.keys if key.startswith(pattern[:-1])]
        else:
            matched = [pattern] if pattern in behind.keys else []
        for key in matched:
            watchers = watchers_of(behind.database, key)
            if not any(session in by_scope.get(behind.scope, ()) for by_scope in watchers):
                self._remove(session, behind, [key])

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

    def _send_own_changes(self, session: Session, behind: _Behind, written: list[bytes]) -> None:
        """Send a slow reader the keys that it has written, without a position."""
        if behind.own_bytes >= MAX_OWN_BYTES and session.output.congested:
            return
        queued = [key for key in written if key in behind.keys]
        entries = [encode_change(behind.database, key, behind.keys[key]) for key in queued]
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

    def _state_of(self, session: Session) -> tuple[_Behind, bool]:
        behind = self.sessions.get(session)
        if behind is not None and behind.is_for(session):
            return behind, False
        assert session.identity.database is not None
        behind = self.sessions[session] = _Behind(
            session.identity.database, session.watches.read_scope, session.watches.known
        )
        return behind, True

    # -- collecting ----------------------------------------------------------------------------

    def _collect_all_keys(self, session: Session, behind: _Behind) -> None:
        tracker = self._subscriptions.tracker
        if session.watches.known < tracker.sequence:
            self._collect_keys(session, behind, self._subscriptions.changed_for(session))
            session.watches.advance(tracker.sequence)

    def _collect_keys(self, session: Session, behind: _Behind, topics: list[KeyTopic]) -> None:
        for topic in topics:
            self._add(session, behind, topic.keys_since(session.watches.known))
        if len(behind.keys) > MAX_WAITING_KEYS:
            self._stop_waiting(session, behind)
        if len(behind.keys) > MAX_KEYS:
            reason = "changed keys wait for it; the client reads too slowly for the keys it watches"
            self._close(session, f"over {MAX_KEYS} {reason}")

    def _add(self, session: Session, behind: _Behind, keys: KeyQueue) -> None:
        size = _memory_of(list(filterfalse(behind.keys.__contains__, keys)))
        behind.keys.update(keys)
        behind.size += size
        self._subscriptions.charge_queue(session, size)

    def _remove(self, session: Session, behind: _Behind, keys: list[bytes]) -> None:
        queue = behind.keys
        for key in keys:
            del queue[key]
        # The keys of an initial state are not charged, because only a few are queued at a time.
        if behind.size:
            self._release(session, behind, min(behind.size, _memory_of(keys)))

    def _collect_windows(self, session: Session, behind: _Behind) -> bool:
        """Refresh the live queries of a session and queue their changes, until a time or size limit
        is reached. Return whether all of them are up to date."""
        scheduler = self._scheduler
        sequence = self._subscriptions.tracker.sequence
        now = scheduler.seconds()
        size = sum(map(len, behind.windows))
        deadline = now + scheduler.turn_seconds * min(1 + behind.setbacks, MAX_STEP)
        has_room = size <= MAX_UNSENT_QUERY_BYTES
        is_setback = False
        for name, topic in session.watches.windows.items():
            known = behind.collected.get(name, behind.since)
            is_stale = topic.match()
            if not is_stale and topic.last <= known:
                continue
            if not has_room:
                if is_setback:
                    self._note_setback(session, behind, now)
                return False
            if is_stale:
                self._notifications.refresh(topic)
            was_collected = behind.collected.get(name, UNKNOWN) != UNKNOWN
            is_setback = is_setback or was_collected
            behind.collected[name] = sequence
            text, keys = topic.window.difference(known)
            self._add(session, behind, dict.fromkeys(keys, False))
            if text:
                behind.windows.append(text)
                size += len(text)
                behind.size += len(text)
                self._subscriptions.charge_queue(session, len(text))
            is_full = len(behind.keys) > LAST_KEYS or size > MAX_UNSENT_QUERY_BYTES
            has_room = not is_full and scheduler.seconds() <= deadline
        return True

    def _note_setback(self, session: Session, behind: _Behind, now: float) -> None:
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

    def _later(self, session: Session, behind: _Behind) -> None:
        self._scheduler.submit(session.identity.account, partial(self._run, session, behind))

    def _run(self, session: Session, behind: _Behind) -> None:
        """Run the next step of a catch-up, or wait until the session can accept more output."""
        wait: Deferred[None] | None = None
        try:
            if self.sessions.get(session) is not behind or not behind.is_for(session):
                self._end(session, behind, False)
                return
            if behind.source_ready is not None:
                wait, behind.source_ready = behind.source_ready, None
            elif session.output.is_delayed:
                wait = self._delivery.drained(session)
                if session.output.paused:
                    # The client is reading slowly. That is not the fault of its live queries, so
                    # reset the count of steps in which they failed to catch up.
                    behind.setbacks = 0
                    behind.is_slow = True
            elif self._awaits_pong(session, behind):
                wait = self._delivery.drained(session)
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

    def _awaits_pong(self, session: Session, behind: _Behind) -> bool:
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

    def _stop_waiting(self, session: Session, behind: _Behind) -> None:
        """Let a catch-up run to its end without waiting for pongs."""
        if behind.may_wait:
            behind.may_wait = False
            if behind.awaited is not None:
                self._delivery.wake(session)

    def _step(self, session: Session, behind: _Behind) -> bool:
        """Send a few chunks. If the backlog has not shrunk since the previous step, send all of it,
        because the session would otherwise never catch up.

        :return: whether the session is no longer behind.
        """
        # A client applies only complete positions, so a pause now would only make the data older.
        behind.may_wait = False
        self._notifications.review()
        if behind.is_for(session):
            self._collect_all_keys(session, behind)
        is_current = (
            behind.is_for(session) and not behind.source and self._collect_windows(session, behind)
        )
        if not behind.is_for(session):
            self._end(session, behind, False)
            return True
        sends_all = False
        if behind.source is None:
            before, behind.backlog = behind.backlog, len(behind.keys) + len(behind.windows)
            sizes = (len(behind.database.value(key) or b"") + len(key) for key in behind.keys)
            is_stuck = before is not None and before <= behind.backlog
            sends_all = is_stuck and len(behind.keys) <= LAST_KEYS and sum(sizes) <= LAST_BYTES
        elif len(behind.keys) < STEP_KEYS:
            # Fetch two batches of keys. If there is only one, this reveals the end of the keys
            # without another step.
            steps = list(islice(behind.source, 2))
            behind.keys = dict.fromkeys(chain(*steps), False) | behind.keys
            if len(steps) < 2:
                is_current = self._collect_windows(session, behind)
                behind.source = None
        while not (is_last := self._send_some(session, behind, is_current)):
            if not (sends_all and (behind.keys or behind.windows)):
                break
        if is_last:
            self._end(session, behind, True)
        return is_last

    def _send_some(self, session: Session, behind: _Behind, is_current: bool) -> bool:
        """Send the next changes; return whether they were the last ones.

        :param is_current: whether all changes that the session is missing have been collected.
        """
        entries = self._send_chunks(session, behind)
        windows: list[bytes] = []
        size = 0
        while behind.windows and not behind.keys and size <= WINDOW_BYTES:
            windows.append(behind.windows.popleft())
            size += len(windows[-1])
        if windows:
            self._release(session, behind, min(behind.size, size))
        is_last = is_current and not behind.keys and not behind.windows
        # For a new watch, the position is sent in the response to the ``watch`` request, not in the
        # last message.
        has_position = (
            is_last and behind.done is None and (behind.has_sent or bool(entries or windows))
        )
        if entries or windows or has_position:
            behind.has_sent = True
            text = self._notifications.changes(behind.scope, entries, windows, has_position)
            self._notifications.write((session,), text)
        return is_last

    def _send_chunks(self, session: Session, behind: _Behind) -> list[bytes]:
        """Send the chunks at the front of the queue, up to ``STEP_BYTES``.

        :return: the encoded changes of a short rest of the queue, which the caller must send.
        """
        database = behind.database
        scope = behind.scope
        queue = behind.keys
        room = STEP_BYTES
        while queue and room > 0:
            chunk = self._chunks.find(database, scope, queue)
            if chunk is not None:
                room -= len(chunk.message)
            else:
                changes = encode_to_cut(database, queue)
                size = sum(map(len, changes))
                if size < SHORT_REST and len(changes) == len(queue):
                    self._remove(session, behind, list(queue))
                    return changes
                message = self._notifications.changes(scope, changes, (), has_position=False)
                chunk = self._chunks.add(database, scope, queue, len(changes), message)
                room -= size
            self._remove(session, behind, chunk.keys)
            behind.has_sent = True
            self._notifications.write((session,), chunk.message)
        return []

    def _release(self, session: Session, behind: _Behind, size: int) -> None:
        behind.size -= size
        self._subscriptions.charge_queue(session, -size)

    def _end(self, session: Session, behind: _Behind, is_complete: bool) -> None:
        if self.sessions.get(session) is behind:
            del self.sessions[session]
            self._delivery.unpark(session, self._reruns.first_awaited(session))
        self._release(session, behind, behind.size)
        done, behind.done = behind.done, None
        if done is not None:
            done.callback(is_complete)
