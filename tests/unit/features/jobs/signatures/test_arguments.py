"""Each constraint in a function's type hints is enforced, or is refused at load time."""

import json
import sys
import typing
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal, NamedTuple, NewType

import annotated_types
import attrs
import pydantic
import pytest
from msgspec import UNSET, Meta, Raw, Struct, UnsetType
from pydantic import BaseModel, Field, HttpUrl, PositiveInt, SecretStr
from typing_extensions import Doc, TypedDict

from nuntwist.app import App, Context, Id
from nuntwist.cli.app.signatures import arguments_schema, result_schema
from nuntwist.cli.app.typescript import type_of
from nuntwist.client import Invalid, WrongType
from nuntwist.client.values import decode, decoder, encode
from nuntwist.errors import CommandError
from nuntwist.features.jobs.definitions import Job
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import Site

Small = Annotated[int, Meta(le=9)]


def holder(base: Any, hint: Any, *default: Any) -> Any:
    """Return a subclass of ``base`` with the one field ``n``."""
    members = {"__annotations__": {"n": hint}, "__module__": __name__}
    return type(base)("Holder", (base,), members | ({"n": default[0]} if default else {}))


def plain(hint: Any, *default: Any) -> Any:
    return dataclass(holder(object, hint, *default))


def checked(hint: Any, *default: Any) -> Any:
    return pydantic.dataclasses.dataclass(holder(object, hint, *default))


def taking(hint: Any, *default: Any) -> Any:
    """Return a function with the one parameter ``x``."""

    def run(context: Any, x: Any) -> None:
        pass

    run.__annotations__["x"] = hint
    run.__defaults__ = default
    return run


def argument(function: Function, value: Any) -> Any:
    return function.decode(json.dumps({"x": value}).encode())["x"]


class Cat(BaseModel):
    kind: Literal["cat"]
    n: PositiveInt = 1


class Dog(BaseModel):
    kind: Literal["dog"]


class Counted(TypedDict):
    n: PositiveInt


class Pets(TypedDict):
    a: Cat
    b: Cat


class WithModel(typing.TypedDict):
    n: Cat


class Pair(NamedTuple):
    n: PositiveInt


class PairWithField(NamedTuple):
    n: int = Field(gt=0)


@dataclass
class Box[T]:
    n: T


@dataclass
class PositiveBox(Box[PositiveInt]):
    pass


@dataclass
class IdBox(Box[Id]):
    pass


@pydantic.dataclasses.dataclass
class Validated:
    n: int

    @pydantic.field_validator("n")
    @classmethod
    def check(cls, n: int) -> int:
        if n < 0:
            raise ValueError("negative")
        return n


class Order(BaseModel, extra="forbid"):
    order_id: Id = Field(alias="orderId")
    at: datetime
    day: date = date(2026, 1, 1)

    @pydantic.computed_field
    def year(self) -> int:
        return self.at.year


class Tree(BaseModel):
    children: list[Tree] = []


GOOD, BAD = {"n": 1}, {"n": -1}
CAT, BAD_CAT = {"kind": "cat"}, {"kind": "cat", "n": 0}
ORDER = Order(orderId="7", at=datetime(2026, 1, 1, tzinfo=UTC))


