"""The output of one session: one queue of responses and events, in the order of sending.

The queue has four consecutive parts, each of which may be empty::

    transport ◀── ready │ held │ current batch │ parked

- *Parked* responses wait until the session has been sent the changes of its own writes. So events
  are added ahead of them, and the responses to later writes behind them.
- The *current batch* waits until ``Batches.commit`` writes its log entries, at the latest at the
  end of the reactor iteration. It then becomes one item.
- *Held* batches wait until their log index is visible (durable and replicated as configured).
- *Ready* batches wait for their turn in a large fan-out, or for the end of a long response.

An item skips each part in which it has nothing to wait for. Usually that is all but the current
batch, which :meth:`Output.end_batches` then writes directly to the socket.
:mod:`nuntwist.core.sessions.delivery` sends everything else, and enforces the limits. While the
queue is empty, a visible event and the response to a fast ``get`` are written without entering it.
Only a published message may overtake held batches; see :meth:`Output.advance_messages`.

Output that leaves the queue is counted for :mod:`nuntwist.core.sessions.flow_control`.
"""

import math
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from typing import Final, Literal, Protocol

from msgspec import Struct, structs

from nuntwist.core.sessions.flow_control import FlowControl

BEHIND: Final = 64 << 10
"""The bytes of unsent output above which the watches of a session skip states. If that much is
ready to send, the session counts as a slow reader."""
_NO_PING: Final = (1 << 30) - 1
"""The distance to the next ping without flow control. Python computes faster below 2**30."""

type OutputKind = Literal["response", "read", "watch", "parked", "event", "message", "batch"]
"""The kind of a queued piece of output. It decides what happens to the output if commits stall:

- ``response``  responses to calls that may have written. Their outcome is reported as unknown.
- ``read``    responses to reads that ran while entries were uncommitted. They fail as unavailable.
- ``watch``   the same for a ``watch`` of the JSON dialect, whose subscriptions must end too.
- ``parked``  responses that are or were parked. They are sent if their own index is visible.
- ``event``   a message that is not a response. It stays held.
- ``message`` a published message that is not in the log. It stays held too.
- ``batch``   the joined items of a batch. Its parts are treated by their kinds.
"""
type Outcome = Literal["held", "ready", "due", "no memory"]
"""Why a session's batch of output was not written directly to the socket. ``held`` waits for the
log, and ``ready`` waits for a later reactor iteration. ``due`` has left the queue, and the caller
must pass it to ``Delivery.send``. ``no memory`` means that the output was discarded."""


class Item(Struct, frozen=True, eq=False, gc=False):
    """One encoded piece of a session's output queue. All recipients of an event share one item.

    :ivar index: the log index that must be visible before it is sent. The parts of a batch wait for
        the log index of the batch; their own log indexes matter only if commits stall and the batch
        is split up.
    :ivar calls: how many responses it contains.
    :ivar parts: the items of which a batch consists.
    """

    kind: OutputKind
    data: bytes
    index: int = 0
    calls: int = 0
    parts: Sequence[Item] = ()


class _Recipient(Protocol):
    """What this module uses of :class:`nuntwist.core.sessions.session.Session`."""

    output: Output

    @property
    def send(self) -> Callable[[bytes], int]:
        """Writes directly to the socket."""

    @property
    def write(self) -> Callable[[bytes], None]:
        """Passes bytes to the transport."""


_EMPTY: Final = Item("batch", b"")


def _batch_of(parts: list[Item], index: int) -> Item:
    if len(parts) == 1:
        part = parts[0]
        return Item("batch", part.data, index, part.calls, [part])
    pieces = []
    calls = 0
    for part in parts:
        pieces.append(part.data)
        calls += part.calls
    return Item("batch", b"".join(pieces), index, calls, parts.copy())


def _compacted(batch: Item) -> Item:
    """Merge the parts of a batch into one if all of them are responses of the kind ``response``.

    Parts are kept only so that they can be treated differently when commits stall, and these would
    all be treated alike. A separate object for each response would take memory that no limit
    counts.
    """
    if any(part.kind != "response" for part in batch.parts):
        return batch
    return structs.replace(batch, parts=[Item("response", batch.data, batch.index, batch.calls)])


def _joined(items: Sequence[Item]) -> bytes:
    return items[0].data if len(items) == 1 else b"".join([item.data for item in items])


