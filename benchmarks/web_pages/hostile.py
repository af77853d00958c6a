"""A well-behaved client among thousands of hostile connections, and the memory of the node.

There are four kinds of hostile connections, in equal numbers:

- One begins a WebSocket handshake and never finishes it. It reconnects when the node times it out.
- One watches a key that changes all the time, and never reads.
- One sends a command byte by byte, and never ends it.
- One begins a message of a megabyte, sends a tenth of it, and stops.

Meanwhile the well-behaved client writes and reads a hundred times a second, without waiting for
earlier responses. Each response time is counted from when the request was due to be sent.

The target for the wait is a time and not a ratio, and a slow core misses it several times over.
"""

import contextlib
import select
import socket
import struct
import time
from collections import deque
from collections.abc import Iterator

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.servers import Node, closing_all

BEGUN = b"GET / HTTP/1.1\r\nHost: hostile\r\nUpgrade: websocket\r\n"
MESSAGE = 1_000_000
SENT = MESSAGE // 10
CHANGES = 10
"""How many times per second the key that the attackers watch is changed."""
EXCHANGES = 100
"""How many times per second the well-behaved client sends a write and a read."""
ARRIVAL = 4
"""Seconds that the node needs to process the attackers' initial data, a quarter of a gigabyte."""
LINES = 3
"""The number of lines in the responses to one write and one read."""
VALUE = b"x" * 1_000
BYTES = 2_000
"""The bytes a second that all slow writers send together."""


def run(bench: Bench) -> Iterator[Row]:
    """Measure a well-behaved client's latency and the node's memory among hostile connections."""
    count = bench.settings.hostile
    bench.say(f"{count:,} hostile connections")
    with bench.node() as node, contextlib.ExitStack() as stack:
        (good,) = stack.enter_context(closing_all(node.connect(1)))
        before = _waits(good, bench.settings.seconds)
        hostile = _Hostile(node, count // 4)
        stack.callback(hostile.close)
        waits, maximum = _measure(bench, node, good, hostile)
        closed = hostile.gone()
    title = f"{count:,} hostile connections"
    memory = Side([maximum / 1e6], notes={"count": float(len(waits)), "closed": float(closed)})
    yield Row("hostile-memory", f"{title}: memory of the node", "MB", memory)
    first = ARRIVAL * EXCHANGES
    for name, what, samples, share in (
        ("p99", "p99", waits[first:], 0.99),
        ("worst", "worst", waits[first:], 1.0),
        ("arrival", f"p99 while they come ({ARRIVAL} s)", waits[:first], 0.99),
    ):
        side = Side([percentile(samples, share) * 1000])
        yield Row(f"hostile-{name}", f"{title}: wait of a client, {what}", "ms", side)
    alone = Side([percentile(before, 0.99) * 1000])
    yield Row("hostile-alone", "The same client alone, p99", "ms", alone)


class _Hostile:
    """The hostile connections, a quarter of each kind."""

    def __init__(self, node: Node, each: int) -> None:
        self._node = node
        self.half_open = [node.open_web() for _ in range(each)]
        for peer_socket in self.half_open:
            peer_socket.sendall(BEGUN)
        self.deaf = node.connect(each)
        for peer_socket in self.deaf:
            peer_socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            peer_socket.sendall(b"watch hostile\n")
        self.slow = node.connect(each)
        self.giant = node.connect_web(each)
        head = bytes((0x81, 0x80 | 127)) + struct.pack(">Q", MESSAGE) + bytes(4)
        for peer_socket in self.giant:
            with contextlib.suppress(OSError):
                peer_socket.sendall(head + bytes(SENT))
        self._next = 0

    def go_on(self, count: int) -> None:
        """Send one byte on each of ``count`` slow connections, and reopen timed-out handshakes."""
        for _ in range(count):
            with contextlib.suppress(OSError):
                self.slow[self._next % len(self.slow)].send(b"x")
            place = self._next % len(self.half_open)
            self._next += 1
            if _is_gone(self.half_open[place]):
                self.half_open[place].close()
                self.half_open[place] = self._node.open_web()
                self.half_open[place].sendall(BEGUN)

    def gone(self) -> int:
        """Return how many connections with an unfinished command or message the node has closed."""
        return sum(map(_is_gone, (*self.giant, *self.slow)))

    def close(self) -> None:
        for peer_socket in (*self.half_open, *self.deaf, *self.slow, *self.giant):
            peer_socket.close()


def _is_gone(connection: socket.socket) -> bool:
    connection.setblocking(False)
    try:
        return connection.recv(1, socket.MSG_PEEK) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def _waits(good: socket.socket, seconds: float) -> list[float]:
    client = _Client(good)
    end = time.monotonic() + seconds
    # Wait for all responses, or the next user of this connection would mistake one for its own.
    while time.monotonic() < end or client.is_waiting:
        client.go_on(0.0002)
    return client.waits


class _Client:
    """The well-behaved client.

    :ivar waits: the response times so far, in seconds.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._due = time.monotonic()
        self._asked: deque[float] = deque()
        self._lines = 0
        self.waits: list[float] = []

    @property
    def is_waiting(self) -> bool:
        """Whether a request is pending."""
        return bool(self._asked)

    def go_on(self, patience: float) -> None:
        """Send the requests that are due, and wait up to ``patience`` seconds for responses."""
        while time.monotonic() >= self._due:
            self._connection.sendall(b"set mine 1\nget mine\n")
            self._asked.append(self._due)
            self._due += 1.0 / EXCHANGES
        if not select.select([self._connection], [], [], patience)[0]:
            return
        self._lines += self._connection.recv(65536).count(b"\n")
        now = time.monotonic()
        while self._lines >= LINES:
            self._lines -= LINES
            self.waits.append(now - self._asked.popleft())


def _measure(
    bench: Bench, node: Node, good: socket.socket, hostile: _Hostile
) -> tuple[list[float], int]:
    """Return the response times of the well-behaved client, and the node's peak memory."""
    client = _Client(good)
    (writer,) = node.connect(1)
    maximum = node.memory()
    changes = 0
    sent = 0
    begin = looked = time.monotonic()
    seconds = max(bench.settings.seconds * 10, 2 * ARRIVAL)
    while (now := time.monotonic()) < begin + seconds:
        client.go_on(0.001)
        if changes < (now - begin) * CHANGES:
            # A separate connection changes the watched key, and its responses are never read.
            writer.sendall(b"set hostile " + VALUE + b"\n")
            changes += 1
        slow = int((now - begin) * BYTES) - sent
        hostile.go_on(min(slow, 50))
        sent += slow
        if now > looked + 0.2:
            looked = now
            maximum = max(maximum, node.memory())
    writer.close()
    return client.waits, maximum
