"""``permessage-deflate``: negotiation, what is compressed, and the cost of hostile input."""

import json
import random
import sys
import zlib
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.protocol import compression
from nuntwist.core.protocol.jsonrpc import methods
from nuntwist.core.protocol.jsonrpc.parameters import LoginParams
from nuntwist.net.websocket_frames import AT_ONCE
from nuntwist.testing import Connection, MemoryNode, PageConnection, client_frame
from tests.support.inputs.compression import (
    OFFER,
    CompressedPage,
    compressed_frame,
    deflate,
    fragments,
    frame_with,
    upgrade,
)
from tests.support.memory_sets.forwarding_set import formed

LINE = 100_000
LONG = "é and more " * 300


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(limits=Limits(max_message_bytes=LINE))
    node.admin("create-db d t").close()
    return node


def opened(node: MemoryNode) -> CompressedPage:
    page = CompressedPage(node)
    assert "rights" in page.call("login", database="d", token="t")
    return page


def setting(value: str, key: str = "k") -> bytes:
    request = {"id": key, "method": "set", "params": {"key": key, "value": value}}
    return json.dumps(request, ensure_ascii=False).encode()


def close_code(page: PageConnection) -> int:
    opcode, payload = page.received_frames()[-1]
    assert opcode == 8
    return int.from_bytes(payload[:2])


@pytest.mark.parametrize(
    ("path", "offers", "is_agreed"),
    [
        (b"/v1/ws", [b"x-other", OFFER], True),
        (b"/v1/ws", [b"permessage-deflate; server_max_window_bits=9"], False),
        (b"/v1/ws", [], False),
        (b"/", [OFFER], False),
    ],
)
def test_compression_needs_the_json_dialect_and_an_acceptable_offer(
    node: MemoryNode, path: bytes, offers: list[bytes], is_agreed: bool
) -> None:
    client = Connection(node, node.frames)
    client.deliver(upgrade(path, *offers))
    response = client.taken()
    assert response.startswith(b"HTTP/1.1 101 ")
    assert response.count(b"Sec-WebSocket-Extensions: permessage-deflate; ") == is_agreed
    client.deliver(compressed_frame(setting("v")))
    assert (client.taken()[2:4] == (1002).to_bytes(2)) != is_agreed


def test_only_long_messages_are_compressed(node: MemoryNode) -> None:
    page = opened(node)
    page.call("set", key="k", value=LONG)
    assert page.call("get", key="k")["value"] == LONG
    assert [one[0] for one in page.wire] == [0x81, 0x81, 0xC1]
    assert len(page.wire[-1]) < 200
    assert page.call("set", key="k", value=1, if_exists=False)["data"]["value"] == LONG
    assert page.wire[-1][0] == 0x81


def test_the_response_to_a_login_is_never_compressed(node: MemoryNode) -> None:
    encoding = opened(node).protocol.session.encoding
    call = methods.login(LoginParams("d"))
    call.id = b"1"
    assert LONG.encode() in encoding.response(call, {"user": LONG, "token": "secret"})


