"""The test suite of elections. Subclass ``ElectionConformance`` and implement ``make_kind``.

The tests run in a ``Room``: simulated nodes whose messages are delayed, and can be dropped.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, ClassVar

import pytest
from twisted.internet.defer import Deferred
from zope.interface.verify import verifyObject

from nuntwist.base.log_entry import NO_EPOCH, Epoch, Position
from nuntwist.cluster.peers.table import ReplicaSetOptions
from nuntwist.interfaces import IElection, IElectionKind
from nuntwist.testing import HeapClock


def at(index: int) -> Position:
    """Return the ``Position`` (a fixed epoch, and a log index) of a log whose last entry has the
    given log index."""
    return Position(Epoch(1, 9), index)


def address_of(node: int) -> str:
    return f"node-{node}:3014"


class SimulatedVoter:
    """A simulated node. It provides the attributes of ``Voter`` and of ``Voter.peers`` that
    elections use."""

    def __init__(self, room: Room, me: int) -> None:
        self.room = room
        self.me = me
        self.clock = room.clock
        self.peers = self
        self.rng = room.rng
        self.started = int(1000 * room.clock.seconds()) + me
        others = tuple(address_of(other) for other in room.ids if other != me)
        self.options = ReplicaSetOptions(address_of(me), others, fixed=address_of(room.named))
        self.members = set(room.ids)
        self.learners: set[int] = set()
        self.incomplete: set[int] = set()
        self.reluctant = False
        self.can_write = True
        self.handlers: dict[type, Any] = {}
        self.address_of = address_of
        self.names = address_of
        self.highest_number = 0
        self.election = room.kind.make(self)

    @property
    def epoch(self) -> Epoch:
        return self.room.saved[self.me]

    @property
    def last(self) -> Position:
        return self.room.ends[self.me]

    @property
    def connected(self) -> set[int]:
        return self.room.nodes.keys() - {self.me}

    def record(self, line: str, level: object = None) -> None:
        """Discard the message, which a real voter would write to the server log."""

    def save_epoch(self, epoch: Epoch) -> bool:
        self.room.saved[self.me] = max(self.room.saved[self.me], epoch)
        return True

    def send(self, to: int, message: Any) -> None:
        if (self.me, to) not in self.room.cut:
            self.clock.callLater(0.001, self.room.arrive, self.me, to, message)

    def updated(self) -> None:
        number = self.election.number
        primary = self.election.primary
        if primary is None:
            return
        assert number >= self.highest_number, "the epoch number has decreased"
        self.highest_number = number
        assert self.room.won.setdefault(number, primary) == primary, "an epoch has one primary"
        assert primary != self.me or self.epoch.number >= number, "an epoch is stored before use"


class Room:
    """A simulated replica set: nodes that each run an election, on one clock.

    :param kind: creates the elections.
    :param named: the node that is configured as the primary of the ``fixed`` election.
    :ivar saved: the highest epoch that each node has stored on its disk.
    :ivar cut: the (sender, receiver) pairs whose messages are dropped.
    :ivar won: which node won each epoch.
    """

    def __init__(self, kind: Any, size: int, named: int = 0, seed: int = 1) -> None:
        self.kind = kind
        self.named = named
        self.clock = HeapClock()
        self.rng = random.Random(seed)
        self.ids = list(range(1, size + 1))
        self.nodes: dict[int, SimulatedVoter] = {}
        self.saved: dict[int, Epoch] = dict.fromkeys(self.ids, NO_EPOCH)
        self.ends: dict[int, Position] = dict.fromkeys(self.ids, at(5))
        self.cut: set[tuple[int, int]] = set()
        self.won: dict[int, int] = {}
        for me in self.ids:
            self.start(me)

    def start(self, me: int) -> None:
        """Start a node with the epoch that it has stored."""
        self.nodes[me] = SimulatedVoter(self, me)
        self.nodes[me].election.start()
        self.update()

    def kill(self, me: int) -> None:
        node = self.nodes.pop(me)
        node.election.stop()
        self.update()

    def restart(self, me: int) -> None:
        self.kill(me)
        self.start(me)

    def update(self) -> None:
        """Notify all elections that the members or the connections may have changed."""
        for node in tuple(self.nodes.values()):
            node.election.update()

    def arrive(self, sender: int, to: int, message: Any) -> None:
        """Deliver a message, unless the receiver is down or messages from the sender to it are
        being dropped."""
        node = self.nodes.get(to)
        if node is not None and (sender, to) not in self.cut:
            node.handlers[type(message)](sender, message)
            node.election.update()

    def run(self, seconds: float) -> None:
        """Advance the clock."""
        self.clock.advance(seconds)

    def isolate(self, me: int) -> None:
        """Drop all messages to and from a node."""
        for other in self.ids:
            self.cut |= {(me, other), (other, me)}

    def elected(self) -> list[int]:
        """Return the nodes that consider themselves primary."""
        return [me for me, node in self.nodes.items() if node.election.primary == me]

    @property
    def primary(self) -> int:
        """The primary; asserts that all nodes agree on it."""
        (found,) = {node.election.primary for node in self.nodes.values()}
        assert self.elected() == [found]
        return int(found)

    def confirm(self, me: int) -> list[object]:
        """Ask a node to confirm that it is still primary. Return a list that receives True or False
        when the node has the result."""
        confirmations: list[object] = []
        done: Deferred[None] = self.nodes[me].election.confirm()
        done.addCallbacks(
            lambda _: confirmations.append(True), lambda _: confirmations.append(False)
        )
        return confirmations


class One:
    """Tests of an election in a replica set with one member."""

    named: ClassVar[int] = 1

    def make_kind(self) -> Any:
        """Return the ``IElectionKind`` to test."""
        raise NotImplementedError

    @pytest.fixture
    def room(self) -> Room:
        """One node that was just started."""
        return Room(self.make_kind(), 1, self.named)

    def test_the_election_and_its_kind_provide_their_interfaces(self, room: Room) -> None:
        assert verifyObject(IElection, room.nodes[1].election)
        assert verifyObject(IElectionKind, self.make_kind())

    def test_the_only_member_wins_and_stores_the_epoch_before_using_it(self, room: Room) -> None:
        room.run(1.0)
        assert room.primary == 1
        assert room.saved[1] == Epoch(room.nodes[1].election.number, 1)
        assert room.confirm(1) == [True]

    def test_a_restart_never_reuses_a_stored_epoch(self, room: Room) -> None:
        room.saved[1] = Epoch(41, 7)
        for number in (42, 43):
            room.restart(1)
            room.run(2.0)
            assert (room.primary, room.nodes[1].election.number) == (1, number)

    def test_after_a_step_down_a_later_epoch_is_won(self, room: Room) -> None:
        room.run(1.0)
        before = room.nodes[1].election.number
        room.nodes[1].election.step_down()
        room.run(2.0)
        assert room.primary == 1
        assert room.nodes[1].election.number > before


class ElectionConformance(One):
    """Tests of an election in replica sets with one and with three members. ``leaders`` holds the
    ids of the nodes that may become primary."""

    leaders: ClassVar[frozenset[int]] = frozenset((1, 2, 3))
    seeds: ClassVar[Sequence[Any]] = range(4)

    def pytest_generate_tests(self, metafunc: pytest.Metafunc) -> None:
        """Run each test that takes a ``seed`` (the tests with random faults) once for each of
        ``seeds``."""
        if "seed" in metafunc.fixturenames:
            metafunc.parametrize("seed", self.seeds)

    @pytest.fixture
    def three(self) -> Room:
        """Three nodes, one of which is primary."""
        room = Room(self.make_kind(), 3, self.named)
        room.run(5.0)
        assert room.primary in self.leaders
        return room

    def test_exactly_the_expected_nodes_report_that_they_are_eligible(self, three: Room) -> None:
        assert {me for me, node in three.nodes.items() if node.election.eligible} == self.leaders

    def test_the_primary_and_the_epoch_do_not_change_without_a_fault(self, three: Room) -> None:
        before = three.primary, max(three.won)
        three.run(60.0)
        assert (three.primary, max(three.won)) == before

    def test_step_down_on_any_node_leads_to_a_later_epoch(self, three: Room) -> None:
        for me in three.ids:
            before = max(three.won)
            three.nodes[me].election.step_down()
            three.run(5.0)
            assert three.primary in self.leaders
            assert max(three.won) > before

    def test_an_isolated_primary_fails_to_confirm_its_role(self, three: Room) -> None:
        old = three.primary
        assert three.confirm(old) == []
        three.isolate(old)
        confirmations = three.confirm(old)
        three.run(10.0)
        assert confirmations == [False]
        assert set(three.elected()) <= self.leaders - {old}
        three.cut.clear()
        three.run(10.0)
        assert three.primary in self.leaders

    def test_a_restart_of_the_primary_leads_to_a_later_epoch(self, three: Room) -> None:
        old = three.primary
        before = max(three.won)
        three.kill(old)
        three.run(10.0)
        assert set(three.elected()) <= self.leaders - {old}
        three.start(old)
        three.run(10.0)
        assert three.primary in self.leaders
        assert max(three.won) > before

    @pytest.mark.parametrize("reaches_the_other", [False, True])
    def test_a_secondary_that_was_cut_off_deposes_nobody(
        self, three: Room, reaches_the_other: bool
    ) -> None:
        """The other secondary still hears from the primary, so it does not vote for the node that
        was cut off."""
        primary = three.primary
        before = primary, max(three.won)
        node_id = next(me for me in three.ids if me != primary)
        three.isolate(node_id)
        if reaches_the_other:
            three.cut = {(node_id, primary), (primary, node_id)}
        three.run(20.0)
        three.cut.clear()
        three.run(5.0)
        assert (three.primary, max(three.won)) == before

    def test_replicated_log_records_count_as_heartbeats(self, three: Room) -> None:
        """Log records must count, because real heartbeats can be queued behind megabytes of
        them."""
        primary = three.primary
        number = max(three.won)
        three.cut = {(a, b) for a in three.ids for b in three.ids if primary in (a, b)}
        for _ in range(30):
            sent = three.clock.seconds()
            three.run(0.1)
            for node in set(three.ids) - {primary}:
                three.nodes[node].election.log_received(primary, number)
                three.nodes[primary].election.log_acknowledged(node, number, sent)
            assert three.primary == primary
        three.run(10.0)
        assert three.elected() != [primary]

    def test_step_down_makes_the_named_successor_primary(self, three: Room) -> None:
        old = three.primary
        before = max(three.won)
        successor = min(self.leaders - {old} or {old})
        three.nodes[old].election.step_down(successor)
        three.run(10.0)
        assert three.primary == successor
        assert max(three.won) > before

    def test_a_reluctant_node_is_primary_only_if_no_other_can_be(self, three: Room) -> None:
        old = three.primary
        three.nodes[old].reluctant = True
        three.nodes[old].election.step_down()
        three.run(10.0)
        assert three.primary in (self.leaders - {old} or {old})

    def test_no_node_is_primary_without_a_majority(self, three: Room) -> None:
        for me in three.ids:
            three.isolate(me)
        three.run(20.0)
        assert three.elected() == []
        three.cut.clear()
        three.run(10.0)
        assert three.primary in self.leaders

    def test_a_node_with_a_shorter_log_is_not_elected(self, three: Room) -> None:
        behind = min(self.leaders)
        for me in three.ids:
            three.kill(me)
        for me in three.ids:
            three.ends[me] = at(5) if me == behind else at(9)
            three.start(me)
        three.run(20.0)
        assert set(three.elected()) <= self.leaders - {behind}

    def test_the_majority_follows_a_change_of_the_members(self, three: Room) -> None:
        primary = three.primary
        gone, other = (me for me in three.ids if me != primary)
        for node in three.nodes.values():
            node.members = {primary, other}
        three.run(5.0)
        three.isolate(gone)
        three.run(5.0)
        assert three.elected() == [primary]
        three.isolate(other)
        three.run(5.0)
        assert three.elected() == []

    def test_a_learner_follows_and_does_not_count(self, three: Room) -> None:
        primary = three.primary
        learner, other = (me for me in three.ids if me != primary)
        three.restart(learner)
        for node in three.nodes.values():
            node.members = {primary, other}
        three.nodes[primary].learners = {learner}
        three.run(5.0)
        assert three.primary == primary
        three.isolate(other)
        three.run(5.0)
        assert three.elected() == []

    def test_an_epoch_has_one_primary_under_random_faults(self, seed: int) -> None:
        room = Room(self.make_kind(), 3, self.named, seed)
        rng = random.Random(seed)
        for _ in range(60):
            node_id, other = rng.sample(room.ids, 2)
            what = rng.choice(("cut", "heal", "restart", "step down", "isolate", "heal"))
            if what == "cut":
                room.cut.add((node_id, other))
            elif what == "isolate":
                room.isolate(node_id)
            elif what == "heal":
                room.cut.clear()
            elif what == "restart":
                room.restart(node_id)
            else:
                room.nodes[node_id].election.step_down()
            room.run(rng.uniform(0.0, 1.5))
        room.cut.clear()
        room.run(20.0)
        assert room.primary in self.leaders
