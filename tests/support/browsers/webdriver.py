"""Chromium, Firefox and WebKit, driven through WebDriver.

Playwright drives only its own builds of Firefox and WebKit, so these tests use Selenium and the
builds of the system. A test takes the fixture ``any_browser`` and runs once in each browser::

    origin = any_browser.serve({"page.html": html})
    tab = any_browser.open(f"{origin}/page.html")
    tab.wait_for("window.db?.status === 'online'")
    assert tab.evaluate("db.get(args[0])", "title") == "new"

``-k firefox`` selects one browser.
"""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.remote_connection import RemoteConnection
from selenium.webdriver.remote.webdriver import WebDriver
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.wait import WebDriverWait

from tests.support.browsers.browser import BROWSER_OPTIONS, SECONDS
from tests.support.browsers.network import serving
from tests.support.cases import CAMPAIGN
from tests.support.processes.ports import free_ports

# The code runs through the page's own eval, because in Firefox a WebDriver script does not see the
# page's global variables. Values are passed as JSON, because each browser's driver converts objects
# differently.
_RUN = """
const [body, args, done] = arguments;
window.eval(`(async (args) => { ${body}\\n})(${args})`).then(
  (value) => JSON.stringify({ value }),
).then(done, (error) => done(JSON.stringify({ error: `${error}\\n${error?.stack}` })));
"""

_served_origins: set[str] = set()


class PageError(Exception):
    """A script threw an exception in the page."""


class Tab:
    """A tab of a browser."""

    def __init__(self, driver: WebDriver, handle: str) -> None:
        self._driver = driver
        self._handle = handle

    @property
    def driver(self) -> WebDriver:
        """Selenium's driver, switched to this tab."""
        self._driver.switch_to.window(self._handle)
        return self._driver

    def run(self, body: str, *args: object) -> Any:
        """Run the body of an async function, which sees ``args``, and return its result.

        The page must allow eval.

        Raises:
            PageError: If the function throws.
        """
        text = self.driver.execute_async_script(_RUN, body, json.dumps(args))
        if text is None:
            # Firefox reports in this way that a navigation has ended the script.
            raise PageError("the page was left")
        outcome = json.loads(text)
        if "error" in outcome:
            raise PageError(outcome["error"])
        return outcome.get("value")

    def evaluate(self, expression: str, *args: object) -> Any:
        """Evaluate a JavaScript expression in the page, await it, and return its value."""
        return self.run(f"return ({expression});", *args)

    def wait_for(self, expression: str, *args: object) -> Any:
        """Return the value of an expression once it is true. Errors count as false until then."""
        deadline = time.monotonic() + SECONDS
        while True:
            try:
                if last := self.evaluate(expression, *args):
                    return last
            except (PageError, WebDriverException) as error:
                last = str(error)
            assert time.monotonic() < deadline, f"{expression} with {args} is still {last!r}"
            time.sleep(0.05)

    def find(self, selector: str) -> WebElement:
        """Return the first element that matches a CSS selector, once it is displayed."""
        is_displayed = "document.querySelector(arguments[0]).getClientRects().length"
        self._poll(is_displayed, selector)
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def expect_text(self, text: str) -> None:
        """Wait until the page displays a text."""
        self._poll("document.body.innerText.includes(arguments[0])", text)

    def _poll(self, expression: str, *arguments: str) -> None:
        """Wait until an expression is true. This method avoids eval, because the content security
        policy of the admin console forbids it."""
        waiting = WebDriverWait(
            self.driver, SECONDS, poll_frequency=0.05, ignored_exceptions=[WebDriverException]
        )
        waiting.until(
            lambda driver: driver.execute_script(f"return {expression};", *arguments),
            message=f"{expression} with {arguments} is still false",
        )

    def click(self, selector: str) -> None:
        """Find and click an element in one script, so that the page cannot replace the element
        between the two steps."""
        self.find(selector)
        self.driver.execute_script("document.querySelector(arguments[0]).click();", selector)

    def goto(self, url: str) -> None:
        """Load another page."""
        self.driver.get(url)

    def reload(self) -> None:
        """Load the page again. WebDriver's own command would bypass Firefox's service workers."""
        self.driver.execute_script("window.isReplaced = true; location.reload();")
        self._poll("!window.isReplaced && document.readyState === 'complete'")

    def close(self) -> None:
        """Close the tab."""
        self.driver.close()