def test_a_change_is_compressed_once_for_all_watchers(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain, writer = PageConnection(node), opened(node)
    plain.call("login", database="d", token="t")
    # With this many watchers, the notification pass takes two slices.
    pages = [plain, *(opened(node) for _ in range(300))]
    for page in pages:
        page.call("watch", patterns=["k"])
    sizes, real = [], compression._deflate

    def counted(data: bytes, level: int) -> bytes:
        sizes.append(len(data))
        return real(data, level)

    monkeypatch.setattr(compression, "_deflate", counted)
    writer.call("set", key="k", value=LONG + "once")
    assert [page.changes()[-1]["value"] for page in pages] == [LONG + "once"] * len(pages)
    assert len(sizes) == 1


@pytest.mark.parametrize("piece", [1 << 20, 997])
@pytest.mark.parametrize("size", [0, 100, 3_000, 40_000])
def test_messages_of_any_size_and_in_fragments_keep_their_order(
    node: MemoryNode, size: int, piece: int
) -> None:
    page, value = opened(node), "é" + random.Random(size).randbytes(size).hex()
    ping = client_frame(b"", 9)
    data = b"".join(
        [
            compressed_frame(setting(value, "a")),
            client_frame(setting(value, "b")),
            ping.join(fragments(deflate(setting(value, "c")), size // 3 + 7)),
            compressed_frame(setting(value, "d")) * 2,
        ]
    )
    for at in range(0, len(data), piece):
        page.deliver(data[at : at + piece])
    responses = [json.loads(text) for opcode, text in page.received_frames() if opcode == 1]
    assert [response["id"] for response in responses] == list("abcdd")
    assert [page.call("get", key=key)["value"] for key in "abcd"] == [value] * 4
    assert page.protocol._inflater is None


def test_the_limit_applies_to_the_inflated_size(node: MemoryNode) -> None:
    page = opened(node)
    page.deliver(compressed_frame(setting("v").ljust(LINE)))
    assert "result" in page.messages()[0]
    page.deliver(compressed_frame(setting("v").ljust(LINE + 1)))
    assert close_code(page) == 1009


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (compressed_frame(bytes(LINE + 1)), 1009),
        (compressed_frame(bytes(20_000_000)), 1009),
        (b"".join(fragments(deflate(bytes(2 * LINE)), 50)), 1009),
        (frame_with(0x41, b"") + frame_with(0, b"\x00\x00\x00\xff\xff" * 1_000) * 21, 1009),
        (frame_with(0xC1, b"\xff\xff\xff"), 1007),
        (frame_with(0xC1, deflate(setting(LONG))[:-5]), 1007),
        (frame_with(0xC1, bytes.fromhex("f348cdc9c9070000") + b"more"), 1007),
        (compressed_frame(b'"\xff"'), 1007),
        (b"".join(fragments(deflate(b'"\xff"'), 2)), 1007),
        (frame_with(0xC2, deflate(b"{}")), 1003),
        (frame_with(0xC9, b""), 1002),
        (frame_with(0xE1, deflate(b"{}")), 1002),
        (frame_with(0x41, b"") + frame_with(0xC0, deflate(b"{}")), 1002),
    ],
    ids=range(13),
)
def test_a_faulty_message_costs_only_its_connection(
    node: MemoryNode, data: bytes, code: int
) -> None:
    page, other = opened(node), opened(node)
    page.deliver(compressed_frame(setting("before")) + data + compressed_frame(setting("after")))
    assert close_code(page) == code
    assert other.call("get", key="k")["value"] == "before"
    held: Any = vars(page.protocol)
    assert not any([*(held.get("message_data") or ()), *(held.get("frame_data") or ())])


def held_by(node: MemoryNode) -> int:
    return node.frames.policy.input_memory.total


def test_an_incomplete_message_counts_with_its_inflated_size(node: MemoryNode) -> None:
    page = opened(node)
    first, last = fragments(deflate(setting("x" * 90_000)), 1_000)
    page.deliver(first)
    assert held_by(node) > 90_000 + compression.INFLATER_BYTES
    page.deliver(last)
    assert "result" in page.messages()[0]
    assert held_by(node) == 0


def test_input_behind_a_waiting_command_stays_compressed(node: MemoryNode) -> None:
    page = opened(node)
    page.protocol.pauseProducing()
    page.protocol.dataReceived(compressed_frame(setting("x" * 90_000)) * 40)
    node.settle()
    assert sum(len(lines) for lines, _, _ in page.protocol.session.input.backlog) == 1
    assert 90_000 < held_by(node) < 100_000
    page.protocol.resumeProducing()
    node.settle()
    assert len(page.messages()) == 40
    assert held_by(node) == 0


def test_a_secondary_forwards_compressed_writes_without_inflating_all_of_them() -> None:
    nodes = formed()
    page = opened(nodes.nodes[2])
    writes = [compressed_frame(setting("x" * 90_000, f"k{at}")) for at in range(60)]
    page.protocol.dataReceived(b"".join(writes))
    responses: list[Any] = []
    for _ in range(300):
        assert sum(len(lines) for lines, _, _ in page.protocol.session.input.backlog) < 10
        nodes.run(0.01)
        responses += page.messages()
    assert [response["id"] for response in responses if "result" in response] == [
        f"k{at}" for at in range(60)
    ]
    assert held_by(nodes.nodes[2]) == 0
    assert page.transport.producerState == "producing"


def test_a_large_frame_is_inflated_in_steps(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    page, sizes, real = opened(node), [], compression.Inflater.feed

    def feed(inflater: compression.Inflater, data: bytes) -> bytes:
        sizes.append(len(data))
        return real(inflater, data)

    monkeypatch.setattr(compression.Inflater, "feed", feed)
    page.deliver(frame_with(0xC1, deflate(setting("x" * 90_000), level=0)))
    assert "result" in page.messages()[0]
    assert max(sizes) <= AT_ONCE


def finished(text: bytes, before: bytes = b"") -> bytes:
    """Compress ``text`` into DEFLATE blocks that end with a final block.

    The blocks may contain back-references into ``before``.
    """
    stream = zlib.compressobj(wbits=-15, zdict=before)
    return stream.compress(text) + stream.flush()


@pytest.mark.parametrize("fragment", [0, 1, 50])
def test_a_message_may_continue_after_a_final_block(node: MemoryNode, fragment: int) -> None:
    page, text = opened(node), setting(LONG * 4)
    blocks = [finished(text[at : at + 2_000], text[:at]) for at in range(0, len(text), 2_000)]
    payload = b"".join(blocks) + b"\x00"
    page.deliver(b"".join(fragments(payload, fragment)) if fragment else frame_with(0xC1, payload))
    assert "result" in page.messages()[0]
    assert page.call("get", key="k")["value"] == LONG * 4


def test_a_flood_of_empty_final_blocks_is_refused(node: MemoryNode) -> None:
    page = opened(node)
    page.deliver(frame_with(0xC1, finished(b"") * 100 + deflate(setting("v"))))
    assert close_code(page) == 1007


@pytest.mark.parametrize("is_compressed", [False, True])
def test_tiny_fragments_take_no_more_memory_than_is_counted(
    node: MemoryNode, is_compressed: bool
) -> None:
    page, text = opened(node), setting("x" * 10_000)
    first, *middle, last = fragments(deflate(text, level=0) if is_compressed else text, 2)
    page.deliver(first if is_compressed else frame_with(1, text[:2]))
    page.deliver(b"".join(middle))
    pieces = vars(page.protocol)["message_data"]
    assert 10_000 < sum(map(sys.getsizeof, [pieces, *pieces])) < 15_000
    page.deliver(last)
    assert "result" in page.messages()[0]
    assert page.call("get", key="k")["value"] == "x" * 10_000


def test_a_closing_connection_keeps_no_part_of_a_plain_message(node: MemoryNode) -> None:
    page = opened(node)
    page.deliver(frame_with(1, setting(LONG)))
    page.protocol.sendCloseFrame(1001)
    page.deliver(frame_with(0, b" " * 1_000))
    assert not page.protocol.message_data
    page.deliver(frame_with(0x80, b""))
    assert opened(node).call("get", key="k") == {}
