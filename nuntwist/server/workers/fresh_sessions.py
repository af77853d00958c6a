"""Lets a new session see every write that any process of the node had answered when it began.

Its input waits until this process has all that the primary may have answered
(:mod:`nuntwist.cluster.read_index`). In a Bully set that is the end of the primary's log, because a
write may be answered before a majority has it. Sessions that begin while one such read is under way
share the next one.
"""

from __future__ import annotations

from nuntwist.base.metrics import NodeInfo
from nuntwist.errors import CommandError
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.sessions.session import Session


class FreshSessions:
    """Holds the new sessions of one process until it has caught up with the primary."""

    def __init__(self, pipeline: Pipeline, info: NodeInfo) -> None:
        self._pipeline, self._info = pipeline, info
        self._next: dict[Session, None] = {}
        self._is_reading = False
        pipeline.connections.opened_listeners.append(self._opened)
        pipeline.connections.closed_listeners.append(lambda session: self._next.pop(session, None))

    def _opened(self, session: Session) -> None:
        if self._info.role != "Primary":
            session.waiting = True
            self._next[session] = None
            self._read()

    def _read(self) -> None:
        if self._next and not self._is_reading:
            sessions, self._next, self._is_reading = self._next, {}, True
            done = self._pipeline.batches.concerns.when_fresh()
            # Without a primary reads go on, as on any secondary.
            done.addErrback(lambda reason: reason.trap(CommandError))
            done.addCallback(lambda _: self._release(sessions))

    def _release(self, sessions: dict[Session, None]) -> None:
        self._is_reading = False
        for session in sessions:
            session.waiting = False
            # Its input may also wait in its transport, so an empty backlog says nothing.
            if not session.closed:
                self._pipeline.scheduler.enqueue(session)
        self._read()
