"""The event latency of replica sets whose log is in NATS JetStream or PostgreSQL.

The engines are real, and flush each append: three NATS servers, or PostgreSQL with a synchronous
standby. They share the core of the load generator.

The figure is the time from a write until a watcher on another node receives it, at 500 writes a
second. The nodes share the other core. The baseline is a replica set without an engine, which the
rows call "Bully" after its election algorithm. An engine that is not installed is left out.
"""

import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.cluster import lag
from benchmarks.harness import sets
from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row, Side, percentile
from benchmarks.harness.servers import Node, ask, closing_all

RATE = 500
"""The number of writes per second while the delay from a write to its change event is measured."""


# The test helpers that start NATS and PostgreSQL need pytest and psycopg. They are imported inside
# the functions below, so that the other benchmarks run without those packages.


@contextmanager
def nats() -> Iterator[str]:
    """Run three NATS servers, and yield their URL."""
    from tests.support.servers.nats import cluster, unchecked_url_of

    with tempfile.TemporaryDirectory() as directory, cluster(Path(directory)) as servers:
        yield unchecked_url_of(*(server.port for server in servers))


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


def _delays(bench: Bench, writer: Node, watcher: Node) -> list[float]:
    """Return the milliseconds from sending each write until the watcher receives its event."""
    with closing_all([*writer.connect(1), *watcher.connect(1)]) as (writing, watching):
        ask(watching, b"watch k\n", 1)
        times = lag.moments(writing, watching, RATE, bench.settings.seconds * 2.5)
    return [(event - sent) * 1000 for sent, _, event in times]


def _delay_rows(bench: Bench, name: str, url: str, bully: Sequence[Node]) -> Iterator[Row]:
    bench.say(f"{name}: delay; the load average is {os.getloadavg()[0]:.1f}")
    with nodes_on(bench, url, "two", 2) as two:
        for kind, place in (("primary", 0), ("reader", 1)):
            # Other load on the machine increases the delay. As a baseline, also measure a replica
            # set that uses the built-in (Bully) replication.
            turns = [partial(_delays, bench, nodes[place], nodes[2]) for nodes in (two, bully)]
            results = alternate(turns, min(ENOUGH_ROUNDS, bench.settings.rounds))
            for rank, share in (("p50", 0.5), ("p99", 0.99)):
                title = f"{name}: write at a {kind} to event elsewhere, {rank}, beside Bully"
                sides = [
                    Side([percentile(delays, share) for delays in rounds]) for rounds in results
                ]
                yield Row(f"engines-{name.lower()}-{kind}-{rank}", title, "ms", *sides)


def run(bench: Bench) -> Iterator[Row]:
    """Measure the delay from a write to its change event on each engine that is installed."""
    import pytest

    variables = {"NUN_DURABILITY": "disk", "NUN_WRITE_CONCERN": "primary"}
    for name, engine in ENGINES.items():
        try:
            with engine() as url, sets.nodes(bench, 3, variables) as bully:
                yield from _delay_rows(bench, name, url, bully)
        except pytest.skip.Exception as reason:
            bench.say(f"{name} is left out: {reason}")
