"""Spreads new connections over the processes of a node, by least connections.

All processes accept from the same sockets, and the kernel tends to wake the same one first. So each
publishes its load in shared memory, and leaves a new connection in the listen backlog if another
process is clearly less loaded. The least loaded process always accepts.

A published load expires unless it is renewed, so nobody waits long for a process that hangs.
"""

import mmap
import os
import tempfile
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple, override

from twisted.application.service import Service
from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.features.links.dialer import MAX_DELAY
from nuntwist.net.connection_slots import ConnectionSlots
from nuntwist.net.fast_reactor import ACCEPTS

MAIN_PROCESS: Final = 0
"""The number of the main process. Workers are numbered from 1."""
MAX_RATIO: Final = 1.1
SLACK: Final = 16
"""A process accepts while it has at most ``MAX_RATIO`` times the connections of the least loaded
process, plus this many. The margin lets the processes accept in parallel."""
PUBLISH_SECONDS: Final = 0.2
EXPIRY_SECONDS: Final = 1.0
"""How long a published load is valid. This is longer than a garbage collection takes."""
FIRST_START_SECONDS: Final = 5.0
"""For this long after the node's start, a worker that is still starting counts as empty. Otherwise
the main process would take all clients that return after a restart."""
LINK_RETRY_SECONDS: Final = MAX_DELAY + 1.0
"""The time within which a linked site connects again after it has reached a worker."""


class ProcessLoad(NamedTuple):
    """What a process publishes.

    :ivar room: how many more connections its limit allows.
    :ivar expires_at: a time of the monotonic clock, which all processes share.
    :ivar link_expected_until: until then, the main process accepts beyond its share.
    """

    connections: float = 0
    room: float = 0
    expires_at: float = 0
    link_expected_until: float = 0


_FIELDS: Final = len(ProcessLoad._fields)
_FIELD_BYTES: Final = 8


def create_load_file(processes: int) -> int:
    """Create the nameless file of a :class:`LoadTable`. The caller closes the descriptor."""
    descriptor: int
    if hasattr(os, "memfd_create"):
        descriptor = os.memfd_create("nuntwist-loads")
    else:
        descriptor, path = tempfile.mkstemp()
        os.unlink(path)
    os.write(descriptor, bytes(processes * _FIELDS * _FIELD_BYTES))
    return descriptor


class LoadTable:
    """The load of each process, in shared memory.

    There is no lock, because a process could hang while it holds one. A row has one writer at a
    time, and reading a half-updated row misplaces a few connections at worst.

    :param descriptor: from :func:`create_load_file`; it need not stay open.
    """

    def __init__(self, descriptor: int) -> None:
        self._memory = mmap.mmap(descriptor, 0)
        self._cells = memoryview(self._memory).cast("d")

    def write(self, number: int, load: ProcessLoad) -> None:
        """Replace the load of a process."""
        for index, value in enumerate(load, number * _FIELDS):
            self._cells[index] = value

    def withdraw(self, number: int) -> None:
        """Record that a process accepts no connections."""
        self.write(number, ProcessLoad())

    def read(self) -> list[ProcessLoad]:
        """Return the loads of all processes, including the expired ones."""
        starts = range(0, len(self._cells), _FIELDS)
        return [ProcessLoad(*self._cells[start : start + _FIELDS]) for start in starts]

    def close(self) -> None:
        """Unmap the memory."""
        self._cells.release()
        self._memory.close()


class AcceptBalancer(Service):
    """Publishes the load of this process, and decides whether it accepts connections.

    :param number: the number of this process.
    :param limit: counts its connections.
    :param is_current: returns False while the process is stale. Its clients leave it then, and the
        other processes must not mistake it for the least loaded one.
    """

    def __init__(
        self,
        table: LoadTable,
        number: int,
        limit: ConnectionSlots,
        clock: IClock,
        is_current: Callable[[], bool],
    ) -> None:
        self._is_current = is_current
        self._table = table
        self._number = number
        self._limit = limit
        self._clock = clock
        self._timer: IDelayedCall | None = None
        self._link_expected_until = 0.0

    @override
    def startService(self) -> None:
        """Begin to publish. In the main process, this must precede the start of the workers."""
        super().startService()
        if self._number == MAIN_PROCESS:
            expires_at = self._clock.seconds() + FIRST_START_SECONDS
            starting = ProcessLoad(room=self._limit.room, expires_at=expires_at)
            for number in range(1, len(self._table.read())):
                self._table.write(number, starting)
        self._tick()

    @override
    def stopService(self) -> None:
        """Tell the other processes to leave no more connections to this one."""
        super().stopService()
        cancel_timer(self._timer)
        self._table.withdraw(self._number)

    def allowance(self) -> int:
        """Return how many connections this process may accept now."""
        if not self.running:
            return ACCEPTS
        now = self._clock.seconds()
        self._publish()
        loads = [load for load in self._table.read() if load.expires_at > now]
        counts_with_room = [load.connections for load in loads if load.room]
        if not counts_with_room:
            # All processes are full, so the connection limit evicts or refuses a client.
            return ACCEPTS
        is_over_share = self._limit.count > min(counts_with_room) * MAX_RATIO + SLACK
        expects_link = self._number == MAIN_PROCESS and any(
            load.link_expected_until > now for load in loads
        )
        if is_over_share and not expects_link:
            return 0
        return int(min(ACCEPTS, self._limit.room))

    def report_missed_links(self, registry: Registry) -> None:
        """Make a worker publish that it has turned a linked site away. Only the main process runs
        links, and the site could otherwise never reach it while it has more than its share."""
        operation = registry.operations["link_frame"]

        def run(session: Session, text: str) -> None:
            try:
                operation.run(session, text)
            except CommandError as refusal:
                if refusal.error.kind is not ErrorKind.FORBIDDEN:
                    self._link_expected_until = self._clock.seconds() + LINK_RETRY_SECONDS
                raise

        registry.operations["link_frame"] = replace(operation, run=run)

    def _tick(self) -> None:
        self._publish()
        self._timer = self._clock.callLater(PUBLISH_SECONDS, self._tick)

    def _publish(self) -> None:
        load = ProcessLoad(
            connections=self._limit.count,
            room=self._limit.room if self._is_current() else 0,
            expires_at=self._clock.seconds() + EXPIRY_SECONDS,
            link_expected_until=self._link_expected_until,
        )
        self._table.write(self._number, load)
