"""Serves the JavaScript client as ``/nuntwist.js``, and its types as ``/nuntwist.d.ts``.

The client loads ``/nuntwist-cache.js`` when an application enables the cache. A page with accounts
imports ``/nuntwist-accounts.js``, which imports the client.
"""

import functools
import re
from importlib.resources import files
from typing import Final

from rjsmin import jsmin

from nuntwist.net.http.responses import Headers

MODULES: Final = {
    b"/nuntwist.js": "text/javascript; charset=utf-8",
    b"/nuntwist-cache.js": "text/javascript; charset=utf-8",
    b"/nuntwist-accounts.js": "text/javascript; charset=utf-8",
    b"/nuntwist.d.ts": "text/plain; charset=utf-8",
}
"""The content types of the JavaScript client and of its type declarations, by URL path."""

_IMPORT: Final = re.compile(rb'^import (?:type )?\{[^}]*\} from "\./(\w+)\.js";\n', re.MULTILINE)
_EXPORT: Final = re.compile(rb"^export (?:\{\};)?", re.MULTILINE)


def joined(template: str, entry: str = "nuntwist") -> bytes:
    """Bundle a module (or its types) with its imports, so that a page needs one request.

    Each file is placed after the files that it imports, and only the entry file keeps its exports.
    This relies on imports of the form ``import { name } from "./file.js"``, and on top-level names
    being unique across the files.

    :param template: the path of a file in ``nuntwist/web``, with ``{}`` for its name.
    :param entry: the name of the module.
    """
    texts: dict[str, bytes] = {}

    def add(name: str) -> None:
        text = files("nuntwist.web").joinpath(template.format(name)).read_text("utf-8").encode()
        for imported in _IMPORT.findall(text):
            # Skip the entry file, to avoid endless recursion: the type declarations for schemas
            # import it, and it imports them.
            if imported.decode() not in (entry, *texts):
                add(imported.decode())
        texts[name] = _IMPORT.sub(b"", text)

    add(entry)
    *parts, module = texts.values()
    return b"".join(_EXPORT.sub(b"", part) for part in parts) + module


@functools.cache
def module_response(path: bytes) -> tuple[bytes, Headers]:
    """Return the body and headers for a path in :data:`MODULES`; any origin may load it."""
    # Minifying halves the size. The type declarations keep their comments, for editors.
    if path == b"/nuntwist.js":
        # Import the cache module under a prefixed name, so that an application can serve its own
        # ``/cache.js`` from the public directory.
        text = jsmin(joined("{}.js")).replace(b'"./cache.js"', b'"./nuntwist-cache.js"')
        text = text.replace(b"SERVED_URL=undefined", b"SERVED_URL=import.meta.url")
    elif path == b"/nuntwist-cache.js":
        text = jsmin(joined("{}.js", "cache"))
    elif path == b"/nuntwist-accounts.js":
        text = jsmin(files("nuntwist.web").joinpath("accounts.js").read_bytes())
    else:
        text = joined("types/{}.d.ts")
    headers = (
        (b"content-type", MODULES[path].encode()),
        (b"cache-control", b"no-cache"),
        (b"access-control-allow-origin", b"*"),
        (b"cross-origin-resource-policy", b"cross-origin"),
    )
    return text, headers
