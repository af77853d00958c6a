"""The rates of durable writes and of deliveries, compared with etcd through gRPC.

The baseline is a single etcd server with its default settings, which also flushes each write before
it responds. It is pinned to the same core as the node. It could use several cores, so these rows
compare what one core achieves. Unlike the node, etcd keeps every earlier value of a key.

The writes are those of the group ``set`` without pipelining, and etcd gets a ``Put`` for each. The
deliveries are measured as in the group ``fanout``. In both of their rows, each watcher of etcd has
its own connection, and a ``Watch`` on one key. The same loops in C drive both servers.

The group is left out if etcd is not installed; Debian has it in ``etcd-server``.
"""

import random
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.harness.bench import Bench
from benchmarks.harness.etcd import EtcdServer, puts
from benchmarks.harness.figures import Row
from benchmarks.harness.servers import Node
from benchmarks.harness.wire import KEY_SPACE, Ring, key_of, ring, value_of
from benchmarks.single_node.fanout import FanOut, classic_watchers
from benchmarks.single_node.throughput import COMMANDS, drive
from benchmarks.web_pages.json_dialect import WATCHERS, pattern_watchers

CONNECTIONS = {1: "1 connection", 50: "50 connections"}
AUDIENCES = (
    ("etcd-fanout", "classic watchers", classic_watchers),
    ("etcd-fanout-pattern", "JSON watchers of a pattern", pattern_watchers),
)


def run(bench: Bench) -> Iterator[Row]:
    """Measure the node beside etcd, if that is installed."""
    if not EtcdServer.installed():
        bench.say("etcd is left out: it is not installed (Debian: apt install etcd-server)")
        return
    with bench.node(variables={"NUN_DURABILITY": "disk"}) as node, bench.etcd() as etcd:
        yield from _writes(bench, node, etcd)
        yield from _deliveries(bench, node, etcd)


def _writes(bench: Bench, node: Node, etcd: EtcdServer) -> Iterator[Row]:
    rng = random.Random(1)
    pairs = [(key_of(rng.randrange(KEY_SPACE)), value_of(number)) for number in range(COMMANDS)]
    sets = ring([node.dialect.set(key, value) for key, value in pairs], 1)
    loads = ((node, sets), (etcd, puts(pairs)))
    for count, connections in CONNECTIONS.items():
        bench.say(f"etcd, {connections}")
        players = [(server, partial(_drive, bench, server, count, load)) for server, load in loads]
        title = f"Durable set, {connections}, beside etcd"
        yield Row(f"etcd-set-{count}", title, "/s", *bench.turns(players))


def _drive(bench: Bench, server: Node | EtcdServer, count: int, load: Ring) -> float:
    return drive(bench, server.connect(count), load)


def _deliveries(bench: Bench, node: Node, etcd: EtcdServer) -> Iterator[Row]:
    for name, audience, watch in AUDIENCES:
        bench.say(f"etcd, {audience}")
        with ExitStack() as opened:
            loads = [FanOut(bench, server, WATCHERS, opened, watch) for server in (node, etcd)]
            rates = bench.turns([(load.server, load.rate) for load in loads])
        yield Row(name, f"Fan-out, {WATCHERS:,} {audience}, beside etcd", "/s", *rates)
