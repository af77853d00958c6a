"""An in-memory replica set in which the test opens each connection, and the latency is constant.

:mod:`nuntwist.server.replicas` builds each node's replication, as in a real process.
"""

import random
from collections.abc import Callable, Sequence
from functools import partial

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.base.limits import Limits
from nuntwist.cluster.bully.election.states import ElectionState
from nuntwist.cluster.bully.member import Member
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.cluster.peers.connection import PeerProtocol
from nuntwist.cluster.peers.table import CHECK_SECONDS, Timing
from nuntwist.config import NodeConfig
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.interfaces import IOplog
from nuntwist.model.access.tokens.openid import Fetch, no_network
from nuntwist.server.replicas import BullyReplicas, World
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import HeapClock, MemoryNode, MemoryTransport
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.simulated_files import SimulatedFiles

KEY = b"k" * 32
SILENCE_SECONDS = 1.0
"""A silent connection is closed after this time, which keeps the tests of partitions short."""


class Pipe(MemoryTransport):
    """One end of a simulated peer connection with latency."""

    def __init__(self, set_: MemorySet, place: int) -> None:
        super().__init__()
        self.set, self.place = set_, place
        self.protocol: PeerProtocol | None = None
        self.other: Pipe | None = None
        self.open, self.deaf = True, False
        self.lose = self.hang_up

    def write(self, data: bytes) -> None:
        """Deliver the data to the other end after the network delay."""
        other = self.other
        assert other is not None
        self.set.clock.callLater(self.set.delay, other.arrive, data, self.place)

    def arrive(self, data: bytes, sender: int) -> None:
        """Receive data, unless the test has cut the route from the sender.

        Once a connection has lost data, it drops all later data too.
        """
        self.deaf = self.deaf or (sender, self.place) in self.set.cut
        if self.open and self.protocol is not None and not self.deaf:
            self.protocol.dataReceived(data)
            self.set.arrived(sender, self.place)

    def hang_up(self) -> None:
        """Close the connection. Both ends are notified after the data in flight has arrived."""
        self.set.clock.callLater(self.set.delay, self.end)
        if self.other is not None:
            self.set.clock.callLater(self.set.delay, self.other.end)

    def end(self) -> None:
        """Notify this end's protocol that the connection is lost."""
        if self.open and self.protocol is not None:
            self.open = False
            self.protocol.connectionLost(Failure(ConnectionDone()))


class _ScriptedReplicas(BullyReplicas):
    """The replication of a node that leaves dialling to its ``MemorySet``."""

    dial: Callable[[], None]

    def connect(self) -> None:
        self.dial()

    def build_protocol(self, connecting: bool) -> PeerProtocol:
        """Return the protocol for one end of a new peer connection."""
        manager = self._manager
        manager.silence = SILENCE_SECONDS
        return manager._make(connecting, lambda connection, why: None, manager._gone)


