"""The other nodes of the replica set, and the connections to them.

A node keeps one connection to each other node. If a second one is established, both nodes apply the
same rules, so that they close the same connection:

- If two processes have the same node id, the connection to the older process is kept. Either the
  data directory was copied, or the node was restarted and the connection to its previous process is
  still open. In the second case that connection is silent, and is replaced after an election
  timeout.
- If the two nodes have connected to each other, the connection that the node with the lower id has
  opened is kept.
- If one node has opened both, the newer connection is kept, because a node reconnects only when it
  knows that the older one is dead.
"""

from collections.abc import Callable, Set
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from twisted.logger import Logger

from nuntwist.base.addresses import in_short
from nuntwist.base.clock import IClock
from nuntwist.base.manual import manual
from nuntwist.cluster.peers.handshake import Peer
from nuntwist.model.access.rule_compatibility import LACKS_BUCKET, NEW_SETTINGS

CHECK_SECONDS: Final = 3600.0
"""Seconds between two checks that all nodes have the same state. A check takes about 1 s per
million keys."""
COPY_SECONDS: Final = 5.0
"""When two running processes have the same node id for this many seconds, the newer one is reported
as using a copied data directory. The delay avoids a false report after a restart, when the old
process's connection lingers briefly."""
ONE_IS_A_COPY: Final = (
    "One of the two data directories is a copy. Stop the copy, and restart the original if it is"
    f" the refused one. To use the copy, see {manual('operations/staging.md')}"
)


class PeerConnection(Protocol):
    """A connection to another node.

    :ivar heard: the clock time at which data last arrived.
    """

    peer: Peer | None
    connecting: bool
    heard: float

    def send(self, message: Any) -> None:
        """Send a message; it is dropped if the connection is closed."""

    def close(self) -> None:
        """Close the connection."""


class ConnectionTable(dict[int, PeerConnection]):
    """The connections, by the id of the other node.

    :param me: the id of this node.
    :param election_timeout: in seconds.
    """

    _logger = Logger()

    def __init__(self, me: int, clock: IClock, election_timeout: float = 1.0) -> None:
        super().__init__()
        self._election_timeout = election_timeout
        self._me = me
        self._clock = clock
        # For each node id, the id of the last refused process and when it was first refused.
        self._refused: dict[int, tuple[int, float]] = {}
        # For each node id, when processes at two addresses last claimed it.
        self._contested_at: dict[int, float] = {}

    def add(self, connection: PeerConnection, forget: Callable[[PeerConnection], None]) -> bool:
        """Add a new connection. If the node has one already, close one of the two.

        :param forget: is called with a replaced connection before that is closed, because the
            connection itself may report its loss only later.
        :return: whether the new connection was kept.
        """
        assert connection.peer is not None
        node = connection.peer.node
        if self.stays(node, connection):
            connection.close()
            return False
        if (before := self.get(node)) is not None:
            forget(before)
            before.close()
        self[node] = connection
        return True

    def stays(self, node: int, connection: PeerConnection) -> bool:
        """Whether the existing connection to a node is kept, so that the new one must be closed."""
        before = self.get(node)
        if before is None or before.peer is None or connection.peer is None:
            return False
        if before.peer.run != connection.peer.run:
            if before.peer.address != connection.peer.address:
                self._contested_at[node] = self._clock.seconds()
            is_first = before.peer.run < connection.peer.run
            stays = is_first and self.is_responsive(node)
            if stays:
                self.refuse(connection.peer, before.peer.address, COPY_SECONDS)
            return stays
        return before.connecting != connection.connecting and before.connecting == (self._me < node)

    def is_contested(self, node: int) -> bool:
        """Whether processes at two addresses have lately claimed a node id."""
        return self._clock.seconds() < self._contested_at.get(node, -COPY_SECONDS) + COPY_SECONDS

    def change_id(self, me: int) -> None:
        """Take the new id of this node."""
        self._me = me

    def is_responsive(self, node: int) -> bool:
        """Whether a node is connected, and has sent something within the election timeout."""
        connection = self.get(node)
        since = self._clock.seconds() - self._election_timeout
        return connection is not None and connection.heard > since

    def refuse(self, copy: Peer, first: str, seconds: float = 0.0) -> None:
        """Log an error, once, that two processes use the same node id.

        :param first: the address of the process that had the id first.
        :param seconds: for how long the second process must have been refused before this is
            logged.
        """
        now = self._clock.seconds()
        run, since = self._refused.get(copy.node, (0, now))
        since = since if run == copy.run else now
        is_due = now >= since + seconds
        self._refused[copy.node] = copy.run, float("inf") if is_due else since
        if is_due:
            self._logger.error(
                "node id {node:016x} is in use by {first}, and {second} uses it, too, so it is"
                " refused. {advice}",
                advice=ONE_IS_A_COPY,
                node=copy.node,
                first=in_short(first),
                second=in_short(copy.address),
            )

    def node_of(self, connection: PeerConnection) -> int | None:
        """The node at the other end of a connection; None if the connection was replaced."""
        return next((node for node, held in self.items() if held is connection), None)

    def at(self, address: str) -> int | None:
        """The id of the node that announces an address; None if there is none."""
        for node, connection in self.items():
            if connection.peer is not None and connection.peer.address == address:
                return node
        return None


