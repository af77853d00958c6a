"""An in-memory replica set: real nodes that exchange encoded messages on one simulated clock."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.access.tokens.openid import Fetch, no_network
from nuntwist.base.limits import Limits
from nuntwist.cluster.bully.election.kinds import BULLY
from nuntwist.cluster.bully.election.states import State
from nuntwist.cluster.bully.member import Member
from nuntwist.cluster.hard_state import Identity
from nuntwist.cluster.peers.connection import PeerProtocol
from nuntwist.cluster.peers.handshake import Handshake, Peer
from nuntwist.cluster.peers.table import CHECK_SECONDS, SetOptions, Timing
from nuntwist.interfaces import IElectionKind, IOplog
from nuntwist.protocol.calls.requests import Concern
from nuntwist.server.replicas import parts_of
from nuntwist.storage.files import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import HeapClock, MemoryNode, MemoryTransport
from tests.support.memory_nodes.held_threads import Threads

KEY = b"k" * 32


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


class Inviter:
    """Opens one node's outgoing peer connections, but only to the addresses that an operator has
    told the node to connect to."""

    def __init__(self, nodes: MemorySet, me: int) -> None:
        self.nodes, self.me = nodes, me

    def connect(self) -> None:
        self.nodes.reach(self.me)

    def unconnected_peer(self) -> str | None:
        return None

    def is_alias(self, address: str) -> bool:
        return False


class MemorySet:
    """A replica set of in-memory nodes, which are all started and connected to each other.

    :ivar cut: the (sender, receiver) pairs between which all data is dropped.
    :ivar delay: the latency of every message, in seconds.
    :ivar files: each node's directory for its identity and epoch.
    :ivar disks: each node's directory for its log and snapshots, which its ``threads`` flush.
    :ivar arrived: called with the ids of the sender and the receiver after each delivery.
    :param check_every: the seconds between two comparisons of the nodes' states.
    :param durability: the durability setting of all nodes, ``os`` or ``disk``.
    :param kind: the election strategy.
    :param fixed: the id of the fixed primary, for a strategy that uses one.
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
        kind: IElectionKind = BULLY,
        fixed: int | None = None,
        check_every: float = CHECK_SECONDS,
        plugins: Callable[[int], Sequence[object]] = lambda me: (),
        readers: int = 0,
    ) -> None:
        self.readers = list(range(size + 1, size + readers + 1))
        self.plugins = plugins
        self.kind = kind
        self.check_every = check_every
        self.fixed = None if fixed is None else f"node-{fixed}:3014"
        self.concern = concern or Concern(False, 1000)
        self.durability, self.limits = durability, limits
        self.clock = HeapClock()
        self.rng = random.Random(seed)
        self.timing = Timing()
        self.delay = 0.001
        self.cut: set[tuple[int, int]] = set()
        self.arrived: Callable[[int, int], None] = lambda sender, receiver: None
        self.ids = list(range(1, size + readers + 1))
        self.files: dict[int, MemoryFiles] = {}
        self.fetch: Fetch = no_network
        self.disks: dict[int, MemoryFiles] = {}
        self.threads: dict[int, Threads] = {}
        self.nodes: dict[int, MemoryNode] = {}
        self.members: dict[int, Member] = {}
        self.names: dict[int, str] = {}
        self.pipes: dict[tuple[int, int], Pipe] = {}
        self.dead: set[int] = set()
        for me in self.ids:
            self.start(me)
        for me in self.ids:
            for other in self.ids[me:]:
                self.connect(me, other)

    def start(self, me: int) -> None:
        """Start node ``me`` from the data on its disk."""
        self.dead.discard(me)
        files = self.files.setdefault(me, MemoryFiles())
        disk = self.disks.setdefault(me, MemoryFiles())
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
        identity = Identity(files, self.rng)
        identity.node_id = node.node.info.node_id = me
        self.nodes[me] = node
        node.node.info.process_id = int(1_000 * self.clock.seconds()) + me
        others = tuple(
            f"node-{other}:3014" for other in self.ids if other not in (me, *self.readers)
        )
        member = self.members[me] = Member(
            identity,
            parts_of(node.node, disk, threads),
            SetOptions(
                f"node-{me}:3014",
                others,
                "auto",
                self.fixed,
                self.timing,
                KEY,
                self.check_every,
                plugins=tuple(plugin.name for plugin in node.node.plugins),
                is_reader=me in self.readers,
            ),
            self.kind,
            self.clock,
            self.rng,
            Inviter(self, me),
        )
        node.node.pipeline.journal.majority = self.concern.majority
        node.node.pipeline.batches.concerns.default = self.concern
        node.node.replica_set = member.status
        member.start()
        self.clock.callLater(1.0, self._tick, me, oplog)

    def _tick(self, me: int, oplog: IOplog) -> None:
        if self.nodes[me].oplog is oplog and me not in self.dead:
            oplog.tick()
            self.clock.callLater(1.0, self._tick, me, oplog)

    def reach(self, me: int) -> None:
        """Connect node ``me`` to the nodes that an operator has told it to connect to."""
        invited = self.members[me].discovery.invited
        for other in self.members:
            if other != me and self.names.get(other, f"node-{other}:3014") in invited:
                self.connect(me, other)
        invited.clear()

    def connect(self, one: int, other: int) -> None:
        """Open a connection from node ``one`` to node ``other``, if both are running."""
        if {one, other} & self.dead or {one, other} <= set(self.readers):
            return
        pipes = Pipe(self, one), Pipe(self, other)
        pipes[0].other, pipes[1].other = pipes[1], pipes[0]
        for pipe, connecting in zip(pipes, (True, False), strict=True):
            member = self.members[pipe.place]
            address = self.names.get(pipe.place, f"node-{pipe.place}:3014")
            me = Peer(member.peers.me, address, member.run)
            pipe.protocol = PeerProtocol(
                Handshake(me, KEY, self.rng, connecting),
                self.members[pipe.place],
                self.clock,
                self.timing.beat,
                2 * self.timing.suspicion,
                lambda connection, why: None,
                lambda connection: None,
            )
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
            and self.members[me].voter.election.machine.state is State.FOLLOWING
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
        for (one, other), pipe in self.pipes.items():
            if node in (one, other):
                pipe.end()
