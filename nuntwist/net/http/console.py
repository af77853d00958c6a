"""The node's own files for browsers: the console, and the module for pages.

The Content-Security-Policy of the console allows only files of the node and connections to it, and
it forbids turning text into markup. So a script in a stored value cannot run.
"""

from __future__ import annotations

import functools
import gzip
import re
from collections.abc import Iterator
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import PurePosixPath
from typing import Final

from rjsmin import jsmin

Headers = tuple[tuple[bytes, bytes], ...]

MODULES: Final = {
    b"/nuntwist.js": "text/javascript; charset=utf-8",
    b"/nuntwist.d.ts": "text/plain; charset=utf-8",
}
"""The paths of the module and of its types."""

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

_IMPORT: Final = re.compile(rb'^import \{[^}]*\} from "\./(\w+)\.js";\n', re.MULTILINE)
_EXPORT: Final = re.compile(rb"^export (?:\{\};)?", re.MULTILINE)


def _joined(template: str) -> bytes:
    """Join the module and the files that it imports, so that a page needs one request.

    Each file follows those that it imports, and only the module keeps its exports. This relies on
    plain ``import { name } from "./file.js"`` and on top-level names that differ between the files.

    :param template: the path of a file in ``nuntwist/web``, with ``{}`` for its name.
    """
    texts: dict[str, bytes] = {}

    def add(name: str) -> None:
        text = files("nuntwist.web").joinpath(template.format(name)).read_text("utf-8").encode()
        for imported in _IMPORT.findall(text):
            if imported.decode() not in texts:
                add(imported.decode())
        texts[name] = _IMPORT.sub(b"", text)

    add("nuntwist")
    *parts, module = texts.values()
    return b"".join(_EXPORT.sub(b"", part) for part in parts) + module


@functools.cache
def module_response(path: bytes) -> tuple[bytes, Headers]:
    """The body and the headers of one of :data:`MODULES`; pages of any origin may load it."""
    if path.endswith(b".js"):
        # Comments and white space are half of the size. The type declarations keep the comments.
        text: bytes = jsmin(_joined("{}.js"))
    else:
        text = _joined("types/{}.d.ts")
    headers = (
        (b"content-type", MODULES[path].encode()),
        (b"cache-control", b"no-cache"),
        (b"access-control-allow-origin", b"*"),
        (b"cross-origin-resource-policy", b"cross-origin"),
    )
    return text, headers


@functools.cache
def console_paths() -> frozenset[bytes]:
    """Return the paths of the console: that of its page, and those of the files that it loads."""
    return frozenset([CONSOLE, *_loaded_files(files("nuntwist.web") / "console", CONSOLE)])


def _loaded_files(folder: Traversable, path: bytes) -> Iterator[bytes]:
    for file in folder.iterdir():
        if file.is_dir():
            yield from _loaded_files(file, path + b"/" + file.name.encode())
        elif file.name.endswith((".js", ".css", ".svg")):
            yield path + b"/" + file.name.encode()


@functools.cache
def console_response(path: bytes, compressed: bool = False) -> tuple[bytes, Headers]:
    """Return the body and the headers of one of :func:`console_paths`.

    :param compressed: whether the client accepts gzip.
    """
    name = "console/index.html" if path == CONSOLE else path.decode().removeprefix("/")
    body = files("nuntwist.web").joinpath(name).read_bytes()
    headers = (
        (b"Content-Type", _CONSOLE_TYPES[PurePosixPath(name).suffix]),
        # The page holds the admin's password, so it must not stay in the back/forward cache.
        (b"Cache-Control", b"no-store"),
        (b"Vary", b"Accept-Encoding"),
        (b"X-Content-Type-Options", b"nosniff"),
        (b"Referrer-Policy", b"no-referrer"),
        (b"Cross-Origin-Resource-Policy", b"same-origin"),
        # A page of the public directory has the same origin, and must get no handle on the window.
        (b"Cross-Origin-Opener-Policy", b"noopener-allow-popups"),
        (b"Content-Security-Policy", _CONSOLE_POLICY),
    )
    if compressed:
        return gzip.compress(body, mtime=0), (*headers, (b"Content-Encoding", b"gzip"))
    return body, headers
