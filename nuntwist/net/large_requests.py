"""Decides when the node reads a large request: an HTTP body, a WebSocket message or a TCP line.

A request runs only when all of it is in memory. If the memory for input is short, the node stops
reading some large requests, and TCP makes their clients wait. Small requests never wait.

- A request is read only while its missing bytes would fit beside the bytes that have arrived. So
  the request that was read last can always be completed, and half-read requests cannot deadlock.
  This is Dijkstra's banker's algorithm for one resource.
- A request that is being read also *reserves* its missing bytes against requests that have not been
  admitted. It keeps only as much as its speed justifies, so a trickling client reserves little.
- The address that has used the least memory recently is admitted first. So a client
  that was ended gains nothing by reconnecting.

While requests wait, the node ends stalled ones, and later those of an address that is far above its
share. A burst needs no more than that, because its queue keeps moving. If the queue stands still,
the memory is *congested*. Then small buffers, a long queue, and the slow or numerous requests of
other addresses give way too.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from nuntwist.base.clock import IClock
from nuntwist.core.sessions.eviction import (
    PROGRESS_BYTES,
    STALL_SECONDS,
    VISITOR,
    is_far_above_share,
)
from nuntwist.net.buffer_memory import SMALL_BYTES, InputMemory, owner_of_connection, peer_of
from nuntwist.net.interfaces import IConnection, IRequestReader
from nuntwist.net.timeouts import ConnectionTimeout, has_unread_input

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
SLOW_DIVISOR: Final = 16
"""A request is *slow* if the memory that it holds and reserves, divided by this, does not arrive
within ``STALL_SECONDS``. For 1 MiB, that is a line of under 64 kbit/s."""
AVERAGE_SAMPLES: Final = 60
"""The span of the moving average of an address's memory, in periods of ``MAKE_ROOM_SECONDS``."""
STANDSTILL_SECONDS: Final = 4.0
"""Congestion begins when the head of the queue has not been admitted for this long."""
CONGESTION_SECONDS: Final = 30.0
"""How long congestion lasts, so that the next chunks of an upload need not wait for it again."""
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
    :ivar paced: what had arrived at ``paced_at``, when it last proved not to be slow.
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
    paced: int = 0
    paced_at: float = 0.0

    @property
    def size(self) -> int:
        """The bytes that the request holds and reserves."""
        return self.received + self.reserved

    @property
    def is_half_read(self) -> bool:
        """Whether more has arrived than the node reads before it admits a request."""
        return self.received > SMALL_BYTES


