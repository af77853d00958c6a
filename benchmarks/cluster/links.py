"""Benchmarks of a database that is linked (kept in sync) between two independent deployments.

They measure how much a link slows a write, how soon a write reaches the other side, and how long
catching up and the first sync take.

Each deployment, or *site*, is one node. The *source* receives the writes and runs on the servers'
core. The *receiver* connects to the source and shares the core of the load generator, so that it
takes no CPU time from the source.

The link passes through a proxy, which can delay it by 100 ms each way, or block it. The time to
catch up begins when the proxy accepts the link again.

A longest wait is the CPU time that the node uses between a request and its response, which other
processes do not affect. The requests that measure it are included in the CPU time of the sync.
"""

import json
import multiprocessing
import random
import socket
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from typing import NamedTuple

import psutil

from benchmarks.cluster import lag
from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, HOST, TOKEN, Node, ServerError, ask, closing_all
from benchmarks.harness.wire import key_of, random_sets
from benchmarks.single_node.million import read_some
from benchmarks.single_node.processor import Turn, cost, processor_seconds, take_turns, until_idle
from benchmarks.single_node.throughput import fill
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.launcher import own_cores, pin

RATE = 500
"""The number of writes per second while the delay until they reach the linked node is measured."""
LONG_LINE = 0.1
"""The latency of the long-distance link in each direction, in seconds."""
SMALL = 10_000
"""The number of keys in the small database."""
CHANGES = 1_000
PATIENCE = 900.0
_LOGIN = b"other-site other-site-token"


class Line(FaultProxy):
    """A TCP proxy in front of a node, which adds latency and can be cut.

    :param delay: the latency in each direction, in seconds.
    :ivar url: the URL to which the other site connects.
    """

    def __init__(self, node: Node, delay: float) -> None:
        super().__init__(node.web_address[1])
        self.request_delay = self.response_delay = delay
        self.url = f"ws://{HOST}:{self.port}/v1/ws"

    def cut(self) -> None:
        """Break the connection, and wait until the other site reconnects.

        The new connection is held until :meth:`heal`, so the reconnect back-off is not measured.
        """
        accepted = self.accepted
        self.switch("delays")
        self.disconnect()
        sets.wait_until(lambda: self.accepted > accepted, "the next attempt of the link")

    def heal(self) -> None:
        """Forward connections again."""
        self.switch("open")


class Pair(NamedTuple):
    """The two nodes of a linked database, and the TCP proxy between them."""

    source: Node
    receiver: Node
    line: Line

    def link(self, url: str) -> None:
        """Link the receiver's database to the source at ``url``, and wait until both are in
        sync."""
        self.receiver.admin(b"link-db %b %b %b" % (DATABASE, url.encode(), _LOGIN))
        self.settle()

    def settle(self) -> None:
        """Wait until both nodes report that their link is connected and has no lag."""
        with closing_all([self.source.connect_admin(), self.receiver.connect_admin()]) as admins:
            sets.wait_until(lambda: all(map(_is_current, admins)), "the link", PATIENCE)


def _is_current(admin: socket.socket) -> bool:
    response = ask(admin, b"link-state %b\n" % DATABASE, 2)
    links = json.loads(response.partition(b"\n")[0].partition(b" ")[2])["links"]
    return bool(links) and all(link["connected"] and not link["lag"] for link in links)


@contextmanager
def pair(bench: Bench, keys: int, delay: float = 0.0) -> Iterator[Pair]:
    """Start two sites that are not linked yet.

    :param keys: the number of keys at the source; the receiver is empty.
    :param delay: the latency of the proxy, in seconds.
    """
    with bench.node() as source, bench.made_node() as receiver, ExitStack() as end:
        receiver.cores = own_cores()
        receiver.start()
        fill(bench, source, keys)
        with source.admin_session() as run_command:
            run_command(b"use-db %b %b" % (DATABASE, TOKEN))
            run_command(b"create-user " + _LOGIN)
            run_command(b"set-permissions %b s *" % _LOGIN.split()[0])
        line = Line(source, delay)
        end.callback(line.close)
        yield Pair(source, receiver, line)


def run(bench: Bench) -> Iterator[Row]:
    """Measure linked databases: write latency, propagation delay, first sync and catching up."""
    yield from _writes(bench)
    yield from _delay(bench)
    yield from _large(bench)


# -- writes ----------------------------------------------------------------------------------------


