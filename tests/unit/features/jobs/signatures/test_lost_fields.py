"""A field is never silently omitted, or replaced by its default."""

import json
from dataclasses import dataclass, field
from typing import Any

import pydantic
import pytest
from msgspec import Struct, defstruct
from pydantic import AliasChoices, BaseModel, Field, RootModel, create_model

from nuntwist.client import Invalid
from nuntwist.client.values import decode, encode
from nuntwist.client.values.unset import encode_arguments, encode_patch
from nuntwist.features.jobs.signatures.results import ResultType


@dataclass(frozen=True)
class Pet:
    kind: str = "unknown"


@dataclass(frozen=True)
class Dog(Pet):
    kind: str = field(init=False, default="dog")


class Account(BaseModel):
    total_due: int = Field(default=0, serialization_alias="totalDue")


@pydantic.dataclasses.dataclass
class Invoice:
    total_due: int = Field(default=0, serialization_alias="totalDue")


def result(hint: Any, value: object) -> Any:
    return json.loads(bytes(ResultType(hint, "the result").encode(value)))


@pytest.mark.parametrize("encoder", [encode, encode_patch, encode_arguments])
def test_a_field_that_the_constructor_does_not_set_is_encoded(encoder: Any) -> None:
    assert bytes(encoder(Dog())) == b'{"kind":"dog"}'
    text = encoder({"pets": [Dog()], "account": Account()})
    assert json.loads(bytes(text))["pets"] == [{"kind": "dog"}]


@pytest.mark.parametrize("hint", [Any, Pet, Dog])
def test_a_result_has_the_default_of_its_own_class(hint: Any) -> None:
    assert result(hint, Dog()) == {"kind": "dog"}


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Account, {"totalDue": 5}),
        (dict[int, list[Account | None]], {1: [None, {"totalDue": 5}]}),
        (Invoice, {"totalDue": 5}),
        (RootModel[list[Account]], [{"totalDue": 5}]),
        (create_model("User", account=(Account, Field(alias="a"))), {"a": {"totalDue": 5}}),
        (defstruct("Record", [("account", Account)]), {"account": {"totalDue": 5}}),
    ],
)
def test_an_alias_that_the_model_cannot_read_is_refused(hint: Any, value: object) -> None:
    with pytest.raises(TypeError, match=r"totalDue.*validation_alias"):
        result(hint, value)
    with pytest.raises(Invalid, match=r"totalDue.*validation_alias"):
        decode("key", encode(value), hint)


def test_names_instances_and_readable_aliases_are_accepted() -> None:
    values = [{"total_due": 5}, Account(total_due=5), {}]
    assert result(list[Account], values) == [{"totalDue": 5}, {"totalDue": 5}, {"totalDue": 0}]
    due = Field(default=0, serialization_alias="b", validation_alias=AliasChoices("a", "b"))
    assert result(create_model("Bill", due=(int, due)), {"b": 5}) == {"b": 5}


def test_the_python_name_of_a_renamed_field_is_refused() -> None:
    renamed: Any = defstruct("Renamed", [("kind", str, "")], rename="upper")
    assert result(list[renamed], [renamed("a"), {"KIND": "a"}]) == [{"KIND": "a"}] * 2
    for value in ({"kind": "dog"}, Dog()):
        with pytest.raises(TypeError, match="needs `KIND` instead of `kind`"):
            result(renamed, value)


@dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


class Order(Struct):
    prices: list[Price]
    history: list[str] = []

    def __post_init__(self) -> None:
        self.history.append("created")


def test_post_init_changes_a_result_once() -> None:
    @dataclass
    class InternalPrice(Price):
        margin: int = 1

    expected = {"prices": [{"cents": 100}], "history": ["created"]}
    for order in (Order([Price(1)]), Order([InternalPrice(1)]), {"prices": [{"cents": 1}]}):
        assert result(Order, order) == expected
