"""How the cost of a request grows with the database, and what the indexes cost.

The keys are ``rooms/N/M``, 20 to a room, and each value has a field ``votes``. They are written in
random order. All times are CPU time of the node, unless the title of a row says otherwise.
"""

from __future__ import annotations

import json
import random
import select
import signal
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, ServerError, ask, closing_all
from benchmarks.harness.wire import NunTcp, Request, Ring, ring
from benchmarks.single_node.processor import Turn, cost, processor_seconds, take_turns, until_idle
from benchmarks.web_pages import json_dialect
from tests.support.processes.launcher import own_cores, pin

ROOM = 20
SMALL, MIDDLE = 1_000, 100_000
"""The numbers of keys on the two smaller nodes. The large one has ``Settings.keys``."""
TURN_SECONDS = 0.05
STARTS = 3
WRITERS = 20
SETS_A_PAGE = 3_200
"""The number of writes after which a client watches and unwatches the keys of one room."""
TOP: dict[str, Any] = {"pattern": "rooms/*", "order_by": "votes", "reverse": True, "limit": 20}
_END = b'"position":'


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


def _receive(page: socket.socket) -> bytes:
    data = page.recv(1 << 16)
    if not data or b'"error"' in data:
        raise ServerError(f"a client got {data[-200:]!r}")
    return data


