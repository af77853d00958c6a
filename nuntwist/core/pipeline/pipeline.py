"""The pipeline: runs the input of each session in order, and queues what cannot run yet.

    input ──▶ fast path, or: parse ──▶ forward to the primary
                                   ├─▶ run alone, and wait    (blocking)
                                   └─▶ run at once            (dispatch) ──▶ batch ──▶ output

Input waits in the backlog of its session while an earlier call of the session is blocked, while its
client is not reading, and while the scheduler lets other sessions go first.
"""

from collections.abc import Callable, Set
from typing import Final

from nuntwist.base.client_memory import ClientMemory
from nuntwist.base.clock import IClock
from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.concerns import not_started
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline import fast_path, fast_path_json
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.pipeline.blocking_calls import BlockingCalls
from nuntwist.core.pipeline.dispatch import Dispatcher
from nuntwist.core.pipeline.idempotency import IdempotencyTable
from nuntwist.core.pipeline.latency import ReadTimer
from nuntwist.core.pipeline.long_responses import LongResponses
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.scheduling.scheduler import NO_TURN, Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.input import Reason, Requests
from nuntwist.core.sessions.lifecycle import SessionManager
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.watches.send_changes import ChangeSender
from nuntwist.model.catalogue import Catalogue

_SAMPLED: Final = 128
"""``Counters.command_time`` is updated for one in this many reads from sockets."""


