"""The parameters, the calls and the result of the methods ``watch`` and ``unwatch``."""

from typing import Annotated, Final

from msgspec import Meta, Struct, json

from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import Watching
from nuntwist.core.protocol.jsonrpc.queries import QueryParams, query_of
from nuntwist.core.protocol.jsonrpc.query_functions import FunctionParams, window_name
from nuntwist.errors import wrong_parameters
from nuntwist.model.json_values import pattern_of
from nuntwist.model.queries.query import MAX_IN_WINDOW, IndexQuery

MAX_PATTERNS: Final = 1_000
"""The maximum number of patterns in one request."""


class WatchParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``watch`` and ``unwatch``: patterns, a live query or a query function.

    :ivar since: a resume token; the client already has all changes of the patterns up to that point
        in the log.
    :ivar digest: identifies the result of the query function that the client already has.
    """

    patterns: Annotated[list[str], Meta(max_length=MAX_PATTERNS)] | None = None
    since: str = ""
    query: QueryParams | None = None
    call: FunctionParams | None = None
    digest: Annotated[str, Meta(max_length=64)] = ""


def _watching(watching: Watching, *_: object) -> bytes:
    window = b',"window":"%b"' % watching.window if watching.window else b""
    reset = json.encode(watching.reset)
    fields = b',"fields":' + json.encode(watching.fields) if watching.fields else b""
    return b'{"position":"%b","reset":%b%b%b}' % (watching.position, reset, window, fields)


def _watched(params: WatchParams) -> list[bytes] | IndexQuery | FunctionParams:
    if [params.patterns, params.query, params.call].count(None) != 2:
        raise wrong_parameters("give either `patterns` or `query` or `call`")
    if params.call is not None:
        return params.call
    if params.digest:
        raise wrong_parameters("`digest` needs `call`")
    if params.query is None:
        return [pattern_of(text) for text in dict.fromkeys(params.patterns or ())]
    query = query_of(params.query)
    if query.limit > MAX_IN_WINDOW:
        raise wrong_parameters(f"the `limit` of a live query is {MAX_IN_WINDOW} at most")
    return query


def watch(params: WatchParams) -> Call:
    """Build the call that starts a watch."""
    watched = _watched(params)
    if isinstance(watched, FunctionParams):
        arguments = watched.name.encode(), bytes(watched.args), params.since, params.digest
        return Call("watch_call", arguments, "json-watch", _watching)
    return Call("watch_json", (watched, params.since), "json-watch", _watching)


def unwatch(params: WatchParams) -> Call:
    """Build the call that ends a watch."""
    watched = _watched(params)
    if isinstance(watched, FunctionParams):
        watched = [window_name(watched.name.encode(), bytes(watched.args))]
    names = [watched.name] if isinstance(watched, IndexQuery) else watched
    return Call("unwatch", tuple(names), "json-unwatch")
