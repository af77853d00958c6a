"""Collects the output of a batch, commits the batch, and sends what waited for it.

The answers to calls and the events that they cause are added to the ``out`` lists of sessions.
``commit`` writes the operations of the batch to the log with one write, and only then is anything
sent, with one write a session. So no answer and no event tells of an operation that is not in the
log, and a busy node pays for one log write where it would pay for thousands.

If this node is primary no longer, the next primary may not have its last operations. So calls
whose answers still wait are answered ``outcome unknown``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nuntwist.calls.call import Call
from nuntwist.calls.results import Notice
from nuntwist.counters import Counters
from nuntwist.database.database import Database
from nuntwist.engine.changes import Changes
from nuntwist.engine.concerns import WriteConcerns
from nuntwist.engine.journal import Journal
from nuntwist.engine.scheduler import Scheduler
from nuntwist.errors import NO_LONGER_PRIMARY, Error
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import Session
from nuntwist.sessions.subscriptions import Subscriptions
from nuntwist.values import KEY, Op


class Batches:
    """The output side of a node's batches.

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
        changes: Changes,
        counters: Counters,
    ) -> None:
        self._journal, self._scheduler, self._delivery = journal, scheduler, delivery
        self._subscriptions, self._changes, self._counters = subscriptions, changes, counters
        self.concerns = WriteConcerns(journal, self.commit, scheduler.call_later)
        self.error_listeners: list[Callable[[Session, Call, Error], None]] = []

    # -- adding output -----------------------------------------------------------------------

    def answer(self, client: Session, call: Call, result: Any, is_write: bool = False) -> None:
        """Add the result of a call, or its error, to a session's output.

        :param is_write: whether the answer must follow the changes that the call has caused.
        """
        must_wait = bool(client.parked)
        if client.watch_count and client.audience is not None and not must_wait:
            has_written = is_write and not isinstance(result, Error)
            must_wait = self._changes.before_answer(client, call.arguments, has_written)
        data = client.encoding.answer(call, result)
        if isinstance(result, Error):
            self._counters.command_errors += 1
            for listener in self.error_listeners:
                listener(client, call, result)
        if must_wait:
            client.parked.append(data)
            client.waiting = True
            return
        client.out.append(data)
        client.answers += 1
        client.room -= len(data)
        if not client.dirty:
            client.dirty = True
            self._delivery.dirty.append(client)
            self._scheduler.open_turn()

    def tell(self, client: Session, notice: Notice, index: int = 0) -> None:
        """Add a notice to a session's output.

        :param index: of the operation that it tells of, if any.
        """
        self._delivery.add_event((client,), client.encoding.notice(notice), index)
        self._scheduler.open_turn()

    def notify(self, database: Database, op: Op) -> None:
        """Notify the watchers of a key of an operation, in the current batch."""
        if database.pattern_lengths or op[KEY] in database.watchers:
            self._subscriptions.notify(database, op)
        self._scheduler.open_turn()

    # -- sending it --------------------------------------------------------------------------

    def commit(self) -> None:
        """Write the batch to the log, then send the output that depends on it."""
        journal, delivery = self._journal, self._delivery
        if journal.ops:
            journal.write()
            if journal.committed < journal.index:
                journal.log.acknowledge()
        if self._subscriptions.doubted:
            self._changes.notifications.review()
        if delivery.dirty:
            delivery.send_batch(journal.visible, journal.index)

    def progress(self) -> None:
        """More is durable or committed: send the output that waited for it."""
        self._journal.update()
        self._delivery.release(self._journal.visible)
        if self._delivery.busy:
            self._scheduler.open_turn()
        self._journal.log.forwarder.on_visible()

    # -- a change of the primary -------------------------------------------------------------

    def fail_writers(self) -> None:
        """This node is primary no longer: calls whose answers wait are answered ``outcome
        unknown``. Events go on waiting, because the next primary may have what they tell of.
        """
        delivery, catch_up = self._delivery, self._changes.catch_up
        for client in catch_up.sessions:
            catch_up.release_answers(client)
        self.commit()
        self.concerns.fail_writers()
        for client, answers, events in delivery.take_held():
            client.needed = self._journal.visible
            if answers:
                delivery.send(client, client.encoding.again(answers, NO_LONGER_PRIMARY))
            if events:
                client.needed = max(event.needed for event in events)
                delivery.hold(client, events)
            delivery.wake(client)

    def replace_state(self, replace: Callable[[], Callable[[], int]]) -> int:
        """Replace the whole state, as after a full sync. Calls whose answers wait are answered
        ``outcome unknown``.

        :param replace: replaces it, and returns a function that notifies watchers of the keys that
            differ and returns their number. It is called last.
        :return: that number.
        """
        self.fail_writers()
        # Events of the old state are dropped, because the current values are sent.
        waiting = self._delivery.take_held()
        tell = replace()
        for client, _, _ in waiting:
            client.needed = 0
        told = tell()
        self.commit()
        for client, _, _ in waiting:
            self._delivery.wake(client)
        self.progress()
        return told
