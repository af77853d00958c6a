"""CPU time and event latency of replica sets whose log is in NATS JetStream or PostgreSQL.

The engines are real, and flush each append: three NATS servers, or PostgreSQL with a synchronous
standby. They share the core of the load generator, and their own CPU time is not counted.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.cluster import lag
from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, ask, closing_all, receive_lines
from benchmarks.harness.wire import random_sets
from benchmarks.single_node.processor import KEYS, cost, take_turns

RATE = 500
"""The number of writes per second while the delay from a write to its change event is measured."""
TICK = 0.01
"""The seconds between paced writes. The pause is long enough that the node appends each write to
the log separately, instead of batching several."""


class Writes(NamedTuple):
    """A workload of ``set`` commands.

    :ivar share: the number of commands in one timed run is ``Settings.deliveries / share``.
    """

    clients: int
    depth: int
    share: int
    paced: bool = False


BATCHED = Writes(50, 16, 5)
FORWARDED = Writes(50, 16, 20)
SINGLE = Writes(1, 1, 2000, paced=True)


# The test helpers that start NATS and PostgreSQL need pytest and psycopg. They are imported inside
# the functions below, so that the other benchmarks run without those packages.


@contextmanager
def nats() -> Iterator[str]:
    """Run three NATS servers, and yield their URL."""
    from tests.support.servers.nats import cluster, url_of

    with tempfile.TemporaryDirectory() as directory, cluster(Path(directory)) as servers:
        yield url_of(*(server.port for server in servers))


@contextmanager
def postgresql() -> Iterator[str]:
    """Run PostgreSQL with a synchronous standby, and yield its URL."""
    from tests.support.servers.postgresql import Postgres

    with Postgres() as server, server.add_standby():
        yield server.url


ENGINES: dict[str, Callable[[], AbstractContextManager[str]]] = {
    "NATS": nats,
    "PostgreSQL": postgresql,
}


@contextmanager
def nodes_on(bench: Bench, url: str, name: str, readers: int) -> Iterator[list[Node]]:
    """Start a primary and ``readers`` read-only nodes whose log is in the server at ``url``.

    Yield the nodes, with the primary first.
    """
    with ExitStack() as running:
        variables = {"NUN_OPLOG": url, "NUN_SET_NAME": name}
        created = [running.enter_context(bench.made_node(variables)) for _ in range(readers + 1)]
        for node in created:
            role = "member" if node is created[0] else "reader"
            node.set_variables({"NUN_EXTERNAL_ADDR": node.address, "NUN_ROLE": role})
            node.start()
        yield created


def _turn(
    bench: Bench, nodes: Sequence[Node], writes: Writes, measured: int = 0, through: int = 0
) -> float:
    """Send writes, wait until all nodes have them, and return one node's CPU time per write, in µs.

    :param measured: the position of the measured node in ``nodes``.
    :param through: the position of the node that the clients write to.
    """
    clients, depth, share, paced = writes
    each = max(1, bench.settings.deliveries // share // clients // depth)
    count = each * clients * depth
    ring = random_sets(nodes[0].dialect, depth, KEYS, count, random.Random(1))
    with (
        closing_all(nodes[through].connect(clients)) as writers,
        closing_all([node.connect(1)[0] for node in nodes[1:]]) as watchers,
    ):
        for watcher in watchers:
            ask(watcher, b"watch done\n", 1)
        channels = [
            Channel(writer, ring, at * each, each, paced=paced) for at, writer in enumerate(writers)
        ]

        def work() -> None:
            bench.engine.drive(channels, 3600.0, TICK if paced else 0.0)
            ask(writers[0], b"set done 1\n", 1)
            for watcher in watchers:
                receive_lines(watcher, 1)

        return cost([nodes[measured]], work, count + 1)


def _delays(bench: Bench, writer: Node, watcher: Node) -> list[float]:
    """Return the milliseconds from sending each write until the watcher receives its event."""
    with closing_all([*writer.connect(1), *watcher.connect(1)]) as (writing, watching):
        ask(watching, b"watch k\n", 1)
        times = lag.moments(writing, watching, RATE, bench.settings.seconds * 2.5)
    return [(event - sent) * 1000 for sent, _, event in times]


def _time_rows(bench: Bench, name: str, url: str, bully: Sequence[Node]) -> Iterator[Row]:
    def row(kind: str, title: str, *turns: Callable[[], float]) -> Row:
        bench.say(f"{name}: {kind}; the load average is {os.getloadavg()[0]:.1f}")
        sides = take_turns(turns, bench.settings.rounds)
        return Row(f"engines-{name.lower()}-{kind}", title, "µs", *sides)

    with nodes_on(bench, url, "two", 2) as two:
        turn = partial(_turn, bench, two)
        batched = partial(turn, BATCHED)
        theirs = partial(_turn, bench, bully, BATCHED)
        yield row("write", f"{name}: primary, batched write, beside Bully", batched, theirs)
        with nodes_on(bench, url, "eight", 8) as eight:
            many = partial(_turn, bench, eight, BATCHED)
            yield row("readers", "  with eight readers, beside two", many, batched)
        for kind, title, writes, measured, through in (
            ("append", "primary, an append of one write", SINGLE, 0, 0),
            ("follow", "reader, an append of one write", SINGLE, 1, 0),
            ("follow-batched", "reader, batched write", BATCHED, 1, 0),
            ("forwarded-primary", "primary, single forwarded write", SINGLE, 0, 1),
            ("forwarded-reader", "reader, single forwarded write", SINGLE, 1, 1),
            ("forwarded-batched-primary", "primary, batched forwarded write", FORWARDED, 0, 1),
            ("forwarded-batched-reader", "reader, batched forwarded write", FORWARDED, 1, 1),
        ):
            yield row(kind, f"  {title}", partial(turn, writes, measured, through))


def _delay_rows(bench: Bench, name: str, url: str, bully: Sequence[Node]) -> Iterator[Row]:
    bench.say(f"{name}: delay; the load average is {os.getloadavg()[0]:.1f}")
    with nodes_on(bench, url, "two", 2) as two:
        for kind, place in (("primary", 0), ("reader", 1)):
            # Other load on the machine increases the delay. As a baseline, also measure a replica
            # set that uses the built-in (Bully) replication.
            delays = [_delays(bench, nodes[place], nodes[2]) for nodes in (two, bully)]
            for rank, share in (("p50", 0.5), ("p99", 0.99)):
                title = f"{name}: write at a {kind} to event elsewhere, {rank}, beside Bully"
                sides = [Side([percentile(round_delays, share)]) for round_delays in delays]
                yield Row(f"engines-{name.lower()}-{kind}-{rank}", title, "ms", *sides)


def run(bench: Bench) -> Iterator[Row]:
    """Measure the CPU time per write of nodes whose log is in NATS or PostgreSQL."""
    return _on_each_engine(bench, _time_rows)


def run_delay(bench: Bench) -> Iterator[Row]:
    """Measure the delay from a write to its change event, with the log in NATS or PostgreSQL."""
    return _on_each_engine(bench, _delay_rows)


def _on_each_engine(
    bench: Bench, rows: Callable[[Bench, str, str, Sequence[Node]], Iterator[Row]]
) -> Iterator[Row]:
    """Run the benchmark ``rows`` with NATS and with PostgreSQL, skipping any that is not
    installed."""
    import pytest

    variables = {"NUN_DURABILITY": "disk", "NUN_WRITE_CONCERN": "primary"}
    for name, engine in ENGINES.items():
        try:
            with engine() as url, sets.nodes(bench, 3, variables) as bully:
                yield from rows(bench, name, url, bully)
        except pytest.skip.Exception as reason:
            bench.say(f"{name} is left out: {reason}")
