"""Passes an HTTP request to a route of an application, and sends its response.

Routes are public, so neither the host nor the origin of the request is checked.
"""

from __future__ import annotations

from typing import Any
from urllib.parse import unquote

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure
from twisted.web.server import NOT_DONE_YET

from nuntwist.access.tokens.login_throttle import address_of
from nuntwist.app.routes.messages import WITHOUT_BODY, Request, Response
from nuntwist.app.routes.runner import Endpoint, Overloaded, Routes
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.responses import PLAIN_TEXT, send_response
from nuntwist.net.http.server import HttpRequest


def find_endpoint(routes: Routes | None, target: bytes) -> Endpoint | None:
    """Return the application's route that handles a request's URL path; None if there is none."""
    return routes.find(_path_of(target)) if routes else None


def report_misdirected(routes: Routes, request: HttpRequest, peer: str) -> None:
    """Count and log a request that no route accepts, with the route that it probably meant."""
    path = _path_of(request.target)
    similar = routes.most_similar(path)
    advice = f"the most similar route is {similar}" if similar else "the application has no routes"
    sender = f"{peer}, with {request.method.decode('latin-1'):.10} {path!r:.100}"
    request.channel.site.policy.report("misdirected", sender, advice)


def serve_route(routes: Routes, endpoint: Endpoint, request: HttpRequest, peer: str) -> int:
    """Call the application's handler for an HTTP request, and send the response when it returns.

    :param peer: the address of the client.
    :return: the value that ``render`` must return.
    """
    method = request.method.decode("latin-1")
    if method not in endpoint.route.methods:
        report_misdirected(routes, request, peer)
        allowed = ", ".join(endpoint.route.methods).encode()
        text = b"this path accepts only %b\n" % allowed
        return send_response(request, 405, text, (*PLAIN_TEXT, (b"allow", allowed)))
    path = _path_of(request.target)
    if "\0" in path or not {".", ".."}.isdisjoint(path.split("/")):
        # The handler may build a file name or a URL from the path, so the path must not escape from
        # the route's prefix.
        return send_response(
            request, 400, b"a path may have no dot segment and no NUL\n", PLAIN_TEXT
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
    )
    policy: ConnectionPolicy = request.channel.site.policy
    finished = request.notifyFinish()
    done = routes.run(endpoint, given, address_of(peer))
    done.addCallbacks(
        lambda response: _send(request, response),
        lambda failure: _refuse(request, failure, policy, peer),
    )
    finished.addErrback(lambda _: done.cancel())
    return NOT_DONE_YET


def _path_of(target: bytes) -> str:
    return unquote(target.partition(b"?")[0].decode(errors="replace"))


def _send(request: Any, response: Response) -> None:
    request.setResponseCode(response.status)
    for name in {name for name, _ in response.headers}:
        request.responseHeaders.removeHeader(name)
    for name, value in response.headers:
        request.responseHeaders.addRawHeader(name, value)
    if response.status not in WITHOUT_BODY:
        request.setHeader(b"content-length", b"%d" % len(response.body))
    # Twisted would label a response without a content type as HTML.
    request.defaultContentType = None
    request.write(b"" if request.method == b"HEAD" else response.body)
    request.finish()


def _refuse(request: HttpRequest, failure: Failure, policy: ConnectionPolicy, peer: str) -> None:
    if failure.trap(Overloaded, CancelledError) is CancelledError:
        # The client has disconnected.
        return
    refusal = failure.value
    assert isinstance(refusal, Overloaded)
    policy.report("routes_refused", peer, str(refusal))
    headers = (*PLAIN_TEXT, (b"retry-after", b"%d" % refusal.retry_seconds))
    send_response(request, refusal.status, f"{refusal}\n".encode(), headers)
