"""Tells the primary which databases have an arbiter, on any node of the replica set.

The primary refuses a conflicting write if its database has no arbiter. An arbiter may be connected
to any node, so each secondary sends the primary the list of its databases with an arbiter: when the
list changes, and when it follows a new primary. An arbiter's decision is forwarded to the primary
like any other write.

A new primary does not have these lists yet. Until all members have sent theirs, or for
``WAIT_SECONDS``, it assumes an arbiter for every database: conflicts are kept, and sent to the next
arbiter.
"""

from typing import Final

from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import Peers
from nuntwist.core.pipeline.arbitration import Arbitration

WAIT_SECONDS: Final = 1.0
"""Seconds that a new primary waits for the other nodes to report which databases have an
arbiter."""


class Arbiters(PeerMessage):
    """A secondary tells the primary which databases have an arbiter connected to that secondary.

    :ivar databases: the ids of those databases, in ascending order.
    """

    databases: tuple[int, ...]


class ArbitersOfSet:
    """Reports to the primary which databases have an arbiter on this node. On the primary, it
    collects the reports of all nodes."""

    def __init__(self, peers: Peers, arbitration: Arbitration) -> None:
        self._peers = peers
        self._arbitration = arbitration
        self._assume_until = 0.0
        self._sent: Arbiters | None = None
        self._reported: dict[int, tuple[int, ...]] = {}
        peers.register(self._received, Arbiters)

    def follow(self) -> None:
        """Handle a change of the primary: discard the reports collected from other nodes, and
        report this node's arbiters to the new primary, if there is one."""
        self._sent = None
        self._assume_until = self._peers.clock.seconds() + WAIT_SECONDS
        self._reported.clear()
        self._report()
        if self._peers.is_in_sync:
            self._arbitration.send_again()

    def has_arbiter(self, database: int) -> bool:
        """Whether an arbiter for the database with this id is connected to another node. While a
        new primary still waits for the reports of other nodes, it assumes that there is one."""
        if self._peers.clock.seconds() < self._assume_until:
            expected = self._peers.expected()
            if expected is None or not expected <= self._reported.keys():
                return True
        return any(database in databases for databases in self._reported.values())

    def lost(self, node: int) -> None:
        """Forget the arbiters of a node that has disconnected."""
        self._reported.pop(node, None)
        if node in (self._peers.expected() or ()):
            self._reported[node] = ()

    def _received(self, sender: int, message: Arbiters) -> None:
        if message.epoch_number == self._peers.epoch_number:
            self._reported[sender] = message.databases

    def changed(self) -> None:
        """Report to the primary that an arbiter has connected to this node or disconnected."""
        if self._peers.is_in_sync:
            self._report()

    def _report(self) -> None:
        peers = self._peers
        # A node that is out of sync cannot deliver conflicts to its arbiters, so it reports none.
        databases = sorted(self._arbitration.databases) if peers.is_in_sync else ()
        message = Arbiters(peers.epoch_number, tuple(databases))
        if peers.primary is not None and message != self._sent:
            self._sent = message
            peers.send(peers.primary, message)
