"""Messages of the election.

Each message carries the *number* of an epoch; the epoch is that number and the id of the node that
won it. The names in brackets are those of NunDB.

====================  ============================================================================
``PreVote``           would you vote for me? The reply binds neither node
``PreVoteReply``      yes or no
``RequestVote``       vote for me (``election candidate``)
``Vote``              you have my vote; it is on disk, and no other node gets it in this epoch
``Alive``             my rank is higher, and I stand for election myself (``election alive``)
``StaleEpoch``        your epoch is over: this is the highest one I know
``Victory``           I have won (``election win``, ``set-primary``)
``Heartbeat``         I am still the primary
``HeartbeatReply``    the reply to these two: I follow you, and my log ends here
``StepDown``          I am primary no longer, and this node should be next
====================  ============================================================================
"""

from msgspec import Struct

from nuntwist.base.log_entry import Position
from nuntwist.cluster.peers.frames import PeerMessage


class Rank(Struct, frozen=True, order=True, array_like=True):
    """How well a node is suited as primary, compared field by field.

    :ivar position: the end of the node's log. The most complete log ranks highest.
    :ivar seniority: the node's start time in milliseconds since 1970, negated, so that among equal
        logs the longest uptime ranks highest. It is only a preference, so a wrong clock does no
        harm.
    :ivar node: its id.
    """

    position: Position
    seniority: int
    node: int


class PreVote(PeerMessage):
    """Asks whether the receiver would vote for the sender. It changes no state.

    :ivar epoch_number: the epoch in which the sender would be a candidate.
    :ivar rank: the rank of the sender.
    :ivar insists: whether to compare only the logs and ignore seniority. The sender sets this after
        it has deferred to a node with a longer uptime, which then did not win.
    :ivar released: the highest epoch whose primary has stepped down. That primary's secondaries may
        vote at once, without waiting for its lease to expire.
    """

    rank: Rank
    insists: bool
    released: int


class PreVoteReply(PeerMessage):
    """The response to a ``PreVote``.

    :ivar yes: whether the sender would vote for the candidate. It is False if the sender still has
        a primary, or may not vote yet.
    """

    yes: bool


class RequestVote(PeerMessage):
    """A candidate asks for votes. The fields are those of :class:`PreVote`."""

    rank: Rank
    released: int


class Vote(PeerMessage):
    """Grants the sender's vote for an epoch. The sender has stored the vote on disk."""


class Alive(PeerMessage):
    """Refuses a vote, because the sender has a higher rank and becomes a candidate itself."""

    rank: Rank


class StaleEpoch(PeerMessage):
    """Rejects a message of an old epoch. ``epoch_number`` is the sender's highest epoch."""


class Victory(PeerMessage):
    """The winner of an election announces that it is the new primary.

    :ivar sent: the send time, in seconds by the sender's monotonic clock. Replies echo it.
    """

    sent: float


class Heartbeat(PeerMessage):
    """The primary announces that it is alive. ``sent`` is the send time by its monotonic clock,
    which replies echo."""

    sent: float


class HeartbeatReply(PeerMessage):
    """:ivar sent: copied from the ``Victory`` or ``Heartbeat`` that this acknowledges.
    :ivar position: where the log of the sender ends.
    """

    sent: float
    position: Position


class StepDown(PeerMessage):
    """The primary announces that it steps down, or a secondary asks it to.

    :ivar successor: the id of the node that should be the next primary; 0 for any.
    """

    successor: int
