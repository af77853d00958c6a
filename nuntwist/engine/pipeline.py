"""The pipeline: from received commands to the bytes that transports send.

    commands → authorise → decide → apply → batch → log → watchers and replies

Each command runs at once against memory. Its operation joins the batch of this turn
(:mod:`nuntwist.engine.journal`); its reply and the events that it causes are added to the ``out``
lists of sessions. At the end of the turn ``commit`` writes the batch to the log with one write, and
only then is anything sent, with one write a session. So no reply and no event tells of an operation
that is not in the log, and a busy node pays for one log write where it would pay for thousands.

A turn is one round of the reactor. When it has run for ``Limits.turn_seconds``, further commands
wait in the backlog of their session, so the thousands of one connection do not delay the others.
Sessions that have not logged in have a queue of their own, and the two queues go first in
alternation. So thousands that return after a restart do not delay those that are back already.

If this node is primary no longer, the next primary may not have its last operations. So commands
whose answers still wait are answered ``outcome unknown``.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from twisted.logger import Logger

from nuntwist.counters import Counters
from nuntwist.database.database import LIFETIME_PREFIX, SESSION_PREFIX, Database
from nuntwist.database.limits import Limits
from nuntwist.database.versions import version_of
from nuntwist.dialects.classic import parser
from nuntwist.dialects.classic.commands import Command
from nuntwist.dialects.classic.framing import Chunk
from nuntwist.dialects.classic.replies import NO_LONGER_PRIMARY, Reply, failure
from nuntwist.engine import fast_path
from nuntwist.engine.blocking import BlockingCommands, WriteConcerns, is_blocking
from nuntwist.engine.dispatch import Dispatcher
from nuntwist.engine.journal import Journal
from nuntwist.engine.long_answers import Streams
from nuntwist.interfaces import IOplog
from nuntwist.sessions.lifecycle import Connections
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import Session
from nuntwist.sessions.subscriptions import Subscriptions
from nuntwist.values import IN_RESOLUTION, KEY, VALUE, VERSION, Op, StampClock

INVALID = "invalid"
"""Counts lines that are no command."""
_SAMPLED: Final = 128
"""One of this many reads is timed."""
_NO_TURN: Final = math.inf
_log = Logger()


class Changes(Protocol):
    """Tells the sessions of the JSON dialect; see :mod:`nuntwist.engine.changes`."""

    def before_answer(self, client: Session) -> None:
        """Send a watcher the changes of the request that is about to be answered."""

    def flush(self) -> None:
        """Tell all sessions what has changed."""

    def publish(self, database: Database, op: Op) -> None:
        """A message was published."""


class Pipeline:
    """The state machine of a node, and the way of each command through it.

    :param oplog: open.
    :param call_later: IReactorTime.callLater.
    :param call_at_end: makes a call at the end of the reactor's round; with None, ``call_later(0,
        ...)`` does.
    :param seconds: monotonic time, in seconds.
    :ivar dispatcher: parses, authorises and runs single commands.
    :ivar changes: tells sessions of the JSON dialect what has changed; set by
        :mod:`nuntwist.server.node`.
    :ivar fast_messages: the fast path of that dialect; set there, too.
    :ivar deadline: when the time of the current turn is over; infinite between turns.
    :ivar connections: connects and disconnects sessions.
    :ivar concerns: write concerns of sessions that differ from that of the node.
    :ivar on_secure_key: called with a database and an operation on a key that begins with ``$$``.
    """

    changes: Changes
    fast_messages: Callable[[Pipeline, Session, list[bytes], int, int], int]

    def __init__(
        self,
        *,
        oplog: IOplog,
        stamps: StampClock,
        call_later: Callable[..., Any],
        seconds: Callable[[], float],
        limits: Limits,
        counters: Counters,
        call_at_end: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        self.limits = limits
        self.counters = counters
        self.journal = Journal(oplog, stamps)
        self.delivery = Delivery(limits, counters, self.enqueue)
        self.streams = Streams(call_later, self.delivery, self.journal)
        self.dispatcher = Dispatcher(limits.line, self.journal, self._refusal)
        self.subscriptions = Subscriptions(limits, counters, self.delivery)
        self.concerns = WriteConcerns(self.journal, self.commit, call_later)
        self.blocking = BlockingCommands(
            self.dispatcher,
            self.concerns,
            self.streams,
            self.journal,
            self._answer_alone,
            self.enqueue,
        )
        self.connections = Connections(
            counters,
            self.subscriptions,
            self.delivery,
            self.enqueue,
            self.commit,
            self.streams.work,
            self.notify,
            call_later,
        )
        self.on_secure_key: Callable[[Database, Op], None] = lambda database, op: None
        oplog.progressed = self._log_progressed
        self.seconds = seconds
        self.deadline = _NO_TURN
        self._call_at_end = call_at_end or partial(call_later, 0.0)
        self._logged_in: deque[Session] = deque()
        self._new: deque[Session] = deque()
        self._queues = [self._logged_in, self._new]
        self._until_timed = 1

    # -- commands come in --------------------------------------------------------------------

    def receive(self, client: Session, chunk: Chunk) -> None:
        """Run the commands of a chunk, or queue them behind those that the session still
        waits for."""
        if client.closed or client.ending:
            return
        lines, plain = chunk
        started = self.seconds() if self._until_timed <= 1 else None
        is_ready = not (client.waiting or client.paused or client.backlog)
        # A single get or set is run even if the turn is over: to queue it would cost more.
        if not (
            is_ready and plain and len(lines) == 1 and fast_path.run(self, client, lines, 0, 1)
        ):
            if not is_ready or self.seconds() > self.deadline:
                client.backlog.append((lines, 0, plain))
                self._postpone(client)
                return
            # Before the commands run, so that their time counts.
            self.open_turn()
            self._run(client, lines, 0, plain)
        if started is None:
            self._until_timed -= 1
        else:
            self._time(client, started, len(lines))
        dirty = self.delivery.dirty
        if dirty:
            journal = self.journal
            if self.deadline is _NO_TURN:
                self.open_turn()
            if not journal.ops or (len(dirty) >= self.limits.early_commit and journal.keeps_up):
                self.commit()

    def resume(self, client: Session) -> None:
        """Continue with a session's backlog; when it is empty, read from the connection again, or
        end it."""
        if client.forwards is not None:
            self._postpone(client)
            return
        while not (client.waiting or client.paused or client.closed):
            if not client.backlog:
                if client.ending:
                    self.connections.end_if_answered(client)
                elif not client.stalled:
                    client.connection.resume_reading()
                return
            if self.turn_is_over():
                self.enqueue(client)
                return
            if not self._run(client, *client.backlog.popleft()):
                return

    def _postpone(self, client: Session) -> None:
        """Leave the backlog of a session to the forwarder, or to a later turn."""
        if client.forwards is not None:
            self.journal.log.forwarder.pull(client)
            return
        client.connection.pause_reading()
        if not (client.waiting or client.paused):
            self.enqueue(client)

    def _run(self, client: Session, lines: list[bytes], at: int, plain: bool) -> bool:
        """Run lines until the turn is over, or the session waits or has used up its output for now.

        :return: whether all were run.
        """
        client.room = self.limits.output_high_water
        while True:
            stop = at + self.limits.slice_commands
            if stop > len(lines):
                stop = len(lines)
            if plain:
                at = fast_path.run(self, client, lines, at, stop)
            elif client.page is not None:
                at = self.fast_messages(self, client, lines, at, stop)
            # Only one before the time is checked again: a listing takes milliseconds.
            if at < stop and client.room >= 0 and self._run_command(client, lines[at]):
                at += 1
            if at == len(lines) or client.closed:
                return True
            if client.waiting or client.room < 0 or self.turn_is_over():
                client.backlog.appendleft((lines, at, plain))
                self._postpone(client)
                return False

    def _run_command(self, client: Session, line: bytes) -> bool:
        """The general path; gives False if the command is left to the forwarder."""
        request = self.dispatcher.parse(line, client.page is not None)
        if isinstance(request, Reply):
            self.counters.note_command(INVALID)
            self.answer(client, request)
            return True
        if self.journal.log.forwarder.takes(client, request):
            self.journal.log.forwarder.take_over(client)
            return False
        self.counters.note_command(request.command.word)
        if is_blocking(request) or (client.has_concern and self._waits(client, request)):
            self.commit()
            self.blocking.run(client, request)
        else:
            self.answer(client, self.dispatcher.reply(client, request))
        return True

    def _time(self, client: Session, started: float, count: int) -> None:
        """Measure how long some commands took to run, and until their answers may be sent."""
        self._until_timed = _SAMPLED
        self.counters.note_time((self.seconds() - started) / count)
        # The time of a command that waits says nothing about the speed of this node.
        if not client.waiting:
            self.journal.when_visible(self.journal.index).addCallbacks(
                lambda _: self.counters.latency.observe(self.seconds() - started), lambda _: None
            )

    def _waits(self, client: Session, request: parser.Request) -> bool:
        """Whether a command has to wait for a write concern or read concern of its session."""
        command = request.command
        return bool(command.right) and self.concerns.holds(client, command.writes)

    # -- answers -----------------------------------------------------------------------------

    def answer(self, client: Session, reply: Reply) -> None:
        """Add a reply to a session's output."""
        if client.watch_count and client.page is not None:
            self.changes.before_answer(client)
        data = client.encoding.reply(reply)
        if reply.error is not None:
            self.counters.command_errors += 1
        client.out.append(data)
        client.answers += 1
        client.room -= len(data)
        if not client.dirty:
            client.dirty = True
            self.delivery.dirty.append(client)
            self.open_turn()

    def _answer_alone(self, client: Session, reply: Reply) -> None:
        """Answer a blocking command, which is in no batch with others."""
        self.answer(client, reply)
        self.commit()

    def _refusal(self, command: Command) -> bytes:
        """The error for a write while writes are refused."""
        reason = self.journal.refusal or b""
        return self.journal.log.forwarder.refusal(command, reason)

    def tell(self, client: Session, message: bytes, index: int = 0) -> None:
        """Add a message that answers no command to a session's output.

        :param index: of the operation that it tells of, if any.
        """
        self.delivery.add_event((client,), client.encoding.event(message), index)
        self.open_turn()

    # -- changes -----------------------------------------------------------------------------

    def change(
        self,
        database: Database,
        kind: int,
        key: bytes,
        value: bytes | None = None,
        version: int = 0,
    ) -> Op:
        """Decide an operation on one key: apply it, notify the watchers of the key, and add it to
        the current batch.

        :param kind: SET or REMOVE.
        :raise CommandError: writes are refused.
        """
        op = self.journal.add(kind, database.number, key, value, version)
        self.store(database, op)
        return op

    def store(self, database: Database, op: Op) -> None:
        """Apply an operation on one key, and notify the watchers of the key."""
        old = database.store(op)
        if op[VALUE] is None:
            self.journal.purge_when_visible(database, op)
        if op[VERSION] != IN_RESOLUTION or version_of(old) == IN_RESOLUTION:
            # A key that comes into conflict keeps its value until the conflict is decided.
            self.notify(database, op)
        if op[KEY][:2] == b"$$" and not op[KEY].startswith((SESSION_PREFIX, LIFETIME_PREFIX)):
            self.on_secure_key(database, op)

    def notify(self, database: Database, op: Op) -> None:
        """Notify the watchers of a key of an operation, in the current batch."""
        if database.pattern_lengths or op[KEY] in database.watchers:
            self.subscriptions.notify(database, op)
        self.open_turn()

    # -- turns and batches -------------------------------------------------------------------

    def open_turn(self) -> None:
        """Make sure that a turn is open, so that the batch is committed at its end."""
        if self.deadline is _NO_TURN:
            self.deadline = self.seconds() + self.limits.turn_seconds
            self._call_at_end(self._end_turn)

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

    def _end_turn(self) -> None:
        self.deadline = _NO_TURN
        self.commit()
        if self.journal.log.forwarder.pending:
            self.journal.log.forwarder.start()
        self.delivery.pump()
        if self._logged_in or self._new or self.delivery.busy:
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
                self.resume(client)
            except Exception:
                # Only this connection is closed. Otherwise its client would wait for an answer
                # forever, and the sessions behind it for their turn.
                _log.failure("unexpected error in a command")
                client.connection.abort("internal error")

    def commit(self) -> None:
        """Write the batch to the log, then send the output that depends on it."""
        journal = self.journal
        if journal.ops:
            journal.write()
            if journal.committed < journal.index:
                journal.log.acknowledge()
        # Answers first, so that a writer does not wait for a thousand pages.
        if self.delivery.dirty:
            self.delivery.send_batch(journal.visible, journal.index)
        if self.subscriptions.noted:
            self.changes.flush()
            self.delivery.send_batch(journal.visible, journal.index)

    def _log_progressed(self) -> None:
        self.progress()
        self.journal.log.acknowledge()

    def progress(self) -> None:
        """More is durable or committed: send the output that waited for it."""
        self.journal.update()
        self.delivery.release(self.journal.visible)
        if self.delivery.busy:
            self.open_turn()
        self.journal.log.forwarder.on_visible()

    # -- a change of the primary -------------------------------------------------------------

    def fail_writers(self) -> None:
        """This node is primary no longer: commands whose answers wait are answered ``outcome
        unknown``. Events go on waiting, because the next primary may have what they tell of.
        """
        self.commit()
        self.concerns.fail_writers()
        for client, answers, events in self.delivery.take_held():
            client.needed = self.journal.visible
            if answers:
                error = client.encoding.again(answers, failure(NO_LONGER_PRIMARY))
                self.delivery.send(client, error)
            if events:
                client.needed = max(event.needed for event in events)
                self.delivery.hold(client, events)
            self.delivery.wake(client)

    def replace_state(self, replace: Callable[[], Callable[[], int]]) -> int:
        """Replace the whole state, as after a full sync. Commands whose answers wait are answered
        ``outcome unknown``.

        :param replace: replaces it, and returns a function that notifies watchers of the keys that
            differ and returns their number. It is called last.
        :return: that number.
        """
        self.fail_writers()
        # Events of the old state are dropped: the current values are sent.
        waiting = self.delivery.take_held()
        tell = replace()
        for client, _, _ in waiting:
            client.needed = 0
        told = tell()
        self.commit()
        for client, _, _ in waiting:
            self.delivery.wake(client)
        self.progress()
        return told
