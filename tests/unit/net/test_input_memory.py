"""Incomplete input of all connections shares one memory limit."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address

from nuntwist.core.protocol.framing import MAX_PARTS, LineFramer
from nuntwist.net.buffer_memory import COUNTED_BYTES, BufferMemory
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import Connection, MemoryNode, MemoryTransport, client_frame

REQUEST = (
    b"GET / HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


CHUNKED = b"Transfer-Encoding: chunked\r\n\r\nFFFFFF\r\n"


class One:
    """A fake connection that records whether it was aborted."""

    def __init__(self) -> None:
        self.closed = False
        self.transport = MemoryTransport()

    def abort(self, reason: str) -> None:
        self.closed = True


def test_the_connection_with_the_largest_buffer_is_closed_at_the_limit() -> None:
    closed, limit = list[str](), 10 * COUNTED_BYTES
    unfinished = BufferMemory(limit, closed.append)
    ones = [One() for _ in range(4)]
    for one, size in zip(ones, (2, 4, 1, 3), strict=True):
        unfinished.set_size(one, size * COUNTED_BYTES)
    assert unfinished.total == 9 * COUNTED_BYTES
    unfinished.set_size(ones[0], 4 * COUNTED_BYTES)
    assert [one.closed for one in ones] == [False, True, False, False]
    assert closed == [f"192.168.1.1:54321, which held {4 * COUNTED_BYTES} bytes"]
    unfinished.set_size(ones[0], 5)
    unfinished.set_size(ones[3], 0)
    unfinished.set_size(ones[3], 0)
    assert unfinished.total == 0


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 5 * COUNTED_BYTES)), max_size=60))
def test_the_total_matches_the_buffers_and_never_exceeds_the_limit(
    steps: list[tuple[int, int]],
) -> None:
    unfinished = BufferMemory(8 * COUNTED_BYTES, lambda _: None)
    ones, sizes = [One() for _ in range(6)], dict[int, int]()
    for number, size in steps:
        if ones[number].closed:
            continue
        unfinished.set_size(ones[number], size)
        sizes[number] = size if size > COUNTED_BYTES else 0
        sizes = {at: held for at, held in sizes.items() if not ones[at].closed}
        assert unfinished.total == sum(sizes.values()) <= 8 * COUNTED_BYTES


def test_a_line_that_comes_byte_by_byte_is_kept_in_few_pieces() -> None:
    framer = LineFramer(1 << 20)
    for number in range(5 * MAX_PARTS):
        assert framer.feed(b"%d" % (number % 10)) is None
        assert len(framer._parts) <= MAX_PARTS + 1
    chunk = framer.feed(b"\n")
    assert chunk is not None
    assert chunk[0] == [b"0123456789" * (MAX_PARTS // 2)]


# -- over connections --


class LimitedNode:
    """A node whose connections share a limit on input memory."""

    def __init__(self, limit: int) -> None:
        self.node = MemoryNode(policy=PolicySettings(input_total=limit))
        self.unfinished = self.node.policy.input_memory

    def connect(self, kind: str) -> tuple[object, MemoryTransport]:
        factory = self.node.lines if kind == "tcp" else self.node.frames
        protocol = factory.buildProtocol(IPv4Address("TCP", "10.0.0.1", 1))
        transport = MemoryTransport()
        protocol.makeConnection(transport)
        if kind == "ws":
            protocol.dataReceived(REQUEST)
        transport.clear()
        return protocol, transport


def beginning(kind: str, size: int) -> bytes:
    """Return the first ``size`` bytes of an incomplete command."""
    if kind == "tcp":
        return b"set k " + b"x" * (size - 6)
    head = bytes((0x81, 0x80 | 127)) + struct.pack(">Q", 900_000) + b"\0\0\0\0"
    return head + b"set k " + b"x" * (size - 6)


@pytest.mark.parametrize("kind", ["tcp", "ws"])
def test_clients_with_incomplete_commands_are_closed_and_others_are_served(kind: str) -> None:
    limited = LimitedNode(1_000_000)
    there = [limited.connect(kind) for _ in range(20)]
    for protocol, _ in there:
        for piece in range(10):
            protocol.dataReceived(  # type: ignore[attr-defined]
                beginning(kind, 10_000) if piece == 0 else b"x" * 10_000
            )
    closed = [transport.aborted for _, transport in there]
    assert 10 <= sum(closed) < 20
    assert limited.node.core.counters.unfinished_closed == sum(closed)
    assert limited.unfinished.total <= 1_000_000
    assert limited.node.tcp().ask("ping") == "pong\nok \n"


@pytest.mark.parametrize("kind", ["tcp", "ws"])
def test_complete_commands_use_no_input_memory_however_they_are_split(kind: str) -> None:
    limited = LimitedNode(100_000)
    protocol, transport = limited.connect(kind)
    value = b"x" * 90_000
    command = b"set k " + value
    whole = command + b"\n" if kind == "tcp" else client_frame(command)
    for size in (1_000, 40_000, 200_000):
        for at in range(0, len(whole), size):
            protocol.dataReceived(whole[at : at + size])  # type: ignore[attr-defined]
        assert limited.unfinished.total == 0
    assert not transport.aborted
    assert b"no-db-selected" in transport.value()
    # Closing a connection releases its buffered input.
    protocol.dataReceived(beginning(kind, 50_000))  # type: ignore[attr-defined]
    assert limited.unfinished.total > 0
    protocol.connectionLost()  # type: ignore[attr-defined]
    assert limited.unfinished.total == 0


def test_input_parsed_over_several_turns_is_released_afterwards() -> None:
    limited = LimitedNode(1_000_000)
    protocol, _ = limited.connect("ws")
    # Use pings, because Autobahn parses them, and it is given only a few frames in each reactor
    # iteration. The rest stays buffered.
    protocol.dataReceived(client_frame(b"x" * 50, opcode=9) * 1_000)  # type: ignore[attr-defined]
    assert limited.unfinished.total > 0
    limited.node.settle()
    limited.node.clock.advance(1.0)
    assert limited.unfinished.total == 0


def test_only_received_bytes_count_and_not_the_declared_frame_length() -> None:
    limited = LimitedNode(1_000_000)
    protocol, transport = limited.connect("ws")
    protocol.dataReceived(beginning("ws", 20_000))  # type: ignore[attr-defined]
    assert 19_000 < limited.unfinished.total < 21_000
    assert not transport.aborted


@pytest.mark.parametrize("head", [b"Content-Length: 1000000\r\n\r\n", CHUNKED])
def test_http_bodies_count_towards_the_input_memory_limit(head: bytes) -> None:
    node = MemoryNode(policy=PolicySettings(input_total=10 * COUNTED_BYTES))
    clients = [Connection(node, node.site) for _ in range(4)]
    for size, client in enumerate(clients, 2):
        client.deliver(b"POST / HTTP/1.1\r\nHost: x\r\n" + head + b"x" * size * COUNTED_BYTES)
    assert [client.closed for client in clients] == [False, False, False, True]
    assert node.policy.input_memory.total <= 10 * COUNTED_BYTES
    for client in clients:
        client.close()
    assert node.policy.input_memory.total == 0


def test_an_unauthenticated_client_is_closed_before_an_admin_that_holds_more() -> None:
    node = LimitedNode(200_000).node
    admin, stranger = node.admin(), node.tcp()
    admin.deliver(beginning("tcp", 150_000))
    stranger.deliver(beginning("tcp", 80_000))
    assert (admin.transport.aborted, stranger.transport.aborted) == (False, True)
