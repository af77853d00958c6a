"""The test suite of ``IElection``."""

import random
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, ClassVar

import pytest
from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.interfaces import IElection, IElectionKind, IVoter
from nuntwist.plugin_loading import verify_plugin
from nuntwist.testing.clock import HeapClock
from nuntwist.testing.conformance.election_simulation import (
    COORDINATOR,
    INITIAL_END,
    ElectionSimulation,
)


class ElectionConformance:
    """The tests that every election must pass. A subclass implements :meth:`make_kind`.

    Three simulated nodes write, crash, freeze, and lose their connections. They have the ids 1 to
    3, and the addresses ``node-1:3014`` to ``node-3:3014``. Time is simulated too, so an outside
    coordinator needs a stand-in, which the election reaches through :meth:`call_coordinator`.

    The suite cannot see a fault that needs more members, clocks that run at different speeds, or a
    difference between the coordinator and its stand-in.

    :cvar leaders: the ids of the nodes that are eligible.
    :cvar patience: the simulated seconds within which a primary must be replaced.
    :cvar seeds: the test with random faults runs once for each of these.
    :ivar clock: the simulated ``IReactorTime`` of the nodes, for a stand-in of a coordinator.
    """

    leaders: ClassVar[frozenset[int]] = frozenset((1, 2, 3))
    patience: ClassVar[float] = 20.0
    seeds: ClassVar[Sequence[Any]] = range(4)
    clock: HeapClock

    def make_kind(self) -> IElectionKind:
        """Return the kind to test, with a new coordinator if it has one. Each test calls this
        once."""
        raise NotImplementedError

    def call_coordinator(
        self, voter: IVoter, function: Callable[..., object], *arguments: object, **options: object
    ) -> Deferred[Any]:
        """Call a function of the coordinator's stand-in over the simulated network.

        :param voter: the node that makes the request.
        :return: fires a little later with the result of the function, or fails with its exception.
            It stays pending if the request or the response is lost, so it needs a timeout.
        """
        return self._nodes.call_coordinator(voter, partial(function, *arguments, **options))

    def pytest_generate_tests(self, metafunc: pytest.Metafunc) -> None:
        if "seed" in metafunc.fixturenames:
            metafunc.parametrize("seed", self.seeds)

    def _new_set(self, ids: Collection[int] = (1, 2, 3), seed: int = 1) -> ElectionSimulation:
        self.clock = HeapClock()
        self._nodes = ElectionSimulation(self.make_kind(), self.clock, ids, seed)
        return self._nodes

    def _wait(self) -> None:
        self._nodes.run(self.patience)

    def _expect_successor_of(self, former: int) -> None:
        elected = self._nodes.elected()
        assert set(elected) <= self.leaders - {former}
        assert len(elected) == (1 if self.leaders - {former} else 0)

    @pytest.fixture
    def single(self) -> ElectionSimulation:
        nodes = self._new_set([min(self.leaders)])
        nodes.start()
        self._wait()
        return nodes

    @pytest.fixture
    def three(self) -> ElectionSimulation:
        nodes = self._new_set()
        nodes.start()
        self._wait()
        assert nodes.primary in self.leaders
        return nodes

    # -- one member --------------------------------------------------------------------------

    def test_the_election_and_its_kind_provide_their_interfaces(self) -> None:
        nodes = self._new_set()
        nodes.start()
        verify_plugin(IElectionKind, nodes.kind, "The kind")
        verify_plugin(IElection, nodes.voters[1].election, "The election")

    def test_a_restart_never_reuses_a_saved_epoch(self, single: ElectionSimulation) -> None:
        primary = single.primary
        single.saved[primary] = Epoch(1_000_000 + single.number, 7)
        for _ in range(2):
            saved = single.saved[primary]
            single.restart(primary)
            self._wait()
            assert single.primary == primary
            assert single.number > saved.number, "rule 1: an epoch of an earlier run was reused"

    def test_the_only_member_wins_again_after_a_step_down(self, single: ElectionSimulation) -> None:
        before = single.number
        single.voters[single.primary].election.step_down()
        self._wait()
        assert single.primary in self.leaders
        assert single.number > before

    # -- no faults ---------------------------------------------------------------------------

    def test_the_expected_nodes_are_eligible(self, three: ElectionSimulation) -> None:
        eligible = {node for node, voter in three.voters.items() if voter.election.eligible}
        assert eligible == self.leaders

    def test_nothing_changes_without_a_fault(self, three: ElectionSimulation) -> None:
        before = three.primary, three.number
        three.run(3 * self.patience)
        assert (three.primary, three.number) == before
        assert three.voters[three.primary].lease > self.clock.seconds()

    def test_only_the_primary_confirms_its_role(self, three: ElectionSimulation) -> None:
        outcomes = {node: three.confirm(node) for node in three.ids}
        self._wait()
        assert outcomes == {node: [node == three.primary] for node in three.ids}

    def test_step_down_on_any_node_leads_to_a_later_epoch(self, three: ElectionSimulation) -> None:
        three.keep_writing()
        for node in three.ids:
            before = three.number
            three.voters[node].election.step_down()
            self._wait()
            assert three.primary in self.leaders
            assert three.number > before

    def test_step_down_makes_the_successor_primary(self, three: ElectionSimulation) -> None:
        for successor in 2 * sorted(self.leaders):
            if successor != three.primary:
                three.voters[three.primary].election.step_down(successor)
                self._wait()
                assert three.primary == successor

    def test_a_reluctant_node_wins_only_if_no_other_can(self, three: ElectionSimulation) -> None:
        former = three.primary
        three.voters[former].reluctant = True
        for _ in range(4):
            three.voters[three.primary].election.step_down()
            self._wait()
            assert three.primary in (self.leaders - {former} or {former})

    # -- members -----------------------------------------------------------------------------

    def test_a_new_replica_set_begins_with_one_member(self) -> None:
        nodes = self._new_set()
        nodes.members = set()
        nodes.start()
        self._wait()
        assert nodes.elected() == []
        nodes.members = {max(self.leaders)}
        self._wait()
        assert nodes.primary == max(self.leaders)

    def test_a_node_with_a_higher_saved_epoch_can_follow(self, three: ElectionSimulation) -> None:
        secondary = three.others(three.primary)[0]
        three.saved[secondary] = Epoch(1_000_000 + three.number, 0)
        three.restart(secondary)
        self._wait()
        assert three.primary in self.leaders

    def test_only_members_count_for_the_quorum(self, three: ElectionSimulation) -> None:
        primary = three.primary
        member = three.others(primary)[0]
        three.members = {primary, member}
        self._wait()
        assert three.primary == primary
        three.isolate(member)
        self._wait()
        assert three.elected() == []

    # -- faults ------------------------------------------------------------------------------

    def test_a_killed_primary_is_replaced(self, three: ElectionSimulation) -> None:
        former = three.primary
        three.keep_writing()
        three.kill(former)
        self._wait()
        self._expect_successor_of(former)
        three.start(former)
        self._wait()
        assert three.primary in self.leaders

    @pytest.mark.parametrize("reluctant", [0, 1])
    def test_a_frozen_primary_finds_no_majority_once_it_is_replaced(
        self, seed: int, reluctant: int
    ) -> None:
        nodes = self._new_set(seed=seed)
        for node in nodes.ids:
            # The timers of real nodes are not aligned, so one notices a failure before the other.
            nodes.start(node)
            nodes.run(nodes.rng.random())
        nodes.keep_writing()
        self._wait()
        former = nodes.primary
        # This node notices the failover late and only votes, so it may still follow the primary.
        late = nodes.others(former)[reluctant]
        nodes.voters[late].reluctant = True
        nodes.freeze(former)
        for _ in range(int(self.patience)):
            nodes.run(0.5 + nodes.rng.random())
            nodes.cut(late, COORDINATOR)
            nodes.run(0.2)
            nodes.heal()
        self._wait()
        self._expect_successor_of(former)

    def test_a_node_that_cannot_write_is_not_elected(self, three: ElectionSimulation) -> None:
        for voter in three.voters.values():
            voter.can_write = False
        three.voters[three.primary].election.step_down()
        self._wait()
        assert three.elected() == []

    @pytest.mark.parametrize("reaches_coordinator", [False, True])
    def test_an_isolated_primary_is_replaced_and_then_confirms_nothing(
        self, three: ElectionSimulation, reaches_coordinator: bool
    ) -> None:
        former = three.primary
        three.keep_writing()
        three.isolate(former, three.others(former) if reaches_coordinator else None)
        deadline = self.clock.seconds() + self.patience
        while set(three.elected()) <= {former} and self.clock.seconds() < deadline:
            three.run(0.01)
        outcome = three.confirm(former)
        self._wait()
        assert outcome == [False]
        self._expect_successor_of(former)
        three.heal()
        self._wait()
        assert three.primary in self.leaders

    def test_no_write_is_lost_if_only_one_secondary_reaches_the_coordinator(
        self, three: ElectionSimulation
    ) -> None:
        three.keep_writing()
        for node in (three.primary, three.others(three.primary)[0]):
            three.isolate(node, [COORDINATOR])
        self._wait()
        three.heal()
        self._wait()
        assert three.primary in self.leaders

    @pytest.mark.parametrize("only_from_primary", [False, True])
    def test_a_secondary_that_was_cut_off_deposes_nobody(
        self, three: ElectionSimulation, only_from_primary: bool
    ) -> None:
        primary = three.primary
        before = primary, three.number
        three.isolate(three.others(primary)[0], [primary] if only_from_primary else None)
        self._wait()
        three.heal()
        self._wait()
        assert (three.primary, three.number) == before

    def test_no_node_is_primary_without_a_quorum(self, three: ElectionSimulation) -> None:
        for node in three.ids:
            three.isolate(node)
        self._wait()
        assert three.elected() == []
        three.heal()
        self._wait()
        assert three.primary in self.leaders

    @pytest.mark.parametrize("other_has_lost_entries", [False, True])
    def test_a_node_that_lacks_committed_entries_is_not_elected(
        self, three: ElectionSimulation, other_has_lost_entries: bool
    ) -> None:
        primary = three.primary
        behind, other = three.others(primary)
        three.kill(behind)
        three.keep_writing()
        three.run(1.0)
        three.kill(primary)
        three.kill(other)
        if other_has_lost_entries:
            three.ends[other] = INITIAL_END
            three.incomplete.add(other)
        for node in (behind, other, primary):
            three.start(node)
            if node == other:
                # This gives the node with the short log the best chance.
                three.voters[other].reluctant = True
            self._wait()
        assert three.primary in self.leaders

    def test_a_longer_log_of_an_older_epoch_does_not_win(self, three: ElectionSimulation) -> None:
        primary = three.primary
        outdated, other = three.others(primary)
        three.kill(outdated)
        three.ends[outdated] = Position(INITIAL_END.epoch, 1_000_000)
        three.keep_writing()
        three.run(1.0)
        three.kill(primary)
        three.voters[other].reluctant = True
        three.start(outdated)
        self._wait()
        assert set(three.elected()) == self.leaders & {other}

    def test_a_node_that_cannot_save_an_epoch_stops(self, single: ElectionSimulation) -> None:
        voter = single.voters[single.primary]
        voter.has_failed_disk = True
        voter.election.step_down()
        self._wait()
        assert not single.voters

    def test_the_rules_hold_under_random_faults(self, seed: int) -> None:
        nodes = self._new_set(seed=seed)
        nodes.start()
        nodes.keep_writing()
        rng = random.Random(seed)
        for _ in range(60):
            node = rng.choice(nodes.ids)
            fault = rng.choice(("cut", "cut", "isolate", "restart", "step down", "heal", "heal"))
            if fault == "cut":
                nodes.cut(*rng.sample([COORDINATOR, *nodes.ids], 2))
            elif fault == "isolate":
                nodes.isolate(node)
            elif fault == "restart":
                nodes.restart(node)
            elif fault == "step down":
                nodes.voters[node].election.step_down()
            else:
                nodes.heal()
            nodes.run(self.patience * rng.random() ** 4 / 2)
        nodes.heal()
        self._wait()
        # If only some nodes are eligible, none of them may have the entries.
        if max(nodes.ends.values()) in (nodes.ends[node] for node in self.leaders):
            assert nodes.primary in self.leaders
