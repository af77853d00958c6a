"""Sends the output of sessions: at once, in the next reactor iterations, or after a commit.

A change of a key with 5,000 watchers takes 5,000 socket writes. So that these do not delay other
sessions, the events of a batch for more than ``Limits.sends`` sessions are queued, and each turn of
the reactor sends that many, in order. Answers that did not wait for the log are not queued.

A session whose client reads too slowly is closed: the bytes that wait for one connection (held,
ready or in a full transport) never exceed ``Limits.output_limit``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.sessions.eviction import holder_of, victims
from nuntwist.sessions.session import Event, Held, ParkedAnswers, ReadAnswers, Session

_MARKED: Final = (Event, ReadAnswers, ParkedAnswers)


class Delivery:
    """Sends the output of all sessions of a node.

    :param resume: is called with a session whose connection may be read again.
    :ivar dirty: the sessions that the current batch sends something to.
    """

    _logger = Logger()

    def __init__(
        self, limits: Limits, counters: Counters, resume: Callable[[Session], None]
    ) -> None:
        self._limits = limits
        self._resume = resume
        self._counters = counters
        self._queue: deque[Session] = deque()
        self._held: dict[Session, None] = {}
        self._drained: dict[Session, Deferred[None]] = {}
        self._waiting_for: dict[Session, None] = {}
        self._grown = 0
        self.dirty: list[Session] = []

    @property
    def busy(self) -> bool:
        """Whether output is queued for the next reactor iteration."""
        return bool(self._queue)

    @property
    def pending(self) -> int:
        """The total bytes of unsent output."""
        return sum(session.unsent for session in self._waiting_for)

    def add_event(self, sessions: Collection[Session], data: bytes, index: int) -> None:
        """Add an event to the output of sessions. It is sent only if the caller then calls
        ``Scheduler.open_turn``.

        :param index: the log index that must be visible before the event is sent.
        """
        event = Event(data)
        dirty = self.dirty
        event.needed = index
        self._counters.deliveries += len(sessions)
        for session in sessions:
            session.out.append(event)
            if index > session.needed:
                session.needed = index
            if not session.dirty:
                session.dirty = True
                dirty.append(session)

    def add_answers(self, session: Session, answers: Sequence[bytes]) -> None:
        """Add encoded answers to the batch. The caller must call ``Scheduler.open_turn``."""
        session.out += answers
        session.answers += len(answers)
        if not session.dirty:
            session.dirty = True
            self.dirty.append(session)

    def add_parked(self, session: Session) -> None:
        """Add to the batch the answers that were delayed until the session had been sent its own
        changes. The caller must call ``Scheduler.open_turn``."""
        answers = ParkedAnswers(b"".join(session.parked))
        answers.place = session.answers
        answers.calls = len(session.parked)
        answers.needed = session.parked_needed
        session.parked.clear()
        self.add_answers(session, [answers])
        session.answers = answers.place + answers.calls

    def send_event(self, sessions: list[Session], data: bytes) -> list[Session]:
        """Send an event at once, bypassing the batch. Its log entries must be visible already.

        :return: the sessions that did not get it, because other output is ahead of it.
        """
        others: list[Session] = []
        size = len(data)
        self._counters.deliveries += len(sessions)
        for session in sessions:
            if session.dirty or not session.direct:
                others.append(session)
                continue
            try:
                taken = session.send(data)
            except OSError:
                taken = 0
            if taken < size:
                session.write(data[taken:])
        self._counters.deliveries -= len(others)
        return others

    def send_batch(self, visible: int, last: int) -> None:
        """Send the output of a batch, or hold it until its log entries are visible.

        :param visible: the last log index that may be revealed to clients.
        :param last: the index of the last log entry.
        """
        sessions, self.dirty = self.dirty, []
        are_few = len(sessions) <= self._limits.sends
        for session in sessions:
            session.dirty = False
            out = session.out
            if session.needed > visible or not session.direct:
                # A full sync may have replaced the state by one with a lower index.
                session.needed = min(session.needed, last)
                if session.needed > visible or session.held:
                    session.out = []
                    self.hold(session, out)
                    continue
            try:
                data = out[0] if len(out) == 1 else b"".join(out)
            except MemoryError:
                # The other sessions of the batch must still get their answers.
                out.clear()
                self._logger.failure(
                    "closed {peer}: no memory for its answers", peer=session.identity.peer
                )
                session.connection.abort("out of memory")
                continue
            out.clear()
            at_once = are_few or session.answers > 0
            session.answers = 0
            if not (at_once and session.direct):
                self.send(session, data, at_once)
                continue
            # This is the hot loop of a fan-out, so it writes to the socket without helper calls.
            try:
                taken = session.send(data)
            except OSError:
                taken = 0
            if taken < len(data):
                session.write(data[taken:])

    def send(self, session: Session, data: bytes, at_once: bool = True) -> None:
        """Send bytes to a client, after what it was sent before.

        :param at_once: False queues the bytes for a later reactor iteration.
        """
        if at_once and not (session.ready or session.streaming):
            if not session.paused or self._fits(session, len(data)):
                session.write(data)
        elif self._fits(session, len(data)):
            if not (session.ready or session.streaming):
                self._queue.append(session)
            session.ready.append(data)
            session.direct = False

    def pump(self) -> None:
        """Send queued output to the next ``Limits.sends`` sessions; the others keep waiting."""
        for _ in range(min(len(self._queue), self._limits.sends)):
            session = self._queue.popleft()
            is_blocked = session.streaming or session.held or session.paused
            if is_blocked or len(session.ready) != 1 or session in self._drained:
                self.send_ready(session)
                continue
            # Inlined as in send_batch, because this is the hot loop of a large fan-out.
            data = session.ready.pop()
            session.unsent -= len(data)
            session.direct = True
            try:
                taken = session.send(data)
            except OSError:
                taken = 0
            if taken < len(data):
                session.write(data[taken:])

    def send_ready(self, session: Session) -> None:
        """Send the output that was queued behind other sessions, or behind a long key listing."""
        if session.streaming or session.closed:
            return
        if session.ready:
            data = b"".join(session.ready)
            session.ready.clear()
            if not session.paused:
                session.unsent -= len(data)
            session.write(data)
        self.wake(session)

    def hold(self, session: Session, out: Sequence[bytes]) -> None:
        """Hold output until the log index ``session.needed`` is visible. If too much is held, stop
        reading from the connection."""
        answers, session.answers = session.answers, 0
        data = out[0] if len(out) == 1 else b"".join(out)
        if not self._fits(session, len(data)):
            return
        marked = [part for part in out if isinstance(part, _MARKED)]
        session.held.append((session.needed, data, answers, marked))
        session.direct = False
        self._held[session] = None
        if session.unsent > self._limits.output_high_water and not session.stalled:
            session.stalled = True
            session.connection.pause_reading()

    def release(self, visible: int) -> None:
        """Send the held output whose log entries are visible now."""
        waiting, self._held = self._held, {}
        are_few = len(waiting) <= self._limits.sends
        for session in waiting:
            held = session.held
            parts = []
            while held and held[0][0] <= visible:
                parts.append(held.popleft()[1])
            if held:
                self._held[session] = None
            if parts:
                data = parts[0] if len(parts) == 1 else b"".join(parts)
                session.unsent -= len(data)
                self.send(session, data, are_few)
                self.wake(session)

    def holding(self) -> list[Session]:
        """The sessions with output that waits for its log entries to become visible."""
        return list(self._held)

    def take_held(self, session: Session) -> list[Held]:
        """Remove and return the held output of a session. The caller must call :meth:`wake`."""
        self._held.pop(session, None)
        taken = list(session.held)
        session.held.clear()
        session.unsent -= sum(len(data) for _, data, _, _ in taken)
        return taken

    def drained(self, session: Session) -> Deferred[None]:
        """Return a Deferred that fires when a session's output is all sent, or it disconnects."""
        return self._drained.setdefault(session, Deferred())

    def note_drained(self, session: Session) -> None:
        """Handle that the transport of a session has emptied its buffer."""
        session.unsent = sum(len(data) for _, data, _, _ in session.held)
        session.unsent += sum(map(len, session.ready))
        self.wake(session)

    def forget(self, session: Session) -> None:
        """Drop the output of a session that has disconnected."""
        session.held.clear()
        session.answers = 0
        session.ready.clear()
        session.out.clear()
        session.parked.clear()
        self._held.pop(session, None)
        self._waiting_for.pop(session, None)
        if (waiting := self._drained.pop(session, None)) is not None:
            waiting.callback(None)

    def wake(self, session: Session) -> None:
        """Update ``session.direct``, and resume whatever was waiting for its output to drain."""
        session.direct = not (
            session.held or session.ready or session.streaming or session.paused or session.closed
        )
        if session.stalled and not session.held and not session.closed:
            session.stalled = False
            self._resume(session)
        # A long listing waits only for the transport, because held and ready output is sent after
        # the listing.
        if session in self._drained and (
            session.direct or (session.streaming and not session.paused)
        ):
            self._drained.pop(session).callback(None)

    def _fits(self, session: Session, size: int) -> bool:
        if session.closed:
            return False
        limit = self._limits.output_limit
        before = session.unsent
        session.unsent += size
        if session.unsent <= limit:
            self._waiting_for[session] = None
            self._grown += size
            if self._grown > self._limits.output_total >> 7:
                self._limit_total()
            return not session.closed and session.unsent <= limit
        if before > limit:
            # The connection was aborted already, but its transport has not reported that yet.
            return False
        self._cut_off(session, limit)
        return False

    def _limit_total(self) -> None:
        """If the unsent output of all sessions together exceeds its limit, close some of them.

        The sum is recomputed only after the output has grown by 1/128 of the limit. So clients that
        keep up cost nothing, and only a few sessions are closed at a time.
        """
        self._grown = 0
        closed_above = self._limits.output_limit
        sizes = {one: one.unsent for one in self._waiting_for if 0 < one.unsent <= closed_above}
        self._waiting_for = dict.fromkeys(sizes)
        limit = self._limits.output_total
        waits = sum(sizes.values())
        if waits <= limit:
            return
        for session in victims(sizes, waits, limit, holder_of):
            del self._waiting_for[session]
            self._cut_off(session, limit, " for all together (by NUN_MAX_CONNECTIONS)")
            # Mark it as over its limit, so that no output is kept until it has disconnected.
            session.unsent = max(session.unsent, closed_above + 1)

    def _cut_off(self, session: Session, limit: int, of_all: str = "") -> None:
        self._counters.watchers_closed += 1
        self._logger.warn(
            "closed {peer}: {unsent} bytes wait for it, the limit is {limit}{of_all}; the client"
            " reads too slowly for the keys it watches",
            peer=session.identity.peer,
            unsent=session.unsent,
            limit=limit,
            of_all=of_all,
        )
        session.connection.abort("output limit")
