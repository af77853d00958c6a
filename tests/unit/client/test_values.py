"""Values are unchanged after the Python client has encoded and decoded them."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from types import MappingProxyType
from typing import Any
from uuid import UUID

import numpy
import pydantic
import pytest
from msgspec import Raw
from pydantic import BaseModel, Field, SecretStr

from nuntwist import client
from nuntwist.client.values import encode
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase

__all__ = ["node"]

LONG, NEAR = "12345678901234567.89", "12345678901234567.91"
TIMES = [
    datetime.fromisoformat(f"2026-01-01T{one}")
    for one in ("12:00+02:00", "11:00Z", "12:00:00Z", "12:00:00.5Z", "08:00-05:00")
]


class Event(BaseModel):
    at: datetime
    seat_count: float = Field(default=0, alias="seatCount", ge=0)


class Login(BaseModel):
    password: SecretStr


class Keys(BaseModel):
    secrets: set[SecretStr]


@pydantic.dataclasses.dataclass
class Seat:
    row: int = Field(default=0, alias="rowNumber")


@dataclass
class Card:
    id: str
    votes: int


@dataclass
class Day:
    at: datetime
    first: Event | None = None


@dataclass
class Row:
    n: int
    ref: float = 0
    price: Decimal = Decimal(0)
    at: datetime | None = None
    tags: frozenset[int] = frozenset()


class Count(int):
    pass


class Moment(datetime):
    pass


@pytest.fixture
def db(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node)


def raw(text: str) -> Raw:
    return Raw(text.replace("LONG", LONG).replace("NEAR", NEAR))


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (numpy.mean([1, 2]), 1.5),
        ([numpy.int8(1), numpy.float32(0.5), numpy.True_, None], [1, 0.5, True, None]),
        (numpy.array([[1, 2]]), [[1, 2]]),
        (MappingProxyType({"a": Count(1), "b": numpy.str_("x")}), {"a": 1, "b": "x"}),
        (Moment(2026, 1, 1, tzinfo=UTC), "2026-01-01T00:00:00.000000Z"),
        ("2026-01-01T12:00:00+02:00", "2026-01-01T12:00:00+02:00"),
        (Event(at=TIMES[0]), {"at": "2026-01-01T10:00:00.000000Z", "seatCount": 0}),
    ],
)
def test_library_types_are_stored_as_plain_json(
    db: MemoryDatabase, value: object, expected: object
) -> None:
    db.set("k", value)
    assert db.get("k") == expected


@pytest.mark.parametrize(
    "value",
    [
        numpy.float64("nan"),
        numpy.array([numpy.inf]),
        numpy.datetime64(1, "ns"),
        numpy.timedelta64(1, "ns"),
        Event(at=TIMES[0], seatCount=float("inf")),
        Login(password=SecretStr("x")),
        Keys(secrets={SecretStr("x")}),
        Raw(b'{"a"'),
        Event,
    ],
)
def test_a_value_that_would_be_altered_is_refused(db: MemoryDatabase, value: object) -> None:
    with pytest.raises(client.Invalid, match="not a JSON value"):
        db.set("k", [value])


@pytest.mark.parametrize("kind", [dict, Day, Event])
def test_times_sort_and_filter_by_their_instant(db: MemoryDatabase, kind: Any) -> None:
    db.set_many({f"k/{9 - place}": kind(at=one) for place, one in enumerate(TIMES)})
    assert [one.at for one in db.query("k/*", order_by="at", type=Day).values()] == TIMES
    assert list(db.query("k/*", order_by="at", from_=TIMES[0], to=TIMES[2])) == [
        "k/9",
        "k/8",
        "k/7",
    ]
    assert list(db.query("k/*", order_by="at", equal=TIMES[0].astimezone(UTC))) == ["k/9"]
    assert db.count("k/*", order_by="at", from_=date(2026, 1, 1)) == len(TIMES)


def test_a_where_filter_accepts_the_same_types_as_a_bound(db: MemoryDatabase) -> None:
    db.set_many({f"k/{n}": {"at": TIMES[n // 3], "by": {"id": n % 2}} for n in range(5)})
    where: Any = {"at": TIMES[0].astimezone(UTC), numpy.str_("by.id"): numpy.int64(0), "x": None}
    assert list(db.query("k/*", where=where, reverse=True)) == ["k/2", "k/0"]
    assert (db.count("k/*", where=where), db.count("k/*", where={})) == (2, 5)
    # The node treats both field orders as one query, so closing one watch must not end the other.
    stream = db.watch("k/*", where=where)
    with db.watch("k/*", where=dict(reversed(where.items()))) as other:
        assert list(other.next()) == list(stream.next()) == ["k/0", "k/2"]
    db.merge("k/0", {"x": 1})
    assert list(stream.next()) == ["k/2"]


@pytest.mark.parametrize(
    "where",
    [None, [("a", 1)], {1: 1}]
    + [{"a": one} for one in ([], {}, b"a", float("nan"), 2**1024, TIMES[0].replace(tzinfo=None))],
)
def test_a_filter_of_an_unsupported_type_is_refused(db: MemoryDatabase, where: Any) -> None:
    calls: list[Any] = [db.query, db.count, db.watch]
    for call in calls:
        with pytest.raises(client.WrongType, match="`where"):
            call("k/*", where=where)


def test_a_pydantic_model_works_as_the_type_option(db: MemoryDatabase) -> None:
    event = Event(at=TIMES[0], seatCount=2)
    db.set_many({"e/1": event, "e/2": {"at": TIMES[0], "seatCount": -1}})
    db.set_many({"list": [event], "day": Day(TIMES[0], event)})
    assert (db.get("e/1", type=Event), db.get("list", type=list[Event])) == (event, [event])
    assert db.get("day", type=Day) == Day(TIMES[0], event)
    with pytest.raises(client.Invalid, match="e/2 has the wrong type"):
        db.get("e/2", type=Event)
    view = db.watch("e/*", type=Event).next()
    assert (dict(view), list(view.invalid)) == ({"e/1": event}, ["e/2"])
    db.update("e/1", lambda one: one.model_copy(update={"seat_count": 3}), type=Event)
    assert db.get("e/1", type=Event) == Event(at=TIMES[0], seatCount=3)


def test_a_field_that_is_written_without_its_alias_is_read_back(db: MemoryDatabase) -> None:
    db.set("k", Seat(rowNumber=3))
    assert db.get("k", type=Seat) == Seat(rowNumber=3)


def test_a_raw_value_cannot_add_parameters_to_its_request(db: MemoryDatabase) -> None:
    with pytest.raises(client.Invalid, match="not a JSON value"):
        db.set("k", Raw(b'1,"key":"other"'))
    assert db.query("*") == {}


def test_a_class_unknown_to_msgspec_decodes_only_values_that_fit_it(db: MemoryDatabase) -> None:
    db.set("k", 1)
    assert (type(db.get("k", type=Count)), db.get("k", type=object)) == (Count, 1)
    for wrong in (numpy.str_, Moment):
        with pytest.raises(client.Invalid, match="wrong type"):
            db.get("k", type=wrong)


def test_set_many_sets_the_keys_before_an_invalid_value_and_names_its_key(
    db: MemoryDatabase,
) -> None:
    with pytest.raises(client.Invalid, match="b: this is not a JSON value") as caught:
        db.set_many({"a": 1, "b": object(), "c": 3})
    assert (caught.value.data["key"], db.query("*")) == ("b", {"a": 1})


@pytest.mark.parametrize(
    ("stored", "kind", "change", "expected"),
    [
        ('{"a":LONG,"b":1.10,"n":1}', None, lambda v: v | {"n": 2}, '{"a":LONG,"b":1.10,"n":2}'),
        ('{"a":LONG,"b":LONG,"c":1}', None, lambda v: {"a": 0.5}, '{"a":0.5}'),
        ("[LONG,NEAR]", None, lambda v: [1, *v], "[1,LONG,NEAR]"),
        ("[LONG,NEAR]", None, lambda v: [1, v[1]], "[1,NEAR]"),
        ("[LONG,2,1.0e0]", None, lambda v: v[::-1][:2], "[1.0e0,2]"),
        ('[{"a":LONG}]', None, lambda v: [v[0] | {"n": 1}, 2], '[{"a":LONG,"n":1},2]'),
        (
            '{"id":7,"n":1,"ref":1161380288898609914,"price":LONG,"at":"2026-01-01T00:00:00.5Z"}',
            Row,
            lambda row: replace(row, n=2),
            '{"id":7,"n":2,"ref":1161380288898609914,"price":LONG,"at":"2026-01-01T00:00:00.5Z",'
            '"tags":[]}',
        ),
        ('[1.10,1.1,"\\u0061","a"]', None, lambda v: v[::2], '[1.10,"\\u0061"]'),
        (
            '[{"id":"a","votes":0,"by":"ann"},{"id":"b","votes":0,"by":"bob"}]',
            list[Card],
            lambda cards: [Card("new", 0), *(replace(card, votes=1) for card in cards)],
            '[{"id":"new","votes":0},{"id":"a","votes":1,"by":"ann"},'
            '{"id":"b","votes":1,"by":"bob"}]',
        ),
        (
            '[{"id":"a","n":1,"m":1,"x":LONG},{"id":"b","n":2,"m":2,"x":NEAR}]',
            None,
            lambda v: [one | {"n": one["n"] + 1, "m": one["m"] + 1} for one in v],
            '[{"id":"a","n":2,"m":2,"x":LONG},{"id":"b","n":3,"m":3,"x":NEAR}]',
        ),
        ("[3,1,2]", frozenset[int], lambda v: v - {3}, "[1,2]"),
        (
            '{"at":"2026-01-01T00:00:00Z","seatCount":LONG,"x":1}',
            Event,
            lambda one: one.model_copy(update={"at": TIMES[1]}),
            '{"at":"2026-01-01T11:00:00.000000Z","seatCount":LONG,"x":1}',
        ),
    ],
)
def test_an_update_keeps_what_it_does_not_change(
    db: MemoryDatabase, stored: str, kind: Any, change: Callable[[Any], Any], expected: str
) -> None:
    db.set("k", raw(stored))
    db.update("k", change, type=kind)
    assert bytes(db.get("k", type=Raw) or b"") == bytes(raw(expected))


@pytest.mark.parametrize(
    ("stored", "change"),
    [('{"a":LONG}', lambda v: {"b": v["a"]}), ("[LONG,NEAR]", lambda v: v[1:])],
)
def test_an_update_that_cannot_keep_a_number_is_refused(
    db: MemoryDatabase, stored: str, change: Callable[[Any], Any]
) -> None:
    db.set("k", raw(stored))
    with pytest.raises(client.Invalid, match="the update of k"):
        db.update("k", change)
    assert db.get("k", type=Raw) == raw(stored)


def test_an_update_is_refused_if_preserving_an_unknown_field_would_undo_it(
    db: MemoryDatabase,
) -> None:
    db.set("k", {str(UUID(int=255)).upper(): 1})
    with pytest.raises(client.Invalid, match="would be lost"):
        db.update("k", lambda _: {}, type=dict[UUID, int])


def test_a_retried_update_keeps_the_exact_number_of_the_other_writer(node: MemoryNode) -> None:
    db, other = MemoryDatabase(node), MemoryDatabase(node)

    def change(value: dict[str, Any]) -> dict[str, Any]:
        if not value:
            other.set("k", raw('{"a":LONG}'))
        return value | {"n": 1}

    db.update("k", change, default={})
    assert db.get("k", type=Raw) == raw('{"a":LONG,"n":1}')


def test_an_ephemeral_key_returns_with_its_exact_numbers(db: MemoryDatabase) -> None:
    db.set("k", raw('{"a":LONG}'), ephemeral=True)
    db.merge("k", {"n": 1})
    db.driver.cut()
    db.driver.run(8.0)
    db.driver.is_cut = False
    assert db.get("k", type=Raw, timeout=30) == raw('{"a":LONG,"n":1}')


def test_a_hook_also_converts_numbers_of_other_types() -> None:
    assert bytes(encode(numpy.float32(1.5), hook=str)) == b'"1.5"'