class LargeRequests:
    """The large requests that have begun to arrive.

    :param memory: counts the input of all connections.
    :param timeout: the timeout of incomplete requests.
    :param report: called with the name of a counter, and a description of the client.
    """

    def __init__(
        self,
        memory: InputMemory,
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
        self._average_usage = Counter[str]()
        self._make_room_at = 0.0
        self._queue_moved_at = 0.0
        self._congested_until = 0.0
        self._checks = ConnectionTimeout(CHECK_SECONDS, clock, lambda _: self._check())

    def track(self, connection: IRequestReader, received: int, announced: int, limit: int) -> None:
        """Record the progress of a connection's request, and make it wait if there is no room.

        :param announced: the bytes that the request is known to have at least.
        :param limit: the bytes that it can have at most.
        """
        if announced <= LARGE_BYTES or received < PROGRESS_BYTES:
            return
        # A request of unknown length must not wait until nearly all the memory is free.
        share = self._memory.limit // (3 if self._memory.is_congested else 2)
        plausible = max(announced + LARGE_BYTES, share)
        missing = max(0, min(limit, plausible, self._memory.limit) - received)
        request = self._reading.get(connection) or self._waiting.get(connection)
        is_new = request is None
        if request is None:
            rank, address, _ = owner_of_connection(connection)
            request = _LargeRequest(
                connection=connection,
                address=address,
                may_wait=rank == VISITOR,
                since=self._seconds(),
            )
        self._note_progress(request, received, missing)
        if is_new:
            self._memory.begin_large(connection)
            is_next = not self._waiting and self._fits(request, has_priority=False)
            if is_next or not request.may_wait:
                self._begin_reading(request)
            else:
                self._wait(request)
        elif (
            request.may_wait
            and connection in self._reading
            and missing > self._memory.room_for_large
        ):
            self._wait(request)
        if self not in self._checks:
            self._checks.start(self)

    def forget(self, connection: IConnection) -> None:
        """Forget a connection's request, which is complete or has failed."""
        if connection in self._reading or connection in self._waiting:
            self._memory.end_large(connection)
            self._remove(connection)

    def stop(self) -> None:
        """Cancel the timer."""
        self._checks.stop()

    def _remove(self, connection: IConnection) -> None:
        if (request := self._reading.pop(connection, None)) is not None:
            self._reserve(request, 0)
        elif (request := self._waiting.pop(connection, None)) is not None:
            request.connection.wait_for_memory(False)

    def _note_progress(self, request: _LargeRequest, received: int, missing: int) -> None:
        if received // PROGRESS_BYTES > request.received // PROGRESS_BYTES:
            request.since = self._seconds()
        if received // LARGE_BYTES > request.received // LARGE_BYTES:
            self._timeout.start(request.connection)
        if received - request.paced >= request.size // SLOW_DIVISOR:
            request.paced = received
            request.paced_at = self._seconds()
        request.received = received
        request.missing = missing
        self._reserve(request, request.reserved)

    def _reserve(self, request: _LargeRequest, size: int) -> None:
        size = max(0, min(size, request.missing))
        self._reserved += size - request.reserved
        request.reserved = size

    def _fits(self, request: _LargeRequest, *, has_priority: bool = True) -> bool:
        room = self._memory.room_for_large - self._reserved
        # Some room is left for small requests, and more for other addresses. A half-read request
        # may use that room, because it frees its memory only when it is complete.
        if self._reading and not request.is_half_read:
            room -= self._memory.limit // (8 if has_priority else 4)
        return request.missing <= room

    def _begin_reading(self, request: _LargeRequest) -> None:
        self._reading[request.connection] = request
        self._reserve(request, request.missing)
        request.since = self._seconds()
        request.paced_at = request.since
        request.measured_at = request.since
        request.measured = request.received

    def _wait(self, request: _LargeRequest) -> None:
        self._remove(request.connection)
        if not self._waiting:
            self._queue_moved_at = self._seconds()
        self._waiting[request.connection] = request
        request.since = self._seconds()
        request.connection.wait_for_memory(True)
        self._trim_queue()

    def _trim_queue(self) -> None:
        while self._is_queue_full():
            counts = Counter(waiting.address for waiting in self._waiting.values())
            newest_first = reversed(self._waiting.values())
            self._refuse(max(newest_first, key=lambda waiting: counts[waiting.address]))

    def _is_queue_full(self) -> bool:
        """Whether too many requests wait. During congestion, their first bytes must also leave half
        of the memory for reading any of them."""
        waiting = self._waiting.values()
        held = sum(request.received for request in waiting if not request.is_half_read)
        is_too_large = held + self._memory.kept_by_small > self._memory.limit // 2
        return (is_too_large and self._memory.is_congested) or len(waiting) > MAX_WAITING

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
        if self._waiting and now - self._queue_moved_at >= STANDSTILL_SECONDS:
            self._congested_until = now + CONGESTION_SECONDS
        self._memory.set_congested(now < self._congested_until)
        if now >= self._make_room_at:
            self._make_room_at = now + MAKE_ROOM_SECONDS
            self._update_average_usage()
            self._trim_queue()
            if self._waiting:
                self._make_room()
        self._admit_waiting()
        if self._reading or self._waiting or self._memory.is_congested:
            self._checks.start(self)
        else:
            self._average_usage.clear()

    def _admitted_usage(self) -> Counter[str]:
        """Return the bytes of each address's admitted requests."""
        usage = Counter[str]()
        for request in (*self._reading.values(), *self._waiting.values()):
            if request.is_half_read or request.connection in self._reading:
                usage[request.address] += request.size
        return usage

    def _update_average_usage(self) -> None:
        usage = self._usage_by_address()
        if self._memory.is_congested:
            # Waiting counts, so that a new address goes before those that keep the queue full.
            for address in {request.address for request in self._waiting.values()}:
                usage[address] += SMALL_BYTES
        else:
            # Waiting is free, so that a queue that moves keeps the order of arrival.
            for request in self._waiting.values():
                if not request.is_half_read:
                    usage[request.address] -= self._memory.size_of(request.connection)
        averages = self._average_usage
        for address in {*usage, *averages}:
            averages[address] += (usage[address] - averages[address]) // AVERAGE_SAMPLES
            # The sum of the averages is limited, so this minimum limits their number.
            if address not in usage and averages[address] < PROGRESS_BYTES:
                del averages[address]

    def _usage_by_address(self) -> Counter[str]:
        usage = self._memory.usage_by_address()
        for request in self._reading.values():
            usage[request.address] += request.reserved
        return usage

    def _in_fair_order(self) -> list[_LargeRequest]:
        """Sort the waiting requests by the memory that their address has used recently, and would
        use before each."""
        usage = self._admitted_usage() + self._average_usage
        usage_before = {}
        for request in self._waiting.values():
            usage_before[request] = usage[request.address]
            usage[request.address] += request.missing
        return sorted(usage_before, key=usage_before.__getitem__)

    def _admit_waiting(self) -> None:
        """Admit the requests that fit. The first of an address has priority, unless it overtakes
        another request, which a stream of smaller ones could otherwise starve."""
        room = self._memory.room_for_large - self._reserved
        if all(request.missing > room for request in self._waiting.values()):
            return
        served = {request.address for request in self._reading.values()}
        is_overtaking = False
        for request in self._in_fair_order():
            has_priority = request.address not in served and not is_overtaking
            if request.missing <= room and self._fits(request, has_priority=has_priority):
                if not is_overtaking:
                    self._queue_moved_at = self._seconds()
                served.add(request.address)
                self._remove(request.connection)
                self._begin_reading(request)
                self._timeout.start(request.connection)
            else:
                is_overtaking = True

    def _make_room(self) -> None:
        now = self._seconds()
        waiting = self._in_fair_order()
        self._end_blocking_requests(waiting[0])
        for request in waiting:
            if now - request.since >= FAIR_SHARE_SECONDS:
                self._enforce_fair_share(request)
                self._resolve_deadlock()
                break
        for request in tuple(self._waiting.values()):
            if now - request.since >= MAX_WAIT_SECONDS:
                self._refuse(request)

    def _end_blocking_requests(self, waiting: _LargeRequest) -> None:
        """End stalled requests until a waiting one fits. During congestion, also end the slow or
        numerous ones of addresses that have used far more. If all were ended, their clients could
        fill the memory with new ones, which would be safe for ``STALL_SECONDS``."""
        deadline = self._seconds() - STALL_SECONDS
        usage = self._admitted_usage() + self._average_usage
        has_priority = all(other.address != waiting.address for other in self._reading.values())
        requests = (*self._reading.values(), *self._waiting.values())
        counts = Counter(request.address for request in requests)
        for request in reversed(tuple(self._reading.values())):
            if self._fits(waiting, has_priority=has_priority):
                return
            is_stalled = request.since <= deadline
            is_slow = request.paced_at <= deadline
            has_used_more = is_far_above_share(usage[request.address], usage[waiting.address])
            has_many = is_far_above_share(counts[request.address], counts[waiting.address])
            causes_congestion = (
                self._memory.is_congested and has_used_more and (is_slow or has_many)
            )
            gives_way = request.may_wait and (is_stalled or causes_congestion)
            if gives_way and not has_unread_input(request.connection.transport):
                self._refuse(request, "unfinished_closed")

    def _enforce_fair_share(self, waiting: _LargeRequest) -> None:
        """End the newest requests of addresses that even then are far above their share."""
        usage = self._usage_by_address()
        needed = usage[waiting.address] + waiting.missing
        for request in reversed([*self._reading.values(), *self._waiting.values()]):
            if self._fits(waiting):
                return
            size = request.size
            is_worthwhile = request.may_wait and size > SMALL_BYTES
            if is_worthwhile and is_far_above_share(usage[request.address] - size, needed):
                usage[request.address] -= size
                self._refuse(request, "unfinished_closed")
        self._close_other_buffers(waiting, needed)

    def _close_other_buffers(self, waiting: _LargeRequest, needed: int) -> None:
        """Close connections of addresses that hold far over ``needed`` bytes outside the queue, as
        in commands that wait to run, until a waiting request fits."""
        usage = Counter[str]()
        for connection in self._memory.connections():
            if self._fits(waiting):
                return
            rank, address, _ = owner_of_connection(connection)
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
