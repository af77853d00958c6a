"""Patches omit unset fields, results have only declared fields, and arguments are bounded."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypeAliasType, TypeVar
from uuid import UUID, uuid4

import attrs
import pytest
from msgspec import Raw, Struct, defstruct
from pydantic import BaseModel, Field, Json, RootModel, SecretStr, create_model, field_serializer
from twisted.logger import capturedLogs
from typing_extensions import TypedDict

from nuntwist.app import App, Context, Response
from nuntwist.client.database import Entries
from nuntwist.client.errors import NotJSON
from nuntwist.client.values import encode
from nuntwist.client.values.unset import encode_arguments, encode_patch
from nuntwist.errors import CommandError
from nuntwist.features.jobs.signatures.arguments import Arguments
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import Site

T = TypeVar("T")


@dataclass
class Box[T]:
    item: T


def model(hint: Any, default: Any = ...) -> Any:
    return create_model("Holder", item=(hint, default))


def taking(hint: Any) -> Arguments:
    def run(context: object, x: object) -> None: ...

    run.__annotations__["x"] = hint
    return Arguments(run, by_name=True)


# -- patches ---------------------------------------------------------------------------------------


class Patch(BaseModel):
    name: str | None = None
    bio: str | None = None
    tags: list[str] = Field(default_factory=list)
    partner: Patch | None = None


@pytest.mark.parametrize("path", ["merge", "transaction", "edit", "edit_later"])
def test_a_merge_leaves_unset_fields_alone(path: str) -> None:
    app = App("d")

    @app.transaction
    def edit(context: Context, patch: Patch) -> None:
        context.merge("u", patch)

    @app.job
    async def apply(db: Any, patches: list[Patch]) -> None:
        await db.merge("u", patches[0])

    @app.transaction
    def edit_later(context: Context, patch: Patch) -> None:
        context.schedule(apply, {"patches": [patch]})

    node = Site("", MemoryNode(plugins=[app])).node
    db = node.database("d")
    db.set("u", {"name": "a", "bio": "b", "tags": ["t"], "partner": {"name": "p", "bio": "q"}})
    patch = Patch(name="c", partner=Patch(bio=None))
    if path == "merge":
        db.merge("u", patch)
    elif path == "transaction":
        db.transaction([{"op": "merge", "key": "u", "value": patch}])
    else:
        db.call(path, {"patch": patch})
    node.clock.advance(1)
    stored: list[Any] = []
    db.get("u").addBoth(stored.append)
    node.clock.advance(1)
    assert stored == [{"name": "c", "bio": "b", "tags": ["t"], "partner": {"name": "p"}}]


def test_a_nested_patch_keeps_its_defaults_only_in_an_array() -> None:
    patch = Patch()
    patch.tags.append("t")
    root = RootModel[dict[str, Patch]]({"item": patch})
    for outer in ({"item": patch}, Box(patch), model(Any)(item=patch), root):
        assert bytes(encode_patch(outer)) == b'{"item":{"tags":["t"]}}'
    for outer in ({"item": [patch]}, model(list[Patch])(item=[patch])):
        assert b'"bio":null' in bytes(encode_patch(outer))
    assert b'"bio":null' in bytes(encode(patch))


def test_a_default_that_validation_has_converted_is_still_unset() -> None:
    patch = model(set[str], Field([], validate_default=True))()
    assert bytes(encode_patch(patch)) == b"{}"


def test_the_wildcard_key_of_pydantic_drops_no_fields_of_other_patches() -> None:
    patches = model(dict[str, Patch])(item={"__all__": Patch(), "ann": Patch(bio="b")})
    with pytest.raises(NotJSON, match="__all__"):
        encode_patch(patches)


def test_an_argument_keeps_the_defaults_that_cannot_be_restored() -> None:
    generated = model(UUID, Field(default_factory=uuid4))()
    for arguments in ({"x": generated}, {"x": model(Literal["a"], "a")()}, Patch()):
        assert encode_arguments(arguments) == encode(arguments)
    assert bytes(encode_patch(generated)) == b"{}"
    union = taking(model(int, 0) | Patch)
    assert union.decode(union.encode({"x": Patch()})) == {"x": Patch()}


# -- results ---------------------------------------------------------------------------------------


class Public(BaseModel):
    name: str


class Stored(Public):
    secret: SecretStr


class Open(Public, extra="allow"):
    pass


@dataclass
class PublicData:
    name: str


@dataclass
class StoredData(PublicData):
    secret: str


class PublicStruct(Struct, frozen=True):
    name: str


class StoredStruct(PublicStruct, frozen=True):
    secret: str


class PublicDict(TypedDict):
    name: str
    friend: NotRequired[PublicDict]


@attrs.define
class PublicAttrs:
    name: str


class Single[T](NamedTuple):
    item: T


class Page[T](BaseModel):
    item: Sequence[T]


class PublicBox(Box[Public]):
    pass


class Rows(list[T]):
    pass


class PublicRows(Rows[Public]):
    pass


class PublicById(dict[str, Public]):
    pass


class Masked(BaseModel):
    card_number: str = Field(alias="card")
    pin: int = Field(default=0, exclude=True)
    limit: int = 5

    @field_serializer("card_number")
    def mask(self, number: str) -> str:
        return number[-1]


class Price(BaseModel):
    cents: int

    @field_serializer("cents")
    def in_euros(self, cents: int) -> int:
        return cents // 100


NAME = {"name": "a"}
ROW: Any = {"name": "a", "secret": "s"}
STORED = [ROW, Stored(**ROW), Open(**ROW), StoredData(**ROW), StoredStruct(**ROW), encode(ROW)]
type Nested = "Public | list[Nested]"


def filtered(hint: Any, value: object) -> Any:
    return json.loads(Response(json=value, type=hint).body)


@pytest.mark.parametrize("hint", [Public, PublicData, PublicStruct, PublicDict, PublicAttrs])
@pytest.mark.parametrize("value", STORED, ids=lambda value: type(value).__name__)
def test_undeclared_fields_are_dropped(hint: Any, value: Any) -> None:
    struct = defstruct("Outer", [("item", hint)])
    with capturedLogs() as events:
        for single in (hint, hint | None, Annotated[hint, "doc"]):
            assert filtered(single, value) == NAME
        for array in (Sequence[hint], tuple[hint], list[hint], Single[hint]):
            assert filtered(array, [value]) == [NAME]
        for outer in (dict[str, hint], Box[hint], struct):
            for holder in ({"item": value}, Box(value), struct(value)):
                assert filtered(outer, holder) == {"item": NAME}
    assert not events


@pytest.mark.parametrize("hint", [Public, PublicData, PublicDict])
@pytest.mark.parametrize("value", STORED, ids=lambda value: type(value).__name__)
def test_undeclared_fields_are_dropped_in_a_union(hint: Any, value: Any) -> None:
    assert filtered(Masked | hint, value) == NAME
    assert filtered(list[Masked] | list[hint], [value]) == [NAME]


@pytest.mark.parametrize("hint", [Public, PublicData, PublicDict, Public | PublicData | int])
@pytest.mark.parametrize(
    "value", [ROW, Open(**ROW), StoredData(**ROW)], ids=lambda value: type(value).__name__
)
def test_a_field_that_pydantic_has_not_validated_is_filtered(hint: Any, value: Any) -> None:
    outer = model(list[hint])
    assert filtered(outer, outer.model_construct(item=[value])) == {"item": [NAME]}


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (Any, ROW, ROW),
        (dict, StoredData(**ROW), ROW),
        (Raw, ROW, ROW),
        (Open, ROW, ROW),
        (Open, Stored(**ROW), NAME),
        (Public | dict[str, str], Stored(**ROW), NAME),
        (Entries[PublicData], {"a": ROW}, {"a": NAME}),
        (PublicData, NAME | {"lock": object()}, NAME),
        (Box[PublicData], model(Stored)(item=ROW), {"item": NAME}),
        (Price, Price(cents=500), {"cents": 5}),
        (defstruct("A", [("item", Price)]), Box(Price(cents=500)), {"item": {"cents": 5}}),
        (Masked, Masked(card="12"), {"card": "2", "limit": 5}),
        (Masked, {"card_number": "2", "pin": 1}, {"card": "2", "limit": 5}),
        (PublicDict, ROW | {"friend": ROW}, NAME | {"friend": NAME}),
        (PublicBox, {"item": ROW}, {"item": NAME}),
        (RootModel[list[Public]], [ROW], [NAME]),
        (TypeAliasType("Users", list[Public]), [ROW], [NAME]),
        (Page[Public], Page(item=[Open(**ROW)]), {"item": [NAME]}),
        (Page[Public], Page[Public](item=[Stored(**ROW)]), {"item": [NAME]}),
        (defstruct("A", ["name"], tag=True, array_like=True), ["A", "a", "s"], ["A", "a"]),
        (
            defstruct("A", ["name", "secret"], tag=True) | defstruct("B", ["name"], tag=True),
            ROW | {"type": "B"},
            NAME | {"type": "B"},
        ),
    ],
)
def test_a_result_follows_the_options_of_its_type(hint: Any, value: Any, expected: Any) -> None:
    assert filtered(hint, value) == expected


@pytest.mark.parametrize(
    ("hint", "value", "reason"),
    [
        (int, "a", "Expected `int`"),
        (None, ROW, "Expected `null`"),
        (Public, None, "an object"),
        (Public, [ROW], "an object"),
        (list[Public], ROW, "array"),
        (Public, {"name": ROW}, "`name`"),
        (list[Public], [NAME, {}], "`1.name`"),
        (list[PublicData], [PublicData(ROW)], "`$[0].name`"),
        (Stored, Stored(**ROW), "secret"),
        (StoredData, Stored(**ROW), "secret"),
        (dict, {"lock": object()}, "object is not supported"),
    ],
)
def test_a_result_that_does_not_fit_fails_the_call(hint: Any, value: Any, reason: str) -> None:
    app = App("d")

    @app.transaction
    def write(context: Context) -> hint:
        context.set("k", 1)
        return value

    page = Site("", MemoryNode(plugins=[app])).back_end
    with capturedLogs() as events:
        assert "has failed" in page.call("call", name="write")["message"]
    assert reason in str(events[0]["log_failure"].value)
    assert page.call("get", key="k").get("value") is None


@pytest.mark.parametrize(
    "hint",
    [
        PublicData | StoredData,
        PublicData | dict[str, str],
        Masked | PublicStruct,
        list[int] | list[PublicData],
        PublicRows,
        PublicById,
        Nested,
    ],
)
def test_an_unsupported_return_type_is_refused_at_load(hint: Any) -> None:
    def function(context: Any) -> hint:
        pass

    with pytest.raises(TypeError, match=r"result of function cannot be checked.*tag=True"):
        App().transaction(function)
    # The result of a job is not sent anywhere.
    App().job(function)


# -- the limits of arguments -----------------------------------------------------------------------


class Left(BaseModel):
    item: Left | Right | None = None


class Right(Left):
    pass


class Branch(BaseModel):
    kind: Literal["a"]
    item: Annotated[Branch | Twig, Field(discriminator="kind")] | None


class Twig(BaseModel):
    kind: Literal["b"]
    item: Branch


def nested(depth: int, leaf: Any = None, **fields: str) -> Any:
    return {"item": nested(depth - 1, leaf, **fields), **fields} if depth else leaf


HUGE = "1e999990"
WIDE: Any = {f"field{number}": (int, ...) for number in range(50)}
EXCESSIVE = [
    (Any, nested(32), "32 levels"),
    (list[int], [0] * 25_000, "25,000 items"),
    (Left, nested(17, 1), "too long"),
    (Left, nested(10, "a" * 60_000), "too long"),
    (dict[str, Left], {"a" * 60_000: nested(10, 1)}, "too long"),
    (defstruct("Outer", [("item", list[Left])]), {"item": [nested(12)] * 50}, "too long"),
    (list[create_model("Wide", **WIDE)], [{}] * 5_000, "too long"),  # type: ignore[misc]
    (Decimal, HUGE, "exponent"),
    (Decimal, Raw(b"1e-999990"), "exponent"),
    (Decimal, "9" * 500, "exponent"),
    (Box[list[Decimal | None]], {"item": [" 1E+999_990"]}, "exponent"),
    (dict[Decimal, int], {HUGE: 1}, "exponent"),
    (model(Decimal, Field(alias="a", multiple_of=3)), {"a": HUGE}, "exponent"),
    (model(Fraction), {"item": HUGE}, "exponent"),
    (model(Sequence[Decimal]), {"item": [HUGE]}, "exponent"),
    (model(Single[Decimal]), {"item": [HUGE]}, "exponent"),
    (model(Box[Decimal]), nested(2, HUGE), "exponent"),
    (model(Json[Decimal]), {"item": HUGE}, "exponent"),
    (Box[Decimal], Raw(b'{"item":"1e999990","item":"1"}'), "twice"),
]


@pytest.mark.parametrize(("hint", "value", "reason"), EXCESSIVE, ids=range(len(EXCESSIVE)))
def test_excessive_arguments_are_refused(hint: Any, value: Any, reason: str) -> None:
    text = value if isinstance(value, Raw) else encode(value)
    with pytest.raises(CommandError, match=reason):
        taking(hint).decode(b'{"x":%b}' % bytes(text), is_limited=True)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Any, nested(31, 5e-324)),
        (Branch, nested(31, kind="a")),
        (Left, nested(10)),
        (list[Patch], [NAME] * 12_000),
        (tuple[str, Decimal], [HUGE, "1e400"]),
        (model(tuple[str, Decimal]), {"item": [HUGE, "19.99"]}),
    ],
)
def test_ordinary_arguments_are_within_the_limits(hint: Any, value: Any) -> None:
    text = bytes(encode({"x": value}))
    assert taking(hint).decode(text, is_limited=True) == taking(hint).decode(text)


def test_a_list_as_the_tag_of_a_union_is_a_wrong_argument() -> None:
    value = {"kind": "a", "item": {"kind": []}}
    with pytest.raises(CommandError, match="wrong arguments"):
        taking(Branch).decode(bytes(encode({"x": value})), is_limited=True)


def test_a_decimal_as_sign_digits_and_exponent_is_bounded() -> None:
    arguments = taking(model(Decimal | list[int]))
    with pytest.raises(CommandError, match="exponent from"):
        arguments.decode(b'{"x":{"item":[0,[1],999990]}}', is_limited=True)
    assert arguments.decode(b'{"x":{"item":[0,1,999990]}}', is_limited=True)


def test_an_extra_field_with_the_name_of_an_aliased_field_is_bounded() -> None:
    class Prices(BaseModel, extra="allow"):
        __pydantic_extra__: dict[str, Decimal]
        label: str = Field(default="", alias="title")

    with pytest.raises(CommandError, match="exponent from"):
        taking(Prices).decode(b'{"x":{"label":"1e999990"}}', is_limited=True)


def test_a_decoded_dataclass_holds_its_own_defaults() -> None:
    @dataclass
    class Note:
        color: str = "red"

    assert vars(taking(Note).decode(b'{"x":{}}')["x"]) == {"color": "red"}
