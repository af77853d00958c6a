"""Server-sent events (https://html.spec.whatwg.org/multipage/server-sent-events.html).

An event has an id, the position, if the client knows everything up to it. A browser sends the last
one when it connects again, so it gets what it has missed. An ``EventSource`` cannot read an error
status, and never connects again after one; so it gets its errors inside a stream.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import Raw, json
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from nuntwist.jsonrpc.exchange import Call
from nuntwist.net.timeouts import PING_SECONDS
from nuntwist.net.web.request import HttpExchange, Problem, members

EVENT_STREAM: Final = b"text/event-stream"
REFUSED: Final = b"refused"
"""The name and the id of the event with a final error. The next attempt is answered with 204."""
RETRY_MS: Final = 2_000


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
        self.pipeline.scheduler.enqueue(self.client)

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
