"""The CPU time and size of snapshots, and the CPU time of a start, optionally for two revisions.

The keys are written in random order. Where SeaweedFS is installed, the nodes are then restarted
with S3, so that the last rows include the upload.
"""

from __future__ import annotations

import importlib.util
import random
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, Node, ask, closing_all
from benchmarks.harness.wire import NunTcp, key_of, ring, value_of
from benchmarks.single_node.processor import cost, processor_seconds, until_idle
from benchmarks.single_node.snapshots import SETTINGS
from benchmarks.web_pages import json_dialect

CHANGED = 10
ROUNDS = 3


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the CPU time of full and incremental snapshots and of a start, and the bytes
    written."""
    keys = bench.settings.keys
    with ExitStack() as stack:
        trees = [None] if earlier is None else [None, earlier]
        nodes = [stack.enter_context(bench.node(tree, variables=SETTINGS)) for tree in trees]
        _fill(bench, nodes)
        full = [Side([_snapshot(node, b"true " + DATABASE)]) for node in nodes]
        yield Row("snapshot-full", f"A full snapshot of {keys:,} keys", "s", *full)
        yield from _after_changes(bench, nodes, "disk")
        bench.say("from a start to the first watch")
        rounds = [[_first_watch(node) for node in nodes] for _ in range(ROUNDS)]
        sides = map(Side, zip(*rounds, strict=True))
        yield Row(
            "snapshot-first-watch", "From a start to the response to the first watch", "s", *sides
        )
        if shutil.which("weed") is None or importlib.util.find_spec("boto3") is None:
            bench.say("weed (SeaweedFS) or boto3 is not installed: S3 is skipped")
            return
        # This module needs boto3. It is imported here so that the measurements above run without
        # it.
        from tests.support.servers.s3 import Seaweed, snapshot_settings

        server = stack.enter_context(Seaweed(bench.fresh_directory()))
        for number, node in enumerate(nodes):
            stack.callback(node.stop)
            node.stop()
            url = "http://{}:{}".format(*server.address)
            node.set_variables(SETTINGS | snapshot_settings(url, f"bench-{number}"))
            node.start()
        yield from _after_changes(bench, nodes, "S3")


def _fill(bench: Bench, nodes: Sequence[Node]) -> None:
    numbers = list(range(bench.settings.keys))
    bench.say(f"filling {len(numbers):,} keys")
    random.Random(1).shuffle(numbers)
    write = NunTcp().set
    batches = ring([write(key_of(number), value_of(number)) for number in numbers], 100)
    for node in nodes:
        with closing_all(node.connect(1)) as (writer,):
            bench.engine.drive([Channel(writer, batches, 0, len(batches.batches))], 3600.0)
        until_idle(node)


def _snapshot(node: Node, arguments: bytes = b"false $admin") -> float:
    """Take snapshots, by default as the periodic timer does, and return their CPU time in
    seconds."""
    with node.admin_session() as run_as_admin:
        return cost([node], partial(run_as_admin, b"snapshot " + arguments), 1) / 1e6


def _after_changes(bench: Bench, nodes: Sequence[Node], place: str) -> Iterator[Row]:
    bench.say(f"snapshots after {CHANGED} changed keys: {place}")
    seconds = []
    sizes = []
    rng = random.Random(place)
    for node in nodes:
        _snapshot(node)
        until_idle(node)
        rounds = [_change_and_save(bench, node, rng) for _ in range(ROUNDS)]
        seconds.append(Side([round_seconds for round_seconds, _ in rounds]))
        sizes.append(Side([round_size for _, round_size in rounds]))
    title = f"A snapshot after {CHANGED} changed keys, {place}"
    yield Row(f"snapshot-{place.lower()}-seconds", title, "ms", *seconds)
    yield Row(f"snapshot-{place.lower()}-bytes", "  its new files", "kB", *sizes)


def _change_and_save(bench: Bench, node: Node, rng: random.Random) -> tuple[float, float]:
    with closing_all(node.connect(1)) as (writer,):
        for number in rng.sample(range(bench.settings.keys), CHANGED):
            ask(writer, b"set %b %b\n" % (key_of(number), value_of(7)), 1)
    before = _files(node)
    seconds = _snapshot(node)
    return seconds * 1e3, sum(size for _, _, size in _files(node) - before) / 1e3


def _files(node: Node) -> set[tuple[str, int, int]]:
    paths = (node.directory / "dbs").glob("database-*")
    return {(path.name, path.stat().st_mtime_ns, path.stat().st_size) for path in paths}


def _first_watch(node: Node) -> float:
    node.stop()
    node.start()
    with json_dialect.connect(node) as page:
        request = json_dialect.framed("watch", patterns=[key_of(10)[:-1].decode() + "*"])
        json_dialect.call(page, request, key_of(19))
        return processor_seconds(node)
