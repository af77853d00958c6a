"""Runs two linked sites with a board each, and a page that cuts their link: ``make demo-sites``.

Each site is a node in a child process, with free ports on loopback and a temporary directory. The
site "ship" connects to the site "harbor" through a TCP proxy, which simulates the network between
them. Only an admin may read the state of a link, so this program reads it and passes it on to the
page.
"""

import json
import secrets
import select
import signal
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import BaseRequestHandler, BaseServer, ThreadingTCPServer
from typing import Any

from examples.gallery.temporary_node import HOST, TemporaryNode
from nuntwist.client import NuntwistError, connect

HERE = Path(__file__).resolve().parent
DATABASE = "board"
CARDS = ["Load the cargo", "Paint the hull", "Buy coffee"]
POLL_SECONDS = 0.1


class Proxy(ThreadingTCPServer):
    """Forwards connections to a port. While ``is_cut`` is true, it closes them instead."""

    daemon_threads = True

    def __init__(self, target: int) -> None:
        super().__init__((HOST, 0), _Forwarder)
        self.target = target
        self.is_cut = False


class _Forwarder(BaseRequestHandler):
    server: Proxy

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection((HOST, self.server.target)) as target:
            peers = {self.request: target, target: self.request}
            while not self.server.is_cut:
                for readable in select.select(list(peers), [], [], POLL_SECONDS)[0]:
                    data = readable.recv(1 << 16)
                    if not data or self.server.is_cut:
                        return
                    peers[readable].sendall(data)


class Demo(ThreadingHTTPServer):
    """Serves the page with both boards at ``url``, and handles its requests."""

    def __init__(self, harbor: TemporaryNode, ship: TemporaryNode, proxy: Proxy) -> None:
        super().__init__((HOST, 0), _Requests)
        self.harbor = harbor
        self.ship = ship
        self.proxy = proxy
        self.url = f"http://{HOST}:{self.server_port}/"

    def state(self) -> dict[str, Any]:
        """Return whether the network is cut, and the link state and the conflicts of each site."""
        sites = {
            name: {
                "url": site.url,
                "links": site.admin.link_state(DATABASE)["links"],
                "conflicts": site.admin.conflicts(DATABASE)["conflicts"],
            }
            for name, site in (("harbor", self.harbor), ("ship", self.ship))
        }
        return {"cut": self.proxy.is_cut, "sites": sites}


class _Requests(BaseHTTPRequestHandler):
    server: Demo

    def do_GET(self) -> None:
        if self.path == "/":
            self._respond(200, "text/html", (HERE / "page.html").read_bytes())
        elif self.path == "/style.css":
            self._respond(200, "text/css", (HERE.parent / "pages/style.css").read_bytes())
        elif self.path == "/state":
            try:
                self._respond(200, "application/json", json.dumps(self.server.state()).encode())
            except NuntwistError as error:
                self._respond(503, "text/plain", str(error).encode())
        else:
            self._respond(404)

    def do_POST(self) -> None:
        if self.path in ("/cut", "/heal"):
            self.server.proxy.is_cut = self.path == "/cut"
            self._respond(200)
        else:
            self._respond(404)

    def _respond(self, status: int, kind: str = "text/plain", body: bytes = b"") -> None:
        # The page may have been closed meanwhile.
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Do not log requests, so that the terminal shows only the output of the nodes."""


@contextmanager
def _serving(server: BaseServer) -> Iterator[None]:
    with server:
        threading.Thread(target=server.serve_forever, args=[POLL_SECONDS], daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextmanager
def running(directory: Path) -> Iterator[Demo]:
    """Start both sites with their data in a directory, link them, and serve the page."""
    with ExitStack() as stack:
        harbor = TemporaryNode(directory / "harbor")
        ship = TemporaryNode(directory / "ship")
        for site in (harbor, ship):
            site.start()
            stack.callback(site.kill)
        for site in (harbor, ship):
            site.wait_until_ready()
            site.admin.create_database(DATABASE, site.token)
            site.admin.set_rules(DATABASE, (HERE / "rules.toml").read_text(encoding="utf-8"))
        with connect(harbor.url, DATABASE, token=harbor.token) as db:
            cards = [{"text": text, "column": 0} for text in CARDS]
            db.set_many({f"cards/{number}": card for number, card in enumerate(cards)})

        proxy = Proxy(harbor.port)
        token = secrets.token_hex(16)
        stack.enter_context(_serving(proxy))
        harbor.admin.create_user(DATABASE, "ship", token, "s *")
        url = f"http://{HOST}:{proxy.server_address[1]}"
        ship.admin.link_database(DATABASE, url, "ship", token)

        demo = Demo(harbor, ship, proxy)
        stack.enter_context(_serving(demo))
        yield demo


def main() -> None:
    """Run the demo until Ctrl-C, SIGTERM, or SIGHUP."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with (
        suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory(prefix="nuntwist-") as directory,
        running(Path(directory)) as demo,
    ):
        print(f"Two linked sites are running. Open this page:\n\n    {demo.url}\n")
        print("Ctrl-C stops both nodes and removes their data.", flush=True)
        threading.Event().wait()
    print("\nThe nodes are stopped and their data removed.")


if __name__ == "__main__":
    main()
