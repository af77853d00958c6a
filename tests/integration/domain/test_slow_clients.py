"""Slow clients wait in Caddy and the node, and never hold a connection of the accounts server."""

import socket
import ssl
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import httpx
import pytest

from tests.support.browsers.domain import caddy, program, served
from tests.support.processes.harness import LIMIT, Process
from tests.support.processes.platforms import need_files
from tests.support.processes.ports import free_ports

CROWD = 950
"""A number of connections that is larger than the accounts server accepts."""
STREAMS = 95
"""The number of requests on one HTTP/2 connection."""
HEADERS, SETTINGS, PING = 1, 4, 6
END_HEADERS = 4
POST = b"POST /accounts/token HTTP/1.1\r\nHost: localhost\r\n"


@dataclass
class Site:
    port: int
    authority: Path

    def connect(self, trust: ssl.SSLContext) -> ssl.SSLSocket:
        plain = socket.create_connection(("127.0.0.1", self.port), LIMIT)
        return trust.wrap_socket(plain, server_hostname="localhost")

    def trust(self, protocol: str = "http/1.1") -> ssl.SSLContext:
        trust = ssl.create_default_context(cafile=self.authority)
        trust.set_alpn_protocols([protocol])
        return trust

    def token(self) -> str:
        origin = f"https://localhost:{self.port}"
        response = httpx.post(
            f"{origin}/accounts/token",
            headers={"Origin": origin},
            verify=self.trust(),
            timeout=LIMIT,
            trust_env=False,
        )
        return str(response.raise_for_status().json()["token"])


@contextmanager
def proxies(place: Path, port: int, accounts_address: str) -> Iterator[ssl.SSLContext]:
    """Run Caddy on a port, and behind it a node that forwards to an accounts server."""
    variables = {
        "NUN_ACCOUNTS_PROXY": "on",
        "NUN_ACCOUNTS_URL": f"http://{accounts_address}",
        "NUN_TRUSTED_PROXIES": "127.0.0.1",
    }
    with (
        Process(place / "node", variables=variables) as node,
        caddy(place, port, NODE_ADDRESS=f"127.0.0.1:{node.address('HTTP')[1]}") as trust,
    ):
        yield trust


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    need_files(3 * CROWD)
    place = tmp_path_factory.mktemp("slow")
    port, accounts_port = free_ports(2)
    address = f"127.0.0.1:{accounts_port}"
    accounts = program(
        [sys.executable, "-m", "nuntwist.cli", "accounts"],
        port=accounts_port,
        cwd=place,
        ACCOUNTS_ORIGIN=f"https://localhost:{port}",
        ACCOUNTS_SIGN_UP="open",
        ACCOUNTS_ADDRESS=address,
        ACCOUNTS_DATA=str(place / "accounts"),
        ACCOUNTS_MAIL="print",
    )
    with proxies(place, port, address), accounts:
        yield Site(port, place / "caddy/pki/authorities/local/root.crt")


def test_a_token_is_served_beside_bodies_that_never_end(site: Site) -> None:
    trust = site.trust()
    with ExitStack() as crowd:
        for _ in range(CROWD):
            client = crowd.enter_context(site.connect(trust))
            client.sendall(POST + b"Content-Length: 100\r\n\r\nx")
        assert site.token()


@pytest.mark.parametrize("is_chunked", [False, True])
def test_a_large_body_does_not_reach_the_accounts_server(site: Site, is_chunked: bool) -> None:
    body = b"x" * 40_000
    if is_chunked:
        rest = b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    else:
        rest = b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
    with site.connect(site.trust()) as client:
        client.sendall(POST + rest)
        response = client.recv(1_000)
    assert response.startswith(b"HTTP/1.1 413")
    assert b"waitress" not in response


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def requests(method: str, path: str, **fields: str) -> bytes:
    """Return the start of an HTTP/2 connection whose requests have bodies that never end."""
    fields = {
        ":method": method,
        ":scheme": "https",
        ":authority": "localhost",
        ":path": path,
    } | fields
    block = b"".join(
        b"\0%c%b%c%b" % (len(name), name.encode(), len(value), value.encode())
        for name, value in fields.items()
    )
    heads = (frame(HEADERS, END_HEADERS, 2 * number + 1, block) for number in range(STREAMS))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"") + b"".join(heads)


def wait_for_frames(client: ssl.SSLSocket, kind: int, count: int) -> None:
    with client.makefile("rb") as received:
        while count:
            head = received.read(9)
            received.read(int.from_bytes(head[:3]))
            count -= head[3] == kind


@pytest.mark.parametrize(
    ("method", "fields"), [("POST", {}), ("POST", {"expect": "100-continue"}), ("GET", {})]
)
def test_a_token_is_served_beside_unfinished_http2_requests(
    site: Site, method: str, fields: dict[str, str]
) -> None:
    """Unfinished requests must not use up the connections of the accounts server.

    These requests have no Content-Length, so Caddy forwards their bodies in chunks, which the node
    must buffer.
    """
    start = requests(method, "/accounts/token", **fields) + frame(PING, 0, 0, bytes(8))
    with ExitStack() as crowd:
        for _ in range(2 * CROWD // STREAMS):
            client = crowd.enter_context(site.connect(site.trust("h2")))
            client.sendall(start)
            wait_for_frames(client, PING, 1)
        assert site.token()


class EchoesConnection(BaseHTTPRequestHandler):
    """Responds with the ``Connection`` headers of a request."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(", ".join(self.headers.get_all("Connection", [])).encode())


def test_the_node_asks_the_accounts_server_to_close_each_connection(tmp_path: Path) -> None:
    """If the connection were kept alive, a client that does not read a response larger than the
    buffers would occupy a connection of the accounts server."""
    (port,) = free_ports(1)
    url = f"https://localhost:{port}/accounts/sessions/"
    with (
        served(EchoesConnection) as address,
        proxies(tmp_path, port, address) as trust,
    ):
        for headers in ({}, {"Connection": "Upgrade", "Upgrade": "websocket"}):
            assert httpx.get(url, headers=headers, verify=trust, trust_env=False).text == "close"


def test_a_flood_is_rate_limited_even_with_forged_addresses(site: Site) -> None:
    with httpx.Client(
        base_url=f"https://localhost:{site.port}", verify=site.trust(), trust_env=False
    ) as stranger:
        # Caddy replaces this header, so the attacker cannot pose as other clients.
        responses = (
            stranger.get("/accounts/none", headers={"X-Forwarded-For": f"2001:db8:{number}::"})
            for number in range(3_000)
        )
        assert any(response.status_code == 429 for response in responses)
    assert site.token()
