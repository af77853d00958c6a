"""Slow lines, and an HTTP client that keeps up to six connections, as a browser does.

The client repeats a request only where a browser hides the failure: if the server has closed an
idle connection just when a small request was sent on it.
"""

import asyncio
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from socketserver import BaseRequestHandler, ThreadingTCPServer

import h11

from tests.support.ordinary_day.site import DaySite

PIECE_BYTES = 1 << 16
CONNECTIONS = 6


@dataclass
class SharedLine:
    """A line whose speed is shared by all transfers that use it."""

    megabits: float
    _free_at: float = 0.0

    def reserve(self, data: bytes) -> float:
        """Queue data on the line, and return the seconds until it has arrived."""
        now = time.monotonic()
        self._free_at = max(now, self._free_at) + len(data) * 8 / (self.megabits * 1e6)
        return self._free_at - now

    async def carry(self, data: bytes) -> None:
        await asyncio.sleep(self.reserve(data))


def _socket_at(address: str) -> socket.socket:
    """Return a socket whose buffer is so small that the server notices a slow reader."""
    client = socket.socket(proto=socket.IPPROTO_TCP)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * PIECE_BYTES)
    client.bind((address, 0))
    return client


async def dial(address: str, port: int) -> socket.socket:
    """Connect from an IP address."""
    client = _socket_at(address)
    try:
        client.setblocking(False)
        await asyncio.get_running_loop().sock_connect(client, ("127.0.0.1", port))
    except BaseException:
        client.close()
        raise
    return client


@contextmanager
def slow_relay(site: DaySite, address: str, line: SharedLine) -> Iterator[None]:
    """Forward the connections of a real browser to the site, over a line and from an address.

    It uses threads, so that the browser does not wait for the event loop of the other users.
    """

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(PIECE_BYTES):
                time.sleep(line.reserve(data))
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    class Relay(BaseRequestHandler):
        def handle(self) -> None:
            with _socket_at(address) as client, suppress(OSError):
                client.connect(("127.0.0.1", site.port))
                sender = threading.Thread(target=copy, args=(self.request, client), daemon=True)
                sender.start()
                copy(client, self.request)
                sender.join()

    class RelayServer(ThreadingTCPServer):
        allow_reuse_address = True
        daemon_threads = True
        request_queue_size = 128

    with RelayServer(("127.0.0.1", site.public_port), Relay) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


class BrowserConnection:
    """One HTTP/1.1 connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.parser = h11.Connection(h11.CLIENT)

    async def send(self, request: h11.Request, body: bytes, line: SharedLine) -> h11.Response:
        """Send a request, and return the head of its response."""
        self.writer.write(self.parser.send(request))
        for offset in range(0, len(body), PIECE_BYTES):
            piece = body[offset : offset + PIECE_BYTES]
            await line.carry(piece)
            self.writer.write(self.parser.send(h11.Data(piece)))
            await self.writer.drain()
        self.parser.send(h11.EndOfMessage())
        response = await self._next_event()
        assert isinstance(response, h11.Response), response
        return response

    async def read_body(self, line: SharedLine | None) -> bytes:
        pieces = []
        while isinstance(event := await self._next_event(), h11.Data):
            pieces.append(event.data)
            if line is not None:
                await line.carry(event.data)
        return b"".join(pieces)

    async def _next_event(self) -> object:
        while (event := self.parser.next_event()) is h11.NEED_DATA:
            self.parser.receive_data(await self.reader.read(PIECE_BYTES))
        return event

    def close(self) -> None:
        self.writer.transport.abort()


class BrowserHttp:
    """The connections and the cookies of one browser."""

    def __init__(self, site: DaySite, address: str, down: SharedLine, up: SharedLine) -> None:
        self.site = site
        self.address = address
        self.cookies: dict[str, str] = {}
        self._down = down
        self._up = up
        self._slots = asyncio.Semaphore(CONNECTIONS)
        self._idle: list[BrowserConnection] = []
        self._opened: list[BrowserConnection] = []

    async def fetch(self, method: str, path: str, body: bytes = b"", **headers: str) -> bytes:
        """Return the body of a response. Fail if it is an error, or incomplete."""
        async with self._slots:
            connection = await self.begin(method, path, body, **headers)
            content = await connection.read_body(self._down)
            if connection.parser.their_state is h11.DONE:
                connection.parser.start_next_cycle()
                self._idle.append(connection)
            else:
                connection.close()
            return content

    async def begin(
        self, method: str, path: str, body: bytes = b"", **headers: str
    ) -> BrowserConnection:
        """Send a request, and return the connection on which the body of its response waits."""
        headers |= {
            "host": self.site.origin.partition("://")[2],
            "origin": self.site.origin,
            "accept-encoding": "gzip" if path.endswith(".js") else "identity",
            "cookie": "; ".join(map("=".join, self.cookies.items())),
            "content-length": str(len(body)),
            "content-type": "application/x-www-form-urlencoded",
        }
        request = h11.Request(method=method, target=path, headers=list(headers.items()))
        connection, response = await self._send(request, body)
        if response.status_code >= 400:
            reason = await connection.read_body(None)
            raise AssertionError(f"{method} {path} got {response.status_code}: {reason[-300:]!r}")
        for header, value in response.headers:
            if header == b"set-cookie":
                name, _, content = value.decode().partition(";")[0].partition("=")
                self.cookies[name] = content
        return connection

    async def _send(
        self, request: h11.Request, body: bytes
    ) -> tuple[BrowserConnection, h11.Response]:
        while self._idle:
            connection = self._idle.pop()
            if len(body) > PIECE_BYTES:
                # On a new connection, a cut upload cannot be mistaken for a closed idle connection.
                connection.close()
                break
            with suppress(OSError, h11.RemoteProtocolError):
                if not connection.reader.at_eof():
                    return connection, await connection.send(request, body, self._up)
            connection.close()
        async with self.site.handshakes:
            streams = await asyncio.open_connection(
                sock=await dial(self.address, self.site.port),
                ssl=self.site.trust,
                server_hostname="localhost" if self.site.trust else None,
            )
        connection = BrowserConnection(*streams)
        self._opened.append(connection)
        return connection, await connection.send(request, body, self._up)

    def close(self) -> None:
        for connection in self._opened:
            connection.close()
