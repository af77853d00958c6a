"""The test suite of engines: services such as NATS or PostgreSQL that store a replica set's log.

The tests run on the real reactor, so they need pytest-twisted.
"""

import secrets
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import wraps
from random import Random
from typing import Any

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.task import deferLater
from zope.interface.verify import verifyObject

from nuntwist.errors import EngineUnavailable
from nuntwist.interfaces import MAX_ENTRY, Engine, ISharedLog

PATIENCE = 60
"""The timeout of a test, in seconds."""

Connect = Callable[..., Engine]
"""A function that opens a new connection to the logs of the test's replica set. If it is given a
suffix for the name, it connects to a separate replica set."""


def on_reactor[Test: Callable[..., Awaitable[None]]](test: Test) -> Test:
    """Decorate an ``async`` test so that it runs on the reactor, with a timeout."""

    @wraps(test)
    async def limited(self: SharedLogConformance, **fixtures: Any) -> None:
        running: Any = test(self, **fixtures)
        await Deferred.fromCoroutine(running).addTimeout(PATIENCE, self.reactor)

    marked: Test = ensureDeferred(limited)
    return marked


async def fill(log: ISharedLog, *entries: bytes, after: int = 0) -> None:
    """Append entries to a log whose last entry has the number ``after``."""
    for end, data in enumerate(entries, after):
        assert await log.append(end, data) is True


async def read_all(log: ISharedLog, after: int = 0) -> list[tuple[int, bytes]]:
    """Read all entries after a number, in batches."""
    found: list[tuple[int, bytes]] = []
    while (page := await log.read(found[-1][0] if found else after, 100)).entries:
        assert page.last >= page.entries[-1][0]
        found += page.entries
    return found


