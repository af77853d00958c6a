"""WebSocket clients: RFC 6455 conformance, the order of commands, and fairness during floods."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.limits import Limits
from nuntwist.net import websocket, websocket_frames
from nuntwist.net.http.heads import MAX_HEAD
from nuntwist.testing import Connection, FrameConnection, MemoryNode, client_frame

TEXT, CONTINUATION, BINARY, CLOSE, PING, PONG = 1, 0, 2, 8, 9, 10
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(limits=Limits(max_message_bytes=10_000))
    node.admin("create-db d t").close()
    return node


@pytest.fixture
def client(node: MemoryNode) -> FrameConnection:
    return selected(node)


def selected(node: MemoryNode) -> FrameConnection:
    client = node.ws()
    assert client.ask("use-db d t") == ["ok \n"]
    return client


def part(payload: bytes, opcode: int, final: bool) -> bytes:
    """Return one frame of a fragmented message."""
    whole = client_frame(payload, opcode)
    return bytes((whole[0] if final else whole[0] & 0x7F,)) + whole[1:]


def close_frame(code: int, reason: bytes = b"") -> bytes:
    return client_frame(code.to_bytes(2, "big") + reason, CLOSE)


def closing(client: FrameConnection) -> tuple[int, str]:
    """Return the code and the reason of the close frame, which must be the last frame."""
    frames = client.received_frames()
    assert [opcode for opcode, _ in frames].count(CLOSE) == 1
    opcode, payload = frames[-1]
    assert opcode == CLOSE
    return int.from_bytes(payload[:2], "big"), payload[2:].decode()


# -- commands --


@pytest.mark.parametrize(
    "origin",
    ["null", "file://", "https://front.example", "http://127.0.0.1:8080", "capacitor://localhost"],
)
def test_any_origin_may_connect_by_default(node: MemoryNode, origin: str) -> None:
    connection = Connection(node, node.frames)
    connection.deliver(UPGRADE[:-2] + f"Origin: {origin}\r\n\r\n".encode())
    assert connection.taken().startswith(b"HTTP/1.1 101 ")


@pytest.mark.parametrize(
    "headers",
    [
        # These are headers of Java (Tyrus), Firefox and Python, and others that RFC 6455 allows.
        "Connection: Upgrade\nOrigin: localhost:3012\nUpgrade: websocket",
        "Connection: keep-alive, Upgrade\nUpgrade: websocket\nOrigin: null",
        "Upgrade: websocket\nConnection: Upgrade\nUser-Agent: Python/3.13 websockets/15.0\n"
        "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits",
        "upgrade:WebSocket\nconnection:\tUPGRADE ",
        "Upgrade: websocket\nConnection: keep-alive\nConnection: Upgrade\n"
        "Sec-WebSocket-Extensions: permessage-deflate\nSec-WebSocket-Extensions: x-other",
        "Upgrade: websocket\nConnection: Upgrade\n"
        "Sec-WebSocket-Extensions: permessage-deflate; unknown=3",
    ],
)
def test_handshakes_of_all_clients_are_accepted(node: MemoryNode, headers: str) -> None:
    client = Connection(node, node.frames)
    head = (
        "GET / HTTP/1.1\nHost: localhost:3012\nSec-WebSocket-Version: 13\n"
        f"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\n{headers}\n\n"
    )
    client.deliver(head.replace("\n", "\r\n").encode())
    response = client.taken()
    assert response.startswith(b"HTTP/1.1 101 ")
    assert b"Extensions" not in response


def test_each_command_in_a_frame_gets_its_response(client: FrameConnection) -> None:
    assert client.ask("set a 1;get a; ping ;") == ["ok \n", "value 1\n", "ok \n", "pong\n", "ok \n"]


@pytest.mark.parametrize("text", ["", ";", " ; ;;", "\n", " "])
def test_empty_commands_get_no_response(client: FrameConnection, text: str) -> None:
    assert client.ask(text) == []
    assert client.ask("ping") == ["pong\n", "ok \n"]


def test_the_newline_of_a_value_is_removed(client: FrameConnection) -> None:
    client.ask("set a 1\n2\r\n3")
    assert client.ask("get a") == ["value 123\n", "ok \n"]
    client.ask("set a é\né")
    assert client.ask("get a") == ["value éé\n", "ok \n"]


@pytest.mark.parametrize("padding", ["", "x" * 200, "é", ";ping"])
@pytest.mark.parametrize("gap", ["\n", "\n\n", "\r\n", " \n", "\n "])
def test_a_newline_in_a_command_does_not_bypass_the_secure_key_check(
    client: FrameConnection, gap: str, padding: str
) -> None:
    """Line ends are removed from a command, so ``get \
    $$token`` means ``get $$token``.
    """
    for command in (f"get {gap}$$token", f"set {gap}$$token v{padding}"):
        response = client.ask(command)
        assert response[0] in (
            "error To read security keys you must auth as an admin! \n",
            "error get must contain a key \n",
            "error set must contain a key \n",
            "ok \n",
        )
        assert all("scrypt" not in text for text in response)
    assert client.ask("use-db d t") == ["ok \n"]


def test_a_newline_in_a_command_does_not_bypass_the_reserved_key_check(
    client: FrameConnection,
) -> None:
    assert client.ask("set \n$connections 9") == ["error $connections cannot be changed \n"]


def test_thousands_of_frames_get_their_responses_in_order(client: FrameConnection) -> None:
    commands = [f"set k{n} {n};get k{n}" for n in range(2000)]
    client.deliver(b"".join(client_frame(text.encode()) for text in commands))
    expected = [text for n in range(2000) for text in ("ok \n", f"value {n}\n", "ok \n")]
    assert client.received() == expected


def test_events_come_before_the_writers_ok(client: FrameConnection) -> None:
    client.ask("watch a")
    assert client.ask("set a 1") == ["changed a 1\n", "changed-version a 0 1\n", "ok \n"]


@pytest.mark.parametrize("size", [125, 126, 9_000])
def test_values_round_trip_at_each_frame_length_encoding(
    client: FrameConnection, size: int
) -> None:
    assert client.ask("set a " + "x" * size) == ["ok \n"]
    assert client.ask("get a") == ["value " + "x" * size + "\n", "ok \n"]


# -- frames in pieces --

STREAM = b"".join(
    [
        client_frame(b"set a 1"),
        client_frame(b"get a; get b"),
        part(b"set b ", TEXT, False),
        client_frame(b"are you there", PING),
        part(b"xy", CONTINUATION, False),
        part(b"z", CONTINUATION, True),
        client_frame(b"get b"),
        client_frame(b"set c " + b"y" * 300),
        client_frame("set é ü".encode()),
        client_frame(b""),
        client_frame("get é".encode()),
        client_frame(b"get c"),
    ]
)
RESPONSES = [
    (TEXT, b"ok \n"),
    (TEXT, b"value 1\n"),
    (TEXT, b"ok \n"),
    (TEXT, b"value <Empty>\n"),
    (TEXT, b"ok \n"),
    (TEXT, b"ok \n"),
    (TEXT, b"value xyz\n"),
    (TEXT, b"ok \n"),
    (TEXT, b"ok \n"),
    (TEXT, b"ok \n"),
    (TEXT, "value ü\n".encode()),
    (TEXT, b"ok \n"),
    (TEXT, b"value " + b"y" * 300 + b"\n"),
    (TEXT, b"ok \n"),
]


def responses(client: FrameConnection) -> list[tuple[int, bytes]]:
    """Return the text frames, after removing the one pong, which may arrive out of order."""
    frames = client.received_frames()
    frames.remove((PONG, b"are you there"))
    return frames


def test_frames_that_arrive_byte_by_byte_are_executed(client: FrameConnection) -> None:
    for at in range(len(STREAM)):
        client.deliver(STREAM[at : at + 1])
    assert responses(client) == RESPONSES


@given(st.lists(st.integers(0, len(STREAM)), max_size=10), st.booleans())
def test_frames_split_at_any_points_get_the_same_responses(
    places: list[int], behind_the_handshake: bool
) -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    if behind_the_handshake:
        client: Connection = Connection(node, node.frames)
        before = UPGRADE + client_frame(b"use-db d t")
    else:
        client = selected(node)
        before = b""
    data = before + STREAM
    edges = sorted([0, *(place + len(before) // 2 for place in places), len(data)])
    for start, stop in itertools.pairwise(edges):
        client.deliver(data[start:stop])
    found = client.taken()
    if before:
        found = found.partition(b"\r\n\r\n")[2].removeprefix(b"\x81\x04ok \n")
    reader = FrameConnection(node)
    reader._buffer = found
    assert responses(reader) == RESPONSES


@pytest.mark.parametrize("cut", range(1, 12))
def test_a_frame_that_starts_in_the_same_read_as_the_handshake_is_executed(
    node: MemoryNode, cut: int
) -> None:
    client = Connection(node, node.frames)
    frame = client_frame(b"ping")
    client.deliver(UPGRADE + frame[:cut])
    client.deliver(frame[cut:])
    assert client.taken().endswith(b"\r\n\r\n\x81\x05pong\n\x81\x04ok \n")


def test_an_endless_handshake_is_cut_off(node: MemoryNode) -> None:
    client = Connection(node, node.frames)
    for _ in range(100):
        if client.closed:
            break
        client.deliver(b"X-Padding: " + b"x" * 1000 + b"\r\n")
        assert len(client.protocol.data) <= MAX_HEAD
    assert client.closed
    assert client.taken().startswith(b"HTTP/1.1 431 ")


# -- control frames --


def test_a_ping_gets_a_pong_and_an_unsolicited_pong_is_ignored(client: FrameConnection) -> None:
    client.deliver(client_frame(b"hello", PING))
    assert client.received_frames() == [(PONG, b"hello")]
    client.deliver(client_frame(b"unasked", PONG))
    assert client.received_frames() == []
    assert client.ask("ping") == ["pong\n", "ok \n"]


def test_pending_responses_are_sent_before_the_close_frame(client: FrameConnection) -> None:
    client.deliver(client_frame(b"set a 1") + client_frame(b"get a") + close_frame(1000))
    frames = client.received_frames()
    assert frames == [
        (TEXT, b"ok \n"),
        (TEXT, b"value 1\n"),
        (TEXT, b"ok \n"),
        (CLOSE, b"\x03\xe8"),
    ]


def test_commands_after_a_close_frame_are_not_run(
    node: MemoryNode, client: FrameConnection
) -> None:
    other = selected(node)
    late = client_frame(b"set a 1") + client_frame(b"set a " + b"x" * 200)
    client.deliver(close_frame(1000) + late)
    assert closing(client) == (1000, "")
    assert client.closed
    assert other.ask("get a") == ["value <Empty>\n", "ok \n"]


def test_nothing_is_sent_after_a_close_frame(node: MemoryNode, client: FrameConnection) -> None:
    other = selected(node)
    client.ask("watch a")
    client.deliver(client_frame(b"x", BINARY))
    assert closing(client)[0] == 1003
    other.ask("set a 1")
    client.deliver(client_frame(b"get a") + client_frame(b"x", PING) + client_frame(b"get a" * 50))
    assert client.received_frames() == []
    assert other.ask("get $connections") == ["value 1\n", "ok \n"]
    client.deliver(close_frame(1003))
    assert client.closed


def test_a_client_that_ignores_a_close_frame_is_dropped(
    node: MemoryNode, client: FrameConnection
) -> None:
    client.deliver(client_frame(b"x", BINARY))
    assert not client.closed
    node.clock.advance(5)
    assert client.closed


def test_a_close_reply_behind_a_flood_of_pings_is_still_read(
    node: MemoryNode, client: FrameConnection
) -> None:
    client.deliver(client_frame(b"x", BINARY) + client_frame(b"", PING) * 200)
    assert closing(client)[0] == 1003
    client.deliver(close_frame(1003))
    assert client.closed


def test_no_timer_is_left_behind(node: MemoryNode, client: FrameConnection) -> None:
    client.ask("get a")
    assert node.timers() == []
    client.deliver(close_frame(1000))
    assert node.timers() == []


def test_a_closing_connection_gets_earlier_events_but_no_later_ones(
    node: MemoryNode, client: FrameConnection
) -> None:
    other = selected(node)
    client.ask("watch a")
    client.protocol.dataReceived(client_frame(b"set a 0"))
    other.protocol.dataReceived(client_frame(b"set a 1"))
    client.protocol.dataReceived(close_frame(1000))
    other.protocol.dataReceived(client_frame(b"set a 2"))
    node.settle()
    texts = client.received()
    assert texts[-1] == "<opcode 8>"
    assert "changed a 0\n" in texts
    assert "changed a 2\n" not in texts
    assert other.received() == ["ok \n", "ok \n"]
    assert not node.core.catalogue.by_name[b"d"].watchers


def test_the_node_stops_with_a_close_frame(node: MemoryNode, client: FrameConnection) -> None:
    client.protocol.dataReceived(client_frame(b"get a"))
    node.frames.finish_all()
    node.settle()
    assert client.received_frames() == [
        (TEXT, b"value <Empty>\n"),
        (TEXT, b"ok \n"),
        (CLOSE, b"\x03\xe9the node is stopping"),
    ]


# -- protocol errors --


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (client_frame(b"get a", BINARY), 1003),
        (client_frame(b"set k \xc3") + client_frame(b"\xa9"), 1007),
        (client_frame(b"set k " + b"x" * 10_000), 1009),
    ],
)
def test_an_invalid_message_closes_the_connection_with_its_code(
    node: MemoryNode, client: FrameConnection, data: bytes, code: int
) -> None:
    """``test_websocket_rules.py`` covers the other protocol errors."""
    client.deliver(client_frame(b"set a 1") + data + client_frame(b"set a 2") * 3)
    assert closing(client)[0] == code
    other = selected(node)
    assert other.ask("get a;get k")[::2] == ["value 1\n", "value <Empty>\n"]


def test_a_frame_over_the_limit_takes_no_memory(client: FrameConnection) -> None:
    client.deliver(b"\x81\xff" + (1 << 40).to_bytes(8, "big") + b"abcd")
    for _ in range(50):
        client.deliver(b"x" * 65536)
    protocol = client.protocol
    assert len(protocol.data) + len(protocol._pending) < 100_000
    assert sum(map(len, getattr(protocol, "frame_data", None) or [])) < 100_000
    assert sum(map(len, getattr(protocol, "message_data", None) or [])) < 100_000


@pytest.mark.parametrize(
    "request_head", [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"\x16\x03\x01\r\n\r\n"]
)
def test_a_request_that_is_not_a_websocket_handshake_is_refused(
    node: MemoryNode, request_head: bytes
) -> None:
    client = Connection(node, node.frames)
    client.deliver(request_head)
    assert client.taken().startswith(b"HTTP/1.1 4")
    assert client.closed
    assert node.core.counters.connections == 0


# -- floods --


class Counting:
    """Counts the frames that are passed to Autobahn's parser."""

    def __init__(self, client: FrameConnection) -> None:
        self.count = 0
        self._give = client.protocol._dataReceived
        client.protocol._dataReceived = self

    def __call__(self, data: bytes) -> None:
        self.count += 1
        self._give(data)


