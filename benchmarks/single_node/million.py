"""A database with a million keys: memory, pauses, key listings and restarts.

A *probe* is one connection that sends one small request at a time during the other work. Its
longest wait is what any other client would have had to wait. On a shared machine, that includes the
times in which the probe or the server was descheduled. The result of Redis in the same row shows
how much that is.

A server is filled at a moderate rate (50,000 writes a second) while the probe runs, so that the
pauses for growing hash tables and garbage collection show. The steps are: fill, idle, load, list
keys, kill and restart (from the log), stop and restart (from the files that the stop wrote).

The load is 25,000 writes and 25,000 reads a second. The memory of a key is the growth of the
resident memory, divided by the number of keys. A restart lasts from the start of the process to the
first successful read. The servers do not take turns: each run measures first one and then the
other.
"""

import random
import signal
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, RedisServer, closing_all
from benchmarks.harness.wire import PREFIX, once, random_gets, random_sets, sets_in_order
from benchmarks.single_node.throughput import fill

GROUPS = {"memory", "pause", "keys", "restart"}
WRITERS = 10
DEPTH = 10
TICK = 0.002
"""Each of ten connections sends ten commands every two milliseconds, which makes 50,000 a
second."""

Server = Node | RedisServer


class Line(NamedTuple):
    """The name, title and unit of one line of the results table, without the measured values."""

    name: str
    title: str
    unit: str


def run(bench: Bench, groups: set[str]) -> Iterator[Row]:
    """Measure memory, pauses, key listings and restarts with a large database, compared with Redis.

    :param groups: selects among ``memory``, ``pause``, ``keys`` and ``restart``.
    """
    with bench.node() as node:
        ours = _measure(bench, node, groups)
    theirs: dict[Line, Side] = {}
    with bench.redis() as redis:
        if redis is not None:
            theirs = _measure(bench, redis, groups)
    for line, side in ours.items():
        yield Row(*line, side, theirs.get(line))


def _measure(bench: Bench, server: Server, groups: set[str]) -> dict[Line, Side]:
    """Fill one server with keys, and take the measurements that ``groups`` selects."""
    count = bench.settings.keys
    label = f"{count:,} keys"
    sides: dict[Line, Side] = {}
    before = server.memory()
    if "pause" in groups:
        bench.say(f"{server.name}: growing to {label} under a probe")
        line = Line("pause-growing", f"Longest wait while growing to {label}", "ms")
        sides[line] = _grow(bench, server)
    else:
        bench.say(f"{server.name}: filling {label}")
        fill(bench, server, count)
    if "memory" in groups:
        used = (server.memory() - before) / count
        sides[Line("memory-million", f"Memory of {label}, a key", "B")] = Side([used])
    if "pause" in groups:
        bench.say(f"{server.name}: pauses with {label}")
        line = Line("pause-idle", f"Longest wait, {label}, else idle", "ms")
        sides[line] = _probe(bench, server, [], bench.settings.seconds * 2)
        line = Line("pause-load", f"Longest wait, {label}, moderate load", "ms")
        sides[line] = under_load(bench, server)
    if "keys" in groups:
        for name, words, prefix, matches in (
            ("keys", "keys", b"", count),
            ("keys-prefix", "keys PREFIX*", PREFIX, min(100_000, max(0, count - 100_000))),
        ):
            bench.say(f"{server.name}: {words}")
            whole, wait = _list(bench, server, prefix, matches)
            sides[Line(name, f"{words}: {matches:,} of {label}", "ms")] = whole
            sides[Line(f"{name}-wait", "  longest wait of others", "ms")] = wait
    if groups & {"restart", "memory"}:
        for name, words, number in (
            ("restart-killed", "kill -9", signal.SIGKILL),
            ("restart-stopped", "a stop", signal.SIGTERM),
        ):
            bench.say(f"{server.name}: restart after {words}")
            stop = server.stop(number)
            line = Line(name, f"Restart after {words}, {label}", "s")
            sides[line] = Side([server.start()], notes={"stop seconds": stop})
            read_some(bench, server)
            if "memory" in groups:
                used = (server.memory() - before) / count
                sides[Line(f"memory-{name}", "  memory of a key then", "B")] = Side([used])
    return sides


def read_some(bench: Bench, server: Server) -> None:
    """Read random keys, to make sure that a restart was not quick because it lost them.

    :raise LoadError: some keys are missing.
    """
    ring = random_gets(server.dialect, 100, bench.settings.keys, 10_000, random.Random(11))
    with closing_all(server.connect(1)) as (connection,):
        bench.engine.drive([Channel(connection, ring, limit=len(ring.batches))], 60.0)


def _grow(bench: Bench, server: Server) -> Side:
    share = bench.settings.keys // WRITERS
    with closing_all(server.connect(WRITERS)) as connections:
        channels = [
            Channel(
                connection,
                sets_in_order(server.dialect, DEPTH, number * share, share),
                limit=share // DEPTH,
                paced=True,
            )
            for number, connection in enumerate(connections)
        ]
        return _probe(bench, server, channels, 3600.0)


def under_load(bench: Bench, server: Server) -> Side:
    rng = random.Random(7)
    keys = bench.settings.keys
    rings = [make(server.dialect, DEPTH, keys, 50_000, rng) for make in (random_sets, random_gets)]
    with closing_all(server.connect(WRITERS)) as connections:
        channels = [
            Channel(connection, rings[number % 2], start=number * 500, paced=True)
            for number, connection in enumerate(connections)
        ]
        return _probe(bench, server, channels, bench.settings.seconds * 5)


def _probe(bench: Bench, server: Server, channels: Sequence[Channel], seconds: float) -> Side:
    """Send the channels' load while another client pings; return the longest ping latency in ms."""
    with closing_all(server.connect(1)) as (connection,):
        probe = Channel(connection, once(server.dialect.ping()), record=True)
        outcome = bench.engine.drive([*channels, probe], seconds, TICK)
    return _waits(outcome.times)


def _waits(times: Sequence[float]) -> Side:
    notes = {
        "median ms": percentile(times, 0.5) * 1000,
        "p99 ms": percentile(times, 0.99) * 1000,
        "p99.9 ms": percentile(times, 0.999) * 1000,
        "count": float(len(times)),
    }
    return Side([max(times) * 1000], notes=notes)


def _list(bench: Bench, server: Server, prefix: bytes, matches: int) -> tuple[Side, Side]:
    """List keys while another client reads single keys.

    Return the duration of the listing, and the other client's longest latency.
    """
    ring = once(server.dialect.keys(prefix, matches))
    probing = random_gets(server.dialect, 1, bench.settings.keys, 10_000, random.Random(matches))
    whole: list[float] = []
    waits: list[float] = []
    with closing_all(server.connect(2)) as (lister, other):
        for _ in range(3):
            probe = Channel(other, probing, record=True)
            outcome = bench.engine.drive([Channel(lister, ring, limit=1), probe], 3600.0)
            whole.append(outcome.seconds * 1000)
            waits.extend(outcome.times)
    return Side(whole), _waits(waits)
