"""The Python client: its write rate compared with redis-py."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from functools import partial
from typing import Any

from benchmarks.harness.bench import Bench, Player
from benchmarks.harness.figures import Row
from benchmarks.harness.servers import (
    DATABASE,
    HOST,
    TOKEN,
    Node,
    RedisServer,
)
from benchmarks.harness.wire import KEY_SPACE, key_of, value_of
from nuntwist.client import asyncio as asyncio_client

DEPTHS = (1, 100)
BULK_KEYS = 1_000


def run(bench: Bench) -> Iterator[Row]:
    """Compare the Python client's write rate with redis-py's."""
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
