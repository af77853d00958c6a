"""The watches and listeners of the Python client, on an in-memory node."""

import json
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from nuntwist import client
from nuntwist.client import Message, state
from nuntwist.core.operations.watches import MAX_VISITOR_PATTERNS
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.work import count_calls

__all__ = ["node"]


@pytest.fixture
def db(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node)


@pytest.fixture
def other(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node)


def test_a_watch_yields_the_state_and_then_the_changes(db: MemoryDatabase) -> None:
    db.set_many({"c/2": 2, "c/3": 3, "d": 0})
    watch, one = db.watch("c/*"), db.watch("c/1")
    assert (watch.next().changed, one.next().value) == ({"c/2", "c/3"}, None)
    db.set("c/1", 0)
    db.set("c/1", 1)
    db.remove("c/3")
    db.set("c/unseen", 1)
    db.remove("c/unseen")
    cards = watch.next()
    assert (list(cards.items()), cards.changed) == ([("c/1", 1), ("c/2", 2)], {"c/1", "c/3"})
    assert one.next().value == 1
    with pytest.raises(TimeoutError):
        watch.next(timeout=1)


def test_a_watch_resumes_from_a_stored_position(db: MemoryDatabase, other: MemoryDatabase) -> None:
    db.set_many({"c/1": 1, "c/2": 2, "c/3": 3})
    position = db.watch("c/*").next().position
    db.set("c/1", 10)
    db.remove("c/2")
    cards = other.watch("c/*", since=position).next()
    assert (dict(cards), cards.changed, cards.reset) == ({"c/1": 10}, {"c/1", "c/2"}, False)
    cards = other.watch("c/*", since="one that no node knows").next()
    assert (dict(cards), cards.reset) == ({"c/1": 10, "c/3": 3}, True)


def test_many_watches_resume_in_requests_that_a_visitor_may_make(db: MemoryDatabase) -> None:
    watches = [db.watch(f"c/{number}") for number in range(2 * MAX_VISITOR_PATTERNS + 1)]
    for watch in watches:
        watch.next()
    db.driver.cut()
    db.driver.is_cut = False
    db.driver.sent.clear()
    db.get("c/0")
    requests = [json.loads(text) for text in db.driver.sent if b'"patterns"' in text]
    sizes = [len(request["params"]["patterns"]) for request in requests]
    assert sizes == [MAX_VISITOR_PATTERNS, MAX_VISITOR_PATTERNS, 1]


def test_too_many_unread_removals_end_a_resumed_watch(
    db: MemoryDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "MAX_REMOVED", 5)
    whole = db.watch("c/*")
    partial = db.watch("c/*", since=whole.next().position)
    for number in range(10):
        db.set(f"c/{number}", 1)
        db.remove(f"c/{number}")
    with pytest.raises(client.TooLarge):
        partial.next()
    db.set("c/last", 1)
    assert whole.next().changed == {"c/last"}


@pytest.mark.parametrize("seed", range(5))
def test_each_watch_matches_its_query_across_disconnections(
    db: MemoryDatabase, other: MemoryDatabase, seed: int
) -> None:
    rng = random.Random(seed)
    top = {"order_by": ".", "reverse": True, "limit": 3}
    wanted = [
        ("*", {}),
        ("a/*", {}),
        ("a/1*", {}),
        ("*", top),
        ("*", top),
        ("*", {"shallow": True}),
    ]
    watches = [db.watch(pattern, **query) for pattern, query in wanted]
    pictures = [one.next() for one in watches]
    counter = db.watch("a/*", count=True)
    counted = counter.next()
    for _ in range(30):
        if rng.random() < 0.3:
            db.driver.cut()
            db.driver.is_cut = False
        for _ in range(3):
            key = rng.choice(["a/", "b/", ""]) + str(rng.randrange(4))
            other.set(key, rng.randrange(9)) if rng.random() < 0.7 else other.remove(key)
        place = rng.randrange(len(wanted))
        watches[place].close()
        watches[place] = db.watch(wanted[place][0], **wanted[place][1])
        pictures[place] = watches[place].next()
        for watch in (*watches, counter):
            with suppress(TimeoutError):
                watch.next(timeout=0)
        for picture, (pattern, query) in zip(pictures, wanted, strict=True):
            response = other.query(pattern, **query)
            assert (list(picture.items()), picture.prefixes) == (
                list(response.items()),
                response.prefixes,
            )
        assert counted.count == other.count("a/*")


def test_a_value_of_the_wrong_type_is_left_out_and_logged_once(
    db: MemoryDatabase, caplog: pytest.LogCaptureFixture
) -> None:
    db.set_many({"n/1": 1, "n/2": "two", "n/3": None})
    watch = db.watch("n/*", type=int)
    numbers = watch.next()
    assert (dict(numbers), sorted(numbers.invalid)) == ({"n/1": 1}, ["n/2", "n/3"])
    db.set_many({"n/1": "one", "n/2": 2})
    assert (dict(watch.next()), sorted(numbers.invalid)) == ({"n/2": 2}, ["n/1", "n/3"])
    assert len(caplog.records) == 1


