"""The encoded commands of each protocol, and the shapes of their responses.

The load generator never parses a response. It counts newlines to know when a batch is complete, and
at the end compares the number of received bytes with the expected number. All keys have one length
and so have all values, so an error among the responses shows as a wrong total.

The length byte of a WebSocket frame of ten bytes equals a newline, and would be miscounted. No
frame that is counted here has that length.
"""

import random
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from string import ascii_lowercase
from typing import Protocol

VALUE_SIZE = 20
KEY_SIZE = 16
BROWSER_HEADERS = (
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits",
)
"""The headers of a browser's handshake that change what the node sends."""
DEFLATED_TEXT = 0xC1
"""The first byte of a frame that holds a compressed message."""
TEXT, PING = 1, 9
"""The opcodes of WebSocket frames."""
KEY_SPACE = 100_000
PREFIX = b"key:0000001"
"""A prefix that matches 100,000 of a million keys."""
_VOCABULARY = [
    "".join(random.Random(rank).choices(ascii_lowercase, k=2 + rank % 7)) for rank in range(5_000)
]
_ZIPF_WEIGHTS = list(accumulate(1 / rank for rank in range(1, len(_VOCABULARY) + 1)))


def key_of(number: int) -> bytes:
    """Return the key for a number below 10**12. It has 16 bytes, like those of redis-benchmark."""
    return b"key:%012d" % number


def value_of(number: int) -> bytes:
    """Return a value of 20 bytes."""
    return b"v%019d" % number


@dataclass(frozen=True)
class Request:
    """One command and the shape of its response.

    :ivar data: the bytes to send.
    :ivar newlines: the number of newlines in the response.
    :ivar size: the number of bytes in the response; 0 if that is not fixed.
    """

    data: bytes
    newlines: int
    size: int


class Dialect(Protocol):
    """Encodes commands in the protocol of one server."""

    def set(self, key: bytes, value: bytes) -> Request: ...
    def get(self, key: bytes) -> Request: ...
    def ping(self) -> Request: ...
    def keys(self, prefix: bytes, matches: int) -> Request: ...


class NunTcp:
    """The node over TCP: one command on each line, and ``ok \\n`` ends each response."""

    def set(self, key: bytes, value: bytes) -> Request:
        return Request(b"set %b %b\n" % (key, value), 1, 4)

    def get(self, key: bytes) -> Request:
        return Request(b"get %b\n" % key, 2, len(b"value ") + VALUE_SIZE + 1 + 4)

    def ping(self) -> Request:
        return Request(b"ping\n", 2, len(b"pong\nok \n"))

    def keys(self, prefix: bytes, matches: int) -> Request:
        """Encode a request for the ``matches`` keys with a prefix, or for all keys without one."""
        size = len(b"keys \n") + matches * (KEY_SIZE + 1) + 4
        if prefix:
            return Request(b"keys %b*\n" % prefix, 2, size)
        return Request(b"keys\n", 2, size + len(b",$connections"))


class NunWebSocket:
    """The node over WebSocket: each command is a masked text frame, each response line a frame.

    :param rng: the random generator for the masks.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng

    def _frame(self, text: bytes) -> bytes:
        return frame(text, self._rng.getrandbits(32).to_bytes(4, "big"))

    def set(self, key: bytes, value: bytes) -> Request:
        return Request(self._frame(b"set %b %b" % (key, value)), 1, 2 + 4)

    def get(self, key: bytes) -> Request:
        size = 2 + len(b"value ") + VALUE_SIZE + 1 + 2 + 4
        return Request(self._frame(b"get " + key), 2, size)

    def ping(self) -> Request:
        return Request(self._frame(b"ping"), 2, 2 + len(b"pong\n") + 2 + 4)

    def keys(self, prefix: bytes, matches: int) -> Request:
        command = b"keys %b*" % prefix if prefix else b"keys"
        return Request(self._frame(command), 2, 0)


class Redis:
    """The Redis protocol (RESP), as redis-benchmark sends it."""

    def set(self, key: bytes, value: bytes) -> Request:
        return Request(resp(b"SET", key, value), 1, len(b"+OK\r\n"))

    def set_and_publish(self, key: bytes, value: bytes) -> Request:
        """Encode the equivalent of a write to a watched key. ``PUBLISH`` alone stores nothing."""
        return Request(resp(b"SET", key, value) + resp(b"PUBLISH", key, value), 2, 0)

    def get(self, key: bytes) -> Request:
        return Request(resp(b"GET", key), 2, len(b"$20\r\n") + VALUE_SIZE + 2)

    def ping(self) -> Request:
        return Request(resp(b"PING"), 1, len(b"+PONG\r\n"))

    def keys(self, prefix: bytes, matches: int) -> Request:
        size = len(b"*%d\r\n" % matches) + matches * (len(b"$16\r\n") + KEY_SIZE + 2)
        return Request(resp(b"KEYS", prefix + b"*"), 1 + 2 * matches, size)


def resp(*words: bytes) -> bytes:
    """Encode one Redis command."""
    parts = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
    return b"*%d\r\n%b" % (len(words), parts)


def split_frames(data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
    """Return the opcode and inflated payload of a server's frames, and the incomplete rest."""
    frames = []
    at = 0
    while len(data) - at >= 2:
        size = data[at + 1]
        start = at + 2
        if size >= 126:
            start += 2 if size == 126 else 8
            size = int.from_bytes(data[at + 2 : start])
        if start + size > len(data):
            break
        payload = data[start : start + size]
        if data[at] == DEFLATED_TEXT:
            payload = inflate(payload)
        frames.append((data[at] & 0x0F, payload))
        at = start + size
    return frames, data[at:]