class Browser:
    """A browser session for one test. ``name`` is chromium, firefox or webkit."""

    def __init__(self, name: str, driver: WebDriver) -> None:
        self.name = name
        self._driver = driver
        # A browser exits when its last tab closes, so the first tab stays open and empty.
        self._blank = driver.current_window_handle
        self._servers = ExitStack()

    def serve(self, files: Mapping[str, str]) -> str:
        """Serve files by name until the test ends, and return an origin whose storage is empty."""
        while True:
            origin = self._servers.enter_context(serving(files))
            if origin not in _served_origins:
                _served_origins.add(origin)
                return origin

    def open(self, url: str) -> Tab:
        """Load a page in a new tab."""
        self._driver.switch_to.window(self._blank)
        # WebKit gets a new window instead of a tab. Its driver can hang on commands that need a
        # rendered page, especially in a new tab.
        self._driver.switch_to.new_window("window" if self.name == "webkit" else "tab")
        tab = Tab(self._driver, self._driver.current_window_handle)
        tab.goto(url)
        return tab

    def close(self) -> None:
        """Close the test's tabs and servers."""
        with self._servers:
            for handle in set(self._driver.window_handles) - {self._blank}:
                Tab(self._driver, handle).close()
            self._driver.switch_to.window(self._blank)


def _program(*names: str) -> str:
    """Return the path of the first of the named programs that is installed, or skip the test.

    With an explicit path, Selenium never tries to download a browser or a driver.
    """
    for name in names:
        if found := shutil.which(name):
            return found
    stop = pytest.fail if os.environ.get("NUNTWIST_NEEDS_BROWSERS") == "1" else pytest.skip
    stop(f"{names[0]} is not installed")


def _start_chromium() -> WebDriver:
    options = webdriver.ChromeOptions()
    options.accept_insecure_certs = True
    options.binary_location = _program("chromium")
    for option in BROWSER_OPTIONS:
        options.add_argument(option)
    service = webdriver.ChromeService(_program("chromedriver"), port=free_ports(1)[0])
    return webdriver.Chrome(options=options, service=service)


def _start_firefox() -> WebDriver:
    options = webdriver.FirefoxOptions()
    options.accept_insecure_certs = True
    options.binary_location = _program("firefox-esr", "firefox")
    options.add_argument("-headless")
    # Starting new processes for each tab would take much of the CPU time of a test. So Firefox
    # keeps four processes, and still gives each tab of a test its own.
    options.set_preference("fission.webContentIsolationStrategy", 0)
    options.set_preference("dom.ipc.processCount", 4)
    options.set_preference("dom.ipc.keepProcessesAlive.web", 4)
    options.set_preference("dom.ipc.processPrelaunch.enabled", False)
    service = webdriver.FirefoxService(_program("geckodriver"), port=free_ports(1)[0])
    return webdriver.Firefox(options=options, service=service)


def _start_webkit(cleanup: ExitStack) -> WebDriver:
    options = webdriver.WebKitGTKOptions()
    options.accept_insecure_certs = True
    installed = Path("/usr/lib").glob("*/webkit2gtk-4.1/MiniBrowser")
    options.binary_location = _program("MiniBrowser", *map(str, installed))
    options.add_argument("--automation")
    # WebKitGTK has no headless mode. Xvfb chooses a free display and prints its number.
    command = [_program("Xvfb"), "-displayfd", "1", "-nolisten", "tcp"]
    screen = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    cleanup.callback(screen.terminate)
    assert screen.stdout is not None
    variables = {
        "DISPLAY": f":{int(screen.stdout.readline())}",
        "WEBKIT_DISABLE_COMPOSITING_MODE": "1",
    }
    service = webdriver.WebKitGTKService(
        _program("WebKitWebDriver"), port=free_ports(1)[0], env=os.environ | variables
    )
    return webdriver.WebKitGTK(options=options, service=service)


@pytest.fixture(scope="package")
def start_browser() -> Iterator[Callable[[str], WebDriver]]:
    """A function that starts the named browser on first use, and reuses it for later tests."""
    with ExitStack() as cleanup:
        starters: dict[str, Callable[[], WebDriver]] = {
            "chromium": _start_chromium,
            "firefox": _start_firefox,
            "webkit": lambda: _start_webkit(cleanup),
        }

        @cache
        def start(name: str) -> WebDriver:
            driver = cleanup.enter_context(starters[name]())
            # By default, Selenium would wait forever for WebKit's driver.
            assert isinstance(driver.command_executor, RemoteConnection)
            driver.command_executor.client_config.timeout = 2 * SECONDS
            driver.set_script_timeout(SECONDS)
            driver.set_page_load_timeout(SECONDS)
            return driver

        yield start


BROWSERS = [
    pytest.param(name, marks=pytest.mark.browser) for name in ("chromium", "firefox", "webkit")
]


@pytest.fixture(params=BROWSERS)
def any_browser(
    request: pytest.FixtureRequest, start_browser: Callable[[str], WebDriver]
) -> Iterator[Browser]:
    """Run the test once in each of Chromium, Firefox and WebKit."""
    with closing(Browser(request.param, start_browser(request.param))) as browser:
        yield browser


in_one_browser = pytest.mark.parametrize(
    "any_browser", BROWSERS if CAMPAIGN else BROWSERS[:1], indirect=True
)
"""Marks a test of the client's own logic, which uses nothing of a browser that other tests leave
out. It runs in Chromium, and in all browsers only in ``make campaign``."""
