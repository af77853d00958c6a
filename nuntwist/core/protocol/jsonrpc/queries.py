"""The parameters of a query, and the cursor in its result."""

import base64
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct, ValidationError, field, json, structs

from nuntwist.errors import CommandError, ErrorKind, wrong_parameters
from nuntwist.model.json_values import is_json, query_pattern_of
from nuntwist.model.queries.array_index import check_paths, is_array
from nuntwist.model.queries.field_index import MAX_STRING, pad_time, range_of_type, sort_key
from nuntwist.model.queries.query import MAX_IN_WINDOW, MAX_WHERE, IndexQuery
from nuntwist.model.ranges import END, NEXT, Range

MISSING: Final = Raw()
_MAX_BOUND: Final = 32 << 10
"""The maximum bytes of ``from``, ``to`` or ``equal``: enough for the longest key, fully escaped."""
_CURSOR: Final = re.compile(r"(_c[0-9a-f]{8})([A-Za-z0-9_-]+)")
"""Matches an opaque cursor. It consists of a hash of the query's ``order_by`` and ``where``, and
the sort key of the last result in base64."""
_MAX_PATH: Final = 256
_COMPARISON: Final = re.compile(r"[<>=]")
_SORT_EXPRESSION: Final = re.compile(r"^[-+][^\W\d]|,\S|[ :](?:asc|desc|ASC|DESC)$")
"""Matches how other databases sort: ``-votes``, ``votes desc`` or ``votes,name``."""
_ONLY_EQUALITY: Final = "`where` tests only equality: for a range, use `order_by`, `from` and `to`"
CACHED_QUERIES: Final = 256
MAX_CACHED_BYTES: Final = 1_024
"""A parsed query is cached only if its parameters have at most this many bytes as JSON.
``CACHED_QUERIES`` is the maximum number of cached queries."""
_CACHED_PATHS: Final = 32
"""How many combinations of ``order_by`` and ``where`` are cached. One can take 60 KB."""
_cached: Final[dict[bytes, IndexQuery]] = {}
_Paths = tuple[tuple[str, ...], ...]
_MAX_CURSOR: Final = 20_000
_Text = Annotated[str, Meta(max_length=_MAX_CURSOR)]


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
    options = {name: getattr(params, name) for name in QueryParams.__struct_fields__}
    return build_query(name=_name(params), **options)


def build_query(
    pattern: str,
    *,
    name: bytes = b"",
    limit: int | None = None,
    reverse: bool | None = False,
    after: str | None = "",
    order_by: str | None = None,
    from_: object = MISSING,
    to: object = MISSING,
    equal: object = MISSING,
    count: bool = False,
    shallow: bool | None = False,
    where: Mapping[str, object] | None = None,
) -> IndexQuery:
    """Do as :func:`query_of`, for options of the right types. Each bound, and each value of
    ``where``, is a JSON scalar or its ``Raw`` text.

    :param name: the id of a live query.
    """
    if limit is not None and limit < 1:
        raise wrong_parameters("`limit` must be at least 1")
    path, fields, paths = _paths_of(order_by, *(where or ()))
    wanted = b""
    if where:
        for field_name, field_path in zip(fields, paths, strict=True):
            wanted += _bound("where", where[field_name], field_path)
    if shallow and path is not None:
        raise wrong_parameters("`shallow` lists in the order of keys, so it takes no `order_by`")
    if shallow and where:
        raise wrong_parameters("`shallow` lists levels without values, so it takes no `where`")
    if count and (shallow or limit is not None):
        raise wrong_parameters("`count` counts all keys, so it takes no `limit` and no `shallow`")
    low, high = _range(path, from_, to, equal)
    cursor = _item_of(after, path, paths, wanted) if after else b""
    if count and (low, high, cursor) == (b"", END, b""):
        path = None  # Sorting cannot change the count, so no index is built for it.
    return IndexQuery(
        name=name,
        pattern=query_pattern_of(pattern),
        limit=limit or MAX_IN_WINDOW,
        reverse=bool(reverse),
        field=path,
        low=wanted + low,
        high=wanted + high,
        after=cursor and wanted + cursor,
        count=count,
        shallow=bool(shallow),
        where=paths,
        wanted=wanted,
        has_limit=limit is not None,
    )


