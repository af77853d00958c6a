"""The JavaScript client behind a real token bucket shows the newest state.

The first row runs by default, and ``make campaign`` runs all. With ``ARGS="-n 0 -s"``, each prints
its figures.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.cases import CAMPAIGN
from tests.support.processes.fault_proxy import FaultProxy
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


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with running_scene(tmp_path) as scene:
        yield scene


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
    scene.open_page(scene.route("direct"), "key")
    scene.network.limit_uplink(PHONE, "400kbit")
    scene.change(2, size=1500)
    scene.start_upload(800_000)
    scene.change(25, size=1500)
    report = scene.report()
    age = greatest_age(report)
    assert "upload" in report, "the upload has not ended"
    print(f"measured: upload of {report['upload']} s: age {age} s")
    assert (report["upload"] > 10.0, age < 3.0) == (True, True)