def _write_turn(bench: Bench, node: Node, costs: list[float]) -> float:
    """Write keys one at a time, and return the median response time in microseconds.

    :param costs: the CPU time of a write is appended to this list, in microseconds.
    """
    batches = random_sets(node.dialect, 1, SMALL, SMALL, random.Random(len(costs)))
    with closing_all(node.connect(1)) as (writer,):
        # Writes to a linked database never use the server's fast path. Setting a write concern
        # disables the fast path on the unlinked node too, so the two are comparable.
        if not ask(writer, b"write-concern primary\n", 1).startswith(b"ok"):
            raise ServerError("the concern was refused")
        before = processor_seconds(node)
        channel = Channel(writer, batches, record=True)
        times = bench.engine.drive([channel], bench.settings.seconds / 2).times
    costs.append((processor_seconds(node) - before) * 1e6 / len(times))
    return statistics.median(times) * 1e6


def _writes(bench: Bench) -> Iterator[Row]:
    with bench.node() as plain, pair(bench, SMALL, LONG_LINE) as sites:
        fill(bench, plain, SMALL)
        sites.link(sites.line.url)
        for name, words in (("long", f"{LONG_LINE * 1e3:.0f} ms long"), ("down", "down")):
            bench.say(f"writes while the link is {words}")
            if name == "down":
                sites.line.close()
            ours = list[float]()
            theirs = list[float]()

            def linked(costs: list[float] = ours) -> float:
                wait = _write_turn(bench, sites.source, costs)
                # Wait until the linked nodes have finished syncing, so that they take no CPU time
                # from the unlinked node, which is measured next.
                until_idle(sites.source, sites.receiver)
                return wait

            turns: list[Turn] = [linked, partial(_write_turn, bench, plain, theirs)]
            title = f"Median wait of a write, link {words}, beside no link"
            yield Row(f"links-write-{name}", title, "µs", *take_turns(turns, bench.settings.rounds))
            costs = Side(ours[1:]), Side(theirs[1:])
            yield Row(f"links-write-{name}-cost", "  CPU time", "µs", *costs)


def _delay(bench: Bench) -> Iterator[Row]:
    bench.say(f"from a write to its event at the other site, {RATE} writes a second")
    with pair(bench, SMALL) as sites:
        nodes = sites.source, sites.receiver
        sites.link(sites.source.http_url)
        with closing_all([connection for node in nodes for connection in node.connect(1)]) as (
            writer,
            watcher,
        ):
            # A link sends only the latest value of a key, so rapid writes to one key would not each
            # cause an event. Use enough keys that each is written once per second.
            keys = [key_of(at) for at in range(RATE)]
            ask(watcher, b"".join(b"watch %b\n" % key for key in keys), len(keys))
            before = [processor_seconds(node) for node in nodes]
            times = lag.moments(writer, watcher, RATE, bench.settings.seconds * 5, keys)
            delays = [event - sent for sent, _, event in times]
            used = [
                processor_seconds(node) - used_before
                for node, used_before in zip(nodes, before, strict=True)
            ]
    for name, share in (("p50", 0.5), ("p99", 0.99)):
        title = f"Write to event at the other site, {RATE} writes/s, {name}"
        yield Row(f"links-event-{name}", title, "ms", Side([percentile(delays, share) * 1e3]))
    for end, seconds in zip(("source", "receiver"), used, strict=True):
        side = Side([seconds * 1e6 / len(delays)])
        yield Row(f"links-event-{end}", f"  CPU time of a write, {end}", "µs", side)


# -- a large database ------------------------------------------------------------------------------


class Waits(NamedTuple):
    """The worst values that a client has measured while it pinged a node.

    :ivar work: the most CPU time that the node used between a ping and its response, in ms.
    :ivar clock: the longest wall-clock wait, in ms.
    :ivar memory: the node's peak memory, in bytes.
    """

    work: float
    clock: float
    memory: int


def _ping(node: Node, pipe: Connection) -> None:
    # Run on the node's core. On another core, this process could be descheduled while the node
    # keeps working, and that CPU time would be counted as the latency of a ping.
    pin(0, node.cores or own_cores())
    maximum = Waits(0.0, 0.0, 0)
    # The node is no child of this process, so `node.memory` would report that it has ended.
    process = psutil.Process(node.pid)
    with closing_all(node.connect(1)) as (probe,):
        pipe.send(None)
        while not pipe.poll(0.001):
            begin = time.monotonic()
            work = cost([node], partial(ask, probe, b"ping\n", 2), 1_000)
            clock = (time.monotonic() - begin) * 1e3
            maximum = Waits(
                max(maximum.work, work),
                max(maximum.clock, clock),
                max(maximum.memory, process.memory_info().rss),
            )
    pipe.send(maximum)


