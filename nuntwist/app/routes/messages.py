"""The request that a route gets, and the response that it returns.

A request is parsed on demand, in the thread of its route. Werkzeug is imported only then.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Any, Final, get_type_hints, override

from msgspec import MsgspecError, json
lazy from werkzeug.sansio.http import parse_cookie

from nuntwist.client.values import MISSING, encode
from nuntwist.core.operations.refused import Refused
from nuntwist.features.jobs.signatures.results import ResultType
from nuntwist.model.json_errors import cause_of
lazy from nuntwist.app.routes.forms import parse_form, parse_urlencoded

if TYPE_CHECKING:
    from werkzeug.datastructures import FileStorage

    from nuntwist.app.routes.forms import Form

MAX_RESPONSE: Final = 8 << 20
"""The size limit of the body of a response, in bytes."""
WITHOUT_BODY: Final = (204, 304)
"""The statuses that have no body."""
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_HEADER_VALUE: Final = re.compile(r"[\t\x20-\x7e]*")
_SPACE_BEFORE_COOKIE_VALUE: Final = re.compile(r"((?:^|;)[^;=]*+=)[ \t]+")
_SET_BY_NODE: Final = ("connection", "content-length", "transfer-encoding", "upgrade")


class MissingField(Refused, KeyError):
    """A request lacks a header or a field. Unless the route catches this, the client gets 400."""

    @override
    def __str__(self) -> str:
        return self.error.text


class Fields[Value](Mapping[str, Value]):
    """The headers of a request, its query parameters, cookies, form fields or files.

    A name that occurs several times yields its first value. A missing one raises ``KeyError``,
    which the client gets as the status 400.
    """

    def __init__(
        self, kind: str, pairs: Iterable[tuple[str, Value]], normalise: Callable[[str], str] = str
    ) -> None:
        self._kind = kind
        self._normalise = normalise
        self._values: dict[str, list[Value]] = {}
        for name, value in pairs:
            self._values.setdefault(normalise(name), []).append(value)

    def get_all(self, name: str) -> list[Value]:
        """Return all values of a name, in their order."""
        return list(self._values.get(self._normalise(name), ()))

    @override
    def __getitem__(self, name: str) -> Value:
        values = self._values.get(self._normalise(name))
        if values is None:
            raise MissingField(f"the {self._kind} {name} is missing")
        return values[0]

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    @override
    def __len__(self) -> int:
        return len(self._values)


class Request:
    """An HTTP request to a route. Only ``user``, ``roles`` and ``claims`` are authenticated.

    ``headers``, ``query``, ``cookies``, ``files`` and the result of ``form()`` are mappings that
    return the first value of a name, and ``get_all(name)`` returns all its values. A missing name
    raises a ``KeyError``, which the client gets as the status 400.

    :ivar method: such as ``POST``.
    :ivar path: the path, with percent escapes decoded. A path with a segment ``.`` or ``..``, with
        ``//`` or with a NUL gets 400, and never reaches a route.
    :ivar query_string: the text after ``?``, as it was sent.
    :ivar headers: the headers; their names are case-insensitive.
    :ivar body: the raw bytes of the body, which are needed to verify a signature.
    :ivar address: the client's IP address; behind a trusted proxy, the one that the proxy reports.
    :ivar url: the URL that the client has used, with its query and its percent escapes, as Twilio
        signs it. It honours ``X-Forwarded-Proto``, and a trusted proxy's ``X-Forwarded-Host``. The
        sender chooses the host, so do not mail links that are built from it.
    :ivar user: the id of the visitor whose bearer token the node has verified; None without such a
        token, and for a banned user. While the node cannot verify the token or the ban, the client
        gets 503.
    :ivar roles: the roles of that visitor.
    :ivar claims: the claims of that token which ``[auth] claims`` in the rules lists.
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
        url: str = "",
        user: str | None = None,
        roles: Iterable[str] = (),
        claims: Mapping[str, Any] | None = None,
    ) -> None:
        self.method = method
        self.path = path
        self.query_string = query_string
        self.headers = Fields("header", _pairs_of(headers), normalise=str.lower)
        self.body = body
        self.address = address
        self.url = url
        self.user = user
        self.roles = tuple(roles)
        self.claims: Mapping[str, Any] = claims or {}

    @cached_property
    def query(self) -> Fields[str]:
        """The query parameters."""
        kind = "query parameter"
        return Fields(kind, parse_urlencoded(self.query_string.encode(), kind))

    @cached_property
    def cookies(self) -> Fields[str]:
        """The cookies."""
        header = "; ".join(self.headers.get_all("cookie"))
        header = header.encode("latin-1", "replace").decode(errors="replace")
        # Werkzeug ignores these spaces too, but takes quadratic time if a malformed value follows.
        header = _SPACE_BEFORE_COOKIE_VALUE.sub(r"\1", header)
        return Fields("cookie", parse_cookie(header).items(multi=True))

    def form(self) -> Fields[str]:
        """Parse the body as a URL-encoded or multipart form, and return its fields without files.

        :raise Refused: if it is malformed or has over 1,000 fields; the client then gets 400.
        """
        return Fields("field", self._form.fields)

    @cached_property
    def files(self) -> Fields[FileStorage]:
        """The files of a multipart form. Each has ``read()``, ``content_type``, and the sender's
        unchecked ``filename``.

        :raise Refused: as :meth:`form` does.
        """
        return Fields("file", self._form.files)

    @cached_property
    def _form(self) -> Form:
        return parse_form(self.body, self.headers.get("content-type", ""))

    def json(self) -> Any:
        """Parse the body as JSON.

        :raise Refused: if it is not JSON; the client then gets 400.
        """
        try:
            return json.decode(self.body)
        except (MsgspecError, ValueError, RecursionError) as error:
            cause = cause_of(self.body, error)
        raise Refused(f"the body must be JSON: {cause}" if cause else "the body must be JSON")


class Response:
    """The HTTP response of a route.

    :param body: up to 8 MiB. A text is sent as ``text/plain`` in UTF-8, and bytes as
        ``application/octet-stream``, unless ``headers`` has a ``Content-Type``.
    :param json: a value to send as ``application/json``, in place of ``body``.
    :param type: the type to which ``json`` is converted; the fields that it lacks are not sent.
    :param headers: a mapping, or pairs if a name occurs several times. Unless they say otherwise,
        the response has ``Cache-Control: no-store``.
    :raise ValueError: if the status, a header or the body cannot be sent.
    :raise TypeError: if ``json`` does not fit ``type``, or if ``type`` is unsupported or has a
        quoted name.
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
            json = _result_type(type).encode(json)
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
def _result_type(hint: Any) -> ResultType:
    holder = type("Holder", (), {"__annotations__": {"hint": hint}})
    try:
        hint = get_type_hints(holder, {}, {}, include_extras=True)["hint"]
    except NameError as error:
        reason = f"`type` of a response cannot resolve {error.name!r}: write it without quotes"
        raise TypeError(reason) from None
    return ResultType(hint, f"a response of {hint}")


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
