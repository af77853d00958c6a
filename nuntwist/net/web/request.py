"""One request below ``/v1`` as a session: it logs in, sends one message, and translates the answer.

Errors are problems as of RFC 9457.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any

from msgspec import Raw, json
from twisted.web.server import Request

from nuntwist.engine.pipeline import Pipeline
from nuntwist.jsonrpc.exchange import Call, Exchange
from nuntwist.net.connection import RateLimiter
from nuntwist.net.limits import ConnectionPolicy

members = json.Decoder(dict[str, Raw]).decode
"""Takes a JSON object apart, and leaves the text of its values as it is."""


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


class Problem(Exception):
    """A request is answered with an error.

    :param status: the HTTP status.
    :param kind: as in the errors of the dialect.
    :param more: further members of the problem.
    """

    def __init__(self, status: int, kind: str, detail: str, **more: Raw) -> None:
        super().__init__(detail)
        self.status = status
        self._members = {"kind": kind, "detail": detail, **more}

    @classmethod
    def of(cls, error: Raw) -> Problem:
        """Translate the error in an answer."""
        found = members(error)
        data = members(found["data"])
        code, kind, text = map(json.decode, (found["code"], data.pop("kind"), found["message"]))
        return cls(412 if kind == "conflict" else max(code, 400), kind, text, **data)

    def body(self) -> bytes:
        """The problem as JSON."""
        title = HTTPStatus(self.status).phrase
        return json.encode({"title": title, "status": self.status, **self._members})

    def send(self, request: Request) -> None:
        """Answer a request with it."""
        if self.status == 401:
            request.setHeader(b"www-authenticate", b"Bearer")
        respond(request, self.status, self.body(), b"problem+json")


class HttpExchange(Exchange):
    """The session of a request.

    :ivar is_over: whether the request was answered, or its connection is lost.
    """

    def __init__(self, request: Request, pipeline: Pipeline, peer: str) -> None:
        super().__init__(pipeline, peer)
        channel: Any = request.channel
        self.request = request
        self.policy: ConnectionPolicy = channel.site.policy
        self.is_over = False
        self._limiter: RateLimiter = channel.limiter
        self._answers: list[dict[str, Raw]] = []
        request.notifyFinish().addBoth(self.finished)

    def start(self, login: Call, call: Call) -> None:
        """Send the requests. If the login fails, the other one fails for lack of it."""
        self.send(login)
        self.receive = self._limiter.receiver(self.pipeline)
        self.send(call)
        self.resume_reading()

    def received(self, message: bytes) -> None:
        found = members(message)
        if "id" in found:
            self._answers.append(found)

    def respond(self) -> None:
        """The session ends: answer the request."""
        request, answers = self.request, self._answers
        errors = [one["error"] for one in answers if "error" in one]
        if errors or len(answers) < 2:
            ended = Problem(503, "unavailable", "the session was ended")
            (Problem.of(errors[0]) if errors else ended).send(request)
            return
        result = members(answers[1]["result"])
        version = bytes(result.get("version", b"null"))
        if version != b"null":
            request.setHeader(b"etag", version)
        if request.method not in (b"GET", b"HEAD") or "entries" in result:
            respond(request, 200, bytes(answers[1]["result"]))
        elif "value" not in result:
            Problem(404, "not_found", "there is no such key").send(request)
        elif {version.strip(b'"'), b"*"}.intersection(tags_in(request, b"if-none-match")):
            respond(request, 304)
        else:
            respond(request, 200, bytes(result["value"]))

    def finished(self, result: object) -> None:
        """The request was answered, or its connection is lost."""
        self.is_over = True
        super().end()

    # -- the connection of the session ---------------------------------------------------------

    def resume_reading(self) -> None:
        if not self._limiter.is_waiting:
            self.pipeline.connections.finish(self.client)

    def end(self) -> None:
        if not self.is_over:
            self.respond()

    def abort(self, reason: str) -> None:
        channel: Any = None if self.is_over else self.request.channel
        if channel is not None:
            channel.abort(reason)
