"""The measurements of the group ``corners`` that run in the process of the measured code.

``corners`` starts this file as a program, with a source tree as its ``PYTHONPATH``, so it can also
measure an earlier revision. Its arguments are the name of a probe and the number of rounds. It
prints a JSON object with the CPU seconds of each round, by the name of the measurement.
"""

import hashlib
import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

from benchmarks.single_node.processor import seconds_of_process
from nuntwist.app import App, Context
from nuntwist.client.testing import TemporaryNode
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase

SIZES = (100, 1_000)
QUERY_KEYS = 10
TESTS = 10
SCRYPT_COST = 14
Results = Iterator[tuple[str, float]]


def _take_first(context: Context, number: int) -> None:
    (key,) = context.query("tasks/*", order_by="rank", limit=1)
    context.set(key, {"rank": 1_000_000 + number})


def _remove_last(context: Context, number: int) -> None:
    (key,) = context.query("tasks/*", reverse=True, limit=1)
    context.remove(key)


def _sort_own_prefix(context: Context, number: int) -> None:
    context.set(f"rooms/{number}/new", {"rank": number})
    context.query(f"rooms/{number}/*", order_by="rank", limit=1)


STEPS = {"queue": _take_first, "removes": _remove_last, "prefixes": _sort_own_prefix}


def _database(app: App) -> MemoryDatabase:
    node = MemoryNode(plugins=[app])
    node.admin("create-db board tok")
    db = MemoryDatabase(node)
    db.set_many({f"tasks/{number:04}": {"rank": number} for number in range(max(SIZES))})
    return db


def transactions() -> Results:
    """Measure a function that alternates writes and sorted queries, without its commit."""
    app = App(database="board")

    @app.transaction
    def alternate(context: Context, kind: str, size: int) -> float:
        context.count("tasks/*", order_by="rank")
        began = time.process_time()
        for number in range(size):
            STEPS[kind](context, number)
        return time.process_time() - began

    for kind in STEPS:
        for size in SIZES:
            yield f"{kind}-{size}", _database(app).call("alternate", {"kind": kind, "size": size})


@contextmanager
def _temporary_node() -> Iterator[TemporaryNode]:
    with tempfile.TemporaryDirectory() as directory:
        node = TemporaryNode(Path(directory))
        try:
            yield node
        finally:
            node.stop()


def _node_seconds() -> float:
    (child,) = psutil.Process().children()
    return seconds_of_process(child.pid)


def live_queries() -> Results:
    """Measure the Python client and its node while they open live queries with different keys."""
    keys = range(max(SIZES) * QUERY_KEYS)
    with _temporary_node() as node:
        for size in SIZES:
            with node.database() as db:
                db.set_many({f"tasks/{key:05}": {"list": key // QUERY_KEYS} for key in keys})
                db.count("tasks/*", order_by="list")
                client_began, node_began = time.process_time(), _node_seconds()
                streams = [db.watch("tasks/*", order_by="list", equal=n) for n in range(size)]
                for stream in streams:
                    stream.next()
                yield f"queries-client-{size}", time.process_time() - client_began
                yield f"queries-node-{size}", _node_seconds() - node_began


def fixture() -> Results:
    """Measure what ``nuntwist_app`` does for a test with a signed-in visitor, in both processes."""

    def run_test() -> None:
        with node.database("app") as database:
            database.set_rules("")
            database.visitor("ann")

    with _temporary_node() as node:
        run_test()
        began = time.process_time() + _node_seconds()
        for _ in range(TESTS):
            run_test()
        yield "test", (time.process_time() + _node_seconds() - began) / TESTS
    began = time.process_time()
    hashlib.scrypt(b"token", salt=b"salt", n=1 << SCRYPT_COST, r=8, p=1)
    yield "scrypt", time.process_time() - began


PROBES: dict[str, Callable[[], Results]] = {
    probe.__name__: probe for probe in (transactions, live_queries, fixture)
}

if __name__ == "__main__":
    rounds: dict[str, list[float]] = {}
    for _ in range(int(sys.argv[2])):
        for name, result in PROBES[sys.argv[1]]():
            rounds.setdefault(name, []).append(result)
    print(json.dumps(rounds))
