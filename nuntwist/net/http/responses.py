"""Helpers that write HTTP responses, and the headers that they share."""

import hashlib
import zlib
from collections.abc import Iterable
from functools import cache
from typing import Final

from twisted.web.server import NOT_DONE_YET, Request

from nuntwist.core.protocol.compression import MAX_PLAIN, accepts_gzip, gzipped

Headers = Iterable[tuple[bytes, bytes]]
PLAIN_TEXT: Final = (
    (b"content-type", b"text/plain; charset=utf-8"),
    (b"x-content-type-options", b"nosniff"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"cache-control", b"no-store"),
)
"""The headers of all responses except files. They may contain client data, so a browser must treat
them as plain text, run no scripts and cache nothing."""
SERVER: Final = b"nuntwist"
"""The ``Server`` header, which reveals no version numbers."""
_GZIP: Final = (b"content-encoding", b"gzip")
_VARY: Final = b"accept-encoding"


def cors_headers(
    request: Request | None, others: Headers = PLAIN_TEXT
) -> list[tuple[bytes, bytes]]:
    """Return ``others`` plus the CORS headers that let the requesting page read the response.

    This allows any origin, so use it only for errors and for requests whose origin has already been
    checked.

    :param request: the request, which may be incomplete; None if nothing of it is known.
    """
    headers = [*others, (b"vary", b"origin")]
    origins = [] if request is None else request.requestHeaders.getRawHeaders(b"origin", [])
    if len(origins) == 1:
        headers.append((b"access-control-allow-origin", origins[0]))
    return headers


def plain_response(status: bytes, text: bytes, request: Request | None = None) -> bytes:
    """Build the raw response to an incomplete or invalid request, with ``Connection: close``.

    :param status: the code and the reason phrase.
    :param request: the request, for its Origin header; None if it has not been parsed.
    """
    headers = (
        (b"server", SERVER),
        (b"connection", b"close"),
        *cors_headers(request),
        (b"content-length", b"%d" % len(text)),
    )
    return raw_response(status, headers, text)


def raw_response(status: bytes, headers: Headers, text: bytes = b"") -> bytes:
    """Encode a response that has exactly these headers."""
    lines = [b"HTTP/1.1 " + status, *(b"%b: %b" % header for header in headers)]
    return b"\r\n".join([*lines, b"", text])


def send_response(request: Request, code: int, text: bytes, headers: Headers = PLAIN_TEXT) -> int:
    """Send a complete response with the given headers; for HEAD, omit the body.

    :return: the value that ``render`` must return.
    """
    request.setResponseCode(code)
    for name, value in (*headers, (b"content-length", b"%d" % len(text))):
        request.setHeader(name, value)
    request.write(b"" if request.method == b"HEAD" else text)
    request.finish()
    return NOT_DONE_YET


def refuse_for_now(request: Request, code: int, text: bytes) -> int:
    """Send a temporary refusal. A browser that has navigated to the URL reloads it by itself."""
    request.setHeader(b"retry-after", b"2")
    if request.method == b"GET":
        request.setHeader(b"refresh", b"10")
    return send_response(request, code, text, cors_headers(request))


def send_file(request: Request, text: bytes, headers: Headers) -> int:
    """Send a built-in file, such as the JavaScript client. Use gzip if the client accepts it, and
    respond with 304 if the client's cached copy is current.

    :param text: the content. Its compressed form is kept for as long as the process runs.
    :return: the value that ``render`` must return.
    """
    tag, compressed = _prepared(text)
    for name, value in headers:
        request.setHeader(name, value)
    if is_current(request, tag, text):
        respond(request, 304)
        return NOT_DONE_YET
    if wants_gzip(request, len(text)):
        return send_response(request, 200, compressed, [_GZIP])
    return send_response(request, 200, text, [])


@cache
def _prepared(text: bytes) -> tuple[bytes, bytes]:
    """Return the entity tag of a file, and its compressed form."""
    return hashlib.sha256(text).hexdigest()[:32].encode(), gzipped(text, zlib.Z_BEST_COMPRESSION)


def wants_gzip(request: Request, size: int) -> bool:
    """Return whether to send a body with gzip. Set ``Vary`` if that depends on the request."""
    if size <= MAX_PLAIN:
        return False
    varies = request.responseHeaders.getRawHeaders(b"vary", [])
    if not any(_VARY in header for header in varies):
        request.setHeader(b"vary", b", ".join([*varies, _VARY]))
    return accepts_gzip(request.requestHeaders.getRawHeaders(b"accept-encoding", []))


def encoded(request: Request, body: bytes) -> bytes:
    """Compress a long body if the client accepts gzip, and set the headers that say so."""
    if not wants_gzip(request, len(body)):
        return body
    request.setHeader(*_GZIP)
    return gzipped(body)


def is_current(request: Request, tag: bytes, body: bytes) -> bool:
    """Set the response's ``ETag``, and return whether the client's cached copy is current,
    according to ``If-None-Match``.

    :param body: the uncompressed body. If it will be compressed, the ETag is marked as weak,
        because a strong ETag promises identical bytes.
    """
    request.setHeader(b"etag", (b'W/"%b"' if wants_gzip(request, len(body)) else b'"%b"') % tag)
    return not {tag, b"*"}.isdisjoint(tags_in(request, b"if-none-match"))


def respond(request: Request, status: int, body: bytes = b"", kind: bytes = b"json") -> None:
    """Send a complete response. A body gets the content type ``application/`` plus ``kind``."""
    request.setResponseCode(status)
    if body:
        request.setHeader(b"content-type", b"application/" + kind)
        request.setHeader(b"content-length", b"%d" % len(body))
    request.write(b"" if request.method == b"HEAD" else body)
    request.finish()


def tags_in(request: Request, header: bytes) -> list[bytes]:
    """Return the entity tags in a header such as ``If-Match``.

    The weak prefix ``W/`` is ignored, because some proxies add it.
    """
    text = b",".join(request.requestHeaders.getRawHeaders(header, []))
    return [tag.strip().removeprefix(b"W/").strip(b'"') for tag in text.split(b",") if tag.strip()]
