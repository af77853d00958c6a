"""A request is classified and served correctly, however its bytes are split into packets."""

from itertools import combinations

import pytest

from nuntwist.net.http.first_bytes import UnparsedKind, classify
from nuntwist.testing import UPGRADE, Connection, MemoryNode

HANDSHAKE = UPGRADE % b"/v1/ws"
REST = b" HTTP/1.1\r\nHost: localhost\r\n\r\n"
TOKEN = b"POST /accounts/token HTTP/1.1\r\nHost: localhost\r\ncontent-LENGTH: "
END = b"\r\n\r\n"
REQUESTS = {
    HANDSHAKE: {b"/v1/ws ": "UPGRADE"},
    UPGRADE % b"/prefix/v1/ws?a=b": {b"/v1/ws?": "UPGRADE"},
    b"GET /v1/db/d/keys/v1/ws" + REST: {},
    b"GET /v1/wsx" + REST: {},
    b"GET /a?/v1/ws" + REST: {},
    b"GET /healthz" + REST: {END: "GET_CHECK"},
    b"HEAD /readyz" + REST: {b"/readyz ": "OTHER_HEAD_CHECK", END: "HEAD_CHECK"},
    b"GET /readyz" + REST + HANDSHAKE: {END: "GET_CHECK", END + b"G": "OTHER"},
    TOKEN + b"0" + END: {b"/token ": "RENEWAL", b": 0\r": "FIRST_TOKEN"},
    TOKEN + b"11" + END + b"GET /v1/ws ": {b"/token ": "RENEWAL"},
    b"\x16\x03\x01\r\n": {b"\x16\x03": "TLS"},
}
"""For each request, the bytes at which its kind changes, and the new kind."""


def statuses(node: MemoryNode, *packets: bytes, is_queued: bool = False) -> list[bytes]:
    connection = Connection(node, node.site)
    scheduler = node.core.pipeline.scheduler
    if is_queued:
        scheduler.submit(scheduler.accounts.of("10.0.0.1"), lambda: None)
    for packet in packets:
        protocol = getattr(connection.transport, "protocol", None) or connection.protocol
        protocol.dataReceived(packet)
    node.clock.advance(0.01)
    assert node.policy.input_memory.total == 0
    responses = connection.taken().split(b"HTTP/1.1 ")
    return [response[:3] for response in responses if response[:3].isdigit()]


def test_every_kind_has_an_example() -> None:
    names = {name for changes in REQUESTS.values() for name in changes.values()}
    assert names == set(UnparsedKind.__members__)


@pytest.mark.parametrize("data", REQUESTS)
def test_the_kind_of_every_prefix(data: bytes) -> None:
    changes = {data.index(mark) + len(mark): name for mark, name in REQUESTS[data].items()}
    expected = "OTHER"
    for size in range(len(data) + 1):
        expected = changes.get(size, expected)
        assert classify(data[:size]).name == expected, size


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("data", REQUESTS)
def test_no_split_changes_the_status(data: bytes, is_queued: bool) -> None:
    node = MemoryNode()
    expected = statuses(node, data)
    assert (expected[-1] == b"101") == (b"websocket" in data)
    splits = [[data[:size], data[size:]] for size in range(1, len(data))]
    splits.append([bytes([byte]) for byte in data])
    for packets in splits:
        assert statuses(node, *packets, is_queued=is_queued) == expected, packets


def test_an_upgrade_in_three_packets_on_a_used_connection() -> None:
    node = MemoryNode()
    for first, second in combinations(range(1, 13), 2):
        packets = HANDSHAKE[:first], HANDSHAKE[first:second], HANDSHAKE[second:]
        assert statuses(node, b"GET /healthz" + REST, *packets) == [b"200", b"101"]


def test_a_port_without_websockets_upgrades_nothing() -> None:
    node = MemoryNode()
    node.site.frames = None
    assert statuses(node, HANDSHAKE) == statuses(node, HANDSHAKE[:5], HANDSHAKE[5:]) == [b"404"]
