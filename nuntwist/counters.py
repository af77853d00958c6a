"""The counters of a node, and its identity. Read by ``metrics-state``, ``cluster-state json`` and
the metrics page.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Final

BOUNDS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01),
    *(0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""Upper bounds of the buckets of a :class:`Histogram`, in seconds."""


class Histogram:
    """Durations, counted by size.

    :ivar buckets: how many durations were above the bound before, and at most the bound at the same
        place in ``BOUNDS``; the last one counts those above all bounds.
    :ivar sum: of all durations, in seconds.
    """

    __slots__ = ("buckets", "sum")

    def __init__(self) -> None:
        self.buckets = [0] * (len(BOUNDS) + 1)
        self.sum = 0.0

    def observe(self, seconds: float) -> None:
        """Count a duration."""
        self.buckets[bisect_left(BOUNDS, seconds)] += 1
        self.sum += seconds


@dataclass(slots=True)
class Counters:
    """Totals since the start, and averages."""

    # Connections: open ones, refused because of a limit, and closed ones by reason.
    connections: int = 0
    refused_connections: int = 0
    watchers_closed: int = 0  # The client read too slowly.
    messages_dropped: int = 0  # Published, and not sent to a client that reads slowly.
    watches_closed: int = 0  # All subscriptions took too much memory, and theirs most.
    unfinished_closed: int = 0  # The same for unfinished input.
    signed_out: int = 0  # Their user or token was revoked.
    late_handshakes: int = 0  # Or the headers of an HTTP request took too long.
    late_commands: int = 0  # Or an unfinished message or body did.
    idle_closed: int = 0
    cut_off: int = 0  # They did not close when asked to.
    proxies_refused: int = 0  # Not from a trusted proxy, or without its header.
    pages_refused: int = 0  # Because of the origin of the page.
    nodes_refused: int = 0  # Without a valid certificate, if one is required.
    failed_handshakes: int = 0  # Of TLS, for another reason.
    slowed: int = 0  # How often a connection was delayed because of its rate.

    # Logins: wrong, delayed after failures from their address, not checked because too many waited.
    failed_logins: int = 0
    delayed_logins: int = 0
    refused_logins: int = 0
    tokens_expired: int = 0  # Signed tokens, while a session used them.
    watches_taken: int = 0  # Subscriptions that ended because permissions changed.

    # Writes and replication.
    tails_cut: int = 0  # How often the end of the log was cut off because the set does not have it.
    operations_cut: int = 0
    stamps_ahead: int = 0  # Operations of the primary over 10 s ahead of the clock here.
    full_syncs: int = 0
    full_sync_changed_watches: int = 0  # Watched keys that had another value after one.
    states_differed: int = 0  # How often a secondary was found to differ from its primary.
    quota_refusals: int = 0

    # Commands: those of the fast path, all others by word (``invalid``: no command), errors.
    gets: int = 0
    sets: int = 0
    commands: dict[str, int] = field(default_factory=dict)
    command_errors: int = 0
    command_time: float = 0.0  # Moving average, in ms.
    latency: Histogram = field(default_factory=Histogram)  # From read to answer, one read in 128.
    timed_since: float | None = None  # When the read that is being timed began.

    # Rounds of snapshots; when the last one succeeded (since 1970), and how long it took.
    snapshots_taken: int = 0
    snapshots_failed: int = 0
    snapshot_at: float = 0.0
    snapshot_seconds: float = 0.0

    def note_time(self, seconds: float) -> None:
        """Add a sample to the moving average, with a weight of a tenth."""
        self.command_time += (seconds * 1000.0 - self.command_time) * 0.1

    def note_command(self, word: str) -> None:
        """Count a command."""
        self.commands[word] = self.commands.get(word, 0) + 1


@dataclass(slots=True)
class NodeInfo:
    """The identity of this node.

    :ivar address: of its TCP port, for clients and other nodes.
    :ivar role: ``StartingUp``, ``Primary`` or ``Secoundary``, as on the wire.
    :ivar process_id: when it started, in milliseconds since 1970; NunDB ranks nodes by it.
    :ivar user: the name of the admin.
    :ivar password: the password of the admin; never shown.
    """

    address: str
    user: bytes
    password: bytes = field(repr=False)
    process_id: int
    role: str = "StartingUp"
