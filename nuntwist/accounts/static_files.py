"""Serves the style sheet and the script of the forms.

They are files, so that a Content Security Policy needs no ``unsafe-inline``. They are served in
front of Django and of the rate limits, because sending one costs no more than a refusal would.
"""

import hashlib
from collections.abc import Iterable
from pathlib import Path
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

_FOLDER = Path(__file__).with_name("static")
_FILES = {
    f"/accounts/{name}": (f"{media_type}; charset=utf-8", (_FOLDER / name).read_bytes())
    for name, media_type in (("forms.css", "text/css"), ("forms.js", "text/javascript"))
}
VERSION = hashlib.blake2s(b"".join(body for _, body in _FILES.values()), digest_size=6).hexdigest()
"""The query of the files' URLs. It changes with their contents, so browsers can cache them."""


def serve_static_files(application: WSGIApplication) -> WSGIApplication:
    """Respond to the requests for these files, and pass all others to the application."""

    def respond(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        file = _FILES.get(environ["PATH_INFO"])
        if file is None or environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            return application(environ, start_response)
        content_type, body = file
        # During an upgrade, the form may have come from a server with other files.
        is_current = environ.get("QUERY_STRING") == VERSION
        headers = [
            ("Content-Type", content_type),
            ("Content-Length", str(len(body))),
            ("Cache-Control", "max-age=31536000, immutable" if is_current else "no-cache"),
            ("X-Content-Type-Options", "nosniff"),
        ]
        start_response("200 OK", headers)
        return [body] if environ["REQUEST_METHOD"] == "GET" else []

    return respond
