"""At its connection limit, a real node makes room by closing connections from the IP address that
has the most of them."""

import contextlib
import json
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from nuntwist.testing import UPGRADE
from tests.support.inputs.certificates import Authority
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    ANY_PORT,
    LIMIT,
    PASSWORD,
    USER,
    Lines,
    no_trace_of_trouble,
    read_to_end,
    wait_until,
)
from tests.support.processes.wire import Wire

MOST = 6
LIMITED = {"NUN_MAX_CONNECTIONS": str(MOST)}
CROWD = "127.0.0.2"
OTHER = "127.0.0.3"
PROXY = "127.0.0.4"
RULES = '[keys."news"]\nread = "anyone"\n'
EVENTS = b"GET /v1/db/d/events?watch=news HTTP/1.1\r\nHost: localhost\r\n%b\r\n"
Connect = Callable[[tuple[str, int], str], socket.socket]


@pytest.fixture
def connect() -> Iterator[Connect]:
    """Connect to an address from a given host of the loopback network."""
    with contextlib.ExitStack() as stack:
        yield lambda address, host: stack.enter_context(
            socket.create_connection(address, LIMIT, (host, 0))
        )


def wait_for_close(connection: socket.socket) -> None:
    with contextlib.suppress(ConnectionResetError):
        read_to_end(connection)


def status_of(connection: socket.socket, request: bytes) -> bytes:
    """Return the status of the response; empty if the connection is closed instead."""
    try:
        connection.sendall(request)
        return connection.recv(4096)[9:12]
    except ConnectionError:
        return b""


@pytest.mark.parametrize(
    ("kind", "has_tls"), [("WebSocket", False), ("HTTP", False), ("WebSocket", True)]
)
def test_silent_connections_are_evicted_to_admit_other_addresses(
    start: Start, connect: Connect, tmp_path: Path, kind: str, has_tls: bool
) -> None:
    key, cert = Authority(tmp_path / "ca").issue(tmp_path / "files")
    secured = f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={cert}"
    node = start(variables=LIMITED | {"NUN_WS_ADDR": secured if has_tls else ANY_PORT})
    admin = Lines(connect(node.address("TCP"), CROWD))
    admin.ask(f"auth {USER} {PASSWORD}")
    admin.ask("create-db d tok")
    back_end = Lines(connect(node.address("TCP"), CROWD))
    back_end.ask("use-db d tok")
    silent = []
    for _ in range(MOST - 2):
        silent.append(connect(node.address(kind), CROWD))
        if kind == "HTTP":
            # Without the start of a request, the connection would be idle.
            silent[-1].sendall(b"G")
    # Connections are accepted in order, so a response to this one shows that the node is full.
    with connect(node.address(kind), CROWD) as over:
        assert status_of(over, b"GET /\r\n\r\n") == b"400"

    probe = connect(node.address("HTTP"), OTHER)
    assert status_of(probe, b"GET /healthz HTTP/1.1\r\n\r\n") == b"200"
    wait_for_close(silent[0])
    for client in (admin, back_end, Lines(connect(node.address("TCP"), OTHER))):
        assert client.ask("ping")[0] == b"pong\n"
    state = json.loads(admin.ask("cluster-state json")[0].partition(b" ")[2])
    assert state["counters"]["evicted"] == 1
    assert state["counters"]["idle_http_closed"] == 1
    wait_for_close(probe)
    wait_until(lambda: "closed to make room" in node.log, "the warning")
    assert node.log.count("closed to make room") == 1
    assert f"{CROWD}, which had 4" in node.log
    no_trace_of_trouble(node.log)


@pytest.mark.parametrize("route", ["direct", "header", "haproxy"])
def test_a_websocket_without_a_login_is_evicted_before_event_streams(
    start: Start, connect: Connect, route: str
) -> None:
    endpoint = f"haproxy:{ANY_PORT}" if route == "haproxy" else ANY_PORT
    node = start(variables=LIMITED | {"NUN_TRUSTED_PROXIES": PROXY, "NUN_HTTP_ADDR": endpoint})
    admin = node.tcp()
    admin.ask(f"auth {USER} {PASSWORD}")
    admin.ask("create-db d tok")
    rules = Wire(node, "d", user=USER, token=PASSWORD)
    assert rules.call("set_rules", text=RULES) == {}

    def send(host: str, request: bytes, status: bytes) -> socket.socket:
        connection = connect(node.address("HTTP"), host if route == "direct" else PROXY)
        if route == "header":
            request = request[:-2] + f"X-Forwarded-For: {host}\r\n\r\n".encode()
        elif route == "haproxy":
            request = f"PROXY TCP4 {host} {PROXY} 1 2\r\n".encode() + request
        assert status_of(connection, request) == status
        return connection

    back_end = send(CROWD, EVENTS % b"Authorization: Bearer tok\r\n", b"200")
    visitors = [send(CROWD, EVENTS % b"", b"200") for _ in range(2)]
    websocket = send(CROWD, UPGRADE % b"/v1/ws", b"101")
    send(CROWD, EVENTS % b"", b"429")

    send(OTHER, EVENTS % b"", b"200")
    wait_for_close(websocket)
    send("127.0.0.5", UPGRADE % b"/v1/ws", b"101")
    wait_for_close(visitors[0])
    rules.call("set", key="news", value="fresh")
    for stream in (back_end, visitors[1]):
        with stream.makefile("rb") as lines:
            assert any(b"fresh" in line for line in lines)
    admin.close()
    rules.close()
    no_trace_of_trouble(node.log)


def test_idle_tls_connections_make_room_without_a_warning(
    start: Start, connect: Connect, tmp_path: Path
) -> None:
    key, cert = Authority(tmp_path / "ca").issue(tmp_path / "files")
    secured = f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={cert}"
    node = start(variables=LIMITED | {"NUN_HTTP_ADDR": secured})
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with contextlib.ExitStack() as stack:
        clients = []
        for _ in range(3 * MOST):
            client = stack.enter_context(context.wrap_socket(connect(node.address("HTTP"), CROWD)))
            assert status_of(client, b"GET /healthz HTTP/1.1\r\n\r\n") == b"200"
            clients.append(client)
        read_to_end(clients[0])
        assert CROWD not in node.log
    no_trace_of_trouble(node.log)
