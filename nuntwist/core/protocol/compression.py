"""Compression: ``permessage-deflate`` for WebSocket (RFC 7692), and gzip for HTTP (RFC 1952).

Neither side of a WebSocket keeps a compression context between messages. So an idle connection has
no zlib object, one compressed frame serves all of its receivers, and the size of a message reveals
nothing about other messages.
"""

import re
import struct
import zlib
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from nuntwist.core.protocol.framing import frame, frame_head

MAX_PLAIN: Final = 1 << 10
"""Output of up to this many bytes is not compressed, because it fits into one packet anyway."""
MAX_COMPRESSED: Final = 512 << 10
"""The maximum number of bytes of one message that are compressed, which takes 5 to 25 ms. The rest
is sent uncompressed, in DEFLATE's "stored" blocks."""
MAX_SHARED: Final = 8
"""The number of compressed message bodies that are cached, so that a body that goes to several
clients is compressed only once."""
DEFLATED_TEXT: Final = 0xC1
"""The first byte of a final text frame with RSV1, the bit that marks a compressed message."""
INFLATER_BYTES: Final = 72 << 10
"""The approximate memory that an :class:`Inflater` uses, in bytes."""
MAX_RESTARTS: Final = 4
"""Limits how often a compressed message may continue after a DEFLATE block that is marked as final,
because each continuation needs a new zlib object. A message is allowed this many continuations,
plus one for each KiB of inflated data."""

_WINDOW: Final = 1 << zlib.MAX_WBITS
_SHORT: Final = 448
"""The size of the first buffer for an inflated message. Without a size, Python allocates 32 KiB."""
_EMPTY_BLOCK: Final = b"\x00\x00\xff\xff"
"""The end of a flushed stream, which the sender of a WebSocket message removes."""
_LAST_BLOCK: Final = b"\x03\x00"
_END: Final = _EMPTY_BLOCK + _LAST_BLOCK
_GZIP_HEAD: Final = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"

_ACCEPTED: Final = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"
_PARAMETER: Final = re.compile(
    rb"(?:server|client)_no_context_takeover"
    rb'|client_max_window_bits(?:\s*=\s*("?)(?:[89]|1[0-5])\1)?'
    rb'|server_max_window_bits\s*=\s*("?)15\2'
)
"""Matches the parameters of a client's ``permessage-deflate`` offer that the node can accept. The
node declines a smaller compression window for its own messages, because each is compressed once for
all receivers."""
_QUOTED: Final = re.compile(rb'"(?:[^"\\]|\\.)*"?')
_WEIGHT: Final = re.compile(rb"q=(?:1(?:\.0{0,3})?|0(?:\.[0-9]{0,3})?)")
MAX_LIST: Final = 1 << 10
"""The maximum length in bytes of a header that lists WebSocket extensions or encodings. A longer
header is ignored, so no compression is used."""


def _items(headers: Iterable[bytes]) -> list[list[bytes]]:
    """Split header values such as ``a; x=1, b`` at commas, and then split each part at
    semicolons."""
    text = b",".join(headers).lower()
    if len(text) > MAX_LIST:
        return []
    # Replace quoted strings other than numbers, because they may contain commas or semicolons. No
    # parameter that the node accepts has such a value.
    text = _QUOTED.sub(lambda quoted: quoted[0] if quoted[0][1:-1].isdigit() else b"?", text)
    return [[part.strip() for part in item.split(b";")] for item in text.split(b",")]


def accept_deflate(headers: Iterable[bytes]) -> str | None:
    """Choose the first acceptable offer of ``permessage-deflate``.

    :param headers: the values of the request's ``Sec-WebSocket-Extensions`` headers.
    :return: the value of that header in the response; None to use no compression.
    """
    for name, *parameters in _items(headers):
        names = {parameter.partition(b"=")[0].strip() for parameter in parameters}
        is_valid = len(names) == len(parameters) and all(map(_PARAMETER.fullmatch, parameters))
        if name == b"permessage-deflate" and is_valid:
            has_window = b"server_max_window_bits" in names
            return _ACCEPTED + ("; server_max_window_bits=15" if has_window else "")
    return None


def accepts_gzip(headers: Iterable[bytes]) -> bool:
    """Whether the values of ``Accept-Encoding`` allow gzip, and do not prefer no encoding."""
    weights = {}
    for name, *parameters in _items(headers):
        weight = b";".join(parameters) or b"q=1"
        weights[name] = float(weight[2:]) if _WEIGHT.fullmatch(weight) else 0.0
    wanted = weights.get(b"gzip", weights.get(b"x-gzip", weights.get(b"*", 0.0)))
    return wanted > 0.0 and wanted >= weights.get(b"identity", 0.0)


