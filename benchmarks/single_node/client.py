"""The Python client: its reads and writes compared with redis-py, its requests for many watches,
and the start of ``nun-db``.

For the rate of writes, 1 or 100 tasks call ``set`` in a loop, and wait for each response. The reads
are sent one at a time. The baseline of ``nun-db get`` is a process that only imports its libraries:
asyncio, click, msgspec and websockets.

The ``get`` of the asyncio client misses its target. About half of its time is spent in the node,
which needs four times as much CPU time for it as Redis. In a profile of the client, no step stands
out.
"""

import asyncio
import multiprocessing
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import react

from benchmarks.harness.bench import Bench, Player
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import (
    DATABASE,
    HOST,
    TOKEN,
    Node,
    RedisServer,
)
from benchmarks.harness.wire import KEY_SPACE, key_of, value_of
from nuntwist.client import asyncio as asyncio_client
from nuntwist.client import connect
from nuntwist.client import twisted as twisted_client
from nuntwist.client.requests import Requests
from tests.support.processes.launcher import clean_environment

DEPTHS = (1, 100)
BULK_KEYS = 1_000
WATCHES = 1_000
KEY = "read"
IMPORT_LIBRARIES = "import asyncio, click, msgspec, websockets.client"


def run(bench: Bench) -> Iterator[Row]:
    """Measure the Python clients and the command line."""
    seconds = bench.settings.seconds
    with bench.node() as node, bench.redis() as redis:
        for depth in DEPTHS:
            title = f"asyncio client: sets, {depth} in flight"
            bench.say(title)
            players: list[Player] = [(node, partial(_turn, _ours, node, depth, seconds))]
            if redis is not None:
                players.append((redis, partial(_turn, _theirs, redis, depth, seconds)))
            yield Row(f"client-{depth}", title, "/s", *bench.turns(players))
        title = f"asyncio client: keys of set_many beside mset, {BULK_KEYS:,} in a call"
        bench.say(title)
        players = [(node, partial(_turn, _our_bulk, node, seconds))]
        if redis is not None:
            players.append((redis, partial(_turn, _their_bulk, redis, seconds)))
        yield Row("client-bulk", title, "/s", *bench.turns(players))
        yield from _reads(bench, node, redis)
        yield _command_line(bench, node)
        yield from _watches(bench, node)


def _reads(bench: Bench, node: Node, redis: RedisServer | None) -> Iterator[Row]:
    seconds = bench.settings.seconds
    kinds: dict[str, tuple[Callable[..., float], Callable[..., float]]] = {
        "blocking": (_our_blocking_get, _their_blocking_get),
        "asyncio": (partial(_turn, _our_get), partial(_turn, _their_get)),
    }
    for kind, (ours, theirs) in kinds.items():
        title = f"{kind} client: time of a get"
        bench.say(title)
        players: list[Player] = [(node, partial(ours, node, seconds))]
        if redis is not None:
            players.append((redis, partial(theirs, redis, seconds)))
        yield Row(f"client-get-{kind}", title, "µs", *bench.turns(players))


def _our_blocking_get(node: Node, seconds: float) -> float:
    with connect(node.http_url, DATABASE.decode(), token=TOKEN.decode()) as db:
        return _blocking_gets(db, seconds)


def _their_blocking_get(redis: RedisServer, seconds: float) -> float:
    from redis import Redis

    with Redis(host=HOST, port=redis.port) as client:
        return _blocking_gets(client, seconds)


def _blocking_gets(client: Any, seconds: float) -> float:
    """Read a key again and again, and return the microseconds of one read."""
    client.set(KEY, value_of(1).decode())
    count = 0
    begin = time.monotonic()
    while time.monotonic() < begin + seconds:
        client.get(KEY)
        count += 1
    return 1e6 * (time.monotonic() - begin) / count


async def _our_get(node: Node, seconds: float) -> float:
    async with asyncio_client.connect(node.http_url, DATABASE.decode(), token=TOKEN.decode()) as db:
        return await _gets(db, seconds)


async def _their_get(redis: RedisServer, seconds: float) -> float:
    from redis.asyncio import Redis

    async with Redis(host=HOST, port=redis.port) as client:
        return await _gets(client, seconds)


async def _gets(client: Any, seconds: float) -> float:
    """Like :func:`_blocking_gets`, for a client of asyncio."""
    await client.set(KEY, value_of(1).decode())
    count = 0
    begin = time.monotonic()
    while time.monotonic() < begin + seconds:
        await client.get(KEY)
        count += 1
    return 1e6 * (time.monotonic() - begin) / count