def waits_during(work: Callable[[], object], nodes: Sequence[Node]) -> list[Waits]:
    """Run ``work`` while separate processes ping the nodes, and return each node's worst
    latency."""
    context = multiprocessing.get_context("fork")
    pipes = list[Connection]()
    with ExitStack() as end:
        for node in nodes:
            ours, theirs = context.Pipe()
            process = context.Process(target=_ping, args=(node, theirs))
            process.start()
            end.callback(process.join)
            end.callback(process.kill)
            theirs.close()
            ours.recv()
            pipes.append(end.enter_context(ours))
        work()
        for pipe in pipes:
            pipe.send(None)
        return [pipe.recv() for pipe in pipes]


def _first_sync(bench: Bench, sites: Pair) -> Iterator[Row]:
    keys = bench.settings.keys
    nodes = (sites.source, sites.receiver)
    bench.say(f"first sync of {keys:,} keys")
    until_idle(*nodes)
    before = [(node.memory(), processor_seconds(node)) for node in nodes]
    begin = time.monotonic()
    waits = waits_during(partial(sites.link, sites.line.url), nodes)
    yield Row("links-first", f"First sync of {keys:,} keys", "s", Side([time.monotonic() - begin]))
    for at, end in enumerate(("source", "receiver")):
        name = f"links-first-{end}"
        used = processor_seconds(nodes[at]) - before[at][1]
        yield Row(f"{name}-cost", f"  CPU time, {end}", "s", Side([used]))
        yield Row(f"{name}-wait", f"  longest wait, {end}", "ms", Side([waits[at].work]))
        yield Row(f"{name}-clock", "  the same in wall-clock time", "ms", Side([waits[at].clock]))
    grown = [wait.memory - memory for wait, (memory, _) in zip(waits, before, strict=True)]
    yield Row("links-first-memory", "  extra memory, source", "MB", Side([grown[0] / 1e6]))
    yield Row("links-first-key", "  memory of a key, receiver", "B", Side([grown[1] / keys]))
    read_some(bench, sites.receiver)


def _catch_up(bench: Bench, sites: Pair, keys: int, costs: list[float]) -> Turn:
    """Return a function that cuts the link, changes keys at the source, and restores the link.

    The function returns the milliseconds from restoring the link until the receiver has all
    changes.

    :param costs: the CPU time that both nodes use to catch up is appended to this list, in
        milliseconds.
    """
    nodes = (sites.source, sites.receiver)
    rng = random.Random(keys)

    def turn() -> float:
        sites.line.cut()
        changed = [key_of(key_number) for key_number in rng.sample(range(keys), CHANGES)]
        with closing_all([connection for node in nodes for connection in node.connect(1)]) as (
            writer,
            watcher,
        ):
            ask(watcher, b"".join(b"watch %b\n" % key for key in changed), CHANGES)
            ask(writer, b"".join(b"set %b %d\n" % (key, len(costs)) for key in changed), CHANGES)
            until_idle(*nodes)
            events = lag.Counted(watcher, lag.EVENT)
            begin = time.monotonic()
            before = sum(map(processor_seconds, nodes))
            sites.line.heal()
            while len(events.times) < CHANGES:
                events.read()
        sites.settle()
        costs.append((sum(map(processor_seconds, nodes)) - before) * 1e3)
        return (events.times[-1] - begin) * 1e3

    return turn


def _large(bench: Bench) -> Iterator[Row]:
    keys = bench.settings.keys
    with pair(bench, keys) as large, pair(bench, SMALL) as small:
        yield from _first_sync(bench, large)
        bench.say(f"catching up with {CHANGES:,} changes")
        small.link(small.line.url)
        ours = list[float]()
        theirs = list[float]()
        turns = [_catch_up(bench, large, keys, ours), _catch_up(bench, small, SMALL, theirs)]
        title = f"Catch up with {CHANGES:,} changes, {keys:,} keys beside {SMALL:,}"
        yield Row("links-catch-up", title, "ms", *take_turns(turns, bench.settings.rounds))
        costs = Side(ours[1:]), Side(theirs[1:])
        yield Row("links-catch-up-cost", "  CPU time of both sites", "ms", *costs)
