"""The CPU time of a signed-in visitor of ``nun-db init --accounts`` under ``nun-db serve``.

All visitors take one step before any takes the next, so each step has its own figure.

The accounts are in SQLite, and there is no TLS. There are 150 visitors, of which 30 arrive at a
time. Each has its own IP address and an empty cache, and loads the files and the token over one
connection. The node and the accounts server are not pinned to a core.
"""

import contextlib
import json
import math
import re
import secrets
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlencode

import psutil

from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.browser_caller import BrowserCaller
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import PATIENCE, ServedApplication, ServerError
from tests.support.browsers.domain import Mail, served

AT_ONCE = 30
VISITORS = 150
VISIT_SECONDS = 0.5
"""In each round, every visitor comes once for this much of ``--seconds``."""
# With http://localhost, the accounts server would turn its limits off.
SITE = "notes.localhost"
FILES = ("/", "/style.css", "/app.js", "/nuntwist-accounts.js", "/nuntwist.js")
HEADERS = {
    "Host": SITE,
    "Origin": f"http://{SITE}",
    "Referer": f"http://{SITE}/",
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "Accept": "*/*",
    "Accept-Encoding": "gzip, deflate, br, zstd",
    "Accept-Language": "en-US,en;q=0.5",
}
NODE = ("node",)
ACCOUNTS = ("accounts",)
ROWS = (
    ("page", "The page's five files", ["page"], NODE),
    ("token-node", "A token, in the node", ["token"], NODE),
    ("token-accounts", "A token, in the accounts server", ["token"], ACCOUNTS),
    ("token", "A token, in both", ["token"], NODE + ACCOUNTS),
    ("socket", "The WebSocket, its login and a watch", ["socket"], NODE),
    ("whole", "The whole arrival", ["page", "token", "socket"], NODE + ACCOUNTS),
    ("renewal-node", "A renewal with its login, in the node", ["renewal"], NODE),
    ("renewal", "A renewal with its login, in both", ["renewal"], NODE + ACCOUNTS),
)
"""The name and the title of each row, and the steps and the processes that it adds up."""


class SignedInVisitor:
    """A browser with its own IP address, and an empty cache."""

    def __init__(self, address: tuple[str, int], number: int) -> None:
        self._address = address
        self._source = f"127.1.0.{number + 1}"
        self._email = f"user{number}@example.com"
        self._http = HTTPConnection(*address, PATIENCE, (self._source, 0))
        self._cookies: dict[str, str] = {}
        self._grant: dict[str, str] = {}
        self._session = ""
        self._socket: BrowserCaller

    def sign_in(self) -> None:
        """Come as a guest, and sign in with a code."""
        self._fetch("POST", "/accounts/token")
        self._fetch("GET", "/accounts/login/")
        self._submit("/accounts/login/", email=self._email)
        (code,) = re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last.pop(self._email))
        self._submit("/accounts/login/code/", code=code)
        self._http.close()

    def load_page(self) -> None:
        for path in FILES:
            self._fetch("GET", path)

    def get_token(self) -> None:
        self._grant = json.loads(self._fetch("POST", "/accounts/token"))
        self._http.close()
        if self._grant["email"] != self._email:
            raise ServerError(f"{self._email} has got the token of another user")

    def connect(self) -> None:
        self._socket = BrowserCaller(self._address, None, self._source)
        self._session = secrets.token_hex(16)
        self._log_in()
        query = {"pattern": f"notes/{self._grant['user']}/*", "reverse": True, "limit": 20}
        self._socket.result("watch", query=query)

    def renew(self) -> None:
        self.get_token()
        self._log_in()

    def leave(self) -> None:
        self._socket.close()

    def _log_in(self) -> None:
        token = self._grant["token"]
        self._socket.result("login", database="app", token=token, session=self._session)

    def _submit(self, path: str, **fields: str) -> None:
        fields["csrfmiddlewaretoken"] = self._cookies["csrftoken"]
        self._fetch("POST", path, urlencode(fields))

    def _fetch(self, method: str, path: str, form: str | None = None) -> bytes:
        headers = HEADERS | {"Cookie": "; ".join(map("=".join, self._cookies.items()))}
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        self._http.request(method, path, form, headers)
        response = self._http.getresponse()
        if response.status >= 400:
            raise ServerError(f"{method} {path} has got the status {response.status}")
        for cookie in response.headers.get_all("Set-Cookie", []):
            name, _, value = cookie.partition(";")[0].partition("=")
            self._cookies[name] = value
        return response.read()


