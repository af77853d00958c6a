"""Snapshots of a million keys: their cost for other clients and the disk, loading, and backups.

A full snapshot is taken while ten connections write 25,000 and read 25,000 keys a second. A probe
measures how long other clients have to wait, and the memory of the process is sampled every 20
milliseconds. For comparison, Redis loads the same keys from its RDB file.
"""

import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, Node, RedisServer, closing_all
from benchmarks.harness.wire import once, value_of
from benchmarks.single_node.million import read_some, under_load
from benchmarks.single_node.processor import until_idle
from benchmarks.single_node.throughput import fill

SETTINGS = {"NUN_DECLUTTER_INTERVAL": "1000000", "NUN_MAX_OP_LOG_SIZE": "8GiB"}
"""Settings that prevent automatic snapshots."""
LOOK = 0.02


def run(bench: Bench) -> Iterator[Row]:
    """Measure a snapshot's effect on clients, the bytes that it writes, backups, and loading
    time."""
    count = bench.settings.keys
    with bench.node(variables=SETTINGS) as node:
        bench.say(f"snapshots of {count:,} keys")
        fill(bench, node, count)
        node.admin(b"snapshot true " + DATABASE)
        yield from _under_way(bench, node)
        for changed in (10, count // 100):
            yield _bytes_written(bench, node, changed)
        yield from _backup(bench, node)
        yield _loading(bench, node)


def _loading(bench: Bench, node: Node) -> Row:
    """Restart a filled node in alternation with a Redis that has the same keys."""

    def restart(server: Node | RedisServer) -> float:
        server.stop()
        seconds = server.start()
        read_some(bench, server)
        until_idle(node)
        return seconds

    bench.say("loading a snapshot")
    count = bench.settings.keys
    turns = [partial(restart, node)]
    with bench.redis("off") as redis:
        if redis is not None:
            fill(bench, redis, count)
            redis.save()
            turns.append(partial(restart, redis))
        sides = map(Side, alternate(turns, min(ENOUGH_ROUNDS, bench.settings.rounds)))
    return Row("snapshot-load", f"Start from a snapshot of {count:,} keys", "s", *sides)


def _under_way(bench: Bench, node: Node) -> Iterator[Row]:
    """Measure a full snapshot under load: the longest wait, the memory and the duration."""
    bench.say("a full snapshot under load")
    before = node.memory()
    highest = before
    seconds: list[float] = []
    over = threading.Event()

    def look() -> None:
        nonlocal highest
        while not over.is_set():
            highest = max(highest, node.memory())
            time.sleep(LOOK)

    def take() -> None:
        begin = time.monotonic()
        node.admin(b"snapshot true " + DATABASE)
        seconds.append(time.monotonic() - begin)

    # Measure the load without a snapshot first, as the baseline for the waits and the memory.
    alone = under_load(bench, node)
    before = highest = node.memory()
    watching = threading.Thread(target=look)
    taking = threading.Thread(target=take)
    watching.start()
    taking.start()
    waits = under_load(bench, node)
    taking.join()
    over.set()
    watching.join()
    yield Row("snapshot-wait", "Longest wait during a full snapshot, moderate load", "ms", waits)
    yield Row("snapshot-wait-without", "  the same without a snapshot", "ms", alone)
    grown = (highest - before) / before * 100
    yield Row("snapshot-memory", "Memory grown during it", "%", Side([grown]))
    yield Row("snapshot-seconds", "How long it took", "s", Side(seconds))


def _bytes_written(bench: Bench, node: Node, changed: int) -> Row:
    """Measure how many bytes a snapshot writes after a few keys have changed."""
    bench.say(f"a snapshot after {changed:,} keys changed")
    every = bench.settings.keys // changed
    node.admin(b"snapshot false " + DATABASE)
    before = _files(node)
    requests = [node.dialect.set(b"key:%012d" % (n * every), value_of(7)) for n in range(changed)]
    with closing_all(node.connect(1)) as (connection,):
        for request in requests:
            bench.engine.drive([Channel(connection, once(request), limit=1)], 60.0)
    begin = time.monotonic()
    node.admin(b"snapshot false " + DATABASE)
    seconds = time.monotonic() - begin
    written = sum(size for name, size in _files(node).items() if before.get(name) != size)
    side = Side([written / 1e6], notes={"seconds": seconds})
    title = f"Written by snapshot false after {changed:,} keys changed"
    return Row(f"snapshot-bytes-{changed}", title, "MB", side)


def _files(node: Node) -> dict[str, int]:
    place = node.directory / "dbs"
    return {path.name: path.stat().st_size for path in place.glob("database-*")}


def _backup(bench: Bench, node: Node) -> Iterator[Row]:
    bench.say("backup and restore")
    file = node.directory / "backup"
    seconds = node.command_line("backup", str(file))
    size = Path(file).stat().st_size / 1e6
    yield Row("backup-speed", "Backup to a file", "MB/s", Side([size / seconds]))
    # A restore over the database would first make another backup.
    node.command_line("drop-db", "--db", DATABASE.decode(), "--yes")
    seconds = node.command_line("restore", "--db", DATABASE.decode(), str(file))
    yield Row("restore-speed", "Restore from it", "MB/s", Side([size / seconds]))
