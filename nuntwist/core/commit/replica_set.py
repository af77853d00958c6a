"""The replica set, as a node sees it. A standalone node is a replica set with one member.

The state machine uses :class:`ReplicatedLog`, and knows nothing of members, elections or
connections. Only the commands for operators use :class:`ReplicaSet`. :mod:`nuntwist.cluster`
implements both.
"""

from collections.abc import Sequence
from typing import Protocol, override

from msgspec import Struct
from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import Epoch, LogEntry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import ReplicaSetView
from nuntwist.core.sessions.session import Session
from nuntwist.errors import Error


class UnavailableReason(Struct, frozen=True, array_like=True):
    """Why a node cannot accept writes. ``str()`` of it is the text for admins.

    :ivar reason: shown to any client, so it contains no address, path or third-party error text.
    :ivar detail: for admins only.
    :ivar is_ready: whether clients should use the node nevertheless, for reads and watches.
    :ivar is_stalled: whether the primary would leave a forwarded write without a response.
    """

    reason: str
    detail: str = ""
    is_ready: bool = False
    is_stalled: bool = False

    @override
    def __str__(self) -> str:
        return f"{self.reason}: {self.detail}" if self.detail else self.reason


class WriteForwarder(Protocol):
    """Forwards the writes of clients to the primary.

    :ivar pending: how many forwarded commands have no response yet.
    """

    pending: int

    def takes(self, session: Session, call: Call) -> bool:
        """Return whether a call must be forwarded to the primary. If so, the caller must call
        :meth:`take_over` next."""

    def take_over(self, session: Session) -> None:
        """Start forwarding a session's commands to the primary, beginning with the next one in its
        input queue."""

    def pull(self, session: Session) -> None:
        """Forward a session's queued commands to the primary, as far as flow control allows."""

    def refusal(self, reason: Error) -> Error:
        """The error for a write that is refused here and not forwarded."""

    def start(self) -> None:
        """Send the queued commands to the primary; called at the end of each reactor iteration."""

    def on_visible(self) -> None:
        """Called when the last log index that this node's clients may see has advanced."""


class ReplicatedLog(Protocol):
    """The log of the replica set. Entries are read from this node's copy, ``Journal.oplog``.

    It calls back when entries have arrived (``StateMachine.apply``), when the commit index has
    advanced (``Batches.progress``), when the primary changes (``NodeState.set_role``), and when a
    full sync replaces the state (``Batches.replace_state``).
    """

    forwarder: WriteForwarder

    @property
    def is_followed(self) -> bool:
        """Whether other nodes or workers may copy this log, even if none is connected now."""

    def append(self, epoch: Epoch, entries: Sequence[LogEntry], committed: int) -> int:
        """Append a batch as :meth:`IOplog.append` does, and replicate it. This does not call back
        into the pipeline; the caller gets the progress from the result.

        :return: the commit index.
        """

    def acknowledge(self) -> None:
        """Count the entries that are durable on this node towards the commit index."""

    def has_lease(self) -> bool:
        """Whether this primary knows, without asking, that no other node can be primary now."""

    def confirm(self) -> Deferred[int]:
        """Begin a linearizable read.

        :return: fires with the log index that the read must wait for; fails with CommandError if
            there is no primary. It can be cancelled.
        """

    def answered_index(self) -> Deferred[int]:
        """Ask the primary up to which log index it may have acknowledged writes.

        :return: like :meth:`confirm`, but the primary does not check that it is still primary.
        """

    def has_arbiter(self, database: int) -> bool:
        """Whether an arbiter of the database with this id is connected to another node."""

    def arbiters_changed(self) -> None:
        """Called when an arbiter has connected to this node, or has disconnected."""

    def rule_settings(self) -> dict[str, tuple[str, ...]]:
        """Map the address of this and each connected node to the newer access-rule settings that it
        supports. This lets the primary refuse rules that some node could not read."""

    def trim(self, index: int, keep: int | None = None) -> Deferred[int]:
        """Trim the log up to a log index that completed snapshots cover, except for entries that a
        full sync still needs. Arguments and result are those of :meth:`IOplog.forget`."""


class ReplicaSet(Protocol):
    """The status of the replica set, and the changes that operators ask for."""

    def view(self) -> ReplicaSetView:
        """The current status."""

    def warnings(self) -> Sequence[str]:
        """What needs an operator, each with advice."""

    def not_serving(self) -> str | None:
        """Why this node's data is not being kept up to date, for admins; None if it is."""

    def why_unavailable(self) -> UnavailableReason | None:
        """Why this node cannot accept writes; None if it can. Data that is not kept up to date is
        one of the reasons."""

    def impose(self, unavailable: UnavailableReason | None) -> None:
        """Report a reason for not accepting writes that is unrelated to replication, such as a
        shutdown; None clears it."""

    def behind(self) -> int | None:
        """How many committed entries this node lacks; None on the primary, and if this node follows
        no primary."""

    def elections(self) -> Sequence[str]:
        """Describe this node's most recent state changes in the election protocol, one line
        each."""

    def pending(self) -> Sequence[str]:
        """The log entries that some replica lacks, one line each, the oldest first."""

    def pending_count(self) -> int:
        """The number of log entries that some replica lacks."""

    def replication_time(self) -> float:
        """Moving average of the time until a replica has acknowledged an entry, in ms."""

    def force_election(self) -> None:
        """Hold an election."""

    def step_down(self) -> Deferred[None]:
        """Give up the primary role: let another member catch up, and ask it to stand for election.

        :return: fires with None when the hand-over has ended; at once if this node is not the
            primary.
        :raise CommandError: no member could take over.
        """

    def full_sync(self) -> None:
        """Replace the state of this node, a secondary, by that of its primary.

        :raise CommandError: this node is the primary, or follows none.
        """

    def join(self, address: str) -> Deferred[None]:
        """Add the node at an address to the replica set.

        :return: fires with None when it is a member or a learner; fails with CommandError after a
            timeout of some seconds.
        :raise CommandError: this node is not the primary.
        """

    def leave(self, address: str) -> Deferred[None]:
        """Remove the member at an address from the replica set.

        :return: fires with None when the change is committed; fails with CommandError.
        :raise CommandError: there is no such member, or this node is not the primary.
        """
