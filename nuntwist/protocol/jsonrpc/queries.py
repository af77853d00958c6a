"""The parameters of a query, and the cursor in its result."""

from __future__ import annotations

import base64
import re
from contextlib import suppress
from hashlib import blake2b
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct, ValidationError, field, json, structs

from nuntwist.database.json_values import is_json, query_pattern_of
from nuntwist.database.queries.array_index import check_paths, is_array
from nuntwist.database.queries.field_index import MAX_STRING, range_of_type, sort_key
from nuntwist.database.queries.query import MAX_IN_WINDOW, MAX_WHERE, IndexQuery
from nuntwist.database.ranges import END, NEXT
from nuntwist.errors import CommandError, ErrorKind, wrong_parameters

MISSING: Final = Raw()
_MAX_BOUND: Final = 32 << 10
"""The maximum bytes of ``from``, ``to`` or ``equal``: enough for the longest key, fully escaped."""
_CURSOR: Final = re.compile(r"(_c[0-9a-f]{8})([A-Za-z0-9_-]+)")
"""Matches an opaque cursor. It consists of a hash of the query's ``order_by`` and ``where``, and
the sort key of the last result in base64."""
_MAX_PATH: Final = 256
CACHED_QUERIES: Final = 256
MAX_CACHED_BYTES: Final = 1_024
"""A parsed query is cached only if its parameters have at most this many bytes as JSON.
``CACHED_QUERIES`` is the maximum number of cached queries."""
_cached: Final[dict[bytes, IndexQuery]] = {}
_Paths = tuple[tuple[str, ...], ...]
_Text = Annotated[str, Meta(max_length=20_000)]


class QueryParams(Struct, forbid_unknown_fields=True):
    """The parameters of a query: which keys of a pattern to return, and in which order."""

    pattern: str | None = None
    limit: Annotated[int, Meta(ge=1)] | None = None
    reverse: bool = False
    after: _Text = ""
    order_by: Annotated[str, Meta(max_length=_MAX_PATH)] | None = None
    from_: Raw = field(default=MISSING, name="from")
    to: Raw = MISSING
    equal: Raw = MISSING
    count: bool = False
    shallow: bool = False
    where: dict[str, Raw] | None = None


def query_of(params: QueryParams) -> IndexQuery:
    """Check the parameters of a query, and translate its bounds and its cursor into sort keys.

    :raise CommandError: if a parameter is invalid; the message names it.
    """
    # All clients of an application send the same few queries. The parameters are not hashable, so
    # their encoded form is the key of the cache.
    text = json.encode(params)
    if len(text) > MAX_CACHED_BYTES:
        return _parse(params)
    query = _cached.get(text)
    if query is None:
        query = _parse(params)
        if len(_cached) >= CACHED_QUERIES:
            _cached.clear()
        _cached[text] = query
    return query


def _parse(params: QueryParams) -> IndexQuery:
    if params.pattern is None:
        raise wrong_parameters("a query needs `pattern`")
    path = None if params.order_by is None else _field_path("order_by", params.order_by)
    where, wanted = _filter(params.where or {})
    try:
        check_paths(where, [path or ()])
    except ValueError as error:
        raise wrong_parameters(str(error)) from None
    if params.shallow and path is not None:
        raise wrong_parameters("`shallow` lists in the order of keys, so it takes no `order_by`")
    if params.shallow and where:
        raise wrong_parameters("`shallow` lists levels without values, so it takes no `where`")
    if params.count and (params.shallow or params.limit is not None):
        raise wrong_parameters("`count` counts all keys, so it takes no `limit` and no `shallow`")
    if params.equal and (params.from_ or params.to):
        raise wrong_parameters("give either `equal`, or `from` and `to`")
    first = ("equal", params.equal) if params.equal else ("from", params.from_)
    last = ("equal", params.equal) if params.equal else ("to", params.to)
    low = _bound(*first, path) if first[1] else b""
    high = _bound(*last, path) + (NEXT if path is None else END) if last[1] else END
    if path is not None and params.from_ and not params.to:
        _, high = range_of_type(low)
    if path is not None and params.to and not params.from_:
        low, _ = range_of_type(high)
    after = _item_of(params.after, path, where, wanted)
    if params.count and (low, high, after) == (b"", END, b""):
        path = None  # Sorting cannot change the count, so no index is built for it.
    return IndexQuery(
        name=_name(params),
        pattern=query_pattern_of(params.pattern),
        limit=params.limit or MAX_IN_WINDOW,
        reverse=params.reverse,
        field=path,
        low=wanted + low,
        high=wanted + high,
        after=after and wanted + after,
        count=params.count,
        shallow=params.shallow,
        where=where,
        wanted=wanted,
        has_limit=params.limit is not None,
    )


