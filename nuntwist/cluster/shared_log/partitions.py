"""Keeps the role of primary on the larger side of a network partition between the nodes.

If both sides still reach NATS or PostgreSQL, the shared log is the only channel between them. Each
entry carries the *reach* of its primary, which is the number of other nodes that the primary hears
from. A node *claims* the role of primary by appending an entry.

- A primary appends an empty batch when its reach changes. While a node that may lead is missing, it
  also appends such *heartbeats* at growing intervals, so that the missing node does not consider it
  dead. The missing node's timeout grows accordingly.
- A node that cannot reach a live primary claims the role if that primary has lost more than half of
  the replica set. The claim shows how many nodes are on its own side. If it is deposed again, it
  claims only against a primary whose reach is smaller than its own was, so the role stops moving
  between the sides.
- While a node cannot reach a primary that has only a minority, it also dials the other nodes that
  may lead. These connections show when its own side has grown, and it then claims again.

These rules affect only availability. Safety rests on the conditional append.
"""

import random
from collections.abc import Set
from typing import Final

from nuntwist.base.addresses import node_address
from nuntwist.base.clock import IClock
from nuntwist.base.recent import Recent

SILENT_TIMEOUTS: Final = 0.5
"""The primary counts a node as unreachable when it is silent for this many election timeouts."""
FIRST_HEARTBEAT_TIMEOUTS: Final = 0.5
LAST_HEARTBEAT_TIMEOUTS: Final = 8.0
HEARTBEAT_GROWTH: Final = 1.5
"""The primary's heartbeat interval starts at ``FIRST_HEARTBEAT_TIMEOUTS`` election timeouts. It is
multiplied by ``HEARTBEAT_GROWTH`` after each heartbeat, up to ``LAST_HEARTBEAT_TIMEOUTS``."""
MAX_PATIENCE_TIMEOUTS: Final = 2 * LAST_HEARTBEAT_TIMEOUTS
"""The maximum time, in election timeouts, that a node waits for an unreachable primary to append to
the shared log before it considers that primary dead."""
MINORITY_TIMEOUTS: Final = 3.0
"""The number of election timeouts for which a primary may be connected to only a minority before
another node tries to replace it. The delay gives the other nodes time to connect to a new
primary."""
GAP_STARTS: Final = (4.0, 6.0, 8.0, 10.0)
GAP_TIMEOUTS: Final = 0.25
"""A primary that reaches only a minority pauses its appends, so that another node can take over:
that node's append succeeds only if nothing was appended since its last read. The pauses begin
``GAP_STARTS`` election timeouts after the number of reachable nodes has changed, and each lasts
``GAP_TIMEOUTS``."""
SETTLED_TIMEOUTS: Final = 10.0
"""If the primary has been connected to the same number of nodes for this many election timeouts,
that number is taken as the size of the replica set, even if it was larger before."""
MAX_CANDIDATES: Final = 64
"""The maximum number of remembered addresses of other nodes that could become primary."""


