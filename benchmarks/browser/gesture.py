"""Measures the time from a click in one Chromium page to the callback of a watch in another.

Two anonymous visitors have the same page open, in separate processes. Each click writes a small
item of a list, without throttling. The *small* page watches a list of 20 items. The *large* page
has 1,000 watches: one for a list of 10,000 items, and 999 for single keys. Both request 60
animation frames a second. The callback changes one line of text, so no figure includes the
rendering of a list.

A proxy gives each page a network connection of its own, called a *line*:

- The *fast* line has no delay and no limit.
- The *distant* line adds a round trip of 100 ms.
- The *slow* line carries 400 kbit/s in each direction.
- The *saturated* line is the slow one, but the receiving page also watches a value of 10 kB that
  changes 20 times a second. That is four times as much as the line carries.

The proxy queues what a line cannot carry, and loses no packets. It simulates neither the handshake
nor the slow start of TCP, so a real first load takes several more round trips. Chromium and the
proxy share one core, and the server has the other.

The baseline is a relay that only passes each message on. The target is a median of at most two
animation frames above the relay's. A round has 10 clicks. The saturated line is measured only once,
with 20 clicks in its first 10 s.

The pages take the times themselves, so these include the browser's handling of the input, but not
Playwright's. The first load is timed in a browser without Playwright, whose connection to DevTools
slows a page down. The group needs ``chromium``.
"""

import base64
import math
import random
import socket
import statistics
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import override

from playwright.sync_api import Browser

from benchmarks.browser import application, relay
from benchmarks.browser.application import LARGE, SMALL, PageSize
from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.servers import HOST, Node, Process
from nuntwist.client import connect
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.ports import free_ports

FRAME_SECONDS = 1 / 60
CLICKS_PER_ROUND = 10
CLICK_PAUSE = 0.05
CANVAS_BYTES = 10_000
CANVAS_INTERVAL = 0.05
SATURATED_CLICKS = 20


@dataclass(frozen=True)
class Line:
    """The network between a page and its server.

    :ivar round_trip: the seconds that the line adds to a request and its response.
    :ivar bandwidth: the bytes that it carries in a second, in each direction.
    """

    name: str
    round_trip: float = 0.0
    bandwidth: float = math.inf

    def to(self, port: int) -> closing[FaultProxy]:
        """Start a proxy that gives each connection to a local port such a line."""
        proxy = FaultProxy(port)
        proxy.request_delay = self.round_trip / 2
        proxy.response_delay = self.round_trip / 2
        proxy.bandwidth = self.bandwidth
        return closing(proxy)


SLOW = Line("slow", bandwidth=400_000 / 8)
LINES = (Line("fast"), Line("distant", round_trip=0.1), SLOW)


class RelayServer(Process):
    """The process of :mod:`benchmarks.browser.relay`."""

    name = "the relay"

    def __init__(self, directory: Path, cores: set[int] | None) -> None:
        super().__init__(directory, None)
        self.cores = cores
        (self.port,) = free_ports(1)

    @override
    def command(self) -> Sequence[str]:
        return [sys.executable, relay.__file__, str(self.port)]

    @override
    def responds(self) -> bool:
        socket.create_connection((HOST, self.port)).close()
        return True