class Timing:
    """The intervals and timeouts that follow from the election timeout and the silence timeout, in
    seconds.

    :param election_timeout: how long a pre-vote or a vote may take; at least five round trips.
    :param silence_timeout: the configured silence timeout; ``silence`` is never below the election
        timeout.
    :ivar silence: for how long a connected node may be silent before it counts as lost. A process
        that dies closes its connections, so a silent one is usually just busy. This affects only
        how soon a primary is replaced; safety rests on ``lease`` and ``suspicion``.
    :ivar beat: the time between two heartbeats.
    :ivar suspicion: for how long a secondary votes for no other node after it has heard from its
        primary. If their connection has closed, the secondary waits 1 to 2 times as long before it
        becomes a candidate itself.
    :ivar lease: for how long a primary may serve after a majority has acknowledged its heartbeat.
        It is shorter than ``suspicion``, so that the old primary stops first.
    :ivar compare: how long the winner of an election waits for the other members to report their
        last log positions.
    """

    def __init__(self, election_timeout: float = 1.0, silence_timeout: float = 5.0) -> None:
        self.election_timeout = election_timeout
        self.silence = max(silence_timeout, election_timeout)
        self.beat = 0.1 * election_timeout
        self.suspicion = 0.5 * election_timeout
        self.lease = 0.4 * election_timeout
        self.compare = 0.2 * election_timeout


@dataclass(frozen=True, slots=True)
class ReplicaSetOptions:
    """The settings of this node that concern its replica set.

    :ivar address: where other nodes reach this one, ``host:port``.
    :ivar others: the configured addresses of the other nodes.
    :ivar quorum: ``auto``, ``majority`` or ``none``: how many nodes elect a primary.
    :ivar election: the value of NUN_ELECTION; empty for a reader, which runs no election.
    :ivar fixed: the address of the only node that may be primary, for the election ``fixed``.
    :ivar key: the key for handshakes, derived from the cluster secret.
    :ivar check_every: seconds between two checks that all nodes have the same state.
    :ivar is_alone: whether the node has never been in a replica set with other nodes, and is
        configured with none. Such a node has no replica set id and writes no list of members to its
        log, so that another machine can start from its snapshots.
    :ivar plugins: the names of the plugins of this node.
    :ivar is_reader: whether the node never votes and never becomes primary.
    :ivar has_workers: whether this is a single node whose worker processes replicate its log.
    :ivar lacks_bucket: whether the node has a folder for uploaded files, but would need S3.
    """

    address: str
    others: tuple[str, ...] = ()
    quorum: str = "majority"
    fixed: str | None = None
    timing: Timing = field(default_factory=Timing)
    key: bytes = field(default=b"", repr=False)
    check_every: float = CHECK_SECONDS
    is_alone: bool = False
    plugins: tuple[str, ...] = ()
    is_reader: bool = False
    has_workers: bool = False
    lacks_bucket: bool = False
    election: str = "bully"

    @property
    def rule_settings(self) -> tuple[str, ...]:
        """What this node reports about the access rules that it supports."""
        return (*NEW_SETTINGS, LACKS_BUCKET) if self.lacks_bucket else NEW_SETTINGS

    @property
    def uses_tls(self) -> bool:
        """Whether the settings ask for TLS between the nodes."""
        addresses = self.others if self.is_reader else (self.address,)
        return any(address.startswith("tls:") for address in addresses)

    @property
    def size(self) -> int:
        """The intended number of nodes in the replica set: this node and the configured others."""
        return 1 + len(self.others)


