"""Measures the cost of access rules.

This covers the CPU time of visitors' writes, vote counters and change events, and how long other
clients wait while a replica set builds an index or recomputes the counters of 100,000 keys.
"""

import random
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

import jwt
from jwt.algorithms import HMACAlgorithm

from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, PASSWORD, TOKEN, USER, Node, ask, closing_all
from benchmarks.harness.wire import Request, once, ring
from benchmarks.single_node.fanout import PONG
from benchmarks.single_node.processor import Turn, cost, delivery_cost, take_turns, until_idle
from benchmarks.web_pages import json_dialect

SECRET = "0123456789abcdef0123456789abcdef"
SIGNING_KEY = jwt.PyJWK(HMACAlgorithm.to_jwk(SECRET, as_dict=True))
CLIENTS = 20
FEW_VOTES = 1_000
COUNTS = 'counts = { votes = "votes/{id}/*" }'
RULES = """
auth.upload = "1000MiB/second"

[keys."questions/{id}"]
list = "anyone"
create = "anyone"
update = ["owner", "role moderator"]
delete = ["owner", "role moderator"]
rate = "100000/second"
owner = "author"
created = "at"
counts = { votes = "votes/{id}/*" }
order_by = ["votes"]
schema.type = "object"
schema.required = ["text"]
schema.additionalProperties = false
schema.properties.text = { type = "string", maxLength = 280 }

[keys."votes/{question}/{user}"]
read = "{user}"
create = "{user} and exists questions/{question}"
delete = "{user}"
rate = "100000/second"
schema = { const = true }
"""
"""The rules of an application for audience questions, with limits that no benchmark reaches."""
QUESTION = {"text": "Why is the sky blue?"}
_ASK = b'{"text":"Why?"}'
_WAIT_SECONDS = 600.0
Write = Callable[[int, int], tuple[str, dict[str, Any]]]
"""Returns the method and parameters of a write, from the client's number and the write's number."""


def _page(node: Node, **login: str) -> socket.socket:
    page = json_dialect.open_page(node)
    session = f"{random.getrandbits(64):x}"
    json_dialect.call(
        page, json_dialect.framed("login", database=DATABASE.decode(), session=session, **login)
    )
    return page


def visitor(node: Node, number: int) -> socket.socket:
    """Log in as a visitor with a signed token."""
    claims = {"db": DATABASE.decode(), "sub": str(number), "exp": time.time() + 3600}
    return _page(node, token=jwt.encode(claims, SIGNING_KEY))


def _back_end(node: Node, number: int) -> socket.socket:
    return json_dialect.connect(node)


def _set_rules(node: Node, text: str = RULES) -> None:
    with _page(node, user=USER, token=PASSWORD) as admin:
        json_dialect.call(admin, json_dialect.framed("set_rules", text=text))


def admit_visitors(node: Node, text: str = RULES) -> None:
    """Set a signing key and access rules, so that visitors can log in with signed tokens."""
    with node.admin_session() as run:
        run(b"use-db %b %b" % (DATABASE, TOKEN))
        run(b"set-signing-keys keep " + SECRET.encode())
    _set_rules(node, text)


def _fill(bench: Bench, node: Node, form: bytes, value: bytes, keys: int) -> None:
    batches = ring([node.dialect.set(form % at, value) for at in range(keys)], 100)
    with closing_all(node.connect(1)) as (writer,):
        bench.engine.drive([Channel(writer, batches, 0, len(batches.batches))], 3600.0)


# -- CPU time --------------------------------------------------------------------------------------