@pytest.mark.parametrize(
    ("hint", "good", "bad"),
    [
        (PositiveInt, 1, -500),
        (PositiveInt, 1, "1"),
        (pydantic.PositiveFloat, 1, "inf"),
        (PositiveInt | None, None, 0),
        (NewType("Amount", PositiveInt), 1, 0),
        (Annotated[str, Field(max_length=5)], "short", "longer"),
        (Annotated[str, annotated_types.Len(1, 2)], "a", ""),
        (annotated_types.LowerCase[str], "a", "A"),
        (Annotated[date, pydantic.BeforeValidator(str.strip)], " 2026-01-01", "x"),
        (HttpUrl, "https://example.com", "example"),
        (dict[Id, list[PositiveInt]], {"a": [1]}, {"a": [0]}),
        (dict[Id, PositiveInt], {"a": 1}, {"a/b": 1}),
        (Annotated[Id, Field(max_length=3)], "abc", "a/b"),
        (Annotated[Id, Field(max_length=3)], "abc", "abcd"),
        (list[Cat | Dog], [CAT], [BAD_CAT]),
        (Annotated[Cat | Dog, Field(discriminator="kind")], CAT, BAD_CAT),
        (holder(BaseModel, Id), {"n": "a"}, {"n": "$$token"}),
        (holder(BaseModel, list[Id] | None), {"n": ["a"]}, {"n": ["a/b"]}),
        (holder(Struct, Cat | None), {"n": CAT}, {"n": BAD_CAT}),
        (WithModel, {"n": CAT}, {"n": BAD_CAT}),
        (Annotated[list[Cat], Meta(max_length=1)], [CAT], [CAT, CAT]),
        (plain(PositiveInt), GOOD, BAD),
        (plain(int, Field(gt=0)), GOOD, BAD),
        (plain(Cat | Dog), {"n": CAT}, {"n": BAD_CAT}),
        (checked(int, Field(gt=0)), GOOD, BAD),
        (checked(Small), GOOD, {"n": 10}),
        (Validated, GOOD, BAD),
        (Counted, GOOD, BAD),
        (Pair, [1], [0]),
        (PairWithField, [1], [0]),
        (dict[int, Cat], {"1": CAT | {"n": "5"}}, {"1": BAD_CAT}),
        (list[Validated], [{"n": 5}], [BAD]),
        (checked(PositiveInt), {"n": "5"}, BAD),
        (Box[PositiveInt], GOOD, BAD),
        (IdBox, {"n": "a"}, {"n": "a/b"}),
        (
            attrs.define(holder(object, int, attrs.field(validator=attrs.validators.gt(0)))),
            GOOD,
            BAD,
        ),
        (Annotated[Small, "cents", Doc("The price."), Field(description="A price")], 1, 10),
        (plain(int, field(metadata={"unit": "cm"})), GOOD, {"n": "1"}),
    ],
)
def test_a_constraint_holds_in_arguments_and_in_reads(hint: Any, good: Any, bad: Any) -> None:
    function = Function(taking(hint))
    assert argument(function, good) == decode("k", encode(good), hint)
    assert "unknown" not in type_of(arguments_schema(function.arguments))
    with pytest.raises(CommandError, match=r"wrong arguments for run: .*\$\.x"):
        argument(function, bad)
    with pytest.raises(Invalid):
        decode("k", encode(bad), hint)


@pytest.mark.parametrize(
    "hint",
    [
        holder(BaseModel, Small),
        holder(BaseModel, list[plain(Small)]),  # type: ignore[misc]  # The class is made here.
        holder(BaseModel, IdBox),
        holder(Struct, PositiveInt),
        holder(Struct, int, Field(gt=0)),
        holder(Struct, Validated),
        tuple[Small, PositiveInt],
        PositiveBox,
        Annotated[datetime, annotated_types.Timezone(None)],
        plain(int, field(metadata={"max_length": 5})),
        plain(int, field(metadata={"check": Meta(gt=0)})),
        plain(int, Meta(gt=0)),
    ],
)
def test_a_constraint_that_would_be_ignored_is_refused(hint: Any) -> None:
    with pytest.raises(TypeError, match="`x` of run cannot be checked"):
        Function(taking(hint))
    with pytest.raises(WrongType):
        decoder(hint)


@pytest.mark.parametrize(
    "declared",
    [
        (Annotated[int, range(5)],),
        (holder(BaseModel, Annotated[int, abs]),),
        (holder(BaseModel, "Undefined"),),
        (int, Meta(gt=0)),
        (int, annotated_types.Gt(0)),
        (int, attrs.field(validator=attrs.validators.gt(0))),
        (int, Field(alias="y")),
    ],
)
def test_a_parameter_with_an_unsupported_declaration_is_refused(declared: Any) -> None:
    with pytest.raises(TypeError, match="`x` of run cannot be checked"):
        Function(taking(*declared))


def test_pydantic_1_is_refused() -> None:
    from pydantic import v1

    old_dataclass = v1.dataclasses.dataclass(holder(object, int))
    for hint in (v1.PositiveInt, Annotated[int, v1.Field(gt=0)], old_dataclass):
        with pytest.raises(TypeError, match="Pydantic 1"):
            Function(taking(hint))
    with pytest.raises(TypeError, match="nothing enforces its default"):
        Function(taking(int, v1.Field(gt=0)))


def test_without_pydantic_only_its_constraints_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pydantic", None)
    assert argument(Function(taking(Id)), "a") == "a"
    with pytest.raises(TypeError, match="need Pydantic 2"):
        Function(taking(Annotated[int, annotated_types.Gt(0)]))


def test_a_pydantic_field_as_a_default_supplies_constraints_and_default() -> None:
    required = Function(taking(int, Field(gt=0)))
    for text in (b"{}", b'{"x":0}'):
        with pytest.raises(CommandError):
            required.decode(text)
    for declared in ((int, Field(3, gt=0)), (PositiveInt, 3), (Small, Field(3))):
        assert Job(taking(*declared), {"every": 1}).decode(b"{}") == {"x": 3}
    listed = Function(taking(list[Cat], []))
    listed.decode(b"{}")["x"].append(1)
    assert listed.decode(b"{}") == {"x": []}


