"""Limits on the head (request line and headers) of an HTTP request or a WebSocket handshake.

A parsed header or query parameter takes about 200 bytes, however short its text is. So their number
is limited as well as the size of the head, and it is checked before they are parsed.
"""

from typing import Final

MAX_HEAD: Final = 16 << 10
"""The maximum size of the request line and headers, in bytes. Browsers with many cookies send
several KiB."""
MAX_HEADERS: Final = 100
MAX_PARAMETERS: Final = 100
"""The maximum number of query parameters. Repeated ``watch`` parameters do not count, because they
have their own limit."""
MAX_HEADER_NAME: Final = 128
"""The maximum length of a header's name. It is limited because Twisted caches up to 10,000 header
names for the life of the process."""
MAX_TRAILERS: Final = 1 << 10
"""The maximum size of the trailers of a chunked body, in bytes."""
FIXED_HEAD_LIMIT: Final = "the limit for headers is fixed; check the size of your cookies"
HEAD_TOO_LARGE: Final = (
    b"431 Request Header Fields Too Large",
    b"the head of a request may have at most 16 KiB, 100 headers with names of 128 bytes, and 100"
    b" query parameters: send fewer cookies or parameters\n",
)


def has_too_many_parameters(target: bytes) -> bool:
    """Whether the target of a request, or its request line, has too many query parameters."""
    query = target.partition(b"?")[2]
    return query.count(b"&") - query.count(b"&watch=") >= MAX_PARAMETERS


def has_too_many_parts(head: bytes) -> bool:
    """Whether a request has too many headers or query parameters. ``head`` is the request line and
    the headers, without the final empty line."""
    return head.count(b"\r\n") > MAX_HEADERS or has_too_many_parameters(head.partition(b"\r\n")[0])
