"""Two users each drag one of 300 shapes, within the default limits, and watch each other.

One short case runs by default, and ``make campaign`` runs all for 30 s each. With
``ARGS="-n 0 -s"``, each prints its figures.
"""

import statistics
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import BROWSER_OPTIONS, CHROMIUM, SECONDS, chromium
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.cases import CAMPAIGN
from tests.support.documents import ROOT
from tests.support.slow_lines.scene import (
    HTTP_PORT,
    PHONE,
    SECOND_INSTANCE_PORT,
    Scene,
    random_text,
    running_scene,
)

RULES = """
auth.anonymous = "600/hour"
functions.canvas.call = "anyone"
functions.move.call = "anyone"

[keys."shapes/{id}"]
list = "anyone"
write = "anyone"
"""
FUNCTIONS = """
from nuntwist.app import App
app = App()

@app.query
def canvas(context):
    return list(context.query("shapes/*").items())

@app.transaction
def move(context, key: str, x: int, y: int):
    context.merge(key, {"x": x, "y": y})
"""
HTML = '<!doctype html><script type="module" src="/dragging.js"></script>'
URL = f"http://127.0.0.1:{HTTP_PORT}"
SHAPES = [f"shapes/{number}" for number in range(300)]
DRAGGED = SHAPES[:2]
CALLS_A_SECOND = {"merge": 120, "call": 30}
DRAG_SECONDS = 30 if CAMPAIGN else 3
ALLOWED_GROWTH = 1.0
"""The seconds by which the median lag of the last third may exceed that of the first."""


class Canvas:
    """Call :meth:`serve`, :meth:`open_page` for each user, :meth:`drag` and :meth:`check`."""

    def __init__(self, scene: Scene, browser: Any) -> None:
        self.scene = scene
        self.browser = browser
        self.method = "merge"
        self.pages: list[Any] = []
        self.warnings: list[str] = []

    def serve(self, kind: str = "node") -> None:
        self.scene.write("rules.toml", RULES)
        self.scene.write("functions.py", FUNCTIONS)
        self.scene.write("public/index.html", HTML)
        script = ROOT / "tests/support/browsers/dragging.js"
        self.scene.write("public/dragging.js", script.read_text())
        self.scene.serve(kind)
        for key in SHAPES:
            shape = {"kind": "rectangle", "x": 0, "y": 0, "width": 80, "height": 60, "fill": "teal"}
            self.scene.back_end.set(key, shape)

    def open_page(self, url: str = URL, browser: Any = None) -> None:
        mine, theirs = reversed(DRAGGED) if self.pages else DRAGGED
        page = (browser or self.browser).new_page()
        page.set_default_timeout(SECONDS * 1000)
        page.on("console", self._note_warning)
        page.goto(f"{url}/?mine={mine}&theirs={theirs}&method={self.method}")
        wait_for(page, "window.isLoaded")
        self.pages.append(page)

    def _note_warning(self, message: Any) -> None:
        if "rate limit" in message.text:
            self.warnings.append(message.text)

    def drag(self) -> dict[str, float]:
        """Start to drag on both pages, and return the argument of their function ``drag``."""
        rate = CALLS_A_SECOND[self.method]
        plan = {"began": time.time() * 1000, "seconds": DRAG_SECONDS, "rate": rate}
        for page in self.pages:
            page.evaluate("plan => void drag(plan)", plan)
        return plan

    def check(self) -> None:
        """Wait for the end of the drag, and check what both pages have seen."""
        for page in self.pages:
            wait_for(page, "window.isDropped")
            check_lag(page.evaluate("report"))
            wait_for(page, "window.areWritesSettled")
            assert page.evaluate("report.errors") == []
        end = dict.fromkeys(SHAPES, 0) | dict.fromkeys(DRAGGED, DRAG_SECONDS * 1000)
        for page in self.pages:
            for key in DRAGGED:
                wait_for(page, f"report.shown['{key}'] === {end[key]}")
            assert page.evaluate("report.shown") == end
            assert page.evaluate("report.backwards") == []
        # On a busy machine, writes may reach the node in a burst, which the rate limit delays.
        if CAMPAIGN:
            assert self.warnings == []


def wait_for(page: Any, expression: str) -> None:
    page.wait_for_function(expression, polling=100)


def check_lag(report: Any) -> None:
    lags = report["lags"]
    third = max(1, len(lags) // 3)
    early = statistics.median(lags[:third])
    late = statistics.median(lags[-third:])
    median = statistics.median(lags)
    p95 = sorted(lags)[len(lags) * 95 // 100]
    print(
        f"measured: {report['calls']} calls, lag: median {median:.2f} s, p95 {p95:.2f} s,",
        f"first third {early:.2f} s, last third {late:.2f} s",
    )
    # The short case cannot tell a growing lag from a pause of a busy machine.
    if CAMPAIGN:
        assert late < early + ALLOWED_GROWTH


@pytest.fixture
def canvas(tmp_path: Path) -> Iterator[Canvas]:
    # The browser must start inside the private network of the scene.
    with running_scene(tmp_path) as scene, chromium() as browser:
        yield Canvas(scene, browser)


@pytest.mark.parametrize("method", ["merge", pytest.param("call", marks=pytest.mark.campaign)])
def test_two_users_drag_smoothly(canvas: Canvas, method: str) -> None:
    canvas.method = method
    canvas.serve()
    canvas.open_page()
    canvas.open_page()
    canvas.drag()
    canvas.check()


@pytest.mark.campaign
def test_a_large_stroke_can_be_dragged(canvas: Canvas) -> None:
    canvas.serve()
    for key in DRAGGED:
        canvas.scene.back_end.merge(key, {"points": random_text(7000)[:7000]})
    canvas.open_page()
    canvas.open_page()
    canvas.drag()
    canvas.check()


@pytest.mark.campaign
def test_one_user_is_on_a_slow_line(canvas: Canvas, tmp_path: Path) -> None:
    canvas.serve()
    network = canvas.scene.network
    network.limit(PHONE, "400kbit")
    program = tmp_path / "chromium-on-phone"
    program.write_text(f'#!/bin/sh\nexec ip netns exec {network.names[PHONE]} {CHROMIUM} "$@"\n')
    program.chmod(0o755)
    phone = canvas.browser.browser_type.launch(executable_path=program, args=BROWSER_OPTIONS)
    with closing(phone):
        canvas.open_page()
        canvas.open_page(canvas.scene.route("direct"), phone)
        canvas.drag()
        canvas.check()


@pytest.mark.campaign
def test_the_users_are_on_different_instances(canvas: Canvas) -> None:
    canvas.serve("instances")
    canvas.open_page()
    canvas.open_page(f"http://127.0.0.1:{SECOND_INSTANCE_PORT}")
    canvas.drag()
    canvas.check()


@pytest.mark.campaign
def test_a_reload_keeps_the_last_position(canvas: Canvas) -> None:
    canvas.serve()
    canvas.open_page()
    canvas.open_page()
    plan = canvas.drag()
    page, other_page = canvas.pages
    wait_for(page, f"report.moved > {DRAG_SECONDS * 1000 / 2}")
    page.reload()
    wait_for(page, "window.isLoaded")
    last_position = page.evaluate("report.moved")
    wait_for(other_page, f"report.shown['{DRAGGED[0]}'] === {last_position}")
    page.evaluate("plan => void drag(plan)", plan)
    canvas.check()
