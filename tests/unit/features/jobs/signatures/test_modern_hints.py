"""The hints of current Python are applied, or are refused with their cause. Python evaluates them
only on demand in this module, because it does not import ``annotations`` from ``__future__``."""

import json
import math
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, Never, ReadOnly, TypedDict

import pytest
from msgspec import Meta, Struct
from pydantic import BaseModel, PositiveInt, RootModel

from nuntwist.app import App, Id
from nuntwist.client import Entries, WrongType
from nuntwist.client.errors import NotJSON
from nuntwist.client.values import decoder, encode
from nuntwist.client.values.conversion import unknown_fields
from nuntwist.client.values.sort_order import check_order
from nuntwist.errors import CommandError
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.features.jobs.signatures.results import ResultType

if TYPE_CHECKING:
    from nuntwist.app import Context, Database, QueryContext


@dataclass
class Item:
    name: str
    count: int = 3


@dataclass
class Reference[T = Id]:
    id: T


@dataclass
class BareReference(Reference):
    pass


@dataclass
class Box[T = Any]:
    content: T


@dataclass
class Reply[T = None]:
    content: T


@dataclass
class Chain[T = Chain | int]:
    content: T


class Scores(TypedDict, extra_items=int):
    total: int


class MoreScores(Scores):
    best: int


class PositiveScores(TypedDict, extra_items=PositiveInt):
    total: int


class SmallScores(TypedDict, extra_items=Annotated[int, Meta(le=9)]):
    total: PositiveInt


class Closed(TypedDict, extra_items=Never):
    total: int


class Fixed(TypedDict):
    price: ReadOnly[Decimal]


class Booking(Struct):
    date: date


class Draft(Struct):
    date: date | None = None


@dataclass
class Tree:
    children: Forest


class Model(BaseModel):
    reference: Reference
    scores: Scores
    data: Json


type Forest = list[Tree]
type Json = dict[str, Json] | list[Json] | int
type Pairs[K, V = Id] = dict[K, V]
type Room = Id
type Rows[T] = Entries[T]
type Items = Rows[Item]


def taking(hint: Any) -> Function:
    def run(context: Any, x: hint) -> None: ...

    return Function(run)


@pytest.mark.parametrize(
    ("hint", "cause"),
    [
        (Reference, r"the default of T; write Reference\[\.\.\.\]"),
        (list[Reference | None], "the default of T"),
        (BareReference, "the default of T"),
        (Reply, "the default of T"),
        (Chain, "the default of T"),
        (Pairs[str], "the default of V"),
        (Scores, "the `extra_items` of Scores"),
        (MoreScores, "the `extra_items` of MoreScores"),
        (SmallScores, "Meta in the `extra_items` of SmallScores"),
        (Json, "the recursive alias Json"),
        (Fixed, "ReadOnly"),
        (Booking, "in Booking.date; .* `from __future__ import annotations`"),
        (Draft, "the hints of Draft .* `from __future__ import annotations`"),
    ],
)
def test_a_hint_that_would_not_be_followed_is_refused(hint: Any, cause: str) -> None:
    with pytest.raises(TypeError, match=cause):
        taking(hint)
    with pytest.raises(TypeError, match=cause):
        ResultType(hint, "the result")
    with pytest.raises(WrongType, match=cause):
        decoder(hint)


@pytest.mark.parametrize(
    ("hint", "valid", "invalid"),
    [
        (Reference[Id], {"id": "a"}, {"id": "a/*"}),
        (Box, {"content": [1]}, {}),
        (Pairs[str, Id], {"a": "b"}, {"a": "b/*"}),
        (Closed, {"total": 1}, {"total": "1"}),
        (PositiveScores, {"total": 1, "ann": 1}, {"total": 1, "ann": 0}),
        (Forest, [{"children": [{"children": []}]}], [{"children": [1]}]),
        (
            Model,
            {"reference": {"id": "a"}, "scores": {"total": 1, "ann": 1}, "data": [{"a": 1}]},
            {"reference": {"id": "a/*"}, "scores": {"total": 1}, "data": 1},
        ),
    ],
)
def test_a_hint_that_loads_keeps_the_value_and_is_enforced(
    hint: Any, valid: Any, invalid: Any
) -> None:
    function = taking(hint)
    arguments = function.decode(json.dumps({"x": valid}).encode())
    assert json.loads(bytes(ResultType(hint, "the result").encode(arguments["x"]))) == valid
    with pytest.raises(CommandError):
        function.decode(json.dumps({"x": invalid}).encode())


def test_an_unsupported_class_of_a_parameter_is_named() -> None:
    with pytest.raises(TypeError, match=r"cannot decode: the class Entries is not supported$"):
        taking(list[Entries])


def test_a_frozendict_is_treated_like_a_dict() -> None:
    given = {"a": {"name": "a", "colour": "red"}}
    items = taking(frozendict[str, Item]).decode(json.dumps({"x": given}).encode())["x"]
    assert bytes(encode(items)) == b'{"a":{"name":"a","count":3}}'
    assert list(unknown_fields(given, items)) == [("a", "colour")]
    with pytest.raises(NotJSON, match="not finite"):
        encode(RootModel[Any](frozendict(a=math.nan)))


def test_a_read_only_decimal_cannot_be_sorted() -> None:
    with pytest.raises(WrongType, match="a Decimal is stored as text"):
        check_order(Fixed, "price")


def test_an_alias_stands_for_an_id_and_for_entries() -> None:
    app = App()

    @app.query(shared="items/{room}/*")
    def items(context: Any, room: Room) -> Items: ...

    query = app.queries["items"]
    assert query.shared_pattern(b'{"room":"a"}', is_limited=True) == b"items/a/*"
    assert bytes(query.result.encode({"a": {"name": "a"}})) == b'{"a":{"name":"a","count":3}}'


def test_only_the_hints_that_the_node_applies_must_be_imported() -> None:
    def save(context: Context, room: Annotated[Id, "a room"]) -> Item: ...

    def read(context: QueryContext | None, room: Id) -> int: ...

    def tidy(db: Database, room: Id) -> Database: ...

    def wrong(context: Any, db: list[Database]) -> None: ...

    def wrong_result(context: Any) -> Database: ...

    app = App()
    app.transaction(save)
    app.query(shared="items/{room}/*")(read)
    app.job(tidy)
    with pytest.raises(CommandError, match="`Id`"):
        Function(save).decode(b'{"room":"a/*"}')
    for function in (wrong, wrong_result):
        with pytest.raises(TypeError, match=f"{function.__name__} .*'Database' is not defined"):
            app.transaction(function)
