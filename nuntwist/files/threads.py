"""Shares the threads of the file store between client addresses, in turns.

A call handles one chunk that is in memory, so no thread ever waits for a client.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred, fail

from nuntwist.database.prefixes import adjust_count
from nuntwist.errors import NOT_RUNNING, CommandError
from nuntwist.storage.data_directory import InThread

FILE_THREADS: Final = 8
THREADS_PER_ADDRESS: Final = 4
MAX_WAITING: Final = 8_192
MAX_WAITING_PER_ADDRESS: Final = 2_048
"""New requests are refused while so many calls wait, in total or for their address. A request that
was admitted has one call at a time, and is never refused halfway."""


class FairThreads:
    """A round-robin queue in front of a thread pool.

    :param in_thread: runs a function in a pool of ``FILE_THREADS`` threads.
    :ivar waiting: the number of calls that have no thread yet.
    """

    def __init__(self, in_thread: InThread) -> None:
        self._in_thread = in_thread
        self._queues: OrderedDict[str, OrderedDict[Deferred[Any], Callable[[], object]]] = (
            OrderedDict()
        )
        self._running: dict[str, int] = {}
        self._is_stopped = False
        self.waiting = 0

    def has_room(self, address: str) -> bool:
        """Whether a new request from an address may be admitted."""
        queued = len(self._queues.get(address, ()))
        # An address with no waiting call is always admitted, so that others cannot lock it out.
        return not queued or (queued < MAX_WAITING_PER_ADDRESS and self.waiting < MAX_WAITING)

    def run(self, address: str, function: Callable[[], object]) -> Deferred[Any]:
        """Call a function in a thread. Cancelling the result drops a call that has not begun."""
        if self._is_stopped:
            return fail(CommandError(NOT_RUNNING))
        result: Deferred[Any] = Deferred(lambda cancelled: self._remove(address, cancelled))
        self._queues.setdefault(address, OrderedDict())[result] = function
        self.waiting += 1
        self._start_next()
        return result

    def stop(self) -> None:
        """Fail the waiting calls, and all later ones."""
        self._is_stopped = True
        while self._queues:
            address, queue = next(iter(self._queues.items()))
            result = next(iter(queue))
            self._remove(address, result)
            result.errback(CommandError(NOT_RUNNING))

    def _remove(self, address: str, result: Deferred[Any]) -> None:
        queue = self._queues.get(address, OrderedDict())
        if queue.pop(result, None) is not None:
            self.waiting -= 1
            if not queue:
                del self._queues[address]

    def _start_next(self) -> None:
        if sum(self._running.values()) >= FILE_THREADS:
            return
        ready = (name for name in self._queues if self._running.get(name, 0) < THREADS_PER_ADDRESS)
        address = next(ready, None)
        if address is None:
            return
        # Move the address to the end of the round.
        queue = self._queues[address] = self._queues.pop(address)
        result, function = next(iter(queue.items()))
        self._remove(address, result)
        adjust_count(self._running, address, 1)
        self._in_thread(function).addBoth(self._finished, address, result)

    def _finished(self, outcome: object, address: str, result: Deferred[Any]) -> None:
        adjust_count(self._running, address, -1)
        self._start_next()
        if not result.called:
            result.callback(outcome)
