"""A node without credentials accepts only web pages from localhost, on every entry point. So
does a node with NunDB's well-known password."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.harness import (
    LIMIT,
    NO_CREDENTIALS,
    Process,
    local_login,
    local_password,
    wait_until,
)

UPGRADE = (
    "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
JSON = "Sec-WebSocket-Protocol: nuntwist.v1\r\n"
WAYS = {
    "commands": ("HTTP", "POST /", "", "use-db d t; set a 1"),
    "preflight": ("HTTP", "OPTIONS /v1/db/d/keys/a", "", ""),
    "read": ("HTTP", "GET /v1/db/d/keys?token=t", "", ""),
    "write": ("HTTP", "PUT /v1/db/d/keys/a?token=t", "", "1"),
    "events": ("HTTP", "GET /v1/db/d/events?watch=a&token=t", "", ""),
    "JSON on the HTTP port": ("HTTP", "GET /v1/ws", UPGRADE, ""),
    "JSON by its path": ("WebSocket", "GET /v1/ws", UPGRADE, ""),
    "JSON by its subprotocol": ("WebSocket", "GET /", UPGRADE + JSON, ""),
    "classic": ("WebSocket", "GET /", UPGRADE, ""),
}
"""For each entry point: its port, its request line, its extra headers and its body."""


def status(node: Process, port: str, start: str, headers: str, body: str = "") -> int:
    with socket.create_connection(node.address(port), LIMIT) as client:
        request = f"{start} HTTP/1.1\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}"
        client.sendall(request.encode())
        return int(client.recv(12, socket.MSG_WAITALL)[9:])


def admitted(node: Process, host: str, origin: str | None) -> set[str]:
    """Return the entry points that accept a request with this Host and Origin."""
    page = f"Host: {host}\r\n" + ("" if origin is None else f"Origin: {origin}\r\n")
    ways = set()
    for name, (port, start, headers, body) in WAYS.items():
        found = status(node, port, start, page + headers, body)
        assert found in (101, 200, 204, 400 if headers else 403), name
        if found < 400:
            ways.add(name)
    return ways


@pytest.fixture(scope="module", params=["", "nun-pwd"])
def node(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Process]:
    directory = tmp_path_factory.mktemp("node")
    (directory / "public").mkdir()
    (directory / "public" / "draft.txt").touch()
    variables = {"NUN_USER": request.param and "nun", "NUN_PWD": request.param}
    with Process(directory, variables=variables) as node:
        node.post(f"auth nun {request.param or local_password()}; create-db d t")
        yield node


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("127.0.0.1:3013", None),
        ("0.0.0.0:3013", None),
        ("127.0.0.1:3013", "http://127.0.0.1:3013"),
        ("127.0.0.1:3013", "http://localhost:5173"),
        ("LOCALHOST", "https://localhost"),
        ("[::1]:3013", "http://[::1]:8080"),
        # Java clients that use the Tyrus WebSocket library send the node's own address as the
        # Origin, without a scheme.
        ("localhost:3012", "localhost:3012"),
    ],
)
def test_programs_and_local_pages_are_accepted(
    node: Process, host: str, origin: str | None
) -> None:
    assert admitted(node, host, origin) == set(WAYS)


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("127.0.0.1:3013", "https://evil.example"),
        ("127.0.0.1:3013", "http://localhost.evil.example"),
        ("127.0.0.1:3013", "http://127.0.0.1.evil.example"),
        ("127.0.0.1:3013", "http://192.0.2.1"),
        ("127.0.0.1:3013", "http://localhost:1\r\nOrigin: https://evil.example"),
        # Any site can get this origin by using a sandboxed frame.
        ("127.0.0.1:3013", "null"),
        # DNS rebinding: a site's name resolves to this machine. Its same-origin GET requests have
        # no Origin header.
        ("evil.example:3013", "http://evil.example:3013"),
        ("evil.example:3013", None),
        ("127.0.0.1.evil.example:3013", None),
    ],
)
def test_pages_of_other_origins_or_hosts_are_refused(
    node: Process, host: str, origin: str | None
) -> None:
    node.post("use-db d t; set a 0")
    assert admitted(node, host, origin) == set()
    assert node.post("use-db d t; get a") == "empty;value 0\n"


def test_a_dns_rebinding_request_gets_no_files_and_the_log_says_why(node: Process) -> None:
    assert status(node, "HTTP", "GET /draft.txt", "Host: localhost\r\n") == 200
    assert status(node, "HTTP", "GET /draft.txt", "Host: evil.example:3013\r\n") == 403
    wait_until(lambda: "for the host evil.example:3013: a node without" in node.log, "the warning")


def test_another_site_cannot_probe_keys_with_an_image_or_a_script(node: Process) -> None:
    probe = "GET /v1/db/d/keys?token=t", "Host: 127.0.0.1\r\nSec-Fetch-Site: cross-site\r\n"
    assert status(node, "HTTP", *probe) == 403
    assert status(node, "HTTP", probe[0], probe[1] + "Origin: http://localhost:5173\r\n") == 200


def test_a_page_cannot_post_commands_to_the_tcp_port(node: Process) -> None:
    with socket.create_connection(node.address("TCP"), LIMIT) as client:
        client.sendall(b"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\nauth nun nun-pwd\n")
        with client.makefile("rb") as responses:
            assert responses.readline() == b"ok \n"
            assert responses.readline().startswith(b"error this port takes commands, not HTTP")
            assert responses.read() == b""


def test_nun_allowed_origins_admits_only_the_listed_pages(tmp_path: Path) -> None:
    variables = {**NO_CREDENTIALS, "NUN_ALLOWED_ORIGINS": "http://app.test:8080"}
    with Process(tmp_path, variables=variables) as node:
        node.post(f"{local_login()}; create-db d t")
        assert admitted(node, "127.0.0.1", "http://app.test:8080") == set(WAYS)
        assert admitted(node, "app.test:8080", None) == set(WAYS)
        assert admitted(node, "evil.example", None) == set()
        assert admitted(node, "127.0.0.1", "https://evil.example") == set()
