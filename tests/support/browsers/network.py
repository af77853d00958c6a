"""A static file server for browser tests."""

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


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