def query_with(pattern: str, options: bytes) -> IndexQuery:
    """Like :func:`query_of`, for a pattern and a JSON object with the other parameters."""
    try:
        params = json.decode(options, type=QueryParams)
    except ValidationError as error:
        raise wrong_parameters(f"the value for `list` is the options of a query: {error}") from None
    if params.pattern is not None:
        raise wrong_parameters("the value for `list` takes no `pattern`")
    return query_of(structs.replace(params, pattern=pattern))


def _name(params: QueryParams) -> bytes:
    # The name is a hash of the parameters as given, not of their normalised form. Otherwise a
    # client that unwatches one query would also end an equivalent one that it had spelled
    # differently. Only the order of the fields in `where` is ignored, as in any JSON object.
    options = [value for name, value in structs.asdict(params).items() if name != "where"]
    given = [bytes(option) if isinstance(option, Raw) else option for option in options]
    given += sorted((name, bytes(value)) for name, value in (params.where or {}).items())
    return b"query " + blake2b(repr(given).encode(), digest_size=10).hexdigest().encode()


def _filter(given: dict[str, Raw]) -> tuple[_Paths, bytes]:
    """Return the sorted paths of ``where``, and the concatenated sort keys of their values."""
    if not given:
        return (), b""
    if len(given) > MAX_WHERE:
        raise wrong_parameters(f"`where` takes at most {MAX_WHERE} fields")
    if max(map(len, given)) > _MAX_PATH:
        raise wrong_parameters(f"a field of `where` has at most {_MAX_PATH} characters")
    values = {_field_path("where", name): value for name, value in given.items()}
    paths = tuple(sorted(values))
    return paths, b"".join([_bound("where", values[path], path) for path in paths])


def cursor_of(query: IndexQuery, item: bytes) -> str:
    """Return the cursor with which a client requests the results after the sort key ``item``."""
    item = item.removeprefix(query.wanted)
    # If a query sorts by key, the last key itself serves as the cursor, unless that key happens to
    # look like an opaque cursor.
    if not query.paths and not _CURSOR.fullmatch(key := item.decode("utf-8", "replace")):
        return key
    tag = _tag(query.field, query.where, query.wanted)
    return tag + base64.urlsafe_b64encode(item).decode().rstrip("=")


def _tag(path: tuple[str, ...] | None, where: _Paths, wanted: bytes) -> str:
    text = json.encode(path) + (json.encode(where) + wanted if where else b"")
    return "_c" + blake2b(text, digest_size=4).hexdigest()


def _item_of(cursor: str, path: tuple[str, ...] | None, where: _Paths, wanted: bytes) -> bytes:
    parts = _CURSOR.fullmatch(cursor)
    if parts is None and (path is None or not cursor):
        return cursor.encode()
    if parts is not None and parts[1] == _tag(path, where, wanted):
        with suppress(ValueError):
            item = base64.urlsafe_b64decode(parts[2] + "=" * (-len(parts[2]) % 4))
            if path is None or sort_key(None) <= item[:1] <= sort_key([]):
                return item
    raise wrong_parameters(
        "`after` takes the `next` of a query with the same `order_by` and `where`"
    )


def _field_path(name: str, text: str) -> tuple[str, ...]:
    names = () if text == "." else tuple(text.split("."))
    if not all(names):
        raise wrong_parameters(f'`{name}` takes a field, such as "votes" or "a.b", or "."')
    return names


def _bound(name: str, given: Raw, path: tuple[str, ...] | None) -> bytes:
    if len(given) > _MAX_BOUND:
        raise CommandError(b"`%b` is longer than a key may be" % name.encode(), ErrorKind.TOO_LARGE)
    text = bytes(given)
    if path and is_array(path) and text[:1] == b"[":
        # Clients send the element in a list of one.
        text = text[1:-1].strip()
    # A list or an object is not a valid bound, so do not spend time on decoding one.
    value = json.decode(text) if text[:1] not in b"[{" and is_json(text) else []
    if path is None:
        if not isinstance(value, str):
            raise wrong_parameters(f"without `order_by`, `{name}` takes a key")
        return value.encode()
    if isinstance(value, list | dict):
        raise wrong_parameters(f"`{name}` takes null, a boolean, a number or a string")
    if isinstance(value, str) and len(value.encode()) >= MAX_STRING:
        raise wrong_parameters(f"`{name}` takes a string of less than {MAX_STRING} bytes")
    return sort_key(value)
