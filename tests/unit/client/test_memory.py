"""The memory of a watch depends on its current keys, not on the number of past changes."""

import gc
import tracemalloc

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase

__all__ = ["node"]

LIVING = 50


@pytest.mark.parametrize("is_reading", [True, False], ids=["reading", "stalled"])
def test_keys_that_come_and_go_leave_nothing_behind(node: MemoryNode, is_reading: bool) -> None:
    db, writer = MemoryDatabase(node), node.tcp()
    writer.ask("use-db board tok")
    watch = db.watch("w/*")
    watch.next()

    def held_after(rounds: range) -> int:
        for at in rounds:
            keys = range(at * LIVING, (at + 1) * LIVING)
            writer.ask("\n".join(f"set w/{n} {n}\nremove w/{n - LIVING}" for n in keys))
            # This round trip makes the client process all earlier changes. It has no timeout,
            # because the test's clock would retain each cancelled timer.
            db.get("none", timeout=None)
            if is_reading:
                assert len(watch.next()) == LIVING
        gc.collect()
        of_client = tracemalloc.Filter(True, "*/nuntwist/client/*")
        return sum(
            trace.size for trace in tracemalloc.take_snapshot().filter_traces([of_client]).traces
        )

    tracemalloc.start()
    try:
        early, late = held_after(range(1, 10)), held_after(range(10, 50))
    finally:
        tracemalloc.stop()
    # A leak for each of the 2,000 additional keys would use at least 100 KB.
    assert 0 < late < early + 20_000
    db.set("w/last", 1)
    assert set(watch.next()) == {"w/last", *(f"w/{n}" for n in range(49 * LIVING, 50 * LIVING))}
