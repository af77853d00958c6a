"""The JSON dialect over HTTP: keys, transactions, and server-sent events.

    GET PUT PATCH DELETE  /v1/db/DB/keys/KEY        one key; also ?key=KEY
    GET                   /v1/db/DB/keys?pattern=   keys with their values
    POST                  /v1/db/DB/transaction     operations that are done together
    POST                  /v1/db/DB/publish         a message to those who watch a key
    GET                   /v1/db/DB/events?watch=   each change, as it is made

This module translates a request into a login and one message of the dialect. ``request`` runs
them, and ``openapi.json`` describes the routes.
"""

from __future__ import annotations

import base64
import binascii
import re
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from msgspec import MsgspecError, Raw, json
from twisted.web.server import Request

from nuntwist.engine.pipeline import Pipeline
from nuntwist.net.http.request import (
    REFUSED,
    EventStream,
    HttpExchange,
    Problem,
    count_client,
    members,
    respond,
    tags_in,
)
from nuntwist.operations.local import Call

ROOT: Final = b"/v1/db/"
PREFLIGHT: Final = (
    (b"access-control-allow-methods", b"GET, HEAD, PUT, PATCH, DELETE, POST"),
    (
        b"access-control-allow-headers",
        b"authorization, content-type, if-match, if-none-match, last-event-id",
    ),
    (b"access-control-max-age", b"7200"),
)
"""What the answer to a preflight allows a page; the methods of this module."""
_JSON: Final = b"application/json"
_ROUTES: Final = {
    "key": (b"GET", b"HEAD", b"PUT", b"PATCH", b"DELETE"),
    "keys": (b"GET", b"HEAD"),
    "transaction": (b"POST",),
    "publish": (b"POST",),
    "events": (b"GET",),
}
_WRITES: Final = {b"PUT": "set", b"PATCH": "merge", b"DELETE": "remove"}
_raw = json.Decoder(Raw).decode


def _text(given: bytes) -> str:
    try:
        return given.decode()
    except UnicodeDecodeError:
        raise Problem(400, "invalid", "the address is not UTF-8") from None


def _argument(request: Request, name: bytes) -> str | None:
    values = (request.args or {}).get(name)
    return None if not values else _text(values[0])


def _number(request: Request, name: str) -> dict[str, int]:
    """An optional number in the query, as a parameter."""
    text = _argument(request, name.encode())
    if text is not None and not re.fullmatch("[0-9]{1,18}", text):
        raise Problem(400, "invalid", f"{name} must be a whole number")
    return {} if text is None else {name: int(text)}


def _credentials(request: Request) -> dict[str, str]:
    """The token, and the user if there is one: ``Bearer TOKEN``, ``Basic USER:TOKEN``, or
    ``?token=``, for pages that cannot set a header."""
    scheme, _, given = (request.getHeader(b"authorization") or b"").partition(b" ")
    if scheme.lower() == b"bearer":
        return {"token": given.strip().decode("utf-8", "replace")}
    if scheme.lower() == b"basic":
        try:
            text = base64.b64decode(given, validate=True).decode("utf-8", "replace")
        except binascii.Error:
            text = ""
        user, _, token = text.partition(":")
        return {"user": user, "token": token}
    given_token = _argument(request, b"token")
    if given_token is None:
        raise Problem(401, "unauthorized", "send the database's token: Authorization: Bearer TOKEN")
    return {"user": _argument(request, b"user") or "", "token": given_token}


def _value(request: Request) -> Raw:
    """The body, which must be one JSON value.

    It becomes a part of a message, so nothing may follow the value.
    """
    assert request.content is not None
    body = request.content.read()
    try:
        body.decode()
        return _raw(body)
    except (MsgspecError, UnicodeDecodeError, RecursionError):
        raise Problem(
            400, "invalid", 'the body must be a JSON value; a string needs quotes: "text"'
        ) from None