def _command_line(bench: Bench, node: Node) -> Row:
    def import_libraries() -> float:
        begin = time.monotonic()
        command = [sys.executable, "-c", IMPORT_LIBRARIES]
        subprocess.run(command, env=clean_environment(**node.environment()), check=True)
        return 1000 * (time.monotonic() - begin)

    def get() -> float:
        return 1000 * node.command_line("get", "-d", DATABASE.decode(), "-t", TOKEN.decode(), KEY)

    title = "nun-db get, beside importing its libraries"
    bench.say(title)
    return Row("client-command", title, "ms", *bench.turns([(node, get), (node, import_libraries)]))


def _watches(bench: Bench, node: Node) -> Iterator[Row]:
    bench.say(f"requests for {WATCHES:,} watches")
    # A reactor runs only once in a process.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as child:
        with_twisted = child.submit(_twisted_watches, node.http_url).result()
    with_asyncio = asyncio.run(_count_requests(asyncio_client, node.http_url, _gather))
    for kind, counts in (("asyncio", with_asyncio), ("Twisted", with_twisted)):
        for verb, count in zip(("start", "stop"), counts, strict=True):
            title = f"{kind} client: requests to {verb} {WATCHES:,} watches of single keys"
            yield Row(f"client-watches-{kind.lower()}-{verb}", title, "", Side([count]))


def _gather(calls: list[Any]) -> Awaitable[object]:
    return asyncio.gather(*calls)


def _twisted_watches(url: str) -> list[int]:
    counts: list[int] = []
    counting = _count_requests(twisted_client, url, gatherResults)
    with suppress(SystemExit):
        react(lambda _: Deferred.fromCoroutine(counting).addCallback(counts.extend))
    return counts


async def _count_requests(
    adapter: Any, url: str, gather: Callable[[list[Any]], Awaitable[object]]
) -> list[int]:
    """Return the number of requests that start ``WATCHES`` watches, and of those that stop them."""
    db = await adapter.connect(url, DATABASE.decode(), token=TOKEN.decode())
    with patch.object(Requests, "ask", autospec=True, side_effect=Requests.ask) as ask:
        streams = [db.watch(key_of(number).decode()) for number in range(WATCHES)]
        await gather([stream.next() for stream in streams])
        for stream in streams:
            stream.close()
        # This watch is requested after the others have been stopped.
        await db.watch(KEY).next()
    await db.close()
    calls = [call.args[1:3] for call in ask.call_args_list]
    methods = [method for method, params in calls if params.get("patterns") != [KEY]]
    return [methods.count("watch"), methods.count("unwatch")]


def _turn(measure: Callable[..., Coroutine[Any, Any, float]], *arguments: object) -> float:
    return asyncio.run(measure(*arguments))


async def _ours(node: Node, depth: int, seconds: float) -> float:
    async with asyncio_client.connect(node.http_url, DATABASE.decode(), token=TOKEN.decode()) as db:
        return await _sets(db.set, depth, seconds)


async def _theirs(redis: RedisServer, depth: int, seconds: float) -> float:
    # redis-py is imported here, so that the other benchmarks run without it.
    from redis.asyncio import Redis

    async with Redis(host=HOST, port=redis.port, max_connections=depth) as client:
        return await _sets(client.set, depth, seconds)


async def _our_bulk(node: Node, seconds: float) -> float:
    async with asyncio_client.connect(node.http_url, DATABASE.decode(), token=TOKEN.decode()) as db:
        return await _bulk_sets(db.set_many, seconds)


async def _their_bulk(redis: RedisServer, seconds: float) -> float:
    from redis.asyncio import Redis

    async with Redis(host=HOST, port=redis.port) as client:
        return await _bulk_sets(client.mset, seconds)


async def _bulk_sets(
    set_keys: Callable[[dict[str, str]], Awaitable[object]], seconds: float
) -> float:
    """Set ``BULK_KEYS`` keys in each call, and return the keys a second."""
    values = {key_of(number).decode(): value_of(number).decode() for number in range(BULK_KEYS)}
    await set_keys(values)
    written = 0
    begin = time.monotonic()
    while time.monotonic() < begin + seconds:
        await set_keys(values)
        written += len(values)
    return written / (time.monotonic() - begin)


async def _sets(
    set_key: Callable[[str, str], Awaitable[object]], depth: int, seconds: float
) -> float:
    """Run ``depth`` tasks that each set keys one at a time, and return the writes a second."""
    value = value_of(1).decode()
    begun = 0

    async def work(end: float) -> None:
        nonlocal begun
        while time.monotonic() < end:
            begun += 1
            await set_key(key_of(begun % KEY_SPACE).decode(), value)

    # Warm up first, so that the time redis-py takes to open a connection for each task is not
    # measured.
    await asyncio.gather(*(set_key("warm", value) for _ in range(depth)))
    begin = time.monotonic()
    await asyncio.gather(*(work(begin + seconds) for _ in range(depth)))
    return begun / (time.monotonic() - begin)
