"""Large requests wait for memory, and large responses are refused visibly."""

from collections.abc import Callable, Sequence
from functools import partial
from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import connectionDone

from nuntwist.core.sessions.eviction import STALL_SECONDS
from nuntwist.net import large_requests
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.large_requests import (
    CONGESTION_SECONDS,
    FAIR_SHARE_SECONDS,
    LARGE_BYTES,
    NO_ROOM,
    STANDSTILL_SECONDS,
)
from nuntwist.testing import UPGRADE, MemoryNode, MemoryTransport, client_frame
from tests.support.cases import one_measured

LIMIT = 4 << 20
SIZE = 900_000
STEP = 0.25
KINDS = ["http", "chunked", "ws", "tcp"]


class Sender:
    """Sends one large request at ``speed`` bytes a second, while the node reads."""

    def __init__(
        self,
        node: MemoryNode,
        kind: str = "http",
        speed: int = 100_000,
        host: str = "10.0.0.1",
        size: int = SIZE,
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
        command = b"set k ".ljust(size, b"x")
        head = b"POST / HTTP/1.1\r\nHost: localhost\r\n"
        if kind == "http":
            self.unsent = head + b"Content-Length: %d\r\n\r\n%b" % (size, command)
        elif kind == "chunked":
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (size, command)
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


class Attacker:
    """Sends the first ``burst`` bytes of a request, trickles, and reconnects when it is closed."""

    def __init__(self, connect: Callable[[], Sender], burst: int) -> None:
        self._connect = connect
        self._sender = connect()
        self._trickled = len(self._sender.unsent) + 10_000 - burst
        self.speed = self._sender.speed

    def send(self, size: int) -> None:
        if self._sender.is_refused or self._sender.transport.aborted:
            self._sender.protocol.connectionLost(connectionDone)
            self._sender = self._connect()
        rest_of_burst = len(self._sender.unsent) - self._trickled
        self._sender.send(max(size, min(rest_of_burst, LARGE_BYTES)))


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode(policy=PolicySettings(input_total=LIMIT, unread_total=LIMIT))


def run(node: MemoryNode, senders: Sequence[Sender | Attacker], seconds: float) -> None:
    for _ in range(int(seconds / STEP)):
        for sender in senders:
            sender.send(int(sender.speed * STEP))
        node.clock.advance(STEP)
        assert node.policy.input_memory.total <= LIMIT


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("addresses", one_measured([1, 20]))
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
    assert node.core.counters.late_commands == 1


def test_trickling_clients_do_not_hold_the_queue(node: MemoryNode) -> None:
    trickling = [Sender(node, speed=1_200) for _ in range(12)]
    ordinary = Sender(node, speed=250_000)
    run(node, [*trickling, ordinary], 10)
    assert ordinary.is_served


def fill_with_large_requests(node: MemoryNode, kind: str = "http") -> list[Sender]:
    """Begin slowly, so that all requests are admitted, and then send most of each."""
    senders = [Sender(node, kind, speed=0) for _ in range(4)]
    for size in (60_000, SIZE - 120_000):
        for sender in senders:
            sender.send(size)
            run(node, senders, 1)
    return senders


@pytest.mark.parametrize("kind", ["http", "ws", "tcp"])
def test_stalled_requests_are_ended_only_when_another_waits(node: MemoryNode, kind: str) -> None:
    stalled = fill_with_large_requests(node, kind)
    run(node, stalled, 2 * STALL_SECONDS)
    assert not any(sender.is_refused for sender in stalled)
    ordinary = Sender(node, speed=250_000)
    run(node, [ordinary], 5)
    assert ordinary.is_served
    assert any(sender.is_refused for sender in stalled)


def test_a_slow_request_gives_way_only_to_another_address(node: MemoryNode) -> None:
    slow = fill_with_large_requests(node)
    for sender in slow:
        sender.speed = 1_600
    run(node, [*slow, Sender(node)], 2 * STALL_SECONDS)
    assert not any(sender.is_refused for sender in slow)
    newcomer = Sender(node, speed=250_000, host="10.0.0.2")
    run(node, [*slow, newcomer], 6)
    assert newcomer.is_served
    assert sum(sender.is_refused for sender in slow) == 1


def test_an_address_far_above_its_share_makes_room_even_if_it_is_not_slow(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_requests, "SLOW_DIVISOR", SIZE)
    hostile = fill_with_large_requests(node)
    for sender in hostile:
        sender.speed = 1_600
    ordinary = Sender(node, speed=250_000, host="10.0.0.2")
    run(node, [*hostile, ordinary], FAIR_SHARE_SECONDS + 5)
    assert ordinary.is_served
    assert sum(sender.is_refused for sender in hostile) == 1


def attack(
    node: MemoryNode, addresses: int, count: int, size: int, burst: int, speed: int
) -> list[Attacker]:
    hosts = [f"10.6.6.{number % addresses}" for number in range(count)]
    return [Attacker(partial(Sender, node, "http", speed, host, size), burst) for host in hosts]


@pytest.mark.parametrize(("kind", "addresses"), [("http", 1), ("http", 30), ("tcp", 30)])
def test_a_flood_of_small_requests_delays_only_the_first_large_one(
    node: MemoryNode, kind: str, addresses: int
) -> None:
    trickling = Sender(node, speed=1_600, host="10.7.7.7")
    hostile = attack(node, addresses, count=75, size=61_000, burst=60_000, speed=0)
    run(node, [trickling, *hostile], 1)
    for delay in (STANDSTILL_SECONDS + 1, 0):
        newcomer = Sender(node, kind, speed=250_000)
        run(node, [trickling, *hostile, newcomer], delay + 4.5)
        assert newcomer.is_served
    run(node, [], CONGESTION_SECONDS)
    assert not node.policy.input_memory.is_congested


def test_a_burst_of_small_requests_does_not_give_way(node: MemoryNode) -> None:
    crowd = [Sender(node, speed=4_000, size=60_000) for _ in range(56)]
    for sender in crowd:
        sender.send(40_000)
    uploads = [Sender(node, speed=250_000, host=f"10.0.1.{number}") for number in range(3)]
    run(node, [*crowd, *uploads], 12)
    assert all(sender.is_served for sender in [*crowd, *uploads])


def test_a_phone_on_a_bad_line_outlasts_a_fast_crowd(node: MemoryNode) -> None:
    phone = Sender(node, speed=2_000, size=450_000)
    run(node, [phone], 150)
    hosts = [f"10.0.1.{number}" for number in range(40)]
    crowd = [Sender(node, speed=250_000, host=host, size=500_000) for host in hosts]
    run(node, [phone, *crowd], 75)
    assert all(sender.is_served for sender in [phone, *crowd])


@pytest.mark.parametrize(
    ("size", "burst", "speed"),
    [(100_000, 99_000, 0), (400_000, 300_000, 1_600), (300_000, 0, 4_000)],
)
def test_the_chunks_of_an_upload_pass_30_addresses_that_fill_the_queue(
    node: MemoryNode, size: int, burst: int, speed: int
) -> None:
    hostile = attack(node, addresses=30, count=90, size=size, burst=burst, speed=speed)
    run(node, hostile, 12)
    deadline = node.clock.seconds() + 30
    for _ in range(3):
        chunk = Sender(node, speed=200_000)
        while not chunk.is_served:
            # A fast line is read several times in each step.
            run(node, [*hostile, *[chunk] * 5], STEP)
            assert node.clock.seconds() < deadline


@pytest.mark.parametrize("flood", [0, 64])
def test_a_class_on_a_slow_line_loses_no_request(node: MemoryNode, flood: int) -> None:
    hostile = attack(node, addresses=30, count=flood, size=61_000, burst=60_000, speed=0)
    run(node, hostile, 1)
    pupils = [Sender(node, speed=8_000, size=200_000) for _ in range(30)]
    run(node, pupils, 10)
    neighbour = Sender(node, size=300_000, host="10.0.0.2")
    run(node, [*pupils, neighbour], 90)
    assert all(sender.is_served for sender in [*pupils, neighbour])


def test_the_first_bytes_of_waiting_requests_get_half_of_congested_memory(node: MemoryNode) -> None:
    crowd = [Sender(node, "tcp") for _ in range(50)]
    for sender in crowd:
        sender.send(60_000)
    assert not any(sender.is_refused for sender in crowd)
    run(node, [], STANDSTILL_SECONDS + 1.5)
    waiting = [sender for sender in crowd[3:] if not sender.is_refused]
    assert len(waiting) == LIMIT // 2 // 70_000


def test_the_small_requests_of_the_admin_do_not_give_way(node: MemoryNode) -> None:
    memory = node.policy.input_memory
    memory.set_congested(True)
    for _ in range(12):
        client = node.tcp()
        client.ask("auth nun nun-pwd")
        memory.set_size(client.protocol, 120_000)
    assert memory.room_for_large == memory.room


def test_a_small_request_after_a_large_one_counts_as_small(node: MemoryNode) -> None:
    sender = Sender(node, "tcp", speed=250_000)
    run(node, [sender], 5)
    assert sender.is_served
    sender.protocol.dataReceived(b"x" * 60_000)
    assert node.policy.input_memory.kept_by_small == 60_000


def fill_with_commands(node: MemoryNode) -> list[MemoryTransport]:
    """Count input that is complete, and waits to run."""
    clients = [node.tcp() for _ in range(24)]
    for client in clients:
        node.policy.input_memory.set_size(client.protocol, 160_000)
    return [client.transport for client in clients]


def test_the_waiting_commands_of_one_address_make_room_for_another(node: MemoryNode) -> None:
    trickling = Sender(node, speed=1_600, host="10.7.7.7", size=200_000)
    hostile = fill_with_commands(node)
    ordinary = Sender(node, speed=250_000)
    run(node, [trickling, ordinary], FAIR_SHARE_SECONDS - 1)
    assert not any(transport.aborted for transport in hostile)
    run(node, [trickling, ordinary], 6)
    assert ordinary.is_served
    assert sum(transport.aborted for transport in hostile) < 16


def test_a_newer_request_does_not_postpone_the_fair_share(node: MemoryNode) -> None:
    hostile = fill_with_commands(node)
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
    assert node.core.counters.requests_refused == 1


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
    fill_with_commands(node)
    scan = Mock(wraps=node.policy.input_memory.usage_by_address)
    monkeypatch.setattr(node.policy.input_memory, "usage_by_address", scan)
    run(node, [Sender(node, host="192.168.1.1")], 5)
    assert scan.call_count == 5


def test_a_queue_that_moves_keeps_the_order_of_arrival(node: MemoryNode) -> None:
    senders: list[Sender] = []
    for number in range(40):
        senders.append(Sender(node, speed=200_000, size=600_000, host=f"10.0.1.{number}"))
        run(node, senders, STEP)
    while not all(served := [sender.is_served for sender in senders]):
        assert served == sorted(served, reverse=True)
        assert not any(sender.is_refused for sender in senders)
        run(node, senders, 1)
