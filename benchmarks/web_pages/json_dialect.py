"""Benchmarks of the JSON-RPC protocol: watchers of patterns, and bursts of work.

JSON frames have no newlines, so the load generator detects complete responses by counting hyphens:
a key's version contains one, and an error none. It does not inflate, so it suits only messages of
up to 1 KiB. All other code reads with ``receive``.
"""

import json
import random
import re
import selectors
import signal
import socket
import struct
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import (
    DATABASE,
    PATIENCE,
    TOKEN,
    Node,
    ServerError,
    ask,
    closing_all,
)
from benchmarks.harness.wire import (
    KEY_SPACE,
    PING,
    TEXT,
    Ring,
    frame,
    once,
    random_sets,
    split_frames,
    words,
)
from benchmarks.single_node import fanout, throughput
from benchmarks.web_pages import reconnect

WATCHERS = 1_000
HYPHEN = b"-"
CHANGE = Ring([], 0, 1, 0, b"k")
"""Counts changes by the letter k of ``"key"``, which a heartbeat lacks. The watched key and its
value must not contain that letter."""
_SENT = re.compile(rb'"value":"at([0-9.]+)')


def message(method: str, **params: Any) -> bytes:
    """Encode a request as the JavaScript client does."""
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return json.dumps(request, separators=(",", ":")).encode()


def framed(method: str, **params: Any) -> bytes:
    """Encode a request in a WebSocket frame."""
    return frame(message(method, **params), b"\x5a\xa5\x0f\xf0")


def login(**names: str) -> bytes:
    """Encode the login request."""
    return framed("login", database=DATABASE.decode(), token=TOKEN.decode(), **names)


def receive(page: socket.socket, *, confirms: bool = False, flags: int = 0) -> list[bytes]:
    """Read up to the end of a frame, and return the inflated messages, of which there may be none.

    :param confirms: whether to respond to the pings of flow control. A client that has responded
        once must go on, or the node holds its changes back.
    :param flags: the flags of the first ``recv``.
    :raise ServerError: the connection was closed.
    """
    frames, rest = split_frames(_read(page, flags))
    while rest:
        more, rest = split_frames(rest + _read(page))
        frames += more
    for opcode, payload in frames:
        if confirms and opcode == PING and payload:
            page.sendall(b"\x8a" + frame(payload, bytes(4))[1:])
    return [payload for opcode, payload in frames if opcode == TEXT]


def _read(connection: socket.socket, flags: int = 0) -> bytes:
    if data := connection.recv(1 << 16, flags):
        return data
    raise ServerError("a client was disconnected")


def call(
    page: socket.socket, request: bytes, text: bytes = b'"result"', *, confirms: bool = False
) -> bytes:
    """Send a request, and return the first message that contains ``text``.

    :param confirms: as for ``receive``.
    :raise ServerError: an error has arrived, or the connection was closed.
    """
    page.sendall(request)
    while True:
        for received in receive(page, confirms=confirms):
            if b'"error"' in received:
                raise ServerError(f"a client got {received[-200:]!r}")
            if text in received:
                return received


def _request(connection: socket.socket, request: bytes, end: bytes) -> None:
    """Send an HTTP request, and read until ``end`` has arrived."""
    connection.sendall(request)
    data = b""
    while end not in data:
        data = data[-200:] + _read(connection)
        if b'"error"' in data:
            raise ServerError(f"a client got {data[-200:]!r}")


def open_page(node: Node) -> socket.socket:
    """Open a WebSocket with the handshake of a browser."""
    page = node.open_web()
    _request(page, reconnect.UPGRADE % b"/v1/ws", b"\r\n\r\n")
    return page


def connect(node: Node, *patterns: str) -> socket.socket:
    """Open a WebSocket, log in, and watch some patterns."""
    page = open_page(node)
    call(page, login(session=f"{random.getrandbits(64):x}"))
    for at in range(0, len(patterns), 1_000):
        call(page, framed("watch", patterns=patterns[at : at + 1_000]))
    return page


