"""Passes an HTTP request to a route of an application, and sends its response.

Routes are public, so the origin of the request is not checked. But only the pages of the origins in
NUN_ALLOWED_ORIGINS get the CORS headers that let them read a response.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, override
from urllib.parse import unquote

from msgspec import json
from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure
from twisted.web.server import NOT_DONE_YET

from nuntwist.app.routes.matching import Endpoint
from nuntwist.app.routes.messages import WITHOUT_BODY, Request, Response
from nuntwist.app.routes.runner import Routes
from nuntwist.base.fair_limiter import Overloaded
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.jsonrpc import methods
from nuntwist.core.protocol.jsonrpc.parameters import LoginParams
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.access.tokens.user_ids import anonymous_secret
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.classic_commands import begins_with_command
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.net.http.request import (
    HttpRequest,
    client_of,
    count_client,
    public_host,
    public_scheme,
)
from nuntwist.net.http.responses import PLAIN_TEXT, cors_headers, refuse_for_now, send_response
from nuntwist.net.http.rest_session import HttpExchange, Problem
from nuntwist.net.http.router import FULL, is_rest_path, refuse_host, refuse_method
from nuntwist.net.origins import FOREIGN_ORIGIN, Origins, sent_origin

FOREIGN_ROUTE_HOST: Final = (
    "routes do not respond to this host; name it with nun-db dev --allow-host, or in"
    " NUN_ROUTE_HOSTS"
)


class RouteHandler(HttpHandler):
    """Takes the requests whose path has a route.

    :param origins: the allowed origins of web pages.
    :param hosts: the host names under which routes may be requested; empty for all.
    """

    accepts_foreign_hosts = True

    def __init__(self, routes: Routes, origins: Sequence[str], hosts: Sequence[str]) -> None:
        self._routes = routes
        self._origins = Origins(origins)
        self._hosts = Origins(hosts, local_only=bool(hosts))

    @override
    def render(self, request: HttpRequest) -> int | None:
        endpoints = self._find(request.target)
        if not endpoints:
            return None
        host = (request.getHeader(b"host") or b"").decode("latin-1")
        if not self._hosts.admit_host(host):
            return refuse_host(request, host, is_rest=False, reason=FOREIGN_ROUTE_HOST)
        behind, peer = client_of(request)
        if not count_client(request, behind):
            return refuse_for_now(request, 429, FULL)
        return _serve_route(self._routes, endpoints, request, peer, self._origins)

    @override
    def body_limit(self, method: bytes, target: bytes) -> int | None:
        endpoint = self._find(target).get(method.decode("latin-1"))
        return None if endpoint is None else endpoint.route.max_bytes

    @override
    async def finish(self) -> None:
        await self._routes.drain()

    def _find(self, target: bytes) -> Mapping[str, Endpoint]:
        """Return the routes for a request's URL path, by method."""
        if target.startswith(b"/v1/"):
            return {}
        return self._routes.table.find(_path_of(target))


class MisdirectedWrites(HttpHandler):
    """Refuses a write that no route has taken, unless it is REST or classic commands.

    The classic dialect responds with 200 even to an unknown command, so the sender of a webhook
    with a mistyped URL would never retry it.
    """

    def __init__(self, routes: Routes, registry: Registry) -> None:
        self._routes = routes
        self._commands = registry.commands

    @override
    def render(self, request: HttpRequest) -> int | None:
        if request.method in (b"GET", b"HEAD", b"OPTIONS") or is_rest_path(request.path):
            return None
        content: Any = request.content
        is_classic = request.method == b"POST" and request.path == b"/"
        if is_classic and begins_with_command(content.getvalue(), self._commands):
            return None
        _report_misdirected(self._routes, request, client_of(request)[1])
        if is_classic:
            text = b"unknown command: this path accepts only classic commands\n"
            return send_response(request, 400, text, cors_headers(request))
        if request.path == b"/":
            return refuse_method(request)
        return send_response(request, 404, b"no route has this path\n", cors_headers(request))


