"""Messages between two nodes, as frames on a connection.

A message is a subclass of :class:`PeerMessage`; it can be sent as soon as its module is imported.
Its body is a MessagePack array: the name of the class, then its fields. A frame is::

    0  u32  length of the body, little endian
    4  u32  CRC32 of the length and the body
    8       body

The checksum detects errors that TCP does not. A frame that is damaged, too long or of an unknown
message type closes the connection, and has no other effect.

A receiver ignores fields that follow those it knows, also in nested types, so a release may append
a field with a default. A nested type must be a ``Struct`` for that, because a tuple has a fixed
length. Any other change needs a new :data:`nuntwist.cluster.peers.handshake.VERSION`.
"""

import struct
from functools import cache
from typing import Any, Final, Union
from zlib import crc32

from msgspec import DecodeError, Struct
from msgspec.msgpack import Decoder, Encoder

from nuntwist.errors import NodeError

LARGEST: Final = (1 << 30) + (1 << 16)
"""The maximum size of a message body in bytes. It fits the largest log record, which is never split
across messages, plus headers."""

_HEAD = struct.Struct("<II")
_LENGTH = struct.Struct("<I")


class FrameError(NodeError):
    """The data on a connection is invalid, so the connection must be closed."""


class PeerMessage(Struct, array_like=True, tag=True):
    """A message between two nodes.

    :ivar epoch_number: the number of the epoch to which the message belongs; 0 for none.
    """

    epoch_number: int


class Idle(PeerMessage):
    """Keeps a connection alive."""

    epoch_number: int = 0


_encode = Encoder().encode


@cache
def _decoder() -> Decoder[Any]:
    """Make the decoder on first use, when all message classes have been defined."""
    return Decoder(Union[tuple(PeerMessage.__subclasses__())])  # noqa: UP007  # of a tuple


def encode(message: PeerMessage) -> bytes:
    """Encode a message as a frame."""
    body = _encode(message)
    length = len(body)
    return _HEAD.pack(length, crc32(body, crc32(_LENGTH.pack(length)))) + body


class FrameReader:
    """Decodes frames from received data, in pieces of any size.

    :param limit: the maximum size of a body, which bounds the memory for an incomplete frame.
    """

    def __init__(self, limit: int = LARGEST) -> None:
        self._limit = limit
        self._pieces: list[bytes] = []
        self._held = 0
        self._wanted = _HEAD.size

    def feed(self, data: bytes) -> list[PeerMessage]:
        """Add received data, and return the messages that it completes.

        :raise FrameError: if the data is invalid. The reader cannot be used after that.
        """
        self._pieces.append(data)
        self._held += len(data)
        if self._held < self._wanted:
            # Join the pieces only when the frame is complete, because a large frame comes in
            # thousands of pieces.
            return []
        buffer = b"".join(self._pieces)
        at = 0
        view = memoryview(buffer)
        found: list[PeerMessage] = []
        while len(buffer) - at >= _HEAD.size:
            length, checksum = _HEAD.unpack_from(buffer, at)
            if length > self._limit:
                raise FrameError(f"a frame of {length} bytes; the limit is {self._limit}")
            self._wanted = _HEAD.size + length
            end = at + self._wanted
            if end > len(buffer):
                break
            found.append(_decode(view[at + _HEAD.size : end], checksum))
            at = end
            self._wanted = _HEAD.size
        rest = buffer[at:]
        self._pieces = [rest] if rest else []
        self._held = len(rest)
        return found


def _decode(body: memoryview, checksum: int) -> PeerMessage:
    if checksum != crc32(body, crc32(_LENGTH.pack(len(body)))):
        raise FrameError("a frame does not match its checksum")
    try:
        message: PeerMessage = _decoder().decode(body)
    except DecodeError as error:
        raise FrameError(f"a frame has no valid message: {error}") from None
    return message
