"""Fuzz targets that send raw bytes to the ports of an in-memory node.

The responses must not depend on how the input is split into chunks, nor on whether a fast path
handled it. The fast path for commands (:mod:`nuntwist.core.pipeline.fast_path`) is compared with
the general pipeline, and the fast path for small WebSocket frames is compared with Autobahn.
"""

import atexit
import json
import os
import re
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

from msgspec import structs

from nuntwist.base.limits import Limits
from nuntwist.core.pipeline import fast_path
from nuntwist.core.protocol import compression
from nuntwist.net import websocket
from nuntwist.net.busy_response import busy_response
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.websocket_frames import AT_ONCE, frame_size, read_small_frames
from nuntwist.testing import Connection, MemoryNode
from tests.fuzz.target import cut, nothing_fails, put
from tests.support.inputs.compression import CompressedPage

LIMITS = Limits(max_message_bytes=400)
_DATE = re.compile(rb"\r\nDate: [^\r]*")
_SECRET = b"the content of a file that is not public"
_CLOSE = 8
_PONG = 10


def _node() -> MemoryNode:
    node = MemoryNode(limits=LIMITS)
    node.admin("create-db d t", "use-db d t", "set a 1", "set n 5").close()
    return node


def _general() -> Any:
    """Return a context manager that disables the fast path for commands."""
    return put(fast_path, run=lambda pipeline, client, lines, at, stop: at)


def _state(node: MemoryNode) -> list[object]:
    """Return the node's log entries without their timestamps."""
    return [structs.replace(op, stamp=0) for ops in node.oplog.read(0) for op in ops]


def _lines(pieces: list[bytes]) -> object:
    node = _node()
    client, watcher = node.tcp(), node.tcp()
    watcher.ask("use-db d t\nwatch a")
    client.ask("use-db d t")
    for piece in pieces:
        client.deliver(piece)
    node.clock.advance(5)
    return client.taken(), watcher.taken(), client.closed, _state(node)


def tcp(data: bytes) -> None:
    """Check that TCP input has the same effect whether it arrives at once or in chunks, and whether
    the fast path for commands is enabled or not."""
    with nothing_fails():
        wanted = _lines([data] if data else [])
        assert _lines(cut(data)) == wanted
        with _general():
            assert _lines([data] if data else []) == wanted


def messages(data: bytes) -> None:
    """Check that JSON-RPC lines get only JSON responses, and leave the session usable."""
    with nothing_fails():
        node = _node()
        client = node.tcp()
        client.ask(
            'hello v1\n{"method":"login","params":{"database":"d","token":"t","session":"s"}}'
        )
        client.deliver(data + b'\n{"id":"last","method":"command","params":{"text":"ping"}}\n')
        node.clock.advance(3600)
        sent = [json.loads(line) for line in client.received().split("\n")[:-1]]
        assert "last" in [one.get("id") for one in sent]


def _frames(pieces: list[bytes], is_compressed: bool = False) -> object:
    node = _node()
    client, watcher = CompressedPage(node) if is_compressed else node.ws(), node.tcp()
    watcher.ask("use-db d t\nwatch a")
    login = '{"method":"login","params":{"database":"d","token":"t"}}'
    client.ask(login if is_compressed else "use-db d t")
    for piece in pieces:
        client.deliver(piece)
    node.clock.advance(5)
    # Compare only the status code of a close frame, because Autobahn and the node's own frame
    # parser word the reason differently.
    frames = [
        (code, text[:2] if code == _CLOSE else text) for code, text in client.received_frames()
    ]
    # Compare pongs separately, because a pong can overtake responses that are sent in the same
    # reactor iteration.
    pongs = [text for code, text in frames if code == _PONG]
    others = [frame for frame in frames if frame[0] != _PONG]
    return others, pongs, watcher.taken(), client.closed, _state(node)


def frames(data: bytes) -> None:
    """Check that WebSocket frames have the same effect whether they arrive at once or in chunks,
    and whether the node's fast parser or Autobahn parses them."""
    whole = [data] if data else []
    with nothing_fails():
        wanted = _frames(whole)
        assert _frames(cut(data)) == wanted
        with put(websocket, read_small_frames=lambda data, limit: ([], 0)):
            assert _frames(whole) == wanted


def deflated(data: bytes) -> None:
    """Check the same as :func:`frames` on a JSON-RPC connection that negotiated compression."""
    whole = [data] if data else []
    with nothing_fails():
        wanted = _frames(whole, True)
        assert _frames(cut(data), True) == wanted
        with put(websocket, read_deflated_frames=lambda data, limit: ([], 0)):
            assert _frames(whole, True) == wanted


