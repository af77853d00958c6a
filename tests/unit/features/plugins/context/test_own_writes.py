"""A query in a transaction sees the call's own writes."""

import random
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from nuntwist.app import App, Context
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.work import count_calls

KEYS = st.sampled_from(["a/1", "a/2", "a/3", "a/x/1", "a/x/2", "b/1"])
VALUES = st.sampled_from(["text", "5", 5]) | st.fixed_dictionaries(
    {"rank": st.integers(0, 2), "tags": st.lists(st.sampled_from("pä"), max_size=2)}
)
RANGES: list[Any] = [
    {},
    {"from_": "a/2"},
    {"order_by": "rank", "to": 1},
    {"order_by": "."},
    {"where": {"rank": 1}},
    {"where": {"tags[]": "p"}},
    {"where": {"tags[]": "ä"}, "order_by": "rank"},
]


def observe(db: Any) -> list[object]:
    results = [db.query("a/*", shallow=True), db.query("a/1*")]
    for options in RANGES:
        results.append(db.query("a/*", **options))
        results.append(db.query("a/*", limit=2, reverse=True, **options))
    counts = [db.count("a/*", **options) for options in RANGES]
    return [counts, *((list(found.items()), found.prefixes, found.next) for found in results)]


@given(st.dictionaries(KEYS, VALUES), st.lists(st.tuples(KEYS, st.none() | VALUES), max_size=6))
@example({"a/1": {"rank": 1}, "a/2": 5}, [("a/1", None), ("a/3", {"rank": 1}), ("a/3", "5")])
def test_a_call_sees_what_a_client_sees_after_its_commit(
    stored: dict[str, object], writes: list[tuple[str, object]]
) -> None:
    app = App(database="board")
    seen = []

    @app.transaction
    def write(context: Context) -> None:
        seen.append(observe(context))
        for key, value in writes:
            if value is None:
                context.remove(key)
            else:
                context.set(key, value)
            seen.append(observe(context))

    node = MemoryNode(plugins=[app])
    node.admin("create-db board tok")
    db = MemoryDatabase(node)
    db.set_many(stored)
    db.call("write")
    assert seen[-1] == observe(db)


def call_on_tasks(count: int, function: Callable[[Context], Any]) -> Any:
    """Return the result of a transaction on a database with ``count`` tasks."""
    app = App(database="board")

    @app.transaction
    def run(context: Context) -> Any:
        context.count("tasks/*", order_by="rank")
        return function(context)

    node = MemoryNode(plugins=[app])
    node.admin("create-db board tok")
    db = MemoryDatabase(node)
    db.set_many({f"tasks/{number:03}": {"rank": number} for number in range(count)})
    return db.call("run")


@pytest.mark.parametrize("seed", range(5))
def test_a_query_skips_exactly_the_keys_that_the_call_has_moved(seed: int) -> None:
    def compare(context: Context) -> None:
        rng = random.Random(seed)
        ranks = {f"tasks/{number:03}": number for number in range(30)}
        for _ in range(60):
            key = f"tasks/{rng.randrange(35):03}"
            if rng.random() < 0.5:
                ranks.pop(key, None)
                context.remove(key)
            else:
                ranks[key] = rng.randrange(30)
                context.set(key, {"rank": ranks[key]})
            low, limit, reverse = rng.randrange(30), rng.randint(1, 9), rng.random() < 0.5
            ordered = sorted(((rank, key) for key, rank in ranks.items()), reverse=reverse)
            expected = [key for rank, key in ordered if low <= rank <= low + 9]
            options: Any = {"order_by": "rank", "from_": low, "to": low + 9, "reverse": reverse}
            assert list(context.query("tasks/*", limit=limit, **options)) == expected[:limit]

    call_on_tasks(30, compare)


def move_first(context: Context, number: int) -> None:
    (key,) = context.query("tasks/*", order_by="rank", limit=1)
    context.set(key, {"rank": 1_000 + number})


def remove_last(context: Context, number: int) -> None:
    (key,) = context.query("tasks/*", reverse=True, limit=1)
    context.remove(key)


def sort_new_prefix(context: Context, number: int) -> None:
    context.set(f"rooms/{number}/new", {"rank": number})
    assert len(context.query(f"rooms/{number}/*", order_by="rank", limit=1)) == 1


@pytest.mark.parametrize("step", [move_first, remove_last, sort_new_prefix])
def test_alternating_writes_and_queries_takes_linear_work(
    step: Callable[[Context, int], None],
) -> None:
    def work(steps: int) -> int:
        def alternate(context: Context) -> int:
            return count_calls(lambda: [step(context, number) for number in range(steps)])

        return int(call_on_tasks(300, alternate))

    assert work(300) < 12 * work(30)
