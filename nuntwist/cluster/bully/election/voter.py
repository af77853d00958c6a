"""The interface between an election and its node: what the election may read, store and report."""

import math
import random
from collections import deque
from collections.abc import Callable, Collection, Set
from dataclasses import dataclass, field
from typing import Final

from twisted.logger import Logger, LogLevel
from zope.interface import implementer

from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.quorum import is_quorum
from nuntwist.cluster.bully.membership.peers import BullyPeers
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.core.commit.log_health import LogHealth
from nuntwist.interfaces import IElection, IElectionEvents, IOplog, IVoter

TRANSITIONS: Final = 100
"""The number of recent state changes that are kept for the command ``debug elections``."""

_logger = Logger()


@implementer(IVoter)
@dataclass(eq=False)
class Voter:
    """Gives an election access to its node. A plugin uses only what
    :class:`nuntwist.interfaces.IVoter` declares; the rest is for the built-in parts.

    :ivar peers: the members, and the connections to them.
    :ivar identity: the node id, the epoch and the vote, which are stored on disk.
    :ivar started: when the node was started, in milliseconds since 1970.
    :ivar updated: lets the node act on a change. The election calls it when it has set ``number``
        and ``primary``.
    :ivar on_failed: called when ``identity`` cannot be written to disk. The node then leaves its
        replica set.
    :ivar reluctant: whether this node should lose elections, because it is shutting down.
    :ivar lease: the clock time until which no other node can become primary. An election that has
        a lease keeps this up to date. After that time, a primary delays its responses to
        uncommitted writes.
    :ivar election: the election of the current replica set.
    :ivar transitions: the latest state changes of the election, for the command ``debug
        elections``.
    """

    peers: BullyPeers
    identity: NodeIdentity
    oplog: IOplog
    log_health: LogHealth
    rng: random.Random
    started: int
    updated: Callable[[], None]
    on_failed: Callable[[OSError], None]
    reluctant: bool = False
    lease: float = math.inf
    election: IElection = field(init=False)

    def __post_init__(self) -> None:
        self.transitions: deque[str] = deque(maxlen=TRANSITIONS)
        self._began = self.peers.clock.seconds()

    @property
    def events(self) -> IElectionEvents | None:
        """The current election if it implements ``IElectionEvents``, and otherwise None."""
        events: IElectionEvents | None = IElectionEvents(self.election, None)
        return events

    @property
    def node_id(self) -> int:
        """The id of this node."""
        return self.peers.me

    @property
    def set_id(self) -> int:
        """The id of the replica set; 0 for none."""
        return self.peers.set_id

    @property
    def members(self) -> Set[int]:
        """The ids of the members."""
        return frozenset(self.peers.members)

    @property
    def clock(self) -> IClock:
        """The clock of the node."""
        return self.peers.clock

    @property
    def last(self) -> Position:
        """Where the log ends, as far as an election must respect it."""
        last: Position = self.oplog.last
        if self.log_health.is_hung:
            # This node has not acknowledged the entries that wait for its disk, and cannot send
            # them. If they counted, a former primary would outrank every candidate.
            durable = self.oplog.durable
            return Position(self.oplog.epoch_at(durable) or last.epoch, durable)
        return last

    @property
    def epoch(self) -> Epoch:
        """The highest epoch in which this node has voted; a new one must be higher."""
        return self.identity.epoch

    @property
    def can_write(self) -> bool:
        """Whether the log stores new entries. If not, this node could not begin an epoch."""
        return self.log_health.can_lead

    @property
    def incomplete(self) -> Set[int]:
        """The ids of nodes whose log may lack entries that they acknowledged."""
        found = {node for node, progress in self.peers.progress.items() if progress.incomplete}
        return found | {self.peers.me} if self.identity.hard_state.incomplete else found

    def address_of(self, node: int) -> str:
        """Return the address of a node."""
        return self.peers.address_of(node)

    def is_quorum(self, nodes: Collection[int]) -> bool:
        """Return whether the support of these nodes is enough to make this node primary."""
        peers = self.peers
        connected = {node for node in peers.connected if not peers.has_other_election(node)}
        reached = peers.members & {peers.me, *connected}
        supporters = reached & set(nodes)
        needed_among = reached if peers.options.quorum == "none" else peers.members
        return is_quorum(supporters, needed_among, self.incomplete)

    def save(self, **changes: object) -> None:
        """Write changed fields of ``HardState`` to disk; call ``on_failed`` if that fails."""
        try:
            self.identity.save(**changes)
        except OSError as error:
            self.on_failed(error)

    def save_epoch(self, epoch: Epoch) -> bool:
        """Write an epoch to disk, before it is used.

        :return: whether the write succeeded. If not, the node may neither vote nor become primary.
        """
        try:
            self.identity.raise_epoch(epoch, self.oplog.durable)
        except OSError as error:
            self.on_failed(error)
            return False
        return True

    def record(self, line: str, level: LogLevel = LogLevel.info) -> None:
        """Log a state change of the election, and keep it for the command ``debug elections``."""
        now = self.started / 1000.0 + self.peers.clock.seconds() - self._began
        self.transitions.append(f"{now:.3f} {line}")
        _logger.emit(level, "election: {line}", line=line)