@pytest.mark.parametrize(
    ("hint", "value", "reason"),
    [
        (Cat, {"kind": "z" * 9_999}, "`kind`: Input should be 'cat' - at `$.x`"),
        (list[PositiveInt], [0] * 2_000, "2,000 values are invalid"),
        (dict[str, PositiveInt], {"z" * 9_999: 0}, "...`: Input should be greater than 0"),
        (Annotated[Cat | Dog, Field(discriminator="kind")], {"kind": "z" * 9_999}, "Input tag"),
    ],
    ids=["value", "count", "key", "tag"],
)
def test_a_validation_error_stays_short_for_a_large_input(
    hint: Any, value: Any, reason: str
) -> None:
    with pytest.raises(CommandError) as caught:
        argument(Function(taking(hint)), value)
    assert reason in str(caught.value)
    assert len(str(caught.value)) < 250


@pytest.mark.parametrize(
    "value",
    [
        ORDER,
        holder(BaseModel, int, Field(0, serialization_alias="out", validation_alias="in"))(
            **{"in": 3}
        ),
        checked(int, Field(0, alias="count"))(count=3),
        holder(Struct, Order)(ORDER),
        HttpUrl("https://example.com/a"),
    ],
)
def test_a_job_gets_the_value_that_was_scheduled(value: Any) -> None:
    job = Job(taking(type(value)), {})
    assert job.decode(job.arguments.encode({"x": value})) == {"x": value}


def test_a_typed_dict_is_scheduled_whatever_the_order_of_its_keys() -> None:
    pets = {"b": Cat(kind="cat", n=2), "a": Cat(kind="cat")}
    job = Job(taking(Pets), {})
    assert job.decode(job.arguments.encode({"x": pets})) == {"x": pets}


def test_a_model_that_would_not_survive_encoding_is_not_scheduled() -> None:
    excluded = holder(BaseModel, int, Field(0, exclude=True))(n=3)
    with pytest.raises(ValueError, match="`x` of run would change"):
        Job(taking(type(excluded)), {}).arguments.encode({"x": excluded})
    for secret in (SecretStr("s"), holder(BaseModel, SecretStr)(n="s")):
        with pytest.raises(Invalid, match="secret"):
            Job(taking(type(secret)), {}).arguments.encode({"x": secret})


def test_a_visitor_calls_with_a_model_and_a_job_gets_it() -> None:
    app = App("d")
    received = []

    @app.job
    async def ship(db: Any, order: Order) -> None:
        received.append(order)

    @app.transaction
    def pay(context: Context, order: Order, amount: PositiveInt) -> Order:
        context.schedule(ship, {"order": order})
        return order

    site = Site('[functions.pay]\ncall = "anyone"\nrate = "9/minute"', MemoryNode(plugins=[app]))
    page = site.visitor("ann")
    order = json.loads(bytes(encode(ORDER)))
    refusal = page.call("call", name="pay", args={"order": order, "amount": -500})
    assert refusal["data"]["kind"] == "invalid"
    assert page.call("call", name="pay", args={"order": order, "amount": 5})["value"] == order
    site.node.clock.advance(1)
    assert received == [ORDER]


def test_pydantic_arguments_are_translated_to_typescript() -> None:
    def run(context: Any, order: Order, tree: Tree, count: PositiveInt = 1) -> None:
        pass

    assert type_of(arguments_schema(Function(run).arguments)) == (
        "{ order: { orderId: string; at: string; day?: string };"
        " tree: { children?: Array<{ children?: Array<unknown> }> }; count?: number }"
    )


class Sparse(Struct, omit_defaults=True):
    n: int = 0


@pytest.mark.parametrize(
    ("hint", "expected"),
    [
        (plain(list[str], field(default_factory=list)), "{ n: Array<string> }"),
        (holder(Struct, int, 0), "{ n: number }"),
        (holder(Struct, int | UnsetType, UNSET), "{ n?: number }"),
        (Sparse, "{ n?: number }"),
        (holder(Struct, Raw), "{ n: unknown }"),
        (Order, "{ orderId: string; at: string; day: string }"),
        (Cat | Dog, '{ kind: "cat"; n: number } | { kind: "dog" }'),
        (plain(Dog | None, None), '{ n: { kind: "dog" } | null }'),
        (checked(int, Field(0, alias="count")), "{ count: number }"),
    ],
)
def test_a_field_that_is_always_sent_is_required(hint: Any, expected: str) -> None:
    assert type_of(result_schema(hint)) == expected