@pytest.mark.parametrize(
    "odd",
    [
        client_frame(b"", PONG),
        client_frame(b"", PING),
        part(b"", TEXT, False) + part(b"", CONTINUATION, True),
        client_frame(b"x" * (websocket_frames.MAX_TAKEN + 1)),
    ],
)
def test_a_flood_of_unusual_frames_is_parsed_a_few_per_turn(
    node: MemoryNode, client: FrameConnection, odd: bytes
) -> None:
    other = selected(node)
    counting = Counting(client)
    total = 1000
    client.protocol.dataReceived(odd * total)
    maximum, turns = counting.count, 1
    answered = None
    other.protocol.dataReceived(client_frame(b"ping"))
    while client.protocol._pending:
        assert client.transport.producerState == "paused"
        before = counting.count
        due = min(call.time for call in node.timers())
        calls = [c for c in node.timers() if c.time == due]
        run_one(node, calls[0])
        maximum = max(maximum, counting.count - before)
        turns += 1
        if answered is None and other.received() == ["pong\n", "ok \n"]:
            answered = turns
    assert maximum <= websocket.FRAMES_A_TURN
    assert counting.count >= total
    assert answered is not None
    assert answered < turns / 4
    node.settle()
    assert client.transport.producerState == "producing"
    client.received_frames()
    assert client.ask("ping") == ["pong\n", "ok \n"]


