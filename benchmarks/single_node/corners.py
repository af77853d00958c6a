"""The CPU time of uncommon work that can easily become slow: large values, many live queries, the
pytest fixture, and a transaction that alternates writes and queries.

Where the time should be linear, a row compares two sizes of the same work. The test with the
fixture ``nuntwist_app`` has a signed-in visitor.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from msgspec import Raw, json

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import DATABASE, TOKEN, Node
from benchmarks.single_node import corner_probes
from benchmarks.single_node.processor import seconds_of_process, take_turns
from nuntwist.client import connect
from tests.support.processes.launcher import clean_environment

REQUESTS = 5
LARGE_VALUE = {
    "items": [
        {"id": number, "name": f"user {number}", "done": True, "tags": ["a", "b"]}
        for number in range(16_500)
    ]
}
GROWING = {
    "live_queries": {
        "queries-client": "the Python client opens {size:,} live queries",
        "queries-node": "the node opens {size:,} live queries of one client",
    },
    "transactions": {
        "queue": "{size:,} times in a function: rewrite the first key by a field",
        "removes": "{size:,} times in a function: remove the last key",
        "prefixes": "{size:,} times in a function: write under a new prefix, and sort it",
    },
}
"""The titles of the measurements that are made at two sizes, by their probe and their name."""


def _milliseconds(seconds: Callable[[], float], request: Callable[[], object]) -> float:
    began = seconds()
    for _ in range(REQUESTS):
        request()
    return (seconds() - began) / REQUESTS * 1000


def _large_value(bench: Bench, node: Node) -> Iterator[Row]:
    with connect(node.http_url, DATABASE.decode(), token=TOKEN.decode()) as db:
        requests: dict[str, Callable[[], object]] = {
            "set": partial(db.set, "large", LARGE_VALUE),
            "get": partial(db.get, "large"),
            "merge": lambda: db.merge("large", {"time": time.time()}),
        }
        of_node = partial(seconds_of_process, node.pid)
        check = partial(json.decode, json.encode(LARGE_VALUE), type=Raw)
        turns = [partial(_milliseconds, of_node, request) for request in requests.values()]
        turns.append(partial(_milliseconds, time.process_time, check))
        *costs, checking = take_turns(turns, bench.settings.rounds)
    for name, cost in zip(requests, costs, strict=True):
        title = f"{name} with 1 MB of JSON, beside checking its syntax"
        yield Row(f"corners-{name}", title, "ms", cost, checking)


def _probe(bench: Bench, name: str) -> dict[str, Side]:
    """Run one of ``corner_probes`` on the measured source tree, and return its milliseconds."""
    output = subprocess.check_output(
        [sys.executable, "-P", corner_probes.__file__, name, str(bench.settings.rounds)],
        env=clean_environment(PYTHONPATH=str(bench.tree)),
    )
    results = json.decode(output, type=dict[str, list[float]])
    return {name: Side([1000 * each for each in rounds]) for name, rounds in results.items()}


def run(bench: Bench) -> Iterator[Row]:
    """Measure each corner, with a baseline that does not depend on the speed of the machine."""
    bench.say("corners: a large value, live queries, transactions and the pytest fixture")
    with bench.node() as node:
        yield from _large_value(bench, node)
    small, large = corner_probes.SIZES
    for probe, titles in GROWING.items():
        sides = _probe(bench, probe)
        for name, title in titles.items():
            costs = sides[f"{name}-{large}"], sides[f"{name}-{small}"]
            yield Row(
                f"corners-{name}", f"{title.format(size=large)}, beside {small}", "ms", *costs
            )
    sides = _probe(bench, "fixture")
    title = "a test with the pytest fixture, beside hashing one token"
    yield Row("corners-fixture", title, "ms", sides["test"], sides["scrypt"])
