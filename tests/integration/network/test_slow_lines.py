"""The JavaScript client behind a real token bucket shows the newest state, and a burst disconnects
no page of a crowd on a small machine.

The first row runs by default, and ``make campaign`` runs all. With ``ARGS="-n 0 -s"``, each prints
its figures.
"""

import random
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple

import pytest

from tests.support.cases import CAMPAIGN
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.slow_lines.audience import Audience
from tests.support.slow_lines.scene import HTTP_PORT, PHONE, Scene, random_text, running_scene

PROMISE = 2.0 + 3 * 10_000 / 50_000
"""The promised age in seconds, for a value of 10 kB at 400 kbit/s."""
ALLOWED = PROMISE if CAMPAIGN else 2 * PROMISE
"""Other tests compete for the CPU. Without flow control, the age still goes beyond this."""
SECONDS = 20 if CAMPAIGN else 12
ROWS = [
    ("caddy", "node", "key", "node"),
    ("direct", "node", "pattern", "node"),
    ("nginx", "node", "query", "node"),
    ("tls", "node", "function", "node"),
    ("caddy", "worker", "function", "node"),
    ("nginx", "reader", "pattern", "node"),
    ("caddy", "instance", "query", "node"),
    ("caddy", "node", "pattern", "chromium"),
    ("caddy", "node", "query", "firefox"),
    ("nginx", "node", "function", "webkit"),
]
CROWD_RULES = """
auth.anonymous = "600/hour"

[keys."rows/{id}"]
list = "anyone"
order_by = ["rank"]
"""
PATTERN = {"patterns": ["rows/*"]}
QUERY_ROWS = 1000
LIVE_QUERY = {"query": {"pattern": "rows/*", "order_by": "rank", "limit": QUERY_ROWS}}
SLOW_RATE = 2_000_000


class Crowd(NamedTuple):
    """The pages that a burst reaches, and the memory of their node's machine.

    :ivar rate: the speed of each line in bits a second.
    :ivar stall: the seconds for which the lines carry nothing when the burst begins.
    """

    mebibytes: int
    pages: int
    watch: dict[str, Any]
    rate: int = SLOW_RATE
    stall: float = 0.0
    has_tls: bool = False


CROWDS = {
    "fast": Crowd(256, 300, PATTERN, rate=10 * SLOW_RATE),
    "slow": Crowd(512, 600, PATTERN),
    "stalled": Crowd(512, 1000, LIVE_QUERY, stall=2.0),
    "stalled-tls": Crowd(512, 1000, LIVE_QUERY, stall=2.0, has_tls=True),
}


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with running_scene(tmp_path) as scene:
        yield scene


@pytest.fixture
def audience(scene: Scene) -> Iterator[Audience]:
    with closing(Audience()) as audience:
        yield audience


def greatest_age(report: Any, since: float = 0.0) -> float:
    """Return the greatest age of the shown value in seconds, from a wall time on."""
    ages = [now - written for now, written in report["ages"] if now >= since * 1000]
    return float(max(ages) / 1000)


@pytest.mark.parametrize(("path", "server", "watch", "browser"), ROWS if CAMPAIGN else ROWS[:1])
def test_a_page_on_a_slow_line_stays_current(
    scene: Scene, path: str, server: str, watch: str, browser: str
) -> None:
    scene.serve(server)
    scene.open_page(scene.route(path), watch, browser)
    scene.network.limit(PHONE, "400kbit")
    scene.change(SECONDS)
    report = scene.report()
    age = greatest_age(report)
    write = max(report["writes"])
    print(f"measured: {path}, {server}, {watch}, {browser}: age {age} s, write {write} s")
    assert max(age, write) < ALLOWED


@pytest.mark.campaign
@pytest.mark.parametrize("path", ["direct", "caddy"])
def test_only_the_beginning_of_a_stall_is_replayed(scene: Scene, path: str) -> None:
    scene.serve()
    scene.open_page(scene.route(path), "key")
    scene.network.limit(PHONE, "4mbit")
    scene.change(3)
    began = time.time()
    scene.network.silence(PHONE)
    scene.change(5)
    scene.network.heal()
    healed = time.time()
    scene.change(8)
    report = scene.report()
    # TCP delivers again at its next retransmission, which it has backed off.
    delivers = min(now for now, written in report["ages"] if written > (began + 0.1) * 1000) / 1000
    replayed = [at for at in report["shown"] if began * 1000 < at < healed * 1000]
    age = greatest_age(report, since=delivers + 1.0)
    print(f"measured: stall, {path}: {len(replayed)} of 100 states replayed, then age {age} s")
    assert (len(replayed) < 35, age < 1.0) == (True, True)


@pytest.mark.campaign
def test_a_distant_client_keeps_up_with_a_megabyte_a_second(scene: Scene) -> None:
    scene.serve()
    for number in range(200):
        scene.back_end.set(f"board/old-{number}", random_text(37_500))
    with closing(FaultProxy(HTTP_PORT)) as proxy:
        proxy.request_delay = 0.15
        proxy.response_delay = 0.15
        scene.open_page(proxy.url, "pattern")
        scene.change(10, size=50_000, has_new_keys=True)
        report = scene.report()
    age = greatest_age(report)
    print(f"measured: distant: first load of 10 MB {report['load']} s, age {age} s")
    assert age < 1.5


