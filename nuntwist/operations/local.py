"""A session inside the process: it calls operations directly, and gets their results as values.

REST, server-sent events and the node itself use it. Its calls take the same way as those of any
client, so they are forwarded to the primary, and answered only when what they depend on is visible.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from nuntwist.calls.call import Call
from nuntwist.calls.results import Notice
from nuntwist.dialects.classic.encoding import LINES
from nuntwist.dialects.jsonrpc.encoding import Notify, notification_of
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import Error
from nuntwist.sessions.session import Audience, Session

_ANSWER: Final = b"\xff"
"""Stands for an answer in the output of the session. No text in UTF-8 has this byte."""


def _no_bytes(method: bytes, position: bytes, members: bytes) -> bytes:
    return b""


class LocalSession:
    """Both the connection and the encoding of its session. A subclass takes what comes back.

    :param peer: the address of the client, for logs.
    :param notify: lays out notifications for :meth:`notified`; by default they are dropped.
    :ivar client: the session.
    :ivar receive: takes its calls.
    """

    def __init__(self, pipeline: Pipeline, peer: str, notify: Notify = _no_bytes) -> None:
        self.pipeline, self.notify = pipeline, notify
        self.client = Session(self, self, peer, audience=Audience(notify))
        self.receive: Callable[[Session, tuple[list[Any], bool]], None] = pipeline.receive
        self._unsent: deque[tuple[Call, Any]] = deque()
        pipeline.connections.connect(self.client)

    def send(self, *calls: Call) -> None:
        """Make calls; they run in order."""
        self.receive(self.client, (list(calls), False))

    def answered(self, call: Call, result: Any) -> None:
        """A call has a result or an Error. The pipeline is sending, and must not be called."""

    def notified(self, data: bytes) -> None:
        """Notifications have come. The pipeline is sending, and must not be called."""

    # -- the encoding of the session -----------------------------------------------------------

    def answer(self, call: Call, result: Any) -> bytes:
        self._unsent.append((call, result))
        return _ANSWER

    def again(self, count: int, error: Error) -> bytes:
        for place in range(-count, 0):
            self._unsent[place] = self._unsent[place][0], error
        return _ANSWER * count

    def notice(self, notice: Notice) -> bytes:
        return self.notify(*notification_of(notice))

    # -- the connection of the session ---------------------------------------------------------

    def write(self, data: bytes) -> None:
        for place, notifications in enumerate(data.split(_ANSWER)):
            if place:
                self.answered(*self._unsent.popleft())
            if notifications:
                self.notified(notifications)

    def pause_reading(self) -> None:
        """There is nothing to pause."""

    def resume_reading(self) -> None:
        """There is nothing to resume."""

    def end(self) -> None:
        self.pipeline.connections.disconnect(self.client)
        # The session refers to this object, and a cycle might never be collected (nuntwist.values).
        self.client.encoding = LINES

    def abort(self, reason: str) -> None:
        self.end()
