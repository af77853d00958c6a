"""Indexes are built in slices while writes go on, are shared, have limits, and are dropped."""

import json
import random
from itertools import pairwise
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import REMOVE, SET, LogEntry
from nuntwist.core.watches import index_cache
from nuntwist.model import key_index
from nuntwist.model.database import TOKEN_KEY, USER_PREFIX, StoredDatabase
from nuntwist.model.queries import field_index
from nuntwist.model.queries.field_index import FieldIndex, sort_key
from nuntwist.model.ranges import EVERYTHING
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.cases import seeds
from tests.support.memory_nodes.json_node import kind

LARGE = 1_000


def filled(**limits: Any) -> tuple[MemoryNode, StoredDatabase]:
    node = MemoryNode(limits=Limits(**limits))
    sets = "\n".join(f'set q/{n} {{"votes":{n}}}' for n in range(LARGE))
    node.admin("create-db board tok", "use-db board tok", sets)
    return node, node.core.catalogue.by_name[b"board"]


def top(page: PageConnection, member: str = "votes", pattern: str = "q/*") -> Any:
    response = page.call("get", pattern=pattern, order_by=member, reverse=True, limit=1)
    return response["entries"][0]["key"] if "entries" in response else kind(response)


def elsewhere(node: MemoryNode, number: int = 1) -> PageConnection:
    """Connect a client from another address."""
    page = node.page("board")
    page.protocol.session.identity.peer = f"192.0.2.{number}:4000"
    return page


def indexes(database: StoredDatabase) -> int:
    return sum(map(len, database.key_index.followers.values()))


@pytest.mark.parametrize("seed", seeds(5))
def test_indexes_are_right_after_writes_during_their_build(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_index, "BATCH", 3)
    for name, value in {"BATCH": 3, "_STEP_KEYS": 50, "_RUN": 128, "_SAMPLE": 8}.items():
        monkeypatch.setattr(field_index, name, value)
    rng, database = random.Random(seed), StoredDatabase(1, b"d", b"none")
    data = {b"%d" % number: number % 7 for number in range(0, 3_000, 2)}
    database.load([LogEntry(b"%d" % value, 0, 1, 1, SET, 1, key) for key, value in data.items()])

    def write() -> None:
        for _ in range(4):
            key = b"%d" % rng.randrange(3_000)
            if rng.random() < 0.4:
                data.pop(key, None)
                database.store(LogEntry(None, -1, 2, 2, REMOVE, 1, key))
            else:
                data[key] = rng.randrange(7)
                database.store(LogEntry(b"%d" % data[key], 0, 2, 2, SET, 1, key))

    for _ in database.key_index.build():
        write()
    assert database.key_index.scan(EVERYTHING, 9_000) == sorted(data)
    by_value = FieldIndex(database, b"", EVERYTHING, None, ((),))
    for _ in by_value.build():
        for _ in range(50):
            write()
    write()
    items = sorted(sort_key(value) + key for key, value in data.items())
    assert by_value.scan(EVERYTHING, 9_000) == items
    assert by_value.count(((items[7], items[-7]),)) == len(items) - 14
    empty = field_index.empty_size(by_value._ranges, by_value._paths)
    assert by_value.size == empty + sum(field_index.EACH + len(item) for item in items)
    by_value._items._check()  # type: ignore[attr-defined]


