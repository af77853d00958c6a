"""Shares the time of the reactor between sessions, and runs long work in slices.

A *turn* is one round of the reactor. When it has run for ``Limits.turn_seconds``, further commands
wait in the backlog of their session, so the thousands of one connection do not delay the others.
Sessions that have not logged in have a queue of their own, and the two queues go first in
alternation. So thousands that return after a restart do not delay those that are back already.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import Cooperator
from twisted.logger import Logger

from nuntwist.sessions.session import Session

NO_TURN: Final = math.inf
_log = Logger()


class Scheduler:
    """The turns of a node.

    :param turn_seconds: how long one turn runs commands.
    :param call_later: IReactorTime.callLater.
    :param seconds: monotonic time, in seconds.
    :param call_at_end: makes a call at the end of the reactor's round; with None, ``call_later(0,
        ...)`` does.
    :param end_turn: completes the work of a turn, and returns whether some is left for the next.
    :param resume: continues with the backlog of a session.
    :ivar deadline: when the time of the current turn is over; ``NO_TURN`` between turns.
    """

    def __init__(
        self,
        turn_seconds: float,
        call_later: Callable[..., Any],
        seconds: Callable[[], float],
        call_at_end: Callable[[Callable[[], None]], object] | None,
        end_turn: Callable[[], bool],
        resume: Callable[[Session], None],
    ) -> None:
        self.call_later, self.seconds = call_later, seconds
        self.deadline = NO_TURN
        self._turn_seconds = turn_seconds
        self._call_at_end = call_at_end or partial(call_later, 0.0)
        self._end_turn, self._resume = end_turn, resume
        self._logged_in: deque[Session] = deque()
        self._new: deque[Session] = deque()
        self._queues = [self._logged_in, self._new]
        self._slices = Cooperator(
            terminationPredicateFactory=lambda: lambda: True,
            scheduler=lambda call: call_later(0.0, call),
        )

    def open_turn(self) -> None:
        """Make sure that a turn is open, so that the batch is committed at its end."""
        if self.deadline is NO_TURN:
            self.deadline = self.seconds() + self._turn_seconds
            self._call_at_end(self._close_turn)

    def turn_is_over(self) -> bool:
        """Whether the current turn has used up its time."""
        return self.seconds() > self.deadline

    def enqueue(self, client: Session) -> None:
        """Let a session's backlog be run at the end of this turn, or in a later one."""
        if not client.queued:
            client.queued = True
            is_new = client.database is None and not client.admin
            (self._new if is_new else self._logged_in).append(client)
        self.open_turn()

    def work(self, steps: Iterator[object]) -> Deferred[Any]:
        """Run a generator, in rotation with all others, one step a turn. A step may yield a
        Deferred to wait for.

        :return: fires when the generator ends; fails with what it raises.
        """
        return self._slices.coiterate(steps)

    def _close_turn(self) -> None:
        self.deadline = NO_TURN
        if self._end_turn() or self._logged_in or self._new:
            self.open_turn()
            self._queues.reverse()
            for queue in self._queues:
                self._resume_all(queue)

    def _resume_all(self, queue: deque[Session]) -> None:
        for _ in range(len(queue)):
            if self.turn_is_over():
                break
            client = queue.popleft()
            client.queued = False
            try:
                self._resume(client)
            except Exception:
                # Only this connection is closed. Otherwise its client would wait for an answer
                # forever, and the sessions behind it for their turn.
                _log.failure("unexpected error in a command")
                client.connection.abort("internal error")
