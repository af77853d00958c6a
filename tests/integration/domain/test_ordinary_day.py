"""Ordinary users never meet a defence: a class and an office use an application for a day.

Each group shares one IP address, and the server has the default settings of a small machine. Except
during a deployment, no request may fail, only idle HTTP connections may be closed, and the log may
have no warning.

``make campaign`` runs the full day. The short one has as many users, but faster lines, fewer
photos and reloads, and no lesson after the deployment.
"""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers import browser
from tests.support.cases import CAMPAIGN, sample
from tests.support.ordinary_day.network import BrowserHttp, SharedLine, slow_relay
from tests.support.ordinary_day.site import PHOTO_BYTES, DaySite, running_site
from tests.support.ordinary_day.user import OrdinaryUser as User
from tests.support.processes.platforms import need_files

playwright = pytest.importorskip("playwright.async_api")
pytestmark = [
    *browser.pytestmark,
    pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses"),
]

SCHOOL = "127.0.0.2"
OFFICE = "127.0.0.3"
HOME = "127.0.0.4"
SPEEDUP = 1 if CAMPAIGN else 4
AT_ONCE = 200 if CAMPAIGN else 50
"""How many users open the page at the same moment."""
HOMEWORK_BYTES = 900_000
DAY_SECONDS = 1500 if CAMPAIGN else 600
"""The time after which a day counts as stuck."""
BUSY_MACHINE = re.compile("slow_steps|this node is overloaded")
"""The warnings that other tests cause by taking the CPU. The full day does not excuse them."""
Users = Sequence[User]


@contextmanager
def group(
    site: DaySite, size: int, address: str, megabits: int, has_feed: bool = True
) -> Iterator[Users]:
    """Yield users who share an address and a line for downloads. Each uploads at 2 Mbit/s."""
    down = SharedLine(megabits * SPEEDUP)
    users = []
    with ExitStack() as stack:
        for number in range(size):
            http = BrowserHttp(site, address, down, up=SharedLine(2 * SPEEDUP))
            users.append(User(f"user{number}", http, has_feed=has_feed))
            stack.callback(users[-1].leave)
        yield users


async def each(users: Users, action: Callable[[User], Awaitable[None]], at_once: int = 0) -> None:
    """Let all users do something, by default at the same moment."""
    turns = asyncio.Semaphore(at_once or len(users))
    began = time.monotonic()

    async def act(user: User) -> None:
        async with turns:
            await action(user)

    failures = list(filter(None, await asyncio.gather(*map(act, users), return_exceptions=True)))
    step = f"{getattr(action, 'func', action).__name__} of {len(users)} users"
    print(f"{step}: {time.monotonic() - began:.1f} s")
    if failures:
        raise AssertionError(f"{step} has failed for {len(failures)}") from failures[0]


@asynccontextmanager
async def real_browser(site: DaySite) -> AsyncIterator[Any]:
    """Yield the application's page in Chromium, on a line of 50 Mbit/s."""
    options = {"executable_path": browser.CHROMIUM, "args": browser.BROWSER_OPTIONS}
    with slow_relay(site, HOME, SharedLine(50 * SPEEDUP)):
        async with (
            playwright.async_playwright() as driver,
            await driver.chromium.launch(**options) as chromium,
        ):
            page = await chromium.new_page(ignore_https_errors=True)
            page.set_default_timeout(browser.SECONDS * 1000)
            await page.goto(site.origin)
            await page.wait_for_function("window.feed")
            yield page


async def browse_album(page: Any, size: int) -> None:
    await page.evaluate(f"showAlbum({size})")
    await page.evaluate(f"postPhoto({PHOTO_BYTES})")
    assert await page.evaluate("failures") == []


