"""The forms of the accounts server in each browser, on a slow line and under a strict Content
Security Policy."""

import itertools
import re
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler
from typing import Any, ClassVar

import pytest

from nuntwist.cli import main
from tests.support.browsers.domain import served
from tests.support.browsers.webdriver import Browser, Tab
from tests.support.processes.dev import Dev

POLICY = "default-src 'self'; img-src 'self' data:"
ROUND_TRIP_SECONDS = 0.6
SUBMIT = "button[type=submit]"
PASSWORD = "a horse is not a battery"
_numbers = itertools.count()


class SlowProxy(BaseHTTPRequestHandler):
    """Forwards the forms to a node, and delays the responses to POST. ``/`` is a plain page."""

    node_port = 0
    posts: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        if self.path.startswith("/accounts/"):
            self._forward(None)
        else:
            self._respond(200, [("Content-Type", "text/html")], b"The application")

    def do_POST(self) -> None:
        self.posts.append(self.path)
        self._forward(self.rfile.read(int(self.headers["Content-Length"])))

    def _forward(self, body: bytes | None) -> None:
        with closing(HTTPConnection("127.0.0.1", self.node_port)) as node:
            node.request(self.command, self.path, body, dict(self.headers))
            response = node.getresponse()
            content = response.read()
        if body is not None:
            time.sleep(ROUND_TRIP_SECONDS)
        headers = [*response.getheaders(), ("Content-Security-Policy", POLICY)]
        self._respond(response.status, headers, content)

    def _respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        with suppress(OSError):
            self.send_response_only(status)
            for name, value in headers:
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Do not log requests, so that the output of a failed test stays short."""


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    folder = tmp_path_factory.mktemp("forms") / "notes"
    assert main(["init", "--accounts", str(folder)]) == 0
    (folder / ".env").write_text("ACCOUNTS_PASSWORDS=on\n")
    with Dev(folder) as dev:
        SlowProxy.node_port = dev.port
        yield dev


@pytest.fixture
def origin(dev: Dev) -> Iterator[str]:
    SlowProxy.posts.clear()
    with served(SlowProxy) as address:
        yield f"http://{address}"


@pytest.fixture
def email() -> str:
    return f"user{next(_numbers)}@a.test"


@pytest.fixture
def tab(any_browser: Browser, origin: str, email: str) -> Iterator[Tab]:
    """The first form, with an address in it."""
    tab = any_browser.open(f"{origin}/accounts/login/")
    tab.find("[name=email]").send_keys(email)
    yield tab
    tab.driver.delete_all_cookies()


def click_and_then(tab: Tab, action: str) -> None:
    """Click the form's button, and run a statement 100 ms later. The page does both, because
    WebDriver would wait for the navigation in between."""
    script = f"""const button = document.querySelector(arguments[0]);
        setTimeout(() => {{ button.click(); setTimeout(() => {{ {action} }}, 100); }});"""
    tab.driver.execute_script(script, SUBMIT)


def double_click(tab: Tab) -> None:
    click_and_then(tab, "button.click()")


@pytest.mark.sample(1)
def test_a_double_click_sends_each_form_once(tab: Tab, dev: Dev, origin: str, email: str) -> None:
    assert tab.find("main").value_of_css_property("display") == "grid"
    double_click(tab)
    field = tab.find("[name=code]")
    dev.wait_for(f"The code for {email}")
    (code,) = re.findall(rf"The code for {email} is ([A-Z0-9-]+)", dev.printed())
    field.send_keys(code)
    double_click(tab)
    tab.expect_text("The application")

    tab.goto(f"{origin}/accounts/password/")
    for name in ("password1", "password2"):
        tab.find(f"[name={name}]").send_keys(PASSWORD)
    double_click(tab)
    tab.expect_text("The application")

    tab.goto(f"{origin}/accounts/sessions/")
    tab.find("table")
    assert not re.search(r"<style|<script>|\s(style|on[a-z]+)=", tab.driver.page_source)
    assert SlowProxy.posts == ["/accounts/login/", "/accounts/login/code/", "/accounts/password/"]


@pytest.mark.sample(1)
def test_a_form_works_again_after_back(tab: Tab) -> None:
    tab.click(SUBMIT)
    tab.find("[name=code]")
    tab.driver.back()
    field = tab.find("input[name=email][type=email]")
    assert not tab.driver.find_elements("css selector", "[aria-busy]")
    field.clear()
    field.send_keys("other@a.test")
    tab.click(SUBMIT)
    tab.expect_text("other@a.test")


@pytest.mark.sample(1)
def test_a_form_works_again_after_its_navigation_was_stopped(tab: Tab) -> None:
    click_and_then(tab, "window.stop(); document.body.id = 'stopped'")
    field = tab.find("#stopped form:not([aria-busy]) [type=email]")
    # The first request may not have left the browser, so only its address identifies the second.
    field.clear()
    field.send_keys("second@a.test")
    tab.click(SUBMIT)
    tab.find("[name=code]")
    tab.expect_text("second@a.test")


@pytest.mark.sample(1)
def test_a_form_that_the_browser_has_refused_can_be_corrected(tab: Tab) -> None:
    field = tab.find("[name=email]")
    field.clear()
    tab.click(SUBMIT)
    field.send_keys("corrected@a.test")
    tab.click(SUBMIT)
    tab.expect_text("corrected@a.test")
