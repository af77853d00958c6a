"""What query functions cost: a shared join, idle subscriptions, and many reruns at once.

The function joins 20 chat messages with their authors. Its subscribers either share one result, or
each have their own, so that one write makes the function run again for each of them.
"""

import select
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from typing import Any

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, percentile
from benchmarks.harness.servers import DATABASE, Node
from benchmarks.single_node.fanout import PONG
from benchmarks.single_node.processor import cost, take_turns
from benchmarks.web_pages.json_dialect import call, connect, framed

ROWS = 20
WRITES = 10
UNRELATED_WRITES = 2_000
WINDOW = {"pattern": "messages/a/*", "limit": ROWS, "reverse": True}
FUNCTIONS = f"""
from nuntwist.app import App, Id

app = App()

@app.query(shared="messages/{{room}}/*")
def timeline(context, room: Id):
    messages = context.query(f"messages/{{room}}/*", limit={ROWS}, reverse=True).values()
    return [message | context.get("users/" + message["author"]) for message in messages]

@app.query
def inbox(context, user: Id):
    return [context.get("seen/" + user), timeline(context, "a")[0]]
"""
_NUMBERS = count()


def _post(writer: socket.socket) -> bytes:
    """Add a message, and return its text."""
    number = next(_NUMBERS)
    text = f"This is message {number:08}."
    value = {"author": str(number % ROWS), "text": text}
    call(writer, framed("set", key=f"messages/a/{number:08}", value=value))
    return text.encode()


def _keep_open(pages: Sequence[socket.socket]) -> None:
    """Send a pong from each client, and wait until the node has read the pongs.

    These clients do not respond to pings, so the node would otherwise disconnect them.
    """
    for page in pages:
        page.sendall(PONG)
    for _ in range(2 if pages else 0):
        call(pages[-1], framed("get", key="none"))


def _start(bench: Bench, running: ExitStack) -> Node:
    folder = bench.fresh_directory()
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    variables = {"NUN_APP": str(folder), "NUN_APP_DB": DATABASE.decode()}
    node = running.enter_context(bench.node(variables=variables))
    with connect(node) as writer:
        for user in range(ROWS):
            call(writer, framed("set", key=f"users/{user}", value={"name": f"User {user}"}))
            _post(writer)
    return node


def _subscribe(running: ExitStack, node: Node, *watches: dict[str, Any]) -> socket.socket:
    page = running.enter_context(connect(node))
    for params in watches:
        call(page, framed("watch", **params))
    return page


def _inbox(user: int) -> dict[str, Any]:
    return {"call": {"name": "inbox", "args": {"user": str(user)}}}


def _fan_out(node: Node, pages: Sequence[socket.socket]) -> float:
    def post_and_receive() -> None:
        for _ in range(WRITES):
            text = _post(writer)
            for page in pages:
                call(page, b"", text)

    _keep_open(pages)
    with connect(node) as writer:
        return cost([node], post_and_receive, WRITES)


def _shared(bench: Bench, clients: int) -> Row:
    with ExitStack() as running:
        turns = []
        join = {"name": "timeline", "args": {"room": "a"}}
        for kind, watched in (("call", join), ("query", WINDOW)):
            node = _start(bench, running)
            pages = [_subscribe(running, node, {kind: watched}) for _ in range(clients)]
            turns.append(partial(_fan_out, node, pages))
        title = f"A shared join reaches {clients:,} subscribers, beside a window"
        return Row("functions-shared", title, "µs", *take_turns(turns, bench.settings.rounds))


def _write_elsewhere(node: Node, pages: Sequence[socket.socket]) -> float:
    requests = [framed("set", key=f"other/{n}", value=n) for n in range(UNRELATED_WRITES)]
    _keep_open(pages)
    with connect(node) as writer:
        return cost([node], lambda: [call(writer, request) for request in requests], len(requests))


def _idle(bench: Bench, each: int) -> Row:
    with ExitStack() as running:
        plain = _start(bench, running)
        watched = _start(bench, running)
        pages = []
        for first in range(0, 10 * each, each):
            pages.append(_subscribe(running, watched, *map(_inbox, range(first, first + each))))
            _keep_open(pages)
        turns = [partial(_write_elsewhere, watched, pages), partial(_write_elsewhere, plain, [])]
        title = f"An unrelated write among {10 * each:,} subscriptions, beside none"
        return Row("functions-idle", title, "µs", *take_turns(turns, bench.settings.rounds))


def _delay_during_reruns(node: Node, pages: Sequence[socket.socket]) -> float:
    _keep_open(pages)
    delays: list[float] = []
    with connect(node) as other:
        text = _post(other)
        for page in pages:
            poll = select.poll()
            poll.register(page, select.POLLIN)
            while not delays or not poll.poll(1):
                began = time.perf_counter()
                call(other, framed("get", key="none"))
                delays.append(time.perf_counter() - began)
            call(page, b"", text)
    return 1_000 * percentile(delays, 0.99)


def _private(bench: Bench, clients: int) -> Row:
    with ExitStack() as running:
        node = _start(bench, running)
        pages = [_subscribe(running, node, _inbox(user)) for user in range(clients)]
        turns = [partial(_delay_during_reruns, node, pages)]
        title = f"Another client's 99th percentile while a write reruns {clients:,} results"
        return Row("functions-reruns", title, "ms", *take_turns(turns, bench.settings.rounds))


def run(bench: Bench) -> Iterator[Row]:
    """Measure the costs of query functions."""
    clients = min(1_000, max(bench.settings.watchers))
    bench.say(f"query functions: {clients:,} clients")
    for measure in (_shared, _idle, _private):
        yield measure(bench, clients)
