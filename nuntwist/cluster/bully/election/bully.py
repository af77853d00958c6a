"""The election algorithm: Bully with the safety of Raft, as a state machine without I/O.

It is given the time, messages and the end of the log, and returns effects in the order in which
they must be executed (:class:`Persist` before the messages that rely on it)::

    STARTING ──due──▶ PRE_CANDIDATE ──agreed──▶ CANDIDATE ──won──▶ ELECTED ──compared──▶ PRIMARY
                       ▲    ▲    │ outranked        │ outranked
                   due │    │ due▼                  │
               FOLLOWING    YIELDING ◀──────────────┘

A node returns to STARTING if its candidacy is refused or times out, if it learns of a later epoch,
or if it steps down. In every state, a message from a primary leads to FOLLOWING, and a vote for
another node leads to YIELDING. ``states.TRANSITIONS`` is the complete table.

In Bully (Garcia-Molina, 1982) the highest node that is alive wins, and announces it. Raft (Ongaro
and Ousterhout, 2014) adds what makes that safe when messages are lost: a node votes once in an
epoch, and its vote is on disk; a majority of all members elects; no node votes for one whose log is
shorter than its own; and no node votes while it hears from its primary.

An election therefore has two phases. ``PreVote`` changes nothing on any node, and only a node that
would win raises the epoch with ``RequestVote``: a node that was disconnected for a while does not
depose a healthy primary. Between logs of the same length the *senior* node wins, which is the one
with the longer uptime. A senior node may be alive but unable to win, because it reaches too few
others; so a node that has yielded without result *insists* the next time, and then only the logs
are compared.

The winner compares its log with that of each member it reaches before it serves. If another node
has more entries, the winner steps down in its favour, once.

A primary serves while a majority has acknowledged its messages within the *lease*. The lease is
shorter than the time for which those nodes vote for no other, and both are measured from the send
time, on monotonic clocks. So two primaries never serve at the same time.

A process that dies closes its connections, and a busy one does not. So while the connections stay
open, the primary keeps its role for the much longer *silence timeout*, even though its lease has
lapsed. Meanwhile no node stands for election or agrees to a ``PreVote``, and the primary serves
again as soon as a majority responds in its epoch. This affects only when an election is held: a
member that has voted in a later epoch responds with ``StaleEpoch``, which does not renew the lease.
"""

import random
from collections.abc import Callable, Collection
from typing import Any, Final

from nuntwist.base.log_entry import Position
from nuntwist.cluster.bully.election.messages import (
    Alive,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    Rank,
    RequestVote,
    StaleEpoch,
    StepDown,
    Victory,
    Vote,
)
from nuntwist.cluster.bully.election.quorum import Lease, LogPositions, Tally, is_quorum
from nuntwist.cluster.bully.election.states import (
    TRANSITIONS,
    Effect,
    ElectionState,
    Event,
    Persist,
    Send,
    StateChanged,
)
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import Timing

_NEVER: Final = float("-inf")
LEAST_SENIOR: Final = -(1 << 62)
"""The lowest rank by uptime. A node that is shutting down uses it in order to lose elections."""


