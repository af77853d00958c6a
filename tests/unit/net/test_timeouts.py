"""Timeouts for handshakes, commands and silence. Delays caused by the node do not count."""

import socket
from collections.abc import Callable, Iterator

import pytest
from twisted.logger import LogEvent, globalLogPublisher

from nuntwist.base.limits import Limits
from nuntwist.config import make_config
from nuntwist.core.sessions.input import Reason
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.timeouts import set_socket_options
from nuntwist.server.configured_limits import policy_settings
from nuntwist.server.memory_budget import memory_budget
from nuntwist.testing import (
    Connection,
    FrameConnection,
    MemoryNode,
    MemoryTransport,
    client_frame,
)
from tests.support.processes.platforms import needs_tcp_options

HANDSHAKE, COMMAND = 10.0, 60.0
TEXT, CONTINUATION, CLOSE, PING, PONG = 1, 0, 8, 9, 10
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


@pytest.fixture
def logged() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(
        limits=Limits(max_message_bytes=10_000),
        policy=PolicySettings(handshake=HANDSHAKE, command=COMMAND),
    )
    node.admin("create-db d t").close()
    return node


def part(payload: bytes, opcode: int, final: bool) -> bytes:
    """Return one frame of a fragmented message."""
    whole = client_frame(payload, opcode)
    return bytes((whole[0] if final else whole[0] & 0x7F,)) + whole[1:]


def dribble(connection: Connection, data: bytes, seconds: float, every: float = 1.0) -> float:
    """Deliver one byte per interval. Return the time until the close, at most ``seconds``."""
    clock = connection.node.clock
    began = clock.seconds()
    at = 0
    while not connection.closed and clock.seconds() - began < seconds:
        connection.deliver(data[at : at + 1])
        at += 1
        clock.advance(every)
    return clock.seconds() - began


# -- handshakes --


def test_a_slow_websocket_handshake_times_out(node: MemoryNode, logged: list[LogEvent]) -> None:
    assert HANDSHAKE <= dribble(Connection(node, node.frames), UPGRADE, 100.0) <= HANDSHAKE + 2
    assert node.core.counters.late_handshakes == 1
    (line,) = [event for event in logged if "as their handshake" in event.get("what", "")]
    assert line["count"] == 1


REQUEST = b"POST / HTTP/1.1\r\nHost: x\r\nX-Long: " + b"x" * 100


