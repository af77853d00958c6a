"""Starts Chromium, and nodes that serve the plain template with the pages of the benchmarks."""

import json
import random
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

from playwright.sync_api import Browser, Error, Page

from benchmarks.harness.bench import Bench
from benchmarks.harness.servers import PASSWORD, PATIENCE, USER, Node, ServerError
from nuntwist.client import Admin, connect
from tests.support.browsers.browser import BROWSER_OPTIONS, CHROMIUM, chromium

DATABASE = "app"
TOKEN = "app-token"
RULES = """
[keys."small/{id}"]
list = "anyone"
write = "anyone"

[keys."large/{id}"]
list = "anyone"
write = "anyone"

[keys."keys/{id}"]
read = "anyone"

[keys.canvas]
read = "anyone"
"""
HTML = '<!doctype html><link rel="icon" href="data:,"><script type="module" src="page.js"></script>'


@dataclass(frozen=True)
class PageSize:
    """What a page watches: the list ``name/*`` with ``rows`` keys, and ``keys`` single keys."""

    name: str
    rows: int
    keys: int

    @property
    def _options(self) -> dict[str, object]:
        return {"list": self.name, "rowCount": self.rows, "keyCount": self.keys}

    def load(self, page: Page) -> float:
        """Connect an open page, and return the milliseconds until all its watches have loaded."""
        return float(page.wait_for_function("useNode", arg=self._options).json_value())

    def load_alone(self, url: str, directory: Path) -> float:
        """Do as :meth:`load` in a new Chromium without Playwright, whose connection to DevTools
        reports every WebSocket frame and so slows the page down.

        :param url: the origin of the page.
        :param directory: a new directory for the browser's profile and log.
        :raise ServerError: the page has not loaded.
        """
        page = f"{url}/page.html?{urlencode({'options': json.dumps(self._options)})}"
        directory.mkdir(parents=True)
        log = directory / "chromium.log"
        options = [*BROWSER_OPTIONS, f"--user-data-dir={directory}", "--enable-logging=stderr"]
        deadline = time.monotonic() + PATIENCE
        with (
            log.open("wb") as output,
            subprocess.Popen([str(CHROMIUM), *options, page], stderr=output) as browser,
        ):
            try:
                while not (found := re.search(rb"loaded in ([0-9.]+) ms", log.read_bytes())):
                    if browser.poll() is not None or time.monotonic() > deadline:
                        raise ServerError(f"the {self.name} page has not loaded: see {log}")
                    time.sleep(0.1)
            finally:
                browser.terminate()
        return float(found[1])


SMALL = PageSize("small", rows=20, keys=0)
LARGE = PageSize("large", rows=10_000, keys=999)


@contextmanager
def running_browser() -> Iterator[Browser]:
    """Start Chromium on the core of the load generator.

    :raise ServerError: Chromium is missing, or a page has failed or timed out.
    """
    if CHROMIUM is None:
        raise ServerError("chromium is not installed (Debian: apt install chromium)")
    try:
        with chromium() as browser:
            yield browser
    except Error as error:
        raise ServerError(f"a page has failed: {error}") from error


def new_visitor(browser: Browser) -> Page:
    """Return an empty page that shares no process, storage or connection with the others."""
    page = browser.new_page()
    page.set_default_timeout(PATIENCE * 1000)
    return page


@contextmanager
def running_application(bench: Bench, tree: Path) -> Iterator[Node]:
    """Start the node of a source tree, with ``/page.html`` and the data of both sizes of page."""
    project = bench.fresh_directory()
    init = [sys.executable, "-m", "nuntwist.cli", "init", str(project)]
    subprocess.run(init, cwd=tree, check=True, capture_output=True)
    shutil.copy(Path(__file__).with_name("page.js"), project / "public")
    (project / "public/page.html").write_text(HTML)
    with bench.node(tree, variables={"NUN_APP": str(project)}) as node:
        admin = Admin(node.http_url, USER, PASSWORD, timeout=PATIENCE)
        admin.create_database(DATABASE, TOKEN)
        admin.set_rules(DATABASE, (project / "rules.toml").read_text() + RULES)
        _fill(node)
        yield node


def _fill(node: Node) -> None:
    keys = [f"{size.name}/{number}" for size in (SMALL, LARGE) for number in range(size.rows)]
    keys += [f"keys/{number}" for number in range(LARGE.keys)]
    # Equal values would be compressed to almost nothing.
    rng = random.Random(1)
    with connect(node.http_url, DATABASE, token=TOKEN, timeout=PATIENCE) as db:
        db.set_many({key: {"text": rng.randbytes(10).hex()} for key in keys})
