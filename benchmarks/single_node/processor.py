"""Measures the CPU time per operation, which depends less on other load than throughput does.

Each round has a fixed number of operations, and the time is summed over all nodes that take part.
The rows are measured one after the other, so the machine's speed may change between them. To
compare the deliveries of the two dialects reliably, a further row measures both in alternation. A
watcher responds to pings only where the title of its row says so.
"""

import ctypes
import random
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.harness import sets
from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, TOKEN, Node, ask, closing_all
from benchmarks.harness.wire import Request, Ring, key_of, once, ring, value_of, words
from benchmarks.single_node import fanout, throughput
from benchmarks.web_pages import json_dialect

type Turn = Callable[[], float]
type Load = Callable[[Bench, Sequence[Node]], AbstractContextManager[Turn]]
"""A workload, which connects to the last of the nodes. It yields a function that takes one
measurement: the CPU time per operation, summed over all the nodes, in microseconds."""
type Command = Callable[[Node, bytes, int, int], Request]
"""A function that encodes one command. Its arguments are the node, a key, the command's sequence
number, and the sequence number of the first command in the same batch."""

KEYS = 10_000
WATCHERS = 200
"""The number of watchers. They ignore the periodic pings, so a measurement must finish within half
a minute, before the node disconnects them."""
_HEAD = b"%b /v1/db/%b/%b HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer %b\r\n"


def processor_seconds(node: Node) -> float:
    """Return the CPU time of a node, more precisely than the 10 ms steps of ``/proc``."""
    return seconds_of_process(node.pid)


def seconds_of_process(pid: int) -> float:
    """Return the CPU time of any process."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"the CPU time of the process {pid} cannot be read")
    return time.clock_gettime(clock.value)


def cost(nodes: Sequence[Node], work: Callable[[], object], operations: int) -> float:
    """Run ``work``, and return the nodes' CPU time for each of its operations, in microseconds."""
    before = sum(map(processor_seconds, nodes))
    work()
    return (sum(map(processor_seconds, nodes)) - before) * 1e6 / operations


def delivery_cost(
    bench: Bench, nodes: Sequence[Node], channels: list[Channel], writes: int
) -> float:
    """Return the CPU time of one delivery, in microseconds. The first channel is the writer."""
    bench.engine.deliver(channels, fanout.WARM_UP_WRITES)
    watchers = len(channels) - 1
    return cost(nodes, partial(bench.engine.deliver, channels, writes), writes * watchers)


def until_idle(*nodes: Node) -> None:
    """Wait until nodes have ended their work in the background, such as a snapshot."""
    while cost(nodes, partial(time.sleep, 0.2), 1) > 5_000:
        pass


# -- commands --------------------------------------------------------------------------------------


def _set(node: Node, key: bytes, at: int, first: int) -> Request:
    return node.dialect.set(key, value_of(at))


def _get(node: Node, key: bytes, at: int, first: int) -> Request:
    return node.dialect.get(key)


def _increment(node: Node, key: bytes, at: int, first: int) -> Request:
    return Request(b"increment n%b 1\n" % key, 1, 4)


def _numbered(method: str, prefix: str = "", **params: object) -> Command:
    """Return an encoder for JSON-RPC writes that carry a sequence number (``once``), like those of
    the JavaScript client."""

    def command(node: Node, key: bytes, at: int, first: int) -> Request:
        name = prefix + key.decode()
        return Request(
            json_dialect.framed(method, key=name, **params, once=at + 1, answered=first), 1, 0
        )

    return command


def _put(node: Node, key: bytes, at: int, first: int) -> Request:
    head = _HEAD % (b"PUT", DATABASE, b"keys/" + key, TOKEN)
    body = b'Content-Type: application/json\r\nContent-Length: 22\r\n\r\n"%b"' % value_of(at)
    # The load generator detects the end of a response by counting quotes. A successful response has
    # six: two in the ETag and four in {"version":"…"}. An error response has a different number.
    return Request(head + body, 6, 0)


# -- loads -----------------------------------------------------------------------------------------


