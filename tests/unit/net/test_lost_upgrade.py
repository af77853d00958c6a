"""A proxy that is not configured for WebSocket is reported in the server log."""

from pathlib import Path

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.testing import Connection, MemoryNode

HANDSHAKE = (
    b"GET /v1/ws HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
    b"Connection: keep-alive, Upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    b"Sec-WebSocket-Version: 13\r\n\r\n"
)


def warnings_for(request: bytes) -> tuple[list[str], int]:
    """Send a request three times, and return the warnings and the count of such refusals."""
    node = MemoryNode()
    with capturedLogs() as events:
        for _ in range(3):
            Connection(node, node.site).deliver(request)
            node.clock.advance(1)
    lines = [line for line in map(formatEvent, events) if "without an upgrade" in line]
    return lines, node.core.counters.upgrades_missing


@pytest.mark.parametrize(
    ("sent", "received"),
    [
        (b"Upgrade: websocket\r\n", b""),
        (b"keep-alive, Upgrade", b"close"),
        (b"HTTP/1.1", b"HTTP/1.0"),
    ],
)
def test_a_lost_upgrade_is_counted_and_logged_once(sent: bytes, received: bytes) -> None:
    (line,), count = warnings_for(HANDSHAKE.replace(sent, received))
    assert "pass the headers Upgrade and Connection" in line
    assert count == 3


def test_the_path_of_the_manual_is_not_taken_for_a_format(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.base.manual.MANUAL", Path("/my {projects}/docs"))
    (line,), _ = warnings_for(HANDSHAKE.replace(b"HTTP/1.1", b"HTTP/1.0"))
    assert "see /my {projects}/docs/operations/network.md" in line


@pytest.mark.parametrize("head", [HANDSHAKE, b"GET /v1/ws HTTP/1.1\r\nHost: localhost\r\n\r\n"])
def test_a_handshake_and_a_plain_request_are_not_reported(head: bytes) -> None:
    assert warnings_for(head) == ([], 0)