class PagePair:
    """A writer and a reader, which have loaded their script from a node.

    :param opened: receives the pages and their lines, and closes them.
    """

    def __init__(self, browser: Browser, node: Node, line: Line, opened: ExitStack) -> None:
        _, port = node.http_address
        proxy = opened.enter_context(line.to(port))
        self.url = proxy.url
        self.writer = opened.enter_context(application.new_visitor(browser))
        self.reader = opened.enter_context(application.new_visitor(browser))
        self._random = random.Random(1)
        self._clicks = 0
        for page in (self.writer, self.reader):
            page.goto(f"{self.url}/page.html")

    def use_node(self, size: PageSize) -> None:
        """Start the watches of both pages."""
        size.load(self.writer)
        size.load(self.reader)

    def use_relay(self, port: int) -> None:
        """Connect both pages to the relay."""
        for page in (self.writer, self.reader):
            page.evaluate("useRelay", f"ws://{HOST}:{port}")

    def click(self, times: int, pause: float) -> list[float]:
        """Click with ``pause`` seconds in between, and return the delays in milliseconds."""
        for _ in range(times):
            # A user clicks at any point of a frame.
            time.sleep(self._random.uniform(0, FRAME_SECONDS))
            self.writer.mouse.down()
            time.sleep(pause)
            self.writer.mouse.up()
        self._clicks += times
        self.reader.wait_for_function(f"delays.size === {self._clicks}")
        delays: list[float] = self.reader.evaluate("[...delays.values()]")
        return delays[-times:]


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the node beside the relay, or beside the revision in the directory ``earlier``."""
    trees = [bench.tree] if earlier is None else [bench.tree, earlier]
    with application.running_browser() as browser, ExitStack() as running:
        start = partial(application.running_application, bench)
        nodes = [running.enter_context(start(tree)) for tree in trees]
        for line in LINES:
            for size in (SMALL, LARGE):
                bench.say(f"clicks in the {size.name} page, on the {line.name} line")
                yield from _on_idle_line(bench, browser, nodes, line, size)
        bench.say("clicks on the saturated line")
        delays = [_on_saturated_line(bench, browser, node) for node in nodes]
        yield from _delay_rows("saturated", SMALL, [[clicks] for clicks in delays])


def _on_idle_line(
    bench: Bench, browser: Browser, nodes: list[Node], line: Line, size: PageSize
) -> Iterator[Row]:
    has_relay = len(nodes) == 1
    with ExitStack() as opened:
        pairs = [PagePair(browser, node, line, opened) for node in nodes]
        loads = [Side([size.load_alone(pair.url, bench.fresh_directory())]) for pair in pairs]
        for pair in pairs:
            pair.use_node(size)
        if has_relay:
            server = RelayServer(bench.fresh_directory(), nodes[0].cores)
            opened.enter_context(bench.running(server))
            relayed = PagePair(browser, nodes[0], line, opened)
            relayed.use_relay(opened.enter_context(line.to(server.port)).port)
            pairs.append(relayed)
        turns = [partial(pair.click, CLICKS_PER_ROUND, CLICK_PAUSE) for pair in pairs]
        delays = alternate(turns, bench.settings.rounds)
    yield from _delay_rows(line.name, size, delays)
    name = f"gesture-{line.name}-{size.name}"
    if has_relay:
        rounds = zip(*delays, strict=True)
        added = [statistics.median(ours) - statistics.median(bare) for ours, bare in rounds]
        yield Row(f"{name}-added", "  median above the relay", "ms", Side(added))
    yield Row(f"{name}-load", "  from connect() to all its data", "ms", *loads)


def _delay_rows(line: str, size: PageSize, delays: list[list[list[float]]]) -> Iterator[Row]:
    """Yield the median and the p95 of ``delays``, which are listed by server, round and click."""
    name = f"gesture-{line}-{size.name}"
    medians = [Side([statistics.median(clicks) for clicks in rounds]) for rounds in delays]
    yield Row(name, f"The {size.name} page on the {line} line, median", "ms", *medians)
    # One round has too few clicks for this percentile.
    tails = [Side([percentile(list(chain(*rounds)), 0.95)]) for rounds in delays]
    yield Row(f"{name}-p95", "  p95 of all clicks", "ms", *tails)


def _on_saturated_line(bench: Bench, browser: Browser, node: Node) -> list[float]:
    """Return the delays of clicks while the reader watches more than the slow line can carry."""
    with ExitStack() as opened:
        pair = PagePair(browser, node, SLOW, opened)
        pair.use_node(SMALL)
        pair.reader.evaluate("watchCanvas()")
        with _changing_canvas(node):
            return pair.click(SATURATED_CLICKS, pause=bench.settings.seconds / 2)


@contextmanager
def _changing_canvas(node: Node) -> Iterator[None]:
    stopped = threading.Event()

    def write() -> None:
        with connect(node.http_url, application.DATABASE, token=application.TOKEN) as db:
            while not stopped.wait(CANVAS_INTERVAL - time.monotonic() % CANVAS_INTERVAL):
                # Compression undoes the growth of Base64.
                db.set("canvas", base64.b64encode(random.randbytes(CANVAS_BYTES)).decode())

    with ThreadPoolExecutor(1) as thread:
        writing = thread.submit(write)
        try:
            yield
        finally:
            stopped.set()
            writing.result()
