"""Decides whether the state of this node is current, so that clients are not misled by an old one.

::

    starting ──caught up──▶ current ──not caught up for some seconds after losing──▶ cut off
                               ▲       its primary                                      │
                               └──────────────────────── caught up ─────────────────────┘

A node has caught up when it is the primary, or has applied all that its primary has reported as
committed. :class:`nuntwist.commit.journal.Staleness` says what clients get in each state.
"""

from __future__ import annotations

from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.cluster.peers.table import Peers
from nuntwist.cluster.replica import Replica
from nuntwist.commit.journal import Staleness

CUT_OFF_TIMEOUTS: Final = 3.0
"""How long a node stays current without a primary, in election timeouts. A failover takes about
one, so watchers do not notice it."""

_logger = Logger()


class StalenessTracker:
    """Keeps ``Journal.staleness`` of one node."""

    def __init__(self, peers: Peers, replica: Replica) -> None:
        self._peers = peers
        self._replica = replica
        self._journal = replica.journal
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """The node starts or joins another set, so its state may be of any age."""
        self.stop()
        self._journal.staleness = Staleness.STARTING
        self._replica.state.end_json_watches()

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None

    def caught_up(self) -> None:
        """The state has all that the set is known to have committed."""
        self.stop()
        if self._journal.staleness is Staleness.CUT_OFF:
            _logger.info("this node has caught up with its set, and takes watches again")
        self._journal.staleness = Staleness.CURRENT

    def primary_lost(self) -> None:
        """The node follows no primary; it is cut off unless it catches up again soon."""
        if self._timer is None and self._journal.staleness is Staleness.CURRENT:
            seconds = CUT_OFF_TIMEOUTS * self._peers.options.timing.election_timeout
            self._timer = self._peers.clock.callLater(seconds, self.cut_off)

    def cut_off(self) -> None:
        """The node gets no more changes: end the watches of the JSON dialect."""
        self.stop()
        if self._journal.staleness is Staleness.CURRENT:
            self._journal.staleness = Staleness.CUT_OFF
            _logger.warn(
                "this node gets no changes from a primary, so its pages are told to use another"
                " node; single reads go on. Check the other nodes and the network"
            )
            self._replica.state.end_json_watches()
