"""Sends the output of sessions: at once, in the next reactor iterations, or after a commit.

A change of a key with 5,000 watchers takes 5,000 socket writes. So that these do not delay other
sessions, the events of a batch for more than ``Limits.sends`` sessions are queued, and each reactor
iteration serves that many sessions, in order. Responses that did not wait for the log are not
queued.
"""

import math
from collections import deque
from collections.abc import Callable, Collection

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.client_memory import ClientMemory
from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.core.sessions.input import Reason
from nuntwist.core.sessions.output import Item, Output, OutputKind
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.slow_readers import SlowReaders


class Delivery:
    """Sends the output of all sessions of a node.

    :param resume: is called with a session whose connection may be read again.
    :param seconds: returns the current time.
    :ivar dirty: the sessions that have output in the current batch of requests.
    """

    _logger = Logger()

    def __init__(
        self,
        limits: Limits,
        counters: Counters,
        resume: Callable[[Session], None],
        pool: ClientMemory | None = None,
        seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._limits = limits
        self._resume = resume
        self._counters = counters
        self._queue: deque[Session] = deque()
        self._held: dict[Session, None] = {}
        self._drained: dict[Session, Deferred[None]] = {}
        self._pool = pool or ClientMemory()
        self._slow_readers = SlowReaders(limits, counters, self._pool, seconds)
        self._reserved = 0
        self._has_messages = False
        self.dirty: list[Session] = []

    @property
    def busy(self) -> bool:
        """Whether output is queued for the next reactor iteration."""
        return bool(self._queue)

    @property
    def pending(self) -> int:
        """The total bytes of unsent output."""
        return self._slow_readers.pending

    def share_of_output(self, count: int) -> int:
        """Return the bytes that each of ``count`` sessions may be sent, even if none reads."""
        return self._limits.output_total // count

    @property
    def spare_output(self) -> int:
        """The bytes that the current batch may get before a buffer for output is half full."""
        return self._pool.spare_output - self._reserved

    def reserve(self, size: int) -> None:
        """Subtract bytes from ``spare_output``, until the current batch has reached the buffers."""
        self._reserved += size

    def add_event(self, sessions: Collection[Session], data: bytes, index: int) -> None:
        """Add an event to the output of the given sessions. The caller must then call
        ``Scheduler.open_turn``, which ensures that the current batch is committed and its output is
        sent.

        :param index: the log index that must be visible (durable and replicated) before the event
            is sent.
        """
        self._counters.deliveries += len(sessions)
        Output.add_event(sessions, Item("event", data, index), self.dirty)

    def add_message(self, sessions: Collection[Session], data: bytes, index: int) -> None:
        """Like :meth:`add_event`, for a published message that waits only for the log index
        ``index``, and not for the earlier events of these sessions."""
        self._counters.deliveries += len(sessions)
        self._has_messages = True
        Output.add_event(sessions, Item("message", data, index), self.dirty)

    def add_responses(
        self, session: Session, kind: OutputKind, data: bytes, calls: int, cost: int
    ) -> bool:
        """Add responses to the batch; see :meth:`Output.add_responses`.

        :return: whether this is the session's first output in the batch. If so, the caller must
            call ``Scheduler.open_turn`` so that the batch gets sent.
        """
        output = session.output
        output.add_responses(kind, data, calls, 0, cost)
        if output.dirty or not output.mark_dirty():
            return False
        self.dirty.append(session)
        return True

    def park(self, session: Session, data: bytes, calls: int, index: int) -> None:
        """Hold back responses until the session has been notified of the changes that its own
        writes made to what it watches. Its next writes may run meanwhile, unless too much output is
        unsent.

        :param index: the last log index on which the responses depend.
        """
        output = session.output
        output.park(data, calls, index)
        fits = self._slow_readers.fits(session, len(data))
        if fits and output.unsent > self._limits.output_high_water:
            session.input.block(Reason.OWN_CHANGES)

    def unpark(self, session: Session, before: float = math.inf) -> None:
        """Release responses that :meth:`park` has held back, if any, into the current batch. After
        the last one, resume running the session's requests.

        :param before: see :meth:`Output.unpark`.
        """
        output = session.output
        if not output.parked or session.status.closed:
            return
        output.unpark(before)
        if output.mark_dirty():
            self.dirty.append(session)
        if not output.parked:
            session.input.unblock(Reason.OWN_CHANGES)
        # This also opens the turn that sends the batch.
        self._resume(session)

    def send_event(self, sessions: list[Session], data: bytes) -> list[Session]:
        """Send an event at once, bypassing the batch. Its log entries must be visible already.

        :return: the sessions that did not get it, because other output is ahead of it.
        """
        others: list[Session] = []
        size = len(data)
        for session in sessions:
            output = session.output
            if output.dirty or not output.direct:
                others.append(session)
                continue
            output.until_ping -= size
            frames = data if output.until_ping > 0 else data + output.ping()
            try:
                taken = session.send(frames)
            except OSError:
                taken = 0
            if taken < len(frames):
                session.write(frames[taken:])
        self._counters.deliveries += len(sessions) - len(others)
        return others

    def send_batch(self, visible: int, last: int) -> None:
        """Send the output of a batch, or hold it until its log entries are visible.

        :param visible: the last log index that may be revealed to clients.
        :param last: the index of the last log entry.
        """
        sessions, self.dirty = self.dirty, []
        self._reserved = 0
        has_messages, self._has_messages = self._has_messages, False
        advanced = []
        are_few = len(sessions) <= self._limits.sends
        for session, outcome, data in Output.end_batches(sessions, visible, last, are_few):
            if outcome == "ready":
                self._note_ready(session, len(data))
            elif outcome == "held":
                if has_messages and session.output.advance_messages():
                    advanced.append(session)
                self._note_held(session, len(data))
            elif outcome == "due":
                self.send(session, data)
            else:
                self._logger.failure(
                    "closed {peer}: no memory for its responses",
                    Failure(MemoryError()),
                    peer=session.identity.peer,
                )
                session.connection.abort("out of memory")
        if advanced:
            self._release(advanced, visible)

    def send(self, session: Session, data: bytes, at_once: bool = True) -> None:
        """Send bytes to a client, behind any earlier output that is still queued for sending.

        :param at_once: False queues the bytes for a later reactor iteration.
        """
        output = session.output
        if output.ready or output.streaming or not at_once:
            output.add_ready(data)
            self._note_ready(session, len(data))
        elif output.paused:
            output.count_buffered(len(data))
            if self._slow_readers.fits(session, len(data)):
                session.write(output.with_ping(data))
        elif not output.discarded:
            session.write(output.with_ping(data))

    def _note_ready(self, session: Session, size: int) -> None:
        output = session.output
        if self._slow_readers.fits(session, size) and output.ready == 1 and not output.streaming:
            self._queue.append(session)

    def pump(self) -> None:
        """Send queued output to the next ``Limits.sends`` sessions; the others keep waiting."""
        if self._queue:
            self._send_next(min(len(self._queue), self._limits.sends))

    def _send_next(self, count: int) -> None:
        for _ in range(count):
            session = self._queue.popleft()
            output = session.output
            is_blocked = output.streaming or output.held or output.paused or session.input.reasons
            if is_blocked or not output.ready or session in self._drained:
                self.send_ready(session)
                continue
            # This is the hot loop of a large fan-out, so it writes directly to the socket.
            data = output.take_ready()
            output.until_ping -= len(data)
            if output.until_ping <= 0:
                data += output.ping()
            try:
                taken = session.send(data)
            except OSError:
                taken = 0
            if taken < len(data):
                session.write(data[taken:])

    def send_ready(self, session: Session) -> None:
        """Send the output that was queued behind other sessions, or behind a long key listing."""
        if session.output.streaming or session.status.closed:
            return
        if session.output.ready:
            data = session.output.take_ready()
            session.write(session.output.with_ping(data))
        self.wake(session)

    def hold_events(self, session: Session, events: list[Item]) -> None:
        """Put events that :meth:`take_held` has removed back into the session's queue, where they
        wait until all their log entries are visible (durable and replicated)."""
        self._note_held(session, session.output.hold_events(events))

    def _note_held(self, session: Session, size: int) -> None:
        if self._slow_readers.fits(session, size):
            self._held[session] = None
            if session.output.unsent > self._limits.output_high_water:
                session.input.block(Reason.HELD_OUTPUT)

    def release(self, visible: int) -> None:
        """Send the output that was held back until its log entries became visible (durable and
        replicated). ``visible`` is the last visible log index."""
        if self._held:
            self._release(self.holding(), visible)

    def _release(self, sessions: list[Session], visible: int) -> None:
        released = []
        for session in sessions:
            output = session.output
            if output.release(visible):
                released.append(session)
            if not output.held:
                self._held.pop(session, None)
        if len(released) <= self._limits.sends:
            # A few sessions do not wait behind a large fan-out.
            self._queue.extendleft(reversed(released))
            self._send_next(len(released))
        else:
            self._queue += released

    def holding(self) -> list[Session]:
        """The sessions with output that waits for its log entries to become visible."""
        return list(self._held)

    def take_held(self, session: Session) -> list[Item]:
        """Remove and return the output of a session that is waiting for log entries to commit. The
        caller must then call :meth:`wake`."""
        self._held.pop(session, None)
        return session.output.take_held()

    def set_paused(self, session: Session, paused: bool, unsent: Callable[[], int]) -> None:
        """Record that the transport of a session has become full, or empty again."""
        session.output.set_paused(paused)
        self._slow_readers.note_pause(session, unsent)

    def pong(self, session: Session, payload: bytes) -> bool:
        """Handle a pong of a WebSocket client, and return whether it has confirmed any output."""
        if not session.output.pong(payload):
            return False
        self.wake(session)
        return True

    def drained(self, session: Session) -> Deferred[None]:
        """Return a Deferred that fires at the next :meth:`wake` that finds only held output unsent,
        if any, or when the session disconnects."""
        return self._drained.setdefault(session, Deferred())

    def forget(self, session: Session) -> None:
        """Drop the output of a session that has disconnected."""
        session.output.discard()
        self._held.pop(session, None)
        self._slow_readers.forget(session)
        if (waiting := self._drained.pop(session, None)) is not None:
            waiting.callback(None)

    def wake(self, session: Session) -> None:
        """Resume whatever was waiting for the output of a session to drain."""
        is_blocked = session.input.reasons and session.input.is_blocked_by(Reason.HELD_OUTPUT)
        if is_blocked and not session.output.held and not session.status.closed:
            session.input.unblock(Reason.HELD_OUTPUT)
            self._resume(session)
        # A long key listing that is being streamed waits only for room in the transport's buffer.
        # It must not wait for the queued output, because that output is sent after the listing.
        output = session.output
        is_waiting = output.paused or output.discarded or (output.ready and not output.streaming)
        if not is_waiting and session in self._drained:
            self._drained.pop(session).callback(None)
