"""The election algorithms that NUN_ELECTION selects by name, and the class that runs the Bully
state machine on a node.

``bully`` and ``fixed`` are built in. Any other name is looked up among Twisted's plugins
(:class:`nuntwist.interfaces.IElectionKind`, docs/reference/plugins.md).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import LogLevel
from zope.interface import implementer

from nuntwist.base.log_entry import Epoch
from nuntwist.cluster.bully.election.bully import HANDLERS, Bully
from nuntwist.cluster.bully.election.messages import Rank
from nuntwist.cluster.bully.election.states import (
    Effect,
    ElectionState,
    Persist,
    Send,
    StateChanged,
)
from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.errors import NO_PRIMARY, CommandError
from nuntwist.interfaces import IElection, IElectionEvents, IElectionKind, IVoter
from nuntwist.plugin_loading import find_plugin

_ROLES: Final = frozenset((ElectionState.PRIMARY, ElectionState.FOLLOWING))


@implementer(IElection, IElectionEvents)
class BullyElection:
    """Runs the state machine :class:`Bully` for a node.

    This class passes messages and timeouts to the state machine, and executes its effects in order.
    That order is a safety rule: an epoch is on disk before a message is sent that relies on it.

    :param may_be_primary: whether the node at an address may be primary.
    """

    def __init__(self, voter: IVoter, may_be_primary: Callable[[str], bool]) -> None:
        # This election also uses the peer connections, which are not part of the interface.
        voter = cast(Voter, voter)
        members = voter.peers.members
        options = voter.peers.options
        self.machine = Bully(
            voter.peers.me,
            members,
            voter.last,
            voter.started,
            voter.peers.options.timing,
            voter.rng,
            voter.peers.clock.seconds(),
            *voter.epoch,
            survives=options.quorum == "none",
            at_once=options.size <= 1 and set(members) == {voter.peers.me},
            may_be_primary=lambda node: may_be_primary(voter.peers.address_of(node)),
        )
        self.number = 0
        self.primary: int | None = None
        self.eligible = may_be_primary(options.address)
        self._voter = voter
        self._peers = voter.peers
        self._confirming: list[tuple[float, Deferred[None]]] = []
        self._is_started = False
        self._is_running = False  # Keeps _run from being entered recursively.
        self._timer: IDelayedCall | None = None
        self._timer_due = 0.0

    def start(self) -> None:
        """Join the election; see :class:`nuntwist.interfaces.IElection`."""
        self._peers.register(self._received, *HANDLERS)
        self._is_started = True
        self._run()

    def update(self) -> None:
        """Act on changes of the replica set; see :class:`nuntwist.interfaces.IElectionEvents`."""
        self._run()

    def log_received(self, node: int, number: int) -> None:
        """Count data from the primary as a heartbeat."""
        self.machine.log_received(node, number, self._peers.clock.seconds())

    def log_acknowledged(self, node: int, number: int, sent: float) -> None:
        """Treat a secondary's acknowledgement of log records as a heartbeat reply, which renews the
        primary's lease."""
        self.machine.log_acknowledged(node, number, sent)

    def stop(self) -> None:
        """Stop the timer, and fail the pending calls of :meth:`confirm`."""
        self._is_started = False
        self._set_timer(float("inf"))
        self._respond(float("inf"), False)

    def step_down(self, successor: int = 0) -> None:
        """Step down in favour of the node with the id ``successor``; if that is 0, force a new
        election."""
        now = self._peers.clock.seconds()
        if successor:
            self.machine.release(successor, now)
        else:
            self.machine.force(now)
        self._run()

    def confirm(self) -> Deferred[None]:
        """Find out whether this node is still primary. Concurrent callers share one heartbeat, and
        the next one is sent when a majority has acknowledged it."""
        done: Deferred[None] = Deferred()
        now = self._peers.clock.seconds()
        self._confirming.append((now, done))
        if len(self._confirming) == 1:
            self.machine.send_heartbeat(now)
            self._run()
        return done

    # -- the state machine -------------------------------------------------------------------

    def _received(self, sender: int, message: Any) -> None:
        self._refresh()
        self.machine.receive(sender, message, self._peers.clock.seconds())

    def _due(self) -> None:
        self._refresh()
        self.machine.tick(self._peers.clock.seconds())
        self._run()

    def _refresh(self) -> None:
        """Copy the current end of the log, the members and the connections into the state
        machine."""
        voter = self._voter
        machine = self.machine
        now = self._peers.clock.seconds()
        machine.appended(voter.last)
        machine.reluctant = voter.reluctant
        machine.can_write = voter.can_write
        machine.learners = set(voter.peers.learners)
        if voter.incomplete != machine.incomplete:
            machine.set_incomplete(voter.incomplete, now)
        if voter.peers.members != machine.members:
            machine.reconfigure(voter.peers.members, now)
        connected = voter.peers.connected
        for node in connected ^ machine.connected:
            machine.connection_changed(node, node in connected, now)

    def _run(self) -> None:
        """Execute all effects, and set the timer."""
        # Executing an effect can call this method again. The nested call returns at once, and the
        # loop of the outer call executes the new effects.
        if self._is_running or not self._is_started:
            return
        self._is_running = True
        try:
            self._refresh()
            while effects := self.machine.effects():
                for effect in effects:
                    if not self._execute(effect):
                        return
                self._refresh()
        finally:
            self._is_running = False
        self._voter.lease = self.machine.lease()
        self._set_timer(self.machine.due)
        if self._confirming:
            is_primary = self.machine.state is ElectionState.PRIMARY
            self._respond(self.machine.confirmed() if is_primary else float("inf"), is_primary)

    def _execute(self, effect: Effect) -> bool:
        voter = self._voter
        if isinstance(effect, Persist):
            return voter.save_epoch(Epoch(effect.epoch_number, effect.node))
        if isinstance(effect, Send):
            voter.peers.send(effect.to, effect.message)
            return True
        is_role = not _ROLES.isdisjoint((effect.before, effect.after))
        # Transitions that do not change the node's role are logged at debug level, because they
        # repeat for as long as there is no majority.
        voter.record(self._describe(effect), LogLevel.info if is_role else LogLevel.debug)
        if is_role:
            self.primary = None
            if effect.after in _ROLES:
                self.number = effect.epoch_number
                self.primary = effect.primary
            voter.updated()
        return self._is_started

    def _describe(self, change: StateChanged) -> str:
        """Describe a transition, with the ranks of this node and of the node that caused it."""
        line = (
            f"{change.before.name} -> {change.after.name}, as {change.event.value}; epoch"
            f" {change.epoch_number}, {_words(self.machine.rank)}"
        )
        if change.other is None:
            return line
        return f"{line}, {self._peers.names(change.other.node)} {_words(change.other)}"

    def _respond(self, until: float, is_primary: bool) -> None:
        """Complete the calls of :meth:`confirm` that were made up to the time ``until``."""
        answered = [done for asked, done in self._confirming if asked <= until]
        self._confirming = [waiter for waiter in self._confirming if waiter[0] > until]
        if answered and self._confirming:
            self.machine.send_heartbeat(self._peers.clock.seconds())
            self._run()
        for done in answered:
            if is_primary:
                done.callback(None)
            else:
                done.errback(CommandError(NO_PRIMARY))

    def _set_timer(self, due: float) -> None:
        if self._timer is not None and self._timer.active():
            if due == self._timer_due:
                return
            self._timer.cancel()
        self._timer_due = due
        if due < float("inf"):
            clock = self._peers.clock
            self._timer = clock.callLater(max(0.0, due - clock.seconds()), self._due)


