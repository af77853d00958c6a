"""A primary and a secondary on one simulated clock, for tests of full syncs, in which the primary
sends all its data instead of its log."""

from collections.abc import Callable

import pytest
from twisted.internet.defer import maybeDeferred

from nuntwist.base.log_entry import Epoch, LogEntry
from nuntwist.cluster.bully.replication.messages import (
    Append,
    AppendReply,
    LogSummary,
    Truncate,
)
from nuntwist.cluster.bully.replication.receiver import LogReceiver
from nuntwist.cluster.bully.replication.sender import LogSender
from nuntwist.cluster.full_sync.messages import (
    SyncAck,
    SyncBegin,
    SyncData,
    SyncNeeded,
    SyncRequest,
)
from nuntwist.cluster.full_sync.receiver import SyncReceiver
from nuntwist.cluster.full_sync.sender import FLOW_LIMIT, SyncSender
from nuntwist.cluster.full_sync.state_file import NAME
from nuntwist.cluster.full_sync.state_swap import StateSwap
from nuntwist.cluster.log import ReplicaSetLog
from nuntwist.cluster.peers.frames import FrameReader, PeerMessage, encode
from nuntwist.core.snapshots.schedule import Schedule
from nuntwist.interfaces import IOplog
from nuntwist.server.replicas import installer_of, replica_of
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import HeapClock, MemoryNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles

NUMBER = 7
"""The epoch number in all replication messages."""

Whole = dict[int, tuple[bytes, bytes, int, dict[bytes, LogEntry]]]


def whole(node: MemoryNode) -> Whole:
    """Return each database's name, strategy, last log index and live entries, by database id."""
    return {
        number: (
            database.name,
            database.strategy,
            database.last_index,
            {
                key: op
                for shard in database.shards
                for key, op in shard.items()
                if op.index > 0 and op.value is not None
            },
        )
        for number, database in node.core.catalogue.by_id.items()
    }


def trim(node: MemoryNode) -> None:
    """Take snapshots, and discard all of the log except its last record."""
    done: list[object] = []
    node.core.snapshots.take_changed().addBoth(done.append)
    node.settle()
    assert done == [None]
    node.core.pipeline.journal.log.trim(node.core.snapshots.trimmable_index(), 0)


def small_pieces(monkeypatch: pytest.MonkeyPatch, flow_limit: int = FLOW_LIMIT) -> None:
    """Shrink the chunk size, so that a full sync of a few hundred entries has many chunks."""
    monkeypatch.setattr("nuntwist.cluster.full_sync.sender.PIECE", 4 << 10)
    monkeypatch.setattr("nuntwist.cluster.full_sync.sender.FLOW_LIMIT", flow_limit)


def swap_of(node: MemoryNode) -> StateSwap:
    """Return a ``StateSwap``, which replaces the state of the given node."""
    core = node.core
    pipeline = core.pipeline
    return StateSwap(
        core.catalogue,
        core.journal,
        pipeline.scheduler,
        pipeline.batches,
        pipeline.session_manager,
        core.foreign_stamps,
        core.revoker,
        core.indexes,
    )


def own_writes(pair: FullSyncPair) -> None:
    """Make the secondary a primary for a while, so that it has writes that no other node has."""
    pair.following.lead(Epoch(3, 2))
    admin = pair.secondary.admin("create-db d t", "use-db d t")
    for number in range(40):
        admin.send(f"set k{number} mine")
    admin.send("create-db mine t")
    admin.close()
    pair.following.stand_by(has_primary=True)


