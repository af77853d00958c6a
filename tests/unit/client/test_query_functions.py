"""The Python client and the command line read and watch query functions."""

import json
from contextlib import nullcontext
from dataclasses import dataclass

import pytest
from twisted.trial.unittest import SynchronousTestCase

from nuntwist.cli import keys, main
from nuntwist.client import Conflict, Invalid, NotFound, Timeout, WrongType
from tests.support.memory_nodes.memory_client import MemoryDatabase, memory_admin
from tests.support.memory_nodes.shop_app import shop_node


@dataclass
class Total:
    amount: int


@pytest.fixture
def db() -> MemoryDatabase:
    db = MemoryDatabase(shop_node())
    db.set("price", 3)
    return db


def test_read_call_is_a_typed_read(db: MemoryDatabase) -> None:
    assert db.read_call("total", {"count": 2}, type=Total) == Total(6)
    assert b"once" not in db.driver.sent[-1]
    with pytest.raises(WrongType):
        db.read_call("total", [2])


def test_code_inside_the_node_reads_a_query_but_cannot_watch_it(db: MemoryDatabase) -> None:
    local = db.driver.node.database("board")
    read = local.read_call("total", type=Total)
    watched = local.watch_call("total").next()
    db.driver.run(0.1)
    assert SynchronousTestCase().successResultOf(read) == Total(3)
    SynchronousTestCase().failureResultOf(watched, Invalid)


def test_a_watch_continues_after_an_error(db: MemoryDatabase) -> None:
    results = db.watch_call("total", {"count": 2}, type=Total)
    assert results.next(1).value == Total(6)
    db.set("price", 0)
    refused = results.next(1)
    with pytest.raises(Conflict, match="sold out"):
        _ = refused.value
    db.remove("price")
    assert isinstance(results.next(1).error, Invalid)
    db.set("price", 4)
    db.set("price", 5)
    assert results.next(1).value == Total(10)


def test_null_is_a_result_and_an_unknown_query_ends_the_stream(db: MemoryDatabase) -> None:
    db.remove("price")
    assert db.watch_call("total").next(1).value is None
    with pytest.raises(NotFound):
        db.watch_call("missing").next(1)


def test_only_a_changed_result_follows_a_reconnect(db: MemoryDatabase) -> None:
    changed = db.watch_call("total")
    unchanged = db.watch_call("total", {"count": 0})
    changed.next(1)
    unchanged.next(1)
    db.driver.cut()
    MemoryDatabase(db.driver.node).set("price", 4)
    db.driver.is_cut = False
    assert changed.next(5).value == {"amount": 4}
    assert sum(message.count(b'"digest"') for message in db.driver.sent) == 2
    with pytest.raises(Timeout):
        unchanged.next(1)
    db.set("price", 0)
    assert unchanged.next(1).error


def test_equal_calls_share_a_subscription_until_the_last_is_closed(db: MemoryDatabase) -> None:
    node = db.driver.node
    first = db.watch_call("total", {"count": 2, "fee": 1})
    first.next(1)
    second = db.watch_call("total", {"fee": 1, "count": 2})
    assert second.next(1).value == {"amount": 7}
    with pytest.raises(Timeout):
        first.next(1)
    first.close()
    db.set("price", 4)
    assert second.next(1).value == {"amount": 9}

    listed = memory_admin(node).functions("board")[0]
    assert (listed["kind"], listed["subscribers"], listed["calls"]) == ("query", 1, 2)
    second.close()
    db.driver.run()
    assert memory_admin(node).functions("board")[0]["subscribers"] == 0


def test_the_command_line_reads_and_watches(
    db: MemoryDatabase, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    prices: list[int] = []

    def set_next_price() -> bool:
        if not prices:
            return True
        db.set("price", prices.pop(0))
        return False

    monkeypatch.setattr(keys, "database", lambda *_, **__: nullcontext(db))
    monkeypatch.setattr(keys, "is_output_closed", set_next_price)
    assert main(["call", "-d", "board", "--read", "total"]) == 0
    assert capfd.readouterr().out == '{"amount":3}\n'

    watch = ["watch", "-d", "board", "--call", "total"]
    prices += [3, 0, 4]
    assert main([*watch, '{"count": 2}']) == 0
    assert capfd.readouterr() == ('{"amount":6}\n{"amount":8}\n', "It is sold out.\n")
    prices += [0]
    assert main([*watch, "--json"]) == 0
    assert json.loads(capfd.readouterr().out)["error"]["data"]["kind"] == "conflict"
    assert main([*watch, "--messages"]) == 1
