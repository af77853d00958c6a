"""The cost of the first query with ``order_by``, which has to build its index.

The keys are ``rooms/N/M``, 20 to a room. All times are CPU time of the node.
"""

from __future__ import annotations

import json
import random
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, closing_all
from benchmarks.harness.wire import ring
from benchmarks.single_node.processor import Turn, cost, take_turns, until_idle
from benchmarks.web_pages import rules
from benchmarks.web_pages.json_dialect import call, connect, framed

ROOM = 20
SMALL = 1_000
MIDDLE = 100_000
FIELDS = [f"f{number}" for number in range(8)]
"""The fields to sort by. Each measurement uses a new one, so that its query has to build an
index."""
RULES = f'[keys."rooms/{{room}}/{{id}}"]\nlist = "anyone"\norder_by = {json.dumps(FIELDS)}'
_WAIT_SECONDS = 600.0


def _fill(bench: Bench, node: Node, keys: int, padding: int = 0) -> None:
    """Write keys in random order. Each value has the fields, and a text of ``padding`` bytes."""
    rng = random.Random(1)
    values = [
        {name: rng.randrange(10**4) for name in FIELDS} | {"text": "x" * padding}
        for _ in range(min(keys, 10_000))
    ]
    texts = [json.dumps(value, separators=(",", ":")).encode() for value in values]
    sets = [
        node.dialect.set(b"rooms/%07d/%02d" % divmod(number, ROOM), rng.choice(texts))
        for number in rng.sample(range(keys), keys)
    ]
    batches = ring(sets, 100)
    with closing_all(node.connect(1)) as (writer,):
        bench.engine.drive([Channel(writer, batches, 0, len(batches.batches))], 3600.0)
    rules.admit_visitors(node, RULES)
    until_idle(node)


def _ask(node: Node, page: socket.socket, pattern: str, field: str) -> float:
    """Return the node's CPU time for one query sorted by ``field``, in milliseconds."""
    page.settimeout(_WAIT_SECONDS)
    request = framed("get", pattern=pattern, order_by=field, limit=ROOM)
    return cost([node], partial(call, page, request, b'"position":'), 1_000)


def _first(node: Node, pattern: str, is_visitor: bool) -> Turn:
    turns = count()

    def turn() -> float:
        number = next(turns)
        with rules.visitor(node, number) if is_visitor else connect(node) as page:
            return _ask(node, page, pattern, FIELDS[number])

    return turn


def _room(bench: Bench) -> Iterator[Row]:
    keys = bench.settings.keys
    pattern = "rooms/0000007/*"
    bench.say(f"indexes: a room among {keys:,} keys")
    with bench.node() as large, bench.node() as small:
        _fill(bench, large, keys)
        _fill(bench, small, SMALL)
        turns = [_first(node, pattern, True) for node in (large, small)]
        first = [Side([turn()]) for turn in turns]
        title = f"A visitor's first order_by in a room among {keys:,} keys, beside {SMALL:,}"
        yield Row("indexes-room", title, "ms", *first)
        yield Row("indexes-room-next", "  by further fields", "ms", *take_turns(turns, 5))


def _whole(bench: Bench, earlier: Path | None, padding: int) -> Iterator[Row]:
    keys = min(MIDDLE, bench.settings.keys)
    bench.say(f"indexes: {keys:,} keys with a text of {padding} bytes")
    with ExitStack() as running:
        trees = [None] if earlier is None else [None, earlier]
        nodes = [running.enter_context(bench.node(tree)) for tree in trees]
        for node in nodes:
            _fill(bench, node, keys, padding)
        for name, is_visitor in (("token", False), ("visitor", True)):
            turns = [_first(node, "rooms/*", is_visitor) for node in nodes]
            title = f"A {name}'s first order_by over {keys:,} values of {90 + padding} bytes"
            yield Row(f"indexes-{name}-{padding}", title, "ms", *take_turns(turns, 2))


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the CPU time of the first sorted query, over all keys and over one room's keys.

    :param earlier: the source tree of an earlier revision, with which the queries over all keys are
        compared.
    """
    for padding in (0, 150):
        yield from _whole(bench, earlier, padding)
    yield from _room(bench)
