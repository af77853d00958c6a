"""Keeps a node whose engine is a copy, or a stale server, apart from the real replica set.

A copy of the engine's data names the primary of the original, so a node on the copy connects to
that primary. Two rules keep the connection harmless:

- A process follows no primary, and sends no status to any node, until it has seen its log grow. The
  primary of the original never appends to a copy. An idle primary appends nothing at all, so the
  node sends it a *probe*: the request of a linearizable read, which costs one empty entry.
- A node does not claim the role of primary while its engine lacks a commit that was reported to it.
  After ``STALE_SECONDS`` it also stops following, and says why.

A report outlasts its connection, or each restart of the original would make the copy take over. It
never delays an ordinary failover, after which the engine has every commit.
"""

import math
from typing import Final

from twisted.logger import Logger

from nuntwist.base.manual import manual
from nuntwist.cluster.peers.table import Peers
from nuntwist.cluster.read_index import ReadIndexReply, ReadIndexRequest
from nuntwist.cluster.shared_log.follower import Follower
from nuntwist.cluster.shared_log.peer_statuses import PeerStatus
from nuntwist.cluster.shared_log.secret import COPY_ADVICE
from nuntwist.core.commit.replica_set import UnavailableReason

STALE_SECONDS: Final = 10.0
"""For how long the engine may lack a reported commit. A failover of the engine takes less."""
PROBE: Final = 0
"""The request id of a probe. The ids of linearizable reads begin at 1."""
PROBE_SECONDS: Final = 1.0
"""The pause before a probe is repeated, if the primary has not confirmed it."""
UNVERIFIED: Final = UnavailableReason(
    "no new entry of the primary has appeared in this node's engine yet"
)
STALE: Final = UnavailableReason(
    "this node's engine lacks commits of the primary",
    f"NUN_OPLOG leads to a copy or to a stale server. {COPY_ADVICE}",
    is_stalled=True,
)
_logger = Logger()


class CopyCheck:
    """Finds out whether this node reads the log to which the primary appends.

    :ivar is_verified: whether this process has seen its log grow.
    :ivar is_stale: whether the engine has lacked a reported commit for ``STALE_SECONDS``.
    """

    def __init__(self, peers: Peers, follower: Follower) -> None:
        self._peers = peers
        self._follower = follower
        self._clock = peers.clock
        self.is_verified = False
        self.is_stale = False
        self._known: int | None = None  # The number of the engine's last entry at the last update.
        self._epoch = 0  # The epoch of the newest entry at the last update.
        self._probed_at = -math.inf
        # The oldest report whose commit this node has not seen in its engine. The log index is 0
        # for a confirmed probe, and the time is None if there is no such report.
        self._reported_index = 0
        self._reported_at: float | None = None

    @property
    def may_follow(self) -> bool:
        """Whether this node may send requests to the primary."""
        return self.is_verified and not self.is_stale

    @property
    def awaits_commit(self) -> bool:
        """Whether a commit was reported that this node has not seen in its engine."""
        return self._reported_at is not None

    def why_unavailable(self) -> UnavailableReason | None:
        """Return why this node does not follow a primary that it has reached; None otherwise."""
        if self.is_stale:
            return STALE
        is_probing = self._clock.seconds() < self._probed_at + 2 * PROBE_SECONDS
        return UNVERIFIED if not self.is_verified and (is_probing or self.awaits_commit) else None

    def update(self, leader: int | None) -> None:
        """Compare the log with the report, and send a probe if one is due.

        :param leader: the connected node that leads the newest epoch; None if there is none.
        """
        newest = self._follower.newest
        if newest is None:
            return
        has_grown = self._known is not None and self._follower.known > self._known
        # A stale log also grows when a newer copy is loaded over it, so it needs another probe.
        self.is_verified |= has_grown and not self.is_stale
        self.is_verified |= newest.claimant.process == self._peers.me
        has_commit = newest.end.index >= self._reported_index if self._reported_index else has_grown
        # After a claim in this engine, only the reports of the new primary count.
        if has_commit or newest.epoch != self._epoch:
            self.forget_report()
        self._known = self._follower.known
        self._epoch = newest.epoch
        if leader is None or self.is_verified or self.awaits_commit:
            return
        if self._clock.seconds() >= self._probed_at + PROBE_SECONDS:
            self._probed_at = self._clock.seconds()
            self._peers.send(leader, ReadIndexRequest(newest.epoch, PROBE))

    def status_received(self, node: int, status: PeerStatus) -> None:
        """Take the commit index of a peer as a report, if the log names that peer as primary.

        No other peer counts, so that a copy cannot stop the original by connecting to it.
        """
        newest = self._follower.newest
        if newest is None or newest.claimant.process == self._peers.me:
            return
        is_primary = node == newest.claimant.process and status.epoch_number != 0
        # The original may have restarted or changed its primary since the copy was made.
        has_address = self._peers.address_of(node) == newest.claimant.address
        is_successor = has_address and status.in_sync_set == newest.set_id
        if (is_primary or is_successor) and status.index > newest.end.index:
            self._report(status.index)

    def probe_answered(self, reply: ReadIndexReply) -> None:
        """Take the response to a probe as a report, if the primary has appended an entry for it."""
        if reply.index and not self.is_verified:
            self._report(0)

    def _report(self, index: int) -> None:
        if self._reported_at is None:
            self._reported_index = index
            self._reported_at = self._clock.seconds()

    def log_read(self, began: float) -> None:
        """Judge the engine after a successful read, and after :meth:`update`.

        :param began: when the read began. Its end would blame the engine for a pause of this node.
        """
        if self.is_stale or self._reported_at is None:
            return
        # A follower that waits for a full sync reads only the newest entry.
        has_seen_end = self._follower.is_at_end or self._follower.lacks is not None
        if has_seen_end and began >= self._reported_at + STALE_SECONDS:
            self.is_stale = True
            _logger.error(
                "{reason}. This node forwards no writes and does not become primary until its"
                " engine has those commits; see {runbooks}",
                runbooks=manual("operations/engine-runbooks.md"),
                reason=str(STALE),
            )

    def forget_report(self) -> None:
        """Stop waiting for the reported commit."""
        if self.is_stale:
            _logger.info("this node no longer waits for commits that its engine lacked")
        self.is_stale = False
        self._reported_at = None
