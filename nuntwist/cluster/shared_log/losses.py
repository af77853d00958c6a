"""Keeps a replica set from serving a log that has lost acknowledged writes.

After a failover to an asynchronous standby, only the running nodes can know that the log was
longer. A node that notices stores a marker in the engine. While the marker is set, no node leads or
is ready, and a node that agrees with the shortened log serves no reads either. An operator then
recovers the writes under another name, or accepts the loss.

The marker may be on a stale server, to which a host name has led by mistake. So while it is set, a
node keeps reading even a log that contradicts its own, and resumes when the right log is back.

Only a process that has once read an unmarked log to its end may store the marker. Any other process
may merely have been started with the wrong data directory, name or server.
"""

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.manual import manual
from nuntwist.cluster.shared_log.entries import timed
from nuntwist.core.commit.replica_set import UnavailableReason
from nuntwist.errors import EngineUnavailable
from nuntwist.interfaces import Engine

if TYPE_CHECKING:
    # `nun-db apply` imports this module, also on Windows, where the follower cannot be imported.
    from nuntwist.cluster.shared_log.follower import Follower

LOST: Final = "the engine has lost acknowledged writes"
REMEDY: Final = (
    "Recover them with nun-db backup-app or backup from a node that still has them, or give them up"
    f" with nun-db accept-loss; see {manual('operations/engine-runbooks.md')}"
)
HAS_WRITES: Final = UnavailableReason(
    LOST, "this node still has them, so keep it running", is_stalled=True
)
LACKS_WRITES: Final = UnavailableReason(LOST, "this node lacks them, so it waits", is_stalled=True)
HAS_OTHER_DATA: Final = UnavailableReason(
    LOST, "the data directory may still have them", is_stalled=True
)
ONLY_HEARTBEATS: Final = UnavailableReason(
    "the engine may have lost acknowledged writes",
    "this node has seen only heartbeats go missing, but other instances or nodes, and the accounts,"
    " may have lost more",
    is_stalled=True,
)
_logger = Logger()


class Losses:
    """Stores the loss marker when this node has the evidence, and reports it while it is set.

    :param engine: need not have a marker.
    """

    def __init__(self, engine: Engine, follower: Follower, clock: IClock) -> None:
        self._marker = engine.loss_marker
        self._silence = engine.silence
        self._follower = follower
        self._clock = clock
        # The number that the next loss gets; None until this process has agreed with the log. It
        # stays the same while the node disagrees, so an accepted loss is never reported again.
        self._next_number: int | None = None
        self._finding: UnavailableReason | None = None

    @property
    def is_marked(self) -> bool:
        """Whether a loss waits for an operator."""
        return self._marker is not None and self._marker.is_set

    def why_unavailable(self) -> UnavailableReason | None:
        """Return why the marker keeps this node from serving; None if it is not set."""
        if not self.is_marked:
            return None
        return self._finding or UnavailableReason(LOST, is_stalled=True)

    def log_agrees(self) -> None:
        """Record that this node has read the log to its end, and has no other committed entries."""
        if self._marker is not None and not self._marker.is_set:
            self._next_number = self._marker.accepted + 1
        self._report(LACKS_WRITES)

    async def log_disagrees(self) -> None:
        """Record that the log lacks or contradicts committed entries of this node.

        :raise EngineUnavailable: if the marker may not have been stored.
        """
        marker = self._marker
        number = self._next_number
        if marker is None or number is None:
            self._report(HAS_OTHER_DATA)
            return
        if number > marker.accepted and not marker.is_set:
            await timed(marker.store(number), self._clock, self._silence)
        try:
            has_all_writes = marker.is_set and await self._follower.engine_has_all_writes()
        except EngineUnavailable:
            self._report(self._finding or HAS_WRITES)
        else:
            self._report(ONLY_HEARTBEATS if has_all_writes else HAS_WRITES)

    def _report(self, finding: UnavailableReason) -> None:
        if not self.is_marked:
            self._finding = None
        elif finding is not self._finding:
            self._finding = finding
            _logger.critical("{finding}. {remedy}", finding=str(finding), remedy=REMEDY)