@pytest.mark.parametrize("order", ["random", "ascending", "descending", "periodic"])
def test_many_runs_are_merged_in_steps_of_similar_size(
    order: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_length = 128
    for name, value in {"_STEP_KEYS": 64, "_RUN": run_length, "_SAMPLE": 8}.items():
        monkeypatch.setattr(field_index, name, value)
    numbers = list(range(100 * run_length))
    values = {
        "random": random.Random(1).sample(numbers, len(numbers)),
        "ascending": numbers,
        "descending": numbers[::-1],
        "periodic": [number % run_length for number in numbers],
    }[order]
    database = StoredDatabase(1, b"d", b"none")
    database.load(
        [LogEntry(b"%d" % values[key], 0, 1, 1, SET, 1, b"%05d" % key) for key in numbers]
    )
    list(database.key_index.build())
    index = FieldIndex(database, b"", EVERYTHING, None, ((),))
    sizes = [index.count(EVERYTHING) for _ in index.build()]
    assert sizes[-1] == len(numbers)
    assert max(after - before for before, after in pairwise(sizes)) <= 2 * run_length


def test_a_built_index_equals_one_maintained_by_writes() -> None:
    database, paths = StoredDatabase(1, b"d", b"none"), (("a", "b"), ("c",))
    built, written = (FieldIndex(database, b"", EVERYTHING, None, paths) for _ in range(2))
    list(written.build())
    for number in range(300):
        value = {"a": {"b": number % 7}, "c": "x" * (number % 50) ** 2} if number % 9 else [number]
        key = b"%d" % number if number else TOKEN_KEY
        database.store(LogEntry(json.dumps(value).encode(), 0, 1, 1, SET, 1, key))
    database.store(LogEntry(b'{"c":1}', 0, 1, 1, SET, 1, USER_PREFIX + b"ann"))
    list(built.build())
    assert built.scan(EVERYTHING, 999) == written.scan(EVERYTHING, 999)
    assert (built.size, built._of_long) == (written.size, written._of_long)


def test_callers_share_a_build_and_a_load_restarts_it() -> None:
    database, keys = StoredDatabase(1, b"d", b"none"), [b"%d" % number for number in range(4_000)]
    database.load([LogEntry(b"1", 0, 1, 1, SET, 1, key) for key in keys[:2_000]])
    first, second = database.key_index.build(), database.key_index.build()
    for _ in range(20):
        next(first)
        next(second)
    assert not database.key_index.is_complete
    database.load([LogEntry(b"1", 0, 1, 1, SET, 1, key) for key in keys[2_000:]])
    for _ in zip(first, second, strict=False):
        pass
    assert database.key_index.scan(EVERYTHING, 9_000) == sorted(keys)


def test_only_growth_freezes_the_heap(monkeypatch: pytest.MonkeyPatch) -> None:
    database, freezes = StoredDatabase(1, b"d", b"none"), list[None]()
    monkeypatch.setattr(key_index, "_FREEZE_AFTER", 100)
    monkeypatch.setattr(key_index, "freeze_heap", lambda: freezes.append(None))
    for number in range(5_000):
        database.store(LogEntry(b"1", 0, 1, 1, SET, 1, b"%d" % number))
        database.store(LogEntry(None, -1, 1, 1, REMOVE, 1, b"%d" % (number - 600)))
    assert len(freezes) == 1


def test_requests_wait_while_the_keys_are_sorted_after_a_start() -> None:
    node, database = filled(keys_at_once=10)
    page, classic = node.page("board"), node.admin("use-db board tok")
    database.key_index.discard()
    assert kind(page.call("remove", pattern="q/99*")) == "unavailable"
    database.key_index.discard()
    assert page.call("get", pattern="q/*", count=True)["count"] == LARGE
    database.key_index.discard()
    assert classic.ask("keys q/99*").count(",") == 11
    database.key_index.discard()
    page.call("watch", patterns=["q/99*"])
    assert len(page.changes()) == 11


def test_an_index_is_shared_and_dropped_some_minutes_after_its_last_use() -> None:
    node, database = filled()
    first, second = node.page("board"), node.page("board")
    assert (top(first), top(second), indexes(database)) == ("q/999", "q/999", 1)
    query = {"pattern": "q/*", "order_by": "votes", "limit": 2}
    first.call("watch", query=query)

    def wait(minutes: int) -> None:
        for _ in range(minutes * 6):
            node.clock.advance(10)
            first.call("get", key="a")

    wait(10)
    first.call("unwatch", query=query)
    wait(4)
    assert indexes(database) == 1
    wait(3)
    assert indexes(database) == 0


def test_index_builds_are_rate_limited_per_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_cache, "WORK", 3 * LARGE)
    node, database = filled()
    page = node.page("board")
    assert [top(page, f"m{number}") for number in range(4)] == ["q/999"] * 3 + ["rate_limited"]
    assert (indexes(database), node.core.counters.orders_refused) == (3, 1)
    assert top(node.page("board"), "other", "q/99*") == "rate_limited", "it has the same address"
    assert top(page, "m0") == top(elsewhere(node), "other") == "q/999"
    node.clock.advance(index_cache.IDLE_SECONDS)
    assert top(node.page("board"), "new") == "q/999"


def test_long_values_count_as_work_and_are_not_parsed_for_their_removal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(index_cache, "WORK", 3 * LARGE)
    node, _ = filled()
    page = node.page("board")
    page.call("set", key="long/1", value={"text": "x" * 400_000})
    assert [top(page, member, "long/*") for member in "ab"] == ["long/1", "rate_limited"]
    monkeypatch.delattr(field_index, "parsed_once")
    assert page.call("remove", pattern="long/*")["removed"] == 1
    assert page.call("get", pattern="long/*", order_by="a")["entries"] == []


