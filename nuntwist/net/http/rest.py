"""The JSON dialect over HTTP: keys, transactions, and server-sent events.

    GET PUT PATCH DELETE  /v1/db/DB/keys/KEY        one key; also ?key=KEY
    GET DELETE            /v1/db/DB/keys?pattern=   a query, or the removal of keys
    POST                  /v1/db/DB/METHOD          a transaction, a message, any kind of write, or
                                                    a command of a plugin
    GET                   /v1/db/DB/events?watch=   each change, as it is made; also a live query
    GET                   /v1/db/DB/events?call=    each result of a query function

This module translates a request into a login and one call. ``rest_session`` runs them, and
``openapi`` describes the routes.
"""

import base64
import binascii
import re
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from msgspec import MsgspecError, Raw, ValidationError, json, structs
from twisted.internet.defer import Deferred
from twisted.web.server import Request

from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.requests import Visitor, Write
from nuntwist.core.protocol.jsonrpc import methods, watches
from nuntwist.core.protocol.jsonrpc.parameters import Change, GetParams, LoginParams
from nuntwist.core.protocol.jsonrpc.parser import call_of
from nuntwist.core.protocol.jsonrpc.queries import QueryParams
from nuntwist.errors import SHOWN, CommandError, ErrorKind
from nuntwist.model.json_errors import cause_of, cause_with_key
from nuntwist.model.json_values import to_json, to_text
from nuntwist.net.http.request import count_client
from nuntwist.net.http.responses import respond, tags_in
from nuntwist.net.http.rest_session import (
    REFUSED,
    TOO_MANY,
    EventStream,
    HttpExchange,
    Problem,
    ResultStream,
)

ROOT: Final = b"/v1/db/"
PREFLIGHT: Final = (
    (b"access-control-allow-methods", b"GET, HEAD, PUT, PATCH, DELETE, POST"),
    (
        b"access-control-allow-headers",
        b"authorization, content-type, if-match, if-none-match, last-event-id",
    ),
    (b"access-control-max-age", b"7200"),
)
"""The response headers for a CORS preflight of a REST request."""
_JSON: Final = b"application/json"
_ROUTES: Final = {
    "key": (b"GET", b"HEAD", b"PUT", b"PATCH", b"DELETE"),
    "keys": (b"GET", b"HEAD", b"DELETE"),
    "events": (b"GET",),
}
_WRITES: Final = {b"PUT": "set", b"PATCH": "merge", b"DELETE": "remove"}
_BOOLEANS: Final = {"": True, "true": True, "1": True, "false": False, "0": False}
_QUERY: Final = {field.encode_name: field.type for field in structs.fields(QueryParams)}
_LOGIN: Final = ("token", "user", "visitor")
_WRITE_OPTIONS: Final = frozenset(Change.__struct_fields__) - {"key"}
_EMPTY_BODIES: Final = (b"", b"{}", b"null")
"""What HTTP libraries send as the body of a request that has no data."""
_STREAMS: Final = {"watch_json": EventStream, "watch_call": ResultStream}
_raw = json.Decoder(Raw).decode


def _text(given: bytes) -> str:
    try:
        return given.decode()
    except UnicodeDecodeError:
        raise Problem.of(ErrorKind.INVALID, "the address is not UTF-8") from None


def _add_flags(request: Request) -> None:
    """Give parameters without ``=``, such as ``&reverse``, an empty value; Twisted drops them."""
    arguments = request.args = request.args or {}
    for part in request.uri.partition(b"?")[2].split(b"&"):
        if part and b"=" not in part:
            arguments.setdefault(unquote_to_bytes(part), []).append(b"")


def _argument(request: Request, name: bytes) -> str | None:
    values = (request.args or {}).get(name, [])
    if len(set(values)) > 1:
        raise Problem.of(ErrorKind.INVALID, f"`{name.decode()}` is given more than once")
    return _text(values[0]) if values else None


def _refuse_other_arguments(request: Request, accepted: tuple[str, ...], remedy: str) -> None:
    """Refuse each query parameter that is neither ``accepted`` nor a part of the login."""
    for name in map(_text, request.args or ()):
        if name not in accepted and name not in _LOGIN:
            reason = f"{request.method.decode()} takes no `{name[:SHOWN]}` in the address: {remedy}"
            raise Problem.of(ErrorKind.INVALID, reason)


def _number(request: Request, name: str) -> dict[str, int]:
    """Return ``{name: number}`` for an integer query parameter, or ``{}`` if it is absent."""
    text = _argument(request, name.encode())
    if text is not None and not re.fullmatch("[0-9]{1,18}", text):
        raise Problem.of(ErrorKind.INVALID, f"{name} must be a whole number")
    return {} if text is None else {name: int(text)}