def test_a_slow_request_head_gets_status_408(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    assert HANDSHAKE <= dribble(connection, REQUEST, 100.0) <= HANDSHAKE + 2
    assert connection.taken().startswith(b"HTTP/1.1 408 ")
    assert node.core.counters.late_handshakes == 1


def test_a_silent_http_connection_is_closed_without_a_response(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    node.clock.advance(HANDSHAKE + 1)
    assert connection.closed
    assert connection.taken() == b""


@pytest.mark.parametrize("begun", [b"", b"\r\n", b"POST / HT", b"POST / HTTP/1.1\r\nHost:"])
@pytest.mark.parametrize("length", [b"Content-Length: 4\r\n\r\nping", b"\r\n"])
def test_a_later_request_on_a_connection_gets_the_command_timeout(
    node: MemoryNode, length: bytes, begun: bytes
) -> None:
    connection = Connection(node, node.site)
    connection.deliver(b"POST / HTTP/1.1\r\nHost: x\r\n" + length + begun)
    assert connection.taken().count(b"HTTP/1.1 200") == 1
    node.clock.advance(COMMAND - 1)
    assert not connection.closed
    node.clock.advance(COMMAND / 10)
    assert connection.closed
    # Only an incomplete request gets a 408 response and counts as a late command. An idle
    # keep-alive connection is just closed.
    is_late = begun.startswith(b"POST")
    assert connection.taken().startswith(b"HTTP/1.1 408 " * is_late)
    assert node.core.counters.late_commands == is_late


# -- commands --


def test_an_incomplete_line_times_out(node: MemoryNode, logged: list[LogEvent]) -> None:
    client = node.tcp()
    client.deliver(b"use-db d t\n")
    assert COMMAND <= dribble(client, b"set k " + b"x" * 500, 300.0) <= COMMAND + 5
    assert client.received() == "ok \nerror a command that has begun must end within 60 s \n"
    assert node.core.counters.late_commands == 1
    assert any("a command was incomplete" in event.get("what", "") for event in logged)


def test_an_oversized_incomplete_line_also_times_out(node: MemoryNode) -> None:
    client = node.tcp()
    client.deliver(b"x" * 20_000)
    assert COMMAND <= dribble(client, b"x" * 500, 300.0) <= COMMAND + 5


def test_an_incomplete_peer_greeting_times_out(node: MemoryNode) -> None:
    node.lines.peers = lambda: None
    client = node.tcp()
    client.deliver(b"pe")
    node.clock.advance(COMMAND + 5)
    assert client.closed


@pytest.mark.parametrize("kind", ["tcp", "ws"])
def test_slow_commands_that_each_finish_in_time_never_time_out(node: MemoryNode, kind: str) -> None:
    """Each chunk ends one command and begins another."""
    client: Connection = node.tcp() if kind == "tcp" else node.ws()
    whole = b"ping\n" if kind == "tcp" else client_frame(b"ping")
    client.deliver(whole[:2])
    for _ in range(20):
        node.clock.advance(COMMAND / 2)
        client.deliver(whole[2:] + whole[:2])
    assert not client.closed
    assert client.taken().count(b"pong") == 20
    client.deliver(whole[2:])
    node.clock.advance(10 * COMMAND)
    assert not client.closed
    assert node.core.counters.late_commands == 0


def closing(client: FrameConnection) -> tuple[int, str]:
    opcode, payload = client.received_frames()[-1]
    assert opcode == CLOSE
    return int.from_bytes(payload[:2], "big"), payload[2:].decode()


@pytest.mark.parametrize(
    "beginning",
    [
        client_frame(b"ping")[:1],
        client_frame(b"ping")[:8],
        client_frame(b"set k " + b"x" * 1_000)[:100],
        part(b"set k ", TEXT, False),
        part(b"set k ", TEXT, False) + part(b"x", CONTINUATION, False),
        client_frame(b"hello", PING)[:4],
    ],
)
def test_an_incomplete_websocket_message_times_out(node: MemoryNode, beginning: bytes) -> None:
    client = node.ws()
    client.deliver(client_frame(b"ping") + beginning)
    node.clock.advance(COMMAND - 1)
    assert not client.closed
    node.clock.advance(COMMAND / 10)
    assert closing(client) == (1008, "a message that has begun must end within 60 s")
    node.clock.advance(5)
    assert client.closed
    assert node.core.counters.late_commands == 1


@pytest.mark.parametrize(
    "between", [part(b"x", CONTINUATION, False), client_frame(b"", PING), client_frame(b"", PONG)]
)
def test_fragments_pings_and_pongs_do_not_extend_the_message_timeout(
    node: MemoryNode, between: bytes
) -> None:
    client = node.ws()
    client.deliver(part(b"set k ", TEXT, False))
    began = node.clock.seconds()
    while not client.closed and node.clock.seconds() < began + 300:
        client.deliver(between)
        node.clock.advance(5)
    assert COMMAND <= node.clock.seconds() - began <= COMMAND + 12


def test_input_that_the_node_is_slow_to_parse_does_not_time_out(node: MemoryNode) -> None:
    client = node.ws()
    client.protocol.dataReceived(client_frame(b"x" * 50, PING) * 200)
    assert client.protocol._is_feeding
    node.policy.commands._check()
    node.clock.advance(10 * COMMAND)
    assert not client.closed
    assert node.core.counters.late_commands == 0


@pytest.mark.parametrize("kind", ["tcp", "ws"])
def test_the_command_timeout_is_suspended_while_reading_is_paused(
    node: MemoryNode, kind: str
) -> None:
    client: Connection = node.tcp() if kind == "tcp" else node.ws()
    whole = b"ping\n" if kind == "tcp" else client_frame(b"ping")
    client.protocol.dataReceived(whole[:3])
    producer = client.transport.producer
    assert producer is not None
    producer.pauseProducing()
    node.clock.advance(10 * COMMAND)
    assert not client.closed
    producer.resumeProducing()
    node.settle()
    # The full timeout starts again when reading resumes.
    node.clock.advance(COMMAND - 1)
    assert not client.closed
    node.clock.advance(5)
    assert client.closed or closing(client)  # type: ignore[arg-type]
    assert node.core.counters.late_commands == 1


@pytest.mark.parametrize("kind", ["tcp", "ws"])
def test_a_timeout_error_waits_for_earlier_commands_to_finish(node: MemoryNode, kind: str) -> None:
    client: Connection = node.tcp() if kind == "tcp" else node.ws()
    client.deliver(b"pi" if kind == "tcp" else client_frame(b"ping")[:3])
    client.protocol.session.input.block(Reason.CALL)
    node.clock.advance(1.5 * COMMAND)
    assert client.taken() == b""
    client.protocol.session.input.unblock(Reason.CALL)
    node.clock.advance(COMMAND)
    assert b"must end within" in client.taken()
    assert node.core.counters.late_commands == 1


def test_an_incomplete_body_gets_status_408(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n")
    assert COMMAND <= dribble(connection, b"x" * 500, 300.0) <= COMMAND + 5
    assert connection.taken().startswith(b"HTTP/1.1 408 ")
    assert node.core.counters.late_commands == 1


def test_a_slow_body_that_finishes_in_time_gets_its_response(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\n")
    dribble(connection, b"ping", 40.0, 10.0)
    assert connection.taken().endswith(b"pong\n")
    node.clock.advance(30)
    assert not connection.closed


# -- silence --


@pytest.fixture
def impatient() -> MemoryNode:
    node = MemoryNode(policy=PolicySettings(ping=40.0))
    node.admin("create-db d t").close()
    return node


def every(seconds: float, times: int, node: MemoryNode, act: Callable[[], object]) -> None:
    for _ in range(times):
        node.clock.advance(seconds)
        act()


def test_a_websocket_that_responds_to_pings_stays_open(impatient: MemoryNode) -> None:
    client = impatient.ws()
    pings = 0

    def look() -> None:
        nonlocal pings
        for opcode, payload in client.received_frames():
            assert (opcode, payload) == (PING, b"")
            pings += 1
            client.deliver(client_frame(payload, PONG))

    every(10.0, 100, impatient, look)
    assert not client.closed
    assert pings == 25


def test_a_websocket_that_ignores_pings_is_closed(impatient: MemoryNode) -> None:
    client = impatient.ws()
    impatient.clock.advance(45.0)
    assert client.received_frames() == [(PING, b"")]
    impatient.clock.advance(40.0)
    assert closing(client) == (1001, "silent for too long")
    impatient.clock.advance(5.0)
    assert client.closed
    assert impatient.node.core.counters.idle_closed == 1
    assert not impatient.timers()


def test_the_default_settings_detect_a_vanished_websocket_client() -> None:
    config = make_config({}, {})
    node = MemoryNode(policy=policy_settings(config, memory_budget(config), 100))
    node.admin("create-db d t").close()
    watching, vanished, line = node.ws(), node.ws(), node.tcp()
    pings = 0
    for client in (watching, vanished):
        client.ask("use-db d t")
    for _ in range(600):
        node.clock.advance(1.0)
        if (PING, b"") in watching.received_frames():
            pings += 1
            watching.deliver(client_frame(b"", PONG))
        if node.clock.seconds() == 50.0:
            assert closing(vanished) == (1001, "silent for too long")
            line.ask("use-db d t")
            assert line.ask("get $connections") == "value 2\nok \n"
    assert not watching.closed
    assert not line.closed
    # Pings must be frequent, because proxies close connections that are idle for 60 s.
    assert 600 // 25 <= pings <= 600 // 20


@needs_tcp_options
def test_tcp_keepalive_detects_a_vanished_client_within_a_minute() -> None:
    with socket.socket() as handle:
        transport = MemoryTransport()
        transport.getHandle = lambda: handle  # type: ignore[attr-defined]
        set_socket_options(transport)

        def option(name: str) -> int:
            return handle.getsockopt(socket.IPPROTO_TCP, getattr(socket, name))

        asked = option("TCP_KEEPIDLE") + option("TCP_KEEPINTVL") * option("TCP_KEEPCNT")
        assert (asked, option("TCP_USER_TIMEOUT")) == (60, 60_000)


def test_a_client_that_waits_for_a_response_is_not_closed_as_idle(impatient: MemoryNode) -> None:
    client = impatient.ws()
    client.protocol.session.input.block(Reason.CALL)
    impatient.clock.advance(1_000.0)
    assert not client.closed
    client.protocol.session.input.unblock(Reason.CALL)
    impatient.clock.advance(120.0)
    assert client.closed


def test_idle_connections_stay_open_when_pings_are_disabled() -> None:
    node = MemoryNode()
    line, frames = node.tcp(), node.ws()
    node.clock.advance(1_000_000.0)
    assert not line.closed
    assert frames.received_frames() == []


@pytest.mark.parametrize("is_open", [True, False], ids=["pong", "handshake"])
def test_a_client_is_not_idle_while_its_socket_has_unread_bytes(is_open: bool) -> None:
    node = MemoryNode(policy=PolicySettings(ping=25.0))
    client = node.page() if is_open else Connection(node, node.frames)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        vars(client.transport).update(getHandle=lambda: ours, connected=True)
        theirs.send(b"x")
        node.clock.advance(100.0)
        assert not client.closed
        assert ours.recv(1) == b"x"
        node.clock.advance(100.0)
        assert client.closed