def inflate(data: bytes) -> None:
    """Check that a message decompresses to the same bytes at once and in chunks, and never beyond
    the size limit."""
    compression.accept_deflate([data])
    compression.accepts_gzip([data])
    limit = 1_000
    whole, inflater = compression.inflated(data, limit), compression.Inflater(limit)
    try:
        assert b"".join([*map(inflater.feed, cut(data)), inflater.finish()]) == whole
    except compression.InflateError:
        assert whole is None
    assert inflater.size <= limit + 1


def handshake(data: bytes) -> None:
    """Check that a WebSocket upgrade request gets the same response whole and in chunks."""
    busy_response(data, had_origin=True)
    found = []
    with nothing_fails():
        for pieces in ([data], cut(data)):
            node = _node()
            client = Connection(node, node.frames)
            for piece in pieces:
                client.deliver(piece)
            node.clock.advance(20)
            found.append((_DATE.sub(b"", client.taken()), client.closed))
    assert found[0] == found[1]


def small_frames(data: bytes) -> None:
    """Check the fast parser of small text frames against a simple reference parser."""
    texts, used = read_small_frames(data)
    assert (texts, used) == _slowly(data[:AT_ONCE])
    size = frame_size(data)
    assert not used or size is not None
    for at in range(min(len(data), 14)):
        begun = frame_size(data[:at])
        assert begun is None or begun == size


def _slowly(data: bytes) -> tuple[list[bytes], int]:
    """Parse leading masked, unfragmented text frames of up to 1 KiB (RFC 6455, section 5.2)."""
    texts, at = [], 0
    while len(data) - at >= 2 and data[at] == 0x81 and 0x80 <= data[at + 1] <= 0x80 + 126:
        size, start = data[at + 1] - 0x80, at + 6
        if size == 126:
            size, start = int.from_bytes(data[at + 2 : at + 4], "big"), at + 8
            if not 126 <= size <= 1024:
                break
        mask, stop = data[start - 4 : start], start + size
        if len(data) < stop:
            break
        texts.append(bytes(byte ^ mask[i & 3] for i, byte in enumerate(data[start:stop])))
        at = stop
    return texts, at


@cache
def _public() -> tempfile.TemporaryDirectory[str]:
    """Make a public directory with files that must be served, and with some that must not."""
    directory = tempfile.TemporaryDirectory()
    atexit.register(directory.cleanup)
    public = Path(directory.name, "public")
    for name in ("index.html", "a.js", "docs/index.html", ".well-known/a", ".env", "../outside"):
        (public / name).parent.mkdir(parents=True, exist_ok=True)
        (public / name).write_bytes(_SECRET if name in (".env", "../outside") else b"x" * 1000)
    (public / "large").write_bytes(b"x" * 70_000)
    (public / "empty").touch()
    (public / "link").symlink_to("../outside")
    os.mkfifo(public / "fifo")
    return directory


def http_node() -> MemoryNode:
    """Create a node with a database and a public directory, which trusts its client as a proxy."""
    settings = PolicySettings(proxies=("192.168.1.1",))
    node = MemoryNode(limits=LIMITS, policy=settings, public=f"{_public().name}/public")
    node.admin("create-db d t").close()
    node.site.body_limit = 2_000
    return node


def exchange(node: MemoryNode, pieces: list[bytes]) -> tuple[bytes, bool]:
    """Send bytes to the HTTP port. Return the responses, and whether the connection closed."""
    client = Connection(node, node.site)
    for piece in pieces:
        client.deliver(piece)
    node.clock.advance(100)
    response, is_closed = _DATE.sub(b"", client.taken()), client.closed
    client.close()
    assert not response or response.startswith(b"HTTP/1.")
    assert _SECRET not in response
    assert b"\r\nServer: Twisted" not in response
    return response, is_closed


def http(data: bytes) -> None:
    """Check that HTTP requests have the same effect whether they arrive at once or in chunks."""
    found = []
    with nothing_fails():
        for pieces in ([data], cut(data)):
            node = http_node()
            response, is_closed = exchange(node, pieces)
            found.append((response, is_closed, _state(node)))
    assert found[0] == found[1]


def routes(data: bytes) -> None:
    """Check that requests to the HTTP routes neither log an exception nor leak a private file.

    Responses are not compared, because metrics differ from run to run, and a connection is handed
    over to WebSocket only if its first line arrives in one chunk.
    """
    with nothing_fails():
        exchange(http_node(), [data] if data else [])
