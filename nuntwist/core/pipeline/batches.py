"""Collects the output of a batch, commits the batch, and sends what waited for it.

Responses, and the events that calls cause, are added to ``Session.output``. ``commit`` writes the
batch's entries to the log in one write, and only then sends the output, in one write per session.
So no response or event reveals a change that is not in the log, and a busy node needs one log write
for thousands of requests (group commit).

If this node stops being primary, the next primary may lack its last log entries. So the responses
that are still held are replaced by errors (:mod:`nuntwist.core.commit.stalls`).
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from nuntwist.base.log_entry import LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.concerns import WriteConcerns
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.commit.stalls import Stalls
from nuntwist.core.pipeline.latency import WriteTimer
from nuntwist.core.protocol.calls.call import Call, DeclaredOperation
from nuntwist.core.protocol.calls.results import CutOff, Notice
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.output import OutputKind
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.watches.send_changes import ChangeSender
from nuntwist.errors import NO_LONGER_PRIMARY, Error
from nuntwist.model.database import StoredDatabase


@dataclass(eq=False, repr=False)
class Batches:
    """Adds responses and events to the current batch, and commits it.

    :param operations: the node's operations, by name.
    :ivar stalls: fails the calls whose commit takes too long.
    :ivar concerns: handles sessions whose write concern differs from the node's default.
    :ivar write_timer: measures the latency of the writes in each batch.
    :ivar error_listeners: are called with each session that is sent an error, its call,
        and that error.
    """

    _journal: Journal
    _node_state: NodeState
    _scheduler: Scheduler
    _delivery: Delivery
    _subscriptions: Subscriptions
    _changes: ChangeSender
    _counters: Counters
    _operations: Mapping[str, DeclaredOperation]

    def __post_init__(self) -> None:
        self.concerns = WriteConcerns(self._journal, self.commit, self._scheduler.clock)
        self.stalls = Stalls(
            self._journal,
            self._node_state,
            self._delivery,
            self.concerns,
            self.commit,
            self._changes.catch_up.release_all_responses,
            self.cut_off,
            self._scheduler.clock,
        )
        self.write_timer = WriteTimer(self._counters, self._scheduler.seconds)
        self.error_listeners: list[Callable[[Session, Call, Error], None]] = []

    # -- adding output -----------------------------------------------------------------------

    def respond(self, session: Session, call: Call, result: Any) -> None:
        """Add the result of a call, or its error, to a session's output."""
        journal = self._journal
        must_wait = session.output.parked > 0
        if session.watches.count and session.speaks_json:
            # A watcher's response normally waits until it has been sent the changes from its write.
            # While commits are stalled no changes are sent, so it must not wait then.
            is_done = not (isinstance(result, Error) or self._node_state.commits_stalled)
            is_write = is_done and self._operations[call.operation].writes
            has_written = is_write and call.operation != "publish"
            must_wait = self._changes.before_response(session, call.arguments, has_written)
        data = session.encoding.response(call, result)
        if isinstance(result, Error):
            self._counters.command_errors += 1
            for listener in self.error_listeners:
                listener(session, call, result)
        if must_wait:
            self._delivery.park(session, data, 1, journal.index)
            return
        kind: OutputKind = "response"
        is_ahead = journal.visible < journal.index and journal.waits_for_commit
        if is_ahead and not self._operations[call.operation].writes:
            is_watch = call.operation in ("watch_json", "watch_call")
            # A refused watch has left no subscription behind, so it need not end the others.
            is_refused = self._node_state.clients_paused and isinstance(result, Error)
            kind = "watch" if is_watch and not is_refused else "read"
        if self._delivery.add_responses(session, kind, data, 1, len(data)):
            self._scheduler.open_turn()

    def send_notice(self, session: Session, notice: Notice, index: int = 0) -> None:
        """Add a notice (a message that the node sends without a request) to a session's output.

        :param index: the log index that must be visible before the notice is sent, if any.
        """
        self._delivery.add_event((session,), session.encoding.notice(notice), index)
        self._scheduler.open_turn()

    def send_notice_now(self, sessions: Iterable[Session], notice: Notice) -> None:
        """Send a notice that reveals no data, ahead of any output that waits for a commit."""
        self.commit()
        for session in sessions:
            self._delivery.send(session, session.encoding.notice(notice), at_once=False)
        self._scheduler.open_turn()

    def cut_off(self, session: Session) -> None:
        """End all watches of a session of the JSON dialect, and notify it that this node is cut off
        from the primary."""
        self._subscriptions.release(session)
        # Cancel the sending of missed changes, if it is in progress. That task stops when the
        # session's `read_scope` is no longer the same object, so replace it with a copy.
        session.watches.renew_scope()
        self.send_notice(session, CutOff())

    def notify(self, database: StoredDatabase, entry: LogEntry) -> None:
        """Notify the watchers of the key that a log entry has changed, in the current batch."""
        if database.pattern_lengths or entry.key in database.watchers:
            self._subscriptions.notify(database, entry)
        self._scheduler.open_turn()

    # -- sending it --------------------------------------------------------------------------

    def commit(self) -> None:
        """Write the batch to the log, then send the output that depends on it."""
        journal = self._journal
        if journal.batch:
            journal.write()
            if journal.committed < journal.index:
                journal.log.acknowledge()
        if self._subscriptions.rights.suspect_guards or self._subscriptions.unreadable_indexes:
            self._changes.notifications.review()
        served = self._delivery.dirty
        if served:
            self._delivery.send_batch(journal.visible, journal.index)
        if self.write_timer.count:
            self.write_timer.update(journal.index, journal.visible)
        if journal.visible < journal.index and journal.waits_for_commit:
            self.stalls.expect_commit()
            if self._node_state.commits_stalled:
                self.stalls.respond([session for session in served if not session.output.dirty])

    def progress(self) -> None:
        """Send the output that was held back until its log entries became durable or committed."""
        self._journal.update()
        if self._node_state.commits_stalled:
            self.stalls.progress()
        self._delivery.release(self._journal.visible)
        self.write_timer.update(self._journal.index, self._journal.visible)
        if self._delivery.busy:
            self._scheduler.open_turn()
        self._journal.log.forwarder.on_visible()

    # -- a change of the primary -------------------------------------------------------------

    def fail_writers(self, readers_too: bool = False) -> None:
        """After this node has stepped down, fail the uncommitted writes with ``outcome unknown``.
        Events stay held, because the next primary may still commit their log entries.

        :param readers_too: whether reads fail; otherwise they wait for the next primary.
        """
        self._changes.catch_up.release_all_responses()
        self.commit()
        # The errors are sent now, and the log entries of these writes may never become visible.
        self.write_timer.update(self._journal.index, visible=self._journal.index)
        self.concerns.fail_writers()
        self.stalls.fail_writers(NO_LONGER_PRIMARY, readers_too)

    def replace_state(self, replace: Callable[[], Callable[[], int]]) -> int:
        """Replace all data of the node, as after a full sync. Responses that are still held are
        replaced by errors.

        :param replace: replaces the state, and returns a function to call afterwards, which
            notifies the watchers of the keys that differ and returns how many keys differ.
        :return: how many keys differ.
        """
        self.fail_writers(readers_too=True)
        # Drop the unsent events about the old data: watchers are sent the current values instead.
        waiting = self._delivery.holding()
        for session in waiting:
            self._delivery.take_held(session)
            if session.identity.principal.is_visitor:
                # A notice about its rights may be among them, so the visitor must watch again.
                session.abort("full sync")
        notify_watchers = replace()
        for session in waiting:
            session.output.limit_index(0)
        changed = notify_watchers()
        self.commit()
        for session in waiting:
            self._delivery.wake(session)
        self.progress()
        return changed
