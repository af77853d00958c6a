"""The throughput of ``set`` and ``get``, from 50 connections that each have one batch in flight.

Both servers write their logs, and are measured alternately in short turns. The key space
has 100,000 keys, which all exist before the first measurement. Writes over WebSocket are compared
with Redis writes over TCP at the same pipeline depth.

A key has 16 bytes, and a value has 20. Each connection sends a batch of commands, waits for all
responses, and sends the next batch. The *depth* is the size of a batch. Over WebSocket, each
command has its own masked frame.
"""

import random
import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, RedisServer, closing_all
from benchmarks.harness.wire import KEY_SPACE, Ring, random_gets, random_sets, sets_in_order

COMMANDS = 100_000
"""The number of pre-encoded commands. Each connection starts at a different one."""

TITLES = {"set": "TCP set", "get": "TCP get", "ws": "WebSocket set"}

Server = Node | RedisServer


def run(bench: Bench, earlier: Path | None = None, *, groups: set[str]) -> Iterator[Row]:
    """Measure the throughput of ``set`` and ``get`` over TCP, and of ``set`` over WebSocket.

    :param earlier: the source tree of an earlier revision that takes the place of Redis, if any.
    """
    with bench.node() as node, bench.baseline(earlier) as baseline:
        yield from _rows(bench, [node, baseline] if baseline else [node], groups)


def _rows(bench: Bench, servers: list[Server], groups: set[str]) -> Iterator[Row]:
    for server in servers:
        fill(bench, server, KEY_SPACE)
    for group in TITLES:
        if group not in groups:
            continue
        depths = bench.settings.web_depths if group == "ws" else bench.settings.depths
        for depth in depths:
            bench.say(f"{TITLES[group]}, depth {depth}")
            players = [(server, _turn(bench, server, group, depth)) for server in servers]
            sides = bench.turns(players)
            title = f"{TITLES[group]}, depth {depth}"
            yield Row(f"{group}-{depth}", title, "/s", sides[0], *sides[1:])


def fill(bench: Bench, server: Server, keys: int) -> None:
    """Set all keys of a key space, as fast as possible.

    :param keys: the number of keys; a multiple of 100.
    """
    ring = sets_in_order(server.dialect, 100, 0, keys)
    with closing_all(server.connect(1)) as (connection,):
        bench.engine.drive([Channel(connection, ring, limit=keys // 100)], 3600.0)


def _turn(bench: Bench, server: Server, group: str, depth: int) -> Callable[[], float]:
    """Return a function that measures a server once, and returns its operations per second."""
    rng = random.Random(depth)
    web = group == "ws" and isinstance(server, Node)
    dialect = server.web_dialect if web and isinstance(server, Node) else server.dialect
    make = random_gets if group == "get" else random_sets
    ring = make(dialect, depth, KEY_SPACE, COMMANDS, rng)
    return partial(_drive, bench, server, web, ring)


def _drive(bench: Bench, server: Server, web: bool, ring: Ring) -> float:
    connect = server.connect_web if web and isinstance(server, Node) else server.connect
    return drive(bench, connect(bench.settings.connections), ring)


def drive(bench: Bench, connections: list[socket.socket], ring: Ring, part: int = 1) -> float:
    """Send batches for one turn, close the connections, and return the operations per second.

    :param part: the connections start at offsets within the first ``1 / part`` of the batches.
    """
    count = len(connections)
    with closing_all(connections):
        step = max(1, len(ring.batches) // count // part)
        channels = [
            Channel(connection, ring, start=number * step)
            for number, connection in enumerate(connections)
        ]
        outcome = bench.engine.drive(channels, bench.settings.seconds / 2)
    return sum(outcome.batches) * ring.depth / outcome.seconds
