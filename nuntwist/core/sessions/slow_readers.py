"""Closes the sessions whose clients read too slowly.

The bytes that wait for one connection (held, ready or in a full transport) never exceed
``Limits.output_limit``; the pool for clients limits their sum. A slow watcher of the JSON
dialect first skips intermediate states, and :mod:`nuntwist.core.watches.catch_up` closes it if too
many changed keys wait for it.
"""

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from nuntwist.base.client_memory import ClientMemory
from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.core.sessions.eviction import MemoryOwner, ReadProgress, owner_of, victims
from nuntwist.core.sessions.session import Session

RECOUNT_SECONDS: Final = 0.25
"""How long output that has been sent may still count for the pool."""


class SlowReaders:
    """Enforces the limits on unsent output."""

    _logger = Logger()

    def __init__(
        self, limits: Limits, counters: Counters, pool: ClientMemory, seconds: Callable[[], float]
    ) -> None:
        self._limits = limits
        self._counters = counters
        self._waiting_for: dict[Session, None] = {}
        self._paused: dict[Session, ReadProgress] = {}
        self._grown = 0
        self._check_above = limits.output_total >> 7
        self._seconds = seconds
        self._counted = 0
        self._counted_at = 0.0
        self.minimum = limits.output_total
        self._pool = pool
        pool.add(self, is_output=True)

    @property
    def total(self) -> int:
        """A recent value of ``pending``, which is cheap to read."""
        is_large = self._counted > self._check_above
        if is_large and self._seconds() > self._counted_at + RECOUNT_SECONDS:
            self._counted = self.pending
            self._counted_at = self._seconds()
        return self._counted

    @property
    def pending(self) -> int:
        """The total bytes of unsent output."""
        return sum(session.output.unsent for session in self._waiting_for)

    def forget(self, session: Session) -> None:
        """Stop counting a session that has disconnected."""
        self._waiting_for.pop(session, None)
        self._paused.pop(session, None)

    def note_pause(self, session: Session, unsent: Callable[[], int]) -> None:
        """Record that the transport of a session has become full, or empty again."""
        if session.output.paused and not session.status.closed:
            self._paused.setdefault(session, ReadProgress(unsent, self._seconds()))
        else:
            self._paused.pop(session, None)

    def fits(self, session: Session, size: int) -> bool:
        """Enforce the limits after a session's unsent output has grown by ``size`` bytes. Return
        False if its output was discarded."""
        output = session.output
        if output.discarded or session.status.closed:
            output.discard()
        elif output.unsent > self._limits.output_limit:
            self._cut_off(session, self._limits.output_limit)
        else:
            self._waiting_for[session] = None
            self._grown += size
            if self._grown > self._check_above:
                self.enforce_limit()
        return not output.discarded

    def enforce_limit(self) -> None:
        """If the unsent output of all sessions together exceeds its limit, close some of them.

        The sum is recomputed only after the output has grown by 1/128 of the limit. So clients that
        read fast enough cause no extra work, and only a few sessions are closed at a time.
        """
        self._grown = 0
        sizes = {
            session: session.output.unsent
            for session in self._waiting_for
            if session.output.unsent and not session.output.discarded
        }
        self._waiting_for = dict.fromkeys(sizes)
        limit = self._pool.limit_of(self)
        self._counted = sum(sizes.values())
        if self._counted <= limit:
            return
        for session in victims(sizes, self._counted, limit, self._owner):
            self._counted -= sizes[session]
            del self._waiting_for[session]
            self._cut_off(session, limit, " for all together (by NUN_MAX_CONNECTIONS)")

    def _owner(self, session: Session) -> MemoryOwner:
        """Split each rank in two, so that stalled clients are closed before those that read."""
        owner = owner_of(session)
        progress = self._paused.get(session)
        is_reading = progress is None or not progress.is_stalled(self._seconds())
        return owner._replace(rank=2 * owner.rank + is_reading)

    def _cut_off(self, session: Session, limit: int, of_all: str = "") -> None:
        self._counters.watchers_closed += 1
        cause = "the client reads too slowly for the keys it watches"
        if session.output.held and not session.output.is_full:
            cause = "they wait for a flush of the log, or for a majority"
        self._logger.warn(
            "closed {peer}: {unsent} bytes wait for it, the limit is {limit}{of_all}; {cause}",
            cause=cause,
            peer=session.identity.peer,
            unsent=session.output.unsent,
            limit=limit,
            of_all=of_all,
        )
        session.output.discard()
        session.connection.abort("output limit")