class Takeover:
    """Decides when a secondary stops waiting for the primary and tries to become primary itself.

    :param timeout: the election timeout, in seconds.
    :ivar full_reach: how many other nodes a primary hears from (its *reach*) without a partition,
        as far as this node knows. A node that knows nothing yet assumes a replica set of three.
    """

    def __init__(self, timeout: float, clock: IClock, rng: random.Random) -> None:
        self._timeout = timeout
        self._clock = clock
        self._rng = rng
        self.full_reach = 2
        # This node deposes an unreachable primary that hears from fewer nodes than this.
        self._least_reach = 0.5
        self._heard_at = clock.seconds()
        self._jitter = 0.0
        # The seconds for which the primary has kept appending to the shared log while this node had
        # no connection to it.
        self._unreachable_for = 0.0
        # The primary's epoch, the number of nodes that it hears from, and whether this node is
        # connected to it. ``_since`` is when any of these last changed.
        self._situation = (0, 0, False)
        self._since = clock.seconds()

    @property
    def _patience(self) -> float:
        """The seconds of silence after which the primary counts as dead."""
        longest = MAX_PATIENCE_TIMEOUTS * self._timeout
        return min(max(self._timeout, 2 * self._unreachable_for), longest)

    def entry_appeared(self) -> None:
        """Restart the election timer, because another node has appended an entry."""
        now = self._clock.seconds()
        # Cap the time that is added: a longer gap between entries means that this process was
        # suspended, not that the primary was unreachable.
        self._unreachable_for += min(now - self._heard_at, self._patience)
        self._heard_at = now
        self._jitter = self._rng.random() / 4

    def heard_over_connection(self, at: float) -> None:
        """Record the time at which data last arrived on the connection to the primary."""
        self._heard_at = max(self._heard_at, at)
        self._unreachable_for = 0.0

    def wait_again(self) -> None:
        """Restart the election timer, because the silence so far was not the primary's fault."""
        self._heard_at = self._clock.seconds()
        self._since = self._heard_at

    def stop_waiting(self) -> None:
        """Expire the election timer at once, because the primary has resigned."""
        self._heard_at = self._clock.seconds() - 2 * MAX_PATIENCE_TIMEOUTS * self._timeout

    def observe(self, epoch: int, reach: int, is_connected: bool) -> None:
        """Record the primary's epoch, how many nodes it hears from, and whether it is connected."""
        now = self._clock.seconds()
        if (epoch, reach, is_connected) != self._situation:
            self._situation = (epoch, reach, is_connected)
            self._since = now
        is_settled = is_connected and now >= self._since + SETTLED_TIMEOUTS * self._timeout
        self.full_reach = reach if is_settled else max(self.full_reach, reach)
        half = (self.full_reach - 1) / 2
        self._least_reach = half if is_connected else max(self._least_reach, min(reach, half))

    def led(self, reach: int) -> None:
        """Record how many nodes this node hears from while it is primary. If it is deposed, it
        later takes the role back only from a primary that hears from fewer."""
        self.full_reach = max(self.full_reach, reach)
        self._least_reach = reach
        self.wait_again()

    @property
    def is_primary_silent(self) -> bool:
        """Whether the primary has neither sent nor appended anything within the timeout."""
        return (
            self._clock.seconds() >= self._heard_at + self._patience + self._jitter * self._timeout
        )

    @property
    def looks_for_others(self) -> bool:
        """Whether this node should contact the other nodes in order to take over: it cannot reach
        the primary, and the primary reports that it reaches less than half of the other nodes."""
        return self._is_cut_off_below((self.full_reach - 1) / 2)

    def is_primary_in_minority(self, own_reach: int) -> bool:
        """Whether this node cannot reach the primary, and may have more nodes on its own side.

        :param own_reach: the number of other nodes that this node hears from.
        """
        if not self._unreachable_for:
            # The primary has appended nothing since this node lost contact with it. It may only be
            # busy, and the number of nodes that it last reported is out of date, so do not act on
            # that number.
            return False
        has_grown = self.looks_for_others and self._is_cut_off_below(own_reach)
        return has_grown or self._is_cut_off_below(self._least_reach)

    def _is_cut_off_below(self, least_reach: float) -> bool:
        _, reach, is_connected = self._situation
        has_lasted = self._clock.seconds() >= self._since + MINORITY_TIMEOUTS * self._timeout
        return has_lasted and not is_connected and reach < least_reach


class Heartbeats:
    """Decides when the primary appends an empty batch, and when it lets another node take over.

    :param timeout: the election timeout, in seconds.
    """

    def __init__(self, timeout: float, clock: IClock) -> None:
        self._timeout = timeout
        self._clock = clock
        self._candidates = Recent[str, None](MAX_CANDIDATES)
        self._epoch = 0  # The epoch at the last check.
        self._reach = 0  # How many nodes were heard at the last check.
        self._misses_candidate = False
        self._changed_at = 0.0  # When the epoch or that number last changed.
        self._interval = 0.0  # The current time between two heartbeats, in seconds.

    @property
    def candidates(self) -> Set[str]:
        """The known addresses of the other nodes that could become primary."""
        return self._candidates.keys()

    def note_candidate(self, address: str) -> None:
        """Remember the address of another node that could become primary."""
        self._candidates[address] = None

    def is_due(self, epoch: int, heard: set[str], appended_at: float) -> bool:
        """Record which nodes the primary hears from, and return whether a heartbeat is due.

        :param heard: the addresses of those nodes, as ``node_address`` returns them.
        :param appended_at: when the last append ended; the present time while one is under way.
        """
        now = self._clock.seconds()
        has_changed = len(heard) != self._reach
        self._misses_candidate = not heard.issuperset(map(node_address, self._candidates))
        if has_changed or epoch != self._epoch:
            self._epoch = epoch
            self._reach = len(heard)
            self._changed_at = now
            self._interval = FIRST_HEARTBEAT_TIMEOUTS * self._timeout
            return has_changed
        if not self._misses_candidate or now < appended_at + self._interval:
            return False
        longest = LAST_HEARTBEAT_TIMEOUTS * self._timeout
        self._interval = min(self._interval * HEARTBEAT_GROWTH, longest)
        return True

    def gap(self, full_reach: int) -> float:
        """Return the seconds for which the primary must append nothing to the shared log; usually
        0. A primary on the smaller side of a partition pauses, so that a node on the larger side
        can take over: that node's append succeeds only if nothing was appended since its last read.

        :param full_reach: how many other nodes a primary hears from when there is no partition.
        """
        if not self._misses_candidate or 2 * self._reach + 1 >= full_reach:
            return 0.0
        timeouts = (self._clock.seconds() - self._changed_at) / self._timeout
        left = (start + GAP_TIMEOUTS - timeouts for start in GAP_STARTS if start <= timeouts)
        return max([0.0, *left]) * self._timeout
