"""Messages of the election.

Each message carries the *number* of an epoch; the epoch is that number and the id of the node that
won it. The names in brackets are those of NunDB.

====================  ============================================================================
``PreVote``           would you vote for me? The answer binds neither node
``PreVoteReply``      yes or no
``RequestVote``       vote for me (``election candidate``)
``Vote``              you have my vote; it is on disk, and no other node gets it in this epoch
``Alive``             my rank is higher, and I stand for election myself (``election alive``)
``StaleEpoch``        your epoch is over: this is the highest one I know
``Victory``           I have won (``election win``, ``set-primary``)
``Heartbeat``         I am still the primary
``HeartbeatReply``    the answer to these two: I follow you, and my log ends here
``StepDown``          I am primary no longer, and this node should be next
====================  ============================================================================
"""

from __future__ import annotations

from msgspec import Struct

from nuntwist.base.log_entry import Position
from nuntwist.cluster.peers.frames import Message


class Rank(Struct, frozen=True, order=True, array_like=True):
    """How well a node is suited as primary, compared field by field.

    :ivar position: where its log ends. The most complete log comes first.
    :ivar seniority: among equal logs the node that runs longest comes first: its start, in
        milliseconds *before* 1970, so a negative number. It is only a preference, so a wrong clock
        does no harm.
    :ivar node: its id.
    """

    position: Position
    seniority: int
    node: int


class PreVote(Message):
    """:ivar number: the epoch that the sender would stand for.
    :ivar rank: the rank of the sender.
    :ivar insists: the sender has yielded to a senior node that did not win, so seniority does
        not count in this round.
    :ivar released: the highest epoch whose primary has stepped down. Its secondaries need not
        wait for it.
    """

    rank: Rank
    insists: bool
    released: int


class PreVoteReply(Message):
    """:ivar yes: False if the sender has a primary, or may not vote yet."""

    yes: bool


class RequestVote(Message):
    """Fields as in :class:`PreVote`."""

    rank: Rank
    released: int


class Vote(Message):
    """The vote is on disk."""


class Alive(Message):
    """:ivar rank: the rank of the sender."""

    rank: Rank


class StaleEpoch(Message):
    """:ivar number: the highest epoch in which the sender has voted."""


class Victory(Message):
    """:ivar sent: when it was sent, in seconds of the sender's monotonic clock; returned in the
    reply.
    """

    sent: float


class Heartbeat(Message):
    """Fields as in :class:`Victory`."""

    sent: float


class HeartbeatReply(Message):
    """:ivar sent: copied from the message that is answered.
    :ivar position: where the log of the sender ends.
    """

    sent: float
    position: Position


class StepDown(Message):
    """:ivar successor: the id of the node that should be the next primary; 0 for any."""

    successor: int
