"""Serves the files of the admin console, at ``/console``.

The Content-Security-Policy of the console allows only files of the node and connections to it, and
it forbids turning text into markup. So a script in a stored value cannot run.
"""

import functools
from collections.abc import Iterator
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import PurePosixPath
from typing import Final

from nuntwist.net.http.responses import Headers

CONSOLE: Final = b"/console"
"""The path of the console's page."""
_CONSOLE_TYPES: Final = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
}
_CONSOLE_POLICY: Final = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
    b" base-uri 'none'; form-action 'none'; frame-ancestors 'none';"
    b" require-trusted-types-for 'script'; trusted-types 'none'"
)
_DOCUMENT_HEADERS: Final = (
    # Pages in the public directory have the same origin as the console. Prevent them from getting a
    # reference to the console's browser window, through which they could read it.
    (b"Cross-Origin-Opener-Policy", b"noopener-allow-popups"),
    (b"Content-Security-Policy", _CONSOLE_POLICY),
)
"""The headers that apply to a document. A browser ignores them on its scripts and style sheets."""


@functools.cache
def console_paths() -> frozenset[bytes]:
    """Return the URL paths of the admin console: its HTML page, and the files that the page
    loads."""
    return frozenset([CONSOLE, *_loaded_files(files("nuntwist.web") / "console", CONSOLE)])


def _loaded_files(folder: Traversable, path: bytes) -> Iterator[bytes]:
    for file in folder.iterdir():
        if file.is_dir():
            yield from _loaded_files(file, path + b"/" + file.name.encode())
        elif file.name.endswith((".js", ".css", ".svg")):
            yield path + b"/" + file.name.encode()


@functools.cache
def console_response(path: bytes) -> tuple[bytes, Headers]:
    """Return the body and the headers of one of :func:`console_paths`."""
    name = "console/index.html" if path == CONSOLE else path.decode().removeprefix("/")
    body = files("nuntwist.web").joinpath(name).read_bytes()
    suffix = PurePosixPath(name).suffix
    headers: Headers = (
        (b"Content-Type", _CONSOLE_TYPES[suffix]),
        # The page holds the admin's password, so it must not stay in the back/forward cache.
        (b"Cache-Control", b"no-store"),
        (b"X-Content-Type-Options", b"nosniff"),
        (b"Referrer-Policy", b"no-referrer"),
        (b"Cross-Origin-Resource-Policy", b"same-origin"),
    )
    if suffix in (".js", ".css"):
        return body, headers
    return body, (*headers, *_DOCUMENT_HEADERS)
