"""The Python client calls server functions, estimates the node's time, and refuses patterns."""

from dataclasses import dataclass
from typing import Any

import pytest

from nuntwist.app import App, Context
from nuntwist.client.errors import Invalid, WrongType
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase


@dataclass
class Amount:
    amount: int


@pytest.fixture
def node() -> MemoryNode:
    app = App(database="board")

    @app.transaction
    def deposit(context: Context, amount: int = 1) -> Amount:
        total = (context.get("total") or 0) + amount
        context.set("total", total)
        return Amount(total)

    node = MemoryNode(plugins=[app])
    node.admin("create-db board tok")
    return node


def test_arguments_are_absent_a_dict_or_a_model(node: MemoryNode) -> None:
    db = MemoryDatabase(node)
    assert db.call("deposit") == {"amount": 1}
    assert db.call("deposit", {"amount": 2}) == {"amount": 3}
    assert db.call("deposit", Amount(4), type=Amount) == Amount(7)


@pytest.mark.parametrize(
    "arguments", [{"args": [1]}, {"args": {}, "value": 1}, {"args": {}, "key": "a"}, {"value": 1}]
)
def test_a_call_with_malformed_arguments_is_refused(
    node: MemoryNode, arguments: dict[str, Any]
) -> None:
    with pytest.raises(WrongType):
        MemoryDatabase(node).call("deposit", **arguments)


def test_now_follows_the_clock_of_the_node(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.memory_nodes.memory_client.EPOCH_2026", 0)
    db = MemoryDatabase(node)
    db.get("total")
    node.clock.advance(3)
    assert db.now() == pytest.approx(node.clock.wall() * 1000, abs=1)


def test_a_pattern_in_place_of_a_key_names_the_right_call(node: MemoryNode) -> None:
    db = MemoryDatabase(node)
    for read in (db.get, db.get_versioned):
        with pytest.raises(Invalid, match="use query"):
            read("users/*")
    with pytest.raises(Invalid, match="use remove_matching"):
        db.remove("users/*")
    with pytest.raises(Invalid, match="use remove_matching"):
        db.transaction([{"op": "remove", "key": "users/*"}])
