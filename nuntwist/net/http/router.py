"""Routes the requests of the HTTP port by path and method, and checks their host and origin.

A request for data (REST, or classic commands in a POST) gets 403 if it comes from a web page whose
origin is not allowed, and 429 if its address has too many connections.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request

from nuntwist.app.routes.runner import Routes
from nuntwist.base.addresses import UNIX
from nuntwist.errors import ErrorKind
from nuntwist.files.transfers import FileTransfers
from nuntwist.files.upload_limits import CHUNK_BYTES
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.accounts_proxy import ACCOUNTS_ROOT, MAX_BODY, AccountsProxy
from nuntwist.net.http.app_routes import (
    find_endpoints,
    public_host,
    report_misdirected,
    serve_route,
)
from nuntwist.net.http.classic_commands import CommandRequest, begins_with_command
from nuntwist.net.http.console import CONSOLE, console_paths, console_response
from nuntwist.net.http.nuntwist_js import MODULES, module_response
from nuntwist.net.http.openapi import OPENAPI, OPENAPI_HEADERS, describe
from nuntwist.net.http.public_dir import PublicFiles
from nuntwist.net.http.request import HttpRequest, count_client
from nuntwist.net.http.responses import cors_headers, refuse_for_now, send_file, send_response
from nuntwist.net.http.rest import PREFLIGHT as REST_PREFLIGHT
from nuntwist.net.http.rest import RestApi
from nuntwist.net.http.rest_session import Problem
from nuntwist.net.http.uploads import FILES_ROOT, FileRequest
from nuntwist.net.origins import FOREIGN_HOST, FOREIGN_ORIGIN, NULL, Origins, sent_origin
from nuntwist.pipeline.pipeline import Pipeline

REST_HEADERS: Final = (
    (b"access-control-expose-headers", b"etag"),
    (b"cache-control", b"no-cache"),
    (b"x-content-type-options", b"nosniff"),
)
USAGE: Final = b"POST commands, or GET / for a page\n"
FULL: Final = b"The server is full at the moment. Try again in a few seconds.\n"
FOREIGN_ROUTE_HOST: Final = (
    "routes do not respond to this host; name it with nun-db dev --allow-host, or in"
    " NUN_ROUTE_HOSTS"
)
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
    :param public: the directory whose files are served; None for none.
    :param local_only: whether to accept only web pages from this machine; true for a node without
        admin credentials.
    :param routes: the routes of applications, which take precedence over public files.
    :param route_hosts: the host names under which routes may be requested; empty for all.
    :param transfers: stores and reads uploaded files.
    :param accounts: forwards ``/accounts/*``, and takes precedence over routes.
    """

    isLeaf = True

    def __init__(
        self,
        pipeline: Pipeline,
        origins: Sequence[str] = (),
        others: Mapping[bytes, Callable[[Request], int]] | None = None,
        public: str | None = None,
        local_only: bool = False,
        routes: Routes | None = None,
        route_hosts: Sequence[str] = (),
        transfers: FileTransfers | None = None,
        accounts: AccountsProxy | None = None,
    ) -> None:
        super().__init__()
        self.rest = RestApi(pipeline)
        self._files = None if public is None else PublicFiles(public, pipeline.scheduler)
        self._pipeline = pipeline
        self.origins = Origins(origins, local_only)
        self._others = others or {}
        self._routes = routes
        self._transfers = transfers
        self._accounts = accounts
        self._route_hosts = Origins(route_hosts, local_only=bool(route_hosts))

    def early_refusal(self, unparsed: int, is_at_capacity: bool) -> bytes | None:
        """Call ``AccountsProxy.early_refusal``, if this node has that proxy."""
        return self._accounts.early_refusal(unparsed, is_at_capacity) if self._accounts else None

    def route_limit(self, method: bytes, target: bytes) -> int | None:
        """Return the maximum body size of an upload's chunk, of a request for accounts, or of the
        route that handles a URL; None for any other URL."""
        if target.startswith(FILES_ROOT):
            return CHUNK_BYTES
        if self._accounts and target.startswith(ACCOUNTS_ROOT):
            return MAX_BODY
        endpoint = find_endpoints(self._routes, target).get(method.decode("latin-1"))
        return None if endpoint is None else endpoint.route.max_bytes

    @cached_property
    def _description(self) -> bytes:
        return describe(self._pipeline.dispatcher.registry.methods)

    def render(self, request: Any) -> Any:
        method = request.method
        path = request.path
        if path in self._others:
            return self._others[path](request)
        asked = (request.getHeader(b"host") or b"").decode("latin-1")
        if self._accounts and request.target.startswith(ACCOUNTS_ROOT):
            behind, peer = _client_of(request)
            if not count_client(request, behind):
                return refuse_for_now(request, 429, FULL)
            return self._accounts.render(request, peer)
        if self._routes and (endpoints := find_endpoints(self._routes, request.target)):
            if not self._route_hosts.admit_host(asked):
                return _refuse_host(request, asked, is_rest=False, reason=FOREIGN_ROUTE_HOST)
            behind, peer = _client_of(request)
            if not count_client(request, behind):
                return refuse_for_now(request, 429, FULL)
            return serve_route(self._routes, endpoints, request, peer, self.origins)
        is_rest = path.startswith(b"/v1/") and path != OPENAPI
        if not self.origins.admit_host(asked, request.isSecure()):
            return _refuse_host(request, asked, is_rest)
        if self._transfers is not None and path.startswith(FILES_ROOT):
            behind, peer = _client_of(request)
            FileRequest(request, self._transfers, self._pipeline, peer).render(behind)
            return NOT_DONE_YET
        is_preflight = method == b"OPTIONS" and request.getHeader(b"origin") is not None
        if not is_rest and (refusal := self._misdirected(request)) is not None:
            return _refuse(request, *refusal)
        if is_rest or is_preflight or method == b"POST":
            return self._admit(request, asked, is_rest)
        if method not in (b"GET", b"HEAD"):
            request.setHeader(b"allow", METHODS)
            return _refuse(request, 405, b"this method is not supported: " + USAGE)
        return self._get(request)

    def _get(self, request: HttpRequest) -> int:
        """Respond with a built-in file, or with one of the public directory."""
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
        if self._files is not None:
            if not count_client(request, _client_of(request)[0]):
                return refuse_for_now(request, 429, FULL)
            if self._files.serve(request):
                return NOT_DONE_YET
        if path == b"/":
            return send_file(request, *console_response(CONSOLE))
        return _refuse(request, 404, b"nothing here: " + USAGE)

    def _misdirected(self, request: HttpRequest) -> tuple[int, bytes] | None:
        """Return the status and the text with which a node with an application refuses a write
        that is neither for a route nor classic commands; None for any other request.

        The classic dialect responds with 200 even to an unknown command, so the sender of a
        webhook with a mistyped URL would never retry it.
        """
        if self._routes is None or not self._routes.has_application:
            return None
        if request.method in (b"GET", b"HEAD", b"OPTIONS"):
            return None
        content: Any = request.content
        if request.path != b"/":
            refusal = 404, b"no route has this path\n"
        elif request.method != b"POST":
            request.setHeader(b"allow", METHODS)
            refusal = 405, b"this method is not supported: " + USAGE
        elif begins_with_command(content.getvalue(), self._pipeline.dispatcher.registry.commands):
            return None
        else:
            refusal = 400, b"unknown command: this path accepts only classic commands\n"
        report_misdirected(self._routes, request, _client_of(request)[1])
        return refusal

    def _admit(self, request: HttpRequest, asked: str, is_rest: bool) -> int:
        """Check the origin of a REST request or a POST of commands. Then run the request, or
        respond to it if it is a CORS preflight.

        :param asked: the request's Host header.
        """
        channel: Any = request.channel
        policy: ConnectionPolicy = channel.site.policy
        headers = request.requestHeaders
        behind, peer = _client_of(request)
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
        if not count_client(request, behind):
            return refuse_for_now(request, 429, FULL)
        assert request.content is not None
        CommandRequest(request, self._pipeline, peer).run(request.content.read())
        return NOT_DONE_YET


def _client_of(request: Request) -> tuple[str | None, str]:
    """Return the client address reported by a trusted proxy (or None), and the address to log."""
    channel: Any = request.channel
    # A unix socket has no host.
    host = getattr(request.getClientAddress(), "host", None)
    forwarded = request.requestHeaders.getRawHeaders(b"x-forwarded-for", [])
    behind = channel.site.policy.client_behind(host, forwarded)
    return behind, behind or host or UNIX


def _refuse_host(request: Request, asked: str, is_rest: bool, reason: str = FOREIGN_HOST) -> int:
    channel: Any = request.channel
    client = f"{_client_of(request)[1]}, for the host {asked:.100}"
    channel.site.policy.report("pages_refused", client, reason)
    if not is_rest:
        return _refuse(request, 403, reason.encode() + b"\n")
    Problem.of(ErrorKind.FORBIDDEN, reason).send(request)
    return NOT_DONE_YET


def _refuse(request: Request, code: int, text: bytes) -> int:
    return send_response(request, code, text, cors_headers(request))