def test_a_watch_that_loses_access_raises_and_other_watches_continue(node: MemoryNode) -> None:
    admin = node.admin("use-db board tok", "create-user ann t", "set-permissions ann rwl a/*,b/*")
    db = MemoryDatabase(node, user="ann", token="t")
    remaining, lost = db.watch("a/*"), db.watch("b/*")
    assert (remaining.next(), lost.next()) == ({}, {})
    admin.ask("set-permissions ann rwl a/*")
    with pytest.raises(client.Forbidden):
        next(lost)
    db.set("a/1", 1)
    assert remaining.next() == {"a/1": 1}


def test_a_watch_ends_with_its_loop_its_stream_or_its_database(db: MemoryDatabase) -> None:
    for _ in db.watch("a/*"):
        break
    db.driver.run()
    assert b'"unwatch"' in db.driver.sent[-1]
    with db.watch("a/*") as closed:
        pass
    assert list(closed) == []
    watch = db.watch("a/*")
    db.close()
    assert (list(watch), list(db.watch("a/*"))) == ([], [])


def test_a_listener_receives_messages_of_others_but_no_stored_keys(
    db: MemoryDatabase, other: MemoryDatabase
) -> None:
    db.set("m/stored", "x" * 1_000)
    received: list[bytes] = []
    receive = db.driver.connection.received
    db.driver.connection.received = lambda text: (received.append(text), receive(text))
    messages = db.listen("m/*", type=int)
    db.publish("m/1", 0)
    other.publish("m/1", "wrong")
    other.publish("m/2", 2)
    assert messages.next() == Message("m/2", 2, other.id)
    assert not any(b"m/stored" in one for one in received)


def test_a_slow_listener_loses_the_oldest_messages(
    db: MemoryDatabase, other: MemoryDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "MAX_MESSAGES", 2)
    messages = db.listen("m")
    for number in range(5):
        other.publish("m", number)
    assert (messages.next().value, messages.next().value, messages.dropped) == (3, 4, 3)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("when", ["at the start", "later", "while offline"])
def test_a_live_query_that_overflows_ends_unless_it_has_a_limit(
    db: MemoryDatabase, other: MemoryDatabase, reverse: bool, when: str
) -> None:
    other.set_many({f"m/{number}": number for number in range(1_000)})
    if when == "at the start":
        other.set("m/late", 500.5)
    watches = [db.watch("m/*", order_by=".", reverse=reverse) for _ in range(2)]
    limited = db.watch("m/*", order_by=".", reverse=reverse, limit=1_000)
    if when != "at the start":
        assert [len(watch.next()) for watch in (*watches, limited)] == [1_000] * 3
        if when == "while offline":
            db.driver.cut()
        other.set("m/late", 500.5)
        db.driver.is_cut = False
    for watch in watches:
        with pytest.raises(client.TooLarge, match=r"m/\* has over 1,000 keys: pass `limit`"):
            watch.next()
    result = limited.next()
    assert (len(result), result["m/late"], result.truncated) == (1_000, 500.5, False)
    assert any(b'"unwatch"' in message for message in db.driver.sent)


@pytest.mark.parametrize(
    "options_of",
    [
        lambda number: {"order_by": "rank", "equal": number},
        lambda number: {"order_by": "rank", "to": 1_000 + number, "limit": 3},
        lambda number: {"limit": 3},
    ],
    ids=["other keys", "the same keys", "the same query"],
)
def test_opening_live_queries_takes_linear_work(
    db: MemoryDatabase, options_of: Callable[[int], dict[str, Any]]
) -> None:
    db.set_many({f"c/{number:03}": {"rank": number} for number in range(400)})
    db.query("c/*", order_by="rank", limit=1)

    def open_and_close(count: int) -> None:
        watches = [db.watch("c/*", **options_of(number)) for number in range(count)]
        assert all(watch.next() for watch in watches)
        for watch in watches:
            watch.close()
        db.driver.run()

    few = count_calls(lambda: open_and_close(40), client.__name__)
    assert count_calls(lambda: open_and_close(400), client.__name__) < 11 * few


@pytest.mark.parametrize("seed", range(5))
def test_overlapping_watches_each_hold_the_current_result(
    db: MemoryDatabase, other: MemoryDatabase, seed: int
) -> None:
    rng = random.Random(seed)
    kinds: list[dict[str, Any]] = [
        {},
        {"limit": 2},
        {"order_by": ".", "limit": 3},
        {"from_": "c/2"},
    ]
    watches: list[tuple[Any, Any, dict[str, Any]]] = []
    for _ in range(150):
        if rng.random() < 0.1:
            db.driver.cut()
        for _ in range(rng.randrange(3)):
            key = f"c/{rng.randrange(5)}"
            if rng.random() < 0.3:
                other.remove(key)
            else:
                other.set(key, rng.randrange(9))
        db.driver.is_cut = False
        if len(watches) > 6:
            watches.pop(rng.randrange(len(watches)))[0].close()
        options = rng.choice(kinds)
        watch = db.watch("c/*", **options)
        watches.append((watch, watch.next(), options))
        for watch, view, options in watches:
            with suppress(TimeoutError):
                watch.next(timeout=0.01)
            assert list(view.items()) == list(other.query("c/*", **options).items())
