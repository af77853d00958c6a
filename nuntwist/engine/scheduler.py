"""Shares the time of a node among its sessions.

A turn is one round of the reactor. The first command of a turn schedules a call at the end of the
round, when all input has been read; there the batch is committed. When a turn has run for
``Limits.turn_seconds``, further commands wait in the backlog of their session until a later turn,
so the thousands of commands of one connection do not delay the others.

Sessions that have not logged in have a queue of their own, and the two queues go first in
alternation. So thousands that return after a restart do not delay those that are back already.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from twisted.logger import Logger

from nuntwist.sessions.session import Client


class Scheduler:
    """Opens and ends turns, and queues sessions with a backlog.

    :param call_at_end: makes a call when the reactor has read all input of this round.
    :param seconds: monotonic time, in seconds.
    :param share: how long a turn may run commands, in seconds.
    :param commit: called at the end of each turn; returns whether output waits for the next one.
    :param resume: called with a session whose backlog may be run.
    """

    _log = Logger()

    def __init__(
        self,
        call_at_end: Callable[[Callable[[], None]], object],
        seconds: Callable[[], float],
        share: float,
        commit: Callable[[], bool],
        resume: Callable[[Client], None],
    ) -> None:
        self._call_at_end = call_at_end
        self._seconds = seconds
        self._share = share
        self._commit = commit
        self._resume = resume
        self._logged_in: deque[Client] = deque()
        self._new: deque[Client] = deque()
        self._queues = [self._logged_in, self._new]
        self._open = False
        self._until = 0.0

    def open(self) -> None:
        """Make sure that a turn is open, so that its end will be called."""
        if not self._open:
            self._open = True
            self._until = self._seconds() + self._share
            self._call_at_end(self._end)

    def has_run_out(self) -> bool:
        """Whether the time of the current turn is over."""
        return self._open and self._seconds() > self._until

    def enqueue(self, client: Client) -> None:
        """Let a session's backlog be run at the end of this turn, or in a later one."""
        if not client.queued:
            client.queued = True
            is_new = client.database is None and not client.admin
            (self._new if is_new else self._logged_in).append(client)
        self.open()

    def _end(self) -> None:
        self._open = False
        more = self._commit()
        if self._logged_in or self._new:
            self.open()
            self._queues.reverse()
            for queue in self._queues:
                self._run(queue)
        elif more:
            self.open()

    def _run(self, queue: deque[Client]) -> None:
        for _ in range(len(queue)):
            if self.has_run_out():
                break
            client = queue.popleft()
            client.queued = False
            try:
                self._resume(client)
            except Exception:
                # Only this connection is closed. Otherwise its client would wait for an answer
                # forever, and the sessions behind it for their turn.
                self._log.failure("unexpected error in a command")
                client.connection.abort("internal error")