class Pipeline:
    """Creates the parts of the pipeline, and routes each session's input through them.

    Transports pass their input to :meth:`receive`. All other code is given the parts that it needs.

    :param call_at_end: runs a function at the end of the reactor's iteration; see ``Scheduler``.
    :ivar validated: the names of the databases whose writes plugins validate; the empty name stands
        for all databases.
    :ivar read_timer: measures the latency of reads.
    """

    def __init__(
        self,
        *,
        catalogue: Catalogue,
        journal: Journal,
        node_state: NodeState,
        registry: Registry,
        limits: Limits,
        client_memory: ClientMemory,
        counters: Counters,
        clock: IClock,
        call_at_end: Callable[[Callable[[], None]], object] | None = None,
        validated: Set[bytes] = frozenset(),
    ) -> None:
        self.catalogue = catalogue
        self.journal = journal
        self.node_state = node_state
        self.limits = limits
        self._client_memory = client_memory
        self.counters = counters
        self.validated = validated
        scheduler = self.scheduler = Scheduler(
            limits.turn_seconds,
            counters,
            clock,
            call_at_end,
            self._end_turn,
            lambda: self.batches.commit(),
            self._resume,
            limits.overload_advice,
        )
        delivery = self.delivery = Delivery(
            limits, counters, scheduler.enqueue, client_memory, clock.seconds
        )
        watches = self.subscriptions = Subscriptions(
            limits, counters, delivery, client_memory, clock.seconds
        )
        changes = self.changes = ChangeSender(
            journal, node_state, scheduler, delivery, watches, limits, counters
        )
        batches = self.batches = Batches(
            journal,
            node_state,
            scheduler,
            delivery,
            watches,
            changes,
            counters,
            registry.operations,
        )
        self.session_manager = SessionManager(
            counters=counters,
            subscriptions=watches,
            delivery=delivery,
            enqueue=scheduler.enqueue,
            assign_cpu_account=scheduler.assign_cpu_account,
            commit=batches.commit,
            work=scheduler.work,
            notify=batches.notify,
            clock=clock,
        )
        self.state = StateMachine(
            catalogue, journal, node_state, scheduler, batches, changes, self.session_manager
        )
        self._add_dispatch(registry, clock)
        self._until_timed = 1
        self.read_timer = ReadTimer(journal, counters, clock.seconds)
        self._write_timer = batches.write_timer
        journal.oplog.progressed = self._log_progressed

    def _add_dispatch(self, registry: Registry, clock: IClock) -> None:
        """Build the parts that run a call, once, and wait for its result."""
        journal = self.journal
        counters = self.counters
        self.idempotency = IdempotencyTable(
            self.state, self.catalogue, journal, counters, clock, self.limits.rate_buckets
        )
        longest = self.limits.max_message_bytes
        self.dispatcher = Dispatcher(
            registry, journal, self.node_state, self.idempotency, counters, longest
        )
        long_responses = LongResponses(self.scheduler, self.delivery, journal, self.node_state)
        self._blocking = BlockingCalls(
            self.dispatcher, self.batches, long_responses, journal, self.scheduler, counters
        )

    def receive(
        self, session: Session, chunk: tuple[Requests, bool], is_admitted: bool = False
    ) -> None:
        """Run input of a session, or queue it behind the session's earlier input.

        :param chunk: the requests, and whether the classic fast path may run them (see
            :data:`nuntwist.core.protocol.framing.Chunk`).
        :param is_admitted: whether the scheduler has already granted CPU time for this input.
        """
        if session.status.closed or session.status.ending:
            return
        (lines, plain) = chunk
        scheduler = self.scheduler
        account = session.identity.account
        if not (account is None or is_admitted or account is scheduler.running):
            if not scheduler.run_now(account, self.receive, session, chunk, True):
                session.input.note_arrival(scheduler.seconds())
                session.input.add(lines, plain)
                self._postpone(session)
            return
        now = scheduler.seconds()
        if account is None:
            scheduler.trusted_at = now
        journal = self.journal
        before = journal.index
        is_ready = session.input.may_run and not session.input.backlog
        # A single get or set runs even past the scheduler's deadline: queueing it would cost more.
        if (
            is_ready
            and plain
            and len(lines) == 1
            and isinstance(lines, list)
            and fast_path.run(self, session, lines, 0, 1)
        ):
            # This is `_count_requests`, inlined because a call would cost a single get 6 %.
            if journal.index != before:
                self._write_timer.count += 1
                self._write_timer.arrivals += now
            else:
                self.read_timer.untimed += 1
                if self.read_timer.untimed >= self.read_timer.interval:
                    self.read_timer.sample(session, now)
        else:
            # Set the deadline before the commands run, so that their time counts against it.
            scheduler.open_turn()
            session.input.note_arrival(now)
            if not is_ready or now > scheduler.deadline:
                session.input.add(lines, plain)
                self._postpone(session)
                return
            self._run(session, lines, 0, plain)
        self._until_timed -= 1
        if not self._until_timed:
            self._until_timed = _SAMPLED
            self.counters.note_time((scheduler.seconds() - now) / len(lines))
        dirty = self.delivery.dirty
        if dirty:
            if scheduler.deadline is NO_TURN:
                scheduler.open_turn()
            if not journal.batch or (len(dirty) >= self.limits.early_commit and journal.keeps_up):
                self.batches.commit()

    def end_interval(self) -> None:
        """Bring the sampled times up to date, and time the next input."""
        self._until_timed = 1
        self.read_timer.end_interval()

    def _resume(self, session: Session) -> None:
        """Run a session's queued requests. When none are left, resume reading from its socket, or
        close the session if it is ending."""
        if session.input.forwards is not None:
            self._postpone(session)
            return
        while session.input.may_run and not session.status.closed:
            if not session.input.backlog:
                if session.status.ending:
                    self.session_manager.end_if_drained(session)
                else:
                    session.input.resume_reading()
                return
            is_other = (
                session.identity.account is not None
                and session.identity.account is not self.scheduler.running
            )
            if is_other or self.scheduler.turn_is_over():
                self.scheduler.enqueue(session)
                return
            if not self._run(session, *session.input.take()):
                return

    def _postpone(self, session: Session) -> None:
        """Forward a session's queued requests to the primary, or schedule them to run later."""
        if session.input.forwards is not None:
            self.journal.log.forwarder.pull(session)
            return
        session.input.pause_reading()
        if session.input.may_run:
            self.scheduler.enqueue(session)

    def _run(self, session: Session, lines: Requests, at: int, plain: bool) -> bool:
        """Run requests until the deadline passes, a call blocks, or too much output is produced.

        :return: whether all were run.
        """
        session.output.set_room(self.limits.output_high_water)
        account = session.identity.account
        while True:
            stop = at + self.limits.slice_commands
            if stop > len(lines):
                stop = len(lines)
            if isinstance(lines, list):
                first = at
                writes = 0
                if plain:
                    before = self.journal.index
                    at = fast_path.run(self, session, lines, at, stop)
                    writes = self.journal.index - before
                elif session.speaks_json:
                    at = fast_path_json.run(self, session, lines, at, stop)
                    writes = at - first
                if at > first:
                    self._count_requests(session, at - first - writes, writes)
            # Run one call at a time between two checks of ``turn_is_over``, because a call that
            # lists keys can take milliseconds.
            if at < stop and session.output.room >= 0 and not session.input.waiting:
                at += self._run_call(session, lines[at])
            if at == len(lines) or session.status.closed:
                return True
            # After a login, the session's CPU time may be charged to a different user. Its
            # remaining requests must then wait in that user's queue.
            is_other = (
                session.identity.account is not account and session.identity.account is not None
            )
            if (
                session.input.waiting
                or session.output.room < 0
                or is_other
                or self.scheduler.turn_is_over()
            ):
                session.input.put_back(lines, at, plain)
                self._postpone(session)
                return False

    def _run_call(self, session: Session, item: bytes | Call) -> bool:
        """Parse and run one request; return False if it must wait or be forwarded."""
        call = self.dispatcher.parse(session, item)
        forwarder = self.journal.log.forwarder
        operation = self.dispatcher.operations[call.operation]
        if session.output.parked and (operation.waits or not operation.writes):
            # Only the response to a write can queue behind parked ones. That of a read or a watch
            # would be overtaken by newer changes.
            session.input.block(Reason.OWN_CHANGES)
            return False
        batches = self.batches
        is_late = session.has_concern and operation.writes and batches.concerns.is_late(session)
        if operation.writes and not is_late and forwarder.takes(session, call):
            forwarder.take_over(session)
            return False
        self.counters.note_command(call.name)
        if is_late:
            batches.respond(session, call, not_started(call, batches.concerns.time_of(session)))
        elif operation.waits or (
            session.has_concern and batches.concerns.holds(session, operation)
        ):
            batches.commit()
            self._blocking.run(session, call, operation)
        else:
            batches.respond(session, call, self.dispatcher.outcome(session, call))
            if not operation.writes:
                self._count_requests(session, 1, 0)
            elif self.node_state.accepts_writes:
                # Otherwise the write was refused at once, and has not waited for its batch.
                self._count_requests(session, 0, 1)
        return True

    def _count_requests(self, session: Session, reads: int, writes: int) -> None:
        """Add requests that a client's session has just run to the measurements of latency."""
        arrived_at = session.input.arrived_at
        if arrived_at is None:
            return
        if writes:
            self._write_timer.count += writes
            self._write_timer.arrivals += writes * arrived_at
        if reads:
            self.read_timer.untimed += reads
            if self.read_timer.untimed >= self.read_timer.interval:
                self.read_timer.sample(session, arrived_at)

    def _end_turn(self) -> bool:
        self._client_memory.reclaim()
        self.changes.notifications.end_turn()
        self.batches.commit()
        if self.journal.log.forwarder.pending:
            self.journal.log.forwarder.start()
        # Send changes to watchers only now, after the responses, so that a writer's response is not
        # delayed by the fan-out of its write.
        has_passes = self.changes.run_passes()
        self.delivery.pump()
        has_postponed = bool(self.subscriptions.suspended or self.subscriptions.rights.unchecked)
        return has_passes or self.delivery.busy or has_postponed

    def _log_progressed(self) -> None:
        self.batches.progress()
        self.journal.log.acknowledge()
