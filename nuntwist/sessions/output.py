"""Sends the output of sessions: at once, in a later turn, or when its operations are visible.

A change of a key with 5,000 watchers is 5,000 writes. So that these do not delay other sessions,
the events of a batch for more than ``Limits.sends`` sessions are queued, and each turn sends that
many, in order. Answers that did not wait for the log are not queued.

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

    :param resume: called with a session that may be read again.
    :ivar dirty: the sessions that the current batch sends something to.
    """

    _log = Logger()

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
        """Whether output waits for the next turn."""
        return bool(self._queue)

    @property
    def pending(self) -> int:
        """Bytes that wait for slow clients, in all."""
        return sum(client.unsent for client in self._waiting_for)

    def add_event(self, clients: Collection[Session], data: bytes, index: int) -> None:
        """Add a message that answers no command to the batch. The caller opens a turn.

        :param index: of the operation that has to be visible first.
        """
        event, dirty = Event(data), self.dirty
        event.needed = index
        self._counters.deliveries += len(clients)
        for client in clients:
            client.out.append(event)
            if index > client.needed:
                client.needed = index
            if not client.dirty:
                client.dirty = True
                dirty.append(client)

    def add_answers(self, client: Session, answers: Sequence[bytes]) -> None:
        """Add encoded answers to the batch. The caller opens a turn."""
        client.out += answers
        client.answers += len(answers)
        if not client.dirty:
            client.dirty = True
            self.dirty.append(client)

    def add_parked(self, client: Session) -> None:
        """Move the parked answers of a session to the batch. The caller opens a turn."""
        answers = ParkedAnswers(b"".join(client.parked))
        answers.place, answers.calls = client.answers, len(client.parked)
        answers.needed = client.parked_needed
        client.parked.clear()
        self.add_answers(client, [answers])
        client.answers = answers.place + answers.calls

    def send_event(self, clients: list[Session], data: bytes) -> list[Session]:
        """Send a message about visible operations at once, without a batch.

        :return: the sessions that did not get it, because other output is ahead of it.
        """
        others: list[Session] = []
        size = len(data)
        self._counters.deliveries += len(clients)
        for client in clients:
            if client.dirty or not client.direct:
                others.append(client)
                continue
            try:
                taken = client.send(data)
            except OSError:
                taken = 0
            if taken < size:
                client.write(data[taken:])
        self._counters.deliveries -= len(others)
        return others

    def send_batch(self, visible: int, last: int) -> None:
        """Send the output of a batch, or keep it until its operations are visible.

        :param visible: the last index that clients may know of.
        :param last: the index of the last operation.
        """
        clients, self.dirty = self.dirty, []
        are_few = len(clients) <= self._limits.sends
        for client in clients:
            client.dirty = False
            out = client.out
            if client.needed > visible or not client.direct:
                # The state may have been replaced by one with a lower index.
                client.needed = min(client.needed, last)
                if client.needed > visible or client.held:
                    client.out = []
                    self.hold(client, out)
                    continue
            data = out[0] if len(out) == 1 else b"".join(out)
            out.clear()
            at_once, client.answers = are_few or client.answers > 0, 0
            if not (at_once and client.direct):
                self.send(client, data, at_once)
                continue
            # This is the loop of a fan-out, so it calls nothing but the socket.
            try:
                taken = client.send(data)
            except OSError:
                taken = 0
            if taken < len(data):
                client.write(data[taken:])

    def send(self, client: Session, data: bytes, at_once: bool = True) -> None:
        """Send bytes to a client, after what it was sent before.

        :param at_once: False puts the session into the queue.
        """
        if at_once and not (client.ready or client.streaming):
            if not client.paused or self._fits(client, len(data)):
                client.write(data)
        elif self._fits(client, len(data)):
            if not (client.ready or client.streaming):
                self._queue.append(client)
            client.ready.append(data)
            client.direct = False

    def pump(self) -> None:
        """Write to the sessions that waited for a new turn."""
        for _ in range(min(len(self._queue), self._limits.sends)):
            client = self._queue.popleft()
            is_blocked = client.streaming or client.held or client.paused
            if is_blocked or len(client.ready) != 1 or client in self._drained:
                self.send_ready(client)
                continue
            # The loop of a large fan-out, as in send_batch.
            data = client.ready.pop()
            client.unsent -= len(data)
            client.direct = True
            try:
                taken = client.send(data)
            except OSError:
                taken = 0
            if taken < len(data):
                client.write(data[taken:])

    def send_ready(self, client: Session) -> None:
        """Send what has waited for its turn, or for the end of a long answer."""
        if client.streaming or client.closed:
            return
        if client.ready:
            data = b"".join(client.ready)
            client.ready.clear()
            if not client.paused:
                client.unsent -= len(data)
            client.write(data)
        self.wake(client)

    def hold(self, client: Session, out: Sequence[bytes]) -> None:
        """Keep output until ``client.needed`` is visible. If too much is held, the connection is
        not read."""
        answers, client.answers = client.answers, 0
        data = out[0] if len(out) == 1 else b"".join(out)
        if not self._fits(client, len(data)):
            return
        marked = [part for part in out if isinstance(part, _MARKED)]
        client.held.append((client.needed, data, answers, marked))
        client.direct = False
        self._held[client] = None
        if client.unsent > self._limits.output_high_water and not client.stalled:
            client.stalled = True
            client.connection.pause_reading()

    def release(self, visible: int) -> None:
        """Send the held output whose operations are visible now."""
        waiting, self._held = self._held, {}
        are_few = len(waiting) <= self._limits.sends
        for client in waiting:
            held, parts = client.held, []
            while held and held[0][0] <= visible:
                parts.append(held.popleft()[1])
            if held:
                self._held[client] = None
            if parts:
                data = parts[0] if len(parts) == 1 else b"".join(parts)
                client.unsent -= len(data)
                self.send(client, data, are_few)
                self.wake(client)

    def holding(self) -> list[Session]:
        """The sessions that have held output."""
        return list(self._held)

    def take_held(self, client: Session) -> list[Held]:
        """Remove the output of a session that waits for its operations; the caller wakes it."""
        self._held.pop(client, None)
        taken = list(client.held)
        client.held.clear()
        client.unsent -= sum(len(data) for _, data, _, _ in taken)
        return taken

    def drained(self, client: Session) -> Deferred[None]:
        """Fires with None when all output of a session was sent, or the client has disconnected."""
        return self._drained.setdefault(client, Deferred())

    def note_drained(self, client: Session) -> None:
        """The transport has sent its buffer."""
        client.unsent = sum(len(data) for _, data, _, _ in client.held)
        client.unsent += sum(map(len, client.ready))
        self.wake(client)

    def forget(self, client: Session) -> None:
        """Drop the output of a session that has disconnected."""
        client.held.clear()
        client.answers = 0
        client.ready.clear()
        client.out.clear()
        client.parked.clear()
        self._held.pop(client, None)
        self._waiting_for.pop(client, None)
        waiting = self._drained.pop(client, None)
        if waiting is not None:
            waiting.callback(None)

    def wake(self, client: Session) -> None:
        """Continue with a session if nothing waits for it any more."""
        client.direct = not (
            client.held or client.ready or client.streaming or client.paused or client.closed
        )
        if client.stalled and not client.held and not client.closed:
            client.stalled = False
            self._resume(client)
        # A long answer being written waits for the transport alone: what is held or ready
        # follows it.
        if client in self._drained and (client.direct or (client.streaming and not client.paused)):
            self._drained.pop(client).callback(None)

    def _fits(self, client: Session, size: int) -> bool:
        if client.closed:
            return False
        limit, before = self._limits.output_limit, client.unsent
        client.unsent += size
        if client.unsent <= limit:
            self._waiting_for[client] = None
            self._grown += size
            if self._grown > self._limits.output_total >> 7:
                self._limit_total()
            return not client.closed and client.unsent <= limit
        if before > limit:
            # It was closed already, and its transport has not reported that yet.
            return False
        self._cut_off(client, limit)
        return False

    def _limit_total(self) -> None:
        """If too much waits for all sessions together, close some of them.

        The sum is computed again only when a small part of the limit has been added since. So it
        costs nothing for clients that read, and few are closed at once.
        """
        self._grown = 0
        closed_above = self._limits.output_limit
        sizes = {one: one.unsent for one in self._waiting_for if 0 < one.unsent <= closed_above}
        self._waiting_for = dict.fromkeys(sizes)
        limit, waits = self._limits.output_total, sum(sizes.values())
        if waits <= limit:
            return
        for client in victims(sizes, waits, limit, holder_of):
            del self._waiting_for[client]
            self._cut_off(client, limit, " for all together (by NUN_MAX_CONNECTIONS)")
            # Nothing more is kept for it until its transport reports the end.
            client.unsent = max(client.unsent, closed_above + 1)

    def _cut_off(self, client: Session, limit: int, of_all: str = "") -> None:
        self._counters.watchers_closed += 1
        self._log.warn(
            "closed {peer}: {unsent} bytes wait for it, the limit is {limit}{of_all}; the client"
            " reads too slowly for the keys it watches",
            peer=client.peer,
            unsent=client.unsent,
            limit=limit,
            of_all=of_all,
        )
        client.connection.abort("output limit")
