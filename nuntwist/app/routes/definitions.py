"""A declared route: its path, its methods and its limits."""

import inspect
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final, TypedDict

from msgspec import json

from nuntwist.app.execution.database import Database
from nuntwist.app.routes.messages import Request, Response
from nuntwist.client.errors import NuntwistError
from nuntwist.core.operations.refused import Refused
from nuntwist.errors import CommandError
from nuntwist.features.jobs.signatures.annotations import signature_of
from nuntwist.features.jobs.signatures.arguments import Arguments
from nuntwist.model.access.rules.parser import parse_rate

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
DEFAULT_RATE: Final = "3000/minute"
DEFAULT_MAX_BYTES: Final = 1 << 20
HIGHEST_MAX_BYTES: Final = 8 << 20
_STATUSES: Final = {"forbidden": 403, "not_found": 404, "conflict": 409, "rate_limited": 429}
"""The HTTP status for each kind of ``Refused``, except for ``invalid``."""
_LITERAL: Final = r"/[A-Za-z0-9._~-]+"
_PATH: Final = re.compile(rf"{_LITERAL}({_LITERAL}|/\{{[A-Za-z_]\w*\}})*(/|/\*)?", re.ASCII)
_JSON_SCALAR: Final = re.compile(r"true|false|-?(0|[1-9][0-9]*)(\.[0-9]+)?")


class RouteOptions(TypedDict, total=False):
    """The options of :meth:`nuntwist.app.App.route`, which describes them."""

    methods: Sequence[str]
    timeout: float
    max_bytes: int
    rate: str


class Route:
    """A declared route; :meth:`nuntwist.app.App.route` explains its attributes.

    :param path: a path, which may have segments such as ``{name}``, and may end in ``/*``.
    :raise TypeError: if the function is not suitable.
    :raise ValueError: if the path is invalid or belongs to the node, or an option is out of range.
    :ivar rule: the path in the syntax of Werkzeug, without the names of its parameters.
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
        _check_path(path)
        segments = dict(enumerate(path.split("/")))
        names = {index: text[1:-1] for index, text in segments.items() if text.startswith("{")}
        _check_function(function, list(names.values()))
        self._parameters = {index: _Parameter(function, name) for index, name in names.items()}
        segments |= {index: f"<segment{index}>" for index in names}
        self.rule = "/".join(segments.values()).replace("*", "<rest:rest>")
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
        segments = request.path.split("/")
        try:
            arguments = {
                parameter.name: parameter.decode(segments[index])
                for index, parameter in self._parameters.items()
            }
            response = self.function(db, request, **arguments)
        except Refused as refusal:
            return _refusal(refusal.error.text, refusal.error.kind.value)
        except NuntwistError as error:
            if not error.is_refused:
                raise
            return _refusal(str(error), error.kind)
        if not isinstance(response, Response):
            kind = type(response).__name__
            raise TypeError(
                f"a route must return a Response, such as Response(status=204), not {kind}"
            )
        return _plain_copy(response)


def _plain_copy(response: Response) -> Response:
    """Copy a response without the application's subclasses, such as an enumeration in a header.
    The node would have to import their modules, and some cannot be pickled at all."""
    headers = [(str.__str__(name), str.__str__(value)) for name, value in response.headers]
    return Response(bytes(response.body), status=int(response.status), headers=headers)


class _Parameter:
    """A parameter in a path, which is checked by its type hint like a visitor's argument."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self.name = name
        self._arguments = Arguments(function, by_name=False, only=name)
        if name not in self._arguments.hints:
            raise TypeError(f"the parameter `{name}` of {function.__name__} needs a type hint")

    def decode(self, segment: str) -> object:
        """Read a segment as a string, or else as the number or the boolean that it spells."""
        candidates = [json.encode(segment)]
        if _JSON_SCALAR.fullmatch(segment):
            candidates.append(segment.encode())
        for candidate in candidates:
            text = b'{"%b":%b}' % (self.name.encode(), candidate)
            try:
                return self._arguments.decode(text, is_limited=True)[self.name]
            except CommandError as error:
                reason = error.error.text
        raise Refused(reason)


def _refusal(reason: str, kind: str) -> Response:
    return Response(reason + "\n", status=_STATUSES.get(kind, 400))


def _methods_of(name: str, given: Sequence[str]) -> tuple[str, ...]:
    methods = {method.upper() for method in given}
    if not methods or not methods.issubset(METHODS):
        raise ValueError(f"`methods` of {name} must be a list with some of {', '.join(METHODS)}")
    if "GET" in methods:
        methods.add("HEAD")
    return tuple(method for method in METHODS if method in methods)


def _check_function(function: Callable[..., Any], in_path: list[str]) -> None:
    name = function.__name__
    kinds = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if any(is_kind(function) for is_kind in kinds):
        raise TypeError(f"the route {name} runs in a thread, so it must be a plain `def` function")
    if len(set(in_path)) < len(in_path):
        raise ValueError(f"the path of the route {name} repeats a parameter")
    try:
        signature_of(function).bind("db", "request", **dict.fromkeys(in_path))
    except TypeError:
        others = "".join(f", then `{parameter}`" for parameter in in_path)
        raise TypeError(
            f"the route {name} needs two parameters: `db` and `request`{others}"
        ) from None


def _check_path(path: str) -> None:
    if not _PATH.fullmatch(path):
        raise ValueError(
            f"{path!r:.200} cannot be the path of a route: write one such as /hooks/stripe,"
            " /invoices/{invoice}, or /files/* for all paths below /files/"
        )
    if path.split("/")[1] in RESERVED:
        raise ValueError(f"the path {path} belongs to the node: choose another, such as /hooks/…")
