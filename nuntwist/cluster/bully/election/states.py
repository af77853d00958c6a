"""The states of an election, the table of all transitions, and the effects that it returns."""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from nuntwist.cluster.bully.election.messages import Rank
from nuntwist.cluster.peers.frames import PeerMessage


class ElectionState(Enum):
    """The state of a node in the election."""

    STARTING = "there is no known primary"
    FOLLOWING = "secondary of a known primary"
    PRE_CANDIDATE = "pre-vote: asks whether it would be elected"
    YIELDING = "waits for another node to win"
    CANDIDATE = "candidate: asks for votes"
    ELECTED = "has won, and compares its log with the others"
    PRIMARY = "primary"


class Event(Enum):
    """An event that can change the state of the election. Its value is shown in the server log."""

    DUE = "time has run out"
    CALLED = "a node of lower rank asks for votes, or the primary has stepped down"
    AGREED = "a majority would elect it"
    OUTRANKED = "a node of higher rank is alive"
    REFUSED = "too many members refuse their votes"
    VOTED = "it has voted for another node in this epoch"
    WON = "a majority has elected it"
    COMPARED = "no reachable node has a longer log"
    OUTDONE = "another node has a longer log"
    HEARD = "there is a primary"
    OVERTAKEN = "there was a later epoch"
    CUT_OFF = "it has not heard from a majority for too long"
    FORCED = "an operator asks for an election, or the primary hands over"


S = ElectionState
E = Event

TRANSITIONS: Final[dict[tuple[ElectionState, Event], ElectionState]] = {
    (S.STARTING, E.DUE): S.PRE_CANDIDATE,
    (S.STARTING, E.CALLED): S.PRE_CANDIDATE,
    (S.STARTING, E.FORCED): S.PRE_CANDIDATE,
    (S.FOLLOWING, E.DUE): S.PRE_CANDIDATE,
    (S.FOLLOWING, E.CALLED): S.PRE_CANDIDATE,
    (S.PRE_CANDIDATE, E.DUE): S.STARTING,
    (S.PRE_CANDIDATE, E.AGREED): S.CANDIDATE,
    (S.PRE_CANDIDATE, E.OUTRANKED): S.YIELDING,
    (S.PRE_CANDIDATE, E.REFUSED): S.STARTING,
    (S.PRE_CANDIDATE, E.OVERTAKEN): S.STARTING,
    (S.YIELDING, E.DUE): S.PRE_CANDIDATE,
    (S.CANDIDATE, E.DUE): S.STARTING,
    (S.CANDIDATE, E.WON): S.ELECTED,
    (S.CANDIDATE, E.OUTRANKED): S.YIELDING,
    (S.CANDIDATE, E.REFUSED): S.STARTING,
    (S.CANDIDATE, E.OVERTAKEN): S.STARTING,
    (S.ELECTED, E.DUE): S.PRIMARY,
    (S.ELECTED, E.COMPARED): S.PRIMARY,
    (S.ELECTED, E.OUTDONE): S.STARTING,
    (S.ELECTED, E.OVERTAKEN): S.STARTING,
    (S.ELECTED, E.CUT_OFF): S.STARTING,
    (S.PRIMARY, E.OVERTAKEN): S.STARTING,
    (S.PRIMARY, E.CUT_OFF): S.STARTING,
    (S.PRIMARY, E.FORCED): S.STARTING,
    **{(state, E.HEARD): S.FOLLOWING for state in S},
    **{(state, E.VOTED): S.YIELDING for state in S},
}
"""The next state for each state and event. An event without a row changes nothing."""


@dataclass(frozen=True, slots=True)
class Persist:
    """Store the highest epoch that this node has voted in, and the id of the node that got the vote
    (0 for none). The write must be on disk before the next effect is executed."""

    epoch_number: int
    node: int


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message; it may be lost."""

    to: int
    message: PeerMessage


@dataclass(frozen=True, slots=True)
class StateChanged:
    """The state of the election has changed, and perhaps the role of the node.

    :ivar epoch_number: the epoch in which this node is now primary, secondary or candidate.
    :ivar primary: the id of the primary, which may be this node; None if there is none.
    :ivar other: the rank of the node whose message caused the change; None if it is not known.
    """

    before: ElectionState
    after: ElectionState
    event: Event
    epoch_number: int
    primary: int | None
    other: Rank | None = None


Effect = Persist | Send | StateChanged
