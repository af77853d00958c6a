"""At a connection limit, idle HTTP connections give way first, and without a warning."""

from pathlib import Path
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.logger import capturedLogs

from nuntwist.net.connection_limits import ConnectionPolicy, PolicySettings
from nuntwist.net.connection_slots import FEW_CONNECTIONS, GRACE_SECONDS
from nuntwist.net.listeners import PortFactory
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.testing import UPGRADE, MemoryNode, MemoryTransport

OFFICE = "10.0.0.1"
HOME = "10.0.0.2"
PROXY = "10.0.0.3"
POST = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nping"
FORWARDED = POST.replace(b"Host:", b"X-Forwarded-For: 10.0.0.1\r\nHost:")


class HttpPort:
    """An HTTP port with connection limits."""

    def __init__(self, node: MemoryNode | None = None, **limits: Any) -> None:
        self.node = node or MemoryNode()
        settings = PolicySettings(proxies=(PROXY,), **limits)
        policy = ConnectionPolicy(self.node.core.counters, self.node.clock, settings)
        self.node.site.policy = policy
        self.node.site.frames = WebSocketFactory(self.node.core.pipeline, policy, self.node.clock)
        self.factory = PortFactory(self.node.site, policy)

    def connect(self, host: str = OFFICE, data: bytes = POST) -> Any:
        """Connect and send data. Return the transport, or None if the connection is refused."""
        address = IPv4Address("TCP", host, 1)
        protocol = self.factory.buildProtocol(address)
        if protocol is None:
            return None
        transport: Any = MemoryTransport()
        transport.peerAddr = address
        transport.slot = self.factory.claim_slot(transport)
        protocol.makeConnection(transport)
        if data:
            protocol.dataReceived(data)
        self.node.settle()
        if host != PROXY and transport.value().startswith(b"HTTP/1.1 429"):
            self.factory.limit.remove(transport.slot)
            return None
        return transport


@pytest.mark.parametrize(
    ("limit", "host", "data"),
    [
        ("connections", OFFICE, POST),
        ("per_address", OFFICE, POST),
        ("connections", PROXY, FORWARDED),
    ],
)
def test_the_oldest_idle_connections_are_closed_quietly(limit: str, host: str, data: bytes) -> None:
    port = HttpPort(None, **{limit: 20})
    with capturedLogs() as events:
        clients = [port.connect(host, data) for _ in range(50)]
    assert all(client.value().endswith(b"pong\n") for client in clients)
    assert [client.disconnecting for client in clients] == [True] * 30 + [False] * 20
    assert not any(client.aborted for client in clients)
    assert port.node.core.counters.idle_http_closed == 30
    assert not events


def test_a_new_connection_has_time_for_its_first_request() -> None:
    port = HttpPort(connections=1)
    unused = port.connect(data=b"")
    assert not port.connect()
    port.node.clock.advance(GRACE_SECONDS)
    assert port.connect()
    assert unused.disconnecting


def test_a_late_first_request_outlasts_a_connection_that_was_idle_before() -> None:
    port = HttpPort(connections=2)
    used = port.connect()
    port.node.clock.advance(GRACE_SECONDS)
    late = port.connect(data=b"")
    port.node.clock.advance(GRACE_SECONDS)
    assert port.connect()
    assert used.disconnecting
    assert not late.disconnecting


def test_an_unused_connection_times_out_without_a_warning() -> None:
    port = HttpPort()
    unused = port.connect(data=b"")
    with capturedLogs() as events:
        port.node.clock.advance(PolicySettings().handshake + 1)
    assert unused.disconnecting
    assert not events


@pytest.mark.parametrize("data", [b"P", POST[:-1], POST + b"P", UPGRADE % b"/v1/ws"])
def test_a_connection_with_a_request_is_not_idle(data: bytes) -> None:
    port = HttpPort(connections=1)
    busy = port.connect(data=data)
    port.node.clock.advance(GRACE_SECONDS)
    assert not port.connect()
    assert not busy.disconnecting


@pytest.mark.parametrize("pending", ["dataBuffer", "queued_input", "is_handshaking"])
def test_a_connection_is_skipped_while_its_transport_is_busy(pending: str) -> None:
    port = HttpPort(connections=2)
    busy = port.connect()
    setattr(busy, pending, b"x")
    assert all(port.connect() for _ in range(3))
    assert not busy.disconnecting
    delattr(busy, pending)
    assert port.connect()
    assert busy.disconnecting


def test_a_flood_closes_no_connection_between_consecutive_requests() -> None:
    port = HttpPort(connections=FEW_CONNECTIONS + 2)
    browser = port.connect(HOME)
    for _ in range(20):
        port.connect(data=b"P")
    assert not browser.disconnecting


def test_an_address_at_its_own_limit_closes_no_connection_of_another() -> None:
    port = HttpPort(per_address=1)
    browser = port.connect(HOME)
    port.connect(data=b"P")
    assert not port.connect()
    assert not browser.disconnecting


@pytest.mark.parametrize("reads_again", [False, True])
def test_a_download_gives_way_after_a_pause_of_a_minute(tmp_path: Path, reads_again: bool) -> None:
    (tmp_path / "video").write_bytes(bytes(1 << 20))
    port = HttpPort(MemoryNode(public=str(tmp_path)), connections=1)
    viewer = port.connect(data=b"")
    channel = viewer.producer
    viewer.write = lambda _: channel.pauseProducing()
    channel.dataReceived(b"GET /video HTTP/1.1\r\nHost: localhost\r\n\r\n")
    port.node.settle()
    port.node.clock.advance(55)
    assert not port.connect()
    port.node.clock.advance(10)
    assert not viewer.aborted
    if reads_again:
        channel.resumeProducing()
        assert not port.connect()
    else:
        assert port.connect()
        assert viewer.aborted
        assert port.node.core.counters.paused_downloads_closed == 1