class SharedLogConformance:
    """Tests that every external log store (an *engine*, such as NATS or PostgreSQL) must pass. A
    subclass sets ``reactor`` and implements ``open``.

    Each test uses new replica set names, so all tests may share one server. The tests need
    pytest-twisted. They inject no faults, so test the failovers of your engine yourself.
    """

    reactor: Any

    def open(self, set_name: str) -> Engine:
        """Open a new connection to the logs of a replica set, typically by calling
        ``ISharedLogKind.open``."""
        raise NotImplementedError

    @pytest.fixture
    def connect(self) -> Iterator[Connect]:
        """Provide a function that opens connections. All are closed after the test, even if the
        test has closed them, so ``close`` must be idempotent."""
        name = f"test-{secrets.token_hex(6)}"
        opened = list[Engine]()

        def connect(suffix: str = "") -> Engine:
            engine = self.open(name + suffix)
            opened.append(engine)
            return engine

        yield connect
        for engine in opened:
            engine.close()

    @on_reactor
    async def test_a_new_replica_set_has_two_empty_logs(self, connect: Connect) -> None:
        engine = connect()
        assert engine.description
        for log in (engine.entries, engine.checkpoints):
            verifyObject(ISharedLog, log)
            page = await log.read(0, 10)
            assert (page.last, list(page.entries)) == (0, [])

    @on_reactor
    async def test_entries_are_numbered_from_one_and_opaque(self, connect: Connect) -> None:
        entries = [b"same", b"same", b"", bytes(range(256)), b"'\\x00\r\n\r\n"]
        await fill(connect().entries, *entries)
        found = await read_all(connect().entries)
        assert found == list(enumerate(entries, 1))
        assert {type(data) for _, data in found} == {bytes}

    @on_reactor
    async def test_an_append_elsewhere_than_at_the_end_is_refused(self, connect: Connect) -> None:
        log = connect().entries
        assert await log.append(1, b"early") is False
        await fill(log, b"a", b"b")
        for after in (0, 1, 3, 1 << 40):
            assert await log.append(after, b"wrong") is False
        # A repeated append is refused too, although the log has an identical entry.
        assert await log.append(1, b"b") is False
        await fill(log, b"c", after=2)
        assert await read_all(log) == [(1, b"a"), (2, b"b"), (3, b"c")]

    @on_reactor
    async def test_an_append_after_a_trimmed_number_is_refused(self, connect: Connect) -> None:
        paused = connect().entries
        log = connect().entries
        await fill(paused, b"a")
        await fill(log, b"b", b"c", b"d", after=1)
        await log.trim(4)
        for after in (0, 1, 2, 3):
            assert await paused.append(after, b"late") is False
        await fill(log, b"e", after=4)
        assert await read_all(paused) == [(4, b"d"), (5, b"e")]

    @on_reactor
    async def test_one_of_several_racing_appends_is_accepted(self, connect: Connect) -> None:
        logs = [connect().entries for _ in range(3)]
        for end in range(20):
            racing = [log.append(end, b"%d" % who) for who, log in enumerate(logs)]
            accepted = await gatherResults(racing, consumeErrors=True)
            assert sorted(accepted) == [False, False, True]
            # Each connection whose append was refused can read the accepted entry.
            for log in logs:
                while not (found := await read_all(log, end)):
                    await deferLater(self.reactor, 0.01)
                assert found == [(end + 1, b"%d" % accepted.index(True))]

    @on_reactor
    async def test_a_read_returns_only_a_few_entries_of_the_maximum_size(
        self, connect: Connect
    ) -> None:
        engine = connect()
        entries = [Random(seed).randbytes(MAX_ENTRY) for seed in range(8)]
        for log in (engine.entries, engine.checkpoints):
            await fill(log, *entries)
            assert 1 <= len((await log.read(0, 100)).entries) <= 4
            intact = await read_all(log) == list(enumerate(entries, 1))
            assert intact

    @on_reactor
    async def test_a_read_begins_after_a_number_and_obeys_its_limit(self, connect: Connect) -> None:
        log = connect().entries
        await fill(log, *(b"%d" % number for number in range(1, 8)))
        for after, limit in ((0, 1), (0, 3), (2, 2), (5, 100), (6, 1)):
            page = await log.read(after, limit)
            assert page.last == 7
            assert 1 <= len(page.entries) <= limit
            wanted = [(number, b"%d" % number) for number in range(after + 1, 8)]
            assert list(page.entries) == wanted[: len(page.entries)]
        for after in (7, 8, 1000):
            page = await log.read(after, 10)
            assert (page.last, list(page.entries)) == (7, [])

    @on_reactor
    async def test_a_trim_removes_only_what_is_below_its_number(self, connect: Connect) -> None:
        log = connect().entries
        await fill(log, b"a", b"b", b"c", b"d")
        await log.trim(1)
        assert len(await read_all(log)) == 4
        for before in (3, 3, 2):
            await log.trim(before)
            assert await read_all(log) == [(3, b"c"), (4, b"d")]
        page = await log.read(0, 1)
        assert (page.last, list(page.entries)) == (4, [(3, b"c")])

    @on_reactor
    async def test_a_follower_is_notified_of_the_entries_of_its_log(self, connect: Connect) -> None:
        writer = connect()
        follower = connect()
        other = connect("-other")
        notifications: list[tuple[int, bytes | None, int]] = []
        strays: list[int] = []
        follower.entries.follow(
            lambda *entry: notifications.append((*entry, threading.get_ident()))
        )
        for log in (follower.checkpoints, other.entries):
            log.follow(lambda number, _: strays.append(number))
        # Notifications may be lost, especially the first ones, so append until three arrive.
        end = 0
        while len({number for number, _, _ in notifications if number}) < 3:
            await fill(writer.entries, b"%d" % (end + 1), after=end)
            end += 1
            await deferLater(self.reactor, 0.02)
        for number, data, thread in notifications:
            assert number <= end
            assert data in (None, b"%d" % number)
            assert thread == threading.get_ident()
        assert not any(strays)

    @on_reactor
    async def test_logs_and_replica_sets_do_not_share_entries(self, connect: Connect) -> None:
        sets = connect(), connect("-checkpoints"), connect("_checkpoints")
        logs = [log for engine in sets for log in (engine.entries, engine.checkpoints)]
        for who, log in enumerate(logs):
            await fill(log, b"first", b"%d" % who)
        await logs[0].trim(2)
        assert await read_all(logs[0]) == [(2, b"0")]
        for who, log in enumerate(logs[1:], 1):
            assert await read_all(log) == [(1, b"first"), (2, b"%d" % who)]

    @on_reactor
    async def test_a_cancelled_append_is_done_at_most_once(self, connect: Connect) -> None:
        log = connect().entries
        for end in range(10):
            calls: list[Deferred[Any]] = [log.append(end, b"%d" % end), log.read(0, 1)]
            if end % 2:
                await deferLater(self.reactor, 0)
            for call in calls:
                call.cancel()
                with suppress(CancelledError, EngineUnavailable):
                    await call
            # Retry with the same bytes, as a node would. Either the cancelled append or the retry
            # may be the one that is accepted.
            await log.append(end, b"%d" % end)
            while not await read_all(log, end):
                await deferLater(self.reactor, 0.01)
        assert await read_all(log) == [(end + 1, b"%d" % end) for end in range(10)]

    @on_reactor
    async def test_the_logs_survive_when_all_connections_are_closed(self, connect: Connect) -> None:
        first = connect()
        await fill(first.entries, b"a", b"b")
        await fill(first.checkpoints, b"state")
        await first.entries.trim(2)
        first.close()
        again = connect()
        assert await again.entries.append(0, b"new") is False
        await fill(again.entries, b"c", after=2)
        assert await read_all(again.entries) == [(2, b"b"), (3, b"c")]
        assert await read_all(again.checkpoints) == [(1, b"state")]

    @on_reactor
    async def test_several_nodes_can_create_a_replica_set_concurrently(
        self, connect: Connect
    ) -> None:
        with ThreadPoolExecutor(4) as pool:
            engines = list(pool.map(connect, [""] * 4))
        for end, engine in enumerate(engines):
            await fill(engine.entries, b"entry", after=end)
