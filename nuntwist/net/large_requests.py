"""Decides when the node reads a large request: an HTTP body, a WebSocket message or a TCP line.

A request runs only when all of it is in memory. If the memory for input is short, the node stops
reading some large requests, and TCP makes their clients wait. Small requests never wait.

- A request is read only while its missing bytes would fit beside the bytes that have arrived. So
  the request that was read last can always be completed, and half-read requests cannot deadlock.
  This is Dijkstra's banker's algorithm for one resource.
- A request that is being read also *reserves* its missing bytes against requests that have not been
  admitted. It keeps only as much as its speed justifies, so a trickling client reserves little.
- The address that uses the least memory is admitted first.

While requests wait, the node makes room by ending stalled requests, and later those of an address
that is far above its share.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from nuntwist.base.clock import IClock
from nuntwist.net.buffer_memory import BufferMemory, holder_of_connection, peer_of
from nuntwist.net.interfaces import IConnection, IRequestReader
from nuntwist.net.timeouts import ConnectionTimeout, has_unread_input
from nuntwist.sessions.eviction import PROGRESS_BYTES, STALL_SECONDS, VISITOR, is_far_above_share

LARGE_BYTES: Final = 64 << 10
"""The size above which a request is large. Each time that so many more bytes of it have arrived,
its timeout starts again, so a slow line can carry a request of any size."""
CHECK_SECONDS: Final = 0.05
MAKE_ROOM_SECONDS: Final = 1.0
"""The time between two searches for requests to end. Each examines all counted connections."""
SPEED_SECONDS: Final = 0.5
"""The time over which the speed of a request is measured."""
RESERVED_SECONDS: Final = 60.0
"""A request reserves at most the bytes that arrive in this time at its current speed."""
FAIR_SHARE_SECONDS: Final = 15.0
"""How long a request waits before an address that is far above its share has to make room."""
MAX_WAIT_SECONDS: Final = 300.0
MAX_WAITING: Final = 256
"""How many requests may wait. The kernel buffers the input of each."""
NO_ROOM: Final = b"the node has no memory for this request now: try again later"


@dataclass(slots=True, eq=False, kw_only=True)
class _LargeRequest:
    """The progress of one request. Sizes are in bytes.

    :ivar missing: the most that may still arrive.
    :ivar measured: what had arrived at ``measured_at``, when its speed was last measured.
    :ivar since: when it last made progress, or began to wait.
    :ivar may_wait: False for a back end or the admin.
    """

    connection: IRequestReader
    address: str
    may_wait: bool
    since: float
    received: int = 0
    missing: int = 0
    reserved: int = 0
    measured: int = 0
    measured_at: float = 0.0


class LargeRequests:
    """The large requests that have begun to arrive.

    :param memory: counts the input of all connections.
    :param timeout: the timeout of incomplete requests.
    :param report: called with the name of a counter, and a description of the client.
    """

    def __init__(
        self,
        memory: BufferMemory,
        timeout: ConnectionTimeout,
        clock: IClock,
        report: Callable[[str, str], object],
    ) -> None:
        self._memory = memory
        self._timeout = timeout
        self._seconds = clock.seconds
        self._report = report
        self._reading: dict[IConnection, _LargeRequest] = {}
        self._waiting: dict[IConnection, _LargeRequest] = {}
        self._reserved = 0
        self._make_room_at = 0.0
        self._checks = ConnectionTimeout(CHECK_SECONDS, clock, lambda _: self._check())

    def track(self, connection: IRequestReader, received: int, announced: int, limit: int) -> None:
        """Record the progress of a connection's request, and make it wait if there is no room.

        :param announced: the bytes that the request is known to have at least.
        :param limit: the bytes that it can have at most.
        """
        if announced <= LARGE_BYTES or received < PROGRESS_BYTES:
            return
        # A request of unknown length must not wait until nearly all the memory is free.
        plausible = max(announced + LARGE_BYTES, self._memory.limit // 2)
        missing = max(0, min(limit, plausible, self._memory.limit) - received)
        request = self._reading.get(connection) or self._waiting.get(connection)
        is_new = request is None
        if request is None:
            rank, address, _ = holder_of_connection(connection)
            request = _LargeRequest(
                connection=connection,
                address=address,
                may_wait=rank == VISITOR,
                since=self._seconds(),
            )
        self._note_progress(request, received, missing)
        if is_new:
            is_next = not self._waiting and self._fits(request, is_first_of_address=False)
            if is_next or not request.may_wait:
                self._begin_reading(request)
            else:
                self._wait(request)
        elif request.may_wait and connection in self._reading and missing > self._memory.room:
            self._wait(request)
        if self not in self._checks:
            self._checks.start(self)

    def forget(self, connection: IConnection) -> None:
        """Forget a connection's request, which is complete or has failed."""
        if (request := self._reading.pop(connection, None)) is not None:
            self._reserve(request, 0)
        elif (request := self._waiting.pop(connection, None)) is not None:
            request.connection.wait_for_memory(False)

    def stop(self) -> None:
        """Cancel the timer."""
        self._checks.stop()

    def _note_progress(self, request: _LargeRequest, received: int, missing: int) -> None:
        if received // PROGRESS_BYTES > request.received // PROGRESS_BYTES:
            request.since = self._seconds()
        if received // LARGE_BYTES > request.received // LARGE_BYTES:
            self._timeout.start(request.connection)
        request.received = received
        request.missing = missing
        self._reserve(request, request.reserved)

    def _reserve(self, request: _LargeRequest, size: int) -> None:
        size = max(0, min(size, request.missing))
        self._reserved += size - request.reserved
        request.reserved = size

    def _fits(self, request: _LargeRequest, *, is_first_of_address: bool) -> bool:
        room = self._memory.room - self._reserved
        if self._reserved:
            # Some room is left for small requests, and more for other addresses.
            room -= self._memory.limit // (8 if is_first_of_address else 4)
        return request.missing <= room

    def _begin_reading(self, request: _LargeRequest) -> None:
        self._reading[request.connection] = request
        self._reserve(request, request.missing)
        request.since = self._seconds()
        request.measured_at = request.since
        request.measured = request.received

    def _wait(self, request: _LargeRequest) -> None:
        self.forget(request.connection)
        self._waiting[request.connection] = request
        request.since = self._seconds()
        request.connection.wait_for_memory(True)
        if len(self._waiting) > MAX_WAITING:
            counts = Counter(waiting.address for waiting in self._waiting.values())
            newest_first = reversed(self._waiting.values())
            self._refuse(max(newest_first, key=lambda waiting: counts[waiting.address]))

    def _refuse(self, request: _LargeRequest, event: str = "requests_refused") -> None:
        connection = request.connection
        self._report(event, f"{peer_of(connection)}, which had sent {request.received} bytes")
        self.forget(connection)
        self._memory.set_size(connection, 0)
        connection.refuse_request()

    def _check(self) -> None:
        now = self._seconds()
        for request in self._reading.values():
            if (elapsed := now - request.measured_at) >= SPEED_SECONDS:
                speed = (request.received - request.measured) / elapsed
                self._reserve(request, int(speed * RESERVED_SECONDS))
                request.measured = request.received
                request.measured_at = now
        if self._waiting:
            self._admit_waiting()
        if self._waiting and now >= self._make_room_at:
            self._make_room_at = now + MAKE_ROOM_SECONDS
            self._make_room()
        if self._reading or self._waiting:
            self._checks.start(self)

    def _usage_by_address(self) -> Counter[str]:
        usage = self._memory.usage_by_address()
        for request in self._reading.values():
            usage[request.address] += request.reserved
        return usage

    def _in_fair_order(self) -> list[_LargeRequest]:
        """Sort the waiting requests by the memory that their address would use before each."""
        usage = self._usage_by_address()
        usage_before = {}
        for request in self._waiting.values():
            usage_before[request] = usage[request.address]
            usage[request.address] += request.missing
        return sorted(usage_before, key=usage_before.__getitem__)

    def _admit_waiting(self) -> None:
        served = {request.address for request in self._reading.values() if request.reserved}
        room = self._memory.room - self._reserved
        if not any(
            self._fits(request, is_first_of_address=request.address not in served)
            for request in self._waiting.values()
            if request.missing <= room
        ):
            # Sorting would examine all counted connections.
            return
        for request in self._in_fair_order():
            if request.missing > room:
                continue
            if self._fits(request, is_first_of_address=request.address not in served):
                served.add(request.address)
                self.forget(request.connection)
                self._begin_reading(request)
                self._timeout.start(request.connection)

    def _make_room(self) -> None:
        now = self._seconds()
        for request in tuple(self._reading.values()):
            is_stalled = request.may_wait and now - request.since >= STALL_SECONDS
            if is_stalled and not has_unread_input(request.connection.transport):
                self._refuse(request, "unfinished_closed")
        for request in self._in_fair_order():
            if now - request.since >= FAIR_SHARE_SECONDS:
                self._enforce_fair_share(request)
                self._resolve_deadlock()
                break
        for request in tuple(self._waiting.values()):
            if now - request.since >= MAX_WAIT_SECONDS:
                self._refuse(request)

    def _enforce_fair_share(self, waiting: _LargeRequest) -> None:
        """End the newest requests of addresses that even then are far above their share."""
        usage = self._usage_by_address()
        needed = usage[waiting.address] + waiting.missing
        for request in reversed([*self._reading.values(), *self._waiting.values()]):
            if self._fits(waiting, is_first_of_address=True):
                return
            size = request.received + request.reserved
            is_worthwhile = request.may_wait and size > 2 * LARGE_BYTES
            if is_worthwhile and is_far_above_share(usage[request.address] - size, needed):
                usage[request.address] -= size
                self._refuse(request, "unfinished_closed")
        self._close_other_buffers(waiting, needed)

    def _close_other_buffers(self, waiting: _LargeRequest, needed: int) -> None:
        """Close connections of addresses that hold far over ``needed`` bytes outside the queue, as
        in many small requests, until the missing bytes of a waiting request are free."""
        usage = Counter[str]()
        for connection in self._memory.connections():
            if waiting.missing <= self._memory.room:
                return
            rank, address, _ = holder_of_connection(connection)
            if rank != VISITOR or connection in self._waiting:
                continue
            if is_far_above_share(usage[address], needed):
                self.forget(connection)
                self._memory.close(connection)
            else:
                usage[address] += self._memory.size_of(connection)

    def _resolve_deadlock(self) -> None:
        """Refuse a request if the waiting ones alone leave no room for any of them, which can
        happen after the limit has shrunk, or with very long requests of unknown length."""
        waiting = self._waiting.values()
        room = self._memory.limit - sum(map(self._memory.size_of, self._waiting))
        if waiting and all(request.missing > room for request in waiting):
            self._refuse(max(waiting, key=lambda request: request.received))
