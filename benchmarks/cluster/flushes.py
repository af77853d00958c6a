"""How many flushes of the node's log a client waits for.

The nodes' flushes are replaced by a sleep of 0.2, 2 or 20 ms, and each figure is a visitor's median
wait divided by that length. On one node or three, with ``NUN_DURABILITY=disk``, the wait ends when
another visitor's watch has the change or the message. With three nodes, that watcher is on a
secondary. On an engine, the wait ends with the response. An engine that is not installed is left
out.

In the rows "with other writes", a back end also writes about 1,000 times a second. A write then
waits for the rest of the running flush and for its own, which makes 1.5 flushes on average.

A wait also includes the CPU time of the request, and the real flush of an engine. These times are
small only beside the longest flush, so only its rows have targets. On a slow core, they still add
0.3 to 0.4 of that flush with three nodes or with NATS, and those rows then miss their targets.
"""

import os
import random
import socket
import statistics
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import count, product
from pathlib import Path

from benchmarks.cluster import engines
from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row
from benchmarks.harness.servers import Node, ServerError, receive_lines
from benchmarks.web_pages import rules
from benchmarks.web_pages.json_dialect import call, framed

FLUSH_MILLISECONDS = (0.2, 2, 20)
REQUESTS_PER_TURN = 10
SHORTEST_PAUSE = 0.005
"""The seconds between two requests, in addition to between one and two flushes."""
OTHER_WRITE_INTERVAL = 0.001
KEY = "cursors/1"
RULES = """
[keys."cursors/{id}"]
list = "anyone"
create = "anyone"
update = "anyone"
publish = "anyone"
rate = "100000/second"
"""
DURABLE = {"NUN_DURABILITY": "disk"}
SITECUSTOMIZE = """
import ctypes, os, time

# Without this, Linux may lengthen each sleep by 50 microseconds.
PR_SET_TIMERSLACK = 29
ctypes.CDLL(None).prctl(PR_SET_TIMERSLACK, ctypes.c_ulong(1))
os.fsync = os.fdatasync = lambda descriptor: time.sleep({seconds})
"""


@dataclass(frozen=True)
class Wait:
    """What one row measures.

    :ivar method: the request that a visitor sends.
    :ivar is_busy: whether another client writes meanwhile.
    :ivar is_watched: whether the wait ends at a watcher on the last node, or else at the response.
    """

    name: str
    title: str
    method: str = "set"
    is_busy: bool = True
    is_watched: bool = True


