"""Fixtures that open the admin console in a browser, and an accessibility check with axe-core.

A test module imports ``browser``, ``pytestmark``, ``node``, ``console`` and ``stored``
as fixtures.
"""

from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest

from nuntwist.client import Admin, connect
from tests.support.browsers.browser import SECONDS, expect
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.ports import free_ports

axe = pytest.importorskip("axe_playwright_python.sync_playwright", reason="axe-core is missing")

EXPECTED = ("WebSocket connection to", "Failed to load resource", "nuntwist: the login to")
"""Prefixes of the browser errors that do not fail a test, because they report lost connections or
refused requests, which the admin console handles."""
NUMBERS = count()
PHONE = {"width": 375, "height": 740}


class Console:
    """Opens a node's admin console, and collects the errors that the browser reports.

    :ivar complaints: script errors and violations of the content security policy.
    """

    def __init__(self, browser: Any, node: Process) -> None:
        self.node = node
        self.context = browser.new_context(
            viewport={"width": 1360, "height": 860}, reduced_motion="reduce"
        )
        self.context.set_default_timeout(SECONDS * 1000)
        self.complaints: list[str] = []
        self.context.on("weberror", lambda event: self.complaints.append(str(event.error)))
        self.context.on("console", self._note)

    def _note(self, message: Any) -> None:
        if message.type == "error" and not message.text.startswith(EXPECTED):
            self.complaints.append(message.text)

    @property
    def url(self) -> str:
        """The URL of the console."""
        return "http://{}:{}/console".format(*self.node.address("HTTP"))

    def open(self, view: str = "", page: Any = None) -> Any:
        """Sign in, and return the page.

        :param view: the part of the URL after ``#/``, such as ``data?db=board``.
        :param page: the page to use in place of a new one.
        """
        page = page or self.context.new_page()
        page.goto(f"{self.url}#/{view}")
        page.get_by_label("Admin name").fill(USER)
        page.get_by_label("Password").fill(PASSWORD)
        page.keyboard.press("Enter")
        expect(page.get_by_role("navigation", name="Views")).to_be_visible()
        return page


class Stored:
    """A new database, with helpers to open it in the console and to use it as another client."""

    def __init__(self, console: Console) -> None:
        self.console, self.name = console, f"db{next(NUMBERS)}"
        console.node.create(self.name)
        url = console.url.removesuffix("/console")
        self.client = connect(url, self.name, user=USER, token=PASSWORD, timeout=60)
        self.admin = Admin(url, USER, PASSWORD)

    def open(self, view: str, params: str = "") -> Any:
        return self.console.open(f"{view}?db={self.name}&{params}")

    def run(self, *commands: str) -> str:
        """Run classic commands, which work on the stored text, and return the last response."""
        responses = self.console.node.post(";".join([f"use-db {self.name} tok", *commands]))
        return responses.rpartition(";")[2].strip()


def press(page: Any, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def push(page: Any, name: str) -> None:
    """Press a button with the keyboard, which never counts as part of a double click."""
    page.get_by_role("button", name=name, exact=True).press("Enter")


def poll(page: Any) -> None:
    """Make the views that poll the node do so now, as they do when their tab is shown."""
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")


def refuse_reload(page: Any) -> None:
    """Reload, check that the browser asks first, and stay on the page."""
    with page.expect_event("dialog") as asked:
        page.evaluate("setTimeout(() => location.reload())")
    assert asked.value.type == "beforeunload"
    asked.value.dismiss()


def value_of(page: Any) -> Any:
    return page.get_by_label("Value", exact=True)


def edit(page: Any, key: str) -> Any:
    """Open the editor of a key, wait until it has loaded the value, and return its text field."""
    page.get_by_role("link", name=key, exact=True).click()
    expect(value_of(page)).to_be_focused()
    return value_of(page)


def save(page: Any, button: str = "Save") -> None:
    """Press a button, and wait until all dialogs have closed."""
    press(page, button)
    expect(page.get_by_role("dialog")).to_have_count(0)


def check_accessible(page: Any) -> None:
    """Check accessibility with axe-core, in dark mode on a phone and light mode on a desktop."""
    before = page.viewport_size
    for scheme, viewport in (("dark", PHONE), ("light", before)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size(viewport)
        results = axe.Axe().run(page)
        assert results.violations_count == 0, results.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth") <= viewport["width"]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A node for all tests of a module. It has the same HTTP port after a restart."""
    variables = {"NUN_HTTP_ADDR": f"127.0.0.1:{free_ports(1)[0]}"}
    with Process(tmp_path_factory.mktemp("console"), variables=variables) as node:
        yield node


@pytest.fixture
def console(browser: Any, node: Process) -> Iterator[Console]:
    """The console of ``node``. The test fails if the browser reports an unexpected error."""
    console = Console(browser, node)
    yield console
    console.context.close()
    assert console.complaints == []


@pytest.fixture
def stored(console: Console) -> Iterator[Stored]:
    """A new database on the node of ``console``."""
    stored = Stored(console)
    yield stored
    stored.client.close()