def _classic(node: Node, count: int) -> list[socket.socket]:
    return node.connect(count)


def _json(node: Node, count: int) -> list[socket.socket]:
    return [json_dialect.connect(node) for _ in range(count)]


def _http(node: Node, count: int) -> list[socket.socket]:
    return [node.open_http() for _ in range(count)]


_MARKS: dict[object, bytes] = {
    _classic: b"\n",
    _json: json_dialect.HYPHEN,
    _http: b'"',
}


def _commands(
    connect: Callable[[Node, int], list[socket.socket]],
    command: Command,
    depth: int = 1,
    clients: int = 20,
    share: int = 20,
) -> Load:
    """Return a workload in which each client sends an equal part of a list of commands.

    :param share: the number of commands in one measurement is ``Settings.deliveries / share``.
    """

    @contextmanager
    def load(bench: Bench, nodes: Sequence[Node]) -> Iterator[Turn]:
        rng = random.Random(1)
        each = max(1, bench.settings.deliveries // share // clients // depth)
        requests = [
            command(nodes[-1], key_of(rng.randrange(KEYS)), at, at - at % depth)
            for at in range(each * clients * depth)
        ]
        batches = replace(ring(requests, depth), mark=_MARKS[connect])

        def turn() -> float:
            # A session refuses a write whose sequence number it has already seen. Each measurement
            # sends the same requests, so it needs new sessions.
            with closing_all(connect(nodes[-1], clients)) as opened:
                channels = [
                    Channel(connection, batches, at * each, each)
                    for at, connection in enumerate(opened)
                ]
                return cost(nodes, partial(bench.engine.drive, channels, 3600.0), len(requests))

        yield turn

    return load


def _classic_watchers(node: Node, room: str) -> tuple[list[socket.socket], Ring]:
    return node.connect_web(WATCHERS, f"watch {room}/1".encode()), Ring(
        [], 0, fanout.EVENT_LINES, 0
    )


def _json_watchers(node: Node, room: str) -> tuple[list[socket.socket], Ring]:
    return [json_dialect.connect(node, f"{room}/*") for _ in range(WATCHERS)], json_dialect.CHANGE


def _streams(node: Node, room: str) -> tuple[list[socket.socket], Ring]:
    streams = [json_dialect.open_stream(node, f"{room}/*") for _ in range(WATCHERS)]
    # The load generator detects an event by counting its two closing braces. The keep-alive
    # messages of an idle stream have none, so they are not counted.
    return streams, Ring([], 0, 2, 0, b"}")


def _deliveries(watch: Callable[[Node, str], tuple[list[socket.socket], Ring]], room: str) -> Load:
    """Return a workload in which one client writes a key, and waits until all watchers have the
    event.

    :param room: the prefix of the key, which keeps two workloads on one node apart.
    """

    @contextmanager
    def load(bench: Bench, nodes: Sequence[Node]) -> Iterator[Turn]:
        node = nodes[-1]
        watchers, event = watch(node, room)
        rounds = max(1, bench.settings.deliveries // 25 // WATCHERS)
        with closing_all([*node.connect(1), *watchers]) as (writer, *_):
            channels = [Channel(writer, once(node.dialect.set(f"{room}/1".encode(), value_of(1))))]
            channels += [Channel(watcher, event) for watcher in watchers]
            yield partial(delivery_cost, bench, nodes, channels, rounds)

    return load


def _confirmed_deliveries(size: int) -> Load:
    """Return a workload like ``_deliveries``, whose watchers respond to the pings of flow control.

    :param size: the bytes of the value. A larger one is compressed, and causes more pings.
    """

    @contextmanager
    def load(bench: Bench, nodes: Sequence[Node]) -> Iterator[Turn]:
        node = nodes[-1]
        watchers, _ = _json_watchers(node, f"size{size}")
        rng = random.Random(1)
        writes = max(1, bench.settings.deliveries // 10 // WATCHERS)

        def deliver() -> None:
            for _ in range(writes):
                # Each value is new, because the node caches the compression of equal messages.
                value = words(size - 1, rng).encode() + b"!"
                ask(writer, node.dialect.set(b"size%d/1" % size, value).data, 1)
                for watcher in watchers:
                    json_dialect.call(watcher, b"", b"!", confirms=True)

        with closing_all([*node.connect(1), *watchers]) as (writer, *_):
            yield partial(cost, nodes, deliver, writes * WATCHERS)

    return load


_ONCE = _numbered("set", value=value_of(1).decode())
_ALONE = partial(_commands, clients=1, share=200)
LOADS: dict[str, tuple[str, Load]] = {
    "set-1": ("Classic set, depth 1", _commands(_classic, _set)),
    "set-16": ("  depth 16", _commands(_classic, _set, 16, share=5)),
    "get-1": ("Classic get, depth 1", _commands(_classic, _get)),
    "get-16": ("  depth 16", _commands(_classic, _get, 16, share=5)),
    "fanout": ("Delivery to a classic watcher", _deliveries(_classic_watchers, "classic")),
    "fanout-json": ("Delivery to a JSON watcher", _deliveries(_json_watchers, "json")),
    "confirmed-30": ("  that responds to pings, 30 bytes", _confirmed_deliveries(30)),
    "confirmed-1000": ("  the same, 1 kB", _confirmed_deliveries(1_000)),
    "confirmed-10000": ("  the same, 10 kB", _confirmed_deliveries(10_000)),
    "events": ("Server-sent event", _deliveries(_streams, "events")),
    "once": ("JSON set with once", _commands(_json, _ONCE, share=50)),
    "rest": ("REST PUT", _ALONE(_http, _put)),
    "increment": ("Classic increment, depth 16", _commands(_classic, _increment, 16)),
    "increment-json": (
        "JSON increment with once",
        _commands(_json, _numbered("increment", "n"), share=100),
    ),
    "merge": (
        "JSON merge with once",
        _commands(_json, _numbered("merge", value={"votes": 1}), share=100),
    ),
}
"""The workloads of a single node, with their titles."""
FORWARDED: dict[str, tuple[str, Load]] = {
    "forwarded": ("Classic set at a secondary, both nodes", _commands(_classic, _set, share=100)),
    "forwarded-json": ("  JSON set with once", _commands(_json, _ONCE, share=100)),
}
"""Like ``LOADS``, for loads that are sent to the secondary of a replica set of two."""


# -- rows ------------------------------------------------------------------------------------------


def take_turns(turns: Sequence[Turn], rounds: int) -> list[Side]:
    """Call each measuring function ``rounds`` times in rotation, and return the results of each."""
    # Discard each function's first result, because that extra call only warms the node up.
    return [Side(series[1:]) for series in alternate(turns, rounds + 1)]


def _row(bench: Bench, name: str, title: str, *players: tuple[Load, Sequence[Node]]) -> Row:
    """Measure the workloads alternately, each on its own nodes, and return one line of results."""
    bench.say(f"CPU time: {name}")
    with ExitStack() as prepared:
        turns = [prepared.enter_context(load(bench, nodes)) for load, nodes in players]
        return Row(name, title, "µs", *take_turns(turns, bench.settings.rounds))


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the CPU time per operation of each workload.

    :param earlier: the source tree of an earlier revision to compare with, if any.
    """
    trees = [None] if earlier is None else [None, earlier]
    for count, loads in ((1, LOADS), (2, FORWARDED)):
        with ExitStack() as running:
            replica_sets = [
                running.enter_context(sets.nodes(bench, count, {}, tree)) for tree in trees
            ]
            for nodes in replica_sets:
                throughput.fill(bench, nodes[0], KEYS)
            for name, (title, load) in loads.items():
                players = [(load, nodes) for nodes in replica_sets]
                yield _row(bench, f"processor-{name}", title, *players)
            if loads is LOADS and earlier is None:
                players = [(LOADS[name][1], replica_sets[0]) for name in ("fanout-json", "fanout")]
                title = "Delivery to a JSON watcher, beside a classic one"
                yield _row(bench, "processor-dialects", title, *players)
