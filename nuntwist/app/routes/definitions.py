"""A declared route: its path, its methods and its limits."""

from __future__ import annotations

import inspect
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final, TypedDict

from nuntwist.access.rules.parser import parse_rate
from nuntwist.app.execution.database import Database
from nuntwist.app.routes.messages import Request, Response
from nuntwist.operations.plugin_types import Refused

METHODS: Final = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
RESERVED: Final = (
    "v1",
    "console",
    "metrics",
    "healthz",
    "readyz",
    "nuntwist.js",
    "nuntwist-cache.js",
    "nuntwist-accounts.js",
    "nuntwist.d.ts",
)
"""The first segments of the paths that the node itself serves."""
DEFAULT_TIMEOUT: Final = 30.0
DEFAULT_RATE: Final = "600/minute"
DEFAULT_MAX_BYTES: Final = 1 << 20
HIGHEST_MAX_BYTES: Final = 8 << 20
_STATUSES: Final = {"forbidden": 403, "not_found": 404, "conflict": 409, "rate_limited": 429}
"""The HTTP status for each kind of ``Refused``, except for ``invalid``."""
_PATH: Final = re.compile(r"(/[A-Za-z0-9._~-]+)+(/|/\*)?")


class RouteOptions(TypedDict, total=False):
    """The options of ``App.route``.

    :ivar methods: the HTTP methods that the route accepts; by default ``GET``, which includes
        ``HEAD``.
    :ivar timeout: the seconds after which the client gets 504; 30 by default.
    :ivar max_bytes: the size limit of a request's body, up to 8 MiB; 1 MiB by default.
    :ivar rate: the rate limit for the requests of one IP address; ``600/minute`` by default.
    """

    methods: Sequence[str]
    timeout: float
    max_bytes: int
    rate: str


class Route:
    """A declared route; :class:`RouteOptions` explains its attributes.

    :param path: a path, or a prefix that ends in ``/*``.
    :raise TypeError: if the function is not suitable.
    :raise ValueError: if the path is invalid or belongs to the node, or an option is out of range.
    :ivar key: identifies the route among those of a node, such as ``POST /hooks/stripe``.
    """

    def __init__(self, function: Callable[..., Any], path: str, options: RouteOptions) -> None:
        self.function = function
        self.name = function.__name__
        self.path = path
        self.methods = _methods_of(self.name, options.get("methods", ["GET"]))
        self.key = f"{','.join(self.methods)} {path}"
        self.timeout = options.get("timeout", DEFAULT_TIMEOUT)
        self.max_bytes = options.get("max_bytes", DEFAULT_MAX_BYTES)
        _check_function(function)
        _check_path(path)
        if not 0 < self.timeout < math.inf:
            raise ValueError(f"`timeout` of {self.name} must be seconds above 0")
        if not 0 <= self.max_bytes <= HIGHEST_MAX_BYTES:
            raise ValueError(f"`max_bytes` of {self.name} must be from 0 to {HIGHEST_MAX_BYTES:,}")
        try:
            self.rate = parse_rate(options.get("rate", DEFAULT_RATE))
        except ValueError as error:
            raise ValueError(f"`rate` of {self.name}: {error}") from None

    def invoke(self, db: Database, request: Request) -> Response:
        """Call the function, and turn a refusal into a response. This runs in the route's thread.

        :raise Exception: whatever else the function raises.
        """
        try:
            response = self.function(db, request)
        except Refused as refusal:
            error = refusal.error
            return Response(error.text + "\n", status=_STATUSES.get(error.kind.value, 400))
        if not isinstance(response, Response):
            kind = type(response).__name__
            raise TypeError(
                f"a route must return a Response, such as Response(status=204), not {kind}"
            )
        return response


def _methods_of(name: str, given: Sequence[str]) -> tuple[str, ...]:
    methods = {method.upper() for method in given}
    if not methods or not methods.issubset(METHODS):
        raise ValueError(f"`methods` of {name} must be a list with some of {', '.join(METHODS)}")
    if "GET" in methods:
        methods.add("HEAD")
    return tuple(method for method in METHODS if method in methods)


def _check_function(function: Callable[..., Any]) -> None:
    name = function.__name__
    kinds = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if any(is_kind(function) for is_kind in kinds):
        raise TypeError(f"the route {name} runs in a thread, so it must be a plain `def` function")
    try:
        inspect.signature(function).bind("db", "request")
    except TypeError:
        raise TypeError(f"the route {name} needs two parameters: `db` and `request`") from None


def _check_path(path: str) -> None:
    if not _PATH.fullmatch(path):
        raise ValueError(
            f"{path!r:.200} cannot be the path of a route: write one such as /hooks/stripe, or"
            " /files/* for all paths below /files/"
        )
    if path.split("/")[1] in RESERVED:
        raise ValueError(f"the path {path} belongs to the node: choose another, such as /hooks/…")
