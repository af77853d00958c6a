"""``order_by`` is refused for a field whose declared type is stored as text with another order."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Annotated, Any, NewType, Optional, Required, TypedDict

import pytest
from msgspec import Meta, Struct
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    PlainSerializer,
    RootModel,
    field_serializer,
    model_serializer,
)

from nuntwist.app import App, PageRequest
from nuntwist.client import WrongType
from nuntwist.client.values.sort_order import check_order
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site

__all__ = ["node"]

Money = NewType("Money", Decimal)
AsNumber = Annotated[Decimal, PlainSerializer(float)]


@dataclass
class Item:
    price: Decimal
    cents: int = 0


@dataclass
class Box[T]:
    content: T | None


@dataclass
class PriceBox(Box[Decimal]):
    pass


class Offer(Struct, rename="camel"):
    unit_price: Annotated[Money, Meta(title="Price")]
    valid_for: Optional[timedelta]  # noqa: UP045
    item: Item | None
    by_currency: dict[str, Decimal]
    history: list[Decimal]
    previous: Offer | None


class Row(TypedDict, total=False):
    price: Required[Decimal]


class Model(BaseModel):
    price: Decimal = Field(alias="unitPrice", gt=0)
    wait: timedelta | None
    item: Item
    number: AsNumber
    maybe_number: AsNumber | None
    maybe_positive: Annotated[Decimal, Field(gt=0)] | None
    serialized: Decimal

    @field_serializer("serialized")
    def as_number(self, value: Decimal) -> float:
        return float(value)


class Configured(BaseModel):
    model_config = ConfigDict(ser_json_timedelta="float")
    wait: timedelta
    price: Decimal


class Custom(BaseModel):
    price: Decimal

    @model_serializer
    def as_numbers(self) -> dict[str, float]:
        return {"price": float(self.price)}


@pytest.mark.parametrize(
    ("kind", "order_by"),
    [
        (Decimal, "."),
        (timedelta | None, "."),
        (Item, "price"),
        (Item | None, "price"),
        (Box[Decimal], "content"),
        (Box[Box[Item]], "content.content.price"),
        (PriceBox, "content"),
        (Offer, "unitPrice"),
        (Offer, "validFor"),
        (Offer, "item.price"),
        (Offer, "byCurrency.eur"),
        (Offer, "previous.previous.unitPrice"),
        (Row, "price"),
        (dict[str, Decimal], "price"),
        (Model, "unitPrice"),
        (Model, "wait"),
        (Model, "maybe_positive"),
        (Model, "item.price"),
        (Box[Model], "content.wait"),
        (Configured, "price"),
        (RootModel[Decimal], "."),
        (RootModel[Item], "price"),
    ],
)
def test_a_field_that_is_stored_as_text_is_refused(kind: Any, order_by: str) -> None:
    with pytest.raises(WrongType, match=f"cannot sort by '{order_by}'.* as an integer"):
        check_order(kind, order_by)


@pytest.mark.parametrize(
    ("kind", "order_by"),
    [
        (None, "price"),
        (Item, None),
        (Item, "cents"),
        (Item, "undeclared"),
        (Item, "."),
        (Item, "price.more"),
        (Box[int], "content"),
        (Box, "content"),
        (Offer, "history"),
        (Offer, "byCurrency"),
        (dict, "price"),
        (Any, "price"),
        (Model, "number"),
        (Model, "maybe_number"),
        (Model, "serialized"),
        (Model, "."),
        (Configured, "wait"),
        (Custom, "price"),
    ],
)
def test_any_other_field_is_accepted(kind: Any, order_by: str | None) -> None:
    check_order(kind, order_by)


def test_the_client_refuses_a_query_and_a_live_query(node: MemoryNode) -> None:
    db = MemoryDatabase(node)
    db.set_many({"items/1": Item(Decimal(10), 1000), "items/2": Item(Decimal(2), 200)})
    with pytest.raises(WrongType, match="a Decimal is stored as text"):
        db.query("items/*", type=Item, order_by="price")
    with pytest.raises(WrongType, match="a Decimal is stored as text"):
        db.watch("items/*", type=Item, order_by="price")
    assert list(db.query("items/*", type=Item, order_by="cents")) == ["items/2", "items/1"]


@pytest.mark.parametrize(
    "read",
    [
        lambda context: context.query("items/*", type=Item, order_by="price"),
        lambda context: context.paginate(
            "items/*", PageRequest(size=5), max, type=Item, order_by="price"
        ),
    ],
)
def test_a_function_cannot_sort_by_it_either(read: Callable[[Any], object]) -> None:
    app = App("d")

    @app.query
    def cheapest(context: Any) -> bool:
        with pytest.raises(WrongType, match="cannot sort by 'price'"):
            read(context)
        return True

    site = Site("", MemoryNode(plugins=[app]))
    assert site.admin.call("read_call", name="cheapest")["value"] is True
