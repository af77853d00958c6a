"""The argument and the result of a query function that clients page through.

A client asks for ``size`` rows after a cursor. It then subscribes again with the result's ``end``
as ``until``, so that neighbouring pages share a border that no write can move. If such a page
grows too large, its result ends before ``until``, and the client subscribes to the two parts.
"""

from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import Meta, Struct

from nuntwist.client.calls.options import Range

MAX_PAGE_SIZE: Final = 100
MAX_GROWTH: Final = 2
"""A page is split when it has more rows than this multiple of its ``size``."""


class PageOptions(Range, total=False):
    """The options of ``context.paginate``: those of ``Range``, and the sort direction."""

    reverse: bool | None


class PageRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The part of a list that a client asks for. Name the parameter ``page``, and pass it to
    ``context.paginate``.

    :ivar size: the number of rows to read.
    :ivar after: the ``end`` of the previous page; empty for the first page.
    :ivar until: the ``end`` of an earlier result, at which this page ends regardless of ``size``.
    """

    size: Annotated[int, Meta(ge=1, le=MAX_PAGE_SIZE)]
    after: str = ""
    until: str | None = None


@dataclass
class ResultPage[ItemT]:
    """What ``context.paginate`` returns. Return it unchanged from the query function.

    :ivar items: the items, in the order of the query.
    :ivar ids: an opaque id for each item, by which a client recognises a row in another page.
    :ivar end: the cursor at which the page ends; empty at the end of the list.
    :ivar scanned: the number of rows in the page, including those that were left out. A client
        joins two pages only if it knows that they are small.
    """

    items: list[ItemT]
    ids: list[str]
    end: str
    scanned: int | None = None
