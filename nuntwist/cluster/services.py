"""What a node does for clients and for other nodes, whatever kind of set it is in."""

from __future__ import annotations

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
from nuntwist.cluster.log import SetLog
from nuntwist.cluster.peers.table import Peers
from nuntwist.cluster.read_index import ReadIndex
from nuntwist.cluster.readiness import Readiness
from nuntwist.cluster.replica import Replica
from nuntwist.cluster.staleness import StalenessTracker
from nuntwist.commit.replica_set import Obstacle
from nuntwist.pipeline.arbitration import Arbitration
from nuntwist.pipeline.pipeline import Pipeline


@dataclass(frozen=True, slots=True)
class Parts:
    """The parts of a node that its set uses."""

    pipeline: Pipeline
    replica: Replica
    installer: Installer
    arbitration: Arbitration


class Consensus(Protocol):
    """What differs between the kinds of sets: who is primary, and when an entry is committed."""

    def own_epoch(self) -> int | None:
        """The number of the epoch in which this node is primary; None if it is not."""

    def confirm(self) -> Deferred[None]:
        """Fire when it is sure that this node was still the primary after this call; else fail."""

    def acknowledge(self) -> None:
        """The log here has grown, or more of it is on the disk."""

    def state_installed(self) -> None:
        """Resume following the log, because the state of this node was replaced."""

    def trouble(self) -> str | None:
        """Why the log here takes nothing new; None if it does."""

    def log_obstacle(self) -> Obstacle | None:
        """Why the log of the set is known to take no entries from this node; else None."""


class Services:
    """Forwarding, linearizable reads, arbiters, the sending of full syncs and the currency.

    :param on_synced: is called with a node that has received the whole state.
    :param syncs_committed: as ``is_committed`` of the sender of full syncs.
    :param answered: as that of :class:`nuntwist.cluster.read_index.ReadIndex`; None for the end
        of the log.
    """

    def __init__(
        self,
        parts: Parts,
        peers: Peers,
        consensus: Consensus,
        on_synced: Callable[[int], None] | None = None,
        syncs_committed: bool = False,
        answered: Callable[[], Deferred[int]] | None = None,
    ) -> None:
        pipeline, replica = parts.pipeline, parts.replica
        catalogue, journal = replica.catalogue, replica.journal
        self._peers, self._journal, self._stalls = peers, journal, pipeline.batches.stalls
        self._stalls.election_timeout = peers.options.timing.election_timeout
        self.sync_sender = sender = SyncSender(
            catalogue,
            journal,
            pipeline.scheduler,
            pipeline.batches.commit,
            pipeline.limits,
            consensus.own_epoch,
            peers.send,
            peers.clock,
            on_synced,
            syncs_committed,
        )
        peers.handlers |= {SyncRequest: sender.requested, SyncAck: sender.acknowledged}
        self.sync_receiver = SyncReceiver(
            pipeline.scheduler,
            parts.installer,
            peers.send_to_primary,
            consensus.state_installed,
            peers.clock,
        )
        self.staleness = StalenessTracker(peers, replica)
        self.forwarding = ForwardingService(peers, pipeline, catalogue, consensus.trouble)
        self.readiness = Readiness(
            peers, journal, self._stalls, self.forwarding, consensus.log_obstacle
        )
        self._arbiters = ArbitersOfSet(peers, parts.arbitration)
        self._read_index = ReadIndex(
            peers, journal.oplog, consensus.confirm, answered or self._answered_index
        )
        journal.log = SetLog(
            journal.oplog,
            peers,
            self.forwarding.forwarder,
            self._read_index,
            sender,
            parts.installer,
            consensus.acknowledge,
            self._arbiters.has_arbiter,
            self._arbiters.changed,
        )

    def _answered_index(self) -> Deferred[int]:
        """Return the end of the log. Under ``majority`` wait until it is committed, so that another
        process is not told to wait for a write that has stalled."""
        journal = self._journal
        last: int = journal.oplog.last.index
        if not journal.majority:
            return succeed(last)
        return journal.when_visible_or_stalled(last).addBoth(lambda _: journal.visible)

    def in_sync_changed(self) -> None:
        """This node is in sync with another primary, is the primary, or is not in sync."""
        if self._peers.in_sync_with == self._peers.me:
            self.staleness.caught_up()
        elif self._peers.in_sync_with is None:
            self.staleness.primary_lost()
        self.forwarding.follow()
        self._arbiters.follow()

    def primary_changed(self) -> None:
        """End what was begun with the last primary, or as the primary."""
        self.sync_sender.end_all()
        self.readiness.primary_changed()
        self._read_index.fail_all()

    def lost(self, node: int) -> None:
        """A node is disconnected, or no longer belongs to this set."""
        self.sync_sender.end(node)
        self._arbiters.lost(node)
        self.readiness.lost(node)
        if node == self._peers.primary:
            self._read_index.fail_all()

    def stop(self) -> None:
        """The node takes part in its set no longer."""
        self.staleness.stop()
        self._stalls.stop()
        self.readiness.stop()
        self.forwarding.forwarder.stop()
