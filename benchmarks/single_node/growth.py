"""How the cost of a request grows with the database, and what the indexes cost.

The keys are ``rooms/N/M``, 20 to a room, and each value has a field ``votes``. They are written in
random order. All times are CPU time of the node, unless the title of a row says otherwise.

The baseline is the node with 1,000 keys. The longest wait while an index is built is the CPU time
that the node uses between a request and its response, which other processes do not affect.
"""

import random
import select
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, ServerError, ask, closing_all
from benchmarks.harness.wire import NunTcp, Ring, ring
from benchmarks.single_node.processor import cost, processor_seconds, take_turns, until_idle
from benchmarks.web_pages import json_dialect
from tests.support.processes.launcher import own_cores, pin

ROOM = 20
SMALL, MIDDLE = 1_000, 100_000
"""The numbers of keys on the two smaller nodes. The large one has ``Settings.keys``."""
TURN_SECONDS = 0.05
TOP: dict[str, Any] = {"pattern": "rooms/*", "order_by": "votes", "reverse": True, "limit": 20}


def _key(room: int, place: int) -> bytes:
    """Return a key of 16 bytes."""
    return b"rooms/%07d/%02d" % (room, place)


def _value(room: int, rng: random.Random) -> bytes:
    """Return a value of 20 bytes. The keys of the first room have the most votes."""
    return b'{"votes":%d%09d}' % (1 if room else 2, rng.randrange(10**9))


def _sets(places: Sequence[tuple[int, int]], depth: int, rng: random.Random) -> Ring:
    write = NunTcp().set
    return ring([write(_key(room, at), _value(room, rng)) for room, at in places], depth)


def _drive(bench: Bench, writers: Sequence[socket.socket], batches: Ring) -> None:
    """Divide the batches among the writers, send each batch once, and wait for all responses."""
    each = len(batches.batches) // len(writers)
    channels = [Channel(writer, batches, at * each, each) for at, writer in enumerate(writers)]
    bench.engine.drive(channels, 3600.0)


class _Filled(NamedTuple):
    """A node that is filled with keys.

    :ivar empty: the node's memory before it was filled, in bytes.
    """

    node: Node
    keys: int
    empty: int

    def memory(self) -> Side:
        return Side([(self.node.memory() - self.empty) / self.keys])


def _fill(bench: Bench, nodes: Sequence[Node], keys: int) -> list[_Filled]:
    """Fill some nodes with the same keys."""
    bench.say(f"growth: filling {keys:,} keys")
    rng = random.Random(1)
    places = [divmod(number, ROOM) for number in range(keys)]
    rng.shuffle(places)
    batches = _sets(places, 100, rng)
    filled = []
    for node in nodes:
        filled.append(_Filled(node, keys, node.memory()))
        with closing_all(node.connect(1)) as writers:
            _drive(bench, writers, batches)
        until_idle(node)
    return filled


# -- requests --------------------------------------------------------------------------------------


def _check(response: bytes, text: bytes, times: int) -> None:
    """Raise ServerError unless a response contains ``text`` that many times.

    Without this check, a wrong but cheap response would count as a good result.
    """
    if response.count(text) != times:
        raise ServerError(f"{text!r} was expected {times} times in {response[:200]!r}")


def _call(page: socket.socket, method: str, **params: Any) -> bytes:
    """Send a request, and return all messages up to its response."""
    page.sendall(json_dialect.framed(method, **params))
    data = b""
    while b'"result"' not in data:
        data += b"".join(json_dialect.receive(page))
        if b'"error"' in data:
            raise ServerError(f"a client got {data[-200:]!r}")
    return data


def _open_room(page: socket.socket, room: int) -> bytes:
    patterns = [f"rooms/{room:07}/*"]
    response = _call(page, "watch", patterns=patterns)
    _call(page, "unwatch", patterns=patterns)
    return response


def _list_room(connection: socket.socket, room: int) -> bytes:
    return ask(connection, b"keys rooms/%07d/*\n" % room, 2)


def _query(**params: Any) -> Callable[[socket.socket, int], bytes]:
    return lambda page, _: _call(page, "get", **{"pattern": "rooms/*", **params})


class _Kind(NamedTuple):
    """A kind of request.

    :ivar send: is called with a connection and a room, and returns the response.
    :ivar names: how many keys or prefixes the response has; 0 for a count.
    """

    title: str
    send: Callable[[socket.socket, int], bytes]
    names: int


