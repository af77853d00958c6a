"""Counts the round trips that a new visitor waits for data, including the handshakes of TCP.

A proxy counts them for the two pages of the group ``gesture``, and for the first visit to an
application that ``nun-db init`` has created. TLS, DNS and slow start are not included. The group
needs ``chromium``.
"""

from collections.abc import Iterator
from functools import partial

from playwright.sync_api import Page

from benchmarks.browser import application
from benchmarks.browser.application import LARGE, SMALL, PageSize
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from tests.support.slow_lines.round_trips import RoundTripProxy, load_template

QUIET_SECONDS = 0.5
"""A browser or a node that works for longer than this without any traffic raises the count."""


def _load_watches(size: PageSize, page: Page, proxy: RoundTripProxy) -> int:
    page.goto(f"{proxy.url}/page.html")
    before = proxy.round_trips
    size.load(page)
    return proxy.round_trips - before


ROWS = (
    ("small", "From connect() to the data of the small page", partial(_load_watches, SMALL)),
    ("large", "From connect() to the data of the large page", partial(_load_watches, LARGE)),
    ("template", "From the URL of the plain template to its data", load_template),
)


def run(bench: Bench) -> Iterator[Row]:
    """Count the round trips of each row, with an empty cache and no open connection."""
    bench.say("round trips to the first data")
    with (
        application.running_browser() as browser,
        application.running_application(bench, bench.tree) as node,
    ):
        _, port = node.http_address
        for name, title, count in ROWS:
            proxy = RoundTripProxy(port, QUIET_SECONDS)
            with proxy, application.new_visitor(browser) as page:
                yield Row(f"round-trips-{name}", title, "", Side([count(page, proxy)]))
