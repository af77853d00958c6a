"""Ordinary users never meet a defence: a class and an office use an application for a day.

Each group shares one IP address, and the server has the default settings of a small machine. Except
during a deployment, no request may fail, only idle HTTP connections may be closed, and the log may
have no warning.

``make campaign`` runs the full day. The short one has as many users, but faster lines, fewer
photos and reloads, and no lesson after the deployment. Only the full day has the gallery, the hall,
the wedding and the dashboard.
"""

import asyncio
import re
import ssl
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.browsers import browser
from tests.support.cases import CAMPAIGN, sample
from tests.support.ordinary_day.network import BrowserHttp, SharedLine, slow_relay
from tests.support.ordinary_day.site import IMAGE_BYTES, PHOTO_BYTES, DaySite, running_site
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
CUT_SHORT = 0
"""The status of a download that has given way to another client."""
Users = Sequence[User]


@contextmanager
def group(
    site: DaySite, size: int, address: str, megabits: int, has_feed: bool = True, uplink: int = 2
) -> Iterator[Users]:
    """Yield users who share an address and a line for downloads. Each has its own uplink."""
    down = SharedLine(megabits * SPEEDUP)
    users = []
    with ExitStack() as stack:
        for number in range(size):
            http = BrowserHttp(site, address, down, up=SharedLine(uplink * SPEEDUP))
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


@pytest.mark.campaign
@pytest.mark.parametrize("front", ["bare", "caddy"] if CAMPAIGN else ["caddy"])
def test_a_class_and_an_office_meet_no_limit_on_512_mib(tmp_path: Path, front: str) -> None:
    need_files(4000)
    with running_site(tmp_path, "512MiB", has_caddy=front == "caddy") as site:
        album_size = 60
        site.fill(album_size)
        live_through(day_of_class_and_office(site, album_size), site)


@pytest.mark.parametrize("front", ["bare", "caddy"] if CAMPAIGN else ["bare"])
def test_a_class_meets_no_limit_on_256_mib(tmp_path: Path, front: str) -> None:
    need_files(4000)
    with running_site(tmp_path, "256MiB", has_caddy=front == "caddy") as site:
        site.fill(album_size=0)
        live_through(day_of_class(site), site)


async def view_gallery(site: DaySite, path: str, at_once: int) -> Counter[int]:
    """Load 40 photos over one HTTP/2 connection, and count their statuses."""
    visible = asyncio.Semaphore(at_once)

    async def load() -> int:
        async with visible:
            try:
                response = await client.get(site.origin + path)
            except httpx.RemoteProtocolError:
                return CUT_SHORT
        assert response.http_version == "HTTP/2"
        assert len(response.content) == IMAGE_BYTES or "retry-after" in response.headers, response
        return response.status_code

    trust = ssl.create_default_context(cadata=b"".join(site.trust.get_ca_certs(binary_form=True)))
    async with httpx.AsyncClient(http2=True, verify=trust, timeout=None, trust_env=False) as client:
        return Counter(await asyncio.gather(*(load() for _ in range(40))))


async def gallery(site: DaySite, at_once: int) -> Counter[int]:
    """Let 80 guests view photos, while one more reloads the page and another is at home."""
    with (
        slow_relay(site, SCHOOL, SharedLine(30)),
        group(site, 81, SCHOOL, 30, has_feed=False) as (latecomer, *guests),
        group(site, 1, HOME, 50) as (relative,),
    ):
        await each([*guests, relative], User.load_page)
        paths = [await relative.file_url("media/images/0"), "/0.png"] * 40
        viewing = asyncio.gather(*(view_gallery(site, path, at_once) for path in paths))
        while not viewing.done():
            await asyncio.gather(latecomer.load_page(), relative.view_images(), asyncio.sleep(8))
            await each([*guests, relative], User.renew_token, at_once=4)
        await each(guests, User.check_connection)
        statuses = sum(await viewing, Counter())
        print(f"photos by status: {statuses}")
        return statuses


async def lazy_gallery(site: DaySite) -> None:
    assert await gallery(site, at_once=12) == {200: 3_200}


async def hall(site: DaySite) -> None:
    with group(site, 1_400, SCHOOL, 1000) as guests:
        await each(guests, User.join_talk, at_once=20)
        assert await guests[0].count_audience() == len(guests)


async def hall_with_accounts(site: DaySite) -> None:
    with group(site, 1_400, SCHOOL, 1000, has_feed=False) as guests:
        await each(guests, User.load_page, at_once=20)
        await each(guests, User.renew_token, at_once=20)
        await each(guests, User.check_connection)


async def wedding(site: DaySite) -> None:
    with group(site, 80, SCHOOL, 100, has_feed=False, uplink=20) as guests:
        await each(guests, User.load_page)
        for _ in range(6):
            await each(guests, partial(User.post_photo, size=PHOTO_BYTES), at_once=20)


async def dashboard(site: DaySite) -> None:
    with group(site, 30, OFFICE, 100) as colleagues:
        await each(colleagues, User.open_dashboard)


if CAMPAIGN:

    @pytest.mark.parametrize("day", [lazy_gallery, hall, hall_with_accounts, wedding, dashboard])
    def test_a_crowd_at_one_address_meets_no_limit(
        tmp_path: Path, day: Callable[[DaySite], Awaitable[None]]
    ) -> None:
        need_files(12_000)
        example = "qa" if day is hall else ""
        with running_site(tmp_path, "512MiB", has_caddy=True, example=example) as site:
            if not example:
                site.fill(album_size=0)
            live_through(day(site), site)

    def test_a_gallery_beyond_the_allowance_loses_only_its_own_photos(tmp_path: Path) -> None:
        need_files(12_000)
        with running_site(tmp_path, "512MiB", has_caddy=True) as site:
            site.fill(album_size=0)
            statuses = asyncio.run(asyncio.wait_for(gallery(site, at_once=40), DAY_SECONDS))
            assert set(statuses) - {CUT_SHORT} == {200, 429}
            assert statuses[200] > 1_000
            assert any('loading="lazy"' in line for line in site.warnings())
            assert not any("127.0.0.1" in line for line in site.warnings())
