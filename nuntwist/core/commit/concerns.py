"""Implements the write concerns and read concerns that individual sessions can set.

A *write concern* says which nodes must have a write before it is acknowledged: ``primary`` (only
the primary) or ``majority``. A session can override the node's default. If the default is
``majority``, no log entry is visible before a majority has it, and this module has nothing to do. A
session that overrides the default does not use the fast path: each of its writes gets its response
separately, when its concern is met or times out. A write that has timed out may still be committed,
so the client gets the error ``outcome unknown``.

A timeout that the session has named counts from the arrival of the request, and so gives each write
a *deadline*. A write that has neither run nor been forwarded by then is refused. Each completed
write restarts the time for those behind it, so that a long pipeline works on a healthy replica set.

A *linearizable* read waits until the primary has confirmed, after the read arrived, that it is
still the primary, and until every entry that it had logged by then is committed. Every operation
that does not write is a read, unless it declares otherwise (``DeclaredOperation.reads``).
"""

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.core.commit.journal import Journal
from nuntwist.core.protocol.calls.call import Call, DeclaredOperation
from nuntwist.core.protocol.calls.requests import TIMEOUT_MS, Concern
from nuntwist.core.sessions.session import Session
from nuntwist.errors import (
    NO_LONGER_PRIMARY,
    NOT_CAUGHT_UP,
    CommandError,
    Error,
    ErrorKind,
    outcome_unknown,
)

NOT_CONFIRMED: Final = b"no primary has confirmed the read in %d ms"
BEHIND: Final = b"this node has not caught up with its primary in %d ms"


def not_met(milliseconds: int) -> Error:
    """Return the error for a write whose concern was not met in time."""
    return outcome_unknown(b"write concern not met in %d ms" % milliseconds)


def not_started(call: Call, milliseconds: int) -> Error:
    """Return the error for a write that has neither run nor been forwarded by its deadline."""
    if call.numbering is not None and call.numbering.again:
        # An earlier attempt may still take effect.
        return not_met(milliseconds)
    text = b"unavailable: the write could not start within %d ms, and was not applied"
    return Error(ErrorKind.UNAVAILABLE, text % milliseconds, retry=True)


