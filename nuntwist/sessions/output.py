"""Sends the output of sessions: at once, in a later turn, or when its operations are visible.

A change of a key with 5,000 watchers is 5,000 writes. So that these do not delay other sessions, a
turn writes to a limited number, and the rest follow in the next turns, in order. Sessions that wait
for an answer come first.

A session whose client reads too slowly is closed: the bytes that wait for one connection (held,
ready or in a full transport) never exceed ``Limits.output_limit``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.counters import Counters
from nuntwist.database.limits import Limits
from nuntwist.sessions.session import Client, Event


class Unsent(NamedTuple):
    """Output that waited for its operations.

    :ivar answers: how many commands it answered.
    :ivar events: the messages in it that answered no command.
    """

    client: Client
    answers: int
    events: list[Event]


class Delivery:
    """Sends the output of all sessions of a node.

    :param resume: called with a session that may be read again.
    """

    _log = Logger()

    def __init__(
        self, limits: Limits, counters: Counters, resume: Callable[[Client], None]
    ) -> None:
        self._limits = limits
        self._resume = resume
        self._counters = counters
        self._queue: deque[Client] = deque()
        self._held: dict[Client, None] = {}
        self._drained: dict[Client, Deferred[None]] = {}
        self._waiting_for: dict[Client, None] = {}
        self._grown = 0

    @property
    def busy(self) -> bool:
        """Whether output waits for the next turn."""
        return bool(self._queue)

    @property
    def pending(self) -> int:
        """Bytes that wait for slow clients, in all."""
        return sum(client.unsent for client in self._waiting_for)

    def send_batch(self, clients: list[Client], visible: int, last: int) -> None:
        """Send the output of a batch, or keep it until its operations are visible.

        This is the loop of a fan-out, so the common cases are written out without a call.

        :param visible: the last index that clients may know of.
        :param last: the index of the last operation.
        """
        sent, share, limit = 0, self._limits.sends, self._limits.output_limit
        queue = self._queue.append
        for client in clients:
            client.dirty = False
            out = client.out
            data = out[0] if len(out) == 1 else b"".join(out)
            out.clear()
            if client.needed > visible or client.held:
                # The state may have been replaced by one with a lower index.
                client.needed = min(client.needed, last)
                if client.needed > visible or client.held:
                    self.hold(client, data)
                    continue
            may_go = sent < share
            if client.answers:
                # An answer does not wait behind an event for thousands.
                may_go, client.answers = True, 0
            if client.events:
                client.events.clear()
            if client.direct:
                if may_go:
                    sent += 1
                    try:
                        taken = client.send(data)
                    except OSError:
                        taken = 0
                    if taken < len(data):
                        client.write(data[taken:])
                elif client.unsent + len(data) <= limit:
                    client.ready.append(data)
                    client.unsent += len(data)
                    client.direct = False
                    queue(client)
                else:
                    self._wait_for_a_turn(client, data)
            elif may_go:
                self.send(client, data)
            else:
                self._wait_for_a_turn(client, data)

    def send(self, client: Client, data: bytes) -> None:
        """Send bytes to a client, after what it was sent before."""
        if client.ready or client.streaming:
            self._keep(client, data)
        elif not client.paused or self._fits(client, len(data)):
            client.write(data)

    def _wait_for_a_turn(self, client: Client, data: bytes) -> None:
        if not client.ready and not client.streaming:
            self._queue.append(client)
        self._keep(client, data)

    def pump(self) -> None:
        """Write to the sessions that waited for a new turn."""
        queue, waited_for = self._queue.popleft, self._drained
        for _ in range(min(len(self._queue), self._limits.sends)):
            client = queue()
            if (
                client.streaming
                or client.held
                or client.paused
                or client.closed
                or (waited_for and client in waited_for)
            ):
                self._flush(client)
                continue
            # As _flush does it, without a call: here, too, go all the bytes of a fan-out.
            ready = client.ready
            data = ready[0] if len(ready) == 1 else b"".join(ready)
            ready.clear()
            client.unsent -= len(data)
            client.direct = True
            try:
                taken = client.send(data)
            except OSError:
                taken = 0
            if taken < len(data):
                client.write(data[taken:])

    def note_state(self, client: Client) -> None:
        """Recompute ``direct``, after one of the states it depends on has changed."""
        client.direct = not (
            client.held or client.ready or client.streaming or client.paused or client.closed
        )

    def hold(self, client: Client, data: bytes) -> None:
        """Keep bytes until ``client.needed`` is visible. If too much is held, the connection is not
        read."""
        answers, client.answers = client.answers, 0
        events, client.events = client.events, []
        if not self._fits(client, len(data)):
            return
        client.held.append((client.needed, data, answers, events))
        client.direct = False
        self._held[client] = None
        if client.unsent > self._limits.output_high_water and not client.stalled:
            client.stalled = True
            client.connection.pause_reading()

    def release(self, visible: int) -> None:
        """Send the held output whose operations are visible now."""
        sent, share, drained = 0, self._limits.sends, self._drained
        waiting, self._held = self._held, {}
        for client in waiting:
            held, parts = client.held, []
            while held and held[0][0] <= visible:
                data = held.popleft()[1]
                client.unsent -= len(data)
                parts.append(data)
            if held:
                self._held[client] = None
            if not parts:
                continue
            data = parts[0] if len(parts) == 1 else b"".join(parts)
            if sent >= share:
                self._wait_for_a_turn(client, data)
            elif (
                held
                or client.ready
                or client.streaming
                or client.paused
                or client.stalled
                or (drained and client in drained)
            ):
                sent += 1
                self.send(client, data)
            else:
                # With durability ``disk`` all answers of a busy node go this way.
                sent += 1
                client.direct = True
                try:
                    taken = client.send(data)
                except OSError:
                    taken = 0
                if taken < len(data):
                    client.write(data[taken:])
                continue
            if not held:
                self.wake(client)

    def take_held(self) -> list[Unsent]:
        """Remove and return all output that waits for its operations."""
        taken = []
        waiting, self._held = self._held, {}
        for client in waiting:
            answers, events = 0, list[Event]()
            for _, data, count, told in client.held:
                client.unsent -= len(data)
                answers += count
                events += told
            client.held.clear()
            taken.append(Unsent(client, answers, events))
            self.note_state(client)
        return taken

    def end_stream(self, client: Client) -> None:
        """A long answer has ended: send what was added meanwhile."""
        client.streaming = False
        if not client.closed:
            self._flush(client)

    def drained(self, client: Client) -> Deferred[None]:
        """Fires with None when all output of a session was sent, or the client has disconnected."""
        return self._drained.setdefault(client, Deferred())

    def note_drained(self, client: Client) -> None:
        """The transport has sent its buffer."""
        client.unsent = sum(len(data) for _, data, _, _ in client.held)
        client.unsent += sum(map(len, client.ready))
        self.wake(client)

    def forget(self, client: Client) -> None:
        """Drop the output of a session that has disconnected."""
        client.held.clear()
        client.answers = 0
        client.events = []
        client.ready.clear()
        client.out.clear()
        self._held.pop(client, None)
        self._waiting_for.pop(client, None)
        waiting = self._drained.pop(client, None)
        if waiting is not None:
            waiting.callback(None)

    def _flush(self, client: Client) -> None:
        if client.streaming:
            return
        if client.ready:
            data = b"".join(client.ready)
            client.ready.clear()
            if not client.paused:
                client.unsent -= len(data)
            client.write(data)
        self.wake(client)

    def wake(self, client: Client) -> None:
        """Continue with a session if nothing waits for it any more."""
        self.note_state(client)
        if client.stalled and not client.held and not client.closed:
            client.stalled = False
            self._resume(client)
        # A long answer being written waits for the transport alone: what is held or ready
        # follows it.
        behind = (client.held or client.ready) and not client.streaming
        if behind or client.paused:
            return
        waiting = self._drained.pop(client, None)
        if waiting is not None:
            waiting.callback(None)

    def _keep(self, client: Client, data: bytes) -> None:
        if self._fits(client, len(data)):
            client.ready.append(data)
            client.direct = False

    def _fits(self, client: Client, size: int) -> bool:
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
        """If too much waits for all sessions together, close those with the most output.

        The sum is computed again only when a small part of the limit has been added since. So it
        costs nothing for clients that read, and few are closed at once.
        """
        self._grown = 0
        self._waiting_for = {client: None for client in self._waiting_for if client.unsent}
        limit, waits = self._limits.output_total, sum(client.unsent for client in self._waiting_for)
        if waits <= limit:
            return
        for client in sorted(self._waiting_for, key=lambda one: one.unsent, reverse=True):
            waits -= client.unsent
            del self._waiting_for[client]
            self._cut_off(client, limit, " for all together (by NUN_MAX_CONNECTIONS)")
            # Nothing more is kept for it until its transport reports the end.
            client.unsent = max(client.unsent, self._limits.output_limit + 1)
            if waits <= limit - (limit >> 6):
                break

    def _cut_off(self, client: Client, limit: int, of_all: str = "") -> None:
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
