"""A signed-in crowd on two instances: it arrives, stays, and may lose PostgreSQL for a while.

The instances run the application of ``nun-db init --accounts``. Each simulated user has an account,
fetches a token, and logs in. It watches a pattern that all users share, and the keys of a room that
20 share. Renewals, timeouts, health checks and back-off work as in the JavaScript client, and pings
get a response after 20 to 300 ms. A back end writes to a room over REST, up to twice a second.

The users load no HTML or scripts, and use no TLS. Each HTTP request has a new connection, which
goes to a random instance, or through Caddy with ``--proxy``. **All processes share one core**, on
which the instances have a lower priority. So the clients and Caddy take more time from the
instances as the load grows.

Every ten seconds, a progress line shows the users online, the CPU use, and why requests have failed
or users were disconnected. With ``--outage``, PostgreSQL stops at the end, and a change must reach
all users afterwards. The group needs PostgreSQL, and ``--help`` lists its options.
"""

import asyncio
import base64
import gc
import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.servers import PASSWORD, USER
from benchmarks.harness.signed_in import HttpAgent, SignedInCrowd, SignedInPage

if TYPE_CHECKING:
    from benchmarks.harness.instances import InstanceGroup

ROOM_SIZE = 20
REPORT_SECONDS = 10
WRITE_GAP = 0.5
WRITE_TIMEOUT = 35
RENEWAL_SECONDS = 60
"""Drops count for this long after an outage, because the overdue renewals may fail then."""
RECOVERY_SECONDS = 240
"""How long the pages get to receive a change after an outage."""
_AUTHORIZATION = "Authorization: Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()


def run(bench: Bench) -> Iterator[Row]:
    """Measure how many users get in and stay, and how long the back end waits."""
    from benchmarks.harness.instances import InstanceGroup

    with ExitStack() as stack:
        group = InstanceGroup(stack, bench.fresh_directory(), bench.settings)
        # A full collection would stop all clients for up to a second.
        stack.callback(gc.set_threshold, *gc.get_threshold())
        gc.set_threshold(10_000, 10, 1000)
        yield from asyncio.run(_CrowdRun(bench, group).measure())


def _row(name: str, title: str, unit: str, figure: float) -> Row:
    return Row(f"signed-in-{name}", title, unit, Side([figure]))


async def _wait(seconds: float, until: Callable[[], bool]) -> None:
    deadline = monotonic() + seconds
    while monotonic() < deadline and not until():
        await asyncio.sleep(0.2)


