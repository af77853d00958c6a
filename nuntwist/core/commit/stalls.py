"""Fails the calls that wait for a commit when the commit index stops advancing.

With the write concern ``majority``, output is held until the log entries that it depends on are
committed. A primary that loses its majority keeps its last entries in memory, and learns only
from the next primary whether they survive. That may take hours.

So when the commit index has not advanced for a while, the log counts as *stalled* until it does. A
held read then fails with ``unavailable``, and a held write with ``outcome unknown``. Events stay
held, because their entries may still be committed; responses that depend on nothing uncommitted
overtake them. The pipelined calls of one batch are held as a whole, so they fail together.

A stall that outlasts the timeout of a write is *overdue*: the node then reports that it cannot
accept writes.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.core.commit.concerns import WriteConcerns
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.protocol.calls.requests import TIMEOUT_MS
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.output import Item, OutputKind
from nuntwist.core.sessions.session import Session
from nuntwist.errors import NO_LONGER_PRIMARY, UNCOMMITTED, Error, outcome_unknown

STALL_TIMEOUTS: Final = 1.25
"""The time between two checks of the commit index, in election timeouts. A stall is detected after
one or two such periods: longer than a failover takes, but less than three election timeouts."""
LATE_SECONDS: Final = 0.05
"""If a check of the commit index runs this many seconds late, the process was probably blocked and
has unread acknowledgements. The check is then postponed by one period."""
NO_MAJORITY: Final = outcome_unknown(b"no majority has confirmed the write")
_WRITES: Final = ("response", "parked")
"""The kinds of queued output (see ``Item.kind``) that may be the response to a write."""
_OWN_DISK: Final = "They wait for a flush of this node's log, so check its disk"
_OTHERS: Final = (
    "Check that a majority of the members runs and can write, or that the engine can be reached"
)

_logger = Logger()


@dataclass(eq=False)
class Stalls:
    """Detects that commits have stopped, and fails the calls whose responses wait for one.

    :param commit: writes the current batch to the log.
    :param release_parked: adds to the batch the responses that were waiting until their session had
        been sent its change notifications.
    :param cut_off: ends all watches of a session of the JSON dialect, and notifies its client.
    :ivar election_timeout: in seconds; the node's replica set assigns it.
    """

    journal: Journal
    node_state: NodeState
    delivery: Delivery
    concerns: WriteConcerns
    commit: Callable[[], None]
    release_parked: Callable[[], None]
    cut_off: Callable[[Session], None]
    clock: IClock
    election_timeout: float = 1.0
    _timer: IDelayedCall | None = None
    _last_visible: int = 0
    _overdue_at: float = 0.0
    _excused_until: float = 0.0

    # -- detection ---------------------------------------------------------------------------

    @property
    def is_overdue(self) -> bool:
        """Whether commits have been stalled for longer than the timeout of a write."""
        return self.node_state.commits_stalled and self.clock.seconds() >= self._overdue_at

    def expect_commit(self) -> None:
        """Schedule a check that the commit index advances; call this when entries are pending."""
        if self._timer is None and not self.node_state.commits_stalled:
            self._last_visible = self.journal.visible
            period = STALL_TIMEOUTS * self.election_timeout
            self._timer = self.clock.callLater(
                period, self._check_due, self.clock.seconds() + period
            )

    def excuse(self) -> None:
        """Detect no stall in the next moment, because a slow commit is known to be under way."""
        self._excused_until = self.clock.seconds() + self.election_timeout / 4

    def progress(self) -> None:
        """End the stall if the commit index has advanced, or a full sync has replaced the data."""
        journal = self.journal
        if journal.visible != self._last_visible or journal.visible == journal.index:
            _logger.info("the replica set commits writes again")
            self.node_state.set_commits_stalled(False)
            self.stop()
            if journal.visible < journal.index:
                self.expect_commit()

    def stop(self) -> None:
        """Cancel the pending check for a stall, or the timeout of stalled writes."""
        cancel_timer(self._timer)
        self._timer = None

    def _check_due(self, due: float) -> None:
        if self.clock.seconds() < due + LATE_SECONDS:
            self._check()
        else:
            # The timer has fired late, so this process was blocked or paused. Acknowledgements may
            # be waiting unread in its sockets, so check later instead of reporting a false stall.
            self._timer = self.clock.callLater(STALL_TIMEOUTS * self.election_timeout, self._check)

    def _check(self) -> None:
        journal = self.journal
        self.commit()
        self._timer = None
        if journal.visible == journal.index:
            return
        if journal.visible != self._last_visible or self.clock.seconds() < self._excused_until:
            self.expect_commit()
            return
        _logger.warn(
            "the writes after {index} are not committed, so reads that depend on them fail"
            " with unavailable. {advice}",
            index=journal.visible,
            advice=_OWN_DISK if self._waits_for_own_flush() else _OTHERS,
        )
        self.node_state.set_commits_stalled(True)
        self._overdue_at = self.clock.seconds() + self._rest_of_timeout()
        self.release_parked()
        self.commit()
        self.respond(self.delivery.holding())
        journal.update()

    def _waits_for_own_flush(self) -> bool:
        """Whether all that this node has stored is committed, and the rest waits for its disk."""
        journal = self.journal
        return journal.durable <= journal.visible and journal.durable < journal.oplog.last.index

    def _rest_of_timeout(self) -> float:
        """The seconds of a write's timeout that remain when a stall is detected."""
        milliseconds = self.concerns.default.milliseconds or TIMEOUT_MS
        return max(0.0, milliseconds / 1000.0 - STALL_TIMEOUTS * self.election_timeout)

    # -- held responses ----------------------------------------------------------------------

    def respond(self, sessions: Iterable[Session]) -> None:
        """While commits are stalled, release the responses of these sessions that wait for a
        commit. A response that depends on an uncommitted entry is replaced by an error."""
        for session in sessions:
            if not session.output.held:
                continue
            if not self.node_state.is_primary or not _has_writes(session):
                self._respond(session, NO_LONGER_PRIMARY)
            elif self._timer is None:
                # The cause may be just a slow disk, and an unknown outcome is hard for a client to
                # handle. So writes fail only when their write concern has timed out.
                self._timer = self.clock.callLater(self._rest_of_timeout(), self._writes_timed_out)

    def _writes_timed_out(self) -> None:
        self.commit()
        if self.node_state.commits_stalled:
            self._timer = None
            self.fail_writers(NO_MAJORITY)

    def fail_writers(self, error: Error, readers_too: bool = False) -> None:
        """Fail the held responses of each session that has a write among them. Call this between
        batches.

        :param error: the error for the writes; reads fail with ``unavailable``.
        :param readers_too: whether the held responses of all other sessions fail as well.
        """
        for session in self.delivery.holding():
            if readers_too or _has_writes(session):
                self._respond(session, error)

    def _respond(self, session: Session, error: Error) -> None:
        # If a pending watch request fails here, its subscription must not stay behind, so all
        # watches of the session are ended below.
        ends_watches = _is_watch_pending(session)
        visible = self.journal.visible
        parts: list[bytes] = []
        errors: list[Error] = []
        events: list[Item] = []
        for batch in self.delivery.take_held(session):
            if batch.calls and batch.index <= visible and not errors:
                parts.append(batch.data)
                continue
            for item in batch.parts:
                if item.kind in ("event", "message"):
                    events.append(item)
                elif item.kind == "parked" and item.index <= visible and not errors:
                    parts.append(item.data)
                else:
                    errors += [error if item.kind in _WRITES else UNCOMMITTED] * item.calls
        if errors:
            parts.append(session.encoding.again(errors))
        if ends_watches:
            # Drop the events about uncommitted entries. Nothing is lost, because the client will
            # watch again from the last resume token that it was sent.
            events = [event for event in events if event.index <= visible]
        if any(event.index > visible for event in events):
            self.delivery.hold_events(session, events)
        else:
            parts += [event.data for event in events]
        # Events about uncommitted entries may still be held back. Later responses queue behind
        # them, but reveal nothing about those entries, so they must not count as depending on them.
        session.output.limit_index(visible)
        if parts:
            self.delivery.send(session, b"".join(parts))
        if ends_watches and not session.status.closed:
            self.cut_off(session)
        self.delivery.wake(session)


def _holds(session: Session, *kinds: OutputKind) -> bool:
    batches = session.output.held_batches()
    return any(item.kind in kinds for batch in batches for item in batch.parts)


def _has_writes(session: Session) -> bool:
    """Whether a session has held responses that are not known to be those of reads."""
    return _holds(session, *_WRITES)


def _is_watch_pending(session: Session) -> bool:
    """Whether a session of the JSON dialect may have a watch request that has no response yet."""
    if not session.speaks_json or not session.watches.count:
        return False
    is_running = session.input.waiting and session.input.forwards is None
    return is_running or _holds(session, "watch")