def open_stream(node: Node, pattern: str) -> socket.socket:
    """Open a stream of server-sent events that watches a pattern."""
    stream = node.open_http()
    line = b"GET /v1/db/%b/events?watch=%b HTTP/1.1\r\n" % (DATABASE, pattern.encode())
    headers = b"Host: 127.0.0.1\r\nAuthorization: Bearer %b\r\n\r\n" % TOKEN
    _request(stream, line + headers, b'"reset":')
    return stream


def run(bench: Bench, group: str) -> Iterator[Row]:
    """Run the benchmarks that ``GROUPS`` lists under the name ``group``, each on a new node."""
    for measure in GROUPS[group]:
        bench.say(f"JSON dialect: {measure.__name__.replace('_', ' ').strip()}")
        with bench.node() as node:
            yield from measure(bench, node)


# -- sets ------------------------------------------------------------------------------------------


def _many_patterns(bench: Bench, node: Node) -> Iterator[Row]:
    """Measure the time of a ``set`` at full load, while a client watches 10,000 patterns.

    The prefixes of those patterns have 50 different lengths.
    """
    patterns = [f"key:{'x' * (number % 50)}/{number}/*" for number in range(10_000)]
    batches = random_sets(node.dialect, 100, KEY_SPACE, KEY_SPACE, random.Random(1))
    with connect(node, *patterns):
        speed = throughput.drive(bench, node.connect(10), batches)
    yield Row("patterns", "A set beside 10,000 patterns", "µs", Side([1e6 / speed]))


# -- watchers --------------------------------------------------------------------------------------


def pattern_watchers(node: Node, count: int) -> tuple[list[socket.socket], Ring]:
    """Connect watchers of a pattern, and return them with the description of one event."""
    return [connect(node, "fan/*") for _ in range(count)], CHANGE


