"""Runs a node, a proxy, a page in a network namespace, and a back end that changes a value.

::

    back end ── node ── proxy ── bridge ── token bucket ── page

All of it runs in a private network, so the ports are fixed.
"""

import base64
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from nuntwist.client import Admin, connect
from tests.support.browsers.browser import BROWSER_OPTIONS
from tests.support.documents import ROOT, block
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import LIMIT, USER, Process, wait_until
from tests.support.processes.instances import Served
from tests.support.processes.namespaces import Network, private_network, why_not
from tests.support.processes.workers import paused, worker_of
from tests.support.servers.postgresql import Postgres

PHONE = 0
PASSWORD = "a-long-password"
HTTP_PORT, TLS_PORT, PROXY_PORT = 3013, 3443, 8080
SECOND_INSTANCE_PORT = 4013
RULES = """
auth.anonymous = "600/hour"

[keys."board/{id}"]
list = "anyone"
write = "anyone"
max_bytes = "1MiB"

[keys."reports/{name}"]
write = "anyone"

[functions.canvas]
call = "anyone"
"""
FUNCTIONS = """
from nuntwist.app import App
app = App()

@app.query
def canvas(context):
    return context.get("board/0")
"""
HTML = """<!doctype html><script type="module">
import { connect } from "/nuntwist.js";
import { measure } from "/page.js";
measure(connect, location.origin, location.hash.slice(1));
</script>"""
IN_NODE_JS = """
import { connect } from "%s";
import { measure } from "./public/page.js";
measure(connect, ...process.argv.slice(2));
"""


def random_text(size: int) -> str:
    """Return text that takes about ``size`` bytes after compression."""
    return base64.b64encode(os.urandom(size)).decode()


def _program(*names: str) -> str:
    """Return the path of the first of these programs that is installed, or skip the test."""
    for name in names:
        if found := shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin"):
            return found
    stop = pytest.fail if os.environ.get("NUNTWIST_NEEDS_BROWSERS") == "1" else pytest.skip
    stop(f"{names[0]} is not installed")


@contextmanager
def running_scene(directory: Path) -> Iterator[Scene]:
    """Create a scene without servers, or skip the test if this machine cannot run one."""
    if reason := why_not():
        pytest.skip(reason)
    with private_network(), closing(Network(1)) as network, ExitStack() as stack:
        yield Scene(directory, network, stack)


