"""The rate of writes with each durability setting, compared with Redis.

Six servers run side by side and take turns: the node with ``os``, ``interval`` and ``disk``, and
Redis with ``appendfsync`` ``no``, ``everysec`` and ``always``. With ``disk`` and ``always`` each
response waits for a flush. All connections share that flush, so the rate depends on their number.
Only these two servers are also measured with pipelining.

The target for one connection applies to a file system with a journal.

The rows with ``disk`` can miss their targets because both servers wait for the same disk, and the
node needs more CPU time between two flushes. So the ratio falls on a slow core, and rises on a slow
disk. The largest costs are the system calls that poll the sockets, send the responses and flush the
log. Joining the records of a flush into one write, or committing at another number of waiting
sessions, makes no measurable difference.
"""

import random
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.harness.bench import Bench, Player
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import Node, RedisServer
from benchmarks.harness.wire import KEY_SPACE, Ring, random_sets
from benchmarks.single_node.throughput import COMMANDS, drive

CONNECTIONS = (1, 50, 500)
PIPELINE_DEPTH = 16
PAIRS = (("os", "no"), ("interval", "everysec"), ("disk", "always"))

Server = Node | RedisServer


def run(bench: Bench) -> Iterator[Row]:
    """Measure the write rate with each durability setting, compared with the equivalent in
    Redis."""
    with ExitStack() as running:
        servers: dict[str, Server] = {}
        for ours, theirs in PAIRS:
            servers[ours] = running.enter_context(bench.node(variables={"NUN_DURABILITY": ours}))
            redis = running.enter_context(bench.redis(theirs))
            if redis is not None:
                servers[theirs] = redis
        rings = {
            server: random_sets(server.dialect, 1, KEY_SPACE, COMMANDS, random.Random(1))
            for server in servers.values()
        }
        for count in CONNECTIONS:
            bench.say(f"durability, {count} connections")
            players: list[Player] = [
                (server, partial(_drive, bench, server, count, ring))
                for server, ring in rings.items()
            ]
            sides = dict(zip(servers, bench.turns(players), strict=True))
            yield from _rows(sides, count)
        yield _pipelined(bench, [servers[name] for name in ("disk", "always") if name in servers])


def _pipelined(bench: Bench, servers: list[Server]) -> Row:
    count = bench.settings.connections
    bench.say(f"durability, {count} connections, pipelined")
    players: list[Player] = []
    for server in servers:
        ring = random_sets(server.dialect, PIPELINE_DEPTH, KEY_SPACE, COMMANDS, random.Random(1))
        players.append((server, partial(_drive, bench, server, count, ring)))
    title = f"set, {count} connections, depth {PIPELINE_DEPTH}, disk (Redis: always)"
    return Row("durability-disk-pipelined", title, "/s", *bench.turns(players))


def _rows(sides: dict[str, Side], count: int) -> Iterator[Row]:
    connections = "1 connection" if count == 1 else f"{count} connections"
    for ours, theirs in (*PAIRS, ("os", "everysec")):
        name = f"durability-{ours}" + ("-everysec" if (ours, theirs) == ("os", "everysec") else "")
        title = f"set, {connections}, {ours} (Redis: {theirs})"
        yield Row(f"{name}-{count}", title, "/s", sides[ours], sides.get(theirs))


def _drive(bench: Bench, server: Server, count: int, ring: Ring) -> float:
    return drive(bench, server.connect(count), ring)
