"""A ``permessage-deflate`` client that is independent of the node's compression code."""

import zlib

from nuntwist.net.websocket_frames import frame_size
from nuntwist.testing import UPGRADE, Connection, MemoryNode, PageConnection, client_frame

OFFER = b"permessage-deflate; client_max_window_bits"
TAIL = b"\x00\x00\xff\xff"
FINAL, COMPRESSED = 0x80, 0x40


def deflate(message: bytes, level: int = 6) -> bytes:
    """Return the payload of a compressed message."""
    stream = zlib.compressobj(level, wbits=-15)
    return (stream.compress(message) + stream.flush(zlib.Z_SYNC_FLUSH)).removesuffix(TAIL)


def frame_with(first: int, payload: bytes) -> bytes:
    """Return a client's frame with the given first byte."""
    return bytes((first,)) + client_frame(payload)[1:]


def compressed_frame(message: bytes) -> bytes:
    """Return a compressed message in one frame."""
    return frame_with(FINAL | COMPRESSED | 1, deflate(message))


def fragments(payload: bytes, size: int) -> list[bytes]:
    """Split a compressed payload into fragments of ``size`` bytes and an empty final frame."""
    first, *others = (payload[at : at + size] for at in range(0, len(payload), size))
    middle = [frame_with(0, one) for one in others]
    return [frame_with(COMPRESSED | 1, first), *middle, frame_with(FINAL, b"")]


def upgrade(path: bytes, *offers: bytes) -> bytes:
    """Return a WebSocket upgrade request with an extension header for each offer."""
    headers = b"".join(b"Sec-WebSocket-Extensions: %b\r\n" % offer for offer in offers)
    return (UPGRADE % path)[:-2] + headers + b"\r\n"


class CompressedPage(PageConnection):
    """A JSON-RPC client that compresses all its messages, as Chromium does.

    :ivar wire: the raw frames that the client has received.
    """

    def __init__(self, node: MemoryNode) -> None:
        Connection.__init__(self, node, node.frames)
        self.deliver(upgrade(b"/v1/ws", OFFER))
        self.handshake, _, self._buffer = self.taken().partition(b"\r\n\r\n")
        self._number, self.notifications = 0, []
        self.wire: list[bytes] = []

    def send(self, text: str) -> None:
        self.deliver(compressed_frame(text.encode()))

    def received_frames(self) -> list[tuple[int, bytes]]:
        frames, data = [], self._buffer + self.taken()
        while (size := frame_size(data)) is not None and size <= len(data):
            payload = data[{126: 4, 127: 10}.get(data[1], 2) : size]
            if data[0] & COMPRESSED:
                payload = zlib.decompressobj(-15).decompress(payload + TAIL)
            frames.append((data[0] & 15, payload))
            self.wire.append(data[:size])
            data = data[size:]
        self._buffer = data
        return frames
