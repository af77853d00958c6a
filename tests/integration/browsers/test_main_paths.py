"""Common use in each browser: the tutorial's first page, reloading it while the node is down, and
signing in to the console."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.browsers.stored import wait_until_stored
from tests.support.browsers.webdriver import Browser, Tab
from tests.support.inputs.board import BOARD, BOARD_RULES, ROOT
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

# Replace `prompt`, because WebDriver would dismiss the dialog that asks for the visitor's name.
RESPONSE_PROMPT = "<script>window.prompt = () => location.search.slice(1);</script>"


@pytest.fixture
def node(any_browser: Browser, tmp_path: Path) -> Iterator[Process]:
    """A node that serves the first page. Its port is new, so the browser's storage is empty."""
    public = tmp_path / "public"
    public.mkdir()
    (public / "board.html").write_text(BOARD + RESPONSE_PROMPT)
    # The tutorial's page has no service worker to cache its files, so use the example's.
    for name in ("board-worker.js", "style.css", "drag.js", "name.js", "refusals.js"):
        shutil.copy(ROOT / "examples/pages" / name, public)
    variables = {"NUN_HTTP_ADDR": f"127.0.0.1:{free_ports(1)[0]}", "NUN_PUBLIC_DIR": str(public)}
    with Process(tmp_path / "node", variables=variables) as node:
        create_with_rules(node, "ideas", BOARD_RULES)
        yield node


def open_board(browser: Browser, node: Process, visitor: str) -> Tab:
    """Open the page for Ann or Ben. Each uses a different origin, so they are two users."""
    host = {"Ann": "127.0.0.1", "Ben": "localhost"}[visitor]
    tab = browser.open(f"http://{host}:{node.address('HTTP')[1]}/board.html?{visitor}")
    tab.expect_text(visitor)
    return tab


def add_card(tab: Tab, text: str) -> None:
    tab.find("input").send_keys(text, Keys.ENTER)


def expect_cards(tab: Tab, *cards: str) -> None:
    tab.wait_for("[...list.children].map((item) => item.textContent).join() === `${args}`", *cards)


def test_two_visitors_of_the_tutorial_page_share_cards_votes_and_presence(
    any_browser: Browser, node: Process
) -> None:
    ann = open_board(any_browser, node, "Ann")
    ben = open_board(any_browser, node, "Ben")
    ann.expect_text("Here (2)")
    add_card(ann, "milk")
    expect_cards(ben, "milk: 0 votes")
    ben.click("li")
    expect_cards(ann, "milk: 1 votes")
    ann.click("li")
    expect_cards(ben, "milk: 2 votes")

    node.stop()
    add_card(ann, "tea")
    node.start()
    expect_cards(ben, "milk: 2 votes", "tea: 0 votes")
    ann.expect_text("Here (2)")
    ben.close()
    ann.expect_text("Here (1): Ann")


def test_the_tutorial_page_keeps_its_cards_and_writes_when_reloaded_offline(
    any_browser: Browser, node: Process
) -> None:
    ann = open_board(any_browser, node, "Ann")
    ann.run("await navigator.serviceWorker.register('board-worker.js');")
    ann.wait_for("(await navigator.serviceWorker.ready).active.state === 'activated'")
    add_card(ann, "milk")
    wait_until_stored(ann, "cache", "milk")

    node.kill()
    ann.reload()
    expect_cards(ann, "milk: 0 votes")
    ann.click("li")
    add_card(ann, "tea")
    ann.reload()
    ann.expect_text("milk")
    ann.expect_text("tea")

    node.start()
    ben = open_board(any_browser, node, "Ben")
    for tab in (ann, ben):
        expect_cards(tab, "milk: 1 votes", "tea: 0 votes")


def test_the_console_signs_in_and_follows_changes(any_browser: Browser, node: Process) -> None:
    address = node.variables["NUN_HTTP_ADDR"]
    console = any_browser.open(f"http://{address}/console#/data?db=ideas&prefix=cards/")
    console.find("input").send_keys(USER)
    password = console.find("input[type=password]")
    password.send_keys("wrong", Keys.ENTER)
    console.find("form .notice.bad")
    password.clear()
    password.send_keys(PASSWORD, Keys.ENTER)
    console.find("nav[aria-label=Views]")

    add_card(open_board(any_browser, node, "Ann"), "milk")
    console.expect_text("milk")
