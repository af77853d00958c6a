"""Each supported kind of type survives an argument, the store, a job and a result."""

import json
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Literal, NamedTuple
from uuid import UUID

import attrs
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import Struct, defstruct
from typing_extensions import TypedDict

from nuntwist.app import App, Context, Id, QueryContext
from nuntwist.client.values import encode
from nuntwist.testing import MemoryNode
from tests.support.cases import one_measured
from tests.support.memory_nodes.rules import Site


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Task:
    title: str
    done: bool = False
    tags: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class FrozenTask:
    title: str
    done: bool = False


@dataclass(frozen=True, slots=True)
class SlottedTask(FrozenTask):
    rank: int = 1


class StructTask(Struct, rename="camel"):
    title: str
    is_done: bool = False


@attrs.define
class AttrsTask:
    title: str
    done: bool = False


class ModelTask(pydantic.BaseModel):
    title: str
    done: bool = pydantic.Field(default=False, alias="isDone")


@pydantic.dataclasses.dataclass
class CheckedTask:
    title: str
    done: bool = False


class DictTask(TypedDict):
    title: str


class Point(NamedTuple):
    x: int
    y: int


RECORDS = [Task, FrozenTask, SlottedTask, StructTask, AttrsTask, ModelTask, CheckedTask, DictTask]
INTEGERS = st.integers(-(2**53), 2**53)
VALUES: dict[Any, st.SearchStrategy[Any]] = {
    int: INTEGERS,
    float: st.floats(allow_nan=False, allow_infinity=False),
    bool: st.booleans(),
    str: st.text(),
    bytes: st.binary(),
    Id: st.text("abc", min_size=1, max_size=9),
    Literal["a", 1]: st.sampled_from(["a", 1]),
    Colour: st.sampled_from(Colour),
    UUID: st.uuids(),
    Decimal: st.decimals(-1_000, 1_000, places=2),
    date: st.dates(),
    time: st.times(),
    datetime: st.datetimes(timezones=st.sampled_from([None, UTC])),
    timedelta: st.timedeltas(timedelta(-999), timedelta(999)),
    Point: st.builds(Point, INTEGERS, INTEGERS),
    frozenset[int]: st.frozensets(INTEGERS, max_size=1),
}


def as_json(value: object) -> Any:
    return json.loads(bytes(encode(value)))


def enclosed(hint: Any, sent: Any, value: Any) -> list[tuple[Any, Any, Any]]:
    """Return the hint, the caller's JSON and the expected value, for each kind of container."""
    classes = [make_dataclass("Data", [("item", hint)]), defstruct("Record", [("item", hint)])]
    return [
        (hint | None, sent, value),
        (list[hint], [sent], [value]),
        (tuple[int, hint], [1, sent], (1, value)),
        (dict[int, hint], {"1": sent}, {1: value}),
        *[(kind, {"item": sent}, kind(value)) for kind in classes],
    ]


@pytest.mark.parametrize("kind", one_measured([*RECORDS, *VALUES]), ids=lambda kind: kind.__name__)
def test_a_value_is_the_same_at_each_stage(kind: Any) -> None:
    # pytest-twisted cannot parametrize a test of Hypothesis itself.
    check_stages(kind)


@settings(max_examples=15, deadline=None)
@given(data=st.data())
def check_stages(kind: Any, data: st.DataObject) -> None:
    if kind in RECORDS:
        # The caller omits the fields that have a default.
        sent = {"title": data.draw(st.text())}
        expected = kind(**sent)
    else:
        expected = data.draw(VALUES[kind])
        sent = as_json(expected)
    hint: Any = kind
    for _ in range(data.draw(st.integers(0, 2))):
        hint, sent, expected = data.draw(st.sampled_from(enclosed(hint, sent, expected)))
    app = App("d")
    received = []

    @app.job
    async def later(db: Any, value: hint) -> None:
        received.append(value)
        await db.set("from_job", value)

    @app.transaction
    def save(context: Context, value: hint) -> hint:
        received.append(value)
        context.set("from_argument", value)
        context.set("sent", sent)
        context.set("from_store", context.get("sent", type=hint))
        context.schedule(later, {"value": value})
        return value

    @app.query
    def load(context: QueryContext) -> hint:
        return context.get("sent")

    site = Site("", MemoryNode(plugins=[app]))
    responses = [site.back_end.call("call", name="save", args={"value": sent})]
    site.node.clock.advance(1)
    responses.append(site.back_end.call("read_call", name="load"))
    for key in ("from_argument", "from_store", "from_job"):
        responses.append(site.back_end.call("get", key=key))
    assert received == [expected] * 2
    assert [response.get("value", response) for response in responses] == [as_json(expected)] * 5
