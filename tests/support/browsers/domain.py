"""The services around a deployed node: Caddy, a fake mail server and a fake OAuth provider."""

import json
import os
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any, ClassVar
from unittest import SkipTest
from urllib.parse import parse_qsl, urlencode, urlsplit

from nuntwist.cli.domain.command import domain_files
from tests.support.processes.harness import wait_until


@contextmanager
def program(command: list[Any], port: int, cwd: Path, **variables: str) -> Iterator[None]:
    """Start a program, wait until it listens on ``port``, and kill it when the block ends."""

    def listens() -> bool:
        assert child.poll() is None, f"{command} has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, cwd=cwd, env=os.environ | variables) as child:
        try:
            wait_until(listens, str(command))
            yield
        finally:
            child.kill()


@contextmanager
def caddy(
    directory: Path, port: int, written: Path | None = None, **variables: str
) -> Iterator[ssl.SSLContext]:
    """Run Caddy with the Caddyfile of ``nun-db domain``. Yield a TLS context that trusts its CA.

    :param written: a Caddyfile that the command wrote for ``localhost:PORT`` with
        ``--tls-internal``. By default, one is generated for an application with accounts.
    """
    if shutil.which("caddy") is None and not os.environ.get("NUNTWIST_NEEDS_BROWSERS"):
        # The benchmarks use this module, and run without pytest.
        raise SkipTest("caddy is not installed")
    if written is None:
        files = domain_files(f"localhost:{port}", "app", has_accounts=True, tls_internal=True)
        text = files["Caddyfile"]
    else:
        text = written.read_text()
    # These global options keep Caddy from touching the machine outside the test.
    options = "\n{\nadmin off\nskip_install_trust\ndefault_bind 127.0.0.1\n"
    (directory / "Caddyfile").write_text(text.replace("\n{\n", options))
    variables |= {"XDG_DATA_HOME": str(directory), "XDG_CONFIG_HOME": str(directory)}
    trust = ssl.create_default_context()

    def has_certificate() -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), 5) as plain:
            trust.load_verify_locations(directory / "caddy/pki/authorities/local/root.crt")
            trust.wrap_socket(plain, server_hostname="localhost").close()
            return True
        return False

    with program(["caddy", "run"], port, directory, **variables):
        wait_until(has_certificate, "Caddy's certificate")
        yield trust


@contextmanager
def served(handler: type[StreamRequestHandler], host: str = "127.0.0.1") -> Iterator[str]:
    """Run a threaded TCP server with this request handler, and yield its ``host:port``."""
    with ThreadingTCPServer((host, 0), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"{host}:{server.server_address[1]}"
        finally:
            server.shutdown()


class Mail(StreamRequestHandler):
    """An SMTP server that keeps the last message of each recipient."""

    last: ClassVar[dict[str, str]] = {}

    def handle(self) -> None:
        self.wfile.write(b"220 ready\r\n")
        for line in map(bytes.lower, self.rfile):
            if line.startswith(b"rcpt"):
                recipient = line.decode().partition("<")[2].partition(">")[0]
            elif line.startswith(b"data"):
                self.wfile.write(b"354 continue\r\n")
                self.last[recipient] = b"".join(iter(self.rfile.readline, b".\r\n")).decode()
            self.wfile.write(b"250 ok\r\n")


class GitHub(BaseHTTPRequestHandler):
    """A fake of GitHub's OAuth login, which approves every request.

    ``documents`` maps URL paths to JSON responses, and so determines which user signs in.
    """

    documents: ClassVar[dict[str, Any]] = {"/login/oauth/access_token": {"access_token": "token"}}

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        if url.path == "/login/oauth/authorize":
            response = urlencode({"code": "code", "state": query["state"]})
            self.send_response(302)
            self.send_header("Location", f"{query['redirect_uri']}?{response}")
        else:
            self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(self.documents.get(url.path)).encode())

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()
