"""A node without credentials refuses its well-known password at any sign of a proxy."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from nuntwist.config import make_config
from nuntwist.errors import StartError
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import ANY_PORT, LIMIT, Process, frame, wait_until, with_limits
from tests.support.processes.workers import paused, worker_of

LOCAL = "Host: localhost\r\n"
FORWARDED = "Host: app.test\r\nX-Forwarded-For: 192.0.2.1\r\n"
UPGRADE = (
    "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
AUTH = b"auth nun nun-pwd\n"


def call(method: str, **params: str) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()


LOGIN = call("login", database="$admin", user="nun", token="nun-pwd")


def process(directory: Path, **variables: str) -> Process:
    defaults = {"NUN_USER": "", "NUN_PWD": "", "NUN_ALLOWED_ORIGINS": "http://app.test"}
    return Process(
        directory, variables={**defaults, **variables}, setup=with_limits(failed_logins=0)
    )


def http(start: str, headers: str, body: bytes = b"") -> bytes:
    return f"{start} HTTP/1.1\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body


def is_accepted(client: socket.socket, request: bytes, success: bytes, refusal: bytes) -> bool:
    """Send a request, and return whether the response has the ``success`` text or ``refusal``."""
    with client:
        client.sendall(request)
        response = b""
        while success not in response and refusal not in response:
            data = client.recv(4096)
            assert data, response
            response += data
    return refusal not in response


def connect(node: Process, port: str) -> socket.socket:
    return socket.create_connection(node.address(port), LIMIT)


def web_logins(node: Process, headers: str) -> set[bool]:
    """Try the password in each kind of login over HTTP and WebSocket; return the outcomes."""
    classic = http("GET /", headers + UPGRADE)
    rpc = http("GET /v1/ws", headers + UPGRADE)
    by_name = "user=nun&token=nun-pwd"
    by_token = call("login", database="$admin", token="nun-pwd")
    ways = [
        ("HTTP", http("POST /", headers, AUTH), b"valid auth", b"invalid auth"),
        ("HTTP", http("POST /", headers, b"use-db $admin nun-pwd"), b"empty", b"Invalid token"),
        ("HTTP", http(f"GET /v1/db/$admin/keys?{by_name}", headers), b"200 OK", b"NUN_PWD"),
        ("HTTP", http("GET /v1/db/$admin/keys?token=nun-pwd", headers), b"200 OK", b"401 Un"),
        ("HTTP", http(f"GET /v1/db/$admin/events?watch=a&{by_name}", headers), b"ready", b"401 Un"),
        ("HTTP", rpc + frame(LOGIN), b"rights", b"NUN_PWD"),
        ("WebSocket", rpc + frame(by_token), b"rights", b"Invalid token"),
        ("WebSocket", classic + frame(AUTH), b"valid auth", b"invalid auth"),
    ]
    return {
        is_accepted(connect(node, port), request, success, refusal)
        for port, request, success, refusal in ways
    }


def tcp_logins(node: Process) -> set[bool]:
    return {
        is_accepted(connect(node, "TCP"), AUTH, b"valid auth", b"invalid auth"),
        is_accepted(connect(node, "TCP"), b"hello v1\n%b\n" % LOGIN, b"rights", b"NUN_PWD"),
    }


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with process(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1:3013", "[::1]:3013", "0.0.0.0:3013"])
def test_a_direct_client_is_accepted(node: Process, host: str) -> None:
    assert web_logins(node, f"Host: {host}\r\n") == tcp_logins(node) == {True}


@pytest.mark.parametrize(
    "headers",
    [
        "Host: app.test\r\n",
        "Host: 192.0.2.1:3013\r\n",
        LOCAL + "X-Forwarded-For: 127.0.0.1\r\n",
        LOCAL + "X-Forwarded-Host:\r\n",
        LOCAL + "FORWARDED: for=192.0.2.1\r\n",
        LOCAL + "X-Real-IP: 192.0.2.1\r\n",
        LOCAL + "Via: 1.1 proxy\r\n",
    ],
)
def test_a_forwarded_request_is_refused_and_logged(node: Process, headers: str) -> None:
    assert web_logins(node, headers) == {False}
    wait_until(lambda: "another host name; set NUN_USER and NUN_PWD" in node.log, "the warning")
    assert "nun-pwd" not in node.log


def test_the_default_request_of_nginx_is_refused(node: Process) -> None:
    request = http("POST /", LOCAL, AUTH).replace(b"HTTP/1.1", b"HTTP/1.0")
    assert not is_accepted(connect(node, "HTTP"), request, b"valid auth", b"invalid auth")


def test_the_only_advice_for_another_host_is_to_set_credentials(node: Process) -> None:
    request = http("POST /", "Host: other.test\r\n", AUTH)
    assert is_accepted(connect(node, "HTTP"), request, b"NUN_PWD\n", b"NUN_ALLOWED_ORIGINS")
    wait_until(lambda: "other.test" in node.log, "the warning")
    assert "NUN_ALLOWED_ORIGINS" not in node.log


def test_visitors_and_tokens_work_through_a_proxy(node: Process) -> None:
    node.post("auth nun nun-pwd; create-db d t")
    login = call("login", database="d", user="nun", token="nun-pwd")
    rules = call("set_rules", text='[keys."notes/{id}"]\nlist = "anyone"')
    request = b"hello v1\n%b\n%b\n" % (login, rules)
    assert is_accepted(connect(node, "TCP"), request, b'"result":{}', b"error")
    for token in ("", "t"):
        login = call("login", database="d", token=token)
        request = http("GET /v1/ws", FORWARDED + UPGRADE) + frame(login)
        assert is_accepted(connect(node, "HTTP"), request, b"rights", b"error")


def test_a_login_from_a_trusted_proxy_is_refused_even_without_a_proxy_header(
    tmp_path: Path,
) -> None:
    with process(tmp_path, NUN_TRUSTED_PROXIES="127.0.0.1") as node:
        assert web_logins(node, LOCAL) == tcp_logins(node) == {False}


def test_the_proxy_protocol_needs_credentials() -> None:
    with pytest.raises(StartError, match="no credentials"):
        make_config({}, {"NUN_TCP_ADDR": f"haproxy:{ANY_PORT}", "NUN_TRUSTED_PROXIES": "127.0.0.1"})


def test_configured_credentials_work_through_a_proxy(tmp_path: Path) -> None:
    with process(
        tmp_path, NUN_TRUSTED_PROXIES="127.0.0.1", NUN_USER="nun", NUN_PWD="nun-pwd"
    ) as node:
        assert web_logins(node, FORWARDED) == tcp_logins(node) == {True}


def test_a_foreign_host_header_is_refused_over_tls_too(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    key, certificate = authority.issue(tmp_path / "node")
    endpoint = f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={certificate}"
    context = ssl.create_default_context(cafile=authority.file)
    with process(tmp_path, NUN_HTTP_ADDR=endpoint) as node:
        for host, expected in (("localhost", True), ("other.test", False)):
            client = context.wrap_socket(connect(node, "HTTP"), server_hostname="127.0.0.1")
            request = http("POST /", f"Host: {host}\r\n", AUTH)
            assert is_accepted(client, request, b"valid auth", b"invalid auth") == expected


def test_a_worker_also_refuses_the_password_in_a_forwarded_request(tmp_path: Path) -> None:
    with process(tmp_path, NUN_WORKERS="2") as node:
        worker_of(node)
        for headers, expected in ((LOCAL, True), (FORWARDED, False)):
            with paused(node.pid):
                client = connect(node, "WebSocket")
                client.sendall(http("GET /", headers + UPGRADE))
                assert client.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 101"
            assert is_accepted(client, frame(AUTH), b"valid auth", b"invalid auth") == expected