class WriteConcerns:
    """The write and read concerns of a node's sessions.

    :param commit: writes the current batch to the log.
    :ivar default: the write concern of sessions that have not set one.
    :ivar allows_primary: whether the concern ``primary`` may be chosen. False if the log is kept in
        NATS or PostgreSQL, because only that server can acknowledge a write.
    """

    def __init__(self, journal: Journal, commit: Callable[[], None], clock: IClock) -> None:
        self._journal = journal
        self._commit = commit
        self._clock = clock
        self._writers: dict[Deferred[None], None] = {}
        self.default = Concern(False, TIMEOUT_MS)
        self.allows_primary = True

    # -- which concern applies ---------------------------------------------------------------

    def of(self, session: Session) -> Concern:
        """The write concern that applies to a session, with its timeout."""
        own = session.concern
        if own is None or own.milliseconds is not None:
            return own or self.default
        return Concern(own.majority, self.default.milliseconds)

    def time_of(self, session: Session) -> int:
        """The timeout of a session's write concern, in milliseconds."""
        return self.of(session).milliseconds or TIMEOUT_MS

    def deadline_of(self, session: Session) -> float | None:
        """When the next write of a session times out; None if the session has named no timeout."""
        concern = session.concern
        arrived_at = session.input.arrived_at
        if concern is None or concern.milliseconds is None or arrived_at is None:
            return None
        return arrived_at + concern.milliseconds / 1000.0

    def is_late(self, session: Session) -> bool:
        """Whether the next write of a session has reached its deadline."""
        deadline = self.deadline_of(session)
        return deadline is not None and self._clock.seconds() >= deadline

    def holds(self, session: Session, operation: DeclaredOperation) -> bool:
        """Whether an operation must wait for a write or read concern that its session has set."""
        if operation.writes:
            return session.concern is not None
        return session.linearizable and operation.reads

    # -- writes ------------------------------------------------------------------------------

    def outcome(self, session: Session, outcome: Any) -> Any:
        """Delay the result of a write until the nodes that its write concern requires have stored
        it. A write that added no log entry waits too, because it may be a retry of an earlier write
        that is not yet stored on those nodes."""
        deadline = self.deadline_of(session)
        if isinstance(outcome, Deferred):
            return outcome.addCallback(lambda result: self._after(session, result, deadline))
        return self._after(session, outcome, deadline)

    def _after(self, session: Session, result: Any, deadline: float | None) -> Any:
        if isinstance(result, Error):
            session.input.note_progress(self._clock.seconds())
            return result
        journal = self._journal
        milliseconds = self.time_of(session)
        self._commit()
        met = journal.when_stored(journal.index, self.of(session).majority)
        self._writers[met] = None

        def respond(failure: Failure | None) -> Any:
            del self._writers[met]
            if failure is None:
                session.input.note_progress(self._clock.seconds())
            # The session's own write concern is met or has timed out. Send the response now, even
            # if the node's default concern would hold it longer.
            session.output.limit_index(journal.visible)
            return failure or result

        remaining: float = milliseconds
        if deadline is not None:
            remaining = max(0.0, deadline - self._clock.seconds()) * 1000.0
        limited = self._within(met, remaining, not_met(milliseconds), NO_LONGER_PRIMARY)
        return limited.addBoth(respond)

    def _within(
        self,
        done: Deferred[Any],
        milliseconds: float,
        error: Error,
        interrupted: Error = NOT_CAUGHT_UP,
    ) -> Deferred[Any]:
        """Add a timeout to a Deferred, and convert all its failures to CommandError.

        :param error: the error to fail with at the timeout.
        :param interrupted: the error if a full sync ends the wait; the default is that of a read.
        """
        if done.called:
            return done
        timer = self._clock.callLater(milliseconds / 1000.0, done.cancel)

        def ended(result: Any) -> Any:
            cancel_timer(timer)
            if isinstance(result, Failure) and not result.check(CommandError):
                is_late = result.check(CancelledError)
                raise CommandError(error if is_late else interrupted)
            return result

        return done.addBoth(ended)

    def fail_writers(self) -> None:
        """Fail the waiting writes with ``outcome unknown``; this node is no longer primary."""
        for done in tuple(self._writers):
            if not done.called:
                done.errback(CommandError(NO_LONGER_PRIMARY))

    # -- reads -------------------------------------------------------------------------------

    def when_committed(self, index: int, milliseconds: int = TIMEOUT_MS) -> Deferred[None]:
        """Fire when this node has committed a log index; fail with CommandError at the timeout."""
        behind = Error(ErrorKind.UNAVAILABLE, BEHIND % milliseconds)
        return self._within(self._journal.when_stored(index, True), milliseconds, behind)

    def when_fresh(self) -> Deferred[None]:
        """Fire when this node has stored every write that its primary may have acknowledged before
        this call; fail with CommandError if there is no primary, or after ``TIMEOUT_MS``."""
        done = self._journal.log.answered_index().addCallback(self._journal.when_stored, True)
        return self._within(done, TIMEOUT_MS, Error(ErrorKind.UNAVAILABLE, BEHIND % TIMEOUT_MS))

    def when_linearizable(self) -> Deferred[None]:
        """Wait until a linearizable read may run: first until the primary returns a read index,
        then until this node has committed that log index. Each wait has the timeout of the default
        write concern.

        :return: fires with None; fails with CommandError, whose text is for the client.
        """
        milliseconds = self.default.milliseconds or TIMEOUT_MS
        unconfirmed = Error(ErrorKind.UNAVAILABLE, NOT_CONFIRMED % milliseconds, retry=True)
        return self._within(self._journal.log.confirm(), milliseconds, unconfirmed).addCallback(
            lambda index: self.when_committed(index, milliseconds)
        )
