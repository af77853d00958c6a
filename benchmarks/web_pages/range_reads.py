"""The CPU time of a small range read in a query function, beside SQLite in the same process."""

import json
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from nuntwist.app import App, QueryContext
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase

PARENTS = [f"reactions/{number:05}" for number in range(2_000)]
READS = 400
VALUES = {f"{parent}/{user}": {"emoji": "+1"} for parent in PARENTS for user in ("ann", "bob")}
IN_RANGE = "FROM entries WHERE key >= ? AND key < ?"


def _microseconds(read: Callable[[str], object]) -> float:
    began = time.process_time()
    for parent in PARENTS[:READS]:
        read(parent)
    return (time.process_time() - began) / READS * 1e6


def run(bench: Bench) -> Iterator[Row]:
    """Measure ``query`` and ``count`` for ranges of two keys."""
    app = App(database="board")

    @app.query
    def measure(context: QueryContext, call: str) -> float:
        read = getattr(context, call)
        return _microseconds(lambda parent: read(f"{parent}/*"))

    def select(parent: str) -> object:
        rows = sqlite.execute(f"SELECT key, value {IN_RANGE}", (f"{parent}/", f"{parent}0"))
        return {key: json.loads(value) for key, value in rows}

    def count(parent: str) -> object:
        rows = sqlite.execute(f"SELECT count(*) {IN_RANGE}", (f"{parent}/", f"{parent}0"))
        return rows.fetchone()

    node = MemoryNode(plugins=[app])
    node.admin("create-db board tok")
    db = MemoryDatabase(node)
    db.set_many(VALUES)
    with closing(sqlite3.connect(":memory:")) as sqlite:
        sqlite.execute("CREATE TABLE entries (key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID")
        rows = [(key, json.dumps(value)) for key, value in VALUES.items()]
        sqlite.executemany("INSERT INTO entries VALUES (?, ?)", rows)
        for call, baseline in (("query", select), ("count", count)):
            ours: list[float] = []
            theirs = []
            for _ in range(5 * bench.settings.rounds):
                ours.append(db.read_call("measure", {"call": call}))
                theirs.append(_microseconds(baseline))
            title = f"A {call} of two keys in a query function, beside SQLite"
            yield Row(f"ranges-{call}", title, "µs", Side(ours), Side(theirs))