WAITS_BY_NODES = {
    1: (
        Wait("idle-1", "write to watcher, 1 node, idle", is_busy=False),
        Wait("busy-1", "write to watcher, 1 node, with other writes"),
        Wait("publish", "publish to watcher, 1 node, with other writes", method="publish"),
    ),
    3: (
        Wait("idle-3", "write to watcher, 3 nodes, idle", is_busy=False),
        Wait("busy-3", "write to watcher, 3 nodes, with other writes"),
    ),
}


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the waits on one node, on three, and on each engine that is installed.

    :param earlier: the source tree of an earlier revision that is the baseline, if any.
    """
    import pytest

    trees = [bench.tree, earlier] if earlier else [bench.tree]
    for (size, waits), flush in product(WAITS_BY_NODES.items(), FLUSH_MILLISECONDS):
        with ExitStack() as running:
            deployments = []
            for tree in trees:
                variables = _slow_flushes(bench, tree, flush) | DURABLE
                deployments.append(running.enter_context(sets.nodes(bench, size, variables, tree)))
            yield from _rows(bench, deployments, flush, waits)
    for name, engine in engines.ENGINES.items():
        try:
            with engine() as url:
                yield from _engine_rows(bench, trees, name, url)
        except pytest.skip.Exception as reason:
            bench.say(f"{name} is left out: {reason}")


def _engine_rows(bench: Bench, trees: Sequence[Path], engine: str, url: str) -> Iterator[Row]:
    set_numbers = count()
    durabilities = {"default": {}, "disk": DURABLE}
    for (label, durability), flush in product(durabilities.items(), FLUSH_MILLISECONDS):
        title = f"write on {engine}, {label} durability, with other writes"
        wait = Wait(f"{engine.lower()}-{label}", title, is_watched=False)
        with ExitStack() as running:
            deployments = []
            for tree in trees:
                variables = _slow_flushes(bench, tree, flush) | durability
                variables |= {"NUN_OPLOG": url, "NUN_SET_NAME": f"set{next(set_numbers)}"}
                deployments.append(running.enter_context(sets.nodes(bench, 1, variables, tree)))
            yield from _rows(bench, deployments, flush, [wait])


def _slow_flushes(bench: Bench, tree: Path, milliseconds: float) -> dict[str, str]:
    """Return the variables with which each flush of the node in ``tree`` takes that long."""
    directory = bench.fresh_directory()
    directory.mkdir()
    (directory / "sitecustomize.py").write_text(SITECUSTOMIZE.format(seconds=milliseconds / 1000))
    return {"PYTHONPATH": f"{directory}{os.pathsep}{tree}"}


def _rows(
    bench: Bench, deployments: Sequence[list[Node]], milliseconds: float, waits: Sequence[Wait]
) -> Iterator[Row]:
    for primary, *secondaries in deployments:
        rules.admit_visitors(primary, RULES)
        for node in secondaries:
            sets.wait_until(partial(sets.follows, primary, node), "a node to get the rules")
    for wait in waits:
        title = f"Flush of {milliseconds} ms: {wait.title}"
        bench.say(title)
        players = [
            (nodes[0], partial(_median_wait, nodes, wait, milliseconds / 1000))
            for nodes in deployments
        ]
        yield Row(f"flushes-{wait.name}-{milliseconds}ms", title, "flushes", *bench.turns(players))


def _median_wait(nodes: Sequence[Node], wait: Wait, flush: float) -> float:
    """Return the median wait of one turn, in flushes of ``flush`` seconds.

    :raise ServerError: a watcher has received a write sooner than a flush allows.
    """
    flushes = []
    with (
        rules.visitor(nodes[0], 1) as sender,
        rules.visitor(nodes[-1], 2) as watcher,
        _other_writes(nodes[0]) if wait.is_busy else nullcontext(),
    ):
        if wait.is_watched:
            call(watcher, framed("watch", patterns=["cursors/*"]))
        for number in range(REQUESTS_PER_TURN):
            # A response leaves when a flush ends. These pauses spread the requests evenly over the
            # time of the flush that is running when they arrive.
            phase = (number + random.random()) / REQUESTS_PER_TURN
            time.sleep(SHORTEST_PAUSE + (1 + phase) * flush)
            flushes.append(_time_request(sender, watcher, wait) / flush)
    if wait.is_watched and wait.method == "set" and min(flushes) < 1:
        raise ServerError("a write was delivered without a call of os.fsync or os.fdatasync")
    return statistics.median(flushes)


def _time_request(sender: socket.socket, watcher: socket.socket, wait: Wait) -> float:
    """Send one request, and return the seconds that the wait has taken."""
    value = f"{random.getrandbits(64):016x}"
    request = framed(wait.method, key=KEY, value=value)
    began = time.perf_counter()
    if not wait.is_watched:
        call(sender, request)
        return time.perf_counter() - began
    sender.sendall(request)
    call(watcher, b"", value.encode())
    seconds = time.perf_counter() - began
    call(sender, b"")
    return seconds


@contextmanager
def _other_writes(node: Node) -> Iterator[None]:
    """Write another key at a steady rate during the block, without waiting for the responses.

    :raise ServerError: one of those writes has failed.
    """
    is_over = threading.Event()

    def write() -> None:
        sent = 0
        while not is_over.wait(OTHER_WRITE_INTERVAL):
            writer.sendall(b"set other %d\n" % sent)
            sent += 1
        if receive_lines(writer, sent) != b"ok \n" * sent:
            raise ServerError("one of the other writes has failed")

    with node.connect(1)[0] as writer, ThreadPoolExecutor(1) as thread:
        writing = thread.submit(write)
        try:
            yield
        finally:
            is_over.set()
        writing.result()
