"""A request with many keys does not let a slow validator block the node for long."""

from typing import Any

import pytest

from nuntwist import client
from nuntwist.plugins import Command, CommandContext, ProposedWrite
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.plugins import Commands, Validator
from tests.support.memory_nodes.rules import Site, token_of

VALUES = {f"k/{number:03}": {"n": number} for number in range(200)}
RULES = """
[keys."k/{id}"]
list = "anyone"
delete = "anyone"
require = [{ on = ["delete"], if = "count('k/*') == 0" }]
"""


def write_and_sort(context: CommandContext, *_: object) -> None:
    for key, value in VALUES.items():
        context.set(key, value)
    context.query("k/*", order_by="n")


class SlowNode:
    """A node with a time limit of 2 s, whose validator takes 35 ms."""

    def __init__(self, rules: str = "") -> None:
        self.calls = 0
        command = Command("fill", write_and_sort, "w", "Fills.")
        self.node = MemoryNode(plugins=[Validator(self._validate), Commands(command)])
        self.node.core.plugin_calls.time_limit._seconds = 2.0
        if rules:
            Site(rules, self.node)
        else:
            self.node.admin("create-db d t")
        self.db = MemoryDatabase(self.node, "d", token="t")

    def _validate(self, write: ProposedWrite) -> None:
        self.calls += 1
        self.node.clock.now += 0.035


def test_set_many_sends_each_key_singly() -> None:
    db = SlowNode().db
    db.set_many(VALUES)
    assert db.query("k/*") == VALUES
    assert not any("transaction" in str(message) for message in db.driver.sent)


def test_the_validator_calls_of_a_transaction_share_the_time_limit() -> None:
    slow = SlowNode()
    writes: list[Any] = [{"op": "set", "key": key, "value": 1} for key in VALUES]
    with pytest.raises(client.TooLarge, match="validators may take 2 s for all writes"):
        slow.db.transaction(writes)
    assert (slow.calls, slow.db.count("k/*")) == (58, 0)
    slow.db.transaction(writes[:50])


def test_the_validator_calls_for_a_query_of_own_writes_count_too() -> None:
    slow = SlowNode()
    with pytest.raises(client.TooLarge, match="validators may take 2 s for all writes"):
        slow.db.call("fill", "k")
    assert (slow.calls, slow.db.count("k/*")) == (58, 0)


def test_a_pattern_is_removed_in_smaller_transactions() -> None:
    slow = SlowNode()
    slow.db.set_many(VALUES)
    first = slow.node.page("d", "t").call("remove", pattern="k/*")
    assert (first["removed"], first["more"]) == (3, True)
    assert slow.db.remove_matching("k/*") == 197


def test_the_rules_must_allow_the_smaller_transaction_on_its_own() -> None:
    slow = SlowNode(RULES)
    slow.db.set_many(VALUES)
    visitor = MemoryDatabase(slow.node, "d", token=token_of("ana"))
    with pytest.raises(client.Forbidden):
        visitor.remove_matching("k/*")
    assert slow.db.count("k/*") == 200