def _credentials(request: Request) -> dict[str, str]:
    """Return the token and the user name of a request. They come from the Authorization header
    (``Bearer TOKEN`` or ``Basic USER:TOKEN``), or else from query parameters, for clients that
    cannot set headers. Both are empty if the client sends no credentials."""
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
    return {name: _argument(request, name.encode()) or "" for name in ("user", "token")}


def _visitor(request: Request) -> Visitor | None:
    """Return the visitor as whom the admin makes a request; None for an ordinary request."""
    text = _argument(request, b"visitor")
    if text is None:
        return None
    try:
        return json.decode(text, type=Visitor)
    except (MsgspecError, RecursionError) as error:
        cause = cause_of(text.encode(), error) or error
        raise Problem.of(ErrorKind.INVALID, f"`visitor` is invalid: {cause}") from None


def _value(request: Request, explain: Callable[[bytes, Exception], str | None]) -> bytes:
    """Return the body, which must be one JSON value, without the surrounding white space.

    :param explain: names the cause of an error of the decoder.
    """
    assert request.content is not None
    body = request.content.read()
    try:
        body.decode()
        return bytes(_raw(body))
    except UnicodeDecodeError:
        reason = "the body must be a JSON value in UTF-8"
    except (MsgspecError, RecursionError) as error:
        reason = explain(body, error) or _malformed(body, error)
    raise Problem.of(ErrorKind.INVALID, reason)


def _malformed(body: bytes, error: Exception) -> str:
    if body.lstrip().startswith((b"{", b"[", b'"')):
        return f"the body must be a JSON value: {error}"
    return 'the body must be a JSON value; a string needs quotes: "text"'


def _object(name: str, text: str, example: str) -> Raw:
    """Return a query parameter that must be a JSON object."""
    encoded = text.encode()
    if not text.startswith("{"):
        raise Problem.of(ErrorKind.INVALID, f"`{name}` must be a JSON object, such as {example}")
    try:
        # This checks the limits of a value.
        to_text(bytes(_raw(encoded)))
    except CommandError as error:
        reason = f": {error}"
    except (MsgspecError, RecursionError) as error:
        cause = cause_of(encoded, error)
        reason = f": {cause}" if cause else f", such as {example}"
    else:
        return Raw(encoded.rstrip())
    raise Problem.of(ErrorKind.INVALID, f"`{name}` must be a JSON object{reason}")


def _conditions(request: Request) -> dict[str, Any]:
    """Translate ``If-Match`` and ``If-None-Match`` into the conditions of a write."""
    if request.requestHeaders.hasHeader(b"if-unmodified-since"):
        raise Problem.of(ErrorKind.INVALID, "a write takes If-Match, and no If-Unmodified-Since")
    headers = sum(map(request.requestHeaders.hasHeader, (b"if-match", b"if-none-match")))
    if not headers:
        return {}
    match = tags_in(request, b"if-match")
    none = tags_in(request, b"if-none-match")
    # Reject an empty header: it may come from an unset variable in a script, and ignoring it would
    # make the write unconditional.
    if headers > 1 or len(match) + len(none) != headers or none not in ([], [b"*"]):
        raise Problem.of(
            ErrorKind.INVALID, "a write takes If-Match with one version, or If-None-Match: *"
        )
    if match and match != [b"*"]:
        return {"if_version": match[0].decode("latin-1")}
    return {"if_exists": bool(match)}