def _range(path: tuple[str, ...] | None, from_: object, to: object, equal: object) -> Range:
    """Return the range of sort keys that the bounds of a query select."""
    beyond = NEXT if path is None else END
    if equal is not MISSING:
        if from_ is not MISSING or to is not MISSING:
            raise wrong_parameters("give either `equal`, or `from` and `to`")
        low = _bound("equal", equal, path)
        return low, low + beyond
    low = b"" if from_ is MISSING else _bound("from", from_, path)
    high = END if to is MISSING else _bound("to", to, path) + beyond
    if path is not None and from_ is not MISSING and to is MISSING:
        _, high = range_of_type(low)
    if path is not None and to is not MISSING and from_ is MISSING:
        low, _ = range_of_type(high)
    return low, high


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


@lru_cache(maxsize=_CACHED_PATHS)
def _paths_of(
    order_by: str | None, *where: str
) -> tuple[tuple[str, ...] | None, tuple[str, ...], _Paths]:
    """Return the path of ``order_by``, and the fields of ``where`` with their paths, sorted."""
    if len(where) > MAX_WHERE:
        raise wrong_parameters(f"`where` takes at most {MAX_WHERE} fields")
    if any(map(_COMPARISON.search, where)):
        raise wrong_parameters(_ONLY_EQUALITY)
    path = None if order_by is None else _field_path("order_by", order_by)
    if order_by is not None and _SORT_EXPRESSION.search(order_by):
        raise wrong_parameters("`order_by` takes one field: for descending order, add `reverse`")
    fields = dict(sorted((_field_path("where", name), name) for name in where))
    try:
        check_paths(fields, [path or ()])
    except ValueError as error:
        raise wrong_parameters(str(error)) from None
    return path, tuple(fields.values()), tuple(fields)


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
    if len(cursor) > _MAX_CURSOR:
        raise wrong_parameters("`after` is longer than any cursor")
    parts = _CURSOR.fullmatch(cursor)
    if parts is None and path is None:
        return cursor.encode()
    if parts is not None and parts[1] == _tag(path, where, wanted):
        with suppress(ValueError):
            item = base64.urlsafe_b64decode(parts[2] + "=" * (-len(parts[2]) % 4))
            if path is None:
                return item
            if sort_key(None) <= item[:1] <= sort_key([]):
                return pad_time(item)
    raise wrong_parameters(
        "`after` takes the `next` of a query with the same `order_by` and `where`"
    )


def _field_path(name: str, text: str) -> tuple[str, ...]:
    if len(text) > _MAX_PATH:
        raise wrong_parameters(f"a field of `{name}` has at most {_MAX_PATH} characters")
    names = () if text == "." else tuple(text.split("."))
    if not all(names):
        raise wrong_parameters(f'`{name}` takes a field, such as "votes" or "a.b", or "."')
    return names


def _decoded(given: Raw, path: tuple[str, ...] | None) -> object:
    text = bytes(given)
    if path and is_array(path) and text[:1] == b"[":
        # Clients send the element in a list of one.
        text = text[1:-1].strip()
    # A list or an object is not a valid bound, so do not spend time on decoding one.
    return json.decode(text) if text[:1] not in b"[{" and is_json(text) else []


def _bound(name: str, given: object, path: tuple[str, ...] | None) -> bytes:
    if isinstance(given, (Raw, str)) and len(given) > _MAX_BOUND:
        raise CommandError(b"`%b` is longer than a key may be" % name.encode(), ErrorKind.TOO_LARGE)
    value = _decoded(given, path) if isinstance(given, Raw) else given
    if path is None:
        if not isinstance(value, str):
            raise wrong_parameters(f"without `order_by`, `{name}` takes a key")
        return value.encode()
    if isinstance(value, (list, dict)):
        raise wrong_parameters(f"`{name}` takes null, a boolean, a number or a string")
    if isinstance(value, str) and len(value.encode()) >= MAX_STRING:
        raise wrong_parameters(f"`{name}` takes a string of less than {MAX_STRING} bytes")
    return sort_key(value)
