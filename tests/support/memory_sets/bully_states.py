"""Brings a Bully state machine into each of its states."""

import random
from collections.abc import Collection, Iterable

from nuntwist.base.log_entry import START, Epoch, Position
from nuntwist.cluster.bully.election.bully import Bully
from nuntwist.cluster.bully.election.messages import (
    HeartbeatReply,
    PreVoteReply,
    Rank,
    Victory,
    Vote,
)
from nuntwist.cluster.bully.election.states import Effect, ElectionState, Send
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import Timing

TIMING = Timing()
QUIET = TIMING.suspicion
TIMEOUT = TIMING.election_timeout


def position(number: int, index: int) -> Position:
    return Position(Epoch(number, 9), index)


def node(
    me: int = 1,
    members: Collection[int] = (1, 2, 3),
    at: Position = START,
    promised: tuple[int, int] = (0, 0),
    started: int = 1_000,
) -> Bully:
    """Return a node that has just started at time 0."""
    return Bully(me, members, at, started, TIMING, random.Random(1), 0.0, *promised)


def rank(of: int, at: Position = START, started: int = 2_000) -> Rank:
    return Rank(at, -started, of)


def sent(effects: Iterable[Effect]) -> list[tuple[int, PeerMessage]]:
    return [(effect.to, effect.message) for effect in effects if isinstance(effect, Send)]


def response(bully: Bully, sender: int, message: PeerMessage, now: float) -> list[PeerMessage]:
    """Deliver a message to the node, and return the messages that it sends back."""
    bully.effects()
    bully.receive(sender, message, now)
    return [message for to, message in sent(bully.effects()) if to == sender]


def following(bully: Bully, primary: int = 2, number: int = 5, now: float = 1.0) -> Bully:
    bully.receive(primary, Victory(number, 0.0), now)
    bully.effects()
    assert (bully.state, bully.primary, bully.epoch_number) == (
        ElectionState.FOLLOWING,
        primary,
        number,
    )
    return bully


def standing(bully: Bully, now: float = TIMEOUT) -> Bully:
    bully.tick(now)
    bully.receive(2, PreVoteReply(bully.promised + 1, True), now)
    bully.effects()
    assert bully.state is ElectionState.CANDIDATE
    return bully


def elected(bully: Bully, now: float = TIMEOUT, connected: Collection[int] = (2, 3)) -> Bully:
    for other in connected:
        bully.connection_changed(other, True, now)
    standing(bully, now)
    bully.receive(2, Vote(bully.promised), now)
    bully.effects()
    return bully


def serving(bully: Bully, now: float = TIMEOUT) -> Bully:
    elected(bully, now)
    for other in (2, 3):
        bully.receive(other, HeartbeatReply(bully.epoch_number, now, START), now)
    assert bully.state is ElectionState.PRIMARY
    bully.effects()
    return bully