def run_one(node: MemoryNode, call: object) -> None:
    """Run one due call, but not the calls that it schedules."""
    assert call in node.timers()
    call.cancel()
    call.function(*call.args, **call.kwargs)  # type: ignore[attr-defined]


def test_commands_after_a_flood_keep_their_place(client: FrameConnection) -> None:
    flood = client_frame(b"", PING) * 200
    client.deliver(client_frame(b"set a 1") + flood + client_frame(b"get a"))
    frames = client.received_frames()
    assert frames.count((PONG, b"")) == 200
    texts = [payload for opcode, payload in frames if opcode == TEXT]
    assert texts == [b"ok \n", b"value 1\n", b"ok \n"]


def test_commands_that_arrive_during_a_flood_run_after_it_in_order(client: FrameConnection) -> None:
    client.protocol.dataReceived(client_frame(b"", PING) * 100 + client_frame(b"set a 1")[:3])
    client.protocol.dataReceived(client_frame(b"set a 1")[3:] + client_frame(b"get a"))
    client.node.settle()
    texts = [payload for opcode, payload in client.received_frames() if opcode == TEXT]
    assert texts == [b"ok \n", b"value 1\n", b"ok \n"]


def test_a_watcher_that_does_not_read_is_cut_off() -> None:
    node = MemoryNode(limits=Limits(output_limit=20_000))
    node.admin("create-db d t").close()
    slow, writer = selected(node), selected(node)
    slow.ask("watch a")
    slow.transport.producer.pauseProducing()
    for _ in range(10):
        writer.ask("set a " + "x" * 3_000)
    assert slow.transport.aborted
    assert slow.closed
    assert writer.ask("get $connections") == ["value 1\n", "ok \n"]
    assert node.core.counters.watchers_closed == 1


def test_a_connection_lost_during_a_flood_is_cleaned_up(
    node: MemoryNode, client: FrameConnection
) -> None:
    client.protocol.dataReceived(client_frame(b"", PING) * 1000)
    client.close()
    node.settle()
    assert selected(node).ask("get $connections") == ["value 1\n", "ok \n"]


def test_a_full_transport_is_not_read_and_loses_nothing(client: FrameConnection) -> None:
    producer = client.transport.producer
    producer.pauseProducing()
    assert client.transport.producerState == "paused"
    client.protocol.dataReceived(client_frame(b"set a 1") + client_frame(b"get a"))
    client.node.settle()
    assert client.received() == []
    producer.resumeProducing()
    client.node.settle()
    assert client.received() == ["ok \n", "value 1\n", "ok \n"]
    assert client.transport.producerState == "producing"