def _words(rank: Rank) -> str:
    epoch = rank.position.epoch.number
    index = rank.position.index
    return f"log ends at {epoch}:{index}, runs since {-rank.seniority / 1000.0:.3f}"


@implementer(IElection)
class Unopposed:
    """The election for a node that runs without other nodes: it becomes primary at once."""

    eligible = True

    def __init__(self, voter: Voter) -> None:
        self._voter = voter
        self.number = 0
        self.primary: int | None = None

    def start(self) -> None:
        """Begin the next epoch."""
        epoch = Epoch(self._voter.epoch.number + 1, self._voter.peers.me)
        if self._voter.save_epoch(epoch):
            self.number, self.primary = epoch
            self._voter.updated()

    def stop(self) -> None:
        """Do nothing, because this election has no timers."""

    def step_down(self, successor: int = 0) -> None:
        """Begin the next epoch as primary again, because there is no other node to take over."""
        self.start()

    def confirm(self) -> Deferred[None]:
        """Confirm at once that this node is primary, because no other node can be."""
        return succeed(None)


@implementer(IElectionKind)
class BullyKind:
    """Creates Bully elections.

    :param may_be_primary: is called with this node's ``Voter`` and an address; returns whether the
        node at that address may be primary.
    """

    def __init__(self, name: str, may_be_primary: Callable[[Voter, str], bool]) -> None:
        self.name = name
        self._may_be_primary = may_be_primary

    def make(self, voter: Any) -> IElection:
        """Create an election; see :class:`nuntwist.interfaces.IElectionKind`."""
        election: IElection = BullyElection(voter, partial(self._may_be_primary, voter))
        return election


BULLY: Final[IElectionKind] = BullyKind("bully", lambda voter, address: True)
"""The default election, in which every member may become primary."""
FIXED: Final[IElectionKind] = BullyKind(
    "fixed", lambda voter, address: address == voter.peers.options.fixed
)
"""The election in which only the node named in NUN_ELECTION may be primary. A majority must still
elect that node, because a configuration mistake could name different nodes on different members.
Members refuse a candidate whose log is shorter than their own, so the named node wins only with an
up-to-date log."""
_BUILT_IN: Final[dict[str, IElectionKind]] = {"bully": BULLY, "fixed": FIXED}


def find_election(name: str) -> IElectionKind:
    """Find a kind of election by name.

    :raise StartError: if there is none.
    """
    asked = f"election {name!r}, which NUN_ELECTION asks for"
    found: IElectionKind = find_plugin(IElectionKind, _BUILT_IN, name, asked)
    return found
