"""The parameters of a query, and the cursor of its answer."""

from __future__ import annotations

import base64
from hashlib import blake2b
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct, field, json, structs

from nuntwist.database.json_values import is_json, pattern_of
from nuntwist.database.queries.field_order import LONGEST_STRING, sort_key
from nuntwist.database.queries.query import MOST_IN_WINDOW, Query
from nuntwist.database.ranges import END, NEXT
from nuntwist.errors import CommandError, ErrorKind, wrong_parameters

MISSING: Final = Raw()
_LONGEST_BOUND: Final = 32 << 10
"""Bytes of the JSON text of a bound: enough for the longest key with each character escaped."""
_Text = Annotated[str, Meta(max_length=20_000)]


class QueryParams(Struct, forbid_unknown_fields=True):
    """Which keys of a pattern are wanted, and in which order."""

    pattern: str | None = None
    limit: Annotated[int, Meta(ge=1)] | None = None
    reverse: bool = False
    after: _Text = ""
    order_by: Annotated[str, Meta(max_length=256)] | None = None
    from_: Raw = field(default=MISSING, name="from")
    to: Raw = MISSING
    equal: Raw = MISSING
    count: bool = False
    shallow: bool = False


def query_of(params: QueryParams) -> Query:
    """Check the parameters of a query, and translate its bounds and its cursor into items.

    :raise CommandError: if one makes no sense; the message names it.
    """
    if params.pattern is None:
        raise wrong_parameters("a query needs `pattern`")
    member = _member(params.order_by)
    if params.shallow and member is not None:
        raise wrong_parameters("`shallow` lists in the order of keys, so it takes no `order_by`")
    if params.count and (params.shallow or params.limit is not None):
        raise wrong_parameters("`count` counts all keys, so it takes no `limit` and no `shallow`")
    if params.equal and (params.from_ or params.to):
        raise wrong_parameters("give either `equal`, or `from` and `to`")
    first = ("equal", params.equal) if params.equal else ("from", params.from_)
    last = ("equal", params.equal) if params.equal else ("to", params.to)
    low = _bound(*first, member) if first[1] else b""
    high = _bound(*last, member) + (NEXT if member is None else END) if last[1] else END
    after = params.after.encode() if member is None else _item_of(params.after)
    if params.count and (low, high, after) == (b"", END, b""):
        member = None  # The order makes no difference, so it need not be built.
    pattern, limit = pattern_of(params.pattern), params.limit or MOST_IN_WINDOW
    # The name follows the parameters, not their meaning. Otherwise a client that ends one query
    # would also end another one that it takes for different.
    given = repr([bytes(one) if isinstance(one, Raw) else one for one in structs.astuple(params)])
    name = b"query " + blake2b(given.encode(), digest_size=10).hexdigest().encode()
    return Query(
        name, pattern, limit, params.reverse, member, low, high, after, params.count, params.shallow
    )


def cursor_of(query: Query, item: bytes) -> str:
    """Return the text with which a client asks for what follows an item."""
    if query.field is None:
        return item.decode("utf-8", "replace")
    return base64.urlsafe_b64encode(item).decode().rstrip("=")


def _item_of(cursor: str) -> bytes:
    try:
        item = base64.b64decode(cursor + "=" * (-len(cursor) % 4), b"-_", validate=True)
    except ValueError:
        item = END
    if item and not sort_key(None) <= item[:1] <= sort_key([]):
        raise wrong_parameters("with `order_by`, `after` takes the `next` of an answer")
    return item


def _member(order_by: str | None) -> tuple[str, ...] | None:
    if order_by is None or order_by == ".":
        return None if order_by is None else ()
    names = tuple(order_by.split("."))
    if not all(names):
        raise wrong_parameters('`order_by` takes a member, such as "votes" or "a.b", or "."')
    return names


def _bound(name: str, given: Raw, member: tuple[str, ...] | None) -> bytes:
    if len(given) > _LONGEST_BOUND:
        raise CommandError(b"`%b` is longer than a key may be" % name.encode(), ErrorKind.TOO_LARGE)
    # No list or object is a bound, and a large one would take long to decode.
    text = bytes(given)
    value = json.decode(text) if text[:1] not in b"[{" and is_json(text) else []
    if member is None:
        if not isinstance(value, str):
            raise wrong_parameters(f"without `order_by`, `{name}` takes a key")
        return value.encode()
    if isinstance(value, list | dict):
        raise wrong_parameters(f"`{name}` takes null, a boolean, a number or a string")
    if isinstance(value, str) and len(value.encode()) >= LONGEST_STRING:
        raise wrong_parameters(f"`{name}` takes a string of less than {LONGEST_STRING} bytes")
    return sort_key(value)
