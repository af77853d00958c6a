"""How long a node takes to catch up with its primary.

- *full*: an empty node joins a replica set of two with a million keys. The log has been trimmed, so
  the node needs a full sync. Meanwhile one client writes at the primary and another pings the new
  node, each one request at a time, and their longest waits show how much the sync delays other
  clients. The CPU times of both nodes (including the receiver's start) show how long the sync would
  take on separate machines. The memory of both is sampled every 20 milliseconds, and the peak is
  reported relative to the memory that the data needs.
- *partial*: the new node is stopped, misses 100,000 writes, and is started again.

A sync that resumes after a lost connection is not measured.
"""

import socket
import threading
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, Node, ServerError, ask, closing_all, receive_lines
from benchmarks.harness.wire import KEY_SPACE, sets_in_order
from benchmarks.single_node.throughput import fill

LOOK = 0.02
SYNC_PATIENCE = 300.0
SETTINGS = {"NUN_DECLUTTER_INTERVAL": "1000000", "NUN_MAX_OP_LOG_SIZE": "64MiB"}
"""Settings for a small log, which is soon trimmed so that a new node needs a full sync."""


def run(bench: Bench) -> Iterator[Row]:
    """Measure the time and memory that a node needs for a full and a partial sync from its
    primary."""
    keys = bench.settings.keys
    with ExitStack() as running:
        # Do not pin the nodes to one core. The sender and the receiver work at the same time, and
        # the only other load is two clients that measure latency.
        nodes = [running.enter_context(bench.made_node(SETTINGS, False)) for _ in range(3)]
        primary, second, other = nodes
        sets.introduce(nodes)
        sets.start([primary, second])
        _wait(primary, second)
        bench.say(f"full sync of {keys:,} keys")
        fill(bench, primary, keys)
        primary.admin(b"snapshot true $admin|" + DATABASE)
        primary.admin(b"oplog-clean 0", b"oplog-clean")
        highest = yield from _full(primary, other)
        bench.say("partial sync")
        other.stop()
        ring = sets_in_order(primary.dialect, 100, 0, KEY_SPACE)
        with closing_all(primary.connect(1)) as (connection,):
            limit = KEY_SPACE // 100
            bench.engine.drive([Channel(connection, ring, limit=limit)], SYNC_PATIENCE)
        begin = time.monotonic()
        started = other.start(other.listens)
        _wait(primary, other)
        took = time.monotonic() - begin
        title = f"Start and catch up with {KEY_SPACE:,} sets"
        yield Row("sync-partial", title, "s", Side([took]))
        yield Row("sync-catch-up", "  of that, once it listens", "s", Side([took - started]))
        # A process seldom returns freed memory to the operating system. So use the restarted node,
        # which has not done a full sync, as the baseline for the memory that the data needs.
        there = other.memory()
        notes = {"after": there / 1e6, "highest": highest / 1e6}
        side = Side([max(0, highest - there) / 1e6], notes=notes)
        yield Row("sync-memory-receiver", "Extra memory in a full sync, receiver", "MB", side)


def _full(primary: Node, other: Node) -> Generator[Row, None, int]:
    """Start the empty node ``other``, yield measurements of its full sync, and return its peak
    memory."""
    before = primary.memory()
    cpu_before = primary.cpu()
    begin = time.monotonic()
    other.start(other.listens)
    looks = Looks([primary, other])
    (writer,) = primary.connect(1)
    probes = [Probe(writer, b"set probe x\n", 1), Probe(_reach(other), b"ping\n", 2)]
    try:
        _wait(primary, other)
        took = time.monotonic() - begin
        cpu = primary.cpu() - cpu_before, other.cpu()
    finally:
        for probe in probes:
            probe.stop()
        looks.stop()
    yield Row("sync-full", "Full sync to an empty node", "s", Side([took]))
    for end, seconds in zip(("sender", "receiver"), cpu, strict=True):
        yield Row(f"sync-cpu-{end}", f"  CPU time of the {end}", "s", Side([seconds]))
    grown = (looks.highest[0] - before) / 1e6
    notes = {"before": before / 1e6, "highest": looks.highest[0] / 1e6}
    yield Row("sync-memory-sender", "  extra memory, sender", "MB", Side([grown], notes=notes))
    for probe, end in zip(probes, ("primary", "receiver"), strict=True):
        side = Side([probe.longest * 1000], notes={"count": float(probe.count)})
        yield Row(f"sync-wait-{end}", f"  longest wait at the {end}", "ms", side)
    return looks.highest[1]


def _wait(primary: Node, other: Node) -> None:
    sets.wait_until(partial(sets.follows, primary, other), "the sync", SYNC_PATIENCE)


def _reach(node: Node) -> socket.socket:
    """Open a connection to a node that has no database yet."""
    host, port = node.address.split(":")
    connection = socket.create_connection((host, int(port)))
    receive_lines(connection, 1)
    return connection


class Looks:
    """Samples the memory of servers, in a thread.

    :ivar highest: the peak memory of each server, in bytes.
    """

    def __init__(self, servers: list[Node]) -> None:
        self.highest = [server.memory() for server in servers]
        self._servers = servers
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._over.wait(LOOK):
            now = [server.memory() for server in self._servers]
            self.highest = [max(pair) for pair in zip(self.highest, now, strict=True)]

    def stop(self) -> None:
        """Stop sampling."""
        self._over.set()
        self._thread.join()


class Probe:
    """Sends the same request to a node again and again, in a thread.

    :param connection: the connection to the node, which :meth:`stop` closes.
    :param newlines: the number of newlines in a response.
    :ivar longest: the longest wait for a response, in seconds.
    """

    def __init__(self, connection: socket.socket, request: bytes, newlines: int) -> None:
        self.longest = 0.0
        self.count = 0
        self._request = request
        self._newlines = newlines
        self._over = False
        self._problem: Exception | None = None
        self._connection = connection
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._ask()
        except (OSError, ServerError) as problem:
            self._problem = problem

    def _ask(self) -> None:
        while not self._over:
            begin = time.monotonic()
            response = ask(self._connection, self._request, self._newlines)
            if not response.endswith(b"ok \n"):
                raise ServerError(f"a probe got the response {response!r}")
            self.longest = max(self.longest, time.monotonic() - begin)
            self.count += 1
            time.sleep(0.001)

    def stop(self) -> None:
        """Stop the thread, and close the connection.

        :raise ServerError: a request has failed, so the longest wait is meaningless.
        """
        self._over = True
        self._thread.join()
        self._connection.close()
        if self._problem is not None:
            raise ServerError(f"a probe failed: {self._problem}")
