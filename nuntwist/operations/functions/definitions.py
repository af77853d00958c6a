"""An application, and the functions that it declares."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from typing import Any, Final, TypedDict, TypeVar, Unpack, get_type_hints, overload

from msgspec import structs
from twisted.plugin import IPlugin
from zope.interface import implementer

from nuntwist.access.rules.definitions import FUNCTION_NAME
from nuntwist.client.calls.arguments import check_fields
from nuntwist.interfaces import IApplication
from nuntwist.operations.functions.arguments import Arguments
from nuntwist.operations.functions.results import ResultFilter
from nuntwist.operations.jobs.cron import Cron
from nuntwist.operations.jobs.queue import MAX_RUNNING
from nuntwist.operations.routes.definitions import Route, RouteOptions
from nuntwist.operations.routes.messages import Response

DEFAULT_DATABASE: Final = "app"
DEFAULT_TIMEOUT: Final = 60.0
"""The seconds after which a running job is cancelled, unless it declares its own ``timeout``."""
_Transaction = TypeVar("_Transaction", bound=Callable[..., Any])
_Job = TypeVar("_Job", bound=Callable[..., Any])

_Route = TypeVar("_Route", bound=Callable[..., Response])


class Function:
    """A function that an application has declared as a transaction or a job.

    :param by_name: whether the fields of Pydantic models are accepted by name as well as by alias.
    :ivar arguments: the parameters after the first.
    :ivar returns: the type hint of the result; ``Any`` if there is none.
    :raise TypeError: if the name or the parameters are not suitable.
    """

    def __init__(self, function: Callable[..., Any], by_name: bool = False) -> None:
        self.function = function
        self.name = function.__name__
        if not FUNCTION_NAME.fullmatch(self.name):
            raise TypeError(f"{self.name} needs a name of up to 64 ASCII letters, digits and _")
        hints = get_type_hints(function, include_extras=True)
        self.arguments = Arguments(function, hints, by_name)
        self.returns: Any = hints.get("return", Any)
        self.result_filter = ResultFilter(self.returns, f"the result of {self.name}")

    def decode(self, text: bytes) -> dict[str, Any]:
        """Validate a JSON object of arguments, and return them by name.

        :raise CommandError: if an argument is missing, unknown or of the wrong type.
        """
        return self.arguments.decode(text)


class JobOptions(TypedDict, total=False):
    """The options of :meth:`App.job`.

    :ivar timeout: the seconds after which a run is cancelled; 60 by default.
    :ivar concurrency: the maximum number of simultaneous runs of this function.
    :ivar every: the job repeats this many seconds after each run has ended.
    :ivar cron: the job repeats at the times of this cron expression, such as ``0 9 * * 1-5``.
    :ivar timezone: the time zone of ``cron``, such as ``Europe/Berlin``; UTC by default.
    """

    timeout: float
    concurrency: int | None
    every: float | None
    cron: str | None
    timezone: str | None


class Job(Function):
    """A declared job; :class:`JobOptions` explains its attributes.

    :ivar is_async: whether it runs as a coroutine in the reactor, and not in a thread.
    :ivar repeats: whether it has ``every`` or ``cron``.
    """

    def __init__(self, function: Callable[..., Any], options: JobOptions) -> None:
        super().__init__(function, by_name=True)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"the job {self.name} must not be a generator")
        self.is_async = inspect.iscoroutinefunction(function)
        self.timeout = options.get("timeout", DEFAULT_TIMEOUT)
        self.concurrency = options.get("concurrency")
        self.every = options.get("every")
        self.cron = _cron_of(self.name, options)
        self.repeats = self.every is not None or self.cron is not None
        if not 0 < self.timeout < math.inf or not (self.every is None or 0 < self.every < math.inf):
            raise ValueError(f"`every` and `timeout` of {self.name} must be seconds above 0")
        if self.concurrency is not None and not 1 <= self.concurrency <= MAX_RUNNING:
            raise ValueError(f"`concurrency` of {self.name} must be from 1 to {MAX_RUNNING}")
        fields = structs.fields(self.arguments.struct)
        if self.repeats and any(field.required for field in fields):
            raise TypeError(f"the job {self.name} repeats, so it cannot require arguments")


def _cron_of(name: str, options: JobOptions) -> Cron | None:
    expression = options.get("cron")
    timezone = options.get("timezone")
    if expression is None:
        if timezone is not None:
            raise ValueError(f"`timezone` of {name} needs `cron`")
        return None
    if options.get("every") is not None:
        raise ValueError(f"the job {name} can have `every` or `cron`, but not both")
    return Cron(expression, timezone)


@implementer(IPlugin, IApplication)
class App:
    """The functions of one database. A node loads it as a plugin.

    :param database: the name of the database. By default, it is the one that the node's settings
        give for the application's folder, or else ``app``.
    :ivar transactions: the functions that clients can call, by name.
    :ivar jobs: the jobs, by name.
    :ivar routes: the HTTP routes, by path.
    """

    def __init__(self, database: str | None = None) -> None:
        self.database = database
        self.transactions: dict[str, Function] = {}
        self.jobs: dict[str, Job] = {}
        self.routes: dict[str, Route] = {}

    @property
    def name(self) -> str:
        """The name of the plugin, which is the name of its database."""
        return DEFAULT_DATABASE if self.database is None else self.database

    def transaction(self, function: _Transaction) -> _Transaction:
        """Declare a function that clients call by its name, and return it unchanged.

        :param function: takes a ``Context``, and arguments with type hints. It must not wait, and
            must have no effects outside the context.
        :raise TypeError: if it is ``async`` or a generator, or its parameters are not suitable.
        :raise ValueError: if the application has a function of this name already.
        """
        kinds = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
        if any(is_kind(function) for is_kind in kinds):
            raise TypeError(f"the transaction {function.__name__} must not wait: use @app.job")
        self.transactions[self._unused_name(function)] = Function(function)
        return function

    @overload
    def job(self, function: _Job) -> _Job: ...

    @overload
    def job(self, **options: Unpack[JobOptions]) -> Callable[[_Job], _Job]: ...

    def job(
        self, function: _Job | None = None, **options: Unpack[JobOptions]
    ) -> _Job | Callable[[_Job], _Job]:
        """Declare a function for slow work or calls to external services, and return it unchanged.

        :param function: takes the database, and arguments with type hints. A plain function runs in
            a thread, and gets a ``Database``. An ``async`` one runs in Twisted's reactor, and gets
            a ``JobDatabase``.
        :param options: ``timeout``, ``concurrency``, ``every``, ``cron`` and ``timezone``; see
            :class:`JobOptions`.
        :raise TypeError: if its parameters are not suitable, or an option is unknown.
        :raise ValueError: if its name is taken, or an option is out of range.
        """
        check_fields(JobOptions, options, "@app.job")

        def declare(function: _Job) -> _Job:
            self.jobs[self._unused_name(function)] = Job(function, options)
            return function

        return declare if function is None else declare(function)

    def route(self, path: str, **options: Unpack[RouteOptions]) -> Callable[[_Route], _Route]:
        """Declare a function that handles HTTP requests, such as a webhook.

        The function takes a ``Database`` and a ``Request``, and returns a ``Response``. It runs in
        a thread. Anybody can reach it, so it must check who has sent the request.

        :param path: such as ``/hooks/stripe``, or ``/files/*`` for all paths with that prefix.
        :param options: ``methods``, ``timeout``, ``max_bytes`` and ``rate``; see
            :class:`RouteOptions`.
        :raise TypeError: if the function is not suitable, or an option is unknown.
        :raise ValueError: if the path is invalid or taken, or an option is out of range.
        """
        if not isinstance(path, str):
            raise TypeError('a route needs its path, as in @app.route("/hooks/stripe")')
        check_fields(RouteOptions, options, "@app.route")

        def declare(function: _Route) -> _Route:
            if path in self.routes:
                raise ValueError(f"the application has two routes with the path {path}")
            self.routes[path] = Route(function, path, options)
            return function

        return declare

    def _unused_name(self, function: Callable[..., Any]) -> str:
        name = function.__name__
        if name in self.transactions or name in self.jobs:
            raise ValueError(f"the application has two functions called {name}")
        return name
