"""The simulated replica set in which ``ElectionConformance`` runs elections.

It has no real nodes. A log is only the position of its end, which a primary advances and sends to
its secondaries. The safety rules of ``IElection`` are checked whenever a node reports a primary.
"""

import math
import random
from collections.abc import Callable, Collection
from typing import Any, Final

from twisted.internet.defer import Deferred, execute
from zope.interface import implementer

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.quorum import is_quorum
from nuntwist.cluster.peers.table import ReplicaSetOptions, Timing
from nuntwist.interfaces import IElection, IElectionEvents, IElectionKind, IVoter
from nuntwist.testing.clock import HeapClock

COORDINATOR: Final = 0
"""The id that stands for an outside coordinator, such as etcd, in a route."""
LATENCY: Final = 0.001
"""The seconds that a message between two nodes takes."""
COORDINATOR_LATENCY: Final = 0.02
"""The most seconds that a message to or from the coordinator takes."""
WRITE_SECONDS: Final = 0.05
"""The interval at which a primary appends an entry, once writes have begun."""
UPDATE_SECONDS: Final = 0.25
SILENCE_SECONDS: Final = Timing().silence
INITIAL_END: Final = Position(Epoch(1, 9), 5)


@implementer(IVoter)
class SimulatedVoter:
    """One run of a simulated node. Beyond ``IVoter``, it has what ``BullyElection`` uses.

    :ivar reported: the epoch number and the primary at the last call of :meth:`updated`.
    """

    election: IElection

    def __init__(self, simulation: ElectionSimulation, node_id: int) -> None:
        self._simulation = simulation
        self.node_id = node_id
        self.clock = simulation.clock
        self.lease = math.inf
        self.reluctant = False
        self.can_write = True
        self.has_failed_disk = False
        self.reported: tuple[int, int | None] = (0, None)
        # These attributes stand in for the internal ones of ``Voter`` and ``Voter.peers``.
        self.peers = self
        self.me = node_id
        self.rng = simulation.rng
        self.started = int(1000 * self.clock.seconds()) + node_id
        self.incomplete = simulation.incomplete
        self.handlers: dict[type, Any] = {}
        self.names = self.address_of
        others = tuple(self.address_of(other) for other in simulation.others(node_id))
        self.options = ReplicaSetOptions(self.address_of(node_id), others)

    def register(self, handler: Any, *kinds: type) -> None:
        self.handlers |= dict.fromkeys(kinds, handler)

    @property
    def set_id(self) -> int:
        return 2**64 - 1 if self._simulation.members else 0

    @property
    def members(self) -> frozenset[int]:
        return frozenset(self._simulation.members)

    @property
    def learners(self) -> set[int]:
        return self.connected - self.members

    @property
    def connected(self) -> set[int]:
        simulation = self._simulation
        others = simulation.voters.keys() - {self.node_id}
        return {other for other in others if simulation.is_connected(self.node_id, other)}

    @property
    def epoch(self) -> Epoch:
        return self._simulation.saved[self.node_id]

    @property
    def last(self) -> Position:
        return self._simulation.ends[self.node_id]

    def address_of(self, node: int) -> str:
        return f"node-{node}:3014"

    def is_quorum(self, nodes: Collection[int]) -> bool:
        supporters = self.members & {self.node_id, *self.connected} & set(nodes)
        return is_quorum(supporters, self.members, self.incomplete)

    def record(self, line: str, level: object = None) -> None:
        """Print the line, which pytest shows if the test fails."""
        print(f"{self.clock.seconds():8.3f} node {self.node_id}: {line}")

    def save_epoch(self, epoch: Epoch) -> bool:
        self._simulation.check_running(self)
        if self.has_failed_disk:
            self._simulation.kill(self.node_id)
            return False
        self._simulation.saved[self.node_id] = max(self.epoch, epoch)
        return True

    def updated(self) -> None:
        self._simulation.check_running(self)
        reported = self.election.number, self.election.primary
        if reported != self.reported:
            self.reported = reported
            self.record(f"reports the primary {reported[1]} in epoch {reported[0]}")
            self._simulation.check_report(self)

    def send(self, to: int, message: object) -> None:
        self.clock.callLater(LATENCY, self._simulation.deliver, self.node_id, to, message)

    def notify(self) -> None:
        """Tell an election with ``IElectionEvents`` that connections may have changed."""
        if (events := IElectionEvents(self.election, None)) is not None:
            events.update()


