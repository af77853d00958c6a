"""How many round trips a page in Chromium waits for live data, including the handshakes of TCP."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from nuntwist.client import connect
from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.dev import Dev
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process
from tests.support.processes.wire import create_with_rules
from tests.support.slow_lines.round_trips import RoundTripProxy, load_template

QUIET_SECONDS = (0.15, 0.3, 0.6, 1.2, 2.4)
"""A busy machine can only raise a count, so a count above its goal is repeated with more time."""
FEWEST = 3
"""A WebSocket needs TCP, the upgrade and one request. A lower count means a broken measurement."""
RULES = """
[functions.history]
call = "anyone"
"""
FUNCTIONS = """

from nuntwist.app import PageRequest, QueryContext, ResultPage

@app.query
def history(context: QueryContext, page: PageRequest) -> ResultPage[int]:
    return context.paginate("messages/*", page, lambda key, number: number)
"""
CLIENT_PAGE = """<!doctype html><link rel="icon" href="data:,"><script type="module">
import { connect } from "/nuntwist.js";
window.watchDie = () => {
  window.db = connect({ database: "app" });
  return new Promise((resolve) => {
    window.onDie = resolve;
    db.watch("die", (number) => onDie(number));
  });
};
</script>"""
FIVE_PAGES = """() => new Promise((resolve) => {
  db.watchPages("history", {}, { size: 10 }, ({ items, status, loadMore }) => {
    if (items.length >= 50) resolve(true);
    else if (status === "canLoadMore") loadMore();
  });
})"""

Measure = Callable[[Any, RoundTripProxy], int]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """Serve the plain template, with a paged function and a page that only loads the client."""
    directory = tmp_path_factory.mktemp("round_trips")
    project = directory / "project"
    assert nun_db("init", str(project)).returncode == 0
    with (project / "functions.py").open("a") as functions:
        functions.write(FUNCTIONS)
    (project / "public/client.html").write_text(CLIENT_PAGE)
    with Process(directory, "--app", str(project)) as node:
        create_with_rules(node, "app", (project / "rules.toml").read_text() + RULES)
        store(node, {f"messages/{number:02}": number for number in range(60)})
        yield node


def store(node: Process, values: dict[str, int]) -> None:
    with connect(url(node), "app", user=USER, token=PASSWORD, timeout=LIMIT) as db:
        for key, value in values.items():
            db.set(key, value)


def expect_round_trips(browser: Any, port: int, measure: Measure, goal: int) -> None:
    """Measure in a new browser context, which has no cache and no connections."""
    counts = []
    for quiet_seconds in QUIET_SECONDS:
        with RoundTripProxy(port, quiet_seconds) as proxy, browser.new_context() as context:
            context.set_default_timeout(SECONDS * 1000)
            counts.append(measure(context.new_page(), proxy))
        if counts[-1] <= goal:
            break
    print(f"measured: {counts}")
    assert FEWEST <= min(counts) <= goal


def test_a_first_watch(browser: Any, node: Process) -> None:
    def measure(page: Any, proxy: RoundTripProxy) -> int:
        page.goto(f"{proxy.url}/client.html")
        before = proxy.round_trips
        page.wait_for_function("watchDie().then(() => true)")
        return proxy.round_trips - before

    expect_round_trips(browser, node.address("HTTP")[1], measure, goal=3)


def test_a_reconnect(browser: Any, node: Process) -> None:
    def measure(page: Any, proxy: RoundTripProxy) -> int:
        store(node, {"die": 1})
        page.goto(f"{proxy.url}/client.html")
        page.wait_for_function("watchDie().then(() => true)")
        page.evaluate("void (window.changed = new Promise((resolve) => (onDie = resolve)))")
        before = proxy.round_trips
        proxy.disconnect()
        store(node, {"die": 2})
        page.wait_for_function("changed.then((number) => number === 2)")
        return proxy.round_trips - before

    expect_round_trips(browser, node.address("HTTP")[1], measure, goal=3)


def test_five_pages_of_a_query_function(browser: Any, node: Process) -> None:
    def measure(page: Any, proxy: RoundTripProxy) -> int:
        page.goto(f"{proxy.url}/client.html")
        page.wait_for_function("watchDie().then(() => true)")
        before = proxy.round_trips
        page.wait_for_function(FIVE_PAGES)
        return proxy.round_trips - before

    expect_round_trips(browser, node.address("HTTP")[1], measure, goal=5)


def test_the_plain_template(browser: Any, node: Process) -> None:
    expect_round_trips(browser, node.address("HTTP")[1], load_template, goal=7)


def test_the_template_with_accounts(browser: Any, tmp_path: Path) -> None:
    project = tmp_path / "project"
    assert nun_db("init", "--accounts", str(project)).returncode == 0
    with Dev(project) as dev:
        expect_round_trips(browser, dev.port, load_template, goal=9)