async def lesson(pupils: Users) -> None:
    await each(pupils, User.pause_video)
    await each(pupils, User.view_images)
    await asyncio.gather(
        each(pupils, partial(User.hand_in, size=HOMEWORK_BYTES)),
        each(pupils[:4], partial(User.hand_in, size=PHOTO_BYTES)),
    )
    await each(pupils, partial(User.post_photo, size=PHOTO_BYTES // SPEEDUP))
    await each(pupils, User.finish_video, at_once=4)


async def office_hours(staff: Users) -> None:
    viewers = staff[: 100 if CAMPAIGN else 35]
    await each(viewers, User.pause_video)
    # Six downloads for all 230 users at once would need more connections than 512 MiB have.
    await each(sample(staff, 5), User.view_images, at_once=100)
    await each(staff[-40 // SPEEDUP :], partial(User.post_photo, size=PHOTO_BYTES))
    await each(viewers, User.finish_video, at_once=4)


async def announce(users: Users, text: str) -> None:
    await users[0].post(text)
    await each(users, partial(User.see_post, text=text))
    await each(sample(users, 30), User.like)


async def deploy(site: DaySite, users: Users) -> None:
    """Deploy while all pages are open. They all come back at the same moment."""
    await each(users, User.check_connection)
    await asyncio.to_thread(site.deploy)
    await each(users, User.get_token)
    await each(users, User.connect, AT_ONCE)
    await each(users, User.ask_route)


async def day_of_class_and_office(site: DaySite, album_size: int) -> None:
    with group(site, 30, SCHOOL, 100) as pupils, group(site, 200, OFFICE, 1000) as staff:
        everybody = [*pupils, *staff]
        async with real_browser(site) as page:
            await each(pupils, User.load_page)
            await asyncio.gather(each(pupils, User.sign_in), each(staff, User.load_page, AT_ONCE))
            album = browse_album(page, album_size)
            await asyncio.gather(lesson(pupils), office_hours(staff), album)
            await announce(everybody, "Lunch!")
            await deploy(site, everybody)
            await each(sample(everybody, 30), User.load_page)
            if CAMPAIGN:
                await asyncio.gather(lesson(pupils), office_hours(staff))
            await announce(everybody, "Good night!")
            await page.wait_for_function("feed?.[0].text === 'Good night!'")
            assert await page.evaluate("failures") == []
            await page.reload()
            await page.wait_for_function("window.release === 2 && window.feed")


async def day_of_class(site: DaySite) -> None:
    with group(site, 30, SCHOOL, 100) as pupils:
        await each(pupils, User.load_page)
        await lesson(pupils)
        if CAMPAIGN:
            await each(pupils, User.sign_in)
            await deploy(site, pupils)
            await each(pupils, User.load_page)
            await lesson(pupils)
        # Each of these users leaves four idle connections, which is more than the node can keep.
        with group(site, 200, OFFICE, 1000, has_feed=False) as parents:
            await each(parents, User.load_page, at_once=10)
            await announce(pupils, "Good night!")
            await each(parents, User.check_connection)


def live_through(day: Awaitable[None], site: DaySite) -> None:
    asyncio.run(asyncio.wait_for(day, DAY_SECONDS))
    assert [line for line in site.warnings() if CAMPAIGN or not BUSY_MACHINE.search(line)] == []


@pytest.mark.parametrize("front", ["bare", "caddy"])
def test_a_class_and_an_office_meet_no_limit_on_512_mib(tmp_path: Path, front: str) -> None:
    need_files(4000)
    with running_site(tmp_path, "512MiB", has_caddy=front == "caddy") as site:
        # Only with HTTP/2 does a browser request more than six photos at once.
        album_size = 60 if CAMPAIGN or front == "caddy" else 6
        site.fill(album_size)
        live_through(day_of_class_and_office(site, album_size), site)


@pytest.mark.parametrize("front", ["bare", "caddy"] if CAMPAIGN else ["bare"])
def test_a_class_meets_no_limit_on_256_mib(tmp_path: Path, front: str) -> None:
    need_files(4000)
    with running_site(tmp_path, "256MiB", has_caddy=front == "caddy") as site:
        site.fill(album_size=0)
        live_through(day_of_class(site), site)