@dataclass(slots=True, eq=False)
class Output:
    """The output of one session. Only its methods change it.

    Invariants:

    - ``ready + held + parked <= len(items)``; the remaining items are the current batch.
    - A batch is sent only when ``index``, as it was at the end of that batch, is visible.
    - Responses leave in their order, and so do events, and the messages of one sender. A response
      overtakes an event only when :mod:`nuntwist.core.commit.stalls` takes the held batches apart.
    - ``index`` falls only through :meth:`limit_index`, or if a full sync has shortened the log.
    - ``direct`` is true exactly if nothing is ready or held, and the output is not paused,
      streaming or discarded. It is stored for the fast paths.
    - After :meth:`discard` nothing is sent, so a client never gets output with a gap in it.

    :ivar items: the queue.
    :ivar ready: how many items are ready.
    :ivar held: how many items are held.
    :ivar parked: how many items are parked.
    :ivar index: the index of the last log entry on which the output so far depends.
    :ivar own_index: the same for the session's own calls, without the events that it is sent.
    :ivar dirty: whether the session is listed in ``Delivery.dirty``.
    :ivar direct: whether a batch whose log index is visible may be written to the socket at once.
    :ivar paused: whether the buffer of the transport is full.
    :ivar streaming: whether a long response is being sent, so that nothing else may be written.
    :ivar discarded: whether the session has disconnected or exceeded a limit of output.
    :ivar unsent: the bytes that are ready, held or parked, or were given to a paused transport.
    :ivar ready_bytes: those of them that are ready.
    :ivar flow: the flow control of a visitor or a browser that watches; otherwise None.
    :ivar until_ping: the bytes that may be written before :meth:`ping` must be called.
    :ivar congested: a copy of ``flow.is_congested``, for the fast paths.
    :ivar room: how many more bytes of responses the session may produce before it must yield.
    """

    items: list[Item] = field(default_factory=list)
    ready: int = 0
    held: int = 0
    parked: int = 0
    index: int = 0
    own_index: int = 0
    dirty: bool = False
    direct: bool = True
    paused: bool = False
    streaming: bool = False
    discarded: bool = False
    unsent: int = 0
    ready_bytes: int = 0
    flow: FlowControl | None = None
    until_ping: int = _NO_PING
    congested: bool = False
    room: int = 0

    # -- the log index -----------------------------------------------------------------------

    def depend_on(self, index: int) -> None:
        """Hold back the current batch, and all later output, until the log entry at ``index`` is
        visible (durable and replicated as configured)."""
        if index > self.index:
            self.index = index
        if index > self.own_index:
            self.own_index = index

    def limit_index(self, index: int) -> None:
        """Lower the log index that new output waits for to at most ``index``.

        This is used when later entries need no longer be awaited: the session's own write concern
        was met, commits have stalled, or a full sync has replaced the log.
        """
        self.index = min(self.index, index)

    # -- the current batch -------------------------------------------------------------------

    def set_room(self, room: int) -> None:
        """Set how many bytes of responses the session may produce before it must yield."""
        self.room = room

    def add_responses(
        self, kind: OutputKind, data: bytes, calls: int, index: int, cost: int
    ) -> None:
        """Add the responses to consecutive calls. No responses may be parked (see :meth:`park`) at
        this time. The caller must then call :meth:`mark_dirty`.

        :param index: a log index that must be visible before these responses are sent, in addition
            to any that was passed to :meth:`depend_on`.
        :param cost: the bytes to subtract from ``room``.
        """
        if index > self.index:
            self.index = index
        if calls:
            self.items.append(Item(kind, data, self.index, calls))
        if cost:
            self.room -= cost

    def mark_dirty(self) -> bool:
        """Mark the session as having output in the current batch.

        :return: True the first time in each batch that has output. The caller must then append the
            session to ``Delivery.dirty``.
        """
        if self.dirty or len(self.items) == self.ready + self.held + self.parked:
            return False
        self.dirty = True
        return True

    @staticmethod
    def add_event[Session: _Recipient](
        sessions: Iterable[Session], event: Item, dirty: list[Session]
    ) -> None:
        """Add an event to the output of the given sessions, and append each session to ``dirty``
        unless it is listed already. This method handles all sessions in one loop to avoid a
        function call per watcher."""
        index = event.index
        for session in sessions:
            output = session.output
            if output.parked:
                output.items.insert(-output.parked, event)
            else:
                output.items.append(event)
            if index > output.index:
                output.index = index
            if not output.dirty:
                output.dirty = True
                dirty.append(session)

    def park(self, data: bytes, calls: int, index: int) -> None:
        """Add responses that depend on a log index, and keep them back until :meth:`unpark`."""
        self.items.append(Item("parked", data, index, calls))
        self.parked += 1
        self.unsent += len(data)
        self.room -= len(data)

    def unpark(self, before: float = math.inf) -> None:
        """Move responses that :meth:`park` has held back into the current batch. The caller must
        then call :meth:`mark_dirty`.

        :param before: a log index. The first response that depends on it stays parked, with all
            later ones.
        """
        start = len(self.items) - self.parked
        stop = start
        while stop < len(self.items) and self.items[stop].index < before:
            stop += 1
        if released := self.items[start:stop]:
            data = _joined(released)
            calls = sum(item.calls for item in released)
            self.items[start:stop] = [Item("parked", data, released[-1].index, calls)]
            self.parked -= len(released)
            self.unsent -= len(data)

    @staticmethod
    def end_batches[Session: _Recipient](
        sessions: Iterable[Session], visible: int, last: int, events_at_once: bool
    ) -> Iterator[tuple[Session, Outcome, bytes]]:
        """End the current batch of each session, and write it to the socket if nothing delays it.
        This is the hot loop of a fan-out, so the usual cases call no helper.

        :param visible: the last log index that may be revealed to clients.
        :param last: the log index of the last entry.
        :param events_at_once: False keeps a batch without responses for a later reactor iteration.
        :return: yields each session whose batch was not written, with the reason and the bytes of
            the batch.
        """
        batch = _EMPTY
        for session in sessions:
            output = session.output
            output.dirty = False
            items = parts = output.items
            if not output.direct or output.parked:
                parts = items[output.ready + output.held : len(items) - output.parked]
            # Watchers of the same key have identical output, so reuse the bytes that were joined
            # for the previous session.
            if parts != batch.parts:
                try:
                    batch = _batch_of(parts, output.index)
                except MemoryError:
                    output.discard()
                    yield session, "no memory", b""
                    continue
            data = batch.data
            if parts is not items or output.index > visible:
                if output.index > last:
                    # A full sync has replaced the log with a shorter one, so the awaited log index
                    # no longer exists.
                    output.index = last
                    output.own_index = min(output.own_index, last)
                if batch.index != output.index:
                    batch = structs.replace(batch, index=output.index)
                yield session, output._delay(batch, visible, events_at_once), data
            elif events_at_once or batch.calls:
                items.clear()
                output.until_ping -= len(data)
                if output.until_ping <= 0:
                    data += output.ping()
                try:
                    taken = session.send(data)
                except OSError:
                    taken = 0
                if taken < len(data):
                    session.write(data[taken:])
            else:
                output.items = [batch]
                output.ready = 1
                output.ready_bytes = len(data)
                output.unsent += len(data)
                output.direct = False
                yield session, "ready", data

    def _delay(self, batch: Item, visible: int, events_at_once: bool) -> Outcome:
        """Queue a batch that cannot be written directly to the socket, and return what it waits
        for."""
        if batch.calls > 1 and len(batch.parts) > 1:
            batch = _compacted(batch)
        start = self.ready + self.held
        self.items[start : len(self.items) - self.parked] = (batch,)
        if batch.index > visible or self.held:
            self.held += 1
        elif events_at_once or batch.calls:
            del self.items[start]
            return "due"
        else:
            self.ready += 1
            self.ready_bytes += len(batch.data)
        self.unsent += len(batch.data)
        self.direct = False
        return "held" if self.held else "ready"

    # -- held batches ------------------------------------------------------------------------

    def held_batches(self) -> list[Item]:
        """Return the batches that are waiting for their log entries to commit, oldest first."""
        return self.items[self.ready : self.ready + self.held]

    def holds_until(self, index: int) -> bool:
        """Whether a held batch waits for a log index up to ``index``."""
        return self.held > 0 and self.items[self.ready].index <= index

    def advance_messages(self) -> bool:
        """Move the published messages of the last held batch ahead of the batches that wait for
        later log entries. A message still waits for the session's own calls, because its right to
        the message may come from the entries that those calls have seen.

        :return: whether that batch had messages.
        """
        last = self.ready + self.held - 1
        batch = self.items[last]
        messages = [part for part in batch.parts if part.kind == "message"]
        if not messages:
            return False
        if len(messages) < len(batch.parts):
            others = [part for part in batch.parts if part.kind != "message"]
            self.items[last] = _batch_of(others, batch.index)
        else:
            del self.items[last]
            self.held -= 1
        for index, group in groupby(messages, lambda message: max(message.index, self.own_index)):
            end = self.ready + self.held
            position = bisect_right(self.items, index, self.ready, end, key=attrgetter("index"))
            self.items.insert(position, _batch_of(list(group), index))
            self.held += 1
        return True

    def unsent_responses(self) -> int:
        """Return the number of responses that are still queued, and so can still be replaced by
        errors."""
        return sum([item.calls for item in self.items])

    def release(self, visible: int) -> bool:
        """Make the held batches ready whose log index is visible.

        :return: whether they are the first ready ones, so that the caller must get them sent.
        """
        before = self.ready
        while self.held and self.items[self.ready].index <= visible:
            self.ready_bytes += len(self.items[self.ready].data)
            self.held -= 1
            self.ready += 1
        return not before and self.ready > 0

    def take_held(self) -> list[Item]:
        """Remove and return all held batches."""
        batches = self.held_batches()
        del self.items[self.ready : self.ready + self.held]
        self.held = 0
        self.unsent -= sum(len(batch.data) for batch in batches)
        self._update_direct()
        return batches

    def hold_events(self, events: list[Item]) -> int:
        """Put events that :meth:`take_held` has removed back into the queue as one batch, which
        waits for their log entries to commit. Return the size of the batch in bytes."""
        batch = _batch_of(events, max(event.index for event in events))
        self.items.insert(self.ready + self.held, batch)
        self.held += 1
        self.unsent += len(batch.data)
        self.direct = False
        return len(batch.data)

    # -- ready batches -----------------------------------------------------------------------

    def add_ready(self, data: bytes) -> None:
        """Queue bytes whose log entries are visible, ahead of the held batches."""
        self.items.insert(self.ready, Item("batch", data))
        self.ready += 1
        self.ready_bytes += len(data)
        self.unsent += len(data)
        self.direct = False

    def take_ready(self) -> bytes:
        """Remove the batches that are ready to send, and return their bytes. There must be at least
        one, and no long response may be streaming."""
        if len(self.items) == 1:
            data = self.items.pop().data
        else:
            data = _joined(self.items[: self.ready])
            del self.items[: self.ready]
        self.ready = 0
        self.ready_bytes = 0
        if not self.paused:
            self.unsent -= len(data)
            self.direct = not self.held
        return data

    # -- the transport -----------------------------------------------------------------------

    @property
    def is_delayed(self) -> bool:
        """Whether earlier output is still unsent, either in this queue or in the transport's full
        buffer."""
        return bool(self.paused or self.held or self.ready)

    @property
    def is_full(self) -> bool:
        """Whether output piles up that could be sent. Held and parked output does not count,
        because it waits for the log, and not for the client."""
        return self.paused or self.ready_bytes > BEHIND

    @property
    def must_skip_states(self) -> bool:
        """Whether so much output is on its way, for any reason, that the watches skip states."""
        # Direct output waits for nothing, which saves two tests for each watcher.
        return self.congested or (not self.direct and (self.paused or self.unsent > BEHIND))

    def set_paused(self, paused: bool) -> None:
        """Record that the buffer of the transport has become full, or empty again."""
        self.paused = paused
        if not paused:
            queued = self.items[: self.ready + self.held]
            parked = self.items[len(self.items) - self.parked :]
            self.unsent = sum(len(item.data) for item in queued + parked)
        self._update_direct()

    def count_buffered(self, size: int) -> None:
        """Count bytes as unsent that are written to the transport while its buffer is full."""
        self.unsent += size

    def set_streaming(self, streaming: bool) -> None:
        """Record that a long response begins or has ended."""
        self.streaming = streaming
        self._update_direct()

    def discard(self) -> None:
        """Drop all queued output. ``Delivery`` also drops any output that is added later."""
        self.items.clear()
        self.ready = 0
        self.ready_bytes = 0
        self.held = 0
        self.parked = 0
        self.discarded = True
        self.flow = None
        self.congested = False
        self.direct = False

    def _update_direct(self) -> None:
        self.direct = not (
            self.held or self.ready or self.paused or self.streaming or self.discarded
        )

    # -- flow control ------------------------------------------------------------------------

    def begin_pings(self, flow: FlowControl) -> bytes:
        """Count the output from now on, because the session begins to watch.

        :return: the first ping, which measures the line before the first load fills it.
        """
        self.flow = flow
        self.until_ping = flow.interval
        return flow.last_ping()

    def with_ping(self, data: bytes) -> bytes:
        """Count bytes that are about to be written, and return them with a ping if one is due. The
        hot loops of a fan-out do the same without this call."""
        self.until_ping -= len(data)
        return data if self.until_ping > 0 else data + self.ping()

    def ping(self) -> bytes:
        """Return a ping if one is due, or else empty bytes. ``until_ping`` must be used up."""
        if (flow := self.flow) is None:
            self.until_ping = _NO_PING
            return b""
        frame = flow.count(flow.interval - self.until_ping)
        self.until_ping = flow.interval
        self.congested = flow.is_congested
        return frame

    def bytes_before_heartbeat(self) -> int:
        """Return how many bytes may be queued ahead of the ping of a heartbeat. Without flow
        control, those are all bytes since the last call."""
        if (flow := self.flow) is not None:
            return flow.unconfirmed + flow.interval - self.until_ping
        written = _NO_PING - self.until_ping
        self.until_ping = _NO_PING
        return written

    def pong(self, payload: bytes) -> bool:
        """Handle a pong; see :meth:`FlowControl.pong`."""
        flow = self.flow
        if flow is None or not flow.pong(payload):
            return False
        self.congested = flow.is_congested
        return True