class MemorySet:
    """A replica set of in-memory nodes, which are all started and connected to each other.

    :ivar cut: the (sender, receiver) pairs between which all data is dropped.
    :ivar delay: the latency of every message, in seconds.
    :ivar pipes: the ends of the newest connection between two nodes, by owner and peer.
    :ivar files: each node's directory for its identity and epoch.
    :ivar disks: each node's directory for its log and snapshots, which its ``threads`` flush.
    :ivar arrived: called with the ids of the sender and the receiver after each delivery.
    :param check_every: the seconds between two comparisons of the nodes' states.
    :param durability: the durability setting of all nodes, ``os`` or ``disk``.
    :param fixed: the id of the fixed primary; by default the primary is elected.
    :param quorum: the value of NUN_ELECTION_QUORUM.
    :param plugins: returns the plugins for a node id.
    :param readers: the number of readers in addition to the members. They have the highest ids.
    """

    def __init__(
        self,
        size: int = 3,
        seed: int = 1,
        durability: str = "os",
        limits: Limits | None = None,
        concern: Concern | None = None,
        fixed: int | None = None,
        quorum: str = "majority",
        check_every: float = CHECK_SECONDS,
        plugins: Callable[[int], Sequence[object]] = lambda me: (),
        readers: int = 0,
    ) -> None:
        self.readers = list(range(size + 1, size + readers + 1))
        self.plugins = plugins
        self.check_every = check_every
        self.quorum = quorum
        self.fixed = "" if fixed is None else f"node-{fixed}:3014"
        self.concern = concern or Concern(False, 1000)
        self.durability, self.limits = durability, limits
        self.clock = HeapClock()
        self.rng = random.Random(seed)
        self.timing = Timing()
        self.delay = 0.001
        self.cut: set[tuple[int, int]] = set()
        self.arrived: Callable[[int, int], None] = lambda sender, receiver: None
        self.ids = list(range(1, size + readers + 1))
        self.files: dict[int, SimulatedFiles] = {}
        self.fetch: Fetch = no_network
        self.disks: dict[int, SimulatedFiles] = {}
        self.threads: dict[int, Threads] = {}
        self.nodes: dict[int, MemoryNode] = {}
        self.members: dict[int, Member] = {}
        self._replicas: dict[int, _ScriptedReplicas] = {}
        self.names: dict[int, str] = {}
        self.pipes: dict[tuple[int, int], Pipe] = {}
        self._connections: list[tuple[Pipe, Pipe]] = []
        self.dead: set[int] = set()
        for me in self.ids:
            self.start(me)
        for me in self.ids:
            for other in self.ids[me:]:
                self.connect(me, other)

    def start(self, me: int) -> None:
        """Start node ``me`` from the data on its disk."""
        self.dead.discard(me)
        files = self.files.setdefault(me, SimulatedFiles())
        disk = self.disks.setdefault(me, SimulatedFiles())
        threads = self.threads[me] = Threads()
        oplog: IOplog = FileOplog(disk, me, threads, durability=self.durability)
        node = MemoryNode(
            oplog,
            DiskStorage(disk, threads),
            self.limits,
            clock=self.clock,
            in_set=True,
            files=disk,
            plugins=self.plugins(me),
            fetch=lambda url: self.fetch(url),
        )
        identity = NodeIdentity(files, self.rng)
        identity.node_id = node.core.info.node_id = me
        self.nodes[me] = node
        node.core.info.process_id = int(1_000 * self.clock.seconds()) + me
        node.core.info.address = self._address(me)
        members = [other for other in self.ids if other not in self.readers]
        config = NodeConfig(
            replicate_addresses=tuple(map(self._address, members)),
            role="reader" if me in self.readers else "member",
            election=self.fixed or "bully",
            election_quorum=self.quorum,
            durability=self.durability,
            write_concern="majority" if self.concern.majority else "primary",
        )
        world = World(
            self.rng, lambda address: None, "boot", lambda: KEY, threads, self.check_every
        )
        replicas = _ScriptedReplicas(config, node.node, identity, disk, self.clock, world)
        replicas.dial = partial(self.reach, me)
        node.replicas = self._replicas[me] = replicas
        self.members[me] = replicas.member
        # No setting changes the timeout of the default write concern.
        node.core.pipeline.batches.concerns.default = self.concern
        replicas.start()
        self.clock.callLater(1.0, self._tick, me, oplog)

    def _address(self, me: int) -> str:
        return self.names.get(me, f"node-{me}:3014")

    def _tick(self, me: int, oplog: IOplog) -> None:
        if self.nodes[me].oplog is oplog and me not in self.dead:
            oplog.tick()
            self.clock.callLater(1.0, self._tick, me, oplog)

    def reach(self, me: int) -> None:
        """Connect node ``me`` to the nodes that an operator has told it to connect to."""
        invited = self.members[me].discovery.invited
        for other in self.members:
            if other != me and self._address(other) in invited:
                self.connect(me, other)
        invited.clear()

    def connect(self, one: int, other: int) -> None:
        """Open a connection from node ``one`` to node ``other``, if both are running."""
        if {one, other} & self.dead or {one, other} <= set(self.readers):
            return
        pipes = Pipe(self, one), Pipe(self, other)
        pipes[0].other, pipes[1].other = pipes[1], pipes[0]
        self._connections.append(pipes)
        for pipe, connecting in zip(pipes, (True, False), strict=True):
            pipe.protocol = self._replicas[pipe.place].build_protocol(connecting)
        for pipe in pipes:
            assert pipe.protocol is not None
            pipe.protocol.makeConnection(pipe)
            self.pipes[pipe.place, pipe.other.place if pipe.other else 0] = pipe

    def run(self, seconds: float) -> None:
        """Advance the clock."""
        self.clock.advance(seconds)

    def primary(self) -> int:
        """Return the id of the serving primary. There must be exactly one."""
        now = self.clock.seconds()
        (one,) = [
            me
            for me, member in self.members.items()
            if me not in self.readers and member.voter.election.machine.serves(now)
        ]
        return one

    def secondaries(self) -> list[int]:
        """Return the ids of the members that follow a primary."""
        return [
            me
            for me in self.ids
            if me not in self.readers
            and self.members[me].voter.election.machine.state is ElectionState.FOLLOWING
        ]

    def isolate(self, node: int) -> None:
        """Drop all data to and from a node."""
        for other in self.ids:
            self.cut |= {(node, other), (other, node)}

    def restart(self, node: int) -> None:
        """Restart a killed node from its disk, and reconnect it to the other nodes."""
        for files in (self.files[node], self.disks[node]):
            files.restart()
        self.start(node)
        for other in self.ids:
            if other != node:
                self.connect(min(node, other), max(node, other))

    def heal(self) -> None:
        """Stop dropping data, and reconnect all nodes that have lost their connection."""
        self.cut.clear()
        for one in self.ids:
            for other in self.ids:
                if one < other and other not in self.members[one].peers.connections:
                    self.connect(one, other)

    def kill(self, node: int) -> None:
        """Kill a node. Its peers see their connections close."""
        self.dead.add(node)
        self.members[node].stop()
        # Background work of a killed node must never complete.
        self.threads[node].hold = True
        # After two dials during one handshake, the nodes may have kept the earlier connection.
        for pipes in self._connections:
            if any(pipe.place == node for pipe in pipes):
                for pipe in pipes:
                    pipe.end()
