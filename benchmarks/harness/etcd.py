"""etcd as a child process, and its gRPC calls ``Put`` and ``Watch``, encoded beforehand.

A gRPC library for Python would be the bottleneck. So this module writes the frames of HTTP/2
(RFC 9113) itself, and the load generator sends them as it sends the commands of any other server.

Each connection makes its first call here, on stream 1. That call stores its headers in the server's
HPACK table (RFC 7541), and later calls refer to the table, as those of a gRPC library do.
"""

import shutil
import socket
import urllib.request
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import override

from benchmarks.harness.servers import HOST, PATIENCE, Process, ServerError
from benchmarks.harness.wire import Ring
from tests.support.processes.ports import free_ports

DATA, HEADERS, SETTINGS, WINDOW_UPDATE = b"\x00", b"\x01", b"\x04", b"\x08"
"""The types of frames."""
END_STREAM, ACK, END_HEADERS = 1, 1, 4
"""The flags of frames."""
EVENT = Ring([], 0, 1, 0, DATA, http2=True)
"""What a watcher receives for one write."""

_FRAME_HEADER_SIZE = 9
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_INITIAL_WINDOW_SIZE = b"\x00\x04"
_WINDOW = (1 << 30).to_bytes(4)
"""The flow-control limit. No benchmark receives this many bytes, so it is never renewed."""
_POST_HTTP = b"\x83\x86"
"""The headers ``:method: POST`` and ``:scheme: http``, from the static table of HPACK."""
_STORED_HEADERS = _POST_HTTP + b"\xc1\xc0\xbf\xbe"
"""Those two headers, and the four that the first call has stored at the indexes 65 to 62."""


def http2_frame(kind: bytes, flags: int, payload: bytes, stream: int = 1) -> bytes:
    """Encode a frame of HTTP/2."""
    return len(payload).to_bytes(3) + kind + bytes([flags]) + stream.to_bytes(4) + payload


def puts(pairs: Iterable[tuple[bytes, bytes]]) -> Ring:
    """Return a ring with a ``Put`` for each key and value, which have under 127 bytes each.

    A response has two frames of headers, before and after its message. An error has only one.
    """
    calls = [_call(_STORED_HEADERS, _fields(key, value), END_STREAM) for key, value in pairs]
    return Ring(calls, 1, 2, 0, HEADERS, http2=True)


def _short(text: bytes) -> bytes:
    """Prefix under 127 bytes with their length, which HPACK and Protocol Buffers encode alike."""
    return bytes([len(text)]) + text


def _fields(*values: bytes) -> bytes:
    """Encode a message of Protocol Buffers whose fields 1, 2 and so on are bytes or messages."""
    numbered = enumerate(values, start=1)
    return b"".join(bytes([number << 3 | 2]) + _short(value) for number, value in numbered)


def _call(headers: bytes, message: bytes, flags: int) -> bytes:
    uncompressed = b"\x00" + len(message).to_bytes(4) + message
    return http2_frame(HEADERS, END_HEADERS, headers) + http2_frame(DATA, flags, uncompressed)


def _headers_to_store(path: bytes) -> bytes:
    headers = {
        b":path": path,
        b":authority": HOST.encode(),
        b"content-type": b"application/grpc",
        b"te": b"trailers",
    }
    literals = [b"\x40" + _short(name) + _short(value) for name, value in headers.items()]
    return _POST_HTTP + b"".join(literals)


def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = connection.recv(size - len(data))
        if not more:
            raise ServerError("etcd has closed a connection")
        data += more
    return data


def _skip_past(connection: socket.socket, kind: bytes) -> None:
    """Read frames up to and including the next one of a type."""
    while True:
        header = _receive_exactly(connection, _FRAME_HEADER_SIZE)
        _receive_exactly(connection, int.from_bytes(header[:3]))
        if header[3:4] == kind:
            return


class EtcdServer(Process):
    """A single etcd server with its default settings."""

    name = "etcd"

    def __init__(self, directory: Path, core: int | None) -> None:
        super().__init__(directory, core)
        self._port, self._peer_port = free_ports(2)
        self.url = f"http://{HOST}:{self._port}"

    @staticmethod
    def installed() -> bool:
        return shutil.which("etcd") is not None

    @override
    def command(self) -> Sequence[str]:
        peer_url = f"http://{HOST}:{self._peer_port}"
        return [
            "etcd",
            f"--data-dir={self.directory / 'data'}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=default={peer_url}",
        ]

    @override
    def responds(self) -> bool:
        with urllib.request.urlopen(f"{self.url}/health", timeout=PATIENCE) as response:
            return b"true" in response.read()

    def connect(self, count: int) -> list[socket.socket]:
        """Return connections that are ready for :func:`puts`."""
        headers = _headers_to_store(b"/etcdserverpb.KV/Put")
        connections = self._open(count, _call(headers, _fields(b"first", b"1"), END_STREAM))
        for connection in connections:
            _skip_past(connection, HEADERS)
        return connections

    def watch(self, count: int, key: bytes) -> list[socket.socket]:
        """Return connections that each watch a key."""
        headers = _headers_to_store(b"/etcdserverpb.Watch/Watch")
        create_request = _fields(key)
        return self._open(count, _call(headers, _fields(create_request), 0))

    def _open(self, count: int, call: bytes) -> list[socket.socket]:
        """Return connections that have made a call, and have received its first message."""
        settings = http2_frame(SETTINGS, 0, _INITIAL_WINDOW_SIZE + _WINDOW, stream=0)
        window = http2_frame(WINDOW_UPDATE, 0, _WINDOW, stream=0)
        connections = []
        for _ in range(count):
            connection = socket.create_connection((HOST, self._port), PATIENCE)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(_PREFACE + settings + window)
            _skip_past(connection, SETTINGS)
            connection.sendall(http2_frame(SETTINGS, ACK, b"", stream=0) + call)
            connections.append(connection)
        for connection in connections:
            _skip_past(connection, DATA)
        return connections
