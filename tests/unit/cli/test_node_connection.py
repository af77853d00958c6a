"""The WebSocket of a transfer, against a node in memory."""

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPException
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest

from nuntwist.cli import node_connection
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.node_connection import NodeConnection
from nuntwist.core.protocol.framing import frame
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import Connection, MemoryNode

URL = urlsplit("http://localhost/prefix/")
LOGIN = "auth nun nun-pwd"
MAX_SILENCE = 60.0


class MemorySocket:
    """A socket to a node. Waiting for input advances the node's clock.

    :ivar lost: the node does not get the frames that begin with these bytes.
    :ivar injected: if set, this is received instead of the node's output.
    """

    def __init__(self, ping_seconds: float) -> None:
        self.node = MemoryNode(policy=PolicySettings(ping=ping_seconds))
        self.port = Connection(self.node, self.node.frames)
        self.close = self.port.close
        self.timeout = 0.0
        self.lost: bytes | None = None
        self.injected: bytes | None = None

    def settimeout(self, seconds: float) -> None:
        self.timeout = seconds

    def sendall(self, data: bytes) -> None:
        if self.lost is None or not data.startswith(self.lost):
            self.port.deliver(data)

    def recv(self, _: int) -> bytes:
        if self.injected is not None:
            return self.injected
        if self.lost != b"" and (data := self.port.taken()):
            return data
        self.node.clock.advance(self.timeout)
        raise TimeoutError


@pytest.fixture
def thread_class() -> Mock:
    return Mock()


@pytest.fixture
def wire(thread_class: Mock, monkeypatch: pytest.MonkeyPatch) -> MemorySocket:
    # The node's own pings are too rare to show that it is alive, as when it runs a slow command.
    wire = MemorySocket(ping_seconds=2 * MAX_SILENCE)
    monkeypatch.setattr(node_connection, "time", SimpleNamespace(monotonic=wire.node.clock.seconds))
    monkeypatch.setattr("threading.Thread", thread_class)
    return wire


@pytest.fixture
def connection(wire: Any) -> Iterator[NodeConnection]:
    with closing(NodeConnection(wire, URL, MAX_SILENCE)) as connection:
        assert connection.upgrade()
        assert connection.run(LOGIN, 1.0) == "valid auth\n"
        yield connection


def test_the_response_is_that_of_a_post(connection: NodeConnection) -> None:
    commands = f"{LOGIN};restore-begin new;restore-drop 1;restore-commit 1;backup-read 7"
    assert connection.run(commands, 1.0) == MemoryNode().post(commands)


def test_a_transfer_reaches_a_local_node_without_the_proxy_and_closes_its_socket(
    wire: MemorySocket, monkeypatch: pytest.MonkeyPatch
) -> None:
    socket = Mock(wraps=wire, setsockopt=Mock())
    connect = Mock(return_value=socket)
    monkeypatch.setattr("nuntwist.cli.classic_client.open_socket", connect)
    monkeypatch.setenv("http_proxy", "proxy.example:3128")
    with RemoteNode(URL.geturl(), "", "", ca_file=None, timeout=1.0).pinned() as node:
        assert node.send(LOGIN) == "valid auth\n"
    assert connect.call_args.args[:2] == ("localhost", 80)
    socket.close.assert_called_once()


@pytest.mark.parametrize(
    "response", [b"", b"ok \r\n", b"HTTP/1.1 400 No\r\nContent-Length: 0\r\n\r\n"]
)
def test_a_refused_upgrade_is_no_error(wire: Any, response: bytes) -> None:
    wire.injected = response
    assert not NodeConnection(wire, URL, MAX_SILENCE).upgrade()


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", ConnectionResetError),
        (b"\x88\x00", ConnectionResetError),
        (frame(b"["), HTTPException),
    ],
)
def test_a_failure_is_final(
    connection: NodeConnection, wire: MemorySocket, data: bytes, error: type[Exception]
) -> None:
    wire.injected = data
    with pytest.raises(error):
        connection.run(LOGIN, 1.0)
    wire.injected = None
    with pytest.raises(ConnectionResetError):
        connection.run(LOGIN, 1.0)


@pytest.mark.parametrize(("lost", "seconds"), [(b"", MAX_SILENCE), (b"\x81", 600.0)])
def test_only_a_node_that_responds_to_pings_gets_the_whole_timeout(
    connection: NodeConnection, wire: MemorySocket, lost: bytes, seconds: float
) -> None:
    wire.lost = lost
    began = wire.node.clock.seconds()
    with pytest.raises(TimeoutError):
        connection.run(LOGIN, 600.0)
    assert wire.node.clock.seconds() - began == pytest.approx(seconds)


def test_heartbeats_keep_an_idle_connection_open(
    connection: NodeConnection,
    wire: MemorySocket,
    thread_class: Mock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def wait(seconds: float) -> bool:
        wire.node.clock.advance(seconds)
        return wire.node.clock.seconds() > 600.0

    monkeypatch.setattr(connection._closed, "wait", wait)
    thread_class.return_value.start.assert_called_once()
    thread_class.call_args.kwargs["target"]()
    assert connection.run(LOGIN, 1.0) == "valid auth\n"


def test_the_node_keeps_a_connection_on_which_a_response_arrives_slowly(
    connection: NodeConnection, wire: MemorySocket, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_transit = bytearray()

    def receive_one_byte(_: int) -> bytes:
        wire.node.clock.advance(2.0)
        in_transit.extend(wire.port.taken())
        return bytes([in_transit.pop(0)]) if in_transit else b""

    monkeypatch.setattr(wire, "recv", receive_one_byte)
    for _ in range(3):
        assert connection.run(LOGIN, 3600.0) == "valid auth\n"
