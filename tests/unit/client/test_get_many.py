"""``get_many`` sends its reads at once, and treats each key as ``get`` does."""

from dataclasses import dataclass

import pytest

from nuntwist import client
from nuntwist.client.calls.batches import BATCH_KEYS
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.plugins import node_with, result
from tests.support.memory_nodes.rules import Site, token_of


@dataclass
class Card:
    text: str


@pytest.fixture
def db() -> MemoryDatabase:
    return MemoryDatabase(node_with(), "d")


def test_the_result_has_the_existing_keys_in_the_given_order(db: MemoryDatabase) -> None:
    db.set_many({"a": 0, "b": None, "c": [3]})
    found = db.get_many(iter(["c", "missing", "a", "b"]))
    assert list(found.items()) == [("c", [3]), ("a", 0), ("b", None)]


@pytest.mark.parametrize(("keys", "reads"), [([], 0), (["a", "a", "a"], 1)])
def test_each_distinct_key_is_read_once(db: MemoryDatabase, keys: list[str], reads: int) -> None:
    db.set("a", 1)
    db.driver.sent.clear()
    assert db.get_many(keys) == dict.fromkeys(keys, 1)
    assert len(db.driver.sent) == reads


def test_the_values_have_the_requested_type(db: MemoryDatabase) -> None:
    db.set_many({"cards/1": Card("milk"), "cards/2": 5})
    assert db.get_many(["cards/1"], type=Card) == {"cards/1": Card("milk")}
    with pytest.raises(client.Invalid, match="cards/2"):
        db.get_many(["cards/1", "cards/2"], type=Card)


def test_a_whole_batch_is_in_flight_and_no_more(
    db: MemoryDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = {f"k/{number}": number for number in range(BATCH_KEYS + 1)}
    db.set_many(values)
    in_flight = []
    send = db.driver.send

    def count(message: bytes) -> None:
        in_flight.append(sum(1 for _ in db.driver.connection.requests))
        send(message)

    monkeypatch.setattr(db.driver, "send", count)
    assert db.get_many(values) == values
    assert max(in_flight) == BATCH_KEYS


def test_the_first_refused_key_is_named() -> None:
    site = Site('[keys."open/{id}"]\nread = "anyone"')
    db = MemoryDatabase(site.node, "d", token=token_of("ann"))
    with pytest.raises(client.Forbidden, match=r"^secret/1: ") as forbidden:
        db.get_many(["open/1", "secret/1", "secret/2"])
    assert forbidden.value.data["key"] == "secret/1"
    with pytest.raises(client.Invalid, match=r"^a b: "):
        db.get_many(["open/1", "a b"])


def test_a_pattern_is_refused_before_anything_is_sent(db: MemoryDatabase) -> None:
    db.driver.sent.clear()
    with pytest.raises(client.Invalid, match="use query"):
        db.get_many(["a", "cards/*"])
    assert db.driver.sent == []


def test_a_timeout_withdraws_all_reads(db: MemoryDatabase) -> None:
    db.driver.cut()
    with pytest.raises(client.Timeout):
        db.get_many(["a", "b"], timeout=1)
    assert list(db.driver.connection.requests) == []


def test_code_inside_a_node_may_ask_for_a_key_that_ends_in_a_star() -> None:
    node = node_with()
    local = node.database("d")
    result(node.clock, local.set("a", 1))
    assert result(node.clock, local.get_many(["a", "b*", "c/*"])) == {"a": 1}
