"""The state of a set on a shared log, for the commands of operators.

The primary knows all nodes, because they connect to it. Any other node knows itself and the
primary.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.cluster.shared_log.member import SharedLogMember, Standing
from nuntwist.commit.journal import Staleness
from nuntwist.commit.replica_set import Obstacle
from nuntwist.errors import CommandError
from nuntwist.protocol.calls.results import ReplicaView, SetView

NO_MEMBERS: Final = b"a set on an engine has no list of members: start or stop that node"


@dataclass(eq=False)
class SharedLogStatus:
    """:class:`nuntwist.commit.replica_set.ReplicaSet` describes the methods."""

    member: SharedLogMember

    def view(self) -> SetView:
        member, peers, replica = self.member, self.member.peers, self.member.replica
        leads, set_id = member.appender is not None, member.identity.hard_state.shared
        is_following = peers.primary is not None
        mine = ReplicaView(
            peers.options.address,
            "Primary" if leads else _role(member.is_reader, is_following),
            is_self=True,
            connected=True,
            member=not member.is_reader,
            index=replica.last.index,
            durable=replica.durable,
            epoch=replica.last.epoch.number,
            plugins=peers.options.plugins,
        )
        others = [self._other(*one) for one in member.standings.items()]
        return SetView(
            f"{set_id:016x}",
            bool(set_id),
            peers.number,
            None if peers.primary is None else peers.address_of(peers.primary),
            "primary" if leads else "following" if is_following else "starting",
            replica.journal.committed,
            replica.last.index,
            peers.failed or member.trouble() or self._engine_trouble(),
            sorted([mine, *others], key=lambda one: one.address),
        )

    def _engine_trouble(self) -> str | None:
        away = self.member.engine_health.away
        return None if away is None else str(away)

    def _other(self, node: int, standing: Standing) -> ReplicaView:
        peers, oplog = self.member.peers, self.member.replica.journal.oplog
        epoch, leads = oplog.epoch_at(standing.index), self.member.appender is not None
        return ReplicaView(
            peers.address_of(node),
            "Primary" if node == peers.primary else _role(standing.is_reader, True),
            is_self=False,
            connected=True,
            member=not standing.is_reader,
            index=standing.index,
            lag=self.member.lags[node] if leads else None,
            heard=peers.clock.seconds() - peers.connections[node].heard,
            epoch=None if epoch is None else epoch.number,
            plugins=standing.plugins,
        )

    def not_serving(self) -> str | None:
        member, peers = self.member, self.member.peers
        if peers.failed is not None:
            return "this node has left its replica set because of an error; see its log"
        if member.follower.lacks is not None:
            return "this node needs a full sync"
        if peers.primary is None:
            return self._engine_trouble() or "no primary is known"
        if peers.in_sync_with is None and member.appender is None:
            return self._engine_trouble() or "this node is behind the engine"
        if member.replica.journal.staleness is not Staleness.CURRENT:
            return "this node has not caught up with its primary"
        return None

    def obstacle(self) -> Obstacle | None:
        member, why = self.member, self.not_serving()
        stale = None if why is None else Obstacle(why)
        if why == self._engine_trouble():
            # The engine's own words are for admins, so they must stay apart from the reason.
            stale = member.engine_health.away
        return member.services.readiness.obstacle(stale)

    def impose(self, obstacle: Obstacle | None) -> None:
        self.member.services.readiness.impose(obstacle)

    def behind(self) -> int | None:
        member = self.member
        standing = member.standings.get(member.peers.primary or 0)
        return None if standing is None else max(0, standing.index - member.replica.last.index)

    def elections(self) -> Sequence[str]:
        return list(self.member.transitions)

    def pending_count(self) -> int:
        journal = self.member.replica.journal
        return max(0, journal.index - journal.committed)

    def pending(self) -> Sequence[str]:
        journal, count = self.member.replica.journal, self.pending_count()
        return (
            [f"{count} operations after {journal.committed} wait for the engine"] if count else []
        )

    def replication_time(self) -> float:
        return 0.0 if self.member.appender is None else self.member.appender.took

    def force_election(self) -> None:
        if self.member.appender is None:
            raise CommandError(b"this node is not the primary: send this command to the primary")
        self.member.hand_over(for_good=False)

    def step_down(self) -> Deferred[None]:
        if self.member.appender is not None and not self.member.has_successor:
            raise CommandError(b"no other node that may lead follows this one")
        return self.member.hand_over(for_good=False)

    def full_sync(self) -> None:
        member = self.member
        if member.appender is not None:
            raise CommandError(b"this node is the primary: send full-sync to a secondary")
        if member.peers.in_sync_with is None:
            raise CommandError(b"this node follows no primary")
        member.follower.lacks = "requested by the command full-sync"

    def join(self, address: str) -> Deferred[None]:
        raise CommandError(NO_MEMBERS)

    def leave(self, address: str) -> Deferred[None]:
        raise CommandError(NO_MEMBERS)


def _role(is_reader: bool, is_following: bool) -> str:
    return "Reader" if is_reader else "Secoundary" if is_following else "StartingUp"
