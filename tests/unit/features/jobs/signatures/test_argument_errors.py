"""The error for a wrong argument has its path and its reason."""

from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec import Struct
from pydantic import BaseModel

from nuntwist.app import App, Context, Id
from nuntwist.client import Invalid
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.plugins import node_with, result, set_with


class Item(BaseModel):
    amount: int | list[int]
    sizes: dict[str, int] = {}


class Cart(Struct):
    owner: Id
    items: list[Item] = []
    extras: dict[str, list[int]] = {}


def buy(context: Context, cart: Cart | None = None, item: Item | None = None) -> None:
    pass


def make_app(database: str = "d") -> App:
    app = App(database)
    app.transaction(buy)
    return app


@pytest.mark.parametrize(
    ("args", "path", "reason"),
    [
        ([], "", "Expected `object`, got `array`"),
        ({"a/~": 1}, "/a~1~0", "Object contains unknown field `a/~`"),
        ({"cart": {}}, "/cart/owner", "Object missing required field `owner`"),
        (
            {"cart": {"owner": "/"}},
            "/cart/owner",
            "Expected an `Id`, which is one segment of a key",
        ),
        ({"cart": {"extras": {"a": [""]}}}, "/cart/extras", "Expected `int`, got `str`"),
        ({"cart": {"items": [{}]}}, "/cart/items/0/amount", "Field required"),
        ({"item": {"amount": {}}}, "/item/amount", "Input should be a valid integer"),
        (
            {"item": {"amount": 1, "sizes": {"a.b": []}}},
            "/item/sizes/a.b",
            "Input should be a valid integer",
        ),
    ],
)
def test_the_path_points_to_the_wrong_value(args: Any, path: str, reason: str) -> None:
    error = node_with(make_app()).page("d").call("call", name="buy", args=args)
    assert error["data"] == {"kind": "invalid", "path": path, "reason": reason}


def test_a_long_name_is_truncated() -> None:
    error = node_with(make_app()).page("d").call("call", name="buy", args={"a" * 50_000: 1})
    assert len(json.dumps(error)) < 1_200


def test_each_kind_of_caller_gets_the_path() -> None:
    node = MemoryNode(plugins=[make_app("board")])
    node.admin("create-db board tok")
    with pytest.raises(Invalid) as raised:
        MemoryDatabase(node).call("buy", {"cart": 1})
    assert raised.value.data["path"] == "/cart"

    headers = (b"Authorization: Bearer tok", b"Content-Type: application/json")
    body = '{"name":"buy","args":{"cart":1}}'
    _, response = node.request(b"POST", body, b"/v1/db/board/call", *headers)
    assert json.loads(response)["path"] == "/cart"

    nodes = set_with(lambda place: [make_app()])
    db = nodes.nodes[nodes.secondaries()[0]].database("d")
    with pytest.raises(Invalid) as raised:
        result(nodes.clock, db.call("buy", {"cart": 1}), 1)
    assert raised.value.data["path"] == "/cart"
