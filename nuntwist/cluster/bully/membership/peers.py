"""The members of a Bully replica set as one node knows them, and its connections to them."""

from collections import defaultdict
from collections.abc import Callable, Set
from typing import override

from nuntwist.base.clock import IClock
from nuntwist.cluster.bully.membership.members import Hello, Membership
from nuntwist.cluster.bully.replication.sender import Progress
from nuntwist.cluster.peers.table import Peers, ReplicaSetOptions


class BullyPeers(Peers):
    """The replica set as one node knows it.

    :param membership: the members; its ``set_id`` is 0 while there is no replica set.
    :ivar is_logged: whether ``membership`` comes from this node's log. It is False while the node
        is still joining or creating a replica set.
    :ivar is_isolated: whether this node connects to no other, because it may be a copy of a member.
    :ivar hellos: the last ``Hello`` of each connected node, which may be of another replica set.
    :ivar elections: the NUN_ELECTION of each node for which it is known.
    :ivar progress: what this node, as the primary, knows of each secondary.
    """

    def __init__(
        self,
        me: int,
        options: ReplicaSetOptions,
        clock: IClock,
        membership: Membership,
        on_in_sync: Callable[[], None],
    ) -> None:
        super().__init__(me, options, clock, on_in_sync)
        self.membership = membership.joined(me, options.address) if self.is_alone else membership
        self.is_logged = True
        self.is_isolated = False
        self.hellos: dict[int, Hello] = {}
        self.elections: dict[int, str] = {}
        self.progress: defaultdict[int, Progress] = defaultdict(Progress)

    @property
    def set_id(self) -> int:
        """The replica set that this node belongs to, or wants to join; 0 for none."""
        return self.membership.set_id

    @property
    def members(self) -> Set[int]:
        """The ids of all members; this node need not be among them."""
        return self.membership.members.keys()

    @property
    def is_member(self) -> bool:
        """Whether the member list in this node's own log includes this node."""
        return self.is_logged and self.me in self.membership.members

    @property
    def has_moved(self) -> bool:
        """Whether there is a list of members, and it lacks this node's current address."""
        return bool(self.members) and self.membership.members.get(self.me) != self.options.address

    @property
    def lacks_majority(self) -> bool:
        """Whether this node knows no primary, and reaches too few members to elect one."""
        if self.primary is not None or not self.members:
            return False
        reached = self.members & {self.me, *self.connected}
        return len(reached) <= len(self.members) // 2

    @property
    def connected(self) -> set[int]:
        """The ids of the connected nodes of the replica set."""
        set_id = self.membership.set_id
        # A single node has the replica set id 0, and only its own worker processes can connect to
        # it.
        return {
            node
            for node, hello in self.hellos.items()
            if hello.set_id == set_id and (set_id or self.is_alone or hello.serves)
        }

    @property
    def readers(self) -> set[int]:
        """The ids of the connected readers, of any replica set."""
        return {node for node, hello in self.hellos.items() if hello.reader}

    @property
    def learners(self) -> dict[int, str]:
        """The addresses of the nodes that this primary is about to add, by id."""
        return {
            node: self.address_of(node)
            for node, progress in self.progress.items()
            if progress.learns
        }

    def set_membership(self, membership: Membership, *, is_logged: bool) -> None:
        """Take another list of members."""
        self.membership = membership
        self.is_logged = is_logged

    def set_isolated(self, is_isolated: bool) -> None:
        """Set whether this node must connect to no other."""
        self.is_isolated = is_isolated

    def record_hello(self, node: int, hello: Hello) -> None:
        """Keep the latest ``Hello`` of a connected node."""
        self.hellos[node] = hello
        self.set_rule_settings(node, hello.rule_settings)

    def record_election(self, node: int, election: str) -> None:
        """Keep the NUN_ELECTION of a node."""
        self.elections[node] = election

    @override
    def forget(self, node: int) -> None:
        super().forget(node)
        self.hellos.pop(node, None)

    def forget_stranger(self, node: int) -> None:
        """Forget all else about a disconnected node that is not a member."""
        self.progress.pop(node, None)
        self.elections.pop(node, None)

    def forget_progress(self) -> None:
        """Forget what the secondaries had stored, because this node joins another replica set."""
        self.progress.clear()

    def has_other_election(self, node: int) -> bool:
        """Whether a node is known to have another NUN_ELECTION than this one."""
        mine = self.options.election
        return bool(mine) and self.elections.get(node, mine) != mine

    @override
    def expected(self) -> Set[int]:
        return (self.members | self.readers) - {self.me}

    @override
    def address_of(self, node: int) -> str:
        is_known = (
            node == self.me or node in self.connections or node not in self.membership.members
        )
        return super().address_of(node) if is_known else self.membership.members[node]