@pytest.mark.parametrize("pattern", ["q/*", "long/*"], ids=["many keys", "long values"])
def test_large_builds_have_a_budget_of_their_own(
    pattern: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(index_cache, "WORK", 2 * LARGE)
    monkeypatch.setattr(index_cache, "SMALL_WORK", LARGE)
    node, database = filled()
    page = node.page("board")
    for number in range(2):
        page.call("set", key=f"long/{number}", value={"text": "x" * 90_000})
    page.call("set", key="huge/1", value={"text": "x" * 400_000})
    assert top(page, "a", "huge/*") == "huge/1"
    assert (top(page, "a", pattern), indexes(database)) == ("rate_limited", 1)
    assert top(page, "votes", "q/99*") == "q/999"


def test_a_shared_build_outlives_the_budget_of_its_first_caller(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(index_cache, "WORK", 3 * LARGE)
    monkeypatch.setattr(index_cache, "SMALL_WORK", 2_500)
    node, _ = filled()
    pages = [node.page("board"), elsewhere(node)]
    for number in range(5):
        pages[0].call("set", key=f"long/{number}", value={"text": "x" * 70_000})
    assert top(pages[0], "a", "long/*") == "long/4"
    request = {"id": 7, "method": "get", "params": {"pattern": "long/*", "order_by": "b"}}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "settle", lambda: None)
        for page in pages:
            page.send(json.dumps(request))
    node.settle()
    assert ["result" in page.messages()[0] for page in pages] == [False, True]


def test_a_small_index_is_built_while_a_large_one_waits() -> None:
    node, _ = filled()
    node.admin("use-db board tok", *(f"set q/x{n} 1" for n in range(4 * LARGE)))
    pages = [node.page("board"), node.page("board")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "settle", lambda: None)
        for page, pattern in zip(pages, ("q/*", "q/99*"), strict=True):
            params = {"pattern": pattern, "order_by": "votes"}
            page.send(json.dumps({"id": 7, "method": "get", "params": params}))
    built = [one.index.is_complete for one in node.core.indexes._cached.values()]
    assert built == [False, True]


def watch(page: PageConnection, pattern: str, member: str = "votes") -> str:
    response = page.call("watch", query={"pattern": pattern, "order_by": member})
    return "window" if "window" in response else kind(response)


def test_unused_indexes_make_room_and_an_address_gets_only_its_share() -> None:
    node, database = filled(indexes=8)
    page = node.page("board")
    assert [top(page, "votes", f"q/{n}*") for n in (7, 8, 9)] == ["q/799", "q/899", "q/999"]
    assert indexes(database) == 2
    assert [watch(page, f"q/{n}*") for n in (1, 2, 3)] == ["window", "window", "too_large"]
    responses = [watch(elsewhere(node, n), f"q/{n}*") for n in range(10, 17)]
    assert responses == ["window"] * 6 + ["too_large"]


@pytest.mark.parametrize("step", [1, -1], ids=["longer and longer", "shorter and shorter"])
def test_a_key_is_in_a_limited_number_of_indexes(step: int) -> None:
    node, database = filled()
    key, share = "k" * 100, index_cache.OF_KEY // index_cache.ADDRESS_DIVISOR
    page, patterns = node.page("board"), [key[:end] + "*" for end in range(1, 100)][::step]
    page.call("set", key=key, value=1)
    assert {top(page, "votes", pattern) for pattern in patterns} == {key}
    assert indexes(database) == share
    responses = [
        [watch(page, patterns.pop()) for _ in range(share + 1)].count("window")
        for page in [page, *(elsewhere(node, number) for number in range(4))]
    ]
    assert responses == [share] * 4 + [0]
    assert watch(page, "q/1*") == "window"


@pytest.mark.parametrize("room", [10_000, 60_000], ids=["known at once", "found in the build"])
def test_an_index_that_does_not_fit_is_refused_and_keeps_nothing(room: int) -> None:
    node, database = filled(index_total=room)
    page = node.page("board")
    assert (top(page), indexes(database)) == ("too_large", 0)
    assert top(page, "votes", "q/9*") == "q/999"


def test_a_database_may_be_dropped_while_its_index_is_built() -> None:
    node, _ = filled()
    page, admin = node.page("board"), node.admin()
    request = {"id": 7, "method": "watch", "params": {"query": {"pattern": "*", "order_by": "a"}}}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "settle", lambda: None)
        page.send(json.dumps(request))
        admin.send("drop-db board")
    node.settle()
    (response,) = page.messages()
    assert "error" in response
    assert node.core.pipeline.subscriptions.total == 0


def test_indexes_that_outgrow_their_memory_are_dropped_and_no_refusal_is_counted() -> None:
    node, database = filled(index_total=5_000)
    page = node.page("board")
    assert (watch(page, "new/*"), top(page, "votes", "q/99*")) == ("window", "q/999")
    node.admin("use-db board tok", *(f"set new/{number} 1" for number in range(100)))
    node.clock.advance(index_cache.SWEEP_SECONDS)
    assert (indexes(database), node.core.counters.orders_refused) == (1, 0)
