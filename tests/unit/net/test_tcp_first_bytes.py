"""Connections that are refused because of their first bytes."""

import pytest
from twisted.logger import LogEvent, globalLogPublisher

from nuntwist.net.tls import TLS_SPOKEN
from nuntwist.testing import Connection, MemoryNode

HELLO = b"\x16\x03\x01\x00\xc4\x01\x00\x00\xc0\x03\x03" + bytes(189)


@pytest.mark.parametrize("port", ["lines", "frames", "site"])
def test_tls_on_a_plain_port_is_refused_with_an_explanation(port: str) -> None:
    node, log_lines = MemoryNode(), list[LogEvent]()
    globalLogPublisher.addObserver(log_lines.append)
    try:
        client = Connection(node, getattr(node, port))
        client.deliver(HELLO)
        node.clock.advance(2)
    finally:
        globalLogPublisher.removeObserver(log_lines.append)
    assert b"this port does not speak TLS" in client.taken()
    assert client.closed
    assert [notification["reason"] for notification in log_lines if "reason" in notification] == [
        TLS_SPOKEN
    ]
    assert node.core.counters.failed_handshakes == 1


@pytest.mark.parametrize("port", ["frames", "site"])
@pytest.mark.parametrize(
    "headers", [b"Cookie: " + b"x" * 20_000 + b"\r\n", b"Cookie: %b\r\n" % (b"x" * 1000) * 20]
)
def test_an_oversized_request_head_gets_status_431(port: str, headers: bytes) -> None:
    node = MemoryNode()
    client = Connection(node, getattr(node, port))
    client.deliver(b"GET / HTTP/1.1\r\nHost: node\r\n" + headers + b"\r\n")
    assert client.taken().startswith(b"HTTP/1.1 431 ")
    assert client.closed