REQUESTS = {
    "watch": _Kind("watch and unwatch a room", _open_room, ROOM),
    "last": _Kind("the last 50", _query(reverse=True, limit=50), 50),
    "keys": _Kind("classic keys of a room", _list_room, ROOM),
    "count": _Kind("count", _query(count=True), 0),
    "shallow": _Kind("shallow listing of 50", _query(shallow=True, limit=50), 50),
    "top": _Kind("top 20 by votes", _query(**TOP), 20),
}


def _ask_often(kind: _Kind, filled: _Filled, rng: random.Random) -> float:
    """Repeat a request for ``TURN_SECONDS`` with random rooms; return its CPU time in µs."""
    node = filled.node
    with (
        node.connect(1)[0] if kind.send is _list_room else json_dialect.connect(node) as connection
    ):
        before = processor_seconds(node)
        end = time.monotonic() + TURN_SECONDS
        done = 0
        while not done or time.monotonic() < end:
            response = kind.send(connection, rng.randrange(filled.keys // ROOM))
            done += 1
        spent = processor_seconds(node) - before
    if kind.names:
        _check(response.replace(b'"next":"rooms/', b""), b"rooms/", kind.names)
    else:
        _check(response, b'"count":%d,' % filled.keys, 1)
    return spent * 1e6 / done


def _by_size(kind: _Kind, nodes: Sequence[_Filled], rounds: int) -> list[Side]:
    """Measure the CPU time of a request on nodes with different numbers of keys.

    The ``notes`` of the last result map each number of keys to its median time, for the plot.
    """
    turns = [partial(_ask_often, kind, filled, random.Random(2)) for filled in nodes]
    sides = take_turns(turns, rounds)
    sides[-1].notes.update({str(n.keys): s.figure for n, s in zip(nodes, sides, strict=True)})
    return sides


def _requests(bench: Bench, ours: Sequence[_Filled], theirs: Sequence[_Filled]) -> Iterator[Row]:
    for name, kind in REQUESTS.items():
        bench.say(f"growth: {kind.title}")
        small, *_, large = _by_size(kind, ours, bench.settings.rounds)
        title = f"{kind.title}: {ours[-1].keys:,} keys beside {SMALL:,}"
        yield Row(f"growth-{name}", title, "µs", large, small)
        if theirs:
            sides = _by_size(kind, [ours[-1], theirs[-1]], bench.settings.rounds)
            yield Row(f"growth-{name}-earlier", "  beside the revision", "µs", *sides)


# -- index builds ----------------------------------------------------------------------------------


@contextmanager
def _on_core_of(node: Node) -> Iterator[None]:
    """Run this process on the node's core while it measures the latency of pings.

    On another core, it could be descheduled while the node keeps working, and that CPU time would
    be counted as latency.
    """
    own = own_cores()
    pin(0, node.cores or own)
    try:
        yield
    finally:
        pin(0, own)


def _build(node: Node, name: str, title: str, query: dict[str, Any]) -> Iterator[Row]:
    """Measure the CPU time of a query that has to build its index, and the longest latency of
    another client's pings meanwhile."""
    before = processor_seconds(node)
    work = [0.0]
    waits = [0.0]
    with (
        _on_core_of(node),
        closing_all([json_dialect.connect(node), *node.connect(1)]) as (page, probe),
    ):
        page.sendall(json_dialect.framed("get", **query))
        while not select.select([page], [], [], 0)[0]:
            begin = time.monotonic()
            work.append(cost([node], partial(ask, probe, b"ping\n", 2), 1_000))
            waits.append((time.monotonic() - begin) * 1_000)
        json_dialect.call(page, b"")
    yield Row(f"growth-{name}", title, "s", Side([processor_seconds(node) - before]))
    yield Row(f"growth-{name}-wait", "  longest wait of others", "ms", Side([max(work)]))
    yield Row(f"growth-{name}-clock", "  the same in wall-clock time", "ms", Side([max(waits)]))


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure how the cost of requests and index builds grows with the number of keys.

    :param earlier: the source tree of an earlier revision to compare with, if any.
    """
    trees = [None] if earlier is None else [None, earlier]
    with ExitStack() as running:

        def fill(keys: int, trees: Sequence[Path | None]) -> list[_Filled]:
            return _fill(bench, [running.enter_context(bench.node(tree)) for tree in trees], keys)

        small = fill(SMALL, trees)
        large = fill(bench.settings.keys, trees)
        middle = fill(MIDDLE, trees)
        yield Row("growth-memory", "Memory of a key", "B", *(filled.memory() for filled in large))
        yield from _build(large[0].node, "order", "The index by votes is built", TOP)
        yield Row("growth-memory-order", "  memory of a key with it", "B", large[0].memory())
        ours, *theirs = zip(small, middle, large, strict=True)
        yield from _requests(bench, ours, theirs[0] if theirs else ())