@pytest.mark.campaign
@pytest.mark.parametrize("server", ["node", "worker", "reader", "instance"])
def test_pages_that_share_a_line_stay_current(scene: Scene, server: str) -> None:
    scene.serve(server)
    scene.open_crowd(scene.route("direct"), pages=30)
    scene.network.limit(PHONE, "2mbit")
    # All moves would need over twice the line. The newest ones fit about eight times a second.
    scene.drag(30, size=300)
    lags = sorted(scene.report()["lags"])
    p95 = lags[len(lags) * 95 // 100]
    worst = lags[-1]
    print(f"measured: shared line, {server}: lag: p95 {p95} s, worst {worst} s")
    # The worst lag comes at the start, before the node has measured the slowed line.
    assert (p95 < 1.5, worst < 8.0) == (True, True)


@pytest.mark.campaign
def test_a_watch_stays_current_during_a_long_upload(scene: Scene) -> None:
    scene.serve()
    # Unlike a browser, Node.js gets no pings during the upload.
    scene.open_page(scene.route("direct"), "key", "chromium")
    scene.network.limit_uplink(PHONE, "400kbit")
    scene.change(2, size=1500)
    scene.start_upload(800_000)
    scene.change(25, size=1500)
    report = scene.report()
    age = greatest_age(report)
    assert "upload" in report, "the upload has not ended"
    print(f"measured: upload of {report['upload']} s: age {age} s")
    assert (report["upload"] > 10.0, age < 3.0) == (True, True)


def serve_on_machine(scene: Scene, mebibytes: int) -> None:
    """Start a node with the memory that accounts and jobs leave to it on a machine of this size."""
    scene.write("rules.toml", CROWD_RULES)
    scene.serve(NUN_TOTAL_MEMORY=f"{mebibytes - mebibytes // 8 - 56}MiB")
    connections = {256: 332, 512: 1425}[mebibytes]
    assert f" {connections} connections" in scene.node.log, "these are not the published limits"


def write_rows(scene: Scene, count: int, together: int = 100) -> dict[str, Any]:
    """Write rows of 1 kB with new ranks, and return them in the order of these ranks.

    :param together: how many rows a transaction writes.
    """
    numbers = random.sample(range(count), count)
    rows = {
        f"rows/{number}": {"rank": rank, "text": random_text(750)}
        for rank, number in enumerate(numbers)
    }
    writes: list[Any] = [{"key": key, "value": rows[key]} for key in sorted(rows)]
    for start in range(0, count, together):
        scene.back_end.transaction(writes[start : start + together])
    return rows


def peak_mebibytes(scene: Scene) -> int:
    """Return the greatest resident memory that the node has had."""
    status = Path(f"/proc/{scene.node.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) >> 10


@pytest.mark.campaign
@pytest.mark.parametrize("name", CROWDS)
def test_a_burst_disconnects_nobody(scene: Scene, audience: Audience, name: str) -> None:
    crowd = CROWDS[name]
    serve_on_machine(scene, crowd.mebibytes)
    write_rows(scene, 2000)
    audience.open(crowd.pages, crowd.watch, crowd.has_tls)
    audience.rate = crowd.rate
    peak_before = peak_mebibytes(scene)
    began = time.monotonic()
    with ThreadPoolExecutor(1) as back_end:
        burst = back_end.submit(write_rows, scene, 2000)
        time.sleep(crowd.stall)
        audience.read_until(burst.done, "the burst")
    rows = list(burst.result().items())
    audience.read_until_shown(dict(rows[:QUERY_ROWS] if crowd.watch is LIVE_QUERY else rows))
    seconds = time.monotonic() - began
    closed = crowd.pages - len(audience.open_pages)
    growth = peak_mebibytes(scene) - peak_before
    print(f"measured: {name}: {closed} closed, current after {seconds:.1f} s, {growth} MiB more")
    assert closed == 0
    # That is a little more than the memory for watches and output, with all that they may borrow.
    assert growth < crowd.mebibytes / 5


@pytest.mark.campaign
def test_each_page_of_a_slow_crowd_keeps_advancing(scene: Scene, audience: Audience) -> None:
    serve_on_machine(scene, 256)
    write_rows(scene, 300)
    audience.open(300, PATTERN)
    audience.rate = SLOW_RATE
    ending = Event()

    def keep_writing() -> dict[str, Any]:
        while True:
            due = time.monotonic() + 0.1
            rows = write_rows(scene, 300, together=300)
            if ending.wait(due - time.monotonic()):
                return rows

    def advances() -> list[int]:
        return [page.positions - 1 for page in audience.pages]

    def has_run_enough() -> bool:
        return max(advances()) >= 8 or len(audience.open_pages) < 300 or writing.done()

    with ThreadPoolExecutor(1) as back_end:
        writing = back_end.submit(keep_writing)
        try:
            # The fastest page takes the place of a clock, so a busy machine changes nothing.
            audience.read_until(has_run_enough, "eight positions")
        finally:
            ending.set()
    counts = advances()
    audience.read_until_shown(writing.result())
    closed = 300 - len(audience.open_pages)
    spread = min(counts), statistics.median(counts), max(counts)
    print(f"measured: {closed} of 300 closed; least, median and most positions: {spread}")
    assert (closed, min(counts) >= 3) == (0, True)
