"""One node of a replica set on a shared log: its role, and its connection to the primary.

::

    following ──hears no primary──▶ claim ──accepted──▶ primary
        ▲  │                          │                    │ deposed, stopping, or no response
        │  └─needs a state─▶ full sync, or checkpoint      │ from the engine for ten seconds
        └────────────────────────┴────┴────────────────────┘

The *engine* is NATS or PostgreSQL, and a *claim* is the entry that a node appends there to become
primary. One coroutine makes all calls to the engine's main log, so there is never more than one
append in flight. A follower connects to the primary that the newest entry names. It considers the
primary alive while either that connection is open or new entries appear in the engine, so neither
a slow step of the primary nor a failover of the engine deposes it. ``partitions`` decides which
node leads while nodes cannot reach each other.
"""

import math
import random
from collections import deque
from collections.abc import Callable, Collection
from typing import Final

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.addresses import NOWHERE, in_short, node_address
from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import Epoch, stamp_milliseconds
from nuntwist.base.manual import manual
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import PeerConnection, Peers, ReplicaSetOptions
from nuntwist.cluster.read_index import ReadIndexReply
from nuntwist.cluster.services import ReplicaParts, Services
from nuntwist.cluster.shared_log.appender import Appender
from nuntwist.cluster.shared_log.catch_up import FollowerCatchUp
from nuntwist.cluster.shared_log.checkpoints import Checkpoints
from nuntwist.cluster.shared_log.copies import PROBE, STALE, CopyCheck
from nuntwist.cluster.shared_log.engine_health import EngineHealth
from nuntwist.cluster.shared_log.entries import (
    CALL_SECONDS,
    WRITE_SECONDS,
    Claimant,
    Contradiction,
    EngineLogTooShort,
    TimedLog,
    encode,
)
from nuntwist.cluster.shared_log.follower import POLL_SECONDS, Follower
from nuntwist.cluster.shared_log.losses import LOST, Losses
from nuntwist.cluster.shared_log.outages import PAUSE_AFTER_SECONDS, OutageSessions
from nuntwist.cluster.shared_log.partitions import SILENT_TIMEOUTS, Heartbeats, Takeover
from nuntwist.cluster.shared_log.peer_statuses import PeerStatus, PeerStatuses
from nuntwist.cluster.shared_log.secret import OtherSecret, SetSecret
from nuntwist.cluster.shared_log.slow_commits import SLOW_DRAIN_SECONDS, SlowCommits
from nuntwist.core.commit.replica_set import UnavailableReason
from nuntwist.errors import (
    NO_PRIMARY,
    CommandError,
    EngineRefuses,
    EngineUnavailable,
    StorageUnavailable,
)
from nuntwist.interfaces import Engine

RETRY_SECONDS: Final = 0.1
"""The pause after a call to NATS or PostgreSQL has failed."""
REFUSED_SECONDS: Final = 0.5
"""The pause after NATS or PostgreSQL has refused an entry."""
HEAD_START_SECONDS: Final = 2 * CALL_SECONDS
"""After an outage, the other nodes leave the role to a connected former primary for this long. Its
last call may still have to time out, and its clients would have to reconnect if it lost."""
TROUBLE_SECONDS: Final = 5.0
"""The pause after an attempt to write a checkpoint has failed."""
DRAIN_SECONDS: Final = 3.0
"""Seconds that a resigning primary waits for its last writes to commit and for another node to
become primary."""
IN_FLIGHT_MS: Final = 500
"""How long a new session on a worker process waits for the appends in flight, so that it sees all
acknowledged writes."""
PAUSE_SECONDS: Final = 1.0
"""If the periodic timer fires this many seconds late, the process is assumed to have been suspended
or blocked."""
TRANSITIONS: Final = 100
OTHER_LOG: Final = (
    "the log in the engine is not the one of this node ({}). This node may have the only copy of"
    " its data, so keep its data directory, and back it up with nun-db backup-app or backup while"
    " the node runs. Then check NUN_OPLOG and NUN_SET_NAME; {} says how to continue with either the"
    " data of this node or that of the engine"
)
_logger = Logger()