def _deflate(data: bytes, level: int) -> bytes:
    """Return DEFLATE blocks, of which the last is empty and not marked as final."""
    if level and len(data) > MAX_COMPRESSED:
        return _deflate(data[:MAX_COMPRESSED], level) + _deflate(data[MAX_COMPRESSED:], 0)
    # Scale the hash table to the data. zlib clears the whole table before it compresses, and for a
    # short message a large table would account for half of the time.
    memory = min(max(len(data).bit_length() - 7, 1), 8)
    stream = zlib.compressobj(level, wbits=-zlib.MAX_WBITS, memLevel=memory)
    return stream.compress(data) + stream.flush(zlib.Z_SYNC_FLUSH)


def gzipped(data: bytes, level: int = zlib.Z_BEST_SPEED) -> bytes:
    """Return data in the gzip format. Only the first ``MAX_COMPRESSED`` bytes are compressed; the
    rest is stored as it is."""
    trailer = struct.pack("<II", zlib.crc32(data), len(data) & 0xFFFFFFFF)
    return b"".join((_GZIP_HEAD, _deflate(data, level), _LAST_BLOCK, trailer))


def deflated_frame(message: bytes) -> bytes:
    """Wrap a message in a WebSocket text frame, compressed if it is long and becomes shorter."""
    if len(message) <= MAX_PLAIN:
        return frame_head(len(message)) + message
    payload = _payload(message)
    return _marked(payload) if len(payload) < len(message) else frame(message)


def shared_frame(head: bytes, body: bytes) -> bytes:
    """Return a frame like ``deflated_frame(head + body)``, but compress equal bodies only once.

    :param head: the start of the message, which may differ between receivers; less than 64 KiB.
    """
    if len(body) <= MAX_PLAIN:
        return frame_head(len(head) + len(body)) + head + body
    rest = _recent(body) if len(body) <= MAX_COMPRESSED else _last_large(body)
    stored = struct.pack("<BHH", 0, len(head), len(head) ^ 0xFFFF)
    if len(stored) + len(rest) >= len(body):
        return frame(head + body)
    return _marked(stored + head + rest)


def _payload(message: bytes) -> bytes:
    return _deflate(message, zlib.Z_BEST_SPEED).removesuffix(_EMPTY_BLOCK)


_recent = lru_cache(MAX_SHARED)(_payload)
_last_large = lru_cache(1)(_payload)


def _marked(payload: bytes) -> bytes:
    return b"%c%b%b" % (DEFLATED_TEXT, frame_head(len(payload))[1:], payload)


class InflateError(Exception):
    """A compressed message is damaged."""


class TooLong(InflateError):
    """A compressed message is longer than the limit when it is inflated."""


class Inflater:
    """Inflates one WebSocket message that arrives in pieces.

    :param limit: the maximum size of the inflated message, in bytes.
    :ivar size: how many bytes it has produced.
    """

    __slots__ = ("_limit", "_restarts", "_stream", "_window", "size")

    def __init__(self, limit: int) -> None:
        self._stream = zlib.decompressobj(-zlib.MAX_WBITS)
        self._limit = limit
        self.size = 0
        self._restarts = 0
        self._window = b""

    def feed(self, data: bytes) -> bytes:
        """Inflate the next piece.

        :raise InflateError: if the message is damaged or too long.
        """
        texts = []
        while data:
            if self._stream.eof:
                # Blocks may follow a final block (RFC 7692, 7.2.1), but zlib stops there.
                self._restarts += 1
                if self._restarts > MAX_RESTARTS + (self.size >> 10):
                    raise InflateError
                self._stream = zlib.decompressobj(-zlib.MAX_WBITS, self._window)
            try:
                text = self._stream.decompress(data, self._limit - self.size + 1)
            except zlib.error:
                raise InflateError from None
            self.size += len(text)
            if self.size > self._limit:
                raise TooLong
            texts.append(text)
            self._window = (self._window + text[-_WINDOW:])[-_WINDOW:]
            data = self._stream.unused_data
        return b"".join(texts)

    def finish(self) -> bytes:
        """Return the rest of the message, after its last piece.

        :raise InflateError: if the message is damaged, incomplete or too long.
        """
        text = b"" if self._stream.eof else self.feed(_END)
        if not self._stream.eof:
            raise InflateError
        return text


def inflated(payload: bytes, limit: int) -> bytes | None:
    """Inflate a whole message, faster than an :class:`Inflater` does.

    :return: None if it is damaged, or longer than ``limit`` bytes.
    """
    stream = zlib.decompressobj(-zlib.MAX_WBITS)
    try:
        text = stream.decompress(payload + _END, _SHORT)
        if not stream.eof and len(text) <= limit:
            text += stream.decompress(stream.unconsumed_tail, limit + 1 - len(text))
        if stream.unused_data:
            # The sender has marked a block as final, which is rare.
            inflater = Inflater(limit)
            return inflater.feed(payload) + inflater.finish()
    except zlib.error, InflateError:
        return None
    return text if stream.eof and len(text) <= limit else None
