"""The resident memory that an idle connection costs a server, averaged over thousands.

The memory is read before and after 5,000 connections are opened. The servers do not take turns:
each run measures first one and then the other.
"""

import socket
import time
from collections.abc import Callable, Iterator

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import Process, closing_all

SETTLE = 1.0
"""Seconds to wait after connecting, before the memory is measured."""


def run(bench: Bench) -> Iterator[Row]:
    """Measure the memory per idle connection, on a newly started node and on Redis."""
    bench.say(f"memory of {bench.settings.idle:,} idle connections")
    with bench.node() as node:
        ours = _idle(bench, node, node.connect_web)
    theirs = None
    with bench.redis() as redis:
        if redis is not None:
            theirs = _idle(bench, redis, redis.connect)
    yield Row("idle-connection", "Idle WebSocket connection (Redis: TCP)", "KB", ours, theirs)


def _idle(bench: Bench, server: Process, connect: Callable[[int], list[socket.socket]]) -> Side:
    # Open a few connections first, so that what a server loads for its first client is not counted.
    with closing_all(connect(50)):
        time.sleep(SETTLE)
        before = server.memory()
        with closing_all(connect(bench.settings.idle)):
            time.sleep(SETTLE)
            used = server.memory() - before
    return Side([used / bench.settings.idle / 1024])