def _writes(
    bench: Bench, node: Node, connect: Callable[[Node, int], socket.socket], write: Write
) -> Turn:
    """Return a function that sends writes from all clients, without pipelining, and returns the
    node's CPU time per write in µs."""
    each = 2 * max(1, bench.settings.deliveries // 200 // CLIENTS)
    turns = count()

    def turn() -> float:
        first = next(turns) * each
        requests = []
        for client in range(CLIENTS):
            for at in range(each):
                method, params = write(client, first + at)
                requests.append(
                    Request(json_dialect.framed(method, **params, once=at + 1, answered=at), 1, 0)
                )
        batches = replace(ring(requests, 1), mark=json_dialect.HYPHEN)
        with closing_all([connect(node, client) for client in range(CLIENTS)]) as opened:
            channels = [
                Channel(connection, batches, at * each, each)
                for at, connection in enumerate(opened)
            ]
            return cost([node], partial(bench.engine.drive, channels, 3600.0), len(requests))

    return turn


def _question(client: int, number: int) -> tuple[str, dict[str, Any]]:
    return "set", {"key": f"questions/{client}.{number}", "value": QUESTION}


def _vote(client: int, number: int) -> tuple[str, dict[str, Any]]:
    key = f"votes/0/signed:{client}"
    return ("remove", {"key": key}) if number % 2 else ("set", {"key": key, "value": True})


def _questions(bench: Bench, ours: Node, other: Node) -> Row:
    admit_visitors(ours)
    turns = [_writes(bench, ours, visitor, _question), _writes(bench, other, _back_end, _question)]
    title = "A visitor's question beside a set without rules"
    return Row("rules-write", title, "µs", *take_turns(turns, bench.settings.rounds))


def _votes(bench: Bench, ours: Node, other: Node) -> Row:
    for node, votes in ((ours, bench.settings.keys), (other, FEW_VOTES)):
        _fill(bench, node, b"votes/0/u%d", b"true", votes)
        admit_visitors(node)
        _fill(bench, node, b"questions/%d", _ASK, 100)
        until_idle(node)
    turns = [_writes(bench, node, visitor, _vote) for node in (ours, other)]
    title = f"A vote among {bench.settings.keys:,} beside one among {FEW_VOTES:,}"
    return Row("rules-vote", title, "µs", *take_turns(turns, bench.settings.rounds))


def _deliveries(bench: Bench, ours: Node, other: Node) -> Row:
    rounds = max(1, bench.settings.deliveries // 20 // json_dialect.WATCHERS)
    turns = list[Turn]()
    pages: list[socket.socket] = []

    def send_pongs() -> None:
        # The node would disconnect these clients, which do not respond to pings.
        for page in pages:
            page.sendall(PONG)

    def turn(node: Node, channels: list[Channel]) -> float:
        send_pongs()
        return delivery_cost(bench, [node], channels, rounds)

    with ExitStack() as opened:
        for node, connect in ((ours, visitor), (other, _back_end)):
            admit_visitors(node)
            writer = opened.enter_context(node.connect(1)[0])
            channels = [Channel(writer, once(node.dialect.set(b"questions/1", _ASK)))]
            for number in range(json_dialect.WATCHERS):
                page = opened.enter_context(connect(node, number))
                json_dialect.call(page, json_dialect.framed("watch", patterns=["questions/*"]))
                channels.append(Channel(page, json_dialect.CHANGE))
                pages.append(page)
                if number % 100 == 99:
                    send_pongs()
            turns.append(partial(turn, node, channels))
        title = "A delivery to visitors beside sessions with one token"
        return Row("rules-delivery", title, "µs", *take_turns(turns, bench.settings.rounds))


# -- waits -----------------------------------------------------------------------------------------


def _wait(node: Node, name: str, title: str, work: Callable[[], object]) -> Iterator[Row]:
    """Yield rows for the duration of ``work``, and for another client's longest wait meanwhile."""
    longest = 0.0
    with closing_all(node.connect(1)) as (other,), ThreadPoolExecutor(1) as threads:
        began = time.monotonic()
        working = threads.submit(work)
        while not longest or not working.done():
            asked = time.monotonic()
            ask(other, b"get other\n", 2)
            longest = max(longest, time.monotonic() - asked)
            time.sleep(0.001)
        working.result()
        yield Row(f"rules-{name}", title, "ms", Side([(time.monotonic() - began) * 1e3]))
    yield Row(f"rules-{name}-wait", "  longest wait of another client", "ms", Side([longest * 1e3]))


def _waits(bench: Bench) -> Iterator[Row]:
    # A recount of a million keys would take minutes.
    keys = bench.settings.keys // 10
    with sets.nodes(bench, 2) as (primary, secondary):
        _fill(bench, primary, b"questions/%07d", _ASK, keys)
        admit_visitors(primary, RULES.replace(COUNTS, ""))
        sets.wait_until(partial(sets.follows, primary, secondary), "the secondary to follow")
        for node in (primary, secondary):
            until_idle(node)
        with visitor(secondary, 0) as page:
            page.settimeout(_WAIT_SECONDS)
            for name, query in (("query", {}), ("order_by", {"order_by": "votes"})):
                request = json_dialect.framed("get", pattern="questions/*", limit=20, **query)
                title = f"A visitor's first {name} of {keys:,} keys at a secondary"
                yield from _wait(secondary, name, title, partial(json_dialect.call, page, request))

        def recount() -> None:
            _set_rules(primary)
            with closing_all(secondary.connect(1)) as (reader,):
                last = b"get questions/%07d\n" % (keys - 1)
                sets.wait_until(lambda: b"votes" in ask(reader, last, 2), "counts", _WAIT_SECONDS)

        yield from _wait(secondary, "recount", "New rules that give each of them a count", recount)


def run(bench: Bench) -> Iterator[Row]:
    """Measure the CPU time that access rules add, and client latency during index builds and
    recounts."""
    for measure in (_questions, _deliveries, _votes):
        bench.say(f"rules: {measure.__name__.strip('_')}")
        with bench.node() as ours, bench.node() as other:
            yield measure(bench, ours, other)
    bench.say("rules: waits")
    yield from _waits(bench)
