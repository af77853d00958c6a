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
"""The headers of all answers but files. They hold data of clients, so a browser is to treat them
as text, run nothing and keep nothing."""
SERVER: Final = b"nuntwist"
"""The ``Server`` header; without versions."""
HEAD_TOO_LARGE: Final = (
    b"431 Request Header Fields Too Large",
    b"the head of a request may have at most 16 KiB and 500 headers: send fewer cookies\n",
)


def cors_headers(
    request: Request | None, others: Headers = PLAIN_TEXT
) -> list[tuple[bytes, bytes]]:
    """The headers of an answer that the page which has sent the request may read (CORS).

    Use these only for answers to commands and for errors: a page that is not allowed to send
    commands is answered with an error before anything is run.

    :param request: the request, which may be incomplete; None if nothing of it is known.
    """
    headers = [*others, (b"vary", b"origin")]
    origins = [] if request is None else request.requestHeaders.getRawHeaders(b"origin", [])
    if len(origins) == 1:
        headers.append((b"access-control-allow-origin", origins[0]))
    return headers


def plain_response(status: bytes, text: bytes, request: Request | None = None) -> bytes:
    """An answer to an incomplete or invalid request; the connection is closed after it.

    :param status: the code and the reason phrase.
    :param request: as for :func:`cors_headers`.
    """
    headers = (
        *((b"server", SERVER), (b"connection", b"close")),
        *cors_headers(request),
        (b"content-length", b"%d" % len(text)),
    )
    lines = [b"HTTP/1.1 " + status, *(b"%b: %b" % header for header in headers)]
    return b"\r\n".join([*lines, b"", text])


def answer(request: Request, code: int, text: bytes, headers: Headers = PLAIN_TEXT) -> int:
    """Answer a request. The answer to HEAD has no body.

    :return: the value that ``render`` must return.
    """
    request.setResponseCode(code)
    for name, value in (*headers, (b"content-length", b"%d" % len(text))):
        request.setHeader(name, value)
    request.write(b"" if request.method == b"HEAD" else text)
    request.finish()
    return NOT_DONE_YET


def respond(request: Request, status: int, body: bytes = b"", kind: bytes = b"json") -> None:
    """Answer a request."""
    request.setResponseCode(status)
    if body:
        request.setHeader(b"content-type", b"application/" + kind)
        request.setHeader(b"content-length", b"%d" % len(body))
    request.write(b"" if request.method == b"HEAD" else body)
    request.finish()


def tags_in(request: Request, header: bytes) -> list[bytes]:
    """The versions in ``If-Match`` or ``If-None-Match``. Some proxies mark them as weak."""
    text = b",".join(request.requestHeaders.getRawHeaders(header, []))
    return [one.strip().removeprefix(b"W/").strip(b'"') for one in text.split(b",") if one.strip()]
