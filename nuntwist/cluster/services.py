"""Builds the services that both kinds of replica set use, and notifies them of changes in it."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from twisted.internet.defer import Deferred, succeed

from nuntwist.cluster.arbiters import ArbitersOfSet
from nuntwist.cluster.forwarding.service import ForwardingService
from nuntwist.cluster.full_sync.install import Installer
from nuntwist.cluster.full_sync.messages import SyncAck, SyncRequest
from nuntwist.cluster.full_sync.receiver import SyncReceiver
from nuntwist.cluster.full_sync.sender import SyncSender
from nuntwist.cluster.log import ReplicaSetLog
from nuntwist.cluster.peers.table import Peers
from nuntwist.cluster.read_index import ReadIndex
from nuntwist.cluster.readiness import Readiness
from nuntwist.cluster.replica import Replica
from nuntwist.cluster.staleness import StalenessTracker
from nuntwist.core.commit.replica_set import UnavailableReason
from nuntwist.core.pipeline.arbitration import Arbitration
from nuntwist.core.pipeline.pipeline import Pipeline


@dataclass(frozen=True, slots=True)
class ReplicaParts:
    """The parts of a node that its replica set uses."""

    pipeline: Pipeline
    replica: Replica
    installer: Installer
    arbitration: Arbitration


class Consensus(Protocol):
    """The methods that each kind of replica set implements in its own way."""

    def own_epoch(self) -> int | None:
        """The number of the epoch in which this node is primary; None if it is not."""

    def has_lease(self) -> bool:
        """Whether this primary knows, without asking, that no other node can be primary now."""

    def confirm(self) -> Deferred[None]:
        """Fire when this node has confirmed that it is still the primary; fail if it is not."""

    def acknowledge(self) -> None:
        """Handle growth of this node's log, or a flush to disk: advance the commit index, or
        acknowledge or send the new entries."""

    def state_installed(self) -> None:
        """Resume following the log, because the state of this node was replaced."""

    def log_error(self) -> str | None:
        """Why this node's log rejects new entries; None if it accepts them."""

    def why_engine_unavailable(self) -> UnavailableReason | None:
        """Why the external log store (NATS or PostgreSQL) rejects this node's writes; None if it
        accepts them, or if no such store is used."""


class Services:
    """Builds and owns the services that every kind of replica set needs: forwarding of writes,
    linearizable reads, full syncs, and the tracking of arbiters, staleness and readiness.

    :param on_synced: is called with the id of a node that has received a full sync.
    :param syncs_committed: whether a full sync may contain only committed writes.
    :param answered: returns a Deferred that fires with the highest log index of a write that this
        primary may have acknowledged; None to use the end of the log.
    """

    def __init__(
        self,
        parts: ReplicaParts,
        peers: Peers,
        consensus: Consensus,
        on_synced: Callable[[int], None] | None = None,
        syncs_committed: bool = False,
        answered: Callable[[], Deferred[int]] | None = None,
    ) -> None:
        pipeline = parts.pipeline
        replica = parts.replica
        catalogue = replica.catalogue
        journal = replica.journal
        self._peers = peers
        self._journal = journal
        self._node_state = replica.node_state
        self._stalls = pipeline.batches.stalls
        self._stalls.election_timeout = peers.options.timing.election_timeout
        self.sync_sender = sender = SyncSender(
            catalogue=catalogue,
            journal=journal,
            scheduler=pipeline.scheduler,
            commit=pipeline.batches.commit,
            limits=pipeline.limits,
            epoch=consensus.own_epoch,
            send=peers.send,
            clock=peers.clock,
            on_sent=on_synced,
            is_committed=syncs_committed,
        )
        peers.register(sender.requested, SyncRequest)
        peers.register(sender.acknowledged, SyncAck)
        self.sync_receiver = SyncReceiver(
            pipeline.scheduler,
            parts.installer,
            peers.send_to_primary,
            consensus.state_installed,
            peers.clock,
        )
        self.staleness = StalenessTracker(peers, replica)
        self.forwarding = ForwardingService(peers, pipeline, catalogue, consensus.log_error)
        self.readiness = Readiness(
            peers,
            journal,
            replica.node_state,
            self._stalls,
            self.forwarding,
            consensus.why_engine_unavailable,
        )
        self._arbiters = ArbitersOfSet(peers, parts.arbitration)
        self._read_index = ReadIndex(
            peers, journal.oplog, consensus.confirm, answered or self._answered_index
        )
        log = ReplicaSetLog(
            oplog=journal.oplog,
            peers=peers,
            forwarder=self.forwarding.forwarder,
            read_index=self._read_index,
            sync_sender=sender,
            installer=parts.installer,
            acknowledge=consensus.acknowledge,
            has_lease=consensus.has_lease,
            has_arbiter=self._arbiters.has_arbiter,
            arbiters_changed=self._arbiters.changed,
        )
        journal.attach(log)

    def _answered_index(self) -> Deferred[int]:
        """Return the highest log index of a write that this primary may have acknowledged to a
        client.

        Normally that is the end of the log. With the write concern ``majority``, first wait until
        the end of the log is committed or commits have stalled, and then return the last log index
        that clients may see. That way the process that asked never waits for a write that cannot
        commit.
        """
        journal = self._journal
        last: int = journal.oplog.last.index
        if not journal.waits_for_commit:
            return succeed(last)
        return journal.when_visible_or_stalled(last).addBoth(lambda _: journal.visible)

    def in_sync_changed(self) -> None:
        """Notify the services that ``Peers.in_sync_with`` has changed."""
        if not self._peers.is_in_sync:
            self.staleness.primary_lost()
        elif self._node_state.is_primary:
            self.staleness.caught_up()
        self.forwarding.follow()
        self._arbiters.follow()

    def primary_changed(self) -> None:
        """Abort the outgoing full syncs and the pending reads that depend on the old primary."""
        self.sync_sender.end_all()
        self.readiness.primary_changed()
        self._read_index.fail_all()

    def lost(self, node: int) -> None:
        """Notify the services that a node has disconnected or has left this replica set."""
        self.sync_sender.end(node)
        self._arbiters.lost(node)
        self.readiness.lost(node)
        if node == self._peers.primary:
            self._read_index.fail_all()

    def stop(self) -> None:
        """Stop all services, because this node no longer takes part in its replica set."""
        self.staleness.stop()
        self._stalls.stop()
        self.readiness.stop()
        self.forwarding.forwarder.stop()
