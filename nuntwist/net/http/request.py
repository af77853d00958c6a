"""One request below ``/v1`` as a session: it logs in, sends one message, and translates the answer.

Errors are problems as of RFC 9457.

A watch is answered with server-sent events
(https://html.spec.whatwg.org/multipage/server-sent-events.html).
An event has an id, the position, if the client knows everything up to it. A browser sends the last
one when it connects again, so it gets what it has missed. An ``EventSource`` cannot read an error
status, and never connects again after one; so it gets its errors inside a stream.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, Final

from msgspec import Raw, json
from twisted.internet.interfaces import IPushProducer
from twisted.web.server import Request
from zope.interface import implementer

from nuntwist.engine.pipeline import Pipeline
from nuntwist.net.connection import RateLimiter
from nuntwist.net.limits import ConnectionPolicy
from nuntwist.net.timeouts import PING_SECONDS
from nuntwist.operations.local import Call, Exchange

EVENT_STREAM: Final = b"text/event-stream"
REFUSED: Final = b"refused"
"""The name and the id of the event with a final error. The next attempt is answered with 204."""
RETRY_MS: Final = 2_000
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


def count_client(request: Request, behind: str | None) -> bool:
    """Count a request towards the limit of its address until it ends; False if it is over that.

    :param behind: the address of the client behind a trusted proxy; None if there is none.
    """
    channel: Any = request.channel
    connections = channel.site.policy.connections
    if not connections.add_client(behind):
        return False
    request.notifyFinish().addBoth(lambda _: connections.remove_client(behind))
    return True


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


@implementer(IPushProducer)
class EventStream(HttpExchange):
    """The answer to ``GET …/events``."""

    _timer: Any = None
    _problem: Problem | None = None
    _is_ready = False

    def start(self, login: Call, call: Call) -> None:
        self.send(login, call)

    def resume_reading(self) -> None:
        """The session stays open when its requests are answered."""

    def received(self, message: bytes) -> None:
        found = members(message)
        if "error" in found:
            self._problem = self._problem or Problem.of(found["error"])
            self._end_soon()
        elif "method" in found:
            method, params = json.decode(found["method"]).encode(), members(found["params"])
            self._send(method, params)
            if method == b"ended":
                self._end_soon()
        elif found["id"] == Raw(b'"watch"'):
            self._send(b"" if self._is_ready else b"ready", members(found["result"]))
            self._is_ready = True
            # A watch of nothing is answered with the position, which keeps the stream alive.
            again = "watch", {"patterns": list[str]()}
            self._timer = self.policy.call_later(PING_SECONDS, self.send, again)

    def _end_soon(self) -> None:
        self.client.ending = True
        self.pipeline.enqueue(self.client)

    def _send(self, event: bytes, data: dict[str, Raw]) -> None:
        position = bytes(data.pop("position", b"")).strip(b'"')
        text = b"id: %b\n" % position if position else b""
        if event:
            text = b"event: %b\n%bdata: %b\n" % (event, text, json.encode(data))
        self._write(text + b"\n")

    def _write(self, text: bytes) -> None:
        request = self.request
        if self.is_over:
            return
        if not request.startedWriting:
            request.setHeader(b"content-type", EVENT_STREAM)
            # Proxies such as nginx would otherwise collect events.
            request.setHeader(b"x-accel-buffering", b"no")
            request.registerProducer(self, True)
        request.write(text)

    def respond(self) -> None:
        request, problem, reason = self.request, self._problem, self.client.close_reason
        if problem is not None:
            if not request.startedWriting and request.getHeader(b"accept") != EVENT_STREAM:
                problem.send(request)
                return
            if problem.status < 429:
                self._write(b"event: %b\nid: %b\ndata: %b\n\n" % (REFUSED, REFUSED, problem.body()))
        elif reason is not None:
            self.write(self.encoding.farewell(reason))
        self._write(b"retry: %d\n\n" % RETRY_MS)
        request.unregisterProducer()
        request.finish()

    def finished(self, result: object) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = self.request.producer = None
        super().finished(result)

    # -- the producer of the transport's output ------------------------------------------------

    def pauseProducing(self) -> None:
        """The client reads slowly."""
        self.pipeline.connections.set_paused(self.client, True)

    def resumeProducing(self) -> None:
        self.pipeline.connections.set_paused(self.client, False)

    def stopProducing(self) -> None:
        """The connection is lost; ``notifyFinish`` tells the same."""
