"""Tells a web page that the node is too busy for its WebSocket.

Browsers hide the status of a failed handshake from the page, but show a close code. So a page is
refused with a successful handshake and a close frame, in one write. That costs one hash more than
an error status, and creates no session. Other clients get the error status, which they can read.

A full node accepts the handshake of a client that may be the admin, and waits for its login.
"""

import hashlib
from base64 import b64encode
from typing import Final

from nuntwist.net.http.heads import MAX_HEAD
from nuntwist.net.proxy import headers_in

BUSY_CODE: Final = 4013
TRY_AGAIN_LATER: Final = b"\x88\x02" + BUSY_CODE.to_bytes(2)
"""A close frame with a private code, because WebKitGTK takes the standard 1013 for an error."""
_KEY_SUFFIX: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
"""See RFC 6455, section 4.2.2."""
_HANDSHAKE: Final = (
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Retry-After: 2\r\nSec-WebSocket-Accept: %b\r\n\r\n"
)
"""``Retry-After`` shows a load balancer that this response is a refusal."""


def may_come_from_admin(request: bytes, had_origin: bool = False) -> bool:
    """Whether a full node should accept an upgrade request, to see who logs in. Pages come in
    crowds, so of them only the console is accepted, which marks its URL.

    :param had_origin: whether an Origin header has been removed from the request.
    """
    head = request[:MAX_HEAD].partition(b"\r\n\r\n")[0]
    is_page = had_origin or headers_in(head, b"origin")
    return not is_page or b"&admin=1" in head.partition(b"\r\n")[0]


def busy_response(request: bytes, had_origin: bool = False) -> bytes | None:
    """Return the refusal of an upgrade request; None unless a page asks for the JSON dialect.

    :param had_origin: whether an Origin header has been removed from the request.
    """
    head = request[:MAX_HEAD].partition(b"\r\n\r\n")[0]
    is_json = b"/v1/ws" in head.partition(b"\r\n")[0]
    is_page = had_origin or headers_in(head, b"origin")
    keys = headers_in(head, b"sec-websocket-key")
    if not (is_json and is_page and keys):
        return None
    digest = hashlib.sha1(keys[0].strip() + _KEY_SUFFIX, usedforsecurity=False).digest()
    return _HANDSHAKE % b64encode(digest) + TRY_AGAIN_LATER
