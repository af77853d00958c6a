"""Runs the routes of a node's applications in threads, shared fairly among client IP addresses.

::

    admitted ──▶ waiting ──its turn──▶ running ──returns──▶ responded
                    │ 503 after WAIT_SECONDS  │ 504 after the route's timeout

Each application has a :mod:`nuntwist.base.fair_limiter` for its routes, apart from its jobs.
"""

import math
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple, override

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from nuntwist.app.execution.executor import Execution, Executor, NotStarted, ProcessCrashed, Task
from nuntwist.app.routes.matching import Endpoint, RouteTable
from nuntwist.app.routes.messages import Request, Response
from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.fair_limiter import FairLimiter, Overloaded
from nuntwist.base.lifecycle import FeaturePart, wait_while
from nuntwist.features.plugins.in_process.local_driver import LocalDriver
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.server.node import Node

MAX_RUNNING: Final = 16
MAX_WAITING: Final = 2_000
"""How many requests to one application may run, and wait for a thread, in one process."""
WAIT_SECONDS: Final = 30.0
"""How long a request may wait for a thread."""
GRACE_SECONDS: Final = 2.0
"""How long a graceful shutdown waits for the requests that are already queued or running."""
STOPPING: Final = "this node is stopping"


class _Call(NamedTuple):
    """A running request. ``done`` fires with the response for its client."""

    endpoint: Endpoint
    done: Deferred[Response]
    timer: IDelayedCall
    started_at: float


class _RouteLimiter(FairLimiter):
    """Waits for the application process, and counts the threads that have outlived their runs."""

    def __init__(self, executor: Executor, clock: IClock) -> None:
        super().__init__(MAX_RUNNING, MAX_WAITING, (WAIT_SECONDS, clock))
        self._executor = executor
        executor.observers.append(self.start_waiting)

    @override
    def _is_paused(self) -> bool:
        return not self._executor.is_ready()

    @override
    def _count_abandoned(self, address: str) -> int:
        return sum(execution.address == address for execution in self._executor.abandoned)


class Routes(FeaturePart):
    """The routes of all applications of a node.

    :param executors: run the functions, by the name of their database.
    :raise StartError: if two applications have a route with the same path and method.
    """

    def __init__(self, node: Node, executors: Mapping[bytes, Executor]) -> None:
        self.table = RouteTable(node.apps)
        self._requests = node.local_requests
        core = node.core
        self._clock = core.clock
        self._executors = executors
        self._limiters = {name: _RouteLimiter(executors[name], self._clock) for name in node.apps}
        self._calls = core.plugin_calls
        self._buckets = TokenBuckets(self._clock, core.limits.rate_buckets)
        self._running: dict[Execution, _Call] = {}
        self.is_stopping = False

    @property
    def unfinished(self) -> int:
        """The number of requests that are waiting or running."""
        return len(self._running) + sum(limiter.waiting for limiter in self._limiters.values())

    def run(self, endpoint: Endpoint, request: Request, address: str) -> Deferred[Response]:
        """Run a route for a request.

        :param address: the client's address, in the form that per-address limits use.
        :return: fires with the response, which is 500 after an exception, 502 after a crash of the
            application process and 504 after the timeout; fails with :class:`Overloaded`.
            Cancelling it withdraws a request that still waits.
        """
        route = endpoint.route
        if self.is_stopping:
            return fail(Overloaded(STOPPING))
        if (lack := self._buckets.spend({(route.key, address): (route.rate, 1)})) is not None:
            reason = f"the rate of {route.path} for one address is {route.rate.text}"
            return fail(Overloaded(reason, 429, retry_seconds=math.ceil(lack[1] / 1000)))
        start = partial(self._start, endpoint, request, address)
        return self._limiters[endpoint.database].run(address, start)

    def _start(self, endpoint: Endpoint, request: Request, address: str) -> Deferred[Response]:
        route = endpoint.route
        executor = self._executors[endpoint.database]
        task = Task("route", route.key, request)
        if not executor.may_start(task.name):
            raise Overloaded(f"too many threads of {route.path} are blocked")
        driver = LocalDriver(
            requests=self._requests,
            name=endpoint.database,
            clock=self._clock,
            charged_address=address,
        )
        done = Deferred[Response]()
        execution = Execution(task, route.invoke, driver, address, on_end=done.callback)
        try:
            executor.start(execution)
        except NotStarted as error:
            raise Overloaded(str(error)) from None
        timer = self._clock.callLater(route.timeout, self._timed_out, execution)
        self._running[execution] = _Call(endpoint, done, timer, self._clock.seconds())
        return done.addErrback(self._failed, endpoint).addCallback(self._end, execution)

    def _failed(self, failure: Failure, endpoint: Endpoint) -> Response:
        if failure.check(ProcessCrashed):
            self._report(endpoint, failure, "its client got 502")
            return Response("the application has ended during the request\n", status=502)
        self._report(endpoint, failure, "its client got 500")
        return Response("internal server error\n", status=500)

    def _timed_out(self, execution: Execution) -> None:
        endpoint = self._running[execution].endpoint
        failure = Failure(TimeoutError(f"the route ran for over {endpoint.route.timeout:g} s"))
        self._report(endpoint, failure, "its client got 504")
        self._abandon(execution, Response("the request took too long\n", status=504))

    def _report(self, endpoint: Endpoint, failure: Failure, effect: str) -> None:
        self._calls.failed(endpoint.route.name, failure, effect, "route")
        self._calls.recent_errors.add(endpoint.database, "route", endpoint.route.name, failure)

    def _abandon(self, execution: Execution, response: Response) -> None:
        call = self._running[execution]
        self._executors[call.endpoint.database].abandon(execution)
        call.done.callback(response)

    def _end(self, response: Response, execution: Execution) -> Response:
        endpoint, _, timer, started_at = self._running.pop(execution)
        cancel_timer(timer)
        seconds = self._clock.seconds() - started_at
        self._calls.counters.note_call(endpoint.database, "route", endpoint.route.name, seconds)
        execution.driver.close("this request has ended")
        return response

    async def drain(self) -> None:
        """Refuse new requests, wait up to ``GRACE_SECONDS`` for the queued and running ones, and
        then respond with 503 to those that remain."""
        self.is_stopping = True
        deadline = self._clock.seconds() + GRACE_SECONDS
        await wait_while(lambda: self.unfinished, self._clock, deadline)
        self.stop()

    @override
    def stop(self) -> None:
        """Respond with 503 to all unfinished requests, and to all later ones."""
        self.is_stopping = True
        for limiter in self._limiters.values():
            limiter.stop(Overloaded(STOPPING))
        stopped = Response("this node has stopped during the request\n", status=503)
        for execution in tuple(self._running):
            self._abandon(execution, stopped)
