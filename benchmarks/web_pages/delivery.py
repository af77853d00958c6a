"""Measures how soon a change reaches the watchers of a pattern, and what that costs other clients.

The node's watchers are visitors who watch one pattern over WebSocket, and respond to pings at once.
Those of Redis use ``PSUBSCRIBE``. A writer makes 100 writes a second, at random times. There are
three phases:

1. The time from a write to a watcher is measured. The same code reads the watchers of both servers.
   It times twenty of them, and empties the sockets of the rest in rotation, so that the load
   generator does not delay what it measures.
2. A further client, the *bystander*, sends a single ``set`` every 10 ms.
3. A *bulk writer* sends batches of 100 writes as fast as it can. The figure is its rate, as a share
   of the rate that it reaches without deliveries.

With 1,000 watchers, the writer causes 100,000 deliveries a second. On a slow core, neither server
can send that many singly, as the group ``fanout`` shows. A change then waits for earlier ones,
which multiplies the node's higher cost of a delivery, so the node misses both targets there.
"""

import random
import re
import selectors
import socket
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.load import Channel, Outcome
from benchmarks.harness.servers import (
    PATIENCE,
    Node,
    RedisServer,
    ServerError,
    ask,
    closing_all,
    receive_lines,
)
from benchmarks.harness.wire import Redis, once, resp, sets_in_order
from benchmarks.single_node.fanout import PONG
from benchmarks.single_node.processor import until_idle
from benchmarks.web_pages import json_dialect, rules

