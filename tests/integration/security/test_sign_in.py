"""Fetches from hostile servers on real sockets, and sign-in with a real OpenID provider."""

import contextlib
import gzip
import json
import shutil
import socket
import ssl
import subprocess
import threading
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.threads import deferToThread
from websockets.sync.client import connect

from nuntwist import __version__
from nuntwist.model.access.tokens.openid import FetchError
from nuntwist.net.http.fetch import MAX_DOCUMENT, fetch
from tests.support.memory_nodes.rules import QA
from tests.support.npm import link_packages
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process

OK, MOVED = b"HTTP/1.1 200 OK\r\n", b"HTTP/1.1 302 Found\r\nLocation: %b\r\n\r\n"
ZIPPED = OK + b"Content-Encoding: gzip\r\n\r\n"
# For each path, the start of the response and the bytes that then repeat forever. None means that
# the server stalls.
RESPONSES = {
    "/plain": (OK + b"Content-Length: 2\r\n\r\n{}", b""),
    "/zipped": (ZIPPED + gzip.compress(b"{}"), b""),
    "/moved": (MOVED % b"/plain", b""),
    "/loop": (MOVED % b"/loop", b""),
    "/insecure": (MOVED % b"http://acme.example/", b""),
    "/missing": (b"HTTP/1.1 404 Not Found\r\n\r\n", b""),
    "/cut": (OK + b"Content-Length: 9\r\n\r\n{}", b""),
    "/bomb": (ZIPPED + gzip.compress(bytes(32 << 20)), b""),
    "/huge": (OK + b"\r\n", b"x" * 4096),
    "/headers": (OK, b"A: b\r\n" * 512),
    "/silent": (b"", None),
    "/stalled": (OK + b"Content-Length: 9\r\n\r\n{", None),
}


class Handler(StreamRequestHandler):
    server: Server

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            start, repeated = RESPONSES[self.rfile.readline().split()[1].decode()]
            headers = list(iter(lambda: self.rfile.readline().strip(), b""))
            if f"User-Agent: nuntwist/{__version__}".encode() not in headers:
                # The common rules of AWS's firewall block a request without this header.
                start, repeated = b"HTTP/1.1 403 Forbidden\r\n\r\n", b""
            self.wfile.write(start)
            while repeated:
                self.wfile.write(repeated)
            if repeated is None:
                self.rfile.read()
        self.server.ended.set()


class Server(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.ended = threading.Event()
        self.tls: ssl.SSLContext | None = None

    def get_request(self) -> tuple[socket.socket, Any]:
        connection, address = super().get_request()
        if self.tls is not None:
            connection = self.tls.wrap_socket(connection, server_side=True)
        return connection, address


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as one:
        threading.Thread(target=one.serve_forever, args=(0.01,), daemon=True).start()
        yield one
        one.shutdown()


@pytest.mark.parametrize("path", ["/plain", "/zipped", "/moved"])
@pytest_twisted.ensureDeferred
async def test_a_plain_compressed_or_redirected_document_is_fetched(
    server: Server, path: str
) -> None:
    assert await fetch(reactor, server.url + path, LIMIT) == b"{}"


@pytest.mark.parametrize(
    ("path", "why"),
    [
        ("/loop", "more than 3 redirects"),
        ("/insecure", "not a URL with https"),
        ("/missing", "status 404"),
        ("/cut", "onnection"),
        ("/huge", f"more than {MAX_DOCUMENT} bytes"),
        ("/headers", f"more than {MAX_DOCUMENT} bytes"),
        ("/silent", "no complete response"),
        ("/stalled", "no complete response"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_bad_response_fails_the_fetch_and_closes_the_connection(
    server: Server, path: str, why: str
) -> None:
    with pytest.raises(FetchError, match=why):
        await fetch(reactor, server.url + path, 0.5 if "complete" in why else LIMIT)
    assert await deferToThread(server.ended.wait, LIMIT)


@pytest_twisted.ensureDeferred
async def test_a_zip_bomb_is_not_unzipped(server: Server) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(FetchError, match="more than"):
            await fetch(reactor, server.url + "/bomb", LIMIT)
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()


@pytest_twisted.ensureDeferred
async def test_a_server_that_is_down_fails_the_fetch(free_port: int) -> None:
    with pytest.raises(FetchError, match="refused"):
        await fetch(reactor, f"http://127.0.0.1:{free_port}/", LIMIT)


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
@pytest_twisted.ensureDeferred
async def test_certificates_are_verified(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
        " -addext subjectAltName=DNS:localhost -keyout key.pem -out cert.pem"
    )
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    url = f"https://localhost:{server.server_address[1]}/plain"
    with pytest.raises(FetchError, match="certificate verify failed"):
        await fetch(reactor, url, LIMIT)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "cert.pem"))
    assert await fetch(reactor, url, LIMIT) == b"{}"
    with pytest.raises(FetchError, match=r"127\.0\.0\.1"):
        await fetch(reactor, url.replace("localhost", "127.0.0.1"), LIMIT)


@pytest.fixture
def provider(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The issuer of a running provider, and the token of a user who has signed in there."""
    link_packages(tmp_path)
    script = shutil.copy(Path(__file__).with_name("oidc_provider.mjs"), tmp_path)
    with subprocess.Popen(["node", script], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield json.loads(next(line for line in process.stdout or () if line.startswith("{")))
        finally:
            process.kill()


def call(node: Process, login: dict[str, str], method: str, **params: Any) -> list[Any]:
    """Log in to the database ``d``, make one call, and return both results."""
    results = []
    with connect("ws://{}:{}/v1/ws".format(*node.address("WebSocket")), proxy=None) as page:
        for name, given in (("login", {"database": "d", **login}), (method, params)):
            page.send(json.dumps({"jsonrpc": "2.0", "id": 1, "method": name, "params": given}))
            while "id" not in (response := json.loads(page.recv(LIMIT))):
                pass
            assert "result" in response, response
            results.append(response["result"])
    return results


def test_a_user_of_a_real_provider_signs_in(provider: dict[str, str], tmp_path: Path) -> None:
    rules = f"""{QA}
        [auth.providers.real]
        issuer = "{provider["issuer"]}"
        audience = "qa"
        roles.moderator = {{ claim = ["groups"], has = "staff" }}
    """
    with Process(tmp_path) as node:
        node.create("d")
        call(node, {"user": USER, "token": PASSWORD}, "set_rules", text=rules)
        ann = {"token": provider["token"]}
        login, _ = call(node, ann, "set", key="questions/1", value={"text": "Why?"})
        assert (login["user"], login["roles"]) == ("real:ann", ["moderator"])
        assert call(node, ann, "get", key="questions/1")[1]["value"]["author"] == "real:ann"
        assert node.stop() == 0
        assert "Traceback" not in node.log
