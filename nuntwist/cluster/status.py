"""The state of the replica set, for the commands of operators, and the changes they ask for."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Final

from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.task import deferLater

from nuntwist.cluster.full_sync.service import FullSync
from nuntwist.cluster.hand_over import find_successor, hand_over
from nuntwist.cluster.member import Member
from nuntwist.cluster.membership.members import Hello, Invitation
from nuntwist.cluster.replication.state_check import StateCheck
from nuntwist.engine.replica_set import ReplicaView, SetView
from nuntwist.errors import CommandError
from nuntwist.interfaces import IOplog
from nuntwist.values import DATABASE, INDEX, KEY, KIND, KIND_NAMES, REMOVE, STAMP, Op

MOST_SHOWN: Final = 100
"""How many pending operations are listed."""
JOIN_SECONDS: Final = 5.0
"""How long an operator waits for a node to join."""
CHECK_SECONDS: Final = 0.05
"""How often the progress is checked."""


class ClusterStatus:
    """The replica set of a member; implements :class:`nuntwist.engine.replica_set.ReplicaSet`.

    :param oplog: of the node.
    :param bootstrap: the configured addresses of other nodes.
    :param reach: asks for a connection to a further address.
    :param name_of: returns the name of a database.
    :param is_listed: whether the node at a configured address is listed already under another one,
        as ``localhost`` and ``127.0.0.1``.
    """

    def __init__(
        self,
        member: Member,
        oplog: IOplog,
        bootstrap: Sequence[str],
        reach: Callable[[str], None],
        name_of: Callable[[int], str],
        full_sync: FullSync,
        comparing: StateCheck,
        is_listed: Callable[[str], bool] = lambda address: False,
    ) -> None:
        self._member = member
        self._oplog = oplog
        self._bootstrap = bootstrap
        self._reach = reach
        self._name_of = name_of
        self._full_sync = full_sync
        self._comparing = comparing
        self._is_listed = is_listed

    # -- what is shown -----------------------------------------------------------------------

    def view(self) -> SetView:
        """The state now."""
        member, incoming = self._member, self._member.incoming
        primary = member.election.primary
        state = "starting" if primary is None else "following"
        return SetView(
            f"{member.set_id:016x}",
            member.hello().formed,
            member.election.number,
            None if primary is None else member.address_of(primary),
            state if member.leadership is None else "primary",
            member.committed,
            member.last.index,
            member.failed or (None if incoming is None else incoming.stopped),
            sorted(self._replicas(), key=lambda replica: replica.address),
        )

    def not_serving(self) -> str | None:
        """Why clients should use another node; see :class:`ReplicaSet`."""
        member = self._member
        if member.failed is not None or not member.running:
            return "this node has left its replica set because of an error; see its log"
        if member.election.primary is None:
            return "no primary is known"
        if member.leadership is not None:
            return None
        if self._full_sync.takes:
            return "a full sync from the primary is under way"
        if member.in_sync_with is None:
            return "this node is not in sync with its primary"
        return None

    def behind(self) -> int | None:
        """How many committed operations are missing here."""
        incoming = self._member.incoming
        if self._member.leadership is not None or incoming is None:
            return None
        return max(0, incoming.promised - self._member.last.index)

    def _replicas(self) -> list[ReplicaView]:
        member = self._member
        mine = ReplicaView(
            member.terms.address,
            _role(member.hello()),
            True,
            True,
            member.is_member,
            member.last.index,
            member.machine.durable,
            epoch=member.last.epoch.number,
        )
        nodes = {*member.members, *member.links} - {member.me}
        found = [mine, *map(self._replica, nodes)]
        if not member.hello().formed:
            # A formed set lists its members only.
            known = {replica.address for replica in found}
            found += [
                ReplicaView(address, "StartingUp", False, False, False)
                for address in dict.fromkeys(self._bootstrap)
                if address not in known and not self._is_listed(address)
            ]
        return found

    def _replica(self, node: int) -> ReplicaView:
        member, leadership = self._member, self._member.leadership
        hello, link = member.hellos.get(node), member.links.get(node)
        index = durable = lag = epoch = None
        stream = None if leadership is None else leadership.outgoing.get(node)
        role = "StartingUp" if hello is None else _role(hello)
        if node == member.election.primary:
            role = "Primary"
        elif stream is not None and (node in member.members or node in member.learners):
            # A removed node may still be connected.
            role = "Secoundary"
        if stream is not None:
            index, durable, lag = stream.applied, stream.durable, max(0, stream.lag)
            known = self._oplog.epoch_at(index)
            epoch = None if known is None else known.number
        elif hello is not None:
            index, epoch = hello.position.index, hello.position.epoch.number
        return ReplicaView(
            member.address_of(node) or f"{node:016x}",
            role,
            False,
            link is not None,
            node in member.members,
            index,
            durable,
            lag,
            None if link is None else member.clock.seconds() - link.heard,
            epoch,
            self._comparing.agreed(node),
            leadership is not None and node in self._comparing.differing,
        )

    def elections(self) -> Sequence[str]:
        """The last transitions of the election."""
        return list(self._member.transitions)

    def pending_count(self) -> int:
        """How many operations are not on all replicas yet."""
        leadership = self._member.leadership
        if leadership is None or not leadership.outgoing:
            return 0
        return max(stream.lag for stream in leadership.outgoing.values())

    def pending(self) -> Sequence[str]:
        """The operations that are not on all replicas yet."""
        leadership = self._member.leadership
        if leadership is None or not leadership.outgoing:
            return []
        after = self._member.last.index - self.pending_count()
        shown: list[str] = []
        if after >= self._member.last.index:
            return shown
        for ops in self._oplog.read(max(after, self._oplog.first - 1)):
            for op in ops:
                if len(shown) == MOST_SHOWN:
                    return shown
                if op[INDEX] > after:
                    shown.append(self._line(op))
        return shown

    def _line(self, op: Op) -> str:
        leadership = self._member.leadership
        assert leadership is not None
        what = KIND_NAMES.get(op[KIND], str(op[KIND]))
        key = op[KEY].decode(errors="replace")
        # The value is not shown: it may be long, or secret.
        told = f"{what} {self._name_of(op[DATABASE])}" if op[KIND] <= REMOVE else what
        has = [stream.applied >= op[INDEX] for stream in leadership.outgoing.values()]
        replicas = ", ".join(
            f"{self._member.address_of(node)} {'has it' if held else 'pending'}"
            for node, held in zip(leadership.outgoing, has, strict=True)
        )
        return (
            f"{told} {key}, id: {op[STAMP]}, index: {op[INDEX]}, acknowledged: {sum(has)} of"
            f" {len(has)}, {replicas}"
        )

    def replication_time(self) -> float:
        """Moving average of the time until an acknowledgement, in ms."""
        leadership = self._member.leadership
        return 0.0 if leadership is None else leadership.replication_time

    # -- changes -----------------------------------------------------------------------------

    def force_election(self) -> None:
        """Start an election."""
        self._member.election.step_down()

    def step_down(self) -> Deferred[None]:
        """Hand over to another member, if this node is primary."""
        if self._member.leadership is not None and find_successor(self._member) is None:
            raise CommandError(b"no other member follows this node: nobody could take over")
        return hand_over(self._member, for_good=False)

    def full_sync(self) -> None:
        """Replace the state of this node by that of its primary."""
        member = self._member
        if member.leadership is not None:
            raise CommandError(b"this node is the primary: send full-sync to a secondary")
        if member.incoming is None or member.in_sync_with is None:
            raise CommandError(b"this node follows no primary")
        # The primary sends nothing more until this node has done a full sync.
        member.incoming.in_sync = False
        member.set_in_sync_with(None)
        self._full_sync.order()

    @inlineCallbacks
    def join(self, address: str) -> Generator[Deferred[None], None, None]:
        """Invite a node into the set, and wait until it is a member or a learner."""
        self._check_primary()
        member = self._member
        invited: int | None = None
        until = member.clock.seconds() + JOIN_SECONDS
        if member.membership.at(address) is None:
            self._reach(address)
        while member.leadership is not None:
            if address in (*member.membership.members.values(), *member.learners.values()):
                return
            node = member.links.at(address)
            if node is not None and node in member.hellos and node != invited:
                invited = node
                member.send(node, Invitation(member.election.number, member.set_id))
            if member.clock.seconds() >= until:
                raise CommandError(self._why_not_joined(node, address).encode())
            yield deferLater(member.clock, CHECK_SECONDS)
        raise CommandError(b"this node is no longer primary: ask the next one")

    def _why_not_joined(self, node: int | None, address: str) -> str:
        hello = None if node is None else self._member.hellos.get(node)
        if hello is None:
            return f"{address} cannot be reached: start that node, and repeat this command"
        if hello.set_id not in (0, self._member.set_id):
            return (
                f"{address} belongs to another replica set: stop it, move its data directory away,"
                " and start it again"
            )
        return f"{address} was invited and has not answered yet"

    def leave(self, address: str) -> Deferred[None]:
        """Remove a member."""
        self._check_primary()
        leadership = self._member.leadership
        assert leadership is not None
        node = leadership.membership.at(address)
        if node is None:
            raise CommandError(b"no member has that address: " + address.encode())
        if len(leadership.membership.members) == 1:
            raise CommandError(b"the last member cannot leave")
        return leadership.leave(node)

    def _check_primary(self) -> None:
        if self._member.leadership is None:
            primary = self.view().primary
            raise CommandError(
                b"no primary" if primary is None else b"not primary: ask " + primary.encode()
            )


def _role(hello: Hello) -> str:
    if hello.serves:
        return "Primary"
    return "Secoundary" if hello.number and hello.member else "StartingUp"
