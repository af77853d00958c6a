"""Large requests wait for memory, and large responses are refused visibly."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address

from nuntwist.net import large_requests
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.large_requests import FAIR_SHARE_SECONDS, NO_ROOM
from nuntwist.sessions.eviction import STALL_SECONDS
from nuntwist.testing import UPGRADE, MemoryNode, MemoryTransport, client_frame

LIMIT = 4 << 20
SIZE = 900_000
STEP = 0.25
KINDS = ["http", "chunked", "ws", "tcp"]


class Sender:
    """Sends one large request at ``speed`` bytes a second, while the node reads."""

    def __init__(
        self, node: MemoryNode, kind: str = "http", speed: int = 100_000, host: str = "10.0.0.1"
    ) -> None:
        self.speed = speed
        self.transport = MemoryTransport()
        self.transport.peerAddr = IPv4Address("TCP", host, 1)
        factory = {"ws": node.frames, "tcp": node.lines}.get(kind, node.site)
        self.protocol = factory.buildProtocol(None)
        self.protocol.makeConnection(self.transport)
        if kind == "ws":
            self.protocol.dataReceived(UPGRADE % b"/")
            node.settle()
        command = b"set k ".ljust(SIZE, b"x")
        head = b"POST / HTTP/1.1\r\nHost: localhost\r\n"
        if kind == "http":
            self.unsent = head + b"Content-Length: %d\r\n\r\n%b" % (SIZE, command)
        elif kind == "chunked":
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (SIZE, command)
            self.unsent = head + b"Transfer-Encoding: chunked\r\n\r\n" + body
        else:
            self.unsent = client_frame(command) if kind == "ws" else command + b"\n"
        self.send(10_000)

    def send(self, size: int) -> None:
        is_read = self.transport.producerState == "producing" and not self.is_refused
        if size and self.unsent and is_read and not self.transport.disconnecting:
            self.protocol.dataReceived(self.unsent[:size])
            self.unsent = self.unsent[size:]

    @property
    def is_served(self) -> bool:
        return b"no-db-selected" in self.transport.value()

    @property
    def is_refused(self) -> bool:
        return NO_ROOM in self.transport.value()


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode(policy=PolicySettings(input_total=LIMIT))


def run(node: MemoryNode, senders: list[Sender], seconds: float) -> None:
    for _ in range(int(seconds / STEP)):
        for sender in senders:
            sender.send(int(sender.speed * STEP))
        node.clock.advance(STEP)
        assert node.policy.input_memory.total <= LIMIT


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("addresses", [1, 20])
def test_a_crowd_waits_for_longer_than_the_timeout_and_is_served(
    node: MemoryNode, kind: str, addresses: int
) -> None:
    crowd = [Sender(node, kind, 50_000, f"10.0.0.{number % addresses}") for number in range(16)]
    run(node, crowd, 65)
    assert not all(sender.is_served for sender in crowd)
    assert node.tcp().ask("ping") == "pong\nok \n"
    run(node, crowd, 230)
    assert all(sender.is_served for sender in crowd)
    assert node.policy.input_memory.total == 0


@pytest.mark.parametrize("kind", KINDS)
def test_a_slow_line_may_take_minutes_but_a_trickle_times_out(node: MemoryNode, kind: str) -> None:
    slow = Sender(node, kind, speed=8_000)
    trickling = Sender(node, kind, speed=100)
    run(node, [slow, trickling], 115)
    assert slow.is_served
    assert node.node.counters.late_commands == 1


def test_trickling_clients_do_not_hold_the_queue(node: MemoryNode) -> None:
    trickling = [Sender(node, speed=1_200) for _ in range(12)]
    ordinary = Sender(node, speed=250_000)
    run(node, [*trickling, ordinary], 10)
    assert ordinary.is_served


@pytest.mark.parametrize("kind", ["http", "ws", "tcp"])
def test_stalled_requests_are_ended_only_when_another_waits(node: MemoryNode, kind: str) -> None:
    stalled = []
    for _ in range(4):
        stalled.append(Sender(node, kind, speed=0))
        run(node, stalled, STEP)
        stalled[-1].send(SIZE - 20_000)
        run(node, stalled, 1.5)
    run(node, stalled, 2 * STALL_SECONDS)
    assert not any(sender.is_refused for sender in stalled)
    ordinary = Sender(node, speed=250_000)
    run(node, [ordinary], 5)
    assert ordinary.is_served
    assert any(sender.is_refused for sender in stalled)


def test_an_address_far_above_its_share_makes_room_for_another(node: MemoryNode) -> None:
    hostile: list[Sender] = []
    for _ in range(4):
        hostile.append(Sender(node, speed=0))
        run(node, hostile, STEP)
        hostile[-1].send(SIZE - 50_000)
        run(node, hostile, 1.25)
    for sender in hostile:
        sender.speed = 1_600
    ordinary = Sender(node, speed=250_000, host="10.0.0.2")
    run(node, [*hostile, ordinary], FAIR_SHARE_SECONDS + 5)
    assert ordinary.is_served
    assert sum(sender.is_refused for sender in hostile) == 1


def fill_with_small_requests(node: MemoryNode) -> list[MemoryTransport]:
    transports = [MemoryTransport() for _ in range(64)]
    head = b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 61000\r\n\r\n"
    for transport in transports:
        protocol = node.site.buildProtocol(None)
        protocol.makeConnection(transport)
        protocol.dataReceived(head + bytes(60_000))
        node.settle()
    return transports


def test_many_small_requests_of_one_address_make_room_for_another(node: MemoryNode) -> None:
    hostile = fill_with_small_requests(node)
    ordinary = Sender(node, speed=250_000)
    run(node, [ordinary], FAIR_SHARE_SECONDS - 1)
    assert not any(transport.aborted for transport in hostile)
    run(node, [ordinary], 6)
    assert ordinary.is_served
    assert sum(transport.aborted for transport in hostile) < 16


def test_a_newer_request_does_not_postpone_the_fair_share(node: MemoryNode) -> None:
    hostile = fill_with_small_requests(node)
    # An earlier request makes this address use more memory than that of the newcomer.
    earlier = MemoryTransport()
    earlier.peerAddr = IPv4Address("TCP", "10.0.0.1", 1)
    protocol = node.lines.buildProtocol(None)
    protocol.makeConnection(earlier)
    protocol.dataReceived(b"set k ".ljust(20_000, b"x"))
    ordinary = Sender(node)
    run(node, [ordinary], FAIR_SHARE_SECONDS - 1)
    Sender(node, host="10.0.0.2")
    run(node, [ordinary], 2)
    assert any(transport.aborted for transport in hostile)


def test_a_full_queue_refuses_the_address_with_the_most_requests(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_requests, "MAX_WAITING", 5)
    hostile = [Sender(node) for _ in range(8)]
    ordinary = Sender(node, host="10.0.0.2")
    run(node, [*hostile, ordinary], 20)
    assert ordinary.is_served
    assert hostile[-1].transport.value().startswith(b"HTTP/1.1 503")
    assert node.node.counters.requests_refused == 1


def test_half_read_requests_go_on_after_the_limit_has_shrunk(node: MemoryNode) -> None:
    crowd = [Sender(node) for _ in range(3)]
    run(node, crowd, 4)
    node.policy.input_memory.minimum = 1_500_000
    run(node, crowd, FAIR_SHARE_SECONDS + 15)
    assert sum(sender.is_served for sender in crowd) == 2
    assert sum(sender.is_refused for sender in crowd) == 1


def test_a_large_response_is_refused_until_a_stalled_reader_can_be_closed(node: MemoryNode) -> None:
    reader = Sender(node, host="192.168.1.1")
    vars(reader.transport)["dataBuffer"] = bytes(LIMIT)
    reader.protocol.pauseProducing()
    head, body = node.request(b"GET", b"", b"/nuntwist.js")
    assert (head[:12], body) == (b"HTTP/1.1 503", NO_ROOM)
    assert not reader.transport.aborted
    node.clock.advance(STALL_SECONDS)
    head, _ = node.request(b"GET", b"", b"/nuntwist.js")
    assert head.startswith(b"HTTP/1.1 200")
    assert reader.transport.aborted


def test_a_waiting_request_causes_one_scan_of_the_connections_a_second(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill_with_small_requests(node)
    scan = Mock(wraps=node.policy.input_memory.usage_by_address)
    monkeypatch.setattr(node.policy.input_memory, "usage_by_address", scan)
    run(node, [Sender(node)], 5)
    assert scan.call_count == 5
