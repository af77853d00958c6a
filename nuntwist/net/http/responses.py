"""Helpers that write HTTP responses, and the headers that they share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from twisted.web.server import NOT_DONE_YET, Request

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
HEAD_TOO_LARGE: Final = (
    b"431 Request Header Fields Too Large",
    b"the head of a request may have at most 16 KiB and 500 headers: send fewer cookies\n",
)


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
        *((b"server", SERVER), (b"connection", b"close")),
        *cors_headers(request),
        (b"content-length", b"%d" % len(text)),
    )
    lines = [b"HTTP/1.1 " + status, *(b"%b: %b" % header for header in headers)]
    return b"\r\n".join([*lines, b"", text])


def answer(request: Request, code: int, text: bytes, headers: Headers = PLAIN_TEXT) -> int:
    """Send a complete response with the given headers; for HEAD, omit the body.

    :return: the value that ``render`` must return.
    """
    request.setResponseCode(code)
    for name, value in (*headers, (b"content-length", b"%d" % len(text))):
        request.setHeader(name, value)
    request.write(b"" if request.method == b"HEAD" else text)
    request.finish()
    return NOT_DONE_YET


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
    return [one.strip().removeprefix(b"W/").strip(b'"') for one in text.split(b",") if one.strip()]