def _conditions(request: Request) -> dict[str, Any]:
    """``If-Match`` and ``If-None-Match`` as conditions of a write."""
    match, none = tags_in(request, b"if-match"), tags_in(request, b"if-none-match")
    # An empty header may be a variable that a script has not set.
    headers = sum(map(request.requestHeaders.hasHeader, (b"if-match", b"if-none-match")))
    if headers > 1 or len(match) + len(none) != headers or none not in ([], [b"*"]):
        raise Problem(
            400, "invalid", "a write takes If-Match with one version, or If-None-Match: *"
        )
    if match and match != [b"*"]:
        return {"if_version": match[0].decode("latin-1")}
    return {"if_exists": bool(match)} if match or none else {}


class RestApi:
    """Answers requests below ``/v1``."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._open: dict[HttpExchange, None] = {}

    def render(self, request: Request, behind: str | None, peer: str) -> None:
        """Answer a request, now or later.

        :param behind: the address of the client behind a trusted proxy; None if there is none.
        :param peer: the address of the client, for logs.
        """
        if request.getHeader(b"last-event-id") == REFUSED:
            respond(request, 204)
            return
        try:
            content: Any = request.content
            if len(content.getvalue()) > (longest := self._pipeline.limits.line):
                raise Problem(413, "too_large", f"a body may have at most {longest} bytes")
            database, call = _translate(request)
            login = "login", {"database": database, **_credentials(request)}
            if not count_client(request, behind):
                raise Problem(429, "rate_limited", "there are too many requests from your address")
        except Problem as problem:
            problem.send(request)
            return
        kind = EventStream if call[0] == "watch" else HttpExchange
        exchange = kind(request, self._pipeline, peer)
        self._open[exchange] = None
        request.notifyFinish().addBoth(lambda _: self._open.pop(exchange))
        exchange.start(login, call)

    def finish_all(self) -> None:
        """The node stops: end all event streams. Their clients connect again by themselves."""
        for exchange in tuple(self._open):
            self._pipeline.connections.finish(exchange.client)


def _translate(request: Request) -> tuple[str, Call]:
    """The database, and the message for it.

    :raise Problem: the request is invalid.
    """
    path = [*request.path.removeprefix(ROOT).split(b"/", 2), b"", b""]
    database, route, rest = (_text(unquote_to_bytes(part)) for part in path[:3])
    if route not in _ROUTES or route == "key" or (rest and route != "keys"):
        raise Problem(404, "not_found", "there is no such resource; /v1/openapi.json lists them")
    key = (rest or _argument(request, b"key")) if route == "keys" else None
    methods = _ROUTES[route if key is None else "key"]
    if request.method not in methods:
        request.setHeader(b"allow", b", ".join(methods))
        raise Problem(405, "invalid", f"this resource takes {b', '.join(methods).decode()}")
    if key is not None:
        return database, _of_key(request, key)
    if route == "keys":
        return database, ("get", _listing(request))
    if route == "events":
        return database, ("watch", _watch(request))
    if not (request.getHeader(b"content-type") or b"").lower().startswith(_JSON):
        raise Problem(415, "invalid", "the content type must be application/json")
    try:
        return database, (route, members(_value(request)))
    except MsgspecError:
        raise Problem(400, "invalid", "the body must be a JSON object") from None


def _watch(request: Request) -> dict[str, Any]:
    patterns = [_text(one) for one in (request.args or {}).get(b"watch", ())]
    if not patterns:
        raise Problem(400, "invalid", "say what to watch: ?watch=cards/*")
    # A browser connects again to the same address, with the later position in the header.
    last = (request.getHeader(b"last-event-id") or b"").decode("latin-1")
    return {"patterns": patterns, "since": last or _argument(request, b"since") or ""}


def _listing(request: Request) -> dict[str, Any]:
    return {
        "pattern": _argument(request, b"pattern") or "*",
        "after": _argument(request, b"after") or "",
        "reverse": _argument(request, b"reverse") not in (None, "false", "0"),
        **_number(request, "limit"),
    }


def _of_key(request: Request, key: str) -> Call:
    verb = request.method
    if verb not in _WRITES:
        return "get", {"key": key}
    params: dict[str, Any] = {"key": key, **_conditions(request)}
    if verb != b"DELETE":
        params |= {"value": _value(request), **_number(request, "ttl_ms")}
    return _WRITES[verb], params
