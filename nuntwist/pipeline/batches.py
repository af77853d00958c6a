"""Collects the output of a batch, commits the batch, and sends what waited for it.

The answers to calls and the events that they cause are added to the ``out`` lists of sessions.
``commit`` writes the operations of the batch to the log with one write, and only then is anything
sent, with one write a session. So no answer and no event tells of an operation that is not in the
log, and a busy node pays for one log write where it would pay for thousands.

If this node is primary no longer, the next primary may not have its last operations. So calls
whose answers still wait are answered with errors (:mod:`nuntwist.commit.stalls`).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

from nuntwist.base.log_entry import KEY, LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.commit.concerns import WriteConcerns
from nuntwist.commit.journal import Journal
from nuntwist.commit.scheduler import Scheduler
from nuntwist.commit.stalls import Stalls
from nuntwist.database.database import Database
from nuntwist.errors import NO_LONGER_PRIMARY, Error
from nuntwist.protocol.calls.call import Call, Operation
from nuntwist.protocol.calls.results import CutOff, Notice
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import ReadAnswers, Session
from nuntwist.sessions.subscriptions import Subscriptions
from nuntwist.watches.send_changes import ChangeSender


class Batches:
    """The output side of a node's batches.

    :param operations: of the node, by name.
    :ivar stalls: answers the calls that wait for a commit which does not come.
    :ivar concerns: write concerns of sessions that differ from that of the node.
    :ivar error_listeners: are called with each session that is answered with an error, its call,
        and that error.
    """

    def __init__(
        self,
        journal: Journal,
        scheduler: Scheduler,
        delivery: Delivery,
        subscriptions: Subscriptions,
        changes: ChangeSender,
        counters: Counters,
        operations: Mapping[str, Operation],
    ) -> None:
        self._journal, self._scheduler, self._delivery = journal, scheduler, delivery
        self._subscriptions, self._changes, self._counters = subscriptions, changes, counters
        self.concerns = WriteConcerns(journal, self.commit, scheduler.clock)
        self.stalls = Stalls(
            journal,
            delivery,
            self.concerns,
            self.commit,
            changes.catch_up.release_all_answers,
            self.cut_off,
            scheduler.clock,
        )
        self._operations = operations
        self.error_listeners: list[Callable[[Session, Call, Error], None]] = []

    # -- adding output -----------------------------------------------------------------------

    def answer(self, session: Session, call: Call, result: Any) -> None:
        """Add the result of a call, or its error, to a session's output."""
        journal, must_wait = self._journal, bool(session.parked)
        if session.watch_count and session.speaks_json and not must_wait:
            # During a stall no changes are sent, so an answer must not wait for them.
            is_done = not (isinstance(result, Error) or journal.is_stalled)
            has_written = is_done and self._operations[call.operation].writes
            must_wait = self._changes.before_answer(session, call.arguments, has_written)
        data = session.encoding.answer(call, result)
        if isinstance(result, Error):
            self._counters.command_errors += 1
            for listener in self.error_listeners:
                listener(session, call, result)
        if must_wait:
            session.parked.append(data)
            session.parked_needed, session.waiting = journal.index, True
            return
        is_ahead = journal.majority and journal.visible < journal.index
        if is_ahead and not self._operations[call.operation].writes:
            data = ReadAnswers.of(data, session.answers, 1, call.operation == "watch_json")
        session.out.append(data)
        session.answers += 1
        session.room -= len(data)
        if not session.dirty:
            session.dirty = True
            self._delivery.dirty.append(session)
            self._scheduler.open_turn()

    def send_notice(self, session: Session, notice: Notice, index: int = 0) -> None:
        """Add a notice to a session's output.

        :param index: of the operation that it tells of, if any.
        """
        self._delivery.add_event((session,), session.encoding.notice(notice), index)
        self._scheduler.open_turn()

    def cut_off(self, session: Session) -> None:
        """End all watches of a session of the JSON dialect, and tell it that this node gets no more
        changes."""
        for database in tuple(session.watching):
            self._subscriptions.unsubscribe_all(session, database)
        # Another object interrupts a watch that is not answered yet.
        session.read_scope = dataclasses.replace(session.read_scope)
        self.send_notice(session, CutOff())

    def notify(self, database: Database, entry: LogEntry) -> None:
        """Notify the watchers of a key of an operation, in the current batch."""
        if database.pattern_lengths or entry[KEY] in database.watchers:
            self._subscriptions.notify(database, entry)
        self._scheduler.open_turn()

    # -- sending it --------------------------------------------------------------------------

    def commit(self) -> None:
        """Write the batch to the log, then send the output that depends on it."""
        journal, delivery = self._journal, self._delivery
        if journal.batch:
            journal.write()
            if journal.committed < journal.index:
                journal.log.acknowledge()
        if self._subscriptions.suspect_guards:
            self._changes.notifications.review()
        served = delivery.dirty
        if served:
            delivery.send_batch(journal.visible, journal.index)
        if journal.majority and journal.visible < journal.index:
            self.stalls.expect_commit()
            if journal.is_stalled:
                self.stalls.answer([session for session in served if not session.dirty])

    def progress(self) -> None:
        """More is durable or committed: send the output that waited for it."""
        self._journal.update()
        if self._journal.is_stalled:
            self.stalls.progress()
        self._delivery.release(self._journal.visible)
        if self._delivery.busy:
            self._scheduler.open_turn()
        self._journal.log.forwarder.on_visible()

    # -- a change of the primary -------------------------------------------------------------

    def fail_writers(self, readers_too: bool = False) -> None:
        """This node is primary no longer: writes whose answers wait are answered ``outcome
        unknown``. Events go on waiting, because the next primary may have what they tell of.

        :param readers_too: whether reads fail; otherwise they wait for the next primary.
        """
        self._changes.catch_up.release_all_answers()
        self.commit()
        self.concerns.fail_writers()
        self.stalls.fail_writers(NO_LONGER_PRIMARY, readers_too)

    def replace_state(self, replace: Callable[[], Callable[[], int]]) -> int:
        """Replace the whole state, as after a full sync. Calls whose answers wait are answered
        with errors.

        :param replace: replaces it, and returns a function that notifies watchers of the keys that
            differ and returns their number. It is called last.
        :return: that number.
        """
        self.fail_writers(readers_too=True)
        # Events of the old state are dropped, because the current values are sent.
        waiting = self._delivery.holding()
        for session in waiting:
            self._delivery.take_held(session)
        notify_watchers = replace()
        for session in waiting:
            session.needed = 0
        changed = notify_watchers()
        self.commit()
        for session in waiting:
            self._delivery.wake(session)
        self.progress()
        return changed
