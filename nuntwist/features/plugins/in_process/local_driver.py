"""Runs the calls of the Python client inside the node, from the reactor or from other threads."""

import threading
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from queue import SimpleQueue
from typing import Any

from msgspec import json
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

from nuntwist.base.clock import IClock
from nuntwist.client.errors import Closed, Invalid, error_of
from nuntwist.client.files.chunks import ChunkRequest, ChunkResponse
from nuntwist.client.requests import PendingRequest, Reply
from nuntwist.client.values import Body
from nuntwist.client.waiting import AbortCall, Start, wait_for
from nuntwist.core.operations.refused import REFUSED
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.jsonrpc.encoding import error_fields, result_of
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.identity import JobRun
from nuntwist.errors import NOT_RUNNING, CommandError, Error, naming_key
from nuntwist.features.plugins.in_process.local_backend import (
    CHUNK_TIMEOUT,
    LocalBackend,
    encode_params,
    timeout_of,
)
from nuntwist.features.plugins.in_process.local_requests import LocalRequests

type CallFromThread = Callable[[Callable[[], object]], object]
"""A thread-safe function that calls its argument in the reactor's thread."""


class LocalDriver(LocalBackend):
    """Runs the requests of the Python client's ``Database`` directly on this node, with admin
    rights. It replaces both the client's I/O layer (its driver) and its connection (its back end).
    Create it in the reactor's thread; other threads use it through a ``ThreadDriver``.

    :param requests: runs the requests; or a function that returns that object, and None while the
        node is not running.
    :param name: the name of the database.
    :param charged_address: the IP address whose ``growth`` limit (on added data) is charged for the
        writes; empty for none.
    :param job_run: the run of a job that makes the calls.
    :param is_open: returns whether requests may still be made; called in the reactor's thread.
    :param scheduler: if it is given, code that awaits a call continues as a task of its own, so
        that the steps of several ``async`` jobs do not block the reactor as one.
    """

    def __init__(
        self,
        *,
        requests: LocalRequests | Callable[[], LocalRequests | None],
        name: bytes,
        clock: IClock,
        charged_address: str = "",
        job_run: JobRun | None = None,
        is_open: Callable[[], bool] | None = None,
        scheduler: Scheduler | None = None,
    ) -> None:
        super().__init__(clock.wall)
        self._requests = requests if callable(requests) else lambda: requests
        self._name = name
        self._clock = clock
        self._charged_address = charged_address
        self._job_run = job_run
        self._is_open = is_open
        self._scheduler = scheduler
        self._unanswered: set[Deferred[Any]] = set()
        self._reactor_thread = threading.get_ident()
        # The lock guards the close reason and the set of waiting calls, so that no thread begins to
        # wait after `close`.
        self._lock = threading.Lock()
        self._closed_because: str | None = None
        self._waiting_threads: set[SimpleQueue[object]] = set()

    def close(self, reason: str) -> None:
        """Make all later calls raise ``Closed``. Calls that a thread is blocked on raise it too.

        A request that the node has already received may still be applied. Only the first call of
        this method has an effect.
        """
        with self._lock:
            if self._closed_because is None:
                self._closed_because = reason
                self.status = "closed"
                for outcomes in self._waiting_threads:
                    outcomes.put(Closed(reason))

    async def drain(self) -> None:
        """Wait until the requests that were made so far have completed."""
        await DeferredList(list(self._unanswered))

    # -- the client's interface for I/O and waiting ---------------------------------------------

    @property
    def backend(self) -> LocalDriver:
        """The object that runs the client's requests, which here is the driver itself."""
        return self

    async def wait(self, start: Start, timeout: float | None) -> Any:
        """Start a call of the Python client, wait for it, and return its result or raise its
        error."""
        done: Deferred[list[object]] = Deferred(lambda _: cancel())
        is_starting = True

        def resume(outcome: object) -> None:
            if not done.called:
                done.callback([outcome])

        def fire(outcome: object) -> None:
            if self._scheduler is not None:
                self._scheduler.submit(None, partial(resume, outcome))
            elif is_starting:
                # The call has finished synchronously. Deliver its outcome in a later reactor
                # iteration, so that code that retries in a loop cannot block the node.
                self._clock.callLater(0.0, resume, outcome)
            else:
                resume(outcome)

        cancel = self._start(start, timeout, fire)
        is_starting = False
        (outcome,) = await done
        return _result_of(outcome)

    def wait_in_thread(
        self, call_from_thread: CallFromThread, start: Start, timeout: float | None
    ) -> Any:
        """Run a call in the reactor's thread, and block the calling thread until it has finished.

        :raise Invalid: if it is called in the reactor's thread, which would deadlock.
        """
        if threading.get_ident() == self._reactor_thread:
            raise Invalid(
                "this database blocks, so it cannot be used in the thread of the reactor:"
                " call it from the thread of the job, or from a thread that the job has started"
            )
        outcomes = SimpleQueue[object]()
        with self._lock:
            if self._closed_because is not None:
                raise Closed(self._closed_because)
            self._waiting_threads.add(outcomes)
        try:
            call_from_thread(partial(self._start, start, timeout, outcomes.put))
            return _result_of(outcomes.get())
        finally:
            with self._lock:
                self._waiting_threads.remove(outcomes)

    def _start(self, start: Start, timeout: float | None, finish: Reply) -> Callable[[], None]:
        return wait_for(self._clock.callLater, start, timeout, finish)

    async def offload(self, function: Callable[[], Any]) -> Any:
        """Return the result of a function, which runs in a thread of the file store."""
        return await self._attempt(lambda requests: requests.files.in_thread(function))

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function in the next reactor iteration."""
        self._clock.callLater(0.0, action)

    async def stop(self) -> None:
        """Wait for the pending requests to complete. The driver stays open, because only the code
        that has created it may close it."""
        await self.drain()

    # -- the client's interface for running requests --------------------------------------------

    def submit(self, request: PendingRequest) -> AbortCall:
        """Run a request after all earlier ones, and pass its outcome to its ``reply``."""
        self._track(self._respond(request), request.reply)
        return timeout_of(request)

    def transfer(self, request: ChunkRequest, reply: Reply) -> AbortCall:
        """Store or read a chunk of a file, and pass the outcome to ``reply``."""
        self._track(self.move_chunk(request), reply)
        return CHUNK_TIMEOUT

    def _track(self, work: Coroutine[Any, Any, object], reply: Reply) -> None:
        answered = Deferred.fromCoroutine(work)
        self._unanswered.add(answered)
        answered.addCallbacks(reply, lambda failure: reply(failure.value))
        answered.addCallback(lambda _: self._unanswered.discard(answered))

    async def move_chunk(self, request: ChunkRequest) -> ChunkResponse:
        """Store or read a chunk of a file. The errors are those of :meth:`run`."""
        return await self._attempt(lambda requests: requests.move_chunk(self._name, request))

    async def _respond(self, request: PendingRequest) -> Body:
        return json.decode(await self.request(request.method, encode_params(request)), type=Body)

    async def request(self, method: str, params: bytes) -> bytes:
        """Run a method of the JSON dialect, like :meth:`run`."""
        return await self.run(lambda requests: requests.parse(method, params))

    async def run(self, make: Callable[[LocalRequests], Call]) -> bytes:
        """Run a call after all earlier ones, and return its result as JSON text.

        :param make: builds the call; it may raise ``CommandError``.
        :raise nuntwist.client.NuntwistError: if the call fails; the ``CommandError`` is its cause.
        """

        async def run_call(requests: LocalRequests) -> bytes:
            call = make(requests)
            try:
                result = await requests.run(self._name, call, self._charged_address, self._job_run)
            except CommandError as refusal:
                if isinstance(write := call.subject(refusal.error.index), Write):
                    refusal.error = naming_key(refusal.error, write.key)
                raise
            return result_of(call, result)

        return await self._attempt(run_call)

    async def _attempt[Result](
        self, action: Callable[[LocalRequests], Awaitable[Result]]
    ) -> Result:
        while self._closed_because is None and (self._is_open is None or self._is_open()):
            try:
                if (requests := self._requests()) is None:
                    raise CommandError(NOT_RUNNING)
                return await action(requests)
            except CommandError as refusal:
                error = refusal.error
                if not error.retry or error.retry_after_ms is None:
                    raise _exception_of(error) from refusal
            # The error asks for a retry after a delay. A transaction returns such an error while
            # the index for one of its queries is being built.
            await deferLater(self._clock, error.retry_after_ms / 1000.0)
        raise Closed(self._closed_because or "this run of the job has ended")


class ThreadDriver:
    """Wraps a ``LocalDriver`` so that its calls block. Any thread except the reactor's may use it.

    Values are encoded and decoded in the calling thread, so the application's code never runs in
    the reactor.
    """

    def __init__(self, backend: LocalDriver, call_from_thread: CallFromThread) -> None:
        self.backend = backend
        self._call_from_thread = call_from_thread

    async def wait(self, start: Start, timeout: float | None) -> Any:
        """Start a call of the client, block until it has an outcome, and return or raise that."""
        return self.backend.wait_in_thread(self._call_from_thread, start, timeout)

    async def offload(self, function: Callable[[], Any]) -> Any:
        """Call a function in the calling thread, which may block."""
        return function()

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function in the reactor's thread."""
        self._call_from_thread(action)

    async def stop(self) -> None:
        """Do nothing, because each call has already waited for its response."""


def _result_of(outcome: object) -> Any:
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _exception_of(error: Error) -> Exception:
    exception = error_of(error.text, json.decode(b"{%b}" % error_fields(error)))
    exception.is_refused = error.code == REFUSED
    if error.cause:
        # A note is not a part of the message, which a route might send to a visitor.
        exception.add_note(error.cause.decode("utf-8", "replace"))
    return exception
