"""Hundreds of anonymous visitors in one thread, each with its own address and its own slow line.

A line is a socket with a small receive buffer, which is read no faster than the line's rate. A page
offers compression and responds to pings, as a browser does. Unlike the JavaScript client, it never
reconnects, and the pages decode a message only once if they all get the same.
"""

import base64
import json
import os
import secrets
import socket
import ssl
import time
import zlib
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address
from typing import Any

from tests.support.inputs.compression import OFFER
from tests.support.processes.harness import CLOSE, LIMIT, PING, PONG, frame, frames_in, over_tls
from tests.support.slow_lines.scene import HTTP_PORT, TLS_PORT

FIRST_ADDRESS = IPv4Address("127.1.0.1")
RECEIVE_BUFFER = 16 << 10
"""Linux doubles this, which gives about what a line of 2 Mbit/s carries in a round trip."""
SEGMENT_BYTES = 1460
TICK_SECONDS = 0.05
LOAD_TICK_SECONDS = 0.01
LOADS_AT_ONCE = 25
"""Pages arrive in small groups, so that the first load is no burst itself."""
PATIENCE = 4 * LIMIT
"""The timeout of a wait for all pages, in seconds."""
LOGIN, WATCH = 1, 2
"""The ids of a page's requests."""


@lru_cache(maxsize=2000)
def _decode(payload: bytes) -> Any:
    if not payload.startswith(b'{"'):
        payload = zlib.decompressobj(-zlib.MAX_WBITS).decompress(payload + b"\0\0\xff\xff")
    return json.loads(payload)


def _connect(address: IPv4Address, has_tls: bool) -> socket.socket:
    """Open a WebSocket from an address of the loopback interface."""
    line = socket.socket()
    line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
    line.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
    line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    line.settimeout(LIMIT)
    line.bind((str(address), 0))
    line.connect(("127.0.0.1", TLS_PORT if has_tls else HTTP_PORT))
    if has_tls:
        line = over_tls(line)
    line.sendall(
        b"GET /v1/ws?database=app HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
        b"Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n"
        b"Sec-WebSocket-Extensions: %s\r\n\r\n" % (base64.b64encode(os.urandom(16)), OFFER)
    )
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        data = line.recv(4096)
        assert data, f"no handshake: {head!r}"
        head += data
    assert head.startswith(b"HTTP/1.1 101 "), head
    line.setblocking(False)
    return line


class LightPage:
    """A visitor with one watch.

    :ivar positions: how many complete states it has got, which excludes heartbeats.
    :ivar is_closed: whether the node has closed its connection or ended its watch.
    """

    def __init__(self, line: socket.socket, watch: dict[str, Any]) -> None:
        self.line = line
        self.positions = 0
        self.is_closed = False
        self._unparsed = b""
        self._collected: list[Any] = []
        self._values: dict[str, Any] = {}
        self._window: list[str] | None = None
        self._request(LOGIN, "login", {"database": "app", "session": secrets.token_hex(16)})
        self._request(WATCH, "watch", watch)

    def shows(self, rows: dict[str, Any]) -> bool:
        """Whether it had these rows at its last position; for a live query, also in this order."""
        if self._window is None:
            return self._values == rows
        return self._window == list(rows) and rows.items() <= self._values.items()

    def read(self, allowance: int) -> None:
        """Handle up to this many bytes that have arrived."""
        while allowance > 0 and not self.is_closed:
            try:
                data = self.line.recv(allowance)
            except BlockingIOError, ssl.SSLWantReadError:
                return
            except ConnectionError, ssl.SSLEOFError:
                data = b""
            self.is_closed = not data
            allowance -= len(data)
            frames, self._unparsed = frames_in(self._unparsed + data)
            for opcode, payload in frames:
                self._handle_frame(opcode, payload)

    def _request(self, number: int, method: str, params: dict[str, Any]) -> None:
        request = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        self.line.sendall(frame(json.dumps(request).encode()))

    def _handle_frame(self, opcode: int, payload: bytes) -> None:
        if opcode == PING:
            # The next read notices a closed connection.
            with suppress(OSError):
                self.line.sendall(frame(payload, PONG))
        elif opcode == CLOSE:
            self.is_closed = True
        else:
            self._handle_message(_decode(payload))

    def _handle_message(self, message: Any) -> None:
        assert "error" not in message, message
        if message.get("id") == WATCH:
            self._apply_collected()
        elif message.get("method") == "ended":
            self.is_closed = True
        elif message.get("method") == "changes":
            params = message["params"]
            if params.get("changes") or params.get("windows"):
                self._collected.append(params)
            if "position" in params and self._collected:
                self._apply_collected()

    def _apply_collected(self) -> None:
        for params in self._collected:
            for change in params.get("changes", ()):
                self._values[change["key"]] = change["value"]
            for window in params.get("windows", ()):
                self._apply_window(window)
        self._collected = []
        self.positions += 1

    def _apply_window(self, window: Any) -> None:
        placed = window.get("placed", ())
        moved = {*window.get("left", ()), *(key for _, key in placed)}
        self._window = [key for key in window.get("keys", self._window) if key not in moved]
        for place, key in placed:
            self._window.insert(place, key)


class Audience:
    """Pages that read only while the test waits in :meth:`read_until`; otherwise their lines stall.

    :ivar rate: the speed of each line in bits a second.
    """

    def __init__(self) -> None:
        self.pages: list[LightPage] = []
        self.rate = 100_000_000

    def open(self, count: int, watch: dict[str, Any], has_tls: bool = False) -> None:
        """Open pages that pass these parameters to ``watch``, and wait until all have loaded."""
        for start in range(0, count, LOADS_AT_ONCE):
            for number in range(start, min(start + LOADS_AT_ONCE, count)):
                self.pages.append(LightPage(_connect(FIRST_ADDRESS + number, has_tls), watch))
            self.read_until(self._have_all_loaded, "the first load", LOAD_TICK_SECONDS)
        assert len(self.open_pages) == count, "pages were closed while they loaded"

    def _have_all_loaded(self) -> bool:
        return all(page.positions for page in self.open_pages)

    @property
    def open_pages(self) -> list[LightPage]:
        """The pages that the node has not closed."""
        return [page for page in self.pages if not page.is_closed]

    def read_until(
        self, condition: Callable[[], object], what: str, tick: float = TICK_SECONDS
    ) -> None:
        """Let all lines carry data until the condition is true.

        :param tick: the seconds between two reads of a page.
        """
        deadline = time.monotonic() + PATIENCE
        while not condition():
            began = time.monotonic()
            assert began < deadline, f"waited {PATIENCE:g} s in vain for {what}"
            for page in self.pages:
                page.read(round(self.rate / 8 * tick))
            time.sleep(max(0.0, began + tick - time.monotonic()))

    def read_until_shown(self, rows: dict[str, Any]) -> None:
        """Let all lines carry data until each page shows these rows or is closed."""
        compared_at: dict[LightPage, int] = {}
        current: set[LightPage] = set()

        def are_all_current() -> bool:
            for page in self.open_pages:
                if compared_at.get(page) != page.positions:
                    compared_at[page] = page.positions
                    (current.add if page.shows(rows) else current.discard)(page)
            return current.issuperset(self.open_pages)

        self.read_until(are_all_current, "the last state")

    def close(self) -> None:
        """Close all connections."""
        for page in self.pages:
            page.line.close()
        _decode.cache_clear()
