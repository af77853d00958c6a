"""A program that increments a key and watches all keys, using one adapter of the Python client.

``python -m tests.support.processes.counting_client ADAPTER URL...`` counts until the key ``stop``
exists, and then sets ``done/ADAPTER``. When all adapters are done, it prints the results of its
increments and the final state of its watch as JSON.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

ADAPTERS: Final = ("blocking", "asyncio", "twisted")
DATABASE, TOKEN = "counts", "counts-token"
IN_FLIGHT: Final = 4
PAUSE: Final = 0.01
"""The pause between two bursts of increments, in seconds. It leaves CPU time for the nodes."""


def _is_over(picture: Mapping[str, object]) -> bool:
    return all(f"done/{name}" in picture for name in ADAPTERS)


def _report(sums: list[int], picture: Mapping[str, object]) -> None:
    print(json.dumps({"sums": sums, "picture": dict(picture)}))


def _count_in_threads(urls: list[str]) -> None:
    from nuntwist.client import connect

    sums: list[int] = []
    with connect(urls, DATABASE, token=TOKEN, timeout=None) as db, ThreadPoolExecutor() as threads:
        for picture in db.watch("*"):
            if _is_over(picture):
                _report(sums, picture)
                return
            if "stop" not in picture:
                # Sort the results, because the threads' calls can run in any order.
                sums += sorted(threads.map(db.increment, ["count/blocking"] * IN_FLIGHT))
                time.sleep(PAUSE)
            elif "done/blocking" not in picture:
                db.set("done/blocking", True)


async def _count(name: str, connecting: Any, gather: Callable[[list[Any]], Awaitable[Any]]) -> None:
    sums: list[int] = []
    async with await connecting as db:
        async for picture in db.watch("*"):
            if _is_over(picture):
                _report(sums, picture)
                return
            if "stop" not in picture:
                sums += await gather([db.increment(f"count/{name}") for _ in range(IN_FLIGHT)])
                time.sleep(PAUSE)
            elif f"done/{name}" not in picture:
                await db.set(f"done/{name}", True)


def main(name: str, *urls: str) -> None:
    """Run the workload with the named variant of the client (``blocking``, ``asyncio`` or
    ``twisted``), without importing the other variants."""
    if name == "blocking":
        _count_in_threads(list(urls))
    elif name == "asyncio":
        from nuntwist.client.asyncio import connect

        connecting = connect(urls, DATABASE, token=TOKEN, timeout=None)
        asyncio.run(_count(name, connecting, lambda calls: asyncio.gather(*calls)))
    else:
        from twisted.internet.defer import gatherResults
        from twisted.internet.task import react

        from nuntwist.client import twisted

        connected = twisted.connect(urls, DATABASE, token=TOKEN, timeout=None)
        react(lambda _: _count(name, connected, gatherResults))


if __name__ == "__main__":
    main(*sys.argv[1:])
