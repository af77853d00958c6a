"""The Python client in the node's process: threads, closing, and the data limit per IP address."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any

import pytest

from nuntwist import client
from nuntwist.app import App, Context, Database
from nuntwist.features.plugins.in_process.local_driver import LocalDriver, ThreadDriver
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.busy_node import page_at
from tests.support.memory_nodes.rules import token_of
from tests.support.memory_nodes.signed_tokens import SECRET
from tests.support.memory_nodes.threads import LIMIT

LARGE = "x" * 8_900
RULES = 'auth.growth = "10000/day"\n[keys."open/{id}"]\nread = "anyone"\nwrite = "anyone"'


class Rig:
    """A node that runs in the test's thread, and other threads that call it."""

    def __init__(self, pool: ThreadPoolExecutor) -> None:
        app = App("d")

        @app.transaction
        def put(context: Context, key: str, value: str) -> None:
            context.set(key, value)

        self.node = MemoryNode(plugins=[app])
        self.node.admin("create-db d tok")
        self.actions = SimpleQueue[Callable[[], object]]()
        self.pool = pool
        self.drivers: list[LocalDriver] = []

    def database(self, charged_address: str = "") -> Database:
        driver = LocalDriver(
            requests=self.node.node.local_requests,
            name=b"d",
            clock=self.node.clock,
            charged_address=charged_address,
        )
        self.drivers.append(driver)
        return Database(ThreadDriver(driver, self.actions.put), job_id="id", attempt=1)

    def finish[T](self, future: Future[T]) -> T:
        future.add_done_callback(lambda _: self.actions.put(lambda: None))
        while not future.done():
            self.actions.get(timeout=LIMIT)()
            self.node.clock.advance(0)
        return future.result()

    def run[T](self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        return self.finish(self.pool.submit(function, *args, **options))


@pytest.fixture
def rig() -> Iterator[Rig]:
    with ThreadPoolExecutor(4) as pool:
        rig = Rig(pool)
        yield rig
        for driver in rig.drivers:
            driver.close("the test has ended")


def test_threads_share_a_database(rig: Rig) -> None:
    db = rig.database()

    async def count() -> None:
        for _ in range(10):
            db.update("n", lambda n: n + 1, default=0)

    for future in [rig.pool.submit(asyncio.run, count()) for _ in range(4)]:
        rig.finish(future)
    assert rig.run(db.get, "n") == 40
    assert rig.run(db.get, "missing", 0) == 0


def test_values_are_decoded_in_the_calling_thread(rig: Rig) -> None:
    threads = []

    @dataclass
    class Probe:
        def __post_init__(self) -> None:
            threads.append(threading.current_thread())

    db = rig.database()
    rig.run(db.set, "k", {})
    rig.run(db.get, "k", type=Probe)
    assert len(threads) == 1
    assert threads != [threading.current_thread()]


def test_a_blocking_call_from_the_reactor_thread_is_refused(rig: Rig) -> None:
    with pytest.raises(client.Invalid, match="thread of the reactor"):
        rig.database().get("k")


def test_closing_releases_threads_without_the_reactor(rig: Rig) -> None:
    db = rig.database()
    waiting = rig.pool.submit(db.set, "k", 1)
    begin = rig.actions.get(timeout=LIMIT)
    rig.drivers[0].close("time is up")
    rig.drivers[0].close("again")
    for future in (waiting, rig.pool.submit(db.get, "k")):
        with pytest.raises(client.Closed, match="time is up"):
            future.result(LIMIT)
    begin()
    rig.node.clock.advance(0)
    assert rig.run(rig.database().get, "k") is None


def test_writes_count_towards_the_growth_limit_of_the_paying_address(rig: Rig) -> None:
    rig.node.admin("use-db d tok", f"set-signing-keys keep {SECRET}")
    rig.node.page("d", PASSWORD, user=USER).call("set_rules", text=RULES)
    db = rig.database(charged_address="10.0.0.1")
    rig.run(db.set, "open/1", LARGE, ttl_ms=1_000)
    with pytest.raises(client.RateLimited, match="visitor whose call scheduled it"):
        rig.run(db.set, "open/2", LARGE)
    with pytest.raises(client.RateLimited):
        rig.run(db.call, "put", {"key": "open/2", "value": LARGE})
    page = page_at(rig.node, "10.0.0.1")
    page.call("login", database="d", token=token_of("ann"))
    assert page.call("set", key="open/2", value=LARGE)["data"]["kind"] == "rate_limited"
    rig.run(rig.database(charged_address="10.0.0.2").set, "open/3", LARGE)
    rig.run(rig.database().set, "open/4", LARGE * 2)
    rig.node.clock.advance(2)
    rig.run(db.set, "open/2", LARGE)
    rig.run(db.remove, "open/2")
    rig.run(db.set, "open/5", LARGE)


def test_writes_with_a_charged_address_cannot_use_the_memory_reserved_from_visitors(
    rig: Rig,
) -> None:
    memory = rig.node.core.catalogue.memory
    memory.reserved = memory.room
    with pytest.raises(client.TooLarge, match="memory"):
        rig.run(rig.database(charged_address="10.0.0.1").set, "k", 1)
    rig.run(rig.database().set, "k", 1)
