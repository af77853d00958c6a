"""A simulated node: a real node whose disk, network and threads are simulated in memory.

:mod:`nuntwist.server.replicas` builds the node's replication, as in a real process. The log and the
snapshots are in-memory files that survive the end of the node's process.
"""

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, override

from twisted.internet.defer import Deferred, execute
from twisted.internet.task import deferLater

from nuntwist.app.layer import ApplicationLayer
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import ADMIN_ID, NO_EPOCH
from nuntwist.base.metrics import NodeInfo
from nuntwist.cluster.bully.election.bully import Bully
from nuntwist.cluster.bully.election.kinds import BullyElection
from nuntwist.cluster.full_sync import state_file
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.core.core import Core
from nuntwist.errors import CommandError
from nuntwist.features.links.dialer import Dial, no_network
from nuntwist.interfaces import IOplog
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.tcp import TcpFactory
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.server.copies import may_share_prefix
from nuntwist.server.data_loading import accept_loss, accept_torn_write
from nuntwist.server.node import Node
from nuntwist.server.replicas import BullyReplicas, Replicas, SharedLogReplicas, World
from nuntwist.storage.data_directory import replace_durably
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import EPOCH_2026, PASSWORD, USER
from nuntwist.testing.clock import Process, SkewedClock
from tests.simulation.network import Network, SimulatedEndpoint
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.memory_engine import MemoryEngine

if TYPE_CHECKING:
    from nuntwist.storage.snapshots.stores.s3 import BucketCopy, Prefix

CHECK_SECONDS = 2.0
"""Seconds between two comparisons of the nodes' state checksums. The interval is short, so that
even a short run includes several comparisons."""
FLUSH = 0.0002, 0.004
"""The minimum and maximum simulated duration of a call that a real node runs in a thread, such as a
disk flush, in seconds."""
CLOSING = 0.3
"""The time until a stopping node has closed its connections, in seconds."""

TICK_SECONDS = 0.2
"""Time between two calls of the log's ``tick``."""

GENERATION = 1_000
"""When a node is replaced by a new one at the same address, the new node's id is higher by this
amount."""

_KEY = b"k" * 32


type Written = Callable[[int, int, bytes], None]


class _ObservedOplog(FileOplog):
    """A log that reports its writes to the simulation, in addition to the node's own listener.

    :ivar observer: is called before that listener, with the log index of the first operation and
        the records.
    """

    observer: Callable[[int, bytes], None] | None = None
    _listener: Written | None = None

    @property  # type: ignore[explicit-override]  # Mypy misses it on a property with a setter.
    @override
    def written(self) -> Written | None:
        return self._listener if self.observer is None else self._tell_both

    @written.setter
    @override
    def written(self, listener: Written | None) -> None:
        self._listener = listener

    def _tell_both(self, first: int, last: int, data: bytes) -> None:
        assert self.observer is not None
        self.observer(first, data)
        if self._listener is not None:
            self._listener(first, last, data)


