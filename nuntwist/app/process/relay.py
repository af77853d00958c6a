"""The driver behind the ``db`` of a run in the application process."""

import os
import threading
import time
from collections.abc import Callable
from itertools import count
from queue import Empty, SimpleQueue
from typing import Any, Final

from msgspec import json

from nuntwist.client.errors import Closed, Invalid
from nuntwist.client.files.chunks import ChunkRequest, ChunkResponse
from nuntwist.client.requests import PendingRequest, Reply
from nuntwist.client.values import Body
from nuntwist.client.waiting import AbortCall, Start
from nuntwist.features.plugins.in_process.local_backend import (
    CHUNK_TIMEOUT,
    LocalBackend,
    encode_params,
    timeout_of,
)

RUN_ENDED: Final = "this run has ended"


class RelayDriver(LocalBackend):
    """Sends the requests of one run to its ``LocalDriver`` in the node. Any thread may use it.

    :param send: sends the number, the method and the parameters of a request.
    """

    def __init__(self, send: Callable[[int, str, bytes | ChunkRequest], None]) -> None:
        super().__init__(time.time)
        self.backend = self
        self._send = send
        self._pid = os.getpid()
        self._numbers = count()
        # The client expects its back end to run in one thread. This lock has the same effect.
        self._lock = threading.RLock()
        self._replies: dict[int, Reply] = {}
        self._waiting_threads: set[SimpleQueue[object]] = set()

    async def wait(self, start: Start, timeout: float | None) -> Any:
        """Start a call of the client, block until it has an outcome, and return or raise that."""
        if os.getpid() != self._pid:
            raise Invalid("a forked process cannot use db: return the result to the job instead")
        outcomes = SimpleQueue[object]()
        with self._lock:
            if self.status == "closed":
                raise Closed(RUN_ENDED)
            give_up = start(outcomes.put)
            self._waiting_threads.add(outcomes)
        if timeout is not None:
            timeout = min(max(0.0, timeout), threading.TIMEOUT_MAX / 2)
        try:
            outcome = outcomes.get(timeout=timeout)
        except Empty:
            with self._lock:
                outcome = give_up() if outcomes.empty() else outcomes.get()
        finally:
            with self._lock:
                self._waiting_threads.remove(outcomes)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def offload(self, function: Callable[[], Any]) -> Any:
        """Call a function in the calling thread, which may block."""
        return function()

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function while no other thread uses the back end."""
        with self._lock:
            action()

    async def stop(self) -> None:
        """Do nothing, because each call has already waited for its response."""

    def submit(self, request: PendingRequest) -> AbortCall:
        """Send a request to the node."""
        number = next(self._numbers)
        self._send(number, request.method, encode_params(request))
        self._replies[number] = request.reply
        return timeout_of(request)

    def transfer(self, request: ChunkRequest, reply: Reply) -> AbortCall:
        """Ask the node to store or read a chunk of a file."""
        number = next(self._numbers)
        self._send(number, "chunk", request)
        self._replies[number] = reply
        return CHUNK_TIMEOUT

    def receive(self, number: int, outcome: bytes | ChunkResponse | Exception) -> None:
        """Pass the node's response to the call that waits for it."""
        try:
            result = json.decode(outcome, type=Body) if isinstance(outcome, bytes) else outcome
        except (ValueError, RecursionError) as error:
            result = error
        with self._lock:
            self._replies.pop(number)(result)

    def close(self) -> None:
        """Make the calls that wait, and all later ones, raise ``Closed``."""
        with self._lock:
            self.status = "closed"
            for outcomes in self._waiting_threads:
                outcomes.put(Closed(RUN_ENDED))