def _report_misdirected(routes: Routes, request: HttpRequest, peer: str) -> None:
    """Count and log a request that no route accepts, with the route that it probably meant."""
    path = _path_of(request.target)
    similar = routes.table.most_similar(path)
    advice = f"the most similar route is {similar}" if similar else "the application has no routes"
    sender = f"{peer}, with {request.method.decode('latin-1'):.10} {path!r:.100}"
    request.channel.site.policy.report("misdirected", sender, advice)


def _serve_route(
    routes: Routes,
    endpoints: Mapping[str, Endpoint],
    request: HttpRequest,
    peer: str,
    origins: Origins,
) -> int:
    """Call the application's handler for an HTTP request, and send the response when it returns.

    :param peer: the address of the client.
    :return: the value that ``render`` must return.
    """
    method = request.method.decode("latin-1")
    origin = sent_origin(request.requestHeaders.getRawHeaders(b"origin", []))
    is_preflight = method == "OPTIONS" and bool(request.getHeader(b"access-control-request-method"))
    request.setHeader(b"vary", b"origin")
    if origin is not None and origins.is_listed(origin):
        request.setHeader(b"access-control-allow-origin", origin)
        request.setHeader(b"access-control-expose-headers", b"*")
        if is_preflight:
            _allow_request(request, endpoints)
    if is_preflight and method not in endpoints:
        if origins.is_listed(origin):
            return send_response(request, 200, b"")
        sender = f"{peer}, of the origin {origin!s:.100}"
        request.channel.site.policy.report("pages_refused", sender, FOREIGN_ORIGIN)
        return send_response(request, 403, FOREIGN_ORIGIN.encode() + b"\n")
    if method not in endpoints:
        _report_misdirected(routes, request, peer)
        allowed = ", ".join(endpoints).encode()
        text = b"this path accepts only %b\n" % allowed
        return send_response(request, 405, text, (*PLAIN_TEXT, (b"allow", allowed)))
    path = _path_of(request.target)
    if "\0" in path or "//" in path or not {".", ".."}.isdisjoint(path.split("/")):
        # The handler may build a file name or a URL from the path, so the path must not escape from
        # the route's prefix.
        return send_response(
            request,
            400,
            b"a path may have no empty segment, no dot segment and no NUL\n",
            PLAIN_TEXT,
        )
    assert request.content is not None
    given = Request(
        method=method,
        path=path,
        query_string=request.target.partition(b"?")[2].decode(errors="replace"),
        headers=[
            (name.decode("latin-1"), value.decode("latin-1"))
            for name, values in request.requestHeaders.getAllRawHeaders()
            for value in values
        ],
        body=request.content.read(),
        address=peer,
        url=_public_url(request),
    )
    endpoint = endpoints[method]

    def run_as(principal: Principal) -> None:
        if principal.is_visitor:
            given.user = principal.name
            given.roles = tuple(map(bytes.decode, principal.roles))
            given.claims = json.decode(principal.claims or b"{}")
        _run(routes, endpoint, request, given)

    if token := _visitor_token(given):
        _Authentication(request, peer, run_as).verify(endpoint.database, token)
    else:
        run_as(Principal())
    return NOT_DONE_YET


def _allow_request(request: HttpRequest, endpoints: Mapping[str, Endpoint]) -> None:
    """Set the headers of the response to a CORS preflight."""
    asked = request.getHeader(b"access-control-request-headers") or b""
    names = (name.strip() for name in asked.lower().split(b","))
    # A browser on the machine of a trusted proxy could forge its address.
    allowed = (name for name in names if not name.startswith(b"x-forwarded-"))
    request.setHeader(b"access-control-allow-headers", b", ".join(allowed))
    request.setHeader(b"access-control-allow-methods", ", ".join(endpoints))
    request.setHeader(b"access-control-max-age", b"7200")