class FullSyncPair:
    """A primary and a secondary that exchange encoded messages over a simulated connection.

    :ivar messages: the number of messages delivered.
    :ivar cut_at: the value of ``messages`` at which the connection is lost.
    :ivar seen: all delivered messages.
    :ivar commits: whether the primary commits the entries that the secondary acknowledges.
    :ivar ended: the fatal errors that the secondary's log has reported.
    :ivar placed: how many full syncs the secondary has installed.
    """

    def __init__(self) -> None:
        self.clock = HeapClock()
        self.delay = 0.001
        self.files = SimulatedFiles()
        self.primary = MemoryNode(clock=self.clock)
        self.admin = self.primary.admin()
        self.connection = 0
        self.connected = False
        self.messages = 0
        self.cut_at: int | None = None
        self.seen: list[PeerMessage] = []
        self.placed = 0
        self.on_placed: Callable[[], object] = lambda: None
        self.commits = True
        self.ended: list[str] = []
        self.outgoing: LogSender | None = None
        node = self.primary.node
        self.sender = SyncSender(
            node.core.catalogue,
            node.core.journal,
            node.core.pipeline.scheduler,
            node.core.pipeline.batches.commit,
            node.core.limits,
            lambda: NUMBER,
            self._to_secondary,
            self.clock,
            lambda node: None,
        )
        assert isinstance(node.core.pipeline.journal.log, ReplicaSetLog)
        node.core.pipeline.journal.log.sync_sender = self.sender
        self.primary.oplog.written = self._written
        self.start()

    def _to_secondary(self, node: int, message: object) -> None:
        self._send(message, True)

    def make_log(self) -> IOplog:
        """Create the secondary's log."""
        return FileOplog(self.files, 2, maybeDeferred, fatal=self.ended.append)

    def start(self) -> None:
        """Start the secondary from its files."""
        self.secondary = MemoryNode(
            self.make_log(),
            DiskStorage(self.files, maybeDeferred),
            clock=self.clock,
            in_set=True,
            files=self.files,
        )
        # Some tests make this node the primary. No other member could confirm its writes then, so
        # it must not wait for a majority.
        self.secondary.node.core.journal.require_majority(False)
        self.following = replica_of(self.secondary.node)
        self.following.stand_by(has_primary=True)
        node = self.secondary.node
        self.installing = installer_of(node, self.files, maybeDeferred)
        self.schedule = Schedule(node.core.snapshots, self.clock, 3600.0)
        self.schedule.startService()
        self.receiver = SyncReceiver(
            node.core.pipeline.scheduler,
            self.installing,
            self._to_primary,
            self._note_placed,
            self.clock,
        )
        self.incoming: LogReceiver | None = None

    @property
    def saved(self) -> bool:
        """Whether the secondary has installed a full sync, and has since written that data to its
        own snapshots."""
        return bool(self.placed) and NAME not in self.files.contents

    def _note_placed(self) -> None:
        self.placed += 1
        self.on_placed()
        if self.incoming is not None:
            self.incoming.begin()

    def _to_primary(self, message: object) -> None:
        self._send(message, False)

    # -- the connection ----------------------------------------------------------------------

    def connect(self) -> None:
        """Connect the nodes. The secondary begins by reporting the state of its log."""
        self.connection += 1
        self.connected = True
        self.readers = FrameReader(), FrameReader()
        self.outgoing = LogSender(
            self.primary.oplog,
            NUMBER,
            lambda m: self._send(m, True),
            lambda: self.sender.offer(2),
            self.clock,
        )
        self.receiver.follow(NUMBER)
        self.incoming = LogReceiver(self.following, NUMBER, self._to_primary)
        if not self.receiver.is_wanted:
            self.incoming.begin()

    def disconnect(self) -> None:
        """Drop the connection, and lose all messages in flight."""
        self.connection += 1
        self.connected = False
        self.outgoing = None
        self.sender.end(2)

    def _send(self, message: object, to_secondary: bool) -> None:
        if self.connected:
            data = encode(message)  # type: ignore[arg-type]  # as a connection of nodes does it
            self.clock.callLater(self.delay, self._arrive, self.connection, data, to_secondary)

    def _arrive(self, connection: int, data: bytes, to_secondary: bool) -> None:
        if connection != self.connection:
            return
        for message in self.readers[to_secondary].feed(data):
            self.messages += 1
            self.seen.append(message)
            if self.cut_at is not None and self.messages >= self.cut_at:
                self.cut_at = None
                self.disconnect()
                return
            self._take(message)

    def _take(self, message: PeerMessage) -> None:
        outgoing, incoming = self.outgoing, self.incoming
        assert outgoing is not None
        assert incoming is not None
        if isinstance(message, SyncRequest):
            self.sender.requested(2, message)
        elif isinstance(message, SyncAck):
            self.sender.acknowledged(2, message)
        elif isinstance(message, SyncNeeded | SyncBegin | SyncData):
            self.receiver.received(message)
        elif isinstance(message, LogSummary):
            outgoing.start_from(message)
        elif isinstance(message, AppendReply):
            outgoing.acknowledged(message)
            if self.commits:
                outgoing.committed(outgoing.durable)
        elif isinstance(message, Append):
            incoming.records(message)
        elif isinstance(message, Truncate):
            incoming.cut(message)

    def _written(self, first: int, last: int, data: bytes) -> None:
        if self.outgoing is not None:
            self.outgoing.written(first, last, data)

    # -- actions for tests ---------------------------------------------------------------------

    def run(self, seconds: float = 5.0) -> None:
        """Advance the clock."""
        self.clock.advance(seconds)

    def fill(self, count: int = 500, size: int = 200) -> None:
        """Fill the databases ``d`` and ``e``, and trim the log so that a full sync is needed."""
        self.admin.send("create-db d t")
        self.admin.send("create-db e t newer")
        for name in ("d", "e"):
            self.admin.send(f"use-db {name} t")
            writes = [f"set k{number} {'x' * size}{number}" for number in range(count)]
            for at in range(0, count, 10):
                self.admin.send("\n".join(writes[at : at + 10]))
        self.admin.send("remove k1")
        trim(self.primary)
        self.admin.received()

    def same(self) -> bool:
        """Return whether both nodes have the same state."""
        return whole(self.primary) == whole(self.secondary)

    def same_after_a_restart(self) -> bool:
        """Return whether both nodes have the same state, apart from each database's last log index,
        which can change when a node restarts from its snapshots."""
        both = [whole(node).items() for node in (self.primary, self.secondary)]
        here, there = ([(n, name, how, held) for n, (name, how, _, held) in one] for one in both)
        return sorted(here, key=_first) == sorted(there, key=_first)


def _first(item: tuple[int, bytes, bytes, dict[bytes, LogEntry]]) -> int:
    return item[0]