WATCHERS = (20, 200, 1_000)
TIMED_WATCHERS = 20
WRITES_PER_SECOND = 100
DRAINED_PER_WRITE = 10
BULK_DEPTH = 100
BULK_KEYS = 10_000
BYSTANDER_INTERVAL = 0.01
RULES = '[keys."fan/{id}"]\nlist = "anyone"\n'
ROWS = {
    "p50": ("From a write to one of {:,} watchers, p50", "ms"),
    "p99": ("  p99", "ms"),
    "cpu": ("  CPU use of the server", "%"),
    "bulk": ("  share of its rate that a bulk writer keeps", "%"),
    "bystander-p50": ("  a single write of a bystander, p50", "ms"),
    "bystander-p95": ("  a single write of a bystander, p95", "ms"),
}
_TIMESTAMP = re.compile(rb"<([0-9.]+)>")


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the node beside Redis, or beside the revision in the directory ``earlier``."""
    # The targets depend on the baseline, so the names of the rows do too.
    prefix = "delivery-compared" if earlier else "delivery"
    with running_servers(bench, earlier) as servers:
        for count in WATCHERS:
            bench.say(f"delivery to {count:,} watchers")
            with ExitStack() as opened:
                workloads = [_Workload(bench, server, count, opened) for server in servers]
                turns = [partial(_take_turn, workload, workloads) for workload in workloads]
                alternate(turns, bench.settings.rounds)
            for name, (title, unit) in ROWS.items():
                sides = [Side(workload.figures[name]) for workload in workloads]
                yield Row(f"{prefix}-{count}-{name}", title.format(count), unit, *sides)


@contextmanager
def running_servers(bench: Bench, earlier: Path | None) -> Iterator[list[Node | RedisServer]]:
    """Start the node and its baseline, and let visitors watch ``fan/*`` on each node."""
    with bench.node() as node, bench.baseline(earlier) as baseline:
        servers = [server for server in (node, baseline) if server is not None]
        for server in servers:
            if isinstance(server, Node):
                rules.admit_visitors(server, RULES)
        yield servers


def _take_turn(measured: _Workload, workloads: list[_Workload]) -> None:
    # A node may have to wait for its next turn for longer than it waits for a pong.
    for workload in workloads:
        send_pongs(workload.server, workload.watchers)
    measured.measure()


def watch(server: Node | RedisServer, number: int) -> socket.socket:
    """Connect a watcher of the pattern ``fan/*``. On a node, it is the visitor ``number``."""
    if isinstance(server, Node):
        watcher = rules.visitor(server, number)
        json_dialect.call(watcher, json_dialect.framed("watch", patterns=["fan/*"]))
    else:
        (watcher,) = server.connect(1)
        ask(watcher, resp(b"PSUBSCRIBE", b"fan/*"), 6)
    # With a timeout, Python would wait for data in spite of MSG_DONTWAIT.
    watcher.settimeout(None)
    return watcher


def drain(server: Node | RedisServer, watcher: socket.socket) -> bytes:
    """Return what has arrived, without waiting, and confirm it as a browser does."""
    with suppress(BlockingIOError):
        if isinstance(server, Node):
            return b"".join(json_dialect.receive(watcher, confirms=True, flags=socket.MSG_DONTWAIT))
        if data := watcher.recv(1 << 16, socket.MSG_DONTWAIT):
            return data
        raise ServerError("the server has disconnected a watcher")
    return b""


def send_pongs(server: Node | RedisServer, watchers: list[socket.socket]) -> None:
    """Keep watchers connected, since they ignore the periodic pings."""
    if isinstance(server, Node):
        for watcher in watchers:
            watcher.sendall(PONG)
        # Reading the pongs must not delay the next measurement.
        until_idle(server)


class _Workload:
    """The clients of one server, and their figures for each round."""

    def __init__(
        self, bench: Bench, server: Node | RedisServer, count: int, opened: ExitStack
    ) -> None:
        self.figures: dict[str, list[float]] = defaultdict(list)
        self._bench = bench
        self.server = server
        # Both servers get their writes at the same random times.
        self._random = random.Random(1)
        self.watchers = [opened.enter_context(watch(server, number)) for number in range(count)]
        step = count // TIMED_WATCHERS
        self._timed = self.watchers[step // 2 :: step]
        self._untimed = deque(set(self.watchers) - set(self._timed))
        self._writer, other = opened.enter_context(closing_all(server.connect(2)))
        self._bulk = Channel(other, sets_in_order(server.dialect, BULK_DEPTH, 0, BULK_KEYS))
        single_write = once(server.dialect.set(b"bystander", b"1"))
        self._bystander = Channel(other, single_write, record=True, paced=True)
        # New keys cost more than existing ones, so they are created before the measurement.
        fill = Channel(other, self._bulk.ring, limit=BULK_KEYS // BULK_DEPTH)
        bench.engine.drive([fill], PATIENCE)

    def measure(self) -> None:
        """Add one round to ``figures``."""
        waits = self._during_deliveries(self._bystander, BYSTANDER_INTERVAL).times
        self.figures["bystander-p50"].append(1000 * percentile(waits, 0.5))
        self.figures["bystander-p95"].append(1000 * percentile(waits, 0.95))

        start = time.monotonic()
        cpu_before = self.server.cpu()
        delays = self._deliver()
        cpu_seconds = self.server.cpu() - cpu_before
        self.figures["cpu"].append(100 * cpu_seconds / (time.monotonic() - start))
        self.figures["p50"].append(1000 * percentile(delays, 0.5))
        self.figures["p99"].append(1000 * percentile(delays, 0.99))

        alone = self._bench.engine.drive([self._bulk], self._bench.settings.seconds / 2)
        shared = self._during_deliveries(self._bulk)
        full_rate = alone.batches[0] / alone.seconds
        kept_rate = shared.batches[0] / shared.seconds
        self.figures["bulk"].append(100 * kept_rate / full_rate)

    def _during_deliveries(self, channel: Channel, tick: float = 0.0) -> Outcome:
        seconds = self._bench.settings.seconds
        with ThreadPoolExecutor(1) as thread:
            outcome = thread.submit(self._bench.engine.drive, [channel], seconds, tick)
            self._deliver()
            return outcome.result()

    def _deliver(self) -> list[float]:
        """Write at random times, and return the seconds from each write to each timed watcher."""
        seconds = self._bench.settings.seconds
        writes = max(1, round(seconds * WRITES_PER_SECOND))
        start = time.monotonic()
        due = deque(sorted(start + self._random.uniform(0, seconds) for _ in range(writes)))
        delays: list[float] = []
        unparsed = dict.fromkeys(self._timed, b"")
        with selectors.DefaultSelector() as poller:
            for watcher in self._timed:
                poller.register(watcher, selectors.EVENT_READ, watcher)
            while len(delays) < writes * len(self._timed):
                if time.monotonic() > start + seconds + PATIENCE:
                    raise ServerError("a change did not arrive")
                while due and due[0] <= time.monotonic():
                    due.popleft()
                    self._drain_some()
                    self._write(b"fan/%d" % len(due))
                for ready, _ in poller.select(due[0] - time.monotonic() if due else 1.0):
                    data = unparsed[ready.data] + drain(self.server, ready.data)
                    unparsed[ready.data] = data.rpartition(b">")[2]
                    now = time.monotonic()
                    # The initial state of a watch has the timestamps of earlier measurements.
                    sent_times = map(float, _TIMESTAMP.findall(data))
                    delays += [now - sent for sent in sent_times if sent >= start]
        lines_per_write = 1 if isinstance(self.server, Node) else 2
        receive_lines(self._writer, writes * lines_per_write)
        return delays

    def _drain_some(self) -> None:
        for _ in range(min(DRAINED_PER_WRITE, len(self._untimed))):
            drain(self.server, self._untimed[0])
            self._untimed.rotate()

    def _write(self, key: bytes) -> None:
        value = b"<%f>" % time.monotonic()
        if isinstance(self.server, Node):
            self._writer.sendall(self.server.dialect.set(key, value).data)
        else:
            self._writer.sendall(Redis().set_and_publish(key, value).data)
