"""The surroundings of one part of a replica set member, for tests that call that part directly."""

import random
from typing import Any
from unittest.mock import MagicMock, Mock

from msgspec import structs

from nuntwist.base.log_entry import START, Epoch
from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.cluster.bully.membership.members import Hello, Membership
from nuntwist.cluster.bully.membership.peers import BullyPeers
from nuntwist.cluster.peers.table import ReplicaSetOptions
from nuntwist.core.commit.log_health import LogHealth
from nuntwist.core.commit.node_state import NodeState
from nuntwist.testing import HeapClock, MemoryOplog
from nuntwist.testing.conformance.oplog_entries import run

EPOCH = Epoch(4, 1)
_HELLO = Hello(
    epoch_number=4,
    set_id=7,
    formed=True,
    complete=True,
    holds_data=True,
    serves=False,
    member=True,
    eligible=True,
    can_write=True,
    since=0,
    position=START,
)


def hello(**changes: Any) -> Hello:
    """Return the ``Hello`` of a healthy secondary, with some fields changed."""
    return structs.replace(_HELLO, **changes)


class LoneVoter(Voter):
    """Node 1 of three connected members in epoch 4, with three entries in its log.

    The test plays the other members. The hard state, the election and the replica are mocks.
    """

    events: Any = None

    def __init__(self, **options: Any) -> None:
        membership = Membership(7, {node: f"node-{node}:3014" for node in (1, 2, 3)})
        peers = BullyPeers(
            1, ReplicaSetOptions("node-1:3014", **options), HeapClock(), membership, Mock()
        )
        peers.epoch_number = EPOCH.number
        peers.hellos = {2: hello(), 3: hello()}
        peers.connections = MagicMock(get=lambda node: None)
        peers.send = lambda node, message: self._outbox.append((node, message))
        oplog = MemoryOplog(1 << 20)
        oplog.open()
        for index in (1, 2, 3):
            oplog.append(EPOCH, run(index, 1))
        identity = Mock(epoch=EPOCH, copied=False, hard_state=Mock(incomplete=False, reached=0))
        super().__init__(
            peers, identity, oplog, LogHealth(oplog), random.Random(1), 5_000, Mock(), Mock()
        )
        self.election = self.events = Mock()
        self.replica = Mock(
            node_state=NodeState(),
            last=oplog.last,
            durable=3,
            committed=0,
            latest_epochs=oplog.latest_epochs,
        )
        self._outbox: list[tuple[int, Any]] = []

    def deliver(self, sender: int, message: object) -> None:
        """Pass a message from another node to its handler."""
        self.peers.handlers[type(message)](sender, message)

    def sent(self) -> list[tuple[int, Any]]:
        """Return the receivers and the messages that were sent since the last call."""
        messages, self._outbox = self._outbox, []
        return messages