class ElectionSimulation:
    """Nodes that each run an election, on one clock. All are members, and none is started yet.

    :ivar voters: the running nodes, by id.
    :ivar saved: the highest epoch that each node has stored.
    :ivar ends: where the log of each node ends.
    :ivar committed: the last entry that a majority has acknowledged.
    :ivar incomplete: the nodes that have lost entries, and know it.
    :ivar winners: the primary of each epoch, by its number.
    """

    def __init__(
        self, kind: IElectionKind, clock: HeapClock, ids: Collection[int], seed: int = 1
    ) -> None:
        self.kind = kind
        self.clock = clock
        self.rng = random.Random(seed)
        self.ids = sorted(ids)
        self.members = set(ids)
        self.voters: dict[int, SimulatedVoter] = {}
        self.saved = dict.fromkeys(ids, Epoch(INITIAL_END.epoch.number, 0))
        self.ends = dict.fromkeys(ids, INITIAL_END)
        self.committed = INITIAL_END
        self.incomplete: set[int] = set()
        self.winners: dict[int, int] = {}
        self._begun_epochs: set[int] = set()
        self._cut_since: dict[tuple[int, int], float] = {}
        self._violations: list[str] = []
        self._frozen_primary: SimulatedVoter | None = None
        self._tick()

    def others(self, node_id: int) -> list[int]:
        """Return the ids of all nodes but one."""
        return [other for other in self.ids if other != node_id]

    def run(self, seconds: float) -> None:
        """Advance the clock, and assert that no rule was broken."""
        self.clock.advance(seconds)
        assert not self._violations, self._violations[0]

    def start(self, *ids: int) -> None:
        """Start nodes, or all of them, with the epochs that they have stored."""
        for node_id in ids or self.ids:
            voter = SimulatedVoter(self, node_id)
            self.voters[node_id] = voter
            voter.election = self.kind.make(voter)
            voter.election.start()

    def kill(self, node_id: int) -> None:
        """End a node. No request that it makes from now on reaches the coordinator."""
        voter = self.voters[node_id]
        voter.election.stop()
        del self.voters[node_id]
        self._notify_all()

    def restart(self, node_id: int) -> None:
        """End a node, and start it again."""
        self.kill(node_id)
        self.start(node_id)

    def _tick(self) -> None:
        self.clock.callLater(UPDATE_SECONDS, self._tick)
        self._notify_all()

    def _notify_all(self) -> None:
        for voter in tuple(self.voters.values()):
            voter.notify()

    # -- the network -------------------------------------------------------------------------

    def cut(self, sender: int, receiver: int) -> None:
        """Drop the messages in one direction. Either end may be ``COORDINATOR``."""
        self._cut_since.setdefault((sender, receiver), self.clock.seconds())

    def isolate(self, node_id: int, others: Collection[int] | None = None) -> None:
        """Cut a node off from ``others``; by default from all nodes and the coordinator."""
        for other in (COORDINATOR, *self.others(node_id)) if others is None else others:
            self.cut(node_id, other)
            self.cut(other, node_id)

    def heal(self) -> None:
        """Restore all routes."""
        self._cut_since.clear()

    def is_connected(self, first: int, second: int) -> bool:
        """Whether two nodes have a connection. A cut closes it only after the silence timeout."""
        routes = (first, second), (second, first)
        since = min(self._cut_since.get(route, math.inf) for route in routes)
        return self.clock.seconds() < since + SILENCE_SECONDS

    def _is_open(self, sender: int, receiver: int) -> bool:
        return (sender, receiver) not in self._cut_since

    def deliver(self, sender: int, receiver: int, message: object) -> None:
        """Deliver a message between nodes, unless the receiver is down or the route is cut."""
        voter = self.voters.get(receiver)
        if voter is not None and self._is_open(sender, receiver):
            voter.handlers[type(message)](sender, message)
            voter.notify()

    def call_coordinator(self, voter: IVoter, function: Callable[[], object]) -> Deferred[Any]:
        """Call a function as a request to the coordinator; a lost message leaves it pending."""
        response: Deferred[Any] = Deferred()

        def send(route: tuple[int, int], receive: Callable[..., object], *content: object) -> None:
            if self._is_open(*route):
                delay = self.rng.uniform(LATENCY, COORDINATOR_LATENCY)
                self.clock.callLater(delay, arrive, receive, *content)

        def arrive(receive: Callable[..., object], *content: object) -> None:
            running: object = self.voters.get(voter.node_id)
            if running is voter:
                receive(*content)

        def respond(outcome: object) -> None:
            send((COORDINATOR, voter.node_id), response.callback, outcome)

        send((voter.node_id, COORDINATOR), lambda: execute(function).addBoth(respond))
        return response

    # -- replication -------------------------------------------------------------------------

    def keep_writing(self) -> None:
        """From now on, let each primary append entries, and send them to its secondaries."""
        self.clock.callLater(WRITE_SECONDS, self.keep_writing)
        for voter in self.voters.values():
            number, followed = voter.reported
            violation = f"node {voter.node_id} still follows epoch {number}, below the saved one"
            self._require(followed is None or number >= voter.epoch.number, 2, violation)
        for primary in self.elected():
            self._write(self.voters[primary])
            self._read(self.voters[primary])

    def freeze(self, primary: int) -> None:
        """Freeze a primary. It wakes at the worst moment, when its successor is elected, and sends
        an entry to the nodes that still follow it before its own timers run."""
        self._frozen_primary = self.voters[primary]
        self.kill(primary)

    def _read(self, primary: SimulatedVoter) -> None:
        if primary.reported[0] < max(self._begun_epochs):
            violation = f"confirm() has succeeded on the deposed node {primary.node_id}"
            confirmed = primary.election.confirm()
            confirmed.addCallbacks(lambda _: self._violations.append(violation), lambda _: None)

    def _write(self, primary: SimulatedVoter) -> None:
        end = Position(Epoch(primary.reported[0], primary.node_id), primary.last.index + 1)
        receivers = {primary.node_id} | {
            node_id
            for node_id, voter in self.voters.items()
            if voter.reported == primary.reported and self._is_open(primary.node_id, node_id)
        }
        self.ends.update(dict.fromkeys(receivers, end))
        if is_quorum(receivers & self.members, self.members, self.incomplete):
            is_latest = end.epoch.number == max(self._begun_epochs)
            self._require(is_latest, 3, "a majority has acknowledged an entry of a deposed primary")
            self.committed = end

    # -- the rules ---------------------------------------------------------------------------

    def _require(self, holds: bool, rule: int, violation: str) -> None:
        # An exception here could be swallowed by a Deferred of the election, so ``run`` raises it.
        if not holds:
            time = self.clock.seconds()
            self._violations.append(f"rule {rule} of IElection, at {time:.3f} s: {violation}")

    def check_running(self, voter: SimulatedVoter) -> None:
        """Check that an election which uses its voter has not been stopped."""
        if self.voters.get(voter.node_id) is not voter:
            self._violations.append("an election has used its voter after stop()")

    def check_report(self, voter: SimulatedVoter) -> None:
        """Check the primary that a node has just reported."""
        number, primary = voter.reported
        if primary is None:
            return
        winner = self.winners.setdefault(number, primary)
        self._require(winner == primary, 1, f"epoch {number} has two primaries")
        self._require(number >= voter.epoch.number, 2, f"epoch {number} is below the saved one")
        if primary != voter.node_id:
            return
        self._require(voter.epoch.number >= number, 1, f"epoch {number} was not saved")
        self._require(number not in self._begun_epochs, 1, f"epoch {number} was resumed")
        self._require(voter.last >= self.committed, 3, f"node {primary} lacks committed entries")
        self._begun_epochs.add(number)
        if self._frozen_primary is not None:
            self._write(self._frozen_primary)
        for other in set(self.elected()) - {primary}:
            has_lease = self.clock.seconds() < self.voters[other].lease < math.inf
            self._require(not has_lease, 4, f"node {other} still has its lease")

    # -- the outcome -------------------------------------------------------------------------

    def elected(self) -> list[int]:
        """Return the nodes that report themselves as primary."""
        return [node_id for node_id, voter in self.voters.items() if voter.reported[1] == node_id]

    @property
    def primary(self) -> int:
        """The primary; asserts that all running nodes agree on it."""
        reports = {node_id: voter.reported for node_id, voter in self.voters.items()}
        assert len(set(reports.values())) == 1, f"the nodes report different primaries: {reports}"
        assert self.elected(), "no node is primary"
        return self.elected()[0]

    @property
    def number(self) -> int:
        """The number of the latest epoch that has had a primary."""
        return max(self.winners)

    def confirm(self, node_id: int) -> list[bool]:
        """Call ``confirm`` on a node, and return a list that receives whether it has succeeded."""
        outcome: list[bool] = []
        confirmed = self.voters[node_id].election.confirm()
        confirmed.addCallbacks(lambda _: outcome.append(True), lambda _: outcome.append(False))
        return outcome
