"""Blocking calls: they wait for something, or change the session itself.

Such a call is in no batch with others. The calls behind it on the same connection wait until it is
answered. A read or a write of a session with a concern of its own is run in the same way
(:mod:`nuntwist.commit.concerns`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred

from nuntwist.commit.journal import Journal
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.queries.listing import Listing
from nuntwist.errors import NO_DATABASE
from nuntwist.pipeline.batches import Batches
from nuntwist.pipeline.dispatch import Dispatcher, error_of, unmet_need
from nuntwist.pipeline.long_answers import SENT, LongAnswers
from nuntwist.protocol.calls.call import Call, Operation
from nuntwist.sessions.session import Session


@dataclass(eq=False)
class BlockingCalls:
    """Runs blocking calls, and calls that wait for a write or read concern."""

    dispatcher: Dispatcher
    batches: Batches
    long_answers: LongAnswers
    journal: Journal
    scheduler: Scheduler

    def run(self, client: Session, call: Call, operation: Operation) -> None:
        """Run a call, and answer it now or when its outcome is known. The current batch must be
        empty."""
        concerns = self.batches.concerns
        # The answer to a write waits until all that was decided before it is visible.
        awaits_log = operation.writes and client.concern is None
        # A call that is refused in any state must not cost the primary a confirmation.
        has_concern = concerns.holds(client, operation) and not unmet_need(client, operation, call)
        if has_concern and not operation.writes:
            # The wait ends while entries are being applied, so the read runs in a task of its own.
            confirmed = self.scheduler.in_turn(client, concerns.when_linearizable())
            outcome: Any = confirmed.addCallback(self._start_confirmed, client, call)
        else:
            outcome = self._start(client, call)
            if has_concern:
                outcome = concerns.outcome(client, outcome)
        if isinstance(outcome, Deferred):
            client.waiting = True
            outcome.addErrback(error_of).addCallback(self._answer_late, client, call, awaits_log)
        else:
            self.batches.answer(client, call, outcome)
            self.batches.commit()

    def _start_confirmed(self, _: None, client: Session, call: Call) -> Any:
        # A watch or a login of a session that has ended meanwhile would never be cleaned up.
        if client.closed or client.revoked:
            return NO_DATABASE
        self.batches.commit()
        return self._start(client, call)

    def _start(self, client: Session, call: Call) -> Any:
        return self._send_listing(self.dispatcher.outcome(client, call), client)

    def _send_listing(self, outcome: Any, client: Session) -> Any:
        if isinstance(outcome, Deferred):
            return outcome.addCallback(self._send_listing, client)
        return self.long_answers.write(client, outcome) if isinstance(outcome, Listing) else outcome

    def _answer_late(self, result: Any, client: Session, call: Call, awaits_log: bool) -> None:
        client.waiting = False
        if client.closed:
            return
        if result is not SENT:
            if awaits_log:
                client.needed = self.journal.index
            self.batches.answer(client, call, result)
            self.batches.commit()
        self.scheduler.enqueue(client)
