"""The memory that watches and indexes really take, compared with what their limits count."""

import gc
import json
import tracemalloc
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.model.queries.window import SPARE_ITEMS
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.busy_node import call
from tests.support.memory_nodes.rules import Site

RULES = """
[keys."rooms/{room}/{id}"]
list = "anyone"
[keys."guarded/{room}/{id}"]
list = "not exists bans/{room}/{me}"
"""
LONG = "é" * 1_900
ROOM = "rooms/a/*"
# Each watch gets its own number in place of "#".
OF_VISITORS = {
    "key": {"patterns": ["rooms/a/#"]},
    "guarded pattern": {"patterns": ["guarded/#/*"]},
    "empty index": {"query": {"pattern": "rooms/#/*"}},
    "cursor": {"query": {"pattern": ROOM, "after": f"rooms/a/z#{LONG}"}},
    "bounds": {"query": {"pattern": ROOM, "from": f"#{LONG}", "to": f"z{LONG}"}},
}
OF_BACK_ENDS = {
    "pattern": {"query": {"pattern": f"#{LONG}/*"}},
    "levels": {"query": {"pattern": "levels/*", "shallow": True, "from": "#"}},
    "paths": {"query": {"pattern": "#/*", "order_by": "#" + ".ab" * 80}},
}
WATCHES: dict[str, Any] = {**OF_VISITORS, **OF_BACK_ENDS}


@pytest.mark.parametrize("name", WATCHES)
def test_a_watch_takes_little_more_memory_than_is_counted(name: str) -> None:
    site = Site(RULES)
    site.set({f"rooms/a/{number:0240}": 1 for number in range(60)})
    site.set({f"levels/{number}{LONG}/a": 1 for number in range(5)})
    page = site.visitor("ann") if name in OF_VISITORS else site.back_end
    node = site.node.node

    def watch(number: int) -> None:
        params = json.loads(json.dumps(WATCHES[name]).replace("#", str(number)))
        assert "position" in call(page, "watch", **params)
        page.notifications.clear()

    def counted() -> int:
        return node.core.pipeline.subscriptions.total - node.core.indexes.room

    watch(0)
    before = counted()
    tracemalloc.start()
    try:
        for number in range(1, 41):
            watch(number)
        gc.collect()
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    # A table of the whole process may happen to grow, and the tools of a test run allocate too.
    own = snapshot.filter_traces([tracemalloc.Filter(True, "*/nuntwist/*")])
    measured = sum(trace.size for trace in own.traces if trace.size < 32_000)
    assert measured < 1.4 * (counted() - before)


def test_a_live_query_is_not_counted_again_after_each_burst_of_writes() -> None:
    site = Site(RULES)
    page = site.node.page("d", "t")
    call(page, "watch", query={"pattern": ROOM, "shallow": True})
    totals = []
    for value in range(2):
        writes = [
            {"key": f"rooms/a/b/{number}", "value": value} for number in range(2 * SPARE_ITEMS)
        ]
        assert "version" in site.back_end.call("transaction", operations=writes)
        totals.append(site.node.core.pipeline.subscriptions.total)
    assert totals[0] == totals[1]


def test_empty_indexes_are_evicted_at_the_limit_of_memory() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(index_total=20_000)))
    page = site.visitor("ann")
    for room in range(30):
        assert "entries" in page.call("get", pattern=f"rooms/{room}/*")
    assert 5 < len(site.node.core.indexes._cached) < 10


def test_evicting_an_index_that_has_grown_frees_only_what_was_counted() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(indexes=4)))
    page = site.visitor("ann")
    page.call("get", pattern="rooms/a/*")
    room = site.node.core.indexes.room
    site.set({f"rooms/a/{number}": {} for number in range(50)})
    page.call("get", pattern="rooms/b/*")
    assert site.node.core.indexes.room == room
