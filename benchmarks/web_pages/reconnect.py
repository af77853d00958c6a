"""Connects thousands of WebSocket clients at once, as after the restart of a node."""

import selectors
import socket
import time

from benchmarks.harness.servers import Node, ServerError
from benchmarks.harness.wire import BROWSER_HEADERS, TEXT, split_frames

UPGRADE = (
    b"GET %b HTTP/1.1\r\nHost: bench\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
    + "\r\n".join(BROWSER_HEADERS).encode()
    + b"\r\n\r\n"
)
"""The handshake of a browser, with a placeholder for the path."""
PATIENCE = 120.0


def come_back(
    node: Node, logins: list[bytes], sockets: list[socket.socket], path: bytes, end: bytes
) -> float:
    """Connect a client for each login, all at once, and return the seconds until the last is back.

    :param logins: the frames that each client sends after its handshake.
    :param sockets: the connections are appended to this list, and the caller closes them.
    :param end: the last bytes of the expected responses.
    :raise ServerError: a client was refused, or the clients were not back in time.
    """
    poller = selectors.DefaultSelector()
    begin = time.monotonic()
    try:
        missing = len(logins)
        left = logins[::-1]
        while missing:
            # Open only a few connections in each pass, so that earlier clients proceed meanwhile.
            for _ in range(min(20, len(left))):
                client = _Client(node.web_address, left.pop(), path, end)
                sockets.append(client.socket)
                poller.register(client.socket, selectors.EVENT_READ | selectors.EVENT_WRITE, client)
            if time.monotonic() > begin + PATIENCE:
                raise ServerError(f"{missing} clients are not back after {PATIENCE} s")
            for ready, _ in poller.select(0.0 if left else 1.0):
                client = ready.data
                if client.go_on():
                    poller.modify(client.socket, selectors.EVENT_READ, client)
                if client.is_back:
                    poller.unregister(client.socket)
                    missing -= 1
        return time.monotonic() - begin
    finally:
        poller.close()


class _Client:
    """One reconnecting client.

    :ivar is_back: whether the client has logged in and established its watch.
    """

    def __init__(self, address: tuple[str, int], login: bytes, path: bytes, end: bytes) -> None:
        self._path = path
        self._end = end
        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.connect_ex(address)
        self.is_back = False
        self._login = login
        self._said = False
        self._heard = b""

    def go_on(self) -> bool:
        """Send the next step of the handshake or the login, and read the available data.

        :return: whether the client only needs read events from now on.
        :raise ServerError: the client was refused or disconnected.
        """
        if not self._said:
            self.socket.sendall(UPGRADE % self._path)
            self._said = True
            return True
        data = self.socket.recv(4096)
        if not data:
            raise ServerError("a client that came back was cut off")
        self._heard += data
        head, end, rest = self._heard.partition(b"\r\n\r\n")
        if self._login and end:
            if not head.startswith(b"HTTP/1.1 101"):
                raise ServerError(f"a client that came back got {head[:100]!r}")
            self.socket.sendall(self._login)
            self._login = b""
        frames, _ = split_frames(rest)
        messages = b"".join(payload for opcode, payload in frames if opcode == TEXT)
        if b"error" in messages:
            raise ServerError(f"a client that came back got {messages[:100]!r}")
        self.is_back = messages.endswith(self._end)
        return False
