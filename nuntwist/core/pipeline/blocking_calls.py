"""Runs blocking calls: those that wait for something, or change the session itself.

Such a call is not batched with others, and later calls on the same connection wait until it has
completed. Reads and writes of a session with its own read or write concern are run in the same way
(:mod:`nuntwist.core.commit.concerns`).
"""

from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred

from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.pipeline.dispatch import Dispatcher, error_of, unmet_need
from nuntwist.core.pipeline.long_responses import SENT, LongResponses
from nuntwist.core.protocol.calls.call import Call, DeclaredOperation
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.input import Reason
from nuntwist.core.sessions.session import Session
from nuntwist.errors import NO_DATABASE
from nuntwist.model.queries.listing import Listing


@dataclass(eq=False)
class BlockingCalls:
    """Runs blocking calls, and calls that wait for a write or read concern."""

    dispatcher: Dispatcher
    batches: Batches
    long_responses: LongResponses
    journal: Journal
    scheduler: Scheduler
    counters: Counters

    def run(self, session: Session, call: Call, operation: DeclaredOperation) -> None:
        """Run a call, and respond now or when its outcome is known. The current batch must be
        empty."""
        concerns = self.batches.concerns
        # A call that has waited may reveal log entries that were added meanwhile, so its response
        # is held until clients may see them. The exception is a write in a session that has set its
        # own write concern, which alone decides how long the response waits.
        awaits_log = operation.awaits_log and not (operation.writes and session.concern is not None)
        # Check the login first. Waiting for a read or write concern can cost a round trip to the
        # primary, which a client without the required login must not be able to trigger.
        has_concern = concerns.holds(session, operation) and not unmet_need(
            session, operation, call
        )
        # A write that meets its concern changes `arrived_at`, so read that first.
        arrived_at = session.input.arrived_at if has_concern and not operation.waits else None
        if has_concern and not operation.writes:
            # The Deferred of `when_linearizable` fires while log entries are being applied, so run
            # the read later, as a separate task of the scheduler.
            confirmed = self.scheduler.in_turn(session, concerns.when_linearizable())
            outcome: Any = confirmed.addCallback(self._start_confirmed, session, call)
        else:
            outcome = self._start(session, call)
            if has_concern:
                outcome = concerns.outcome(session, outcome)
        if isinstance(outcome, Deferred):
            if self.journal.batch:
                # The call may have added a barrier, which must not wait for the call's end.
                self.scheduler.open_turn()
            session.input.block(Reason.CALL)
            outcome.addErrback(error_of).addCallback(
                self._respond_late, session, call, awaits_log, arrived_at
            )
            # Most logins and watches have their response already, and their session just goes on.
            if session.input.is_blocked_by(Reason.CALL):
                outcome.addCallback(self._resume, session)
        else:
            self.batches.respond(session, call, outcome)
            self.batches.commit()
            if arrived_at is not None:
                self._record_latency(call, arrived_at)

    def _start_confirmed(self, _: None, session: Session, call: Call) -> Any:
        # The session may have closed while the call waited. Do not run the call then, because a
        # watch or a login that it creates would never be cleaned up.
        if session.status.closed or session.status.revoked:
            return NO_DATABASE
        self.batches.commit()
        return self._start(session, call)

    def _start(self, session: Session, call: Call) -> Any:
        return self._send_listing(self.dispatcher.outcome(session, call), session)

    def _send_listing(self, outcome: Any, session: Session) -> Any:
        if isinstance(outcome, Deferred):
            return outcome.addCallback(self._send_listing, session)
        return (
            self.long_responses.write(session, outcome) if isinstance(outcome, Listing) else outcome
        )

    def _record_latency(self, call: Call, arrived_at: float) -> None:
        writes = self.dispatcher.operations[call.operation].writes
        histogram = self.counters.write_latency if writes else self.counters.read_latency
        histogram.observe(self.scheduler.seconds() - arrived_at)

    def _respond_late(
        self, result: Any, session: Session, call: Call, awaits_log: bool, arrived_at: float | None
    ) -> None:
        if arrived_at is not None:
            self._record_latency(call, arrived_at)
        session.input.unblock(Reason.CALL)
        if result is not SENT and not session.status.closed:
            if awaits_log:
                session.output.depend_on(self.journal.index)
            self.batches.respond(session, call, result)
            self.batches.commit()

    def _resume(self, _: None, session: Session) -> None:
        if not session.status.closed:
            self.scheduler.enqueue(session)
