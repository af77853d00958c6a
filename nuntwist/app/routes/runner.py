"""Runs the routes of a node's applications in threads, shared fairly among client IP addresses.

::

    admitted ──▶ waiting ──its turn──▶ running ──returns──▶ responded
                    │ 503 after WAIT_SECONDS  │ 504 after the route's timeout

Waiting requests are scheduled in the same fair order as jobs
(:mod:`nuntwist.app.execution.queue`), but routes have their own slots.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from nuntwist.access.rules.rate_limits import TokenBuckets
from nuntwist.app.application import App
from nuntwist.app.execution.executor import Execution, Executor, NotStarted, ProcessCrashed, Task
from nuntwist.app.execution.queue import JobQueue, QueuedJob
from nuntwist.app.routes.matching import Endpoint, RouteTable
from nuntwist.app.routes.messages import Request, Response
from nuntwist.base.clock import cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.commit.scheduler import Scheduler
from nuntwist.operations.in_process.local_driver import LocalDriver
from nuntwist.operations.in_process.local_requests import LocalRequests
from nuntwist.operations.writes.validators import PluginCalls

MAX_WAITING: Final = 2_000
"""The maximum number of requests that may wait for a thread, in one process."""
MAX_WAITING_OF_ADDRESS: Final = 500
"""Enough for an office whose pages all request a route at the same moment."""
WAIT_SECONDS: Final = 10.0
"""How long a request may wait for a thread."""
GRACE_SECONDS: Final = 2.0
"""How long a graceful shutdown waits for the requests that are already queued or running."""
CHECK_SECONDS: Final = 0.02


class Overloaded(Exception):
    """A request was not run because a limit was reached.

    :ivar status: the HTTP status for the client.
    :ivar retry_seconds: when the client may try again.
    """

    def __init__(self, reason: str, status: int = 503, retry_seconds: int = 1) -> None:
        super().__init__(reason)
        self.status = status
        self.retry_seconds = retry_seconds


@dataclass(eq=False)
class _Call:
    """One admitted request.

    :ivar done: fires with the response for the client; None once that is decided.
    :ivar timer: ends the wait for a thread, or the run.
    """

    key: bytes
    endpoint: Endpoint
    request: Request
    address: str
    done: Deferred[Response] | None = None
    timer: IDelayedCall | None = None
    execution: Execution | None = None
    started_at: float = 0.0

    @property
    def name(self) -> str:
        return f"route {self.endpoint.route.key}"

    def respond(self, outcome: Response | Overloaded) -> None:
        cancel_timer(self.timer)
        self.timer = None
        done, self.done = self.done, None
        if done is None or done.called:
            return
        if isinstance(outcome, Response):
            done.callback(outcome)
        else:
            done.errback(outcome)


class Routes(NodePart):
    """The routes of all applications of a node.

    :param apps: the applications, by the name of their database.
    :param executors: run the functions, by the name of their database.
    :param rate_buckets: the maximum number of token buckets for the routes' rate limits.
    :raise StartError: if two applications have a route with the same path and method.
    :ivar has_application: whether the node has an application, with or without routes.
    """

    def __init__(
        self,
        *,
        apps: Mapping[bytes, App],
        requests: LocalRequests,
        scheduler: Scheduler,
        executors: Mapping[bytes, Executor],
        calls: PluginCalls,
        rate_buckets: int,
    ) -> None:
        self.has_application = bool(apps)
        self.table = RouteTable(apps)
        self._requests = requests
        self._clock = scheduler.clock
        self._executors = executors
        self._executors_by_name = {
            f"route {key}": executors[database]
            for database, app in apps.items()
            for key in app.routes
        }
        for executor in executors.values():
            executor.observers.append(self._start_next)
        self._calls = calls
        self._buckets = TokenBuckets(self._clock, rate_buckets)
        self._numbers = count(1)
        self._queue = JobQueue()
        self._waiting: dict[bytes, _Call] = {}
        self._waiting_by_address = Counter[str]()
        self._running: dict[bytes, _Call] = {}
        self._is_stopping = False

    @property
    def unfinished(self) -> int:
        """The number of requests that are waiting or running."""
        return len(self._waiting) + len(self._running)

    def run(self, endpoint: Endpoint, request: Request, address: str) -> Deferred[Response]:
        """Run a route for a request.

        :param address: the client's address, in the form that per-address limits use.
        :return: fires with the response, which is 500 after an exception, 502 after a crash of the
            application process and 504 after the timeout; fails with :class:`Overloaded`.
            Cancelling it withdraws a request that still waits.
        """
        key = b"%d" % (number := next(self._numbers))
        call = _Call(key, endpoint, request, address)
        done = call.done = Deferred[Response](lambda _: self._withdraw(key))
        if (refusal := self._refusal(call)) is not None:
            call.respond(refusal)
            return done
        self._waiting[key] = call
        self._waiting_by_address[address] += 1
        call.timer = self._clock.callLater(WAIT_SECONDS, self._give_up, key)
        self._queue.add(QueuedJob(0, number, key, call.name, address, runs_alone=False))
        self._queue.advance(0)
        self._start_next()
        return done

    def _refusal(self, call: _Call) -> Overloaded | None:
        route = call.endpoint.route
        if self._is_stopping:
            return Overloaded("this node is stopping")
        if self._waiting_by_address[call.address] >= MAX_WAITING_OF_ADDRESS:
            return Overloaded("too many requests from your address are waiting", 429)
        if len(self._waiting) >= MAX_WAITING:
            return Overloaded("too many requests are waiting")
        if (lack := self._buckets.spend({(route.key, call.address): (route.rate, 1)})) is not None:
            reason = f"the rate of {route.path} for one address is {route.rate.text}"
            return Overloaded(reason, 429, retry_seconds=math.ceil(lack[1] / 1000))
        return None

    # -- waiting -------------------------------------------------------------------------------

    def _take(self, key: bytes) -> _Call:
        call = self._waiting.pop(key)
        self._queue.remove(key)
        _decrement(self._waiting_by_address, call.address)
        cancel_timer(call.timer)
        return call

    def _withdraw(self, key: bytes) -> None:
        if key in self._waiting:
            self._take(key).done = None

    def _give_up(self, key: bytes) -> None:
        self._take(key).respond(Overloaded("no thread has become free in time"))

    def _start_next(self) -> None:
        while self._waiting:
            addresses = [call.address for call in self._running.values()]
            abandoned = (
                execution.address
                for executor in self._executors.values()
                for execution in executor.abandoned
            )
            queued = self._queue.choose(addresses, self._may_start, abandoned)
            if queued is None:
                return
            self._start(self._take(queued.key))

    def _may_start(self, name: str) -> bool:
        return self._executors_by_name[name].may_start(name)

    # -- running -------------------------------------------------------------------------------

    def _start(self, call: _Call) -> None:
        route = call.endpoint.route
        driver = LocalDriver(
            requests=self._requests,
            name=call.endpoint.database,
            clock=self._clock,
            charged_address=call.address,
        )
        task = Task("route", route.key, call.request)
        on_end = partial(self._returned, call)
        execution = Execution(task, route.invoke, driver, call.address, on_end)
        try:
            self._executors[call.endpoint.database].start(execution)
        except NotStarted as error:
            call.respond(Overloaded(str(error)))
            return
        call.execution = execution
        self._running[call.key] = call
        call.started_at = self._clock.seconds()
        call.timer = self._clock.callLater(route.timeout, self._timed_out, call.key)

    def _returned(self, call: _Call, outcome: Response | Failure) -> None:
        if isinstance(outcome, Response):
            self._end(call, outcome)
        elif outcome.check(ProcessCrashed):
            self._report(call.endpoint, outcome, "its client got 502")
            self._end(call, Response("the application has ended during the request\n", status=502))
        else:
            self._report(call.endpoint, outcome, "its client got 500")
            self._end(call, Response("internal server error\n", status=500))

    def _timed_out(self, key: bytes) -> None:
        call = self._running[key]
        route = call.endpoint.route
        failure = Failure(TimeoutError(f"the route ran for over {route.timeout:g} s"))
        self._report(call.endpoint, failure, "its client got 504")
        self._abandon(call, Response("the request took too long\n", status=504))

    def _report(self, endpoint: Endpoint, failure: Failure, effect: str) -> None:
        self._calls.failed(endpoint.route.name, failure, effect, "route")
        self._calls.recent_errors.add(endpoint.database, "route", endpoint.route.name, failure)

    def _abandon(self, call: _Call, response: Response) -> None:
        if call.execution is not None:
            self._executors[call.endpoint.database].abandon(call.execution)
        self._end(call, response)

    def _end(self, call: _Call, response: Response) -> None:
        del self._running[call.key]
        endpoint = call.endpoint
        seconds = self._clock.seconds() - call.started_at
        self._calls.counters.note_call(endpoint.database, "route", endpoint.route.name, seconds)
        if call.execution is not None:
            call.execution.driver.close("this request has ended")
        call.respond(response)
        self._start_next()

    # -- stopping ------------------------------------------------------------------------------

    async def finish(self) -> None:
        """Refuse new requests, wait up to ``GRACE_SECONDS`` for the queued and running ones, and
        then respond with 503 to those that remain."""
        self._is_stopping = True
        deadline = self._clock.seconds() + GRACE_SECONDS
        while self.unfinished and self._clock.seconds() < deadline:
            await deferLater(self._clock, CHECK_SECONDS)
        self.stop()

    def stop(self) -> None:
        """Respond with 503 to all unfinished requests, and to all later ones."""
        self._is_stopping = True
        for key in tuple(self._waiting):
            self._take(key).respond(Overloaded("this node is stopping"))
        for call in tuple(self._running.values()):
            self._abandon(call, Response("this node has stopped during the request\n", status=503))


def _decrement(counter: Counter[str], key: str) -> None:
    counter[key] -= 1
    if not counter[key]:
        del counter[key]