class RestApi:
    """Handles requests below ``/v1``."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._open: dict[HttpExchange, None] = {}
        self._is_stopping = False

    def render(self, request: Request, behind: str | None, peer: str) -> None:
        """Respond to a request, now or later.

        :param behind: the address of the client behind a trusted proxy; None if there is none.
        :param peer: the address of the client, for logs.
        """
        if request.getHeader(b"last-event-id") == REFUSED:
            respond(request, 204)
            return
        try:
            content: Any = request.content
            if len(content.getvalue()) > (longest := self._pipeline.limits.max_message_bytes):
                channel: Any = request.channel
                channel.site.policy.report("oversized", peer, "raise NUN_MAX_LINE")
                raise Problem.of(ErrorKind.TOO_LARGE, f"a body may have at most {longest} bytes")
            database, call = _translate(request, self._pipeline.dispatcher.registry)
            credentials = LoginParams(database, **_credentials(request))
            login = methods.login(credentials, may_be_new=False, visitor=_visitor(request))
            if not count_client(request, behind, may_be_admin=bool(credentials.user)):
                raise Problem(TOO_MANY)
        except Problem as problem:
            problem.send(request)
            return
        except CommandError as error:
            Problem(error.error).send(request)
            return
        kind = _STREAMS.get(call.operation, HttpExchange)
        exchange = kind(request, self._pipeline, peer)
        self._open[exchange] = None
        request.notifyFinish().addBoth(self._finished, exchange)
        exchange.start(login, call)
        if self._is_stopping:
            self._pipeline.session_manager.finish(exchange.session)

    def _finished(self, result: object, exchange: HttpExchange) -> None:
        del self._open[exchange]
        exchange.finished()

    def finish_all(self) -> Deferred[None]:
        """End all event streams when the node stops. Their clients reconnect automatically.

        :return: fires when those without pending output have ended.
        """
        self._is_stopping = True
        sessions = [exchange.session for exchange in self._open]
        return Deferred.fromCoroutine(self._pipeline.session_manager.finish_all(sessions))


def _translate(request: Request, registry: Registry) -> tuple[str, Call]:
    """Translate a request into the name of its database and a call.

    :raise Problem: if the request is invalid. Parsing its parameters may also raise CommandError.
    """
    _add_flags(request)
    path = [*request.path.removeprefix(ROOT).split(b"/", 2), b"", b""]
    database, route, rest = (_text(unquote_to_bytes(part)) for part in path[:3])
    method = registry.methods.get(route)
    is_posted = method is not None and method.over_http
    if not (is_posted or route in _ROUTES) or route == "key" or (rest and route != "keys"):
        raise Problem.of(
            ErrorKind.NOT_FOUND, "there is no such resource; /v1/openapi.json lists them"
        )
    key = (rest or _argument(request, b"key")) if route == "keys" else None
    verbs = _ROUTES.get(route if key is None else "key", (b"POST",))
    if request.method not in verbs:
        request.setHeader(b"allow", b", ".join(verbs))
        raise Problem.of(
            ErrorKind.INVALID, f"this resource takes {b', '.join(verbs).decode()}", 405
        )
    if rest.endswith("*") and request.method in _ROUTES["keys"]:
        reason = "the path names a pattern: use keys?pattern=, or keys?key= for a key of that name"
        raise Problem.of(ErrorKind.INVALID, reason)
    if rest and _argument(request, b"key") not in (None, rest):
        raise Problem.of(ErrorKind.INVALID, "give the key either in the path or as `key`")
    if method is not None:
        return database, _of_post(request, method, registry)
    if request.method not in (b"PUT", b"PATCH"):
        _refuse_body(request)
    if key is not None:
        return database, _of_key(request, key)
    if request.requestHeaders.hasHeader(b"if-match"):
        raise Problem.of(ErrorKind.INVALID, "If-Match applies only to a request for one key")
    if route == "keys":
        return database, _of_pattern(request)
    if _argument(request, b"call") is not None:
        return database, call_of(registry.methods["watch"], _watch_call(request), registry.commands)
    return database, watches.watch(_watch(request))


def _refuse_body(request: Request) -> None:
    """Refuse a body where none is read, because it may hold a condition or a filter."""
    assert request.content is not None
    if request.content.read().strip() not in _EMPTY_BODIES:
        reason = f"{request.method.decode()} takes no body: use the address and the headers"
        raise Problem.of(ErrorKind.INVALID, reason)


def _of_post(request: Request, method: methods.Method, registry: Registry) -> Call:
    if not (request.getHeader(b"content-type") or b"").lower().startswith(_JSON):
        raise Problem.of(ErrorKind.INVALID, "the content type must be application/json", 415)
    _refuse_other_arguments(request, (), remedy="give the parameters in the body")
    if request.requestHeaders.hasHeader(b"idempotency-key"):
        reason = 'instead of Idempotency-Key, put "once": 1 and a random "session" into the body'
        raise Problem.of(ErrorKind.INVALID, reason)
    conditions = _conditions(request)
    call = call_of(method, _value(request, cause_with_key), registry.commands)
    if not conditions or call.error is not None:
        return call
    if call.operation != "write":
        raise Problem.of(
            ErrorKind.INVALID,
            "If-Match and If-None-Match apply only to a set, merge, increment or remove of one"
            " key; in a transaction, give an operation `if_version` or `if_exists`",
        )
    (write,) = call.arguments
    for name, condition in conditions.items():
        if getattr(write, name) not in (None, condition):
            raise Problem.of(ErrorKind.INVALID, f"`{name}` contradicts the conditional header")
    return methods.write_call(structs.replace(write, **conditions), call.numbering)


def _last_event_id(request: Request) -> str:
    # A browser reconnects with the original URL, so Last-Event-ID overrides ?since=.
    last = (request.getHeader(b"last-event-id") or b"").decode("latin-1")
    return last or _argument(request, b"since") or ""


def _watch_call(request: Request) -> bytes:
    """Return the JSON parameters of ``watch`` for the stream of a query function."""
    if query := _query(request, "call", "args", "since"):
        raise Problem.of(ErrorKind.INVALID, f"a query function takes no `{min(query)}`")
    text = _argument(request, b"args")
    args = Raw(b"{}") if text is None else _object("args", text, example='{"room": "a"}')
    call = {"name": _argument(request, b"call"), "args": args}
    return json.encode({"call": call, "digest": _last_event_id(request)})


def _watch(request: Request) -> watches.WatchParams:
    patterns = [_text(pattern) for pattern in (request.args or {}).get(b"watch", ())]
    if not 0 < len(patterns) <= watches.MAX_PATTERNS:
        raise Problem.of(
            ErrorKind.INVALID, "say what to watch, with up to 1,000 patterns: ?watch=cards/*"
        )
    since = _last_event_id(request)
    query = _query(request, "watch", "since")
    if not query:
        return watches.WatchParams(patterns, since)
    if len(patterns) > 1:
        raise Problem.of(ErrorKind.INVALID, f"with `{min(query)}`, give only one `watch`")
    return watches.WatchParams(None, since, _checked(patterns[0], query))


def _query(request: Request, *own: str) -> dict[str, Any]:
    """Return the request's query options (limit, order_by and so on) as JSON values.

    :param own: additional parameters that the route accepts and handles itself.
    :raise Problem: for an unknown parameter, because ignoring a misspelt filter would select all
        keys.
    """
    found: dict[str, Any] = {}
    for given, values in (request.args or {}).items():
        name = _text(given)
        if len(values) > 1 and name not in ("watch", *_LOGIN):
            raise Problem.of(ErrorKind.INVALID, f"`{name[:SHOWN]}` is given more than once")
        if name in own or name in _LOGIN:
            continue
        if name not in _QUERY or name == "pattern":
            raise Problem.of(ErrorKind.INVALID, f"this resource takes no `{name[:SHOWN]}`")
        text = _text(values[0])
        if name == "limit":
            found |= _number(request, name)
        elif name == "where":
            found[name] = _object(name, text, example='{"status": "open"}')
        elif _QUERY[name] is bool:
            if text not in _BOOLEANS:
                raise Problem.of(ErrorKind.INVALID, f"`{name}` must be true or false")
            found[name] = _BOOLEANS[text]
        elif _QUERY[name] is Raw and _argument(request, b"order_by") is not None:
            # As with stored values, text that is not valid JSON is treated as a string. Without
            # order_by, the bounds (from, to, equal) are keys, so they are never parsed as JSON.
            found[name] = Raw(to_json(text.encode()))
        else:
            found[name] = text
    return found


def _checked(pattern: str, query: dict[str, Any]) -> GetParams:
    """Convert a query to ``GetParams`` by encoding it as JSON and decoding it again, because the
    limits on its fields are checked only during decoding."""
    try:
        return json.decode(json.encode({"pattern": pattern, **query}), type=GetParams)
    except ValidationError as error:
        raise Problem.of(ErrorKind.INVALID, str(error)) from None


def _of_pattern(request: Request) -> Call:
    pattern = _argument(request, b"pattern")
    query = _query(request, "pattern")
    if request.method != b"DELETE":
        return methods.get(_checked(pattern or "*", query))
    if not pattern:
        raise Problem.of(ErrorKind.INVALID, "DELETE needs a key or `pattern`")
    if query or _conditions(request):
        extra = f"`{min(query)}`" if query else "conditions"
        raise Problem.of(ErrorKind.INVALID, f"DELETE of a pattern takes no {extra}")
    return methods.remove_matching(pattern)


def _of_key(request: Request, key: str) -> Call:
    verb = request.method
    if verb not in _WRITES:
        # Any other name is allowed, because clients add one to bypass caches.
        for given in request.args or ():
            name = given.decode("latin-1")
            if name in _QUERY or name in _WRITE_OPTIONS:
                raise Problem.of(ErrorKind.INVALID, f"a read of one key takes no `{name}`")
        return methods.get(GetParams(key=key))
    params = _conditions(request)
    if verb == b"DELETE":
        _refuse_other_arguments(request, ("key",), remedy="give a condition as If-Match")
    else:
        remedy = f"it takes `ttl_ms`, and POST {_WRITES[verb]} takes the other options of a write"
        _refuse_other_arguments(request, ("key", "ttl_ms"), remedy)
        params |= {"value": _value(request, cause_of), **_number(request, "ttl_ms")}
    return methods.write_call(Write("json", _WRITES[verb], key.encode(), **params))