class Bully:
    """The election as one node sees it.

    :param members: the ids of all members; this node need not be among them.
    :param position: where this node's log ends.
    :param started: when this node was started, in milliseconds since 1970.
    :param rng: random numbers, so that two nodes rarely start an election at the same time.
    :param now: the monotonic time in seconds, as in all methods.
    :param promised: the highest epoch in which this node has voted, as stored on disk.
    :param promised_to: the node that got that vote.
    :param survives: whether a node that reaches no other becomes primary, without a majority
        (quorum ``none``).
    :param at_once: whether to start an election at once, without listening for a primary first.
    :param may_be_primary: tells whether a node, given by its id, may be primary.
    :ivar state: see the diagram in the module docstring.
    :ivar epoch_number: the number of the latest epoch in which this node was primary or secondary;
        0 if there was none.
    :ivar primary: the id of the primary, which may be this node; None if there is none.
    :ivar due: when :meth:`tick` must be called next.
    :ivar connected: the members with a connection.
    :ivar learners: the joining nodes, which get heartbeats but have no vote yet.
    :ivar incomplete: the members that may have lost acknowledged log entries. Their votes count
        only if all members vote.
    :ivar reluctant: whether this node ranks last among equal logs, because it is shutting down.
    :ivar can_write: whether its log accepts entries; if not, the node votes but is no candidate.
    """

    def __init__(
        self,
        me: int,
        members: Collection[int],
        position: Position,
        started: int,
        timing: Timing,
        rng: random.Random,
        now: float,
        promised: int = 0,
        promised_to: int = 0,
        survives: bool = False,
        at_once: bool = False,
        may_be_primary: Callable[[int], bool] = lambda node: True,
    ) -> None:
        self.me = me
        self.members = frozenset(members)
        self.connected: set[int] = set()
        self.learners: set[int] = set()
        self.incomplete: set[int] = set()
        self._may_be_primary = may_be_primary
        self.state = ElectionState.STARTING
        self.epoch_number = 0
        self.primary: int | None = None
        self.promised = promised
        self.reluctant = False
        self.can_write = True
        self._promised_to = promised_to
        self._position = position
        self._seniority = -started
        self._timing = timing
        self._rng = rng
        self._effects: list[Effect] = []
        # Just before its restart, this node may have acknowledged a heartbeat, and so extended a
        # primary's lease. It therefore refuses all votes until that lease must have expired.
        self._no_vote_until = now + timing.suspicion
        # When this node last heard from its primary over a connection that is still open.
        self._heard = _NEVER
        self._known = promised
        self._released = 0
        self._insists = False
        self._tally = Tally(me)
        self._won = now
        self._positions = LogPositions()
        self._lease = Lease(timing.lease)
        self._survives = survives
        self.due = now if at_once else now + timing.election_timeout

    # -- queries -----------------------------------------------------------------------------

    @property
    def rank(self) -> Rank:
        """This node's rank in elections: the end of its log, then its uptime, then its id."""
        seniority = LEAST_SENIOR if self.reluctant else self._seniority
        return Rank(self._position, seniority, self.me)

    @property
    def majority(self) -> int:
        """The number of votes that make a majority of the members."""
        return len(self.members) // 2 + 1

    def lease(self) -> float:
        """Return the monotonic time at which this node's lease as primary expires."""
        if self._survives:
            return float("inf")
        return self._lease.until(self._others(), self.majority - 1)

    def serves(self, now: float) -> bool:
        """Whether this node is primary, and no other node can be."""
        return self.state is ElectionState.PRIMARY and now < self.lease()

    def confirmed(self) -> float:
        """The send time of the latest message that a majority has acknowledged. No other node was
        primary up to that time."""
        needed = self.majority - 1
        return self._lease.until(self._others(), needed) - self._timing.lease

    def send_heartbeat(self, now: float) -> None:
        """Send a heartbeat at once, if this node is primary."""
        if self.state is ElectionState.PRIMARY:
            self._send_heartbeats(now)

    def effects(self) -> list[Effect]:
        """Return and clear the pending effects (messages to send, votes to store, state changes),
        in the order in which the caller must execute them."""
        effects, self._effects = self._effects, []
        return effects

    # -- events ------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Act on the timeouts that are due."""
        if now < self.due:
            return
        if self.state in (ElectionState.ELECTED, ElectionState.PRIMARY) and self._is_cut_off(now):
            self._fire(Event.CUT_OFF, now)
        elif self.state is ElectionState.PRIMARY:
            self._send_heartbeats(now)
        elif self._awaits_primary(now):
            self.due = now + self._timing.beat
        elif not self._may_win() and self.state is ElectionState.STARTING:
            self.due = now + self._timing.election_timeout
        elif self._survives and self.state in _ALONE and not self._tally.refused:
            self._fire(_ALONE[self.state], now)
        else:
            self._insists = self._insists or self.state is ElectionState.YIELDING
            self._fire(Event.DUE, now)

    def _awaits_primary(self, now: float) -> bool:
        """Whether this node should keep waiting for its silent primary. While the connection is
        open the primary may only be busy, so the node waits for the long silence timeout."""
        # A node that was removed from the replica set gets no more heartbeats, so it does not wait
        # for them.
        if self.state is not ElectionState.FOLLOWING or self.me not in self.members:
            return False
        return self.primary in self.connected and now < self._heard + self._timing.silence

    def _may_win(self) -> bool:
        return self.me in self.members and self.can_write and self._may_be_primary(self.me)

    def appended(self, position: Position) -> None:
        """Record the new end of this node's log."""
        self._position = position

    def reconfigure(self, members: Collection[int], now: float) -> None:
        """Record a new list of members."""
        self.members = frozenset(members)
        if self.members == {self.me}:
            self.due = now

    def connection_changed(self, node: int, up: bool, now: float) -> None:
        """A connection to a member was established or closed."""
        if up:
            self.connected.add(node)
            return
        self.connected.discard(node)
        if node == self.primary:
            # Stop treating the primary's silence as a sign that it is busy: after a reconnect, the
            # other end may be a restarted process that is no longer primary.
            self._heard = _NEVER
        if self.state is ElectionState.ELECTED:
            self._compare(now)

    def set_incomplete(self, nodes: Collection[int], now: float) -> None:
        """Record which members may have lost entries that they acknowledged.

        A member that was restored from a backup may also have forgotten its vote for a later
        primary, so its replies must not renew an expired lease. A primary whose lease has expired
        therefore steps down, and must be elected again.
        """
        before, self.incomplete = self.incomplete, set(nodes)
        if (self.incomplete - before) & self.members and now >= self.lease():
            self._fire(Event.CUT_OFF, now)

    def force(self, now: float) -> None:
        """Start an election. A secondary asks its primary to step down."""
        if self.state is ElectionState.PRIMARY:
            self._release(0, now, Event.FORCED)
        elif self.state is ElectionState.FOLLOWING and self.primary is not None:
            self._send(self.primary, StepDown(self.epoch_number, 0))
        elif now >= self._no_vote_until:
            self._fire(Event.FORCED, now)

    def release(self, successor: int, now: float) -> None:
        """Step down as primary, in favour of another member."""
        if self.state is ElectionState.PRIMARY:
            self._release(successor, now, Event.FORCED)

    def receive(self, sender: int, message: object, now: float) -> None:
        """Handle a message from a node of the replica set. Replies count only from members and
        learners.

        Requests and claims to be primary are accepted from any node of the replica set, because the
        sender may have become a member by a log entry that this node can only get from that sender.
        """
        known = sender in self.members or sender in self.learners
        if known or type(message) in _FROM_ANY:
            HANDLERS[type(message)](self, sender, message, now)

    # -- voting ------------------------------------------------------------------------------

    def _on_pre_vote(self, sender: int, pre_vote: PreVote, now: float) -> None:
        if sender == self.primary:
            # A primary that asks for pre-votes has stepped down, so stop waiting for its
            # heartbeats.
            self._heard = _NEVER
        lease_may_be_valid = self._lease_may_be_valid(pre_vote.released, now)
        keeps_primary = self._keeps_primary(pre_vote.released, now)
        if pre_vote.epoch_number <= self.promised:
            self._send(sender, StaleEpoch(self.promised))
        elif lease_may_be_valid or keeps_primary or not self._may_be_primary(sender):
            self._send(sender, PreVoteReply(pre_vote.epoch_number, False))
        elif self._outranks(pre_vote.rank, pre_vote.insists):
            self._send(sender, Alive(pre_vote.epoch_number, self.rank))
            self._start_pre_vote(pre_vote.released, now, pre_vote.rank)
        else:
            self._send(sender, PreVoteReply(pre_vote.epoch_number, True))

    def _on_request_vote(self, sender: int, request: RequestVote, now: float) -> None:
        # The candidate has already voted for itself in this epoch. Remember the number even if this
        # node refuses its vote, so that this node's next candidacy uses a higher one.
        self._known = max(self._known, request.epoch_number)
        again = request.epoch_number == self.promised and self._promised_to == sender
        if request.epoch_number <= self.promised and not again:
            self._send(sender, StaleEpoch(self.promised))
        elif again:
            self._send(sender, Vote(request.epoch_number))
        elif self._lease_may_be_valid(request.released, now) or not self._may_be_primary(sender):
            self._send(sender, PreVoteReply(request.epoch_number, False))
        elif self._outranks(request.rank, True):
            self._send(sender, Alive(request.epoch_number, self.rank))
            self._start_pre_vote(request.released, now, request.rank)
        else:
            self._promise(request.epoch_number, sender)
            self._send(sender, Vote(request.epoch_number))
            self._fire(Event.VOTED, now, request.rank)

    def _lease_may_be_valid(self, released: int, now: float) -> bool:
        """Whether this node must refuse its vote, because the lease of a primary may still be
        valid. That also holds just after a restart, when the node does not remember its primary."""
        if self.me not in self.members:
            return True
        if self.state is ElectionState.PRIMARY:
            return now < self.lease()
        if self.state is ElectionState.ELECTED:
            return True
        free = self.epoch_number and released >= self.epoch_number
        return now < self._no_vote_until and not free

    def _keeps_primary(self, released: int, now: float) -> bool:
        """Whether this node refuses a pre-vote because the current primary is still connected, and
        may only be busy. Without this rule, one node that has lost its own connection could force
        an election whenever the primary is briefly slow."""
        if self.state is ElectionState.PRIMARY:
            return not self._is_cut_off(now)
        if released >= self.epoch_number:
            return False
        # Stop refusing slightly before this node's own wait for the primary ends, because the
        # candidate's wait may have started, and so ended, a little earlier.
        return self._awaits_primary(now + self._timing.suspicion)

    def _outranks(self, rank: Rank, by_log_alone: bool) -> bool:
        if not self._may_win():
            # This node cannot become primary itself, but it still blocks a candidate with a shorter
            # log, which could lack committed entries (unless the quorum is ``none``).
            return False if self._survives else self._position > rank.position
        if by_log_alone:
            return self._position > rank.position
        return self.rank > rank

    def _start_pre_vote(self, released: int, now: float, candidate: Rank | None = None) -> None:
        self._released = max(self._released, released)
        self._fire(Event.CALLED, now, candidate)

    # -- standing for election ---------------------------------------------------------------

    def _on_pre_vote_reply(self, sender: int, pre_vote: PreVoteReply, now: float) -> None:
        is_pre_candidate = (
            self.state is ElectionState.PRE_CANDIDATE and pre_vote.epoch_number == self._next
        )
        is_candidate = (
            self.state is ElectionState.CANDIDATE and pre_vote.epoch_number == self.promised
        )
        if is_pre_candidate and pre_vote.yes:
            self._count_vote(sender, Event.AGREED, now)
        elif is_pre_candidate or is_candidate:
            self._count_refusal(sender, now)

    def _on_vote(self, sender: int, vote: Vote, now: float) -> None:
        if self.state is ElectionState.CANDIDATE and vote.epoch_number == self.promised:
            self._count_vote(sender, Event.WON, now)

    def _count_vote(self, sender: int, enough: Event, now: float) -> None:
        self._tally.agreed.add(sender)
        if self._is_elected():
            self._fire(enough, now)

    def _is_elected(self) -> bool:
        return is_quorum(self._tally.agreed, self.members, self.incomplete)

    def _count_refusal(self, sender: int, now: float) -> None:
        self._tally.refused.add(sender)
        if self._tally.is_lost(self.members, self.majority):
            self._fire(Event.REFUSED, now)

    def _on_alive(self, sender: int, alive: Alive, now: float) -> None:
        current = self._next if self.state is ElectionState.PRE_CANDIDATE else self.promised
        if alive.epoch_number == current and not self._insists:
            self._fire(Event.OUTRANKED, now, alive.rank)

    def _on_stale_epoch(self, sender: int, stale: StaleEpoch, now: float) -> None:
        self._known = max(self._known, stale.epoch_number)
        if stale.epoch_number > self.promised:
            self._fire(Event.OVERTAKEN, now)
        elif self.state is ElectionState.CANDIDATE and stale.epoch_number == self.promised:
            # The sender has voted for another node in the same epoch.
            self._count_refusal(sender, now)

    # -- following a primary -----------------------------------------------------------------

    def _on_heartbeat(self, sender: int, message: Victory | Heartbeat, now: float) -> None:
        epoch_number = message.epoch_number
        if epoch_number < self.promised:
            self._send(sender, StaleEpoch(self.promised))
            return
        if (
            self.state in (ElectionState.ELECTED, ElectionState.PRIMARY)
            and epoch_number == self.epoch_number
        ):
            # Two primaries in one epoch are impossible, so ignore the message.
            return
        if epoch_number > self.promised:
            self._promise(epoch_number, sender)
        if self.primary != sender or self.epoch_number != epoch_number:
            self.epoch_number = epoch_number
            self.primary = sender
            self._fire(Event.HEARD, now)
        elif self.state is not ElectionState.FOLLOWING:
            self._fire(Event.HEARD, now)
        self._heard = now
        self._restart_election_timer(now)
        self._send(sender, HeartbeatReply(epoch_number, message.sent, self._position))

    def _restart_election_timer(self, now: float) -> None:
        self._no_vote_until = now + self._timing.suspicion
        self.due = now + self._timing.suspicion * self._rng.uniform(1.0, 2.0)

    def log_received(self, sender: int, epoch_number: int, now: float) -> None:
        """Treat log records from the primary as a heartbeat, because real heartbeats can be delayed
        behind those records on the same connection."""
        if self.state is not ElectionState.FOLLOWING or (sender, epoch_number) != (
            self.primary,
            self.epoch_number,
        ):
            return
        # Restart the period in which this node votes for no other, because its acknowledgement
        # extends the primary's lease.
        self._heard = now
        self._no_vote_until = now + self._timing.suspicion
        if self.due < self._no_vote_until:
            self._restart_election_timer(now)

    def log_acknowledged(self, sender: int, epoch_number: int, sent: float) -> None:
        """Renew the lease, because a secondary has acknowledged data sent at the time ``sent``."""
        if self.state is ElectionState.PRIMARY and epoch_number == self.epoch_number:
            self._lease.renew(sender, sent)

    def _on_heartbeat_reply(self, sender: int, reply: HeartbeatReply, now: float) -> None:
        if (
            self.state not in (ElectionState.ELECTED, ElectionState.PRIMARY)
            or reply.epoch_number != self.epoch_number
        ):
            return
        self._lease.renew(sender, reply.sent)
        if self.state is ElectionState.ELECTED:
            if self._positions.hear(sender, reply.position, self._position):
                self._release(sender, now, Event.OUTDONE)
            else:
                self._compare(now)

    def _on_step_down(self, sender: int, release: StepDown, now: float) -> None:
        if self.state is ElectionState.PRIMARY and release.epoch_number == self.epoch_number:
            # A secondary asks for an election.
            self._release(0, now, Event.FORCED)
        elif sender == self.primary and release.epoch_number == self.epoch_number:
            self._released = max(self._released, release.epoch_number)
            self.primary = None
            if release.successor == self.me:
                # The old primary has chosen this node, so seniority must not count in the election.
                self._insists = True
                self._start_pre_vote(release.epoch_number, now)
            elif release.successor:
                self.due = now + self._timing.election_timeout
            else:
                self.due = now + self._timing.beat * self._rng.uniform(0.0, 2.0)

    # -- being the primary -------------------------------------------------------------------

    def _compare(self, now: float) -> None:
        if self._positions.has(node for node in self._others() if node in self.connected):
            self._fire(Event.COMPARED, now)

    def _send_heartbeats(self, now: float) -> None:
        self._send_to_set(Heartbeat(self.epoch_number, now))
        self.due = now + self._timing.beat

    def _is_cut_off(self, now: float) -> bool:
        """Whether this primary must step down, because it has not heard from a majority for too
        long."""
        timing = self._timing
        deadline = max(self.lease(), self._won) + timing.suspicion
        is_connected = len(self.members & {self.me, *self.connected}) >= self.majority
        if is_connected and self.state is ElectionState.PRIMARY:
            deadline += timing.silence - timing.election_timeout
        return now >= deadline

    def _release(self, successor: int, now: float, event: Event) -> None:
        self._released = self.epoch_number
        self._send_to_set(StepDown(self.epoch_number, successor))
        self._fire(event, now)

    # -- state transitions -------------------------------------------------------------------

    @property
    def _next(self) -> int:
        """The number of the next epoch."""
        return max(self.promised, self._known) + 1

    def _others(self) -> list[int]:
        return sorted(self.members - {self.me})

    def _send(self, to: int, message: PeerMessage) -> None:
        self._effects.append(Send(to, message))

    def _send_to_members(self, message: PeerMessage) -> None:
        self._effects += [Send(node, message) for node in self._others()]

    def _send_to_set(self, message: PeerMessage) -> None:
        """Send to all members and learners."""
        self._send_to_members(message)
        self._effects += [Send(node, message) for node in sorted(self.learners - self.members)]

    def _promise(self, epoch_number: int, node: int) -> None:
        self.promised = epoch_number
        self._promised_to = node
        self._known = max(self._known, epoch_number)
        self._effects.append(Persist(epoch_number, node))

    def _fire(self, event: Event, now: float, other: Rank | None = None) -> None:
        before = self.state
        if (after := TRANSITIONS.get((before, event))) is None:
            return
        self.state = after
        if after in (ElectionState.FOLLOWING, ElectionState.ELECTED):
            self._insists = False
        elif after is not ElectionState.PRIMARY:
            self.primary = None
        place = len(self._effects)
        follow_on = self._enter(now, event)
        epoch_number = self.promised if after is ElectionState.CANDIDATE else self.epoch_number
        self._effects.insert(
            place, StateChanged(before, after, event, epoch_number, self.primary, other)
        )
        if follow_on is not None:
            self._fire(follow_on, now)

    def _enter(self, now: float, event: Event) -> Event | None:
        """Begin the new state.

        :return: the event that follows at once; None if there is none.
        """
        self.due = now + self._timing.election_timeout
        if self.state is ElectionState.STARTING:
            shortest, longest = _WAITS.get(event, (0.1, 1.0))
            wait = self._timing.election_timeout * self._rng.uniform(shortest, longest)
            # Without other members there is nothing to wait for.
            self.due = now if self.members == {self.me} else now + wait
        elif self.state is ElectionState.PRE_CANDIDATE:
            if not self._may_win():
                return Event.REFUSED
            self._tally = Tally(self.me)
            self._send_to_members(PreVote(self._next, self.rank, self._insists, self._released))
            return Event.AGREED if self._is_elected() else None
        elif self.state is ElectionState.CANDIDATE:
            self._promise(self._next, self.me)
            self._tally = Tally(self.me)
            self._send_to_members(RequestVote(self.promised, self.rank, self._released))
            return Event.WON if self._is_elected() else None
        elif self.state is ElectionState.ELECTED:
            self.epoch_number = self.promised
            self.primary = self.me
            self._positions.begin()
            self._lease = Lease(self._timing.lease)
            self._won = now
            self.due = now + self._timing.compare
            self._send_to_set(Victory(self.epoch_number, now))
            return Event.COMPARED if not self.connected & self.members else None
        elif self.state is ElectionState.PRIMARY:
            self.due = now
        return None


