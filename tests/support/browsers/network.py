"""A static file server for browser tests, and a TCP proxy that simulates network faults."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal

Mode = Literal["open", "refuses", "drops", "drops answers", "delays"]


@contextmanager
def serving(files: Mapping[str, str]) -> Iterator[str]:
    """Serve files by name, independently of the node, and yield the server's origin."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            name = self.path[1:].partition("?")[0]
            self.send_response(200 if name in files else 404)
            self.send_header("Content-Type", "text/javascript" if ".js" in name else "text/html")
            self.send_header("Cache-Control", "max-age=3600")
            self.end_headers()
            with suppress(OSError):
                self.wfile.write(files.get(name, "").encode())

        def log_message(self, *_: Any) -> None:
            """Do not log requests, so that the output of a failed test stays short."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


class Network:
    """A TCP proxy to a local port, which can simulate several kinds of fault.

    The mode ``refuses`` closes each connection. The other faults are silent: ``drops`` discards all
    data, ``drops answers`` discards the data from the node, and ``delays`` holds all data back
    until the mode changes.
    """

    def __init__(self, target: int) -> None:
        self._target = target
        self._mode: Mode = "open"
        self._changed = threading.Condition()
        self._sockets: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def switch(self, mode: Mode) -> None:
        """Change the mode. Connections that may have lost data are closed."""
        with self._changed:
            if mode == "refuses" or self._mode.startswith("drops"):
                for one in list(self._sockets):
                    with suppress(OSError):
                        one.shutdown(socket.SHUT_RDWR)
            self._mode = mode
            self._changed.notify_all()

    def close(self) -> None:
        """Close all connections, and stop listening."""
        self.switch("refuses")
        with self._listener, suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        with near, suppress(OSError), socket.create_connection(("127.0.0.1", self._target)) as far:
            with self._changed:
                if self._mode == "refuses":
                    return
                self._sockets |= {near, far}
            back = threading.Thread(target=self._pass, args=(far, near, True), daemon=True)
            back.start()
            self._pass(near, far, False)
            back.join()
            with self._changed:
                self._sockets -= {near, far}

    def _pass(self, source: socket.socket, target: socket.socket, is_response: bool) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                with self._changed:
                    self._changed.wait_for(lambda: self._mode != "delays")
                    is_lost = self._mode == "drops" or (
                        is_response and self._mode == "drops answers"
                    )
                if not is_lost:
                    target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