class Scene:
    """Call :meth:`serve`, :meth:`route`, :meth:`open_page`, :meth:`change` and :meth:`report`.

    :ivar node: the node that was started last, which is the one that pages connect to.
    """

    def __init__(self, directory: Path, network: Network, stack: ExitStack) -> None:
        self.network = network
        self._directory = directory
        self._stack = stack
        self._with_worker: Process | None = None
        self._app = directory / "app"
        public = self._app / "public"
        public.mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("page.js"), public)
        (public / "index.html").write_text(HTML)
        (self._app / "package.json").write_text('{"type": "module"}')
        (self._app / "run.js").write_text(IN_NODE_JS % (ROOT / "nuntwist/web/nuntwist.js"))
        (self._app / "rules.toml").write_text(RULES)
        (self._app / "functions.py").write_text(FUNCTIONS)

    def write(self, name: str, text: str) -> None:
        """Add or replace a file of the application. Call this before :meth:`serve`."""
        (self._app / name).write_text(text)

    def serve(self, kind: str = "node", **settings: str) -> None:
        """Start what the page connects to.

        :param kind: ``node``, ``worker``, ``reader``, ``instance``, or ``instances`` for two.
        :param settings: further environment variables of the nodes, but not of instances.
        """
        Authority(self._directory / "ca").issue(self._directory)
        keys = f"privateKey={self._directory}/key.pem:certKey={self._directory}/cert.pem"
        variables = {"NUN_HTTP_ADDR": f"0.0.0.0:{HTTP_PORT},ssl:{TLS_PORT}:{keys}", **settings}
        if kind == "instance":
            self._start_instances(HTTP_PORT)
        elif kind == "instances":
            self._start_instances(HTTP_PORT, SECOND_INSTANCE_PORT)
        elif kind == "reader":
            variables["NUN_REPLICATE_ADDR"] = "127.0.0.1:3014"
            addresses = {"NUN_HTTP_ADDR": "127.0.0.1:0", "NUN_TCP_ADDR": "127.0.0.1:3014"}
            self._start_node("primary", variables | addresses)
            self._start_node("reader", variables | {"NUN_ROLE": "reader"})
        elif kind == "worker":
            self._with_worker = self._start_node("node", variables | {"NUN_WORKERS": "2"})
            worker_of(self._with_worker)
        else:
            self._start_node("node", variables)
        url = f"http://127.0.0.1:{HTTP_PORT}"
        if kind not in ("instance", "instances"):
            admin = Admin(url, USER, PASSWORD, timeout=LIMIT)
            admin.create_database("app", "tok")
            admin.set_rules("app", (self._app / "rules.toml").read_text())
        self.back_end = connect(url, "app", user=USER, token=PASSWORD, timeout=LIMIT)
        self._stack.enter_context(self.back_end)
        self.back_end.set("board/0", {})

    def _start_node(self, name: str, variables: dict[str, str]) -> Process:
        variables = variables | {"NUN_APP": str(self._app), "NUN_PWD": PASSWORD}
        # A wrapper command bypasses the fork server, which runs in another network.
        node = Process(self._directory / name, variables=variables, before=["env"])
        self._stack.enter_context(node)
        wait_until(lambda: "is ready" in node.log, "the node")
        self.node = node
        return node

    def _start_instances(self, *ports: int) -> None:
        settings = {
            "NUN_USER": USER,
            "NUN_PWD": PASSWORD,
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "NUN_OPLOG": self._stack.enter_context(Postgres()).url,
        }
        for port in ports:
            directory = self._directory / f"instance-{port}"
            instance = Served(self._app, directory, "0.0.0.0", port, **settings)
            self._stack.enter_context(instance).ready()

    def route(self, path: str) -> str:
        """Return the URL of the node for the page: ``direct``, ``tls``, ``caddy`` or ``nginx``."""
        host = self.network.bridge_address
        if path == "direct":
            return f"http://{host}:{HTTP_PORT}"
        if path == "tls":
            return f"https://{host}:{TLS_PORT}"
        if path == "caddy":
            options = f"--from=:{PROXY_PORT}", f"--to=127.0.0.1:{HTTP_PORT}"
            self._run(_program("caddy"), "reverse-proxy", *options)
        else:
            self._start_nginx()
        wait_until(lambda: _is_listening(PROXY_PORT), "the proxy")
        return f"http://{host}:{PROXY_PORT}"

    def _start_nginx(self) -> None:
        server = block(ROOT / "docs/operations/network.md", "nginx", "Configure nginx")
        server = server.replace("listen 80", f"listen {PROXY_PORT}")
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        paths = "".join(f"{kind}_temp_path {kind};" for kind in kinds)
        (self._app / "nginx.conf").write_text(
            "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
            f"http {{ access_log off; {paths}\n{server}}}\n"
        )
        self._run(_program("nginx"), "-p", str(self._app), "-c", "nginx.conf")

    def open_page(self, url: str, watch: str, browser: str = "node") -> None:
        """Start the page, and wait for its first load. A URL on loopback bypasses the bucket."""
        self._open(self._command_of(browser, url, watch), url, pages=1)

    def open_crowd(self, url: str, pages: int) -> None:
        """Start many pages in one process of Node.js, and wait for the first load of all."""
        self.write("public/page.js", Path(__file__).with_name("crowd.js").read_text())
        self._open(self._command_of("node", url, str(pages)), url, pages)

    def _open(self, command: list[str], url: str, pages: int) -> None:
        with ExitStack() as stack:
            if self._with_worker is not None:
                stack.enter_context(paused(self._with_worker.pid))
            is_on_phone = self.network.bridge_address in url
            with self.network.inside(PHONE) if is_on_phone else nullcontext():
                self._run(*command)
            if self._with_worker is not None:
                worker = psutil.Process(worker_of(self._with_worker))
                before = len(worker.net_connections())
                wait_until(lambda: len(worker.net_connections()) >= before + pages, "the pages")
        wait_until(lambda: self.back_end.get("reports/loaded"), "the first load")

    def _command_of(self, browser: str, url: str, watch: str) -> list[str]:
        page = f"{url}/#{watch}"
        profile = self._directory / "profile"
        profile.mkdir()
        if browser == "chromium":
            options = f"--user-data-dir={profile}", "--no-proxy-server", "--remote-debugging-port=0"
            return [_program("chromium"), *BROWSER_OPTIONS, *options, page]
        if browser == "firefox":
            return [_program("firefox-esr", "firefox"), "-headless", "-profile", str(profile), page]
        if browser == "webkit":
            installed = Path("/usr/lib").glob("*/webkit2gtk-4.1/MiniBrowser")
            # WebKitGTK has no headless mode. Xvfb chooses a free display and prints its number.
            screen = self._run(_program("Xvfb"), "-displayfd", "1", stdout=subprocess.PIPE)
            assert screen.stdout is not None
            display = f"DISPLAY=:{int(screen.stdout.readline())}"
            return ["env", display, _program("MiniBrowser", *map(str, installed)), page]
        return [_program("node"), "--no-warnings", "run.js", url, watch]

    def _run(self, *command: str, stdout: int | None = None) -> subprocess.Popen[bytes]:
        """Start a program, which is killed with its children at the end of the scene."""
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._directory),
            "NODE_TLS_REJECT_UNAUTHORIZED": "0",
            "WEBKIT_DISABLE_COMPOSITING_MODE": "1",
        }
        child = subprocess.Popen(
            command, cwd=self._app, env=environment, stdout=stdout, start_new_session=True
        )
        self._stack.enter_context(child)
        self._stack.callback(_kill_group, child.pid)
        return child

    def change(self, seconds: float, size: int = 10_000, has_new_keys: bool = False) -> None:
        """Write a value of ``size`` bytes 20 times a second.

        :param has_new_keys: whether each value goes into a key of its own.
        """
        for now in _ticks(seconds):
            text = random_text(size)
            if has_new_keys:
                self.back_end.set(f"board/{now}", text)
            self.back_end.set("board/0", {"at": now, "text": "" if has_new_keys else text})

    def drag(self, seconds: float, size: int) -> None:
        """Write each of the two shapes of ``crowd.js`` 20 times a second, with ``size`` bytes."""
        for now in _ticks(seconds):
            for key in ("board/0", "board/1"):
                self.back_end.set(key, {"at": now, "text": random_text(size)})

    def start_upload(self, length: int) -> None:
        """Let the page begin to write one random text of ``length`` characters."""
        self.back_end.merge("board/0", {"upload": length})
        wait_until(lambda: self.back_end.get("reports/uploading"), "the upload")

    def report(self) -> Any:
        """End the measurement, and return the page's report (see ``page.js``)."""
        self.back_end.set("board/0", {"isLast": True})
        wait_until(lambda: self.back_end.get("reports/done"), "the report")
        return self.back_end.get("reports/done")


def _ticks(seconds: float) -> Iterator[int]:
    """Yield the wall time in milliseconds, 20 times a second."""
    began = time.time()
    for step in range(round(seconds * 20)):
        time.sleep(max(0.0, began + step / 20 - time.time()))
        yield round(time.time() * 1000)


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _kill_group(leader: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)