class SimulatedNode:
    """A node, and everything that survives the end of its process.

    :param place: its number in the network.
    :param config: its configuration; files, ports and credentials are not used.
    :param make_process: creates a new simulated process.
    :param engine: the external engine that stores the log; None if the nodes elect a primary (with
        the Bully algorithm) and replicate the log themselves.
    :ivar member: its replication in a Bully replica set. With an engine, ``shared`` has this role.
    :ivar process: the current process, or the last one.
    :ivar running: whether it runs.
    :ivar lives: how often it was started.
    :ivar stopping: whether a graceful stop is in progress.
    :ivar gone: whether it is never started again.
    :ivar asked_to_leave: whether an operator has removed it from the replica set.
    :ivar generation: the number of its predecessors at this address.
    :ivar disk: its data directory, with log and snapshots.
    :ivar identity_files: hold its id and its epoch; they are small, so they fit on a full disk.
    :ivar flush_hangs: while this is set, no flush of the log ends.
    :ivar wall_offset: the error of its wall clock, in seconds.
    :ivar on_written: called with the log index of the first operation, and with the records, when
        records are written to its log.
    :ivar on_log_failed: called when its log cannot be written, which ends the process.
    :ivar dial: opens the connections of its links to other sites.
    :ivar plugins: the plugins to load at its next start.
    :ivar prefix: where it uploads its snapshots; None for nowhere.
    :ivar read_prefix: where it finds its first snapshots, if not in ``prefix``.
    :ivar said: its last line in the trace.
    """

    replicas: Replicas

    def __init__(
        self,
        place: int,
        config: NodeConfig,
        network: Network,
        rng: random.Random,
        make_process: Callable[[], Process],
        engine: MemoryEngine | None = None,
    ) -> None:
        self.place = place
        self.engine = engine
        # Lower the limits, because the simulated databases are tiny. With the default limits, they
        # would never get incremental snapshots (deltas).
        self.limits = Limits(arbiter_conflicts=2, deltas=100.0, delta_file=4096)
        self.address = address_of(place)
        self.identity_files = SimulatedFiles()
        self.disk = SimulatedFiles()
        self.identity_files.made = 1
        self._older = self.identity_files, self.disk
        self.flush_hangs = False
        self.wall_offset = 0.0
        self.running = False
        self.lives = 0
        self.stopping = self.gone = self.asked_to_leave = False
        self.generation = 0
        self.said = ""
        self.on_written: Callable[[int, bytes], None] = lambda first, data: None
        self.on_log_failed: Callable[[], None] = self.crash
        self.dial: Dial = no_network
        self.plugins: tuple[object, ...] = ()
        self.prefix: Prefix | None = None
        self.read_prefix: Prefix | None = None
        self.is_reader = config.role == "reader"
        self._config = config
        self._boots = 1
        self._starts = False
        self._network = network
        self._rng = rng
        self._make_process = make_process

    @property
    def node_id(self) -> int:
        """The node's id. It is a small, readable number, while the id of a real node is random."""
        return self.place + self.generation * GENERATION

    @property
    def set_id(self) -> int:
        """The id of the node's replica set."""
        if self.engine is not None:
            return self.shared.identity.hard_state.shared
        return self.member.peers.set_id

    @property
    def machine(self) -> Bully:
        """The node's election state machine."""
        election = self.member.voter.election
        assert isinstance(election, BullyElection)
        return election.machine

    def serves(self, now: float) -> bool:
        """Whether the node is primary and holds the lease. With an external log engine there is no
        lease, so being primary is enough."""
        if self.engine is not None:
            return self.shared.appender is not None
        return self.node.core.node_state.is_elected if self.is_reader else self.machine.serves(now)

    def role(self) -> str:
        """Describe the node's role in the replica set, for the trace."""
        if self.engine is None:
            election = self.machine
            return f"{election.state.name} {election.epoch_number} of {election.primary}"
        why_not = self.node.core.replica_set.not_serving()
        role = "FOLLOWER" if self.shared.appender is None else "PRIMARY"
        return f"{role} {self.shared.peers.epoch_number} {why_not or 'serves'}"

    def wall(self) -> float:
        """Return the time on the node's wall clock."""
        return EPOCH_2026 + self._network.clock.seconds() + self.wall_offset

    def _in_thread(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        if self._starts:
            # Nothing else happens while the node starts, so run the function without a delay.
            return execute(function, *arguments)
        done: Deferred[Any] = Deferred()

        def work() -> None:
            execute(function, *arguments).chainDeferred(done)

        self.process.callLater(self._rng.uniform(*FLUSH), work)
        return done

    def _in_log_thread(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        if self._starts or not self.flush_hangs:
            return self._in_thread(function, *arguments)
        return deferLater(self.process, TICK_SECONDS, self._in_log_thread, function, *arguments)

    # -- life cycle --------------------------------------------------------------------------

    def configure(self, **settings: Any) -> None:
        """Change fields of the configuration, for the next start."""
        self._config = replace(self._config, **settings)
        self.address = self._config.external_address

    def start(self) -> None:
        """Start a process with the existing files."""
        self.process = self._make_process()
        self.lives += 1
        identity = NodeIdentity(self.identity_files, self._rng)
        if self.lives == 1:
            identity.node_id = self.node_id
            identity.write()
        self._starts = True
        self._make_node(identity)
        self._starts = False
        self._make_replicas(identity)
        self.running = True
        self.replicas.start()
        self._observed.observer = lambda first, data: self.on_written(first, data)
        process = self.process
        policy = ConnectionPolicy(self.node.core.counters, process)
        self._policy = policy
        lines = TcpFactory(self.node.core.pipeline, policy, self.replicas.accept_peer)
        self._lines = lines
        self._network.listen(
            self.address, self.place, self.process, lambda: lines.buildProtocol(None)
        )
        pages = self._pages = WebSocketFactory(self.node.core.pipeline, policy, process)
        self._network.listen(
            pages_address_of(self.place), self.place, process, lambda: pages.buildProtocol(None)
        )
        self.replicas.connect()
        process.callLater(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        if self.running:
            self.oplog.tick()
            self.node.core.journal.log_health.check(TICK_SECONDS)
            self.node.core.snapshots.take_if_due().addErrback(
                lambda reason: reason.trap(CommandError)
            )
            self.process.callLater(TICK_SECONDS, self._tick)

    def _bucket_copy(self, identity: NodeIdentity) -> BucketCopy | None:
        source = self.read_prefix or self.prefix
        if source is None:
            return None
        # Only some tests use S3, and the random simulation must run without boto3.
        from nuntwist.storage.snapshots.stores.s3 import BucketCopy

        is_new = identity.epoch == NO_EPOCH
        may_be_copy = may_share_prefix(identity, self.disk)
        return BucketCopy(
            self.disk, is_new, source, self.prefix, inflight=1, may_be_copy=may_be_copy
        )

    def _make_node(self, identity: NodeIdentity) -> None:
        process = self.process
        state_file.clean_up(self.disk)
        names = random.Random(self.node_id * 1_000_000 + self.lives)
        # Seed these random bytes differently at each start, because a linked database derives from
        # them the id that marks its writes, and that id must not repeat.
        secrets = random.Random(f"secrets {self.place} {self.lives}")
        storage = DiskStorage(self.disk, self._in_thread, self._bucket_copy(identity), rng=names)
        self._observed = _ObservedOplog(
            self.disk,
            self.node_id,
            self._in_log_thread,
            self._config.max_oplog_bytes,
            self._config.durability,
            lambda reason: self.on_log_failed(),
            accept_torn_write=partial(accept_torn_write, identity, storage),
            accept_loss=partial(accept_loss, identity),
            flushed_before_commits=identity.hard_state.flushes,
        )
        oplog: IOplog = self._observed
        storage.open()
        oplog.open()
        started = int(self.wall() * 1000.0)
        self.oplog = oplog
        core = self.core = Core(
            info=NodeInfo(self.address, USER.encode(), PASSWORD.encode(), started),
            oplog=oplog,
            storage=storage,
            secrets=ScryptSecrets(execute, secrets.randbytes, log_n=1),
            clock=SkewedClock(process, lambda: self.wall_offset),
            limits=self.limits,
        )
        self.node = Node(
            core, plugins=self.plugins, dial=self.dial, is_new=identity.epoch == NO_EPOCH
        )
        ApplicationLayer(self.node, _no_threads, processes={})
        self.node.recover(self.disk)

    def _make_replicas(self, identity: NodeIdentity) -> None:
        process = self.process
        identity.record_copy(max(self.node.core.journal.index, self.oplog.last.index))
        world = World(
            self._rng,
            lambda address: SimulatedEndpoint(self._network, self.place, process, address),
            f"boot {self._boots}",
            lambda: _KEY,
            self._in_thread,
            CHECK_SECONDS,
            log_n=1,
        )
        parts = self._config, self.node, identity, self.disk, process, world
        if self.engine is None:
            self.replicas = bully = BullyReplicas(*parts)
            self.member = bully.member
        else:
            opened = self.engine.open(self._config.set_name, self.place, process)
            self.replicas = shared = SharedLogReplicas(*parts, opened)
            self.shared = shared.member

    def crash(self, power_lost: bool = False) -> None:
        """Kill the process. With ``power_lost``, random unflushed sectors are lost too."""
        self.running = self.stopping = False
        self._boots += power_lost
        self.process.end()
        self._network.close_connections(self.place)
        sectors = random.Random(f"sectors {self.node_id} {self.lives}")
        for files in (self.identity_files, self.disk):
            files.restart(power_lost=power_lost, rng=sectors)

    def copy_files(self) -> None:
        """Make a backup copy of the node's files."""
        self._older = self.identity_files.copy(), self.disk.copy()

    def take_snapshots_of(self, other: SimulatedNode) -> None:
        """Give this new node the snapshots of another, if they are a whole round, as in S3."""
        storage = DiskStorage(other.disk, execute)
        storage.open()
        admin = storage.held.get(ADMIN_ID)
        if admin is None or state_file.NAME in other.disk.names():
            return
        if all(header.index <= admin.index for header in storage.held.values()):
            for snapshot in storage.snapshots.values():
                for name in snapshot.files:
                    replace_durably(self.disk, name, bytes(other.disk.contents[name]))

    def restore_files(self) -> None:
        """Restore the node's files from the copy of :meth:`copy_files`, while the node is down."""
        created = self.identity_files.made
        self.identity_files, self.disk = self._older
        # Give the restored files a new creation time, as a real copy has. That is how a node
        # notices that it was restored.
        self.identity_files.made = created + 1

    def terminate(self, ended: Callable[[], None]) -> None:
        """Stop gracefully, as after SIGTERM. A primary first hands its role over.

        :param ended: called when the process has ended.
        """
        process, self.stopping = self.process, True

        def close() -> None:
            self.close()
            process.end()
            for files in (self.identity_files, self.disk):
                files.restart()
            self.stopping = False
            ended()

        def handed_over(_: object) -> None:
            self.stop()
            process.callLater(CLOSING, close)

        self.replicas.hand_over().addCallback(handed_over)

    def stop(self) -> None:
        """Begin a graceful stop; :meth:`close` completes it."""
        self._lines.finish_all()
        self._pages.finish_all()
        self.replicas.stop()
        self.node.core.stop()
        self.running = False

    def close(self) -> None:
        """Complete a graceful stop."""
        self._policy.stop()
        self._network.close_connections(self.place)
        self.oplog.close()
        self.replicas.record_stopped()

    def snapshot(self) -> None:
        """Take snapshots, and remove the part of the log that they cover, as an operator may do."""
        node = self.node
        taken = node.core.snapshots.take_changed()
        taken.addCallback(
            lambda _: node.core.pipeline.journal.log.trim(node.core.snapshots.trimmable_index(), 0)
        )
        taken.addErrback(lambda reason: reason.trap(CommandError))


def address_of(place: int) -> str:
    """Return the address of the classic TCP port of the node with the host number ``place``."""
    return f"node-{place}:3014"


def pages_address_of(place: int) -> str:
    """Return the address of the WebSocket port of the node with the host number ``place``."""
    return f"node-{place}:3012"


def _no_threads(action: object) -> NoReturn:
    raise RuntimeError("a thread would make the simulation nondeterministic")