_ALONE: Final = {ElectionState.PRE_CANDIDATE: Event.AGREED, ElectionState.CANDIDATE: Event.WON}
"""With NUN_ELECTION_QUORUM=none, a candidate that gets no responses wins anyway. This maps the
candidate's state to the event that its timeout is then treated as."""

_WAITS: Final = {
    Event.REFUSED: (0.05, 0.3),
    Event.OVERTAKEN: (0.05, 0.3),
    Event.OUTDONE: (1.0, 1.0),
}
"""The minimum and maximum wait before the next election, by the event that ended the last attempt,
as fractions of the election timeout. The wait is random, so that nodes do not become candidates at
the same time."""

_FROM_ANY: Final = frozenset((PreVote, RequestVote, Victory, Heartbeat, StepDown))
"""The types of message that are accepted even from a node that this node does not yet know as a
member."""

HANDLERS: Final[dict[type, Callable[[Bully, int, Any, float], None]]] = {
    PreVote: Bully._on_pre_vote,
    PreVoteReply: Bully._on_pre_vote_reply,
    RequestVote: Bully._on_request_vote,
    Vote: Bully._on_vote,
    Alive: Bully._on_alive,
    StaleEpoch: Bully._on_stale_epoch,
    Victory: Bully._on_heartbeat,
    Heartbeat: Bully._on_heartbeat,
    HeartbeatReply: Bully._on_heartbeat_reply,
    StepDown: Bully._on_step_down,
}
