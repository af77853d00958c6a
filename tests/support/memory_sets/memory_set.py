"""A replica set in memory: real nodes, and real bytes between them, on one clock."""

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
    """One end of a connection with a delay."""

    def __init__(self, set_: MemorySet, place: int) -> None:
        super().__init__()
        self.set, self.place = set_, place
        self.protocol: PeerProtocol | None = None
        self.other: Pipe | None = None
        self.open, self.deaf = True, False
        self.lose = self.hang_up

    def write(self, data: bytes) -> None:
        """Let it arrive, unless the way is cut."""
        other = self.other
        assert other is not None
        self.set.clock.callLater(self.set.delay, other.arrive, data, self.place)

    def arrive(self, data: bytes, sender: int) -> None:
        """Bytes come, in the order they were sent; behind what was lost nothing comes any more."""
        self.deaf = self.deaf or (sender, self.place) in self.set.cut
        if self.open and self.protocol is not None and not self.deaf:
            self.protocol.dataReceived(data)
            self.set.arrived(sender, self.place)

    def hang_up(self) -> None:
        """Both ends are told, behind all that was sent."""
        self.set.clock.callLater(self.set.delay, self.end)
        if self.other is not None:
            self.set.clock.callLater(self.set.delay, self.other.end)

    def end(self) -> None:
        """The connection is gone."""
        if self.open and self.protocol is not None:
            self.open = False
            self.protocol.connectionLost(Failure(ConnectionDone()))


class Inviter:
    """The connector of one node. It connects only to the nodes that an operator has invited."""

    def __init__(self, nodes: MemorySet, me: int) -> None:
        self.nodes, self.me = nodes, me

    def connect(self) -> None:
        self.nodes.reach(self.me)

    def unconnected_peer(self) -> str | None:
        return None

    def is_alias(self, address: str) -> bool:
        return False


class MemorySet:
    """Some nodes that are members of one set, connected.

    :ivar cut: pairs of nodes between which nothing arrives in that direction.
    :ivar delay: of every message, in seconds.
    :ivar files: where each node keeps its epoch.
    :ivar disks: where each has its log and its snapshots; ``threads`` flush the log there.
    :ivar arrived: called when a node has taken bytes, with the ids of the sender and the receiver.
    :param check_every: seconds between two checks of the state.
    :param durability: of all nodes: ``os`` or ``disk``.
    :param kind: makes the elections, and ``fixed`` is the node that they may heed.
    :param plugins: gives the plugins of a node, by its id.
    :param readers: how many readers there are beside the members; they have the highest ids.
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
        self.chance = random.Random(seed)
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
        """Begin a node, with what its disk holds."""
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
        identity = Identity(files, self.chance)
        identity.node_id = me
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
                plugins=tuple(one.name for one in node.node.plugins),
                is_reader=me in self.readers,
            ),
            self.kind,
            self.clock,
            self.chance,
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
        """Connect a node to those that an operator has invited."""
        invited = self.members[me].discovery.invited
        for other in self.members:
            if other != me and self.names.get(other, f"node-{other}:3014") in invited:
                self.connect(me, other)
        invited.clear()

    def connect(self, one: int, other: int) -> None:
        """Make the first connect to the second, if both run."""
        if {one, other} & self.dead or {one, other} <= set(self.readers):
            return
        pipes = Pipe(self, one), Pipe(self, other)
        pipes[0].other, pipes[1].other = pipes[1], pipes[0]
        for pipe, connecting in zip(pipes, (True, False), strict=True):
            member = self.members[pipe.place]
            address = self.names.get(pipe.place, f"node-{pipe.place}:3014")
            me = Peer(member.peers.me, address, member.run)
            pipe.protocol = PeerProtocol(
                Handshake(me, KEY, self.chance, connecting),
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
        """Let time go by."""
        self.clock.advance(seconds)

    def primary(self) -> int:
        """The one that serves."""
        now = self.clock.seconds()
        (one,) = [
            me
            for me, member in self.members.items()
            if me not in self.readers and member.voter.election.machine.serves(now)
        ]
        return one

    def secondaries(self) -> list[int]:
        """Those that follow it."""
        return [
            me
            for me in self.ids
            if me not in self.readers
            and self.members[me].voter.election.machine.state is State.FOLLOWING
        ]

    def isolate(self, node: int) -> None:
        """Nothing comes to a node, nor from it."""
        for other in self.ids:
            self.cut |= {(node, other), (other, node)}

    def restart(self, node: int) -> None:
        """Start a node that was killed, with what it has left on its disk; the others connect."""
        for files in (self.files[node], self.disks[node]):
            files.restart()
        self.start(node)
        for other in self.ids:
            if other != node:
                self.connect(min(node, other), max(node, other))

    def heal(self) -> None:
        """Everything arrives again; who has no connection makes one, as it would by itself."""
        self.cut.clear()
        for one in self.ids:
            for other in self.ids:
                if one < other and other not in self.members[one].peers.connections:
                    self.connect(one, other)

    def kill(self, node: int) -> None:
        """End a node; the others are told by their sockets."""
        self.dead.add(node)
        self.members[node].stop()
        # What its threads have under way comes to no end.
        self.threads[node].hold = True
        for (one, other), pipe in self.pipes.items():
            if node in (one, other):
                pipe.end()
