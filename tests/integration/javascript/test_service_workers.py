"""The service workers of the guide and the examples show their copy while a download is slow."""

import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, blocks
from tests.support.processes.harness import wait_until

WORKERS = {
    "chat.js": blocks(ROOT / "docs/guide/offline.md", "js", "Add a service worker")[0],
    "app.js": (ROOT / "examples/chat/static/worker.js").read_text(),
    "drag.js": (ROOT / "examples/pages/board-worker.js").read_text(),
}
"""Each worker, by the name of a script that it caches."""


class ScriptServer(ThreadingHTTPServer):
    """Serves a worker, and a page whose script shows its own version.

    :ivar may_finish: while it is clear, the script stops in the middle of its body.
    :ivar breaks: whether the connection ends there.
    """

    def __init__(self, script: str) -> None:
        super().__init__(("127.0.0.1", 0), ScriptHandler)
        self.script = script
        self.version = "first"
        self.may_finish = threading.Event()
        self.may_finish.set()
        self.breaks = False


class ScriptHandler(BaseHTTPRequestHandler):
    server: ScriptServer

    def do_GET(self) -> None:
        script = self.server.script
        files = {
            "/": f'<body><script type="module" src="{script}"></script>',
            "/worker.js": WORKERS[script],
            f"/{script}": f'document.body.textContent = "{self.server.version}";',
        }
        body = files.get(self.path, "").encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/html" if self.path == "/" else "text/javascript")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-cache")
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(body[:10])
            if self.path == f"/{script}":
                if self.server.breaks:
                    return
                self.server.may_finish.wait()
            self.wfile.write(body[10:])

    def log_message(self, *_: Any) -> None:
        """Do not log requests, so that the output of a failed test stays short."""


@pytest.fixture(params=WORKERS)
def server(request: pytest.FixtureRequest) -> Iterator[ScriptServer]:
    with ScriptServer(request.param) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.may_finish.set()
        server.shutdown()


@pytest.mark.sample(1)
def test_a_slow_or_broken_download_shows_the_copy(browser: Any, server: ScriptServer) -> None:
    with browser.new_page() as page:
        page.set_default_timeout(SECONDS * 1000)
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        page.evaluate("navigator.serviceWorker.register('worker.js').then(() => {})")
        page.evaluate("navigator.serviceWorker.ready.then(() => {})")
        body = page.locator("body")

        server.version = "second"
        server.may_finish.clear()
        page.reload()
        expect(body).to_have_text("first")
        server.may_finish.set()
        read_copy = "(script) => caches.match(script).then((copy) => copy.text())"
        wait_until(lambda: "second" in page.evaluate(read_copy, server.script), "the new copy")

        server.version = "third"
        server.breaks = True
        page.reload()
        expect(body).to_have_text("second")

        def shows_the_newest() -> bool:
            page.reload()
            return bool(body.inner_text() == "third")

        server.breaks = False
        wait_until(shows_the_newest, "the newest script")