class _CrowdRun:
    def __init__(self, bench: Bench, group: InstanceGroup) -> None:
        self._settings = bench.settings
        self._say = bench.say
        self._group = group
        self._crowd = SignedInCrowd(group.addresses)
        self._back_end = HttpAgent(SignedInCrowd(group.addresses), "127.0.1.1")
        cookies = group.sign_in(self._settings.pages)
        self._pages = [self._page(number, cookie) for number, cookie in enumerate(cookies)]
        self._began = monotonic()
        self._written_at = self._began
        self._longest_gap = 0.0

    def _page(self, number: int, cookie: str) -> SignedInPage:
        source = IPv4Address("127.1.0.1") + number // self._settings.per_address
        agent = HttpAgent(self._crowd, str(source), cookie)
        return SignedInPage(self._crowd, agent, ["stage/*", f"rooms/{number // ROOM_SIZE}/*"])

    async def measure(self) -> list[Row]:
        async with asyncio.TaskGroup() as tasks:
            works = (self._arrive(), self._write_to_rooms(), self._report())
            background = [tasks.create_task(work) for work in works]
            rows = [row async for row in self._stay()]
            if self._settings.outage:
                rows += [row async for row in self._outage()]
            for task in background:
                task.cancel()
        return rows

    async def _arrive(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            try:
                for number, page in enumerate(self._pages):
                    delay = self._began + number / self._settings.rate - monotonic()
                    if delay > 0:
                        await asyncio.sleep(delay)
                    tasks.create_task(page.run())
                await asyncio.Future()
            finally:
                self._crowd.is_leaving = True

    async def _stay(self) -> AsyncIterator[Row]:
        crowd = self._crowd
        size = len(self._pages)
        duration = self._settings.duration
        before = self._group.cpu_seconds()
        await _wait(duration, lambda: len(crowd.online) == size)
        if len(crowd.online) == size:
            yield _row("arrival", "Until all are online", "s", monotonic() - self._began)
            share = await self._share_of_instances(until=self._began + duration)
            title = "From then on, the instances' CPU time a second, for each user"
            yield _row("page", title, "ms", 1000 * share / size)
        yield _row("online", f"Online after {duration} s, of {size:,}", "users", len(crowd.online))
        yield _row("drops", "Dropped while online", "times", crowd.drops.total())
        yield _row("renewals", "Renewed", "tokens", crowd.renewals)
        for path, sent in crowd.sent.items():
            yield _row(path.split("/")[-1], f"{path}, for each user", "requests", sent / size)
        yield _row("gap", "The back end's longest time without a write", "s", self._gap())
        for kind, seconds in self._group.cpu_seconds().items():
            yield _row(f"cpu-{kind}", f"CPU time: {kind}", "s", seconds - before[kind])

    async def _share_of_instances(self, until: float) -> float:
        """Wait until a time, and return the share of a core that the instances have used."""
        began = monotonic()
        before = self._group.cpu_seconds()
        await asyncio.sleep(until - began)
        after = self._group.cpu_seconds()
        used = sum(after[kind] - before[kind] for kind in ("nodes", "accounts"))
        return used / (monotonic() - began)

    async def _outage(self) -> AsyncIterator[Row]:
        primary = await asyncio.to_thread(self._group.primary_id)
        online = list(self._crowd.online)
        drops = {page: page.drops for page in online if page.node != primary}
        self._say("PostgreSQL stops")
        await asyncio.to_thread(self._group.postgres.crash)
        await asyncio.sleep(self._settings.outage)
        await asyncio.to_thread(self._group.postgres.start)
        self._say("PostgreSQL is back")
        back_at = monotonic()
        await asyncio.wait_for(self._write("stage/slide", 1), RECOVERY_SECONDS)
        written_at = monotonic()
        yield _row("resumed", "From the end of the outage to a write", "s", written_at - back_at)
        await _wait(RECOVERY_SECONDS, lambda: all(page.changed_at < math.inf for page in online))
        await asyncio.sleep(written_at + RENEWAL_SECONDS - monotonic())
        kept = sum(page.drops == before for page, before in drops.items())
        yield _row("kept", "Stayed connected to the secondary", "%", 100 * kept / len(drops))
        for name, pages in (("secondary", list(drops)), ("instances", online)):
            # A change can reach a page before the back end gets its response.
            delays = [max(0.0, page.changed_at - written_at) for page in pages]
            delays = [min(RECOVERY_SECONDS, delay) for delay in delays]
            for percent in (90, 100):
                title = f"From that write to {percent} % of the pages of the {name}"
                yield _row(f"{name}-{percent}", title, "s", percentile(delays, percent / 100))

    async def _write(self, key: str, value: int) -> None:
        """Repeat a write until it succeeds."""
        path = f"/v1/db/app/keys/{key}"
        while True:
            await asyncio.sleep(WRITE_GAP)
            with suppress(OSError):
                async with asyncio.timeout(WRITE_TIMEOUT):
                    await self._back_end.fetch("PUT", path, _AUTHORIZATION, body=str(value))
                return

    async def _write_to_rooms(self) -> None:
        rooms = math.ceil(len(self._pages) / ROOM_SIZE)
        for number in count():
            await self._write(f"rooms/{number % rooms}/message", number)
            self._longest_gap = self._gap()
            self._written_at = monotonic()

    def _gap(self) -> float:
        return max(self._longest_gap, monotonic() - self._written_at)

    async def _report(self) -> None:
        crowd = self._crowd
        while True:
            before = self._group.cpu_seconds()
            await asyncio.sleep(REPORT_SECONDS)
            shares = [
                f"{kind} {(seconds - before[kind]) / REPORT_SECONDS:.0%}"
                for kind, seconds in self._group.cpu_seconds().items()
            ]
            self._say(
                f"{monotonic() - self._began:.0f} s: {len(crowd.online)} online,"
                f" {crowd.renewals} renewals, gap {self._gap():.1f} s; {', '.join(shares)};"
                f" sent {dict(crowd.sent)}, failed {dict(crowd.failures)},"
                f" dropped {dict(crowd.drops)}"
            )
