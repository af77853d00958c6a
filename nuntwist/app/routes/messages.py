"""The request that a route gets, and the response that it returns."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Any, Final
from urllib.parse import parse_qsl

from msgspec import MsgspecError, json

from nuntwist.app.signatures.results import ResultFilter
from nuntwist.client.values import MISSING, encode
from nuntwist.operations.plugin_types import Refused

MAX_FIELDS: Final = 1_000
"""The maximum number of fields in a query string or a form."""
MAX_RESPONSE: Final = 8 << 20
"""The size limit of the body of a response, in bytes."""
WITHOUT_BODY: Final = (204, 304)
"""The statuses that have no body."""
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_HEADER_VALUE: Final = re.compile(r"[\t\x20-\x7e]*")
_SET_BY_NODE: Final = ("connection", "content-length", "transfer-encoding", "upgrade")


class MissingField(Refused, KeyError):
    """A request lacks a header or a field. Unless the route catches this, the client gets 400."""

    def __str__(self) -> str:
        return self.error.text


class Fields(Mapping[str, str]):
    """The headers of a request, its query parameters, or the fields of its form.

    A name that occurs several times yields its first value. A missing one raises ``KeyError``,
    which the client gets as the status 400.
    """

    def __init__(
        self, kind: str, pairs: Iterable[tuple[str, str]], normalise: Callable[[str], str] = str
    ) -> None:
        self._kind = kind
        self._normalise = normalise
        self._values: dict[str, list[str]] = {}
        for name, value in pairs:
            self._values.setdefault(normalise(name), []).append(value)

    def get_all(self, name: str) -> list[str]:
        """Return all values of a name, in their order."""
        return list(self._values.get(self._normalise(name), ()))

    def __getitem__(self, name: str) -> str:
        values = self._values.get(self._normalise(name))
        if values is None:
            raise MissingField(f"the {self._kind} {name} is missing")
        return values[0]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


class Request:
    """An HTTP request to a route. Nothing in it is authenticated.

    :ivar method: such as ``POST``.
    :ivar path: the path, with percent escapes decoded.
    :ivar query_string: the text after ``?``, as it was sent.
    :ivar headers: the headers; their names are case-insensitive.
    :ivar body: the raw bytes of the body, which are needed to verify a signature.
    :ivar address: the client's IP address; behind a trusted proxy, the one that the proxy reports.
    """

    def __init__(
        self,
        *,
        method: str,
        path: str,
        query_string: str = "",
        headers: Mapping[str, str] | Iterable[tuple[str, str]] = (),
        body: bytes = b"",
        address: str = "",
    ) -> None:
        self.method = method
        self.path = path
        self.query_string = query_string
        self.headers = Fields("header", _pairs_of(headers), normalise=str.lower)
        self.body = body
        self.address = address

    @cached_property
    def query(self) -> Fields:
        """The query parameters."""
        return _parse_fields("query parameter", self.query_string)

    def form(self) -> Fields:
        """Parse the body as ``application/x-www-form-urlencoded``.

        :raise Refused: if it has too many fields; the client then gets 400.
        """
        return _parse_fields("field", self.body.decode(errors="replace"))

    def json(self) -> Any:
        """Parse the body as JSON.

        :raise Refused: if it is not JSON; the client then gets 400.
        """
        try:
            return json.decode(self.body)
        except (MsgspecError, ValueError, RecursionError):
            raise Refused("the body must be JSON") from None


class Response:
    """The HTTP response of a route.

    :param body: a text is sent as ``text/plain`` in UTF-8, and bytes as
        ``application/octet-stream``, unless ``headers`` has a ``Content-Type``.
    :param json: a value to send as ``application/json``, in place of ``body``.
    :param type: the type of ``json``; the fields that it lacks are not sent.
    :param headers: a mapping, or pairs if a name occurs several times.
    :raise ValueError: if the status, a header or the body cannot be sent.
    :raise TypeError: if ``json`` has an object that cannot be filtered by ``type``.
    """

    def __init__(
        self,
        body: str | bytes = "",
        *,
        status: int = 200,
        headers: Mapping[str, str] | Iterable[tuple[str, str]] = (),
        json: object = MISSING,
        type: Any = None,
    ) -> None:
        if not isinstance(status, int) or not 200 <= status <= 599:
            raise ValueError("the status of a response is a number from 200 to 599")
        if type is not None:
            if json is MISSING:
                raise ValueError("`type` of a response needs `json`")
            json = _filter_of(type).apply(json)
        content_type, encoded = _content_of(body, json)
        if encoded and status in WITHOUT_BODY:
            raise ValueError(f"a response with the status {status} has no body")
        if len(encoded) > MAX_RESPONSE:
            raise ValueError(f"the body of a response may have {MAX_RESPONSE:,} bytes")
        given = [_checked_header(name, value) for name, value in _pairs_of(headers)]
        defaults = {"cache-control": "no-store", "x-content-type-options": "nosniff"}
        if encoded:
            defaults["content-type"] = content_type
        for name, _ in given:
            defaults.pop(name, None)
        self._status = status
        self._body = encoded
        self._headers = (*defaults.items(), *given)

    @property
    def status(self) -> int:
        """The status code."""
        return self._status

    @property
    def body(self) -> bytes:
        """The encoded body."""
        return self._body

    @property
    def headers(self) -> tuple[tuple[str, str], ...]:
        """The names, in lower case, and the values of the headers."""
        return self._headers


@lru_cache(256)
def _filter_of(hint: Any) -> ResultFilter:
    return ResultFilter(hint, f"a response of {hint}")


def _content_of(body: object, value: object) -> tuple[str, bytes]:
    """Return the default content type of a response, and its encoded body."""
    if value is not MISSING:
        if body:
            raise ValueError("a response has either a body or `json`")
        return "application/json", bytes(encode(value))
    if isinstance(body, str):
        return "text/plain; charset=utf-8", body.encode()
    if isinstance(body, bytes):
        return "application/octet-stream", body
    raise ValueError("the body of a response is a str or bytes; pass other values as `json`")


def _checked_header(name: str, value: str) -> tuple[str, str]:
    if not _HEADER_NAME.fullmatch(name) or name.lower() in _SET_BY_NODE:
        raise ValueError(f"a route cannot set the header {name!r:.100}")
    if not isinstance(value, str) or not _HEADER_VALUE.fullmatch(value):
        raise ValueError(f"the value of the header {name} must be one line of ASCII text")
    return name.lower(), value


def _pairs_of(given: Mapping[str, str] | Iterable[tuple[str, str]]) -> Iterable[tuple[str, str]]:
    return given.items() if isinstance(given, Mapping) else given


def _parse_fields(kind: str, text: str) -> Fields:
    try:
        return Fields(kind, parse_qsl(text, keep_blank_values=True, max_num_fields=MAX_FIELDS))
    except ValueError:
        raise Refused(f"a request may have {MAX_FIELDS:,} {kind}s") from None
