"""What ``where`` costs, and what a write costs while many clients each have their own live query.

The keys are tasks, 20 for each owner. All times are CPU time of the node.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row
from benchmarks.harness.servers import Node, ServerError
from benchmarks.single_node.processor import cost, take_turns
from benchmarks.web_pages.json_dialect import call, connect, framed

TASKS = 20
REQUESTS = 300
"""The number of requests in one measurement."""
PLAIN: dict[str, Any] = {"pattern": "tasks/*", "order_by": "due", "limit": TASKS}
WINDOWS: dict[str, Callable[[int], dict[str, Any]]] = {
    "equal": lambda owner: PLAIN | {"order_by": "owner", "equal": f"user{owner}"},
    "where": lambda owner: PLAIN | {"where": {"status": "open", "owner": f"user{owner}"}},
}
"""Two ways to query the tasks of one owner: with ``equal`` and with ``where``."""
_RNG = random.Random(1)
_PONG = b"\x8a\x80\0\0\0\0"


def _task(owner: int, number: int) -> dict[str, Any]:
    value = {"owner": f"user{owner}", "status": "open", "due": _RNG.randrange(10**9)}
    return {"key": f"tasks/{number}.{owner}", "value": value}


def _fill(node: Node, owners: int) -> None:
    tasks = [_task(owner, number) for owner in range(owners) for number in range(TASKS)]
    with connect(node) as page:
        for at in range(0, len(tasks), 500):
            call(page, framed("transaction", operations=tasks[at : at + 500]))


def _ask(node: Node, requests: Sequence[bytes], end: bytes = b'"result"') -> float:
    with connect(node) as page:
        return cost(
            [node], lambda: [call(page, request, end) for request in requests], len(requests)
        )


def _write(node: Node, owners: range, pages: Sequence[socket.socket]) -> float:
    """Change tasks of some owners, and check that the owners who watch are notified."""
    chosen = _RNG.choices(owners, k=REQUESTS)
    tasks = [_task(owner, _RNG.randrange(TASKS)) for owner in chosen]
    spent = _ask(node, [framed("set", **task) for task in tasks])
    for owner, task in dict(zip(chosen, tasks, strict=True)).items():
        if owner < len(pages):
            read_until(pages[owner], b'"due":%d' % task["value"]["due"])
    keep_open(pages)
    return spent


def keep_open(pages: Sequence[socket.socket]) -> None:
    """Send a pong from each client, and wait until the node has read the pongs.

    These clients do not respond to pings, so the node would otherwise disconnect them.
    """
    for page in pages:
        page.sendall(_PONG)
    for _ in range(2 if pages else 0):
        call(pages[-1], framed("get", key="none"))


def read_until(page: socket.socket, text: bytes) -> None:
    """Read from a client's socket until a text has arrived."""
    data = b""
    while text not in data:
        if not (more := page.recv(1 << 16)):
            raise ServerError("a client with a live query was disconnected")
        data += more


def _windows(bench: Bench, name: str, owners: int) -> Iterator[Row]:
    bench.say(f"filters: {owners:,} windows with {name}")
    query = WINDOWS[name]
    rounds = bench.settings.rounds
    with ExitStack() as running:
        many, one_window, none = nodes = [running.enter_context(bench.node()) for _ in range(3)]
        for node in nodes:
            _fill(node, owners + 1)
            _ask(node, [framed("get", **query(0))])
        pages: list[socket.socket] = []
        for owner in range(owners):
            pages.append(running.enter_context(connect(many)))
            call(pages[-1], framed("watch", query=query(owner)))
            if owner % 500 == 499:
                keep_open(pages)
        only = running.enter_context(connect(one_window))
        call(only, framed("watch", query=query(0)))
        turns = [
            partial(_write, many, range(owners), pages),
            partial(_write, many, range(owners, owners + 1), pages),
            partial(_write, one_window, range(1), [only]),
            partial(_write, none, range(owners), []),
        ]
        hit, missed, alone, plain = take_turns(turns, rounds)
        title = f"A write that concerns one of {owners:,} windows with {name}, beside no windows"
        yield Row(f"filters-{name}", title, "µs", hit, plain)
        yield Row(f"filters-{name}-alone", "  beside the only window of a node", "µs", hit, alone)
        title = "  a write that concerns none of them, beside no windows"
        yield Row(f"filters-{name}-missed", title, "µs", missed, plain)


def _queries(bench: Bench, owners: int) -> Row:
    filtered = [WINDOWS["where"](owner) for owner in _RNG.choices(range(owners), k=REQUESTS)]
    with bench.node() as node:
        _fill(node, owners)
        turns = [
            partial(
                _ask, node, [framed("get", **parameters) for parameters in queries], b'"position":'
            )
            for queries in (filtered, [PLAIN] * REQUESTS)
        ]
        title = "A query with where on two fields, beside one with only order_by"
        return Row("filters-query", title, "µs", *take_turns(turns, bench.settings.rounds))


def run(bench: Bench) -> Iterator[Row]:
    """Measure the CPU time of queries with ``where``, and of writes while many queries are
    watched."""
    owners = max(bench.settings.watchers)
    yield _queries(bench, owners)
    for name in WINDOWS:
        yield from _windows(bench, name, owners)
