"""An application, and the functions that it declares."""

import inspect
from collections.abc import Callable
from typing import Any, Final, Unpack, overload

from twisted.plugin import IPlugin
from zope.interface import implementer

from nuntwist.app.queries.definitions import QueryFunction
from nuntwist.app.routes.definitions import Route, RouteOptions
from nuntwist.app.routes.messages import Response
from nuntwist.client.calls.arguments import check_fields
from nuntwist.features.jobs.definitions import Job, JobOptions
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.interfaces import IApplication

DEFAULT_DATABASE: Final = "app"


@implementer(IPlugin, IApplication)
class App:
    """The functions of one database. A node loads it as a plugin.

    :param database: the name of the database. By default, it is the one that the node's settings
        give for the application's folder, or else ``app``.
    :ivar queries: the functions whose results clients can read and watch, by name.
    :ivar transactions: the functions that clients can call, by name.
    :ivar jobs: the jobs, by name.
    :ivar routes: the HTTP routes, by their ``key``.
    """

    def __init__(self, database: str | None = None) -> None:
        self.database = database
        self.queries: dict[str, QueryFunction] = {}
        self.transactions: dict[str, Function] = {}
        self.jobs: dict[str, Job] = {}
        self.routes: dict[str, Route] = {}

    @property
    def name(self) -> str:
        """The name of the plugin, which is the name of its database."""
        return DEFAULT_DATABASE if self.database is None else self.database

    @overload
    def query[Query: Callable[..., Any]](self, function: Query) -> Query: ...

    @overload
    def query[Query: Callable[..., Any]](
        self, *, shared: str | None = None
    ) -> Callable[[Query], Query]: ...

    def query[Query: Callable[..., Any]](
        self, function: Query | None = None, *, shared: str | None = None
    ) -> Query | Callable[[Query], Query]:
        """Declare a function whose result clients read or watch, and return it unchanged.

        Use it as ``@app.query``, or as ``@app.query(shared=...)``.

        :param function: takes a ``QueryContext``, and arguments with type hints. It must not wait,
            and its result must depend on nothing else.
        :param shared: a pattern such as ``messages/{room}/*``, whose variables are ``Id``
            parameters. Each caller must be allowed to list that pattern, and one run serves all
            who pass the same arguments. The function then cannot use ``context.user``. By default,
            each user has runs of their own.
        :raise TypeError: if it is ``async`` or a generator, or its type hints are not suitable.
        :raise ValueError: if its name is taken, or the pattern is invalid.
        """

        def declare(function: Query) -> Query:
            if not callable(function):
                raise TypeError('name the pattern, as in @app.query(shared="messages/{room}/*")')
            _refuse_waiting("query", function)
            self.queries[self._unused_name(function)] = QueryFunction(function, shared)
            return function

        return declare if function is None else declare(function)

    def transaction[Transaction: Callable[..., Any]](self, function: Transaction) -> Transaction:
        """Declare a function that clients call by its name, and return it unchanged.

        :param function: takes a ``Context``, and arguments with type hints. It must not wait, and
            must have no effects outside the context.
        :raise TypeError: if it is ``async`` or a generator, or its type hints are not suitable.
        :raise ValueError: if the application has a function of this name already.
        """
        _refuse_waiting("transaction", function)
        self.transactions[self._unused_name(function)] = Function(function)
        return function

    @overload
    def job[Declared: Callable[..., Any]](self, function: Declared) -> Declared: ...

    @overload
    def job[Declared: Callable[..., Any]](
        self, **options: Unpack[JobOptions]
    ) -> Callable[[Declared], Declared]: ...

    def job[Declared: Callable[..., Any]](
        self, function: Declared | None = None, **options: Unpack[JobOptions]
    ) -> Declared | Callable[[Declared], Declared]:
        """Declare a function for slow work or calls to external services, and return it unchanged.

        Use it as ``@app.job``, or with options, as in ``@app.job(timeout=120)``. A job can run more
        than once, so it must be safe to repeat.

        :param function: takes the database, and arguments with type hints. A plain function runs in
            a thread, and gets a ``Database``. An ``async`` one runs in Twisted's reactor, and gets
            a ``JobDatabase``; it must give absolute paths to threads and callbacks that it starts.
        :param timeout: the seconds after which a run is cancelled; 60 by default.
        :param attempts: the number of failed runs after which the job is ``failed``, up to 1,000;
            10 by default. Exceptions and timeouts count, and ``Refused`` fails the job at once. A
            run that a crash or a failover has interrupted starts again even if this is 1. A
            repeating job cannot have this option.
        :param concurrency: the maximum number of simultaneous runs of this function, up to 16.
        :param every: the job repeats this many seconds after each run has ended.
        :param cron: the job repeats at the times of this cron expression. It has five fields, as in
            ``0 9 * * 1-5``, or six with the seconds first, or is one of ``@hourly``, ``@daily``,
            ``@midnight``, ``@weekly``, ``@monthly``, ``@yearly`` and ``@annually``.
        :param timezone: the time zone of ``cron``, such as ``Europe/Berlin``; UTC by default.
        :raise TypeError: if its parameters are not suitable, or an option is unknown.
        :raise ValueError: if its name is taken, or an option is out of range.
        """
        check_fields(JobOptions, options, "@app.job")

        def declare(function: Declared) -> Declared:
            self.jobs[self._unused_name(function)] = Job(function, options)
            return function

        return declare if function is None else declare(function)

    def route[Declared: Callable[..., Response]](
        self, path: str, **options: Unpack[RouteOptions]
    ) -> Callable[[Declared], Declared]:
        """Declare a function that handles HTTP requests, such as a webhook.

        The function takes a ``Database`` and a ``Request``, and returns a ``Response``. It runs in
        a thread. Anybody can reach it, so it must check who has sent the request.

        :param path: such as ``/hooks/stripe``, or ``/files/*`` for all paths with that prefix.
            A segment such as ``{invoice}`` is passed by name, and the client gets 400 unless it
            fits its type hint. Functions with different ``methods`` may share a path. A ``GET`` of
            a path that ends in ``/v1/ws`` is always the node's WebSocket.
        :param methods: the HTTP methods that the route accepts; by default ``["GET"]``, which
            includes ``HEAD``. Other methods get 405.
        :param timeout: the seconds after which the client gets 504, and the calls of ``db`` raise
            ``Closed``; 30 by default.
        :param max_bytes: the size limit of a request's body, up to 8 MiB; 1 MiB by default. A
            larger request gets 413 before its body is read.
        :param rate: the rate limit for the requests of one IP address, which each process counts
            for itself; ``3000/minute`` by default. Further requests get 429.
        :raise TypeError: if the function is not suitable, or an option is unknown.
        :raise ValueError: if the path is invalid or taken, or an option is out of range.
        """
        if not isinstance(path, str):
            raise TypeError('a route needs its path, as in @app.route("/hooks/stripe")')
        check_fields(RouteOptions, options, "@app.route")

        def declare(function: Declared) -> Declared:
            route = Route(function, path, options)
            for other in self.routes.values():
                if other.rule == route.rule and (shared := {*other.methods} & {*route.methods}):
                    raise ValueError(f"the application has two routes for {min(shared)} {path}")
            self.routes[route.key] = route
            return function

        return declare

    def _unused_name(self, function: Callable[..., Any]) -> str:
        name = function.__name__
        if name in self.queries or name in self.transactions or name in self.jobs:
            raise ValueError(f"the application has two functions called {name}")
        return name


def _refuse_waiting(kind: str, function: Callable[..., Any]) -> None:
    tests = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if any(test(function) for test in tests):
        raise TypeError(f"the {kind} {function.__name__} must not wait: use @app.job")