def inflate(payload: bytes, limit: int = 0) -> bytes:
    """Return the message in a compressed frame (RFC 7692, 7.2.2).

    :param limit: how many bytes of its beginning are needed; 0 for all.
    """
    return zlib.decompressobj(-zlib.MAX_WBITS).decompress(payload + b"\x00\x00\xff\xff", limit)


def words(size: int, rng: random.Random) -> str:
    """Return ``size`` characters that compress as well as prose does.

    Repeated letters would compress too well, and random bytes not at all.
    """
    chosen = rng.choices(_VOCABULARY, cum_weights=_ZIPF_WEIGHTS, k=size // 3 + 1)
    return " ".join(chosen)[:size]


def frame(text: bytes, mask: bytes) -> bytes:
    """Encode a client's text frame (RFC 6455, 5.2).

    :param text: the payload, under 64 KiB.
    :param mask: four bytes.
    """
    size = len(text)
    head = bytes((0x81, 0x80 | size)) if size < 126 else b"\x81\xfe" + size.to_bytes(2, "big")
    stretched = (mask * (size // 4 + 1))[:size]
    masked = int.from_bytes(text, "big") ^ int.from_bytes(stretched, "big")
    return head + mask + masked.to_bytes(size, "big")


@dataclass(frozen=True)
class Ring:
    """Batches that a connection sends one after another, starting over after the last.

    :ivar batches: each batch is sent whole, after the response to the previous one.
    :ivar depth: the number of commands in a batch.
    :ivar newlines: the number of newlines in the response to a batch.
    :ivar size: the number of bytes in that response; 0 if that is not fixed.
    :ivar mark: the byte to count, for protocols whose responses have no newlines.
    :ivar http2: whether each batch is one request of HTTP/2, which is sent on a new stream.
        ``mark`` is then the type of the frames to count.
    """

    batches: Sequence[bytes]
    depth: int
    newlines: int
    size: int
    mark: bytes = b"\n"
    http2: bool = False


def ring(requests: Sequence[Request], depth: int) -> Ring:
    """Join requests into batches of ``depth``, and drop an incomplete last batch.

    :raise ValueError: there are fewer than ``depth`` requests, or their responses differ in shape.
    """
    shapes = {(request.newlines, request.size) for request in requests}
    if len(requests) < depth or len(shapes) != 1:
        raise ValueError("a ring needs a whole batch of requests of one shape")
    ((newlines, size),) = shapes
    batches = [
        b"".join(request.data for request in requests[start : start + depth])
        for start in range(0, len(requests) - depth + 1, depth)
    ]
    return Ring(batches, depth, newlines * depth, size * depth)


def random_sets(dialect: Dialect, depth: int, space: int, count: int, rng: random.Random) -> Ring:
    """Batches of ``set`` on random keys of a key space."""
    numbers = [(rng.randrange(space), rng.getrandbits(32)) for _ in range(count)]
    return ring([dialect.set(key_of(key), value_of(value)) for key, value in numbers], depth)


def random_gets(dialect: Dialect, depth: int, space: int, count: int, rng: random.Random) -> Ring:
    """Batches of ``get`` on random keys of a key space, all of which must exist."""
    return ring([dialect.get(key_of(rng.randrange(space))) for _ in range(count)], depth)


def sets_in_order(dialect: Dialect, depth: int, first: int, count: int) -> Ring:
    """Batches that set the keys ``first`` to ``first + count - 1`` (a multiple of ``depth``)."""
    numbers = range(first, first + count)
    return ring([dialect.set(key_of(number), value_of(number)) for number in numbers], depth)


def once(request: Request) -> Ring:
    """Return a ``Ring`` that repeats a single request, without pipelining."""
    return ring([request], 1)
