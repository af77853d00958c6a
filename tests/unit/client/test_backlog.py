"""Writes that the Python client queued while offline get through the node's rate limits."""

import random
from typing import Any

import pytest
from msgspec import Raw

from nuntwist import client
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import Body
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site, token_of

RULES = """
[keys."cards/{id}"]
list = "anyone"
create = "anyone"
rate = "10/minute"
[keys."notes/{id}"]
read = "anyone"
write = "anyone"
rate = "10/minute"
[keys."slow/{id}"]
write = "anyone"
rate = "1/hour"
[keys."n/{id}"]
read = "anyone"
write = "anyone"
"""


class Visitor(MemoryDatabase):
    """An offline visitor whose writes do not block.

    :ivar outcomes: the results of its writes, in the order of their arrival.
    """

    def __init__(self) -> None:
        self.site = Site(RULES)
        super().__init__(self.site.node, "d", token=token_of("ann"))
        self.outcomes: list[Any] = []
        self.driver.cut()

    def begin(self, method: str, key: str, **params: Any) -> None:
        request = PendingRequest(
            method, {"key": key, **params}, RequestKind.WRITE, self.outcomes.append
        )
        self.driver.connection.submit(request)

    def go_online(self, seconds: float) -> None:
        self.driver.is_cut = False
        self.driver.run(seconds)

    def sums(self) -> list[int]:
        return [int(bytes(outcome.value)) for outcome in self.outcomes]


def test_thirteen_cards_that_were_added_offline_all_arrive() -> None:
    db = Visitor()
    for number in range(13):
        db.begin("set", f"cards/{number:02}", value=Raw(b"1"))
        db.driver.run(7)
    db.go_online(15 + 18)
    assert [type(outcome) for outcome in db.outcomes] == [Body] * 13
    assert len(db.query("cards/*")) == 13
    # All writes that were queued offline have been sent, so a new write over the rate limit fails
    # at once instead of waiting.
    with pytest.raises(client.RateLimited):
        db.set_many({f"cards/x{number}": 1 for number in range(10)})


def test_a_hundred_writes_arrive_in_order_and_at_the_full_rate() -> None:
    db = Visitor()
    for _ in range(100):
        db.begin("increment", "n/1")
    db.go_online(1.5)
    assert db.sums() == list(range(1, 101))
    assert len(db.driver.sent) < 400


@pytest.mark.parametrize("seed", range(3))
def test_lost_connections_neither_repeat_nor_reorder_a_backlog(seed: int) -> None:
    db, rng = Visitor(), random.Random(seed)
    for _ in range(300):
        db.begin("increment", "n/1")
    connection, received = db.driver.connection, db.driver.connection.received

    def receive_or_cut(text: bytes) -> None:
        if rng.random() < 0.02:
            connection.lost("cut")
        else:
            received(text)

    vars(connection)["received"] = receive_or_cut
    db.go_online(60)
    assert db.sums() == list(range(1, 301))


def test_a_long_wait_fails_only_its_own_write() -> None:
    db = Visitor()
    for key in ("slow/1", "slow/2", "n/1"):
        db.begin("set", key, value=Raw(b"1"))
    db.go_online(1)
    assert [type(outcome) for outcome in db.outcomes] == [Body, client.RateLimited, Body]


def test_a_write_that_times_out_during_a_pause_is_not_applied() -> None:
    db = Visitor()
    for number in range(10):
        db.begin("set", f"cards/{number}", value=Raw(b"1"))
    db.driver.is_cut = False
    with pytest.raises(client.Timeout, match="wait for a rate limit"):
        db.set("cards/late", 1, timeout=3)
    assert db.increment("n/1") == 1
    assert db.site.value("cards/late") is None


@pytest.mark.parametrize(("new", "left"), [(2, 2), (client.REMOVE, None)])
def test_only_an_update_that_was_called_offline_waits_for_a_rate_limit(new: Any, left: Any) -> None:
    db = Visitor()
    db.go_online(15)
    db.set_many({f"notes/{number}": 1 for number in range(10)})
    with pytest.raises(client.RateLimited):
        db.update("notes/0", lambda _: new)
    db.driver.cut()
    db.driver.is_cut = False
    db.update("notes/0", lambda _: new)
    assert db.get("notes/0") == left