def _call(page: socket.socket, method: str, **params: Any) -> bytes:
    """Send a request, and return all received bytes up to the end of its result."""
    page.sendall(json_dialect.framed(method, **params))
    data = b""
    while b'"result"' not in data or not data.endswith(b"}"):
        data += _receive(page)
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
    :ivar is_old: whether old revisions support the request, so that they can be compared.
    """

    title: str
    send: Callable[[socket.socket, int], bytes]
    names: int
    is_old: bool = False


REQUESTS = {
    "watch": _Kind("watch and unwatch a room", _open_room, ROOM, True),
    "last": _Kind("the last 50", _query(reverse=True, limit=50), 50, True),
    "keys": _Kind("classic keys of a room", _list_room, ROOM, True),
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
        if theirs and kind.is_old:
            # In an earlier revision a request may scan all keys and take seconds, so run only one
            # round.
            earlier = _by_size(kind, theirs, 1)[-1]
            yield Row(f"growth-{name}-earlier", "  beside the revision", "µs", large, earlier)


# -- builds and starts -----------------------------------------------------------------------------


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
        json_dialect.call(page, b"", _END)
    yield Row(f"growth-{name}", title, "s", Side([processor_seconds(node) - before]))
    yield Row(f"growth-{name}-wait", "  longest wait of others", "ms", Side([max(work)]))
    yield Row(f"growth-{name}-clock", "  the same in wall-clock time", "ms", Side([max(waits)]))


def _restart(node: Node, number: signal.Signals) -> float:
    node.stop(number)
    node.start()
    return processor_seconds(node)


def _starts(bench: Bench, large: Sequence[_Filled]) -> Iterator[Row]:
    """Measure the CPU time of restarting the nodes with the most keys, and of the first query.

    The node that runs the current source tree is first in ``large``, and is restarted last.
    """
    for name, words, number in (
        ("killed", "kill -9", signal.SIGKILL),
        ("stopped", "a stop", signal.SIGTERM),
    ):
        bench.say(f"growth: start after {words}")
        rounds = [
            [_restart(filled.node, number) for filled in reversed(large)] for _ in range(STARTS)
        ]
        sides = [Side(seconds) for seconds in zip(*rounds, strict=True)]
        yield Row(f"growth-start-{name}", f"Start after {words}", "s", *reversed(sides))
    query = {"pattern": "rooms/*", "limit": 1}
    yield from _build(large[0].node, "sort", "Then the key index is built", query)
    yield Row("growth-memory-started", "Memory of a key then", "B", *(n.memory() for n in large))


# -- writes ----------------------------------------------------------------------------------------


def _set_turn(bench: Bench, filled: _Filled, are_new: bool, opens_rooms: bool) -> Turn:
    """Return a function that sends random writes in pipelined batches of 16, and returns the number
    of writes per second of CPU time."""
    node = filled.node
    rooms = filled.keys // ROOM
    rng = random.Random(3)

    def key() -> tuple[int, int]:
        # To create a key, use a number that the initial fill did not use. Only a few percent of
        # these keys are chosen twice.
        place = rng.randrange(ROOM, 100) if are_new else rng.randrange(ROOM)
        return rng.randrange(rooms), place

    def turn() -> float:
        parts = [_sets([key() for _ in range(SETS_A_PAGE)], 16, rng) for _ in range(3)]
        with closing_all([json_dialect.connect(node), *node.connect(WRITERS)]) as (page, *writers):

            def work() -> None:
                for batches in parts:
                    _drive(bench, writers, batches)
                    if opens_rooms:
                        _open_room(page, 7)

            return 1e6 / cost([node], work, len(parts) * SETS_A_PAGE)

    return turn


def _writes(bench: Bench, ours: _Filled, theirs: _Filled, suffix: str = "") -> Iterator[Row]:
    """Compare the write rate for existing and for new keys with that of an earlier revision.

    Only the current revision also serves watches meanwhile, because the earlier one may scan all
    keys for each watch.
    """
    bench.say(f"growth: sets with {ours.keys:,} keys")
    for name, are_new in (("existing", False), ("new", True)):
        turns = [_set_turn(bench, ours, are_new, are_new), _set_turn(bench, theirs, are_new, False)]
        title = f"Set of {name} keys among {ours.keys:,}, beside the revision"
        sides = take_turns(turns, bench.settings.rounds)
        yield Row(f"growth-set-{name}{suffix}", title, "/s", *sides)


def _vote_turn(bench: Bench, node: Node, depth: int, is_json: bool, rng: random.Random) -> float:
    """Write keys that stay outside the top 20 by votes, and return the CPU time per write in µs."""
    places = [divmod(rng.randrange(ROOM, MIDDLE), ROOM) for _ in range(WRITERS * 48)]
    if is_json:
        requests = []
        for at, (room, place) in enumerate(places):
            key = _key(room, place).decode()
            value = json.loads(_value(room, rng))
            data = json_dialect.framed("set", key=key, value=value, once=at + 1, answered=at)
            requests.append(Request(data, 1, 0))
        batches = replace(ring(requests, depth), mark=json_dialect.HYPHEN)
        writers = [json_dialect.connect(node) for _ in range(WRITERS)]
    else:
        batches = _sets(places, depth, rng)
        writers = node.connect(WRITERS)
    with closing_all(writers):
        return cost([node], partial(_drive, bench, writers, batches), len(places))


def _window(bench: Bench, watched: Node, plain: Node) -> Iterator[Row]:
    """Measure writes that do not affect a watched query's result, compared with having no
    watchers."""
    bench.say(f"growth: {json_dialect.WATCHERS:,} pages on one window")
    rng = random.Random(4)
    with closing_all(
        [json_dialect.connect(watched) for _ in range(json_dialect.WATCHERS)]
    ) as watchers:
        for page in watchers:
            _check(_call(page, "watch", query=TOP), b'"votes":2', 20)
        for name, title, depth, is_json in (
            ("once", "Set with once that misses a window, beside no watchers", 1, True),
            ("1", "  classic set", 1, False),
            ("16", "  classic set, depth 16", 16, False),
        ):
            turns = [
                partial(_vote_turn, bench, node, depth, is_json, rng) for node in (watched, plain)
            ]
            sides = take_turns(turns, bench.settings.rounds)
            yield Row(f"growth-window-{name}", title, "µs", *sides)
        # This write changes the result of the query, and must be the first change that each client
        # receives.
        _call(watchers[0], "set", key=_key(0, 0).decode(), value={"votes": 3 * 10**9})
        others = 0
        for page in watchers[1:]:
            data = b""
            while b'"votes":3' not in data:
                data += _receive(page)
            others += data.count(b'"method"') - 1
        yield Row("growth-window-sent", "  messages to the pages meanwhile", "", Side([others]))


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure how the cost of requests, restarts and index builds grows with the number of keys.

    :param earlier: the source tree of an earlier revision to compare with, if any.
    """
    trees = [None] if earlier is None else [None, earlier]
    with ExitStack() as running:

        def fill(keys: int, trees: Sequence[Path | None]) -> list[_Filled]:
            return _fill(bench, [running.enter_context(bench.node(tree)) for tree in trees], keys)

        small = fill(SMALL, trees)
        large = fill(bench.settings.keys, trees)
        plain, *middle = fill(MIDDLE, [None, *trees])
        yield Row("growth-memory", "Memory of a key", "B", *(filled.memory() for filled in large))
        yield from _build(large[0].node, "order", "The index by votes is built", TOP)
        yield Row("growth-memory-order", "  memory of a key with it", "B", large[0].memory())
        ours, *theirs = zip(small, middle, large, strict=True)
        yield from _requests(bench, ours, theirs[0] if theirs else ())
        yield from _window(bench, middle[0].node, plain.node)
        # A restart also drops the index by votes, which each of the following writes would
        # otherwise have to update.
        yield from _starts(bench, large)
        if earlier is not None:
            yield from _writes(bench, large[0], large[1])
            yield from _writes(bench, plain, middle[1], "-middle")
