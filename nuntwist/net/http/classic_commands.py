"""Runs the classic commands in the body of a POST.

The session (its user and its selected database) lasts for one request. The response is buffered
until all commands have run, because Content-Length is sent first. Its status is 200, 413 if the
output exceeds the limit, or 503 if the node has aborted the session.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from twisted.web.server import Request

from nuntwist.net.connection import LINE_BYTES, RateLimiter, is_over_rate
from nuntwist.net.connection_slots import slot_of
from nuntwist.net.http.responses import answer, cors_headers
from nuntwist.net.http.server import admits_admin
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.protocol.classic.encoding import MARKED, first_messages
from nuntwist.protocol.framing import TOO_LONG, parts_of, split_commands
from nuntwist.sessions.identity import Identity
from nuntwist.sessions.session import Session


class CommandRequest:
    """Runs the commands of one POST, and acts as the connection of their session.

    :param peer: the address of the client.
    """

    def __init__(self, request: Request, pipeline: Pipeline, peer: str) -> None:
        channel: Any = request.channel
        self._request = request
        self._pipeline = pipeline
        self._commands: list[bytes] = []
        self._output: list[bytes] = []
        self._parts: deque[bytes] = deque()
        self._size = 0
        self._done = self._is_running = False
        self._session = Session(self, MARKED, Identity(peer, may_be_admin=admits_admin(request)))
        self._session.use_slot(slot_of(channel.transport))
        channel.session = self._session
        self._channel = channel
        self._held = 0
        self._limiter: RateLimiter = channel.limiter
        self._receive = self._limiter.receiver(pipeline)
        request.notifyFinish().addBoth(self._ended)

    def run(self, body: bytes) -> None:
        self._pipeline.scheduler.meter(self._session)
        self._pipeline.connections.connect(self._session)
        self._parts.extend(parts_of(body))
        self._held = len(body)
        self._run_parts()

    def _run_parts(self) -> None:
        """Run the body's commands, a few at a time, until the session has to wait."""
        session = self._session
        pipeline = self._pipeline
        parts = self._parts
        limit = self._pipeline.limits.line
        self._is_running = True
        pipeline.scheduler.open_turn()
        while parts and not self._done:
            lines = [line.strip() for line in split_commands(parts.popleft())]
            lines = [line if len(line) <= limit else TOO_LONG for line in lines if line]
            if lines:
                self._commands.extend(lines)
                self._hold(LINE_BYTES * len(lines))
                self._receive(session, (lines, False))
            is_waiting = session.input.is_pending or pipeline.scheduler.turn_is_over()
            if is_over_rate(session) or (parts and is_waiting):
                # The pipeline calls resume_reading when these commands are done.
                self._is_running = False
                pipeline.scheduler.enqueue(session)
                return
        self._pipeline.connections.finish(session)

    def _hold(self, size: int) -> None:
        """Count ``size`` more bytes towards the memory limit until the request is answered."""
        self._held += size
        if not (self._done or self._channel.is_closing):
            self._channel.site.policy.input_memory.set_size(self._channel, self._held)

    def _respond(self, code: int, text: bytes) -> None:
        if not self._done:
            self._done = True
            answer(self._request, code, text, cors_headers(self._request))

    def _ended(self, _: object) -> None:
        """Close the session when the response is finished or the connection is lost."""
        self._done = True
        self._pipeline.connections.disconnect(self._session)

    # -- the connection of the session ---------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Buffer output until all commands have run; respond with 413 if there is too much."""
        self._size += len(data)
        if self._size <= self._pipeline.limits.output_limit:
            self._output.append(data)
            self._hold(len(data))
        elif not self._done:
            self._output.clear()
            self._session.input.clear()
            limit = self._pipeline.limits.output_limit
            self._respond(413, b"the answer has over %d bytes: ask for less at once\n" % limit)

    def pause_reading(self) -> None:
        """Do nothing, because the whole body has been read already."""

    def release_input(self) -> None:
        """Do nothing, because the commands are kept until the response is built."""

    def resume_reading(self) -> None:
        if not (self._is_running or self._done):
            self._run_parts()

    def end(self) -> None:
        self._respond(200, first_messages(b"".join(self._output), self._commands))

    def abort(self, reason: str) -> None:
        self._respond(503, reason.encode() + b"\n")
