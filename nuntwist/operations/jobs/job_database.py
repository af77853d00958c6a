"""The ``db`` of a job: the Twisted client, with its requests run inside the process."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from msgspec import json
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

from nuntwist.base.clock import IClock
from nuntwist.client import database, twisted
from nuntwist.client.connection import Connection, GiveUp, Host, Settings, Start, Timer
from nuntwist.client.errors import Closed, Invalid, Timeout, WriteTimeout, error_of
from nuntwist.client.requests import Kind, Request
from nuntwist.client.values import Body
from nuntwist.errors import CommandError
from nuntwist.operations.in_process.local_database import LocalRequests
from nuntwist.protocol.jsonrpc.encoding import error_fields, result_of


class JobDatabase(twisted.Database):
    """The database of one run of a job, with admin rights.

    It has the calls and the errors of the Python client, except for ``watch``, ``listen``,
    ``command`` and ephemeral keys. Once the run has ended, every call raises ``Closed``.

    :ivar job_id: a random id that is the same in all attempts of the job.
    """

    def __init__(self, driver: LocalDriver, job_id: str) -> None:
        super().__init__(database.Database(driver))
        self.job_id = job_id


class LocalDriver:
    """Runs the requests of the client on this node.

    :param name: the name of the database.
    :param is_open: returns whether the run may still make requests.
    """

    def __init__(
        self, *, requests: LocalRequests, name: bytes, clock: IClock, is_open: Callable[[], bool]
    ) -> None:
        self._requests = requests
        self._name = name
        self._clock = clock
        self._is_open = is_open
        self._unanswered: set[Deferred[Any]] = set()
        self.connection: Connection = _LocalConnection(self, name.decode())

    def submit(self, request: Request) -> None:
        """Run a request after all earlier ones, and pass its outcome to its ``reply``."""
        answered = Deferred.fromCoroutine(self._answer(request))
        self._unanswered.add(answered)
        answered.addCallbacks(request.reply, lambda failure: request.reply(failure.value))
        answered.addCallback(lambda _: self._unanswered.discard(answered))

    async def _answer(self, request: Request) -> Body:
        if request.make_key is not None:
            request.params["key"] = request.make_key()
        params = json.encode(request.params)
        while self._is_open():
            try:
                call = self._requests.parse(request.method, params)
                result = await self._requests.run(self._name, call)
                return json.decode(result_of(call, result), type=Body)
            except CommandError as refusal:
                details = json.decode(b"{%b}" % error_fields(refusal.error))
                if not (refusal.error.retry and "retry_after_ms" in details):
                    raise error_of(refusal.error.text, details) from None
            # A transaction asks to be called again while the order for its query is built.
            await deferLater(self._clock, details["retry_after_ms"] / 1000.0)
        raise Closed("this run of the job has ended")

    async def wait(self, start: Start, timeout: float | None) -> Any:
        """Start a call of the client, and return or raise its outcome."""
        done: Deferred[Any] = Deferred(lambda _: cancel())

        def fire(outcome: object) -> None:
            if not done.called:
                done.callback(outcome)

        # Always return to the reactor, so that a job that retries in a loop cannot block the node.
        cancel = self.connection.wait(start, timeout, partial(self._clock.callLater, 0.0, fire))
        outcome = await done
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function in the next turn."""
        self._clock.callLater(0.0, action)

    async def stop(self) -> None:
        """Wait for the requests that the job has not awaited."""
        await DeferredList(list(self._unanswered))

    def send(self, message: bytes) -> None:
        """Refuse to send: a ``Connection`` requires this method, but there is no socket."""
        raise Closed("a job has no connection")

    def seconds(self) -> float:
        """Return the wall time."""
        return float(self._clock.wall())

    def call_later(self, seconds: float, function: Callable[[], object]) -> Timer:
        """Call a function after some time."""
        return self._clock.callLater(seconds, function)


class _LocalConnection(Connection):
    """A connection that is never started, and so needs only the time and the timers of its host."""

    def __init__(self, driver: LocalDriver, name: str) -> None:
        super().__init__(Settings("ws://localhost", name, timeout=None), cast(Host, driver))
        self._driver = driver
        # Only subscriptions see this error, because `submit` is replaced.
        self.error = Invalid("a job cannot watch or listen")

    def submit(self, request: Request) -> GiveUp:
        self._driver.submit(request)
        error = Timeout if request.kind is Kind.READ else WriteTimeout
        return partial(error, "the call was not answered in time")
