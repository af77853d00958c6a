"""A query in a transaction sees the call's own writes."""

from __future__ import annotations

from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from nuntwist.app import App, Context
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase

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
    results = [db.query("a/*", shallow=True), db.query("a/1")]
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
