"""Measures a server's CPU time for the requests that applications send, one at a time.

The node gets them in the JSON dialect, as its clients encode them. A request that comes alone pays
for a whole iteration of the event loop, and a write for a whole flush.

Redis gets ``GET``, ``SET``, ``MULTI`` and ``PUBLISH``, and checks no rules.
"""

import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row
from benchmarks.harness.servers import Node, RedisServer, ServerError, ask, closing_all
from benchmarks.harness.wire import resp
from benchmarks.single_node.processor import Turn, seconds_of_process, take_turns
from benchmarks.web_pages import json_dialect, rules

_TEXT = "Why is the sky blue?"
_VALUE = b'{"text":"%b"}' % _TEXT.encode()
_SET = resp(b"SET", b"questions/1", _VALUE)
_WRITE = {"key": "questions/1", "value": {"text": _TEXT}}


@dataclass(frozen=True)
class _Kind:
    """A request, and its equivalent in Redis.

    :ivar redis_lines: the number of lines in the response of Redis.
    :ivar is_write: whether the clients give the request a sequence number.
    :ivar is_visitor: whether a visitor sends it, to a database with rules.
    """

    title: str
    method: str
    params: dict[str, Any]
    redis: bytes
    redis_lines: int = 1
    is_write: bool = True
    is_visitor: bool = False


_KINDS = {
    "set": _Kind("A set", "set", _WRITE, _SET),
    "get": _Kind(
        "A get", "get", {"key": "questions/1"}, resp(b"GET", b"questions/1"), 2, is_write=False
    ),
    "transaction": _Kind(
        "A transaction of a set and an increment",
        "transaction",
        {"operations": [{"op": "set", **_WRITE}, {"op": "increment", "key": "total"}]},
        resp(b"MULTI") + _SET + resp(b"INCR", b"total") + resp(b"EXEC"),
        6,
    ),
    "publish": _Kind(
        "A publish, without listeners",
        "publish",
        _WRITE,
        resp(b"PUBLISH", b"questions/1", _VALUE),
        is_write=False,
    ),
    "visitor": _Kind(
        "A visitor's set under rules, beside a plain SET",
        "set",
        {**_WRITE, "key": "questions/2"},
        _SET,
        is_visitor=True,
    ),
}


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the node beside Redis, or beside the revision in the directory ``earlier``."""
    count = max(1, bench.settings.deliveries // 400)
    with bench.node() as node, bench.baseline(earlier) as baseline:
        servers = [server for server in (node, baseline) if server is not None]
        for name, kind in _KINDS.items():
            bench.say(f"single requests: {name}")
            turns: list[Turn] = []
            for server in servers:
                if isinstance(server, Node):
                    if kind.is_visitor:
                        rules.admit_visitors(server)
                    turns.append(partial(_node_cost, server, kind, count))
                else:
                    turns.append(partial(_redis_cost, server, kind, count))
            sides = take_turns(turns, bench.settings.rounds)
            yield Row(f"requests-{name}", kind.title, "µs", *sides)


def _node_cost(node: Node, kind: _Kind, count: int) -> float:
    requests = []
    for number in range(count):
        numbers = {"once": number + 1, "answered": number} if kind.is_write else {}
        requests.append(json_dialect.framed(kind.method, **kind.params, **numbers))
    # A session refuses a sequence number that it has seen, so each measurement needs a new one.
    with rules.visitor(node, 0) if kind.is_visitor else json_dialect.connect(node) as page:
        return _cost(node.pid, partial(json_dialect.call, page, confirms=True), requests)


def _redis_cost(redis: RedisServer, kind: _Kind, count: int) -> float:
    with closing_all(redis.connect(1)) as (connection,):
        send = partial(_ask_redis, connection, kind.redis_lines)
        return _cost(redis.pid, send, [kind.redis] * count)


def _ask_redis(connection: socket.socket, lines: int, request: bytes) -> None:
    response = ask(connection, request, lines)
    if b"-ERR" in response:
        raise ServerError(f"Redis has responded with {response!r}")


def _cost(pid: int, send: Callable[[bytes], object], requests: list[bytes]) -> float:
    """Send requests one by one, and return the server's CPU time for each, in microseconds."""
    before = seconds_of_process(pid)
    for request in requests:
        send(request)
    return (seconds_of_process(pid) - before) * 1e6 / len(requests)
