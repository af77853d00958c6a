"""A primary that stops, steps down or cannot write lets another member become primary.

The primary waits until the member with the longest log has all entries, so that no acknowledged
write is lost, and then asks that member to stand for election. If no other member is eligible and
able to write, the primary keeps its role.
"""

from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.cluster.bully.replication.primary import Primary
from nuntwist.cluster.replica import Replica

HAND_OVER_SECONDS: Final = 3.0
"""Seconds that a stopping primary waits for another node to take over."""
FAILOVER_SECONDS: Final = 1.0
"""Seconds that a primary that cannot write its log waits for another member to catch up, before it
hands over its role anyway."""
CHECK_SECONDS: Final = 0.01
"""Seconds between two checks of whether the hand-over has finished."""

_logger = Logger()


class HandOver:
    """Transfers the role of primary from this node to another member."""

    def __init__(self, voter: Voter, replica: Replica, primary: Primary) -> None:
        self._voter = voter
        self._replica = replica
        self._node_state = replica.node_state
        self._primary = primary
        self._failing_since: float | None = None

    def run(self, for_good: bool = True) -> Deferred[None]:
        """Hand over, if this node is primary. New writes of clients wait for the next primary.

        :param for_good: whether the node is shutting down, and so must not be elected again.
        :return: fires with None when this node follows the next primary, or after
            ``HAND_OVER_SECONDS``.
        """
        return Deferred.fromCoroutine(self._run(for_good))

    async def _run(self, for_good: bool) -> None:
        voter = self._voter
        peers = self._voter.peers
        primary = self._primary
        if primary.successor() is None:
            return
        # If this node is shutting down, lower its rank in elections. Otherwise it would win again,
        # because it has a complete log and may have the longest uptime.
        voter.reluctant |= for_good
        peers.set_in_sync_with(None)
        self._replica.pause()
        number = peers.epoch_number
        until = peers.clock.seconds() + HAND_OVER_SECONDS
        while peers.failed is None and peers.clock.seconds() < until:
            is_elected_again = (
                self._node_state.is_elected and peers.epoch_number != number and not for_good
            )
            if is_elected_again or peers.primary not in (None, peers.me):
                return
            found = primary.successor()
            if found is not None and not found[1]:
                voter.election.step_down(found[0])
            await deferLater(peers.clock, CHECK_SECONDS)
        # A node that has stopped meanwhile keeps its role, but has left the election.
        if self._node_state.is_elected and peers.has_won_election:
            _, missing = primary.successor() or (0, voter.last.index)
            _logger.warn(
                "no other node became primary within {seconds:g} s; the last {missing} entries"
                " are only on this node until it is started again",
                seconds=HAND_OVER_SECONDS,
                missing=missing,
            )
            if not for_good:
                # The hand-over has failed, but writes are still paused for it. Force an election,
                # because only a new epoch resumes them.
                voter.election.step_down()

    def check_log(self) -> None:
        """Hand over if the disk of this primary is full, has failed, or hangs."""
        peers = self._voter.peers
        health = self._voter.log_health
        if health.fault is None or not self._node_state.is_elected:
            self._failing_since = None
            return
        now = peers.clock.seconds()
        found = self._primary.successor()
        if self._failing_since is None:
            self._failing_since = now
        if found is None or not health.must_hand_over:
            return
        if not found[1] or now >= self._failing_since + FAILOVER_SECONDS:
            _logger.error(
                "this node cannot write its log ({fault}), so the node at {address} is asked to"
                " become primary; the last {missing} entries are only on this node",
                fault=health.fault,
                address=peers.names(found[0]),
                missing=found[1],
            )
            self._voter.election.step_down(found[0])
