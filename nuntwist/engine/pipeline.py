"""The pipeline: from received commands to the bytes that transports send.

    commands → authorise → decide → apply → batch → log → watchers and replies

Each command runs at once against memory. Its operation joins the batch of this turn
(:mod:`nuntwist.engine.journal`); its reply and the events that it causes are added to the ``out``
lists of sessions. At the end of the turn ``commit`` writes the batch to the log with one write, and
only then is anything sent, with one write a session. So no reply and no event tells of an operation
that is not in the log, and a busy node pays for one log write where it would pay for thousands.

If this node is primary no longer, the next primary may not have its last operations. So commands
whose answers still wait are answered ``outcome unknown``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from nuntwist.counters import Counters
from nuntwist.database.database import CONNECTIONS_KEY, Database
from nuntwist.database.limits import Limits
from nuntwist.database.versions import version_of
from nuntwist.engine import fast_path
from nuntwist.engine.background import Streams
from nuntwist.engine.blocking import BlockingCommands, WriteConcerns, is_blocking
from nuntwist.engine.dispatch import Dispatcher
from nuntwist.engine.journal import Journal
from nuntwist.engine.replica_set import WriteForwarder
from nuntwist.engine.scheduler import Scheduler
from nuntwist.interfaces import IOplog
from nuntwist.language import parser
from nuntwist.language.commands import Command
from nuntwist.language.framing import Chunk
from nuntwist.language.replies import NO_LONGER_PRIMARY, OK, Reply, failure
from nuntwist.sessions import subscriptions
from nuntwist.sessions.lifecycle import Connections
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import Client, Event
from nuntwist.sessions.subscriptions import SubscriptionMemory
from nuntwist.values import IN_RESOLUTION, KEY, VALUE, VERSION, Op, StampClock

INVALID = "invalid"
"""Counts lines that are no command."""
MANY_WATCHERS: Final = 100
"""Watchers of ``$connections`` above which its events are sent every ``COUNT_SECONDS`` at most."""
COUNT_SECONDS: Final = 0.1
_SAMPLED = 128
"""One of this many runs is timed, for the moving average of the latency."""


class Pipeline:
    """The state machine of a node, and the way of each command through it.

    :param oplog: open.
    :param in_set: whether the node is a member of a set.
    :param call_later: IReactorTime.callLater.
    :param call_at_end: makes a call at the end of the reactor's round; with None, ``call_later(0,
        ...)`` does.
    :param seconds: monotonic time, in seconds.
    :ivar dispatcher: parses, authorises and runs single commands.
    :ivar changes: tells sessions of the JSON dialect what has changed; set by
        :mod:`nuntwist.jsonrpc.dialect`.
    :ivar fast_messages: the fast path of that dialect; set there, too.
    :ivar dirty: the sessions that the current batch sends something to.
    :ivar connections: connects and disconnects sessions.
    :ivar concerns: write concerns of sessions that differ from that of the node.
    :ivar subscription_memory: the memory that all subscriptions take.
    :ivar forwarder: sends writes to the primary of the set; None on a node alone.
    :ivar on_durable: called when more is durable here.
    :ivar on_secure_key: called with a database and an operation on a key that begins with ``$$``.
    """

    changes: subscriptions.Changes
    fast_messages: Callable[[Pipeline, Client, list[bytes], int, int], int]

    def __init__(
        self,
        *,
        oplog: IOplog,
        in_set: bool,
        stamps: StampClock,
        call_later: Callable[..., Any],
        seconds: Callable[[], float],
        limits: Limits,
        counters: Counters,
        call_at_end: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        self.limits = limits
        self.counters = counters
        self.journal = Journal(oplog, stamps, in_set)
        self.scheduler = Scheduler(
            call_at_end or partial(call_later, 0.0),
            seconds,
            limits.turn_seconds,
            self._end_turn,
            self.resume,
        )
        self.delivery = Delivery(limits, counters, self.scheduler.enqueue)
        self.streams = Streams(call_later, self.delivery, self.journal)
        self.dispatcher = Dispatcher(limits.line, self.journal, self._refusal)
        self.forwarder: WriteForwarder | None = None
        self.subscription_memory = SubscriptionMemory(limits.watch_total, counters)
        self.concerns = WriteConcerns(self.journal, self.commit, call_later)
        self.blocking = BlockingCommands(
            *(self.dispatcher, self.concerns, self.streams, self.journal),
            *(self._answer_alone, self.scheduler.enqueue),
        )
        self.connections = Connections(
            counters,
            self.subscription_memory,
            self.delivery,
            self.scheduler.enqueue,
            self.commit,
            self.streams.work,
            self.notify_count,
        )
        self.on_durable: Callable[[], None] = lambda: None
        self.on_secure_key: Callable[[Database, Op], None] = lambda database, op: None
        oplog.progressed = self._log_progressed
        self.seconds = seconds
        self.dirty: list[Client] = []
        self._call_later = call_later
        self._counts: dict[Database, Op] = {}
        self._until_timed = 1

    # -- commands come in --------------------------------------------------------------------

    def receive(self, client: Client, chunk: Chunk) -> None:
        """Run the commands of a chunk, or queue them behind those that the session still
        waits for."""
        if client.closed or client.ending:
            return
        lines, plain = chunk
        if (
            plain
            and len(lines) == 1
            and not (client.waiting or client.paused or client.backlog)
            and (self._until_timed > 1 or self.scheduler.has_run_out())
            and fast_path.single(self, client, lines)
        ):
            # It is run even if the turn is over: to queue it would cost more.
            self._until_timed -= 1
            if len(self.dirty) >= self.limits.early_commit and self.journal.keeps_up:
                self.commit()
            elif self.dirty:
                self.scheduler.open()
            return
        if client.waiting or client.paused or client.backlog or self.scheduler.has_run_out():
            client.backlog.append((lines, 0, plain))
            if client.forwards is not None and self.forwarder is not None:
                self.forwarder.pull(client)
                return
            client.connection.pause_reading()
            if not client.waiting and not client.paused:
                self.scheduler.enqueue(client)
            return
        self._until_timed -= 1
        started = self.seconds() if self._until_timed <= 0 else None
        # Before the commands run: their time counts, even if each connection sends one command.
        self.scheduler.open()
        self._run(client, lines, 0, plain)
        if started is not None:
            self._until_timed = _SAMPLED
            self.counters.note_time((self.seconds() - started) / len(lines))
            # The time of a command that waits says nothing about the speed of this node.
            self.counters.timed_since = None if client.waiting else started
        journal = self.journal
        early = len(self.dirty) >= self.limits.early_commit and journal.keeps_up
        if early or not journal.ops:
            self.commit()

    def resume(self, client: Client) -> None:
        """Continue with a session's backlog; when it is empty, read from the connection again, or
        end it."""
        if client.forwards is not None and self.forwarder is not None:
            self.forwarder.pull(client)
            return
        while client.backlog:
            if client.waiting or client.paused or client.closed:
                return
            if self.scheduler.has_run_out():
                self.scheduler.enqueue(client)
                return
            lines, at, plain = client.backlog.popleft()
            if not self._run(client, lines, at, plain):
                return
        if client.waiting or client.paused or client.closed:
            return
        if client.ending:
            self.connections.end_if_answered(client)
        elif not client.stalled:
            client.connection.resume_reading()

    def _run(self, client: Client, lines: list[bytes], at: int, plain: bool) -> bool:
        """Run lines until all are done, the turn is over, or the session has used up its output for
        now.

        :return: whether all were run and the session does not wait.
        """
        client.room = self.limits.output_high_water
        size = len(lines)
        while True:
            stop = min(size, at + self.limits.slice_commands)
            if plain:
                at = fast_path.run(self, client, lines, at, stop)
            elif client.page is not None:
                at = self.fast_messages(self, client, lines, at, stop)
            if at < stop and client.room >= 0:
                at = self._run_slice(client, lines, at, stop, plain)
            if at == size:
                return not client.waiting
            if client.waiting or client.closed or client.room < 0 or self.scheduler.has_run_out():
                break
        if client.closed:
            return False
        client.backlog.appendleft((lines, at, plain))
        if client.forwards is not None and self.forwarder is not None:
            self.forwarder.pull(client)
            return False
        client.connection.pause_reading()
        if not client.waiting:
            self.scheduler.enqueue(client)
        return False

    def _run_slice(
        self, client: Client, lines: list[bytes], at: int, stop: int, plain: bool
    ) -> int:
        """Run some lines, the first of which the fast path does not take.

        Any of them may be expensive (a listing takes milliseconds), so the time is checked after
        each one.
        """
        dispatcher, scheduler = self.dispatcher, self.scheduler
        while at < stop and client.room >= 0:
            request = dispatcher.parse(lines[at], client.page is not None)
            at += 1
            if isinstance(request, Reply):
                self.counters.note_command(INVALID)
                self.answer(client, request)
            elif self.forwarder is not None and self.forwarder.takes(client, request):
                at -= 1
                self.forwarder.take_over(client)
                break
            elif not is_blocking(request) and not (
                client.has_concern and self._waits(client, request)
            ):
                self.counters.note_command(request.command.word)
                self.answer(client, dispatcher.reply(client, request))
            else:
                self.counters.note_command(request.command.word)
                self.commit()
                self.blocking.run(client, request)
                if client.waiting or client.closed:
                    break
            if scheduler.has_run_out():
                break
            if plain and at < stop:
                at = fast_path.run(self, client, lines, at, stop)
        return at

    def _waits(self, client: Client, request: parser.Request) -> bool:
        """Whether a command has to wait for a write concern or read concern of its session."""
        command = request.command
        return bool(command.right) and self.concerns.holds(client, command.writes)

    # -- answers -----------------------------------------------------------------------------

    def answer(self, client: Client, reply: Reply) -> None:
        """Add a reply to a session's output."""
        if client.watch_count and client.page is not None:
            self.changes.before_answer(client)
        data = client.encoding.ok if reply is OK else client.encoding.reply(reply)
        if reply.error is not None:
            self.counters.command_errors += 1
        client.out.append(data)
        client.answers += 1
        client.room -= len(data)
        if not client.dirty:
            self.touch(client)

    def _answer_alone(self, client: Client, reply: Reply) -> None:
        """Answer a blocking command, which is in no batch with others."""
        self.answer(client, reply)
        self.commit()

    def _refusal(self, command: Command) -> bytes:
        """The error for a write while writes are refused."""
        reason = self.journal.refusal or b""
        return reason if self.forwarder is None else self.forwarder.refusal(command, reason)

    def answer_message(self, client: Client, message: bytes, index: int | None = None) -> None:
        """Add a message that answers no command, such as an event, to a session's output.

        :param index: of the operation that it tells of; by default the last one.
        """
        index = self.journal.index if index is None else index
        data = client.encoding.event(message)
        client.out.append(data)
        client.needed = max(client.needed, index)
        # If it tells of an older operation, it is sent even if a failover loses the batch.
        client.events.append(Event(index, data))
        if not client.dirty:
            self.touch(client)

    def tell(self, client: Client, message: bytes) -> None:
        """Add a message that answers no command and depends on no operation to a session's output:
        it is sent even if a failover loses the batch."""
        data = client.encoding.event(message)
        client.out.append(data)
        client.events.append(Event(0, data))
        if not client.dirty:
            self.touch(client)

    def touch(self, client: Client) -> None:
        """Add a session to those that the current batch sends something to."""
        client.dirty = True
        self.dirty.append(client)
        self.scheduler.open()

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
        if op[KEY].startswith(b"$$"):
            self.on_secure_key(database, op)

    def notify(self, database: Database, op: Op) -> None:
        """Notify the watchers of a key of an operation, in the current batch."""
        journal = self.journal
        visible, in_set = journal.visible, journal.in_set
        subscriptions.notify(database, op, self.dirty, visible, in_set, self.changes)
        self.scheduler.open()

    # -- the end of a batch ------------------------------------------------------------------

    def notify_count(self, database: Database, op: Op) -> None:
        """Tell watchers how many connections have a database selected.

        Where many watch, changes within ``COUNT_SECONDS`` are one event with the last count: else
        each of thousands that connect together would be told to all the others.
        """
        if database in self._counts:
            self._counts[database] = op
            return
        watchers = database.watchers.get(CONNECTIONS_KEY, {})
        if sum(map(len, watchers.values())) <= MANY_WATCHERS:
            self.notify(database, op)
            return
        self._counts[database] = op
        self._call_later(COUNT_SECONDS, self._tell_count, database)

    def _tell_count(self, database: Database) -> None:
        self.notify(database, self._counts.pop(database))

    def _end_turn(self) -> bool:
        self.commit()
        if self.forwarder is not None:
            self.forwarder.start()
        self.delivery.pump()
        return self.delivery.busy

    def commit(self) -> None:
        """Write the batch to the log, then send the output that depends on it."""
        journal = self.journal
        if self.changes.noted:
            self.changes.flush()
        if journal.ops:
            journal.write()
            self.on_durable()
        dirty = self.dirty
        if not dirty:
            return
        self.dirty = []
        self.delivery.send_batch(dirty, journal.visible, journal.index)
        if self.counters.timed_since is not None:
            self._observe_latency(self.counters.timed_since)
        if self.delivery.busy:
            self.scheduler.open()

    def _observe_latency(self, started: float) -> None:
        """Measure the latency of a sampled read, up to when its answers may be sent."""
        self.counters.timed_since = None
        observe, seconds = self.counters.latency.observe, self.seconds
        # If the state is replaced there is nothing to measure.
        self.journal.when_visible(self.journal.index).addCallbacks(
            lambda _: observe(seconds() - started), lambda _: None
        )

    def _log_progressed(self) -> None:
        self.progress()
        self.on_durable()

    def progress(self) -> None:
        """More is durable or committed: send the output that waited for it."""
        self.journal.update()
        self.delivery.release(self.journal.visible)
        if self.delivery.busy:
            self.scheduler.open()
        if self.forwarder is not None:
            self.forwarder.on_visible()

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
                client.events = events
                client.needed = max(event.needed for event in events)
                self.delivery.hold(client, b"".join([event.data for event in events]))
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