class Peers:
    """The connections of one node, and the primary as it knows it. Only its methods assign its
    attributes. What this node itself may do is in :mod:`nuntwist.core.commit.node_state`.

    :param me: the id of this node.
    :param on_in_sync: called when ``in_sync_with`` has changed.
    :ivar is_followed: whether other processes may copy the log of this node.
    :ivar connections: the connections, by node id.
    :ivar handlers: the handler of each message class; see :meth:`register`.
    :ivar rule_settings: for each connected node, the newer settings of access rules that it
        supports; see :mod:`nuntwist.model.access.rule_compatibility`.
    :ivar epoch_number: the number of the current epoch.
    :ivar primary: the id of the primary of that epoch; None if there is none.
    :ivar in_sync_with: the id of the primary with whose log this node is in sync. It is this node's
        own id if it is the primary and accepts writes, and None if neither is the case.
    :ivar failed: the error that has made this node leave its replica set; None if there is none.
    """

    def __init__(
        self, me: int, options: ReplicaSetOptions, clock: IClock, on_in_sync: Callable[[], None]
    ) -> None:
        self.me = me
        self.options = options
        self.clock = clock
        self.is_alone = options.is_alone
        self.is_followed = options.has_workers or not options.is_alone
        self.connections = ConnectionTable(me, clock, options.timing.election_timeout)
        self.handlers: dict[type, Callable[[int, Any], None]] = {}
        self.rule_settings: dict[int, tuple[str, ...]] = {}
        self.epoch_number = 0
        self.primary: int | None = None
        self.in_sync_with: int | None = None
        self.failed: str | None = None
        self._on_in_sync = on_in_sync

    @property
    def has_won_election(self) -> bool:
        """Whether the current epoch names this node as its primary. That is known before the node
        takes up the role, which can still fail; only then is it ``NodeState.is_elected``."""
        return self.primary == self.me

    @property
    def is_in_sync(self) -> bool:
        """Whether writes have somewhere to go: this node is in sync with the log of a primary, or
        is the primary itself and does not hand over."""
        return self.in_sync_with is not None

    def register(self, handler: Callable[[int, Any], None], *kinds: type) -> None:
        """Have the messages of these classes passed to a handler, after the id of their sender."""
        self.handlers |= dict.fromkeys(kinds, handler)

    def enter_epoch(self, number: int, primary: int | None) -> bool:
        """Record the current epoch and its primary. Return whether either has changed, in which
        case this node is no longer in sync."""
        if (number, primary) == (self.epoch_number, self.primary):
            return False
        self.set_in_sync_with(None)
        self.epoch_number = number
        self.primary = primary
        return True

    def forget_primary(self) -> None:
        """Know no primary, because this node stops taking part in its replica set."""
        self.enter_epoch(self.epoch_number, None)

    def fail(self, why: str) -> None:
        """Record the error that makes this node leave its replica set."""
        self.failed = why

    def set_rule_settings(self, node: int, settings: tuple[str, ...]) -> None:
        """Record what a connected node has reported about the access rules that it supports."""
        self.rule_settings[node] = settings

    def forget(self, node: int) -> None:
        """Forget the connection to a node, and what the node has reported on it."""
        del self.connections[node]
        self.rule_settings.pop(node, None)

    def change_id(self, me: int) -> None:
        """Take the new id of this node, which must have no connections."""
        self.me = me
        self.connections.change_id(me)

    def expected(self) -> Set[int] | None:
        """The ids of the nodes that must tell a new primary which databases have an arbiter; None
        if those nodes are not known."""
        return None

    def send(self, node: int, message: Any) -> None:
        """Send a message to a node; it is dropped if there is no connection."""
        if (connection := self.connections.get(node)) is not None:
            connection.send(message)

    def send_to_primary(self, message: Any) -> None:
        """Send a message to the primary; it is dropped if there is none."""
        if self.primary is not None:
            self.send(self.primary, message)

    def send_to_all(self, message: Any) -> None:
        """Send a message to all connected nodes."""
        for connection in tuple(self.connections.values()):
            connection.send(message)

    def address_of(self, node: int) -> str:
        """The address of a node; its id if the address is not known."""
        if node == self.me:
            return self.options.address
        connection = self.connections.get(node)
        if connection is not None and connection.peer is not None:
            return connection.peer.address
        return f"{node:016x}"

    def names(self, *nodes: int) -> str:
        """Format the addresses of nodes for the server log."""
        return ", ".join(sorted(in_short(self.address_of(node)) for node in nodes)) or "none"

    def set_in_sync_with(self, node: int | None) -> None:
        """Set ``in_sync_with``, and call ``on_in_sync`` if it has changed."""
        if node != self.in_sync_with:
            self.in_sync_with = node
            self._on_in_sync()
