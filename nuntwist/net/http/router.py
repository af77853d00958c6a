"""Routes the requests of the HTTP port by path and method, and checks their host and origin.

A request for data (REST, or classic commands in a POST) gets 403 if it comes from a web page whose
origin is not allowed, and 429 if its address has too many connections. The handlers of the
application layer precede REST; see :mod:`nuntwist.net.http.handlers`.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, override

from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request

from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.errors import ErrorKind
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.classic_commands import CommandRequest, begins_with_command
from nuntwist.net.http.console import CONSOLE, console_paths, console_response
from nuntwist.net.http.nuntwist_js import MODULES, module_response
from nuntwist.net.http.openapi import OPENAPI, OPENAPI_HEADERS, describe
from nuntwist.net.http.request import HttpRequest, client_of, count_client, public_host
from nuntwist.net.http.responses import cors_headers, refuse_for_now, send_file, send_response
from nuntwist.net.http.rest import PREFLIGHT as REST_PREFLIGHT
from nuntwist.net.http.rest import RestApi
from nuntwist.net.http.rest_session import Problem
from nuntwist.net.origins import FOREIGN_HOST, FOREIGN_ORIGIN, NULL, Origins, sent_origin

REST_HEADERS: Final = (
    (b"access-control-expose-headers", b"etag"),
    (b"cache-control", b"no-cache"),
    (b"x-content-type-options", b"nosniff"),
)
USAGE: Final = b"POST commands, or GET / for a page\n"
FULL: Final = b"The server is full at the moment. Try again in a few seconds.\n"
METHODS: Final = b"GET, HEAD, POST"
"""The HTTP methods that are allowed outside the REST API."""
PREFLIGHT: Final = (
    (b"access-control-allow-methods", METHODS),
    # Do not allow X-Forwarded-For: a browser on a trusted proxy's machine could forge addresses.
    (b"access-control-allow-headers", b"content-type"),
    # Browsers may cache this for two hours. Each request is checked anyway, so a changed list of
    # origins takes effect at once.
    (b"access-control-max-age", b"7200"),
)
"""The response headers for a CORS preflight (https://fetch.spec.whatwg.org/#http-cors-protocol).

Credentials are never allowed: the node uses no cookies, and a client has to send the token
itself."""


class HttpResource(Resource):
    """The root resource of the HTTP port, which routes every request.

    :param origins: the allowed origins of web pages, in lower case; empty if none are configured.
    :param others: handlers for additional paths, such as ``/metrics``; they skip the origin checks.
    :param local_only: whether to accept only web pages from this machine; true for a node without
        admin credentials.
    """

    isLeaf = True

    def __init__(
        self,
        pipeline: Pipeline,
        origins: Sequence[str] = (),
        others: Mapping[bytes, Callable[[Request], int]] | None = None,
        local_only: bool = False,
    ) -> None:
        super().__init__()
        self.rest = RestApi(pipeline)
        self._pipeline = pipeline
        self.origins = Origins(origins, local_only)
        self._others = others or {}

    @cached_property
    def _description(self) -> bytes:
        return describe(self._pipeline.dispatcher.registry.methods)

    @override
    def render(self, request: Any) -> Any:
        method = request.method
        path = request.path
        if path in self._others:
            return self._others[path](request)
        asked = (request.getHeader(b"host") or b"").decode("latin-1")
        is_own_host = self.origins.admit_host(asked, request.isSecure())
        for handler in request.channel.site.handlers:
            is_offered = is_own_host or handler.accepts_foreign_hosts
            if is_offered and (result := handler.render(request)) is not None:
                return result
        is_rest = is_rest_path(path)
        if not is_own_host:
            return refuse_host(request, asked, is_rest)
        is_preflight = method == b"OPTIONS" and request.getHeader(b"origin") is not None
        if is_rest or is_preflight or method == b"POST":
            return self._admit(request, asked, is_rest)
        if method not in (b"GET", b"HEAD"):
            return refuse_method(request)
        return self._get(request)

    def _get(self, request: HttpRequest) -> int:
        """Respond with a built-in file."""
        path = request.path
        if path == OPENAPI:
            return send_file(request, self._description, OPENAPI_HEADERS)
        if path in MODULES:
            return send_file(request, *module_response(path))
        if path in console_paths():
            return send_file(request, *console_response(path))
        if path == CONSOLE + b"/":
            # Redirect to /console: the page's URLs are relative, so that a proxy may add a prefix,
            # and they would resolve wrongly with a trailing slash.
            return send_response(request, 308, b"", ((b"location", b".." + CONSOLE),))
        if path == b"/":
            return send_file(request, *console_response(CONSOLE))
        return _refuse(request, 404, b"nothing here: " + USAGE)

    def _admit(self, request: HttpRequest, asked: str, is_rest: bool) -> int:
        """Check the origin of a REST request or a POST of commands. Then run the request, or
        respond to it if it is a CORS preflight.

        :param asked: the request's Host header.
        """
        channel: Any = request.channel
        policy: ConnectionPolicy = channel.site.policy
        headers = request.requestHeaders
        behind, peer = client_of(request)
        origin = sent_origin(headers.getRawHeaders(b"origin", []))
        if self.origins.local_only and request.getHeader(b"sec-fetch-site") == b"cross-site":
            # Treat a cross-site request without an Origin header as foreign. An <img> or <script>
            # sends no such header, but the embedding page still learns whether the request
            # succeeded.
            origin = origin or NULL
        admit = self.origins.admit_page if is_rest else self.origins.admit
        if is_rest:
            for name, value in (*cors_headers(request, ()), *REST_HEADERS):
                request.setHeader(name, value)
        has_tls = request.isSecure()
        if not (
            admit(origin, asked, has_tls)
            or admit(origin, public_host(request).decode("latin-1"), has_tls)
        ):
            policy.report("pages_refused", f"{peer}, of the origin {origin!s:.100}", FOREIGN_ORIGIN)
            if not is_rest:
                return _refuse(request, 403, b"pages of this origin may not send commands\n")
            Problem.of(ErrorKind.FORBIDDEN, FOREIGN_ORIGIN).send(request)
            return NOT_DONE_YET
        if is_rest:
            if request.method == b"OPTIONS":
                return send_response(request, 204, b"", REST_PREFLIGHT)
            self.rest.render(request, behind, peer)
            return NOT_DONE_YET
        if request.method == b"OPTIONS":
            return send_response(request, 200, b"", (*cors_headers(request), *PREFLIGHT))
        assert request.content is not None
        body = request.content.read()
        if not count_client(request, behind, may_be_admin=begins_with_command(body, [b"auth"])):
            return refuse_for_now(request, 429, FULL)
        CommandRequest(request, self._pipeline, peer).run(body)
        return NOT_DONE_YET


def is_rest_path(path: bytes) -> bool:
    """Whether a path belongs to the REST API."""
    return path.startswith(b"/v1/") and path != OPENAPI


def is_built_in(path: bytes) -> bool:
    """Whether the database responds to GET for a path, other than ``/``."""
    if path.startswith(b"/v1/") or path in MODULES:
        return True
    return path in console_paths() or path == CONSOLE + b"/"


def refuse_method(request: Request) -> int:
    """Respond with 405 to a method that is allowed only in the REST API, or nowhere."""
    request.setHeader(b"allow", METHODS)
    return _refuse(request, 405, b"this method is not supported: " + USAGE)


def refuse_host(request: Request, asked: str, is_rest: bool, reason: str = FOREIGN_HOST) -> int:
    """Respond with 403 to a request for the host ``asked``, and report it."""
    channel: Any = request.channel
    client = f"{client_of(request)[1]}, for the host {asked:.100}"
    channel.site.policy.report("pages_refused", client, reason)
    if not is_rest:
        return _refuse(request, 403, reason.encode() + b"\n")
    Problem.of(ErrorKind.FORBIDDEN, reason).send(request)
    return NOT_DONE_YET


def _refuse(request: Request, code: int, text: bytes) -> int:
    return send_response(request, code, text, cors_headers(request))
