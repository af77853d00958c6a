"""Filters the headers and cookies of a request. A new one must be listed here to reach Django.

Several parsers of waitress, Django and Python take seconds for a crafted header, and no other
thread runs meanwhile. So the head of each request is first reduced to what this server uses.
"""

import re
from typing import override

from waitress.parser import HTTPRequestParser, ParsingError

MAX_HEADERS = 200
MAX_PATH_BYTES = 200
MAX_HEADER_BYTES = 500
"""The limit for the part of a header that this server uses, except for its cookies."""
_REQUEST_LINE = re.compile(rf"[A-Z]+ /[!->@-~]{{0,{MAX_PATH_BYTES - 1}}}(\?[!-~]*+)? HTTP/1\.[01]")
_HEADER_LINE = re.compile(r"([\w!#$%&'*+.^`|~-]++):([^\r\n]*+)", re.ASCII)
_UNCHANGED_HEADERS = (
    "connection",
    "content-length",
    "expect",
    "host",
    "origin",
    "transfer-encoding",
    "x-csrftoken",
    "x-forwarded-proto",
)
_OWN_COOKIE = re.compile(
    r""";[ ]*+ (
        (?:__Host-)?session=[a-z0-9]{32}
        | csrftoken=[A-Za-z0-9]{32}
        | (?:__Host-)?(?:guest|unverified-guests|messages)=[\w.:|-]{1,2048}+
    ) (?=[ ]*+;)""",
    re.ASCII | re.VERBOSE,
)


def reduce_head(head: str) -> str:
    """Return the request line and the headers of a request, with only what this server uses.

    :raises ParsingError: the head is malformed, or exceeds a limit. Waitress then sends 400.
    """
    # Waitress replaces an oversized head with one that lacks the final empty line.
    request_line, *lines = head.removesuffix("\r\n").removesuffix("\r\n").split("\r\n")
    if not _REQUEST_LINE.fullmatch(request_line):
        raise ParsingError(f"A request needs HTTP/1.1, and a path of up to {MAX_PATH_BYTES} bytes.")
    if len(lines) > MAX_HEADERS:
        raise ParsingError(f"A request may have {MAX_HEADERS} headers.")
    headers: dict[str, list[str]] = {}
    for line in lines:
        # Skipping a malformed line could make the proxy and this server disagree about the body.
        header = _HEADER_LINE.fullmatch(line)
        if header is None:
            raise ParsingError("A header is malformed.")
        headers.setdefault(header[1].lower(), []).append(header[2].strip(" \t"))
    cookies = _own_cookies(";".join(headers.pop("cookie", [])))
    reduced = [request_line, f"cookie:{cookies}"]
    for name, values in headers.items():
        value = _used_part(name, ", ".join(values))
        if value is None:
            continue
        if len(value) > MAX_HEADER_BYTES:
            raise ParsingError(f"The header {name} may have {MAX_HEADER_BYTES} bytes.")
        reduced.append(f"{name}:{value}")
    return "\r\n".join(reduced) + "\r\n\r\n"


def _used_part(name: str, value: str) -> str | None:
    """Return the part of a header that this server uses; None if it does not use the header."""
    if name == "content-type":
        # Forms are always in UTF-8, but Django would use any codec that a parameter names.
        return value.partition(";")[0]
    if name in ("x-forwarded-for", "x-forwarded-host"):
        # The proxy has added the last entry, and the client may have sent the others.
        return value.rpartition(",")[2].lstrip(" \t")
    if name in ("referer", "user-agent"):
        # Only the referrer's origin is checked, and only the start of the user agent is stored.
        return value[:MAX_HEADER_BYTES]
    return value if name in _UNCHANGED_HEADERS else None


def _own_cookies(header: str) -> str:
    """Return a Cookie header with only the cookies that this server can have set. The values are
    checked too, because another program on the domain may use the same names."""
    cookies = _OWN_COOKIE.findall(f";{header};")
    # As in Django, the last cookie of a name counts.
    by_name = {cookie.partition("=")[0]: cookie for cookie in cookies}
    return "; ".join(by_name.values())


class ReducingParser(HTTPRequestParser):
    """The request parser of waitress, behind :func:`reduce_head`."""

    @override
    def parse_header(self, header_plus: bytes) -> None:
        """Parse the request line and the headers."""
        head = reduce_head(header_plus.decode("latin-1"))
        super().parse_header(head.encode("latin-1"))
