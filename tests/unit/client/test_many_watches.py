"""Watches of single keys that start or stop together share requests."""

import json
from collections.abc import Iterable
from typing import Any

import pytest

from nuntwist import client
from nuntwist.base.limits import Limits
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.state import MAX_SINGLE_REQUESTS, Watch
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site, token_of

__all__ = ["node"]

RULES = """
[keys."k/{id}"]
read = "anyone"
"""


@pytest.fixture
def db(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node)


def keys(count: int) -> list[str]:
    return [f"k/{number}" for number in range(count)]


def subscribe(db: MemoryDatabase, patterns: Iterable[str]) -> list[Watch]:
    """Begin watches in one loop iteration. Nothing is delivered until the driver runs."""
    watches = [Watch(pattern) for pattern in patterns]
    for watch in watches:
        db.driver.connection.subscribe(watch)
    return watches


def unsubscribe(db: MemoryDatabase, watches: Iterable[Watch]) -> None:
    for watch in watches:
        db.driver.connection.unsubscribe(watch)


def settle(db: MemoryDatabase) -> list[dict[str, Any]]:
    """Deliver all messages, and return the requests since the previous call."""
    db.driver.run(1.0)
    requests = [json.loads(text) for text in db.driver.sent]
    db.driver.sent.clear()
    return requests


def delivered(db: MemoryDatabase, written: list[str]) -> list[str]:
    """Write keys, and return those whose changes the node sends to a session."""
    connection = db.driver.connection
    received = connection.received
    changes = []

    def record(text: bytes) -> None:
        changes.extend(json.loads(text).get("params", {}).get("changes", []))
        received(text)

    connection.received = record
    MemoryDatabase(db.driver.node).set_many(dict.fromkeys(written, "new"))
    settle(db)
    return sorted(change["key"] for change in changes)


def test_a_thousand_watches_start_and_stop_with_few_requests(db: MemoryDatabase) -> None:
    db.set_many({key: key for key in keys(1_000)})
    settle(db)
    streams = [db.watch(key) for key in keys(1_000)]
    assert len(settle(db)) <= 30
    assert [dict(stream.next()) for stream in streams] == [{key: key} for key in keys(1_000)]
    for stream in streams:
        stream.close()
    assert len(settle(db)) <= 30
    assert delivered(db, keys(1_000)) == []


def test_a_few_watches_and_all_patterns_are_requested_at_once(db: MemoryDatabase) -> None:
    for _ in range(2):
        settle(db)
        watches = subscribe(db, [*keys(MAX_SINGLE_REQUESTS), "a/*", "b/*"])
        assert len(db.driver.sent) == len(watches)
        settle(db)
        unsubscribe(db, watches)
        assert len(db.driver.sent) == len(watches)


def test_a_later_call_does_not_overtake_deferred_requests(db: MemoryDatabase) -> None:
    settle(db)
    subscribe(db, keys(20))
    get = PendingRequest("get", {"key": "a"}, RequestKind.READ, lambda _: None)
    db.driver.connection.submit(get)
    subscribe(db, ["b", "c", "d/*"])
    last = [request["params"].get("patterns") for request in settle(db)[MAX_SINGLE_REQUESTS:]]
    assert last == [keys(20)[MAX_SINGLE_REQUESTS:], None, ["b", "c"], ["d/*"]]


@pytest.mark.parametrize(
    ("bad", "error"), [("secret", client.Forbidden), ("k/*/a", client.Invalid)]
)
def test_a_refused_key_does_not_refuse_the_others(bad: str, error: type[Exception]) -> None:
    db = MemoryDatabase(Site(RULES).node, "d", token=token_of("ann"))
    *others, refused, last = subscribe(db, [*keys(50), bad, "k/last"])
    settle(db)
    assert isinstance(refused.error, error)
    assert all(watch.is_live for watch in (*others, last))


def test_a_visitor_gets_as_many_watches_as_its_limit_allows() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(visitor_watches=40)))
    db = MemoryDatabase(site.node, "d", token=token_of("ann"))
    watches = subscribe(db, keys(50))
    settle(db)
    assert [watch.is_live for watch in watches] == [True] * 40 + [False] * 10
    assert all(isinstance(watch.error, client.TooLarge) for watch in watches[40:])
    unsubscribe(db, watches)
    replacements = subscribe(db, keys(90)[50:])
    settle(db)
    assert all(watch.is_live for watch in replacements)


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_a_watch_can_stop_before_its_response(db: MemoryDatabase, is_in_flight: bool) -> None:
    settle(db)
    *stopped, kept = subscribe(db, [*keys(1_000), "kept"])
    if is_in_flight:
        db.driver.connection.state.send_deferred()
    unsubscribe(db, stopped)
    assert len(settle(db)) <= 40
    assert kept.is_live
    assert delivered(db, [*keys(1_000), "kept"]) == ["kept"]


def test_an_invalid_key_in_an_unwatch_neither_keeps_nor_ends_others(db: MemoryDatabase) -> None:
    watches = subscribe(db, keys(20))
    settle(db)
    subscribe(db, [f"busy/{number}" for number in range(MAX_SINGLE_REQUESTS)])
    unsubscribe(db, [*watches, *subscribe(db, ["k/*/a"])])
    subscribe(db, ["k/15"])
    settle(db)
    assert delivered(db, keys(20)) == ["k/15"]


def test_keys_can_be_watched_again_while_their_unwatch_is_deferred(db: MemoryDatabase) -> None:
    watches = subscribe(db, keys(500))
    settle(db)
    for watch in watches:
        unsubscribe(db, [watch])
        subscribe(db, [watch.pattern])
    assert len(settle(db)) <= 30
    assert delivered(db, keys(500)) == sorted(keys(500))


def test_deferred_requests_and_an_ephemeral_key_survive_a_reconnect(db: MemoryDatabase) -> None:
    db.set("k/99", "here", ephemeral=True)
    stopped = subscribe(db, ["stopped"])
    settle(db)
    watches = subscribe(db, keys(100))
    unsubscribe(db, stopped)
    db.driver.cut()
    settle(db)
    db.driver.is_cut = False
    db.driver.run(5.0)
    assert len(settle(db)) <= 30
    assert db.status == "online"
    assert all(watch.is_live for watch in watches)
    update = watches[-1].take("")
    assert update is not None
    assert bytes(update.changes["k/99"]) == b'"here"'
    assert delivered(db, [*keys(100), "stopped"]) == sorted(keys(100))
