"""The state of a replica set on a shared log, for the commands of operators.

The primary knows all nodes, because they connect to it. Any other node knows itself and the
primary.
"""

from collections.abc import Sequence
from typing import Final, override

from twisted.internet.defer import Deferred

from nuntwist.cluster.shared_log.member import SharedLogMember
from nuntwist.cluster.shared_log.peer_statuses import PeerStatus
from nuntwist.cluster.status import ReplicaSetStatus
from nuntwist.core.commit.replica_set import UnavailableReason
from nuntwist.core.protocol.calls.results import ReplicaSetView, ReplicaView
from nuntwist.errors import CommandError

NO_MEMBERS: Final = b"a set on an engine has no list of members: start or stop that node"


class SharedLogStatus(ReplicaSetStatus):
    """The status of a replica set on a shared log, as one node sees it."""

    def __init__(self, member: SharedLogMember) -> None:
        super().__init__(member.peers, member.replica, member.services.readiness)
        self.member = member

    def view(self) -> ReplicaSetView:
        member = self.member
        set_id = self.member.identity.hard_state.shared
        role = _role(member.is_reader, is_following=member.peers.primary is not None)
        mine = self._own_view(
            "Primary" if self._node_state.is_elected else role, not member.is_reader
        )
        # The peers of a node on a copy of the engine belong to the original.
        statuses = member.statuses.items() if member.copy_check.may_follow else ()
        others = [self._other(*item) for item in statuses]
        trouble = member.log_error() or self._engine_trouble()
        return self._view(set_id, bool(set_id), trouble, [mine, *others])

    @override
    def warnings(self) -> Sequence[str]:
        slow_commits = self.member.slow_commits
        # A follower makes no commits, so it relies on its primary.
        primary = self.member.statuses.of_primary
        is_slow = slow_commits.is_slow or (primary is not None and primary.is_engine_slow)
        return [slow_commits.warning] if is_slow else []

    def _engine_trouble(self) -> str | None:
        member = self.member
        unavailable = (
            member.losses.why_unavailable()
            or member.engine_health.outage
            or member.copy_check.why_unavailable()
        )
        return None if unavailable is None else str(unavailable)

    def _other(self, node: int, status: PeerStatus) -> ReplicaView:
        peers = self.member.peers
        oplog = self.member.replica.journal.oplog
        epoch = oplog.epoch_at(status.index)
        return ReplicaView(
            peers.address_of(node),
            "Primary" if node == peers.primary else _role(status.is_reader, True),
            is_self=False,
            connected=True,
            member=not status.is_reader,
            index=status.index,
            lag=self.member.statuses.lags[node] if self._node_state.is_elected else None,
            heard=peers.clock.seconds() - peers.connections[node].heard,
            epoch=None if epoch is None else epoch.number,
            plugins=status.plugins,
        )

    @override
    def _why_not_following(self) -> str | None:
        member = self.member
        peers = self.member.peers
        if member.follower.lacks is not None:
            return "this node needs a full sync"
        if peers.primary is None:
            return self._engine_trouble() or "no primary is known"
        if not peers.is_in_sync and not self._node_state.is_elected:
            return self._engine_trouble() or "this node is behind the engine"
        return None

    @override
    def why_unavailable(self) -> UnavailableReason | None:
        member = self.member
        reason = self.not_serving()
        stale = None if reason is None else UnavailableReason(reason)
        if reason == self._engine_trouble():
            # Only admins may see the error text of NATS or PostgreSQL, and ``outage`` keeps that
            # text separate from the public reason.
            stale = member.engine_health.outage
        return self._readiness.why_unavailable(stale)

    def behind(self) -> int | None:
        member = self.member
        status = member.statuses.of_primary
        return None if status is None else max(0, status.index - member.replica.last.index)

    def elections(self) -> Sequence[str]:
        return list(self.member.transitions)

    def pending_count(self) -> int:
        journal = self.member.replica.journal
        return max(0, journal.index - journal.committed)

    def pending(self) -> Sequence[str]:
        journal = self.member.replica.journal
        count = self.pending_count()
        return (
            [f"{count} operations after {journal.committed} wait for the engine"] if count else []
        )

    def replication_time(self) -> float:
        return 0.0 if self.member.appender is None else self.member.appender.took

    def force_election(self) -> None:
        if not self._node_state.is_elected:
            raise CommandError(b"this node is not the primary: send this command to the primary")
        self.member.hand_over(for_good=False)

    def step_down(self) -> Deferred[None]:
        if self._node_state.is_elected and not self.member.statuses.has_successor:
            raise CommandError(b"no other node that may lead follows this one")
        return self.member.hand_over(for_good=False)

    def full_sync(self) -> None:
        self._check_full_sync_allowed()
        self.member.follower.lacks = "requested by the command full-sync"

    def join(self, address: str) -> Deferred[None]:
        raise CommandError(NO_MEMBERS)

    def leave(self, address: str) -> Deferred[None]:
        raise CommandError(NO_MEMBERS)


def _role(is_reader: bool, is_following: bool) -> str:
    return "Reader" if is_reader else "Secoundary" if is_following else "StartingUp"