class SharedLogMember:
    """A node of a replica set whose log is stored by an engine.

    :param dial: is called with the addresses to which this node should stay connected.
    :param is_refused: returns whether the last handshake with an address ended in a refusal.
    :ivar peers: the connections. ``peers.me`` is a new id for each process, and ``peers.primary``
        is set only while the primary is connected, reports that it leads, and uses this engine.
    :ivar appender: None unless this node is the primary.
    :ivar engine_health: whether the engine is available and accepts writes.
    :ivar losses: whether the engine is known to have lost acknowledged writes.
    :ivar copy_check: whether the engine is the one to which the primary appends.
    :ivar expelled: fires with a message for the operator if the replica set has another cluster
        secret.
    :ivar transitions: the last changes of role, for ``debug elections``.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        parts: ReplicaParts,
        options: ReplicaSetOptions,
        engine: Engine,
        secret: SetSecret,
        clock: IClock,
        rng: random.Random,
        dial: Callable[[Collection[str]], None],
        is_refused: Callable[[str], bool],
    ) -> None:
        self._is_refused = is_refused
        self.identity = identity
        self.replica = parts.replica
        self.is_reader = options.is_reader
        self._engine = engine
        self._dial = dial
        self._clock = clock
        self._rng = rng
        self._election_timeout = options.timing.election_timeout
        self.peers = peers = Peers(identity.new_id(), options, clock, self._in_sync_changed)
        self._me = Claimant(peers.me, options.address)
        self._max_waiting = parts.pipeline.limits.queued_writes
        self._entries = log = TimedLog(engine.entries, clock, engine.silence)
        self.follower = follower = Follower(log, parts.replica, identity, secret)
        self.expelled: Deferred[str] = Deferred()
        checkpoint_log = TimedLog(engine.checkpoints, clock, engine.silence)
        self._checkpoints = Checkpoints(checkpoint_log, log, follower, parts)
        self.services = Services(
            parts, peers, self, syncs_committed=True, answered=self._answered_index
        )
        self._catch_up = FollowerCatchUp(peers, parts, self.services, follower, self._checkpoints)
        self.appender: Appender | None = None
        self.statuses = PeerStatuses(peers, parts.replica.journal)
        peers.register(self._status_received, PeerStatus)
        self.engine_health = EngineHealth(engine.description, self.replica.counters, clock)
        self.slow_commits = SlowCommits(log, self.engine_health, self.replica.batches.stalls, peers)
        self.losses = Losses(engine, follower, clock)
        self.copy_check = CopyCheck(peers, follower)
        self._outage = OutageSessions(
            self.replica, self.statuses, self.engine_health, self._accepts_writes, clock
        )
        self.transitions: deque[str] = deque(maxlen=TRANSITIONS)
        self.running = False
        self._is_stopping = False
        self._tasks: list[Deferred[None]] = []
        self._sleep: Deferred[None] | None = None
        self._log_error: str | None = None
        self._addresses: set[str] = set()
        self._resigned = 0  # The last epoch in which this node resigned as primary.
        self._heard_number = 0  # The value of follower.known when it was last checked.
        self._last_followed = 0  # The process that this node last followed as its primary.
        self._has_claimed = False  # Whether this process has ever claimed an epoch.
        self._has_twin = False  # Whether another process was found to use this node's identity.
        self._takeover = Takeover(self._election_timeout, clock, rng)
        self._heartbeats = Heartbeats(self._election_timeout, clock)
        self._not_before = clock.seconds()
        self._polled_at = -math.inf
        self._ticked_at = clock.seconds()
        self._resumed_at = -math.inf
        self._is_failure_excused = False
        self._ticks = LoopingCall(self._tick)
        self._ticks.clock = clock

    # -- life cycle ----------------------------------------------------------------------------

    def start(self) -> None:
        """Take part in the replica set."""
        self.running = True
        self._ticked_at = self._clock.seconds()
        self.services.staleness.start()
        self.replica.stand_by()
        self._engine.entries.follow(self._entry_announced)
        self._ticks.start(self._election_timeout / 10, now=False)
        for work in (self._run(), self._write_checkpoints()):
            self._tasks.append(Deferred.fromCoroutine(work).addErrback(self._crashed))

    def stop(self) -> None:
        """Stop taking part in the replica set. The connections stay open; their owner closes
        them."""
        if not self.running:
            return
        self.running = False
        self._ticks.stop()
        self._end_epoch("it is stopping")
        self.peers.forget_primary()
        self.services.sync_receiver.end()
        self.services.stop()
        for task in self._tasks:
            task.cancel()

    def _leave(self, why: str) -> None:
        self.peers.fail(why)
        _logger.critical("this node has left its replica set, and keeps its data: {why}", why=why)
        self.stop()
        self.replica.stand_by()
        self._outage.send_away("it has left its replica set")
        self.services.staleness.cut_off()
        self._send_status(force=True)

    def _crashed(self, failure: Failure) -> None:
        if self.running:
            if isinstance(failure.value, MemoryError):
                # Exit the process: writes that are applied in memory may never have been queued for
                # the shared log.
                self.replica.journal.interrupted(failure.value)
            _logger.failure("unexpected error in the shared log", failure=failure)
            self._leave("an unexpected error has occurred; start the node again")

    def hand_over(self, for_good: bool) -> Deferred[None]:
        """Resign as primary, once the engine has committed all of this node's writes.

        :param for_good: whether the node is shutting down, and so must not become primary again.
        :return: fires with None when another node is primary, or after a few seconds.
        """
        self._is_stopping |= for_good
        return Deferred.fromCoroutine(self._hand_over())

    async def _hand_over(self) -> None:
        appender = self.appender
        journal = self.replica.journal
        if appender is None:
            return
        self.peers.set_in_sync_with(None)
        self.replica.pause()
        seconds = SLOW_DRAIN_SECONDS if self.slow_commits.is_slow else DRAIN_SECONDS
        until = self._clock.seconds() + seconds
        while self.appender is appender and journal.committed < journal.index:
            if self._clock.seconds() >= until:
                break
            await deferLater(self._clock, 0.01)
        if self.appender is appender:
            self._resign("it is handing over the role")
        # Wait for the next primary, so that the writes held on this node can be forwarded to it.
        successors = self.statuses.has_successor
        while successors and not self.peers.is_in_sync and self._clock.seconds() < until:
            await deferLater(self._clock, 0.01)

    # -- for the services; ``Consensus`` describes these methods -------------------------------

    def own_epoch(self) -> int | None:
        return None if self.appender is None else self.appender.epoch

    def has_lease(self) -> bool:
        # Only an append that the engine accepts proves that this node is still the primary.
        return False

    def confirm(self) -> Deferred[None]:
        if self.appender is None:
            return fail(CommandError(NO_PRIMARY))
        confirmed = self.appender.confirm()
        self._wake()
        return confirmed

    def _answered_index(self) -> Deferred[int]:
        """Return the highest log index of a write that may have been acknowledged to a client: the
        commit index, after a short wait for the appends in flight.

        The wait is needed because another node may learn of a commit, and acknowledge the write,
        just before this node does. It is bounded so that a slow NATS or PostgreSQL does not block
        reads.
        """
        journal = self.replica.journal
        concerns = self.replica.batches.concerns
        done = concerns.when_committed(journal.index, IN_FLIGHT_MS)
        return done.addBoth(lambda _: journal.committed)

    def acknowledge(self) -> None:
        if self.appender is not None and self.appender.has_work:
            self._wake()

    def state_installed(self) -> None:
        # Mark the whole installed state as committed: checkpoints and full syncs contain only
        # committed writes.
        self.replica.commit(self.replica.last.index)
        self.follower.start_again()
        self._clock.callLater(0.0, self._wake)

    def log_error(self) -> str | None:
        return self._log_error

    def why_engine_unavailable(self) -> UnavailableReason | None:
        return (
            self.losses.why_unavailable()
            or self.engine_health.why_unavailable()
            or self.copy_check.why_unavailable()
        )

    def _accepts_writes(self) -> bool:
        return self.services.readiness.why_unavailable(stale=None) is None

    def _in_sync_changed(self) -> None:
        self.services.in_sync_changed()

    # -- the calls to the engine ---------------------------------------------------------------

    async def _run(self) -> None:
        while self.running:
            pause = 0.0
            began = self._clock.seconds()
            try:
                await self._step_or_mark_loss()
                self._engine_responds()
            except EngineRefuses as error:
                self.engine_health.refuses(str(error), self.follower.number)
                self._engine_responds()
                if self.appender is not None:
                    self.appender.refused()
                pause = REFUSED_SECONDS
            except EngineUnavailable as error:
                self._engine_fails(str(error), began)
                pause = RETRY_SECONDS
            except OtherSecret as error:
                self._leave("the replica set has another secret")
                self.expelled.callback(str(error))
            except Contradiction as error:
                self._leave(OTHER_LOG.format(error, manual("operations/engine-runbooks.md")))
            except (StorageUnavailable, OSError) as error:
                # The reason is sent to clients, so it must not contain a file path.
                self._disk_fails(getattr(error, "strerror", None) or str(error))
                pause = 1.0
            self._update()
            if pause and self.running:
                await deferLater(self._clock, pause)
            elif self.running and not self._has_work():
                self._sleep = Deferred()
                await self._sleep

    async def _step_or_mark_loss(self) -> None:
        try:
            await self._step()
        except (EngineLogTooShort, Contradiction) as error:
            # The next step looks again if this fails, or if the marked server may be a stale one.
            await self.losses.log_disagrees()
            raise EngineLogTooShort(str(error)) if self.losses.is_marked else error from None

    async def _step(self) -> None:
        appender = self.appender
        self._polled_at = began = self._clock.seconds()
        if appender is not None:
            if gap := self._heartbeats.gap(self._takeover.full_reach):
                await deferLater(self._clock, gap)
            if self.appender is appender and not await appender.step():
                self._end_epoch("another node has claimed the role")
            return
        await self.follower.step()
        self._log_error = None if self.follower.is_at_end else self._log_error
        self._update()
        self.copy_check.log_read(began)
        if self.follower.lacks is not None:
            if await self._catch_up.replace_state(self._is_primary_gone):
                self.state_installed()
        elif self._is_due_to_claim():
            await self._claim()

    def _has_work(self) -> bool:
        follower = self.follower
        if self._clock.seconds() >= self._polled_at + POLL_SECONDS:
            return True
        if self.appender is not None:
            return self.appender.has_work or follower.known > follower.number
        return follower.lacks is None and (not follower.is_at_end or self._is_due_to_claim())

    def _wake(self) -> None:
        sleep, self._sleep = self._sleep, None
        if sleep is not None and self.running:
            sleep.callback(None)

    def _entry_announced(self, number: int, data: bytes | None) -> None:
        self.follower.announced(number, data if self.appender is None else None)
        if self._sleep is not None and self._has_work():
            self._wake()

    def _engine_responds(self) -> None:
        self._is_failure_excused = False
        if self.follower.is_at_end:
            self._catch_up.at_end_at = self._clock.seconds()
            self.losses.log_agrees()
            if self.losses.is_marked:
                # Refuse reads too, because they would deny acknowledged writes.
                self.services.staleness.start()
        self.engine_health.responds(self.follower.number)

    def _engine_fails(self, why: str, began: float) -> None:
        self.follower.doubt()
        # Restart the election timer, so that a primary which stepped down during the outage can
        # take the role again first. It may have records that the shared log lacks.
        self._takeover.wait_again()
        newest = self.follower.newest
        former = self.statuses.get(newest.claimant.process) if newest else None
        # Occasional failures must not renew the head start, or no node would ever take over.
        is_outage = self._clock.seconds() >= self.engine_health.responded_at + PAUSE_AFTER_SECONDS
        if is_outage and former is not None and former.may_lead and not former.epoch_number:
            self._not_before = self._clock.seconds() + HEAD_START_SECONDS
        # If this process was suspended during the call, the call may have timed out although NATS
        # or PostgreSQL responded. Ignore one such failure, and let the next call show whether there
        # is an outage.
        self._note_pause()
        if self._resumed_at > began and not self._is_failure_excused:
            self._is_failure_excused = True
        else:
            self.engine_health.fails(why)

    def _note_pause(self) -> None:
        """Detect that this process was suspended or blocked, by a long gap since the last timer
        tick, and record when it resumed."""
        now = self._clock.seconds()
        if now > self._ticked_at + self._election_timeout / 10 + PAUSE_SECONDS:
            self._resumed_at = now
        self._ticked_at = now

    def _disk_fails(self, why: str) -> None:
        self.follower.start_again()
        if self._log_error is None:
            _logger.error(
                "this node cannot store the log of its replica set; it tries again every second. If"
                " the disk is full or has failed, free space or repair it: {why}",
                why=why,
            )
        self._log_error = why

    # -- becoming primary, and resigning -------------------------------------------------------

    @property
    def _may_lead(self) -> bool:
        is_able = self.follower.lacks is None and self.replica.journal.log_health.can_lead
        is_barred = self.is_reader or self._is_stopping or self.losses.is_marked
        return self.running and is_able and not is_barred and not self.copy_check.is_stale

    def _is_own(self, claimant: Claimant) -> bool:
        """Whether the primary named in an entry of the shared log is this node, in this process or
        an earlier one."""
        return claimant.address == self._me.address and not self.is_reader

    def _is_primary_gone(self) -> bool:
        newest = self.follower.newest
        if newest is None:
            return True
        is_own = newest.claimant == self._me or (
            self._is_own(newest.claimant) and not self._has_claimed
        )
        status = self.statuses.get(newest.claimant.process)
        if is_own or (status is not None and status.resigned == newest.epoch):
            return True
        # If the primary refuses this node's handshake (for its version or certificate), it is
        # alive, so keep waiting. The exception is a primary that has accepted this node before: a
        # refusal then means that a different process now has its address.
        claimant = newest.claimant
        if claimant.process != self._last_followed and self._is_refused(claimant.address):
            self._takeover.wait_again()
        # A primary that is silent but connected may only be busy. The connection closes when that
        # process dies, or after the silence timeout.
        return self._leader() is None and self._takeover.is_primary_silent

    def _is_due_to_claim(self) -> bool:
        is_able = self._may_lead and self.follower.is_at_end and not self.copy_check.awaits_commit
        if not is_able or self._clock.seconds() < self._not_before:
            return False
        return self._is_primary_gone() or self._takeover.is_primary_in_minority(len(self._heard()))

    async def _claim(self) -> None:
        follower = self.follower
        number = follower.number + 1
        entry = follower.next_entry(number, self._me, b"", follower.end, is_first=True)
        data = encode(entry)
        # This append may raise an error although the entry was stored. The node then reads its own
        # entry later, treats that epoch as abandoned, and tries again to become primary.
        if not await self._entries.append(follower.number, data):
            follower.known = max(follower.known, number)
            return
        follower.advance(entry, data)
        self._update()
        if not self._may_lead:
            return
        self._has_claimed = True
        self.appender = Appender(
            max_waiting=self._max_waiting,
            log=self._entries,
            follower=follower,
            replica=self.replica,
            epoch=number,
            claimant=self._me,
            clock=self._clock,
        )
        self._update_primary()
        try:
            self.replica.lead(Epoch(number, self._rng.getrandbits(64)))
        except StorageUnavailable as error:
            self._resign(f"it cannot write its log: {error}")
            return
        self._record(f"this node has claimed epoch {number}")
        self.peers.set_in_sync_with(self.peers.me)

    def _resign(self, why: str) -> None:
        self._resigned = self.own_epoch() or 0
        self._not_before = (
            self._clock.seconds() + self._election_timeout * self.statuses.has_successor
        )
        self._end_epoch(why)
        self._update()

    def _end_epoch(self, why: str) -> None:
        appender = self.appender
        if appender is not None:
            # Log the pending writes while they still belong to this epoch.
            self.replica.batches.commit()
            self.appender = None
            appender.end()
            self._record(f"this node is no longer primary, because {why}")
            self._update_primary()

    def _record(self, line: str) -> None:
        seconds = stamp_milliseconds(self.replica.journal.stamps.wall()) / 1000.0
        self.transitions.append(f"{seconds:.3f} {line}")
        _logger.info("election: {line}", line=line)

    async def _write_checkpoints(self) -> None:
        has_failed = False
        while self.running:
            try:
                if self.appender is not None and self._checkpoints.is_due:
                    await self._checkpoints.write(self.appender.epoch, self.own_epoch, self.confirm)
                    has_failed = False
            except StorageUnavailable, CommandError:
                # This node was deposed, or the engine refuses writes. Both are reported elsewhere.
                pass
            except EngineUnavailable as error:
                self.replica.counters.checkpoints_failed += 1
                if not has_failed:
                    _logger.warn(
                        "a checkpoint has failed, so the log in the engine grows until one"
                        " succeeds; check the engine's disk and limits: {why}",
                        why=str(error),
                    )
                has_failed = True
            if self.running:
                await deferLater(
                    self._clock, TROUBLE_SECONDS if has_failed else self._election_timeout
                )

    # -- the primary, as this node knows it ----------------------------------------------------

    def _tick(self) -> None:
        self._note_pause()
        self.slow_commits.update(self._resumed_at)
        appender = self.appender
        health = self.replica.journal.log_health
        should_resign = health.must_hand_over and self.statuses.has_successor
        if appender is not None and self._clock.seconds() > appender.heard_at + WRITE_SECONDS:
            reason = f"the engine has not responded for {WRITE_SECONDS:g} s"
            was_paused = self._resumed_at > appender.heard_at and self.engine_health.outage is None
            self._end_epoch("its process was suspended or blocked" if was_paused else reason)
        elif appender and should_resign and not appender.has_work:
            self._resign(f"it cannot write its log: {health.fault}")
        elif appender is not None:
            self._report_reach(appender)
        self._update()
        if not self.losses.is_marked:
            self._outage.update()
        if self._sleep is not None and self._has_work():
            self._wake()

    def _heard(self) -> set[str]:
        """Return the addresses of the other nodes from which data has arrived recently. The workers
        of a node share its address, so they count as one node. A peer that has sent no status does
        not count, because it may run on a copy of the engine."""
        since = self._clock.seconds() - SILENT_TIMEOUTS * self._election_timeout
        connections = self.peers.connections.items()
        received = {
            node_address(connection.peer.address)
            for node, connection in connections
            if connection.peer and connection.heard >= since and node in self.statuses
        }
        return received - {node_address(self._me.address)}

    def _report_reach(self, appender: Appender) -> None:
        """Append a heartbeat (an empty entry) to the shared log if one is due. Nodes that cannot
        connect to this primary learn from it that the primary is alive, and how many nodes it is
        connected to."""
        now = self._clock.seconds()
        received = self._heard()
        appender.reach = len(received)
        self._takeover.led(appender.reach)
        appended_at = now if appender.has_work else appender.appended_at
        if self._heartbeats.is_due(appender.epoch, received, appended_at):
            appender.send_heartbeat()

    def _observe_primary(self) -> None:
        peers = self.peers
        newest = self.follower.newest
        if self.follower.known != self._heard_number:
            self._heard_number = self.follower.known
            self._takeover.entry_appeared()
        leader = self._leader()
        is_reachable = leader is not None and peers.connections.is_responsive(leader)
        if leader is not None and is_reachable:
            self._takeover.heard_over_connection(peers.connections[leader].heard)
        if newest is not None and newest.claimant != self._me:
            self._takeover.observe(newest.epoch, newest.reach, is_reachable)
            if self._has_claimed or not self._is_own(newest.claimant):
                self._heartbeats.note_candidate(newest.claimant.address)

    def _update(self) -> None:
        """Recompute the primary, whether this node is in sync, and which addresses to dial."""
        if not self.running:
            return
        newest = self.follower.newest
        self.copy_check.update(self._leader())
        self._update_primary()
        if self.losses.is_marked:
            # The operator decides about the missing commits, and may give them up.
            self.copy_check.forget_report()
            self._end_epoch(LOST)
            self.peers.set_in_sync_with(None)
            self._outage.send_away(LOST)
            self.services.staleness.cut_off()
        elif self.copy_check.is_stale:
            self._observe_primary()
            self._outage.send_away(STALE.reason)
            self.services.staleness.cut_off()
        elif self.appender is None:
            self._observe_primary()
            self._catch_up.update_in_sync(self.statuses.of_primary)
        is_other = newest is not None and not self._is_own(newest.claimant)
        if newest is not None and not is_other:
            self._check_for_twin(newest.claimant)
        addresses = {newest.claimant.address} if newest and is_other else set()
        if addresses and self._takeover.looks_for_others:
            addresses |= self._heartbeats.candidates - {self._me.address}
        addresses.discard(NOWHERE)
        if addresses != self._addresses:
            self._addresses = addresses
            self._dial(sorted(addresses))
        self._send_status()

    def _check_for_twin(self, claimant: Claimant) -> None:
        """Log an error if another node is configured with this node's address.

        A primary in the shared log that has this address is normally an earlier process of this
        node. But if it appears after this process has been primary, it must be a different node.
        """
        if self._has_claimed and claimant != self._me and not self._has_twin:
            self._has_twin = True
            _logger.error(
                "another node also has the address {address}, so the two cannot connect, and only"
                " one accepts writes: give each node its own NUN_EXTERNAL_ADDR",
                address=in_short(claimant.address),
            )

    def _leader(self) -> int | None:
        """Return the peer that the newest entry names, if it reports that it leads that epoch."""
        newest = self.follower.newest
        if newest is None:
            return None
        status = self.statuses.get(newest.claimant.process)
        leads = status is not None and status.epoch_number == newest.epoch
        return newest.claimant.process if leads else None

    def _update_primary(self) -> None:
        peers = self.peers
        newest = self.follower.newest
        number = 0 if newest is None else newest.epoch
        primary = None
        if self.appender is not None:
            primary = peers.me
        elif self.copy_check.may_follow:
            primary = self._leader()
        if not peers.enter_epoch(number, primary):
            return
        self.services.sync_receiver.end()
        self.services.primary_changed()
        if peers.has_won_election:
            return
        self.replica.stand_by(has_primary=primary is not None)
        if primary is not None:
            self._last_followed = primary
            self._record(f"this node follows {peers.names(primary)} in epoch {number}")

    # -- connections ---------------------------------------------------------------------------

    def _send_status(self, force: bool = False) -> None:
        if self.copy_check.is_verified:
            epoch = self.own_epoch() or 0
            set_id = self.identity.hard_state.shared
            is_slow = self.slow_commits.is_slow
            self.statuses.send(epoch, self._may_lead, self._resigned, set_id, is_slow, force)

    def _status_received(self, node: int, status: PeerStatus) -> None:
        self.statuses.record(node, status)
        self.copy_check.status_received(node, status)
        if not status.is_reader:
            self._heartbeats.note_candidate(self.peers.address_of(node))

    def connected(self, connection: PeerConnection) -> None:
        """A connection to another node is established."""
        is_kept = self.peers.connections.add(connection, self.disconnected)
        if is_kept and self.copy_check.is_verified:
            connection.send(self.statuses.own)

    def disconnected(self, connection: PeerConnection) -> None:
        """A connection is closed."""
        node = self.peers.connections.node_of(connection)
        if node is None:
            return
        status = self.statuses.forget(node)
        newest = self.follower.newest
        if status is not None and newest is not None and status.resigned == newest.epoch:
            self._takeover.stop_waiting()
        self.peers.forget(node)
        self.services.lost(node)
        self._update()

    def received(self, connection: PeerConnection, message: PeerMessage) -> None:
        """Handle a message from another node."""
        node = self.peers.connections.node_of(connection)
        handler = self.peers.handlers.get(type(message))
        if node is None or handler is None or not self.running:
            return
        if isinstance(message, ReadIndexReply) and message.question == PROBE:
            self.copy_check.probe_answered(message)
            return
        handler(node, message)
        if isinstance(message, PeerStatus):
            if message.epoch_number > self.peers.epoch_number:
                # The sender has become primary in a newer epoch, and the notification from the
                # shared log has not arrived yet. Read the shared log at once.
                self._polled_at = -math.inf
            self._tick()
