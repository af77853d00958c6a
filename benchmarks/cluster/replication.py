"""The throughput of ``set`` on a primary with 0, 1 and 2 replicas, under both write concerns.

Each is compared with a Redis that has as many replicas. For the concern ``primary``, Redis
replicates asynchronously. For ``majority``, ``WAIT 1`` follows every batch, because a majority of
two or three nodes includes one replica.

The load is that of the group ``set``. **All nodes share one core**, and so do Redis and its
replicas. With two replicas, that core processes each write three times, so both systems would be
faster on separate machines.
"""

import random
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from benchmarks.harness import sets
from benchmarks.harness.bench import Bench, Player
from benchmarks.harness.figures import Row
from benchmarks.harness.servers import Node, RedisServer
from benchmarks.harness.wire import KEY_SPACE, Ring, random_sets, resp
from benchmarks.single_node.throughput import COMMANDS, drive, fill

DEPTHS = (1, 16)
REPLICAS = (0, 1, 2)

Server = Node | RedisServer


def run(bench: Bench) -> Iterator[Row]:
    """Measure write throughput for each number of replicas and write concern, compared with
    Redis."""
    for replicas in REPLICAS:
        concerns = ("primary", "majority") if replicas else ("primary",)
        for concern in concerns:
            bench.say(f"sets with {replicas} replicas, {concern}")
            yield from _run(bench, replicas, concern)


def _run(bench: Bench, replicas: int, concern: str) -> Iterator[Row]:
    waits = concern == "majority"
    with (
        sets.nodes(bench, replicas + 1, {"NUN_WRITE_CONCERN": concern}) as nodes,
        sets.redis_with_replicas(bench, replicas) as redis,
    ):
        servers: list[Server] = [nodes[0], *([] if redis is None else [redis])]
        for server in servers:
            fill(bench, server, KEY_SPACE)
        for depth in DEPTHS:
            players: list[Player] = [
                (server, partial(_drive, bench, server, _ring(server, depth, waits), nodes))
                for server in servers
            ]
            sides = bench.turns(players)
            name = f"replication-{replicas}-{concern}-{depth}"
            those = "1 replica" if replicas == 1 else f"{replicas} replicas"
            beside = " (Redis: WAIT 1)" if waits else ""
            title = f"set, depth {depth}, {those}, {concern}{beside}"
            yield Row(name, title, "/s", *sides)


def _ring(server: Server, depth: int, waits: bool) -> Ring:
    ring = random_sets(server.dialect, depth, KEY_SPACE, COMMANDS, random.Random(depth))
    return with_wait(ring) if waits and isinstance(server, RedisServer) else ring


def with_wait(ring: Ring) -> Ring:
    """Append to each Redis batch a ``WAIT`` for one replica."""
    wait = resp(b"WAIT", b"1", b"5000")
    return replace(
        ring,
        batches=[batch + wait for batch in ring.batches],
        newlines=ring.newlines + 1,
        size=ring.size + len(b":1\r\n"),
    )


def _drive(bench: Bench, server: Server, ring: Ring, nodes: list[Node]) -> float:
    rate = drive(bench, server.connect(bench.settings.connections), ring)
    # A secondary that is still catching up would take CPU time from the turn of Redis.
    for secondary in nodes[1:]:
        sets.wait_until(partial(sets.follows, nodes[0], secondary), "a node to catch up")
    return rate