class _Authentication(HttpExchange):
    """A session that only logs in, to learn whose token a request has.

    :param proceed: gets the principal, which is empty unless the token is that of a visitor who is
        not banned. It is not called if the node cannot decide that now; the client is then told to
        retry.
    """

    def __init__(
        self, request: HttpRequest, peer: str, proceed: Callable[[Principal], None]
    ) -> None:
        super().__init__(request, request.channel.site.pipeline, peer)
        self._proceed = proceed
        self._outcome: Principal | Error = Error(ErrorKind.UNAVAILABLE, b"the session was ended")

    def verify(self, database: bytes, token: str) -> None:
        self.request.notifyFinish().addErrback(self._connection_lost)
        credentials = LoginParams(database.decode(), token=token)
        self.send(methods.login(credentials, may_be_new=False, is_optional=True))
        self.resume_reading()

    def _connection_lost(self, reason: Failure) -> None:
        if not self.is_over:
            self.finished()

    @override
    def on_response(self, call: Call, result: Any) -> None:
        if not isinstance(result, Error):
            self._outcome = self._visitor()
        elif result.kind in (ErrorKind.UNAVAILABLE, ErrorKind.RATE_LIMITED):
            self._outcome = result
        else:
            self._outcome = Principal()

    def _visitor(self) -> Principal | Error:
        policy = self.session.identity.policy
        if not isinstance(policy, VisitorPolicy):
            return Principal()
        try:
            return policy.effective_principal()
        except CommandError as error:
            return error.error

    @override
    def respond(self) -> None:
        self.finished()
        channel: Any = self.request.channel
        channel.session = None
        if isinstance(self._outcome, Error):
            Problem(self._outcome).send(self.request)
        else:
            self._proceed(self._outcome)


def _visitor_token(request: Request) -> str | None:
    """Return the bearer token if it is a JWT or an anonymous token. Any other is left to the route,
    because it may be the secret of a webhook."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    token = token.strip()
    is_jwt = token.startswith("ey") and token.count(".") == 2
    if scheme.lower() == "bearer" and (is_jwt or anonymous_secret(token.encode())):
        return token
    return None


def _public_url(request: HttpRequest) -> str:
    """Return the URL as the client has written it, since a signature may cover these bytes."""
    scheme = public_scheme(request)
    host = public_host(request) or b"localhost"
    url = b"%b://%b%b" % (scheme, host.strip(), request.target)
    return url.decode(errors="replace")


def _run(routes: Routes, endpoint: Endpoint, request: HttpRequest, given: Request) -> None:
    peer = given.address
    policy: ConnectionPolicy = request.channel.site.policy
    finished = request.notifyFinish()
    done = routes.run(endpoint, given, address_of(peer))
    done.addCallbacks(
        lambda response: _send(request, response),
        lambda failure: _refuse(routes, request, failure, policy, peer),
    )
    finished.addErrback(lambda _: done.cancel())


def _path_of(target: bytes) -> str:
    return unquote(target.partition(b"?")[0].decode(errors="replace"))


def _send(request: Any, response: Response) -> None:
    request.setResponseCode(response.status)
    # The route's headers replace those of the node, but the response still varies by origin.
    for name in {name.lower() for name, _ in response.headers} - {"vary"}:
        request.responseHeaders.removeHeader(name)
    for name, value in response.headers:
        request.responseHeaders.addRawHeader(name, value)
    if response.status not in WITHOUT_BODY:
        request.setHeader(b"content-length", b"%d" % len(response.body))
    # Twisted would label a response without a content type as HTML.
    request.defaultContentType = None
    request.write(b"" if request.method == b"HEAD" else response.body)
    request.finish()


def _refuse(
    routes: Routes, request: HttpRequest, failure: Failure, policy: ConnectionPolicy, peer: str
) -> None:
    if failure.trap(Overloaded, CancelledError) is CancelledError:
        # The client has disconnected.
        return
    refusal = failure.value
    assert isinstance(refusal, Overloaded)
    if not routes.is_stopping:
        policy.report("routes_refused", peer, str(refusal))
    headers = (*PLAIN_TEXT, (b"retry-after", b"%d" % refusal.retry_seconds))
    send_response(request, refusal.status, f"{refusal}\n".encode(), headers)
