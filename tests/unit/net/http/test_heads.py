"""HTTP request heads are limited in size, count towards the memory limit, and are then freed."""

import gc
import sys
import tracemalloc
from collections.abc import Callable
from itertools import pairwise
from statistics import median_low

import pytest

from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.http.heads import MAX_HEADER_NAME, MAX_HEADERS, MAX_PARAMETERS, MAX_TRAILERS
from nuntwist.testing import UPGRADE, Connection, MemoryNode

STREAM = b"GET /v1/db/d/events?token=t&watch=k HTTP/1.1\r\n%b\r\n"
WRONG_LOGIN = b"GET /v1/db/d/keys/k?token=wrong%b HTTP/1.1\r\n%b\r\n"
CHUNKED = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nping\r\n0\r\n"


def make_node(input_total: int = 1 << 30) -> MemoryNode:
    node = MemoryNode(policy=PolicySettings(input_total=input_total))
    node.admin("create-db d t").close()
    return node


def headers(count: int, size: int = 2) -> bytes:
    return b"".join(b"X-%d: %b\r\n" % (number, b"v" * size) for number in range(count))


def parameters(count: int) -> bytes:
    return b"&".join(b"p%d=vv" % number for number in range(count))


def upgrade(path: bytes, more: bytes = b"") -> bytes:
    return (UPGRADE % path).removesuffix(b"\r\n") + more + b"\r\n"


def send(node: MemoryNode, request: bytes) -> Connection:
    client = Connection(node, node.site)
    client.deliver(request)
    return client


def delay_logins(node: MemoryNode) -> None:
    for _ in range(node.core.pipeline.limits.failed_logins + 2):
        send(node, WRONG_LOGIN % (b"", b"")).close()


def traced_memory() -> int:
    """Return the traced bytes, without garbage and without the interpreter's type cache.

    Twisted builds the name of a method for each line of a chunked body. The cache keeps up to some
    hundred copies of that name, depending on the addresses that they happen to get.
    """
    gc.collect()
    sys._clear_internal_caches()
    return tracemalloc.get_traced_memory()[0]


def memory_of_each(connect: Callable[[], Connection]) -> int:
    """Return the bytes that one more open connection takes.

    The result is a median, because any one connection may enlarge a table of the whole process.
    """
    clients = [connect()]
    sizes = [0]
    tracemalloc.start()
    try:
        for _ in range(5):
            clients.append(connect())
            sizes.append(traced_memory())
    finally:
        tracemalloc.stop()
    assert not any(client.closed for client in clients)
    return median_low(after - before for before, after in pairwise(sizes))


@pytest.mark.parametrize(
    ("request_with", "limit", "status"),
    [
        (lambda count: b"GET / HTTP/1.1\r\n%b\r\n" % headers(count), MAX_HEADERS, b"200"),
        (lambda count: b"GET /?%b HTTP/1.1\r\n\r\n" % parameters(count), MAX_PARAMETERS, b"200"),
        (lambda size: b"GET / HTTP/1.1\r\n%b: v\r\n\r\n" % (b"x" * size), MAX_HEADER_NAME, b"200"),
        (lambda count: upgrade(b"/v1/ws", headers(count - 5)), MAX_HEADERS, b"101"),
        (lambda count: upgrade(b"/v1/ws?" + parameters(count)), MAX_PARAMETERS, b"101"),
    ],
)
def test_a_head_beyond_a_limit_is_refused(
    request_with: Callable[[int], bytes], limit: int, status: bytes
) -> None:
    node = make_node()
    assert send(node, request_with(limit)).taken().startswith(b"HTTP/1.1 " + status)
    client = send(node, request_with(limit + 1))
    response = client.taken()
    assert response.startswith(b"HTTP/1.1 431 ")
    assert response.count(b"HTTP/1.1 ") == 1
    assert client.closed


def test_a_stream_may_watch_a_thousand_patterns() -> None:
    watches = b"".join(b"&watch=%d" % number for number in range(1_000))
    client = send(make_node(), b"GET /v1/db/d/events?token=t%b HTTP/1.1\r\n\r\n" % watches)
    assert b"event: ready" in client.taken()


def test_trailers_are_limited() -> None:
    node = make_node()
    assert send(node, CHUNKED + headers(3) + b"\r\n").taken().endswith(b"pong\n")
    response = send(node, CHUNKED + headers(1, MAX_TRAILERS) + b"\r\n").taken()
    assert response.startswith(b"HTTP/1.1 400 ")


@pytest.mark.parametrize(
    ("short", "long"),
    [
        (STREAM % b"", STREAM % headers(90, 150)),
        (STREAM % b"", STREAM % (b"Accept: %b\r\n" % (b"v" * 15_000))),
        (STREAM % b"", STREAM % (b"Cookie: %b\r\n" % parameters(1_500).replace(b"&", b";"))),
        (WRONG_LOGIN % (b"", b""), WRONG_LOGIN % (b"&watch=kk" * 1_000, headers(90))),
        (upgrade(b"/v1/ws"), upgrade(b"/v1/ws?" + parameters(90), headers(90, 150))),
        (CHUNKED, CHUNKED + b"a\r\n" * 300),
    ],
    ids=["headers", "accept", "cookies", "login", "websocket", "trailers"],
)
def test_an_open_connection_does_not_keep_its_head(short: bytes, long: bytes) -> None:
    node = make_node()
    if b"wrong" in short:
        delay_logins(node)
    original = memory_of_each(lambda: send(node, short))
    assert memory_of_each(lambda: send(node, long)) < original + 5_000


@pytest.mark.parametrize(
    "request_",
    [
        WRONG_LOGIN % (b"g" * 15_000, b""),
        b"GET / HTTP/1.1\r\n" + headers(90, 150),
        STREAM % b"" + b"x" * 30_000,
    ],
    ids=["waiting login", "incomplete head", "input behind a stream"],
)
def test_buffered_request_data_counts_towards_the_memory_limit(request_: bytes) -> None:
    node = make_node(input_total=200_000)
    if b"wrong" in request_:
        delay_logins(node)
    clients = [send(node, request_) for _ in range(10)]
    assert 0 < sum(client.transport.aborted for client in clients) < 10
    assert 0 < node.policy.input_memory.total <= 200_000
    for client in clients:
        client.close()
    assert node.policy.input_memory.total == 0


def test_an_established_stream_does_not_count_towards_the_memory_limit() -> None:
    node = make_node()
    assert b"event: ready" in send(node, STREAM % headers(90, 150)).taken()
    assert node.policy.input_memory.total == 0
