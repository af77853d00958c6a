"""The node's page in a real browser: two windows, one change, seen in both.

Needs Playwright for Python and a `chromium` on the path (Debian: ``apt install chromium``);
skipped with a message without them.  The node is the real one, in a process of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browser import SECONDS, expect
from tests.support.browser import browser as browser  # a fixture
from tests.support.browser import pytestmark as pytestmark
from tests.support.harness import Process
from tests.support.ports import free_ports

Open = Callable[..., Any]
Page = Any


class PageNode(Process):
    """A node with a database, at the same addresses after each start."""

    database, token = "demo", "t0ken"

    def __init__(self, directory: Path) -> None:
        names = ("NUN_WS_ADDR", "NUN_HTTP_ADDR", "NUN_TCP_ADDR")
        ports = [f"127.0.0.1:{port}" for port in free_ports(3)]
        super().__init__(directory, variables=dict(zip(names, ports, strict=True)))
        self.url = f"http://{ports[1]}"

    def page(self, prefix: str) -> str:
        """The address of the page, with its fields filled in."""
        return f"{self.url}/#db={self.database}&token={self.token}&prefix={prefix}"

    def run(self, *commands: str) -> str:
        """Run commands on the database; gives their answers."""
        answer = self.post(";".join([f"use-db {self.database} {self.token}", *commands]))
        return answer.removeprefix("empty;")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageNode]:
    with PageNode(tmp_path_factory.mktemp("page")) as node:
        node.create(PageNode.database, PageNode.token)
        yield node


@pytest.fixture
def complaints() -> list[str]:
    """What the browser complains of: script errors, console errors, policy violations."""
    return []


@pytest.fixture
def open_page(browser: Any, node: PageNode, complaints: list[str]) -> Iterator[Open]:
    """Opens windows of one browser on the node's page, connected unless told otherwise.

    At the end the browser must have complained of nothing the test did not take note of.
    """
    context = browser.new_context()
    context.set_default_timeout(SECONDS * 1000)

    def open_page(prefix: str = "", address: str | None = None, online: bool = True) -> Page:
        page = context.new_page()
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.on(
            "console",
            lambda message: complaints.append(message.text) if message.type == "error" else None,
        )
        page.goto(address or node.page(prefix))
        if online:
            expect(page.locator("#status")).to_have_text("Connected to demo")
        return page

    yield open_page
    context.close()
    assert complaints == []


def cells(page: Page) -> Any:
    return page.locator("td")


def write(page: Page, key: str, value: str) -> None:
    """Type a value and set it."""
    page.get_by_label("Key", exact=True).fill(key)
    page.get_by_label("Value: JSON").fill(value)
    page.get_by_label("Value: JSON").press("Enter")


def test_what_is_set_in_one_window_is_seen_in_the_other(open_page: Open, node: PageNode) -> None:
    node.run("set menu/today soup", "set other 1")
    left, right = open_page("menu/"), open_page("menu/")
    write(left, "menu/tomorrow", '{"fish": ["a", 2]}')
    for page in (left, right):
        expect(cells(page)).to_have_text(
            ["menu/today", "soup", "menu/tomorrow", '{"fish":["a",2]}']
        )
        expect(page.locator("#count")).to_have_text("2 keys")
    right.get_by_role("button", name="menu/today").click()
    expect(right.get_by_label("Value: JSON")).to_have_value("soup")
    right.get_by_label("Value: JSON").fill("bread; butter")
    right.get_by_role("button", name="Set").click()
    expect(cells(left).nth(1)).to_have_text("bread; butter")
    right.get_by_role("button", name="Remove").click()
    expect(cells(left)).to_have_text(["menu/tomorrow", '{"fish":["a",2]}'])
    assert node.run("get menu/tomorrow") == 'value {"fish":["a",2]}\n'


def test_markup_in_a_value_or_a_key_is_shown_as_text(open_page: Open, node: PageNode) -> None:
    text = "<script>window.hurt = 1</script><img src=x onerror=window.hurt=1>"
    page = open_page("<b>")
    node.run(f"set <b>key</b> {text}")
    expect(cells(page)).to_have_text(["<b>key</b>", text])
    assert page.evaluate("window.hurt") is None


def test_everything_fits_into_a_narrow_window(open_page: Open, node: PageNode) -> None:
    key = "k" * 120
    page = open_page(key)
    page.set_viewport_size({"width": 360, "height": 900})
    node.run(f"set {key} {'word ' * 40}{'x' * 300}")
    expect(cells(page).first).to_have_text(key)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360


@pytest.mark.parametrize(
    ("database", "token", "words"),
    [("demo", "wrong", "Invalid token"), ("new", None, "there is no such database")],
)
def test_a_newcomer_is_told_how_to_make_a_database(
    open_page: Open,
    node: PageNode,
    complaints: list[str],
    database: str,
    token: str | None,
    words: str,
) -> None:
    address = f"{node.url}/#db={database}&token={token or node.token}"
    page = open_page(address=address, online=False)
    expect(page.get_by_role("alert")).to_contain_text(words)
    expect(page.locator("#status")).to_have_text("Not connected.")
    expect(page.locator("#help")).to_contain_text(f"nun-db create-db -d {database} -t ")
    complaints.clear()


def test_keys_whose_right_is_taken_away_are_no_longer_shown(
    open_page: Open, node: PageNode
) -> None:
    page = open_page("taken/")
    node.run("set taken/1 secret")
    expect(cells(page)).to_have_text(["taken/1", "secret"])
    select = f"use-db {node.database} {node.token}"
    node.admin(select, "set-permissions all r other/*")
    try:
        expect(page.get_by_role("alert")).to_have_text("This token may not read these keys.")
        expect(cells(page)).to_have_count(0)
    finally:
        node.admin(select, "remove $$permission_$all")


def test_a_token_typed_in_stays_out_of_the_address(open_page: Open, node: PageNode) -> None:
    page = open_page(address=node.url, online=False)
    page.get_by_label("Database").fill(node.database)
    page.get_by_label("Token").fill(node.token)
    page.get_by_role("button", name="Connect").click()
    expect(page.locator("#status")).to_have_text("Connected to demo")
    assert "db=demo" in page.url
    assert node.token not in page.url


def test_it_connects_again_after_the_node_was_restarted(
    open_page: Open, node: PageNode, complaints: list[str]
) -> None:
    page = open_page("restart")
    write(page, "restart", "kept")
    expect(cells(page)).to_have_text(["restart", "kept"])
    node.stop()
    expect(page.locator("#status")).to_contain_text("trying again")
    node.start()
    expect(page.locator("#status")).to_have_text("Connected to demo")
    node.run("set restart after")
    expect(cells(page)).to_have_text(["restart", "after"])
    # While the node was down the browser reports each attempt.
    complaints[:] = [text for text in complaints if "WebSocket connection to" not in text]


def test_the_policy_holds(open_page: Open, node: PageNode, complaints: list[str]) -> None:
    page = open_page()
    page.evaluate(
        """() => { const script = document.createElement("script");
        script.textContent = "window.hurt = 1"; document.body.append(script); }"""
    )
    assert page.evaluate("window.hurt") is None
    elsewhere = node.url.replace("127.0.0.1", "localhost")
    tried = page.evaluate("url => fetch(url).then(() => 'sent', () => 'blocked')", elsewhere)
    assert tried == "blocked"
    assert len(complaints) >= 2
    assert all("Content Security Policy" in text for text in complaints)
    complaints.clear()


FETCH = """async ([url, type, body]) => {
    const answer = await fetch(url, {method: "POST", headers: {"Content-Type": type}, body});
    return [answer.status, await answer.text()];
}"""


def test_a_page_of_another_origin_can_read_answers(browser: Any, node: PageNode) -> None:
    # Chromium asks its user before a page from elsewhere may reach this machine.
    context = browser.new_context(permissions=["local-network-access"])
    page = context.new_page()
    page.route("http://localhost:1/", lambda route: route.fulfill(body="a page"))
    page.goto("http://localhost:1/")
    commands = f"use-db {node.database} {node.token}; set elsewhere 1; get elsewhere"
    # The second type needs a preflight.
    for content_type in ("text/plain", "application/json"):
        answer = page.evaluate(FETCH, [node.url, content_type, commands])
        assert answer == [200, "empty;empty;value 1\n"]
    status, text = page.evaluate(FETCH, [node.url, "text/plain", " " * (9 << 20)])
    assert status == 413
    assert text.startswith("a body may have at most ")
    context.close()