STEPS = (
    ("page", SignedInVisitor.load_page),
    ("token", SignedInVisitor.get_token),
    ("socket", SignedInVisitor.connect),
    ("renewal", SignedInVisitor.renew),
    # Closing is a part of the cost of the WebSocket.
    ("socket", SignedInVisitor.leave),
)


class VisitedSite:
    """A running application, and its visitors.

    :ivar rounds: the milliseconds of CPU time for one visit, by step and process.
    """

    def __init__(self, server: ServedApplication, pool: ThreadPoolExecutor) -> None:
        self.rounds: list[dict[tuple[str, str], float]] = []
        self._server = server
        self._pool = pool
        self._visitors = [SignedInVisitor(server.http_address, n) for n in range(VISITORS)]
        self._take(SignedInVisitor.sign_in)
        # The first visit compresses the files, and makes the node fetch the public key.
        for _, step in STEPS:
            self._take(step)

    def measure(self, visits: int) -> None:
        """Add a round in which each visitor comes ``visits`` times."""
        used: dict[tuple[str, str], float] = defaultdict(float)
        for name, step in STEPS * visits:
            if name in ("token", "renewal"):
                # Two tokens of the same second are equal, and the node would verify only the first.
                time.sleep(1 - time.time() % 1)
            before = self._cpu_seconds()
            self._take(step)
            for process, seconds in self._cpu_seconds().items():
                used[name, process] += 1000 * (seconds - before[process]) / (visits * VISITORS)
        self.rounds.append(used)

    def side(self, steps: Sequence[str], processes: Sequence[str]) -> Side:
        """Return the CPU time of these steps in these processes, for each round."""
        keys = [(step, process) for step in steps for process in processes]
        return Side([sum(used[key] for key in keys) for used in self.rounds])

    def _take(self, step: Callable[[SignedInVisitor], None]) -> None:
        list(self._pool.map(step, self._visitors))

    def _cpu_seconds(self) -> dict[str, float]:
        seconds = {"node": 0.0, "accounts": 0.0}
        parent = psutil.Process(self._server.pid)
        for process in [parent, *parent.children(recursive=True)]:
            name = "accounts" if "nuntwist.accounts" in process.cmdline() else "node"
            times = process.cpu_times()
            seconds[name] += times.user + times.system
        return seconds


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure this tree, in turns with the tree of an ``earlier`` revision if there is one."""
    trees = [bench.tree] if earlier is None else [bench.tree, earlier]
    bench.say(f"{VISITORS} signed-in visitors, {AT_ONCE} at once")
    with served(Mail) as mail, ThreadPoolExecutor(AT_ONCE) as pool, contextlib.ExitStack() as stack:
        servers = [stack.enter_context(_template(bench, tree, mail).running()) for tree in trees]
        sites = [VisitedSite(server, pool) for server in servers]
        visits = math.ceil(bench.settings.seconds / VISIT_SECONDS)
        alternate([partial(site.measure, visits) for site in sites], bench.settings.rounds)
    for name, title, steps, processes in ROWS:
        yield Row(f"visitor-{name}", title, "ms", *(site.side(steps, processes) for site in sites))


def _template(bench: Bench, tree: Path, mail: str) -> ServedApplication:
    variables = {
        "ACCOUNTS_ORIGIN": f"http://{SITE}",
        "ACCOUNTS_SIGN_UP": "open",
        "ACCOUNTS_MAIL": f"smtp://{mail}",
    }
    server = ServedApplication(bench.fresh_directory(), tree, variables)
    init = [sys.executable, "-m", "nuntwist.cli", "init", "--accounts", str(server.directory)]
    subprocess.run(init, cwd=tree, check=True, capture_output=True)
    return server