def run_fan_out(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the fan-out of a pattern to watchers of the JSON dialect, beside Redis.

    The method is that of the group ``fanout``. For the last row, another process computes on the
    servers' core.

    A delivery costs about as much CPU time as a classic one, and the rate misses its target for the
    reasons that the group ``fanout`` gives. All watchers share one encoded message, and about two
    thirds of the time go to the system call that sends it.

    :param earlier: the source tree of an earlier revision that takes the place of Redis, if any.
    """
    bench.say("JSON dialect: fan-out")
    with bench.node() as node, bench.baseline(earlier) as baseline, ExitStack() as opened:
        loads = [
            fanout.FanOut(bench, server, WATCHERS, opened, pattern_watchers)
            for server in (node, baseline)
            if server is not None
        ]
        rates = bench.turns([(load.server, load.rate) for load in loads])
        yield Row("patterns-fanout", "Fan-out, 1,000 watchers of a pattern", "/s", *rates)
        delays = bench.turns([(load.server, load.paced_delay) for load in loads])
        yield Row("patterns-latency", "  write to last delivery, 100 writes/s", "ms", *delays)
        with bench.competitor():
            rates = bench.turns([(load.server, load.rate) for load in loads])
        yield Row("patterns-shared-core", "  fan-out on a core that is shared", "/s", *rates)


def _stalled_reader(bench: Bench, node: Node) -> Iterator[Row]:
    """Measure the delay for 1,000 watchers in 100 rooms, at 1,000 writes a second.

    A further client watches all rooms, and never reads. The baseline is the same without it.
    """
    grown: list[float] = []
    filler = words(10_000, random.Random(1)).encode()

    def turn(has_stalled: bool) -> float:
        with closing_all([connect(node, "room/*")] if has_stalled else []):
            before = node.memory()
            # Fill the kernel's socket buffers first. They hold several megabytes, and until they
            # are full the node does not notice that a client has stopped reading. These
            # writes are about 8 MB after compression. Each waits for its response, because the node
            # would merge pipelined writes into one change.
            for _ in range(1_700):
                ask(writer, b"set room/none %b\n" % filler, 1)
            p99 = percentile(_delays(writer, pages, bench.settings.seconds), 0.99)
            grown.extend([(node.memory() - before) / 1e6] * has_stalled)
        return p99 * 1000

    with (
        closing_all([connect(node, f"room/{at % 100}/*") for at in range(WATCHERS)]) as pages,
        closing_all(node.connect(1)) as (writer,),
    ):
        without, stalled = bench.turns(
            [(node, partial(turn, has_stalled_reader)) for has_stalled_reader in (False, True)]
        )
    yield Row(
        "patterns-stalled-p99", "p99 of watchers, one stalled beside none", "ms", stalled, without
    )
    yield Row("patterns-stalled-memory", "  the node grows by", "MB", Side([max(grown)]))


def _delays(writer: socket.socket, pages: list[socket.socket], seconds: float) -> list[float]:
    """Write 1,000 times a second, and return the seconds from each write to each of its
    watchers."""
    delays: list[float] = []
    with selectors.DefaultSelector() as poller:
        for page in pages:
            page.sendall(fanout.PONG)
            poller.register(page, selectors.EVENT_READ, page)
        begin = time.monotonic()
        for at in range(int(seconds * 1000)):
            time.sleep(max(0.0, begin + at / 1000 - time.monotonic()))
            ask(writer, b"set room/%d/k at%f%b\n" % (at % 100, time.monotonic(), b"x" * 500), 1)
            while len(delays) < (at + 1) * len(pages) // 100:
                if time.monotonic() > begin + PATIENCE:
                    raise ServerError("a change did not arrive")
                for ready, _ in poller.select(1.0):
                    sent = _SENT.findall(b"".join(receive(ready.data)))
                    delays += [time.monotonic() - float(sent_at) for sent_at in sent]
    return delays


# -- bursts of work --------------------------------------------------------------------------------


def _beside(bench: Bench, node: Node, work: Callable[[], object]) -> tuple[float, list[float], int]:
    """Run ``work`` while another client writes.

    :return: the seconds of the work, the milliseconds of each write, and the bytes by which the
        node's memory grew.
    """
    waits: list[float] = []
    with closing_all(node.connect(1)) as (other,), ThreadPoolExecutor(1) as thread:
        probe = Channel(other, once(node.dialect.set(b"probe", b"1")), record=True, paced=True)
        maximum = before = node.memory()
        begin = time.monotonic()
        done = thread.submit(work)
        while not waits or not done.done():
            waits += [wait * 1000 for wait in bench.engine.drive([probe], 0.05, 0.002).times]
            maximum = max(maximum, node.memory())
        done.result()
    return time.monotonic() - begin, waits, maximum - before


def _return_after_a_kill(bench: Bench, node: Node) -> Iterator[Row]:
    """Measure how clients resume their watches after the node was killed.

    Each client has missed up to 20 changes of its 1,000 keys, among 2,000 changes of other keys.
    Another client writes meanwhile, and records its waits. A slow core misses the target time.
    """
    count = bench.settings.hostile
    positions = []
    with connect(node) as page, closing_all(node.connect(1)) as (writer,):
        ask(writer, b"".join(b"set cards/%d old\n" % at for at in range(1_000)), 1_000)
        for at in range(20):
            response = call(page, framed("watch", patterns=[]))
            positions.append(json.loads(response)["result"]["position"])
            ask(writer, b"set other 1\n" * 100 + b"set cards/%d new\n" % at, 101)
    node.stop(signal.SIGKILL)
    node.start()
    watches = [framed("watch", patterns=["cards/*"], since=position) for position in positions]
    requests = [login(session=str(at)) + watches[at % 20] for at in range(count)]
    with closing_all([]) as sockets:
        come = partial(reconnect.come_back, node, requests, sockets, b"/v1/ws", b'"reset":false}}')
        began = node.cpu()
        seconds, waits, _ = _beside(bench, node, come)
        share = (node.cpu() - began) / seconds
    yield Row("resume", f"{count:,} clients back from their positions", "s", Side([seconds], share))
    yield Row("resume-p99", "  p99 of other writes", "ms", Side([percentile(waits, 0.99)]))
    yield Row("resume-wait", "  longest wait of another write", "ms", Side([max(waits)]))


def _first_state(bench: Bench, node: Node) -> Iterator[Row]:
    """Measure how long 10 clients need to load 100,000 keys, while another client writes.

    The target for the longest wait is a time and not a ratio, so a slow core can miss it.
    """
    throughput.fill(bench, node, KEY_SPACE)
    with closing_all([connect(node) for _ in range(10)]) as pages:

        def load() -> None:
            for page in pages:
                page.sendall(framed("watch", patterns=["key:*"]))
            for page in pages:
                call(page, b"")

        seconds, waits, grown = _beside(bench, node, load)
    yield Row(
        "resume-first", "First state of 100,000 keys, each of 10 clients", "s", Side([seconds / 10])
    )
    yield Row("resume-first-memory", "  memory for each", "KB", Side([grown / 10e3]))
    yield Row("resume-first-wait", "  longest wait of another write", "ms", Side([max(waits)]))


def _reset_streams(bench: Bench, node: Node) -> Iterator[Row]:
    """Measure the stall when all event streams are reset together, as at a restart of the proxy.

    To get the worst case, the node is suspended during the resets, so that it finds all of them
    together.
    """
    count = bench.settings.streams
    with closing_all([open_stream(node, "room/*") for _ in range(count)]) as streams:
        (other,) = node.connect(1)
        probe = Channel(other, once(node.dialect.set(b"probe", b"1")), record=True, paced=True)
        # The node is stopped meanwhile. Otherwise the result would depend on how many resets
        # happen to arrive between two of its polls.
        node.send_signal(signal.SIGSTOP)
        for stream in streams:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            stream.close()
    with other:
        cpu_before = node.cpu()
        node.send_signal(signal.SIGCONT)
        waits = bench.engine.drive([probe], 3 * bench.settings.seconds, 0.002).times
    title = f"{count:,} event streams are reset: longest wait of a write"
    yield Row("resets-wait", title, "ms", Side([1000 * max(waits)]))
    yield Row("resets-cpu", "  CPU time, with those writes", "s", Side([node.cpu() - cpu_before]))


def _expiry(bench: Bench, node: Node) -> Iterator[Row]:
    """Let 100,000 keys expire within one second, while another client writes."""
    with connect(node) as page:
        # Even a slow machine must have written all keys before the first one expires.
        begin = time.monotonic() + 15.0
        for at in range(0, KEY_SPACE, 500):
            ttl = int((begin + at / KEY_SPACE - time.monotonic()) * 1000)
            sets = [{"key": f"k{at + n}", "value": 1, "ttl_ms": ttl} for n in range(500)]
            call(page, framed("transaction", operations=sets))
        call(page, framed("watch", patterns=[f"k{KEY_SPACE - 1}"]))
        time.sleep(max(0.0, begin - time.monotonic()))
        seconds, waits, _ = _beside(bench, node, lambda: call(page, b"", b"expired"))
    yield Row("expiry", "100,000 keys due in one second: all gone", "s", Side([seconds]))
    yield Row("expiry-wait", "  longest wait of another write", "ms", Side([max(waits)]))


GROUPS: dict[str, tuple[Callable[[Bench, Node], Iterator[Row]], ...]] = {
    "patterns": (_many_patterns, _stalled_reader),
    "resume": (_return_after_a_kill, _first_state),
    "resets": (_reset_streams,),
    "expiry": (_expiry,),
}
