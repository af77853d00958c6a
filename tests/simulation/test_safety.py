"""Tests of safety mechanisms whose absence the random simulation does not detect.

Each has a hand-written scenario of simulated nodes. The scenario must pass with the mechanism, and
fail without it.
"""

from collections.abc import Callable

import pytest

from nuntwist.base.log_entry import SET
from nuntwist.cluster.bully.election.bully import Bully
from nuntwist.cluster.bully.election.states import ElectionState, Event
from nuntwist.errors import CorruptData
from tests.support.memory_nodes.faulty import FaultyFiles
from tests.support.memory_sets.quiet_set import QuietSet

Patch = pytest.MonkeyPatch


def a_node_that_returns_deposes_no_primary() -> bool:
    set_ = QuietSet()
    assert set_.form() == 1
    before = set_.epochs()
    set_.network.cut |= {(1, 3), (3, 1), (2, 3), (3, 2)}
    set_.run(10.0)
    set_.network.heal()
    set_.run(10.0)
    return set_.epochs() == before


def without_pre_vote(patch: Patch) -> None:
    def enter(self: Bully, now: float, event: Event) -> Event | None:
        if self.state is ElectionState.PRE_CANDIDATE and self._may_win():
            return Event.AGREED
        return original(self, now, event)

    original = Bully._enter
    patch.setattr(Bully, "_enter", enter)


def a_primary_that_stops_is_replaced_before_any_timeout() -> bool:
    set_ = QuietSet()
    assert set_.form() == 1
    set_.run(2.0)
    set_.nodes[1].terminate(lambda: None)
    set_.run(0.25)
    return set_.primaries() in ([2], [3])


def writes_go_on_when_the_disk_of_the_primary_is_full() -> bool:
    set_ = QuietSet()
    assert set_.form() == 1
    set_.nodes[1].disk.room = 0
    set_.ask(1, "create-db d t")
    set_.run(3.0)
    return set_.ask(2, "use-db d t", "set k 1") == ["ok \n", "ok \n"]


def without_hand_over(patch: Patch) -> None:
    patch.setattr("nuntwist.cluster.bully.replication.primary.Primary.successor", lambda self: None)


def a_write_after_a_failed_flush_survives_a_loss_of_power() -> bool:
    set_ = QuietSet(1, durability="disk")
    node = set_.nodes[1]
    node.disk = disk = FaultyFiles()

    def start() -> None:
        set_.start()
        set_.until(set_.primaries)

    start()
    set_.ask(1, "create-db d t")
    disk.fail_next("sync")
    node.core.pipeline.state.change(node.core.catalogue.by_name[b"d"], SET, b"unanswered", b"1")
    set_.until(lambda: not node.running)
    start()
    assert set_.ask(1, "use-db d t", "set k 1")[-1] == "ok \n"
    node.crash(power_lost=True)
    try:
        start()
    except CorruptData:
        return False
    return set_.ask(1, "use-db d t", "get k")[-1] == "value 1\nok \n"


def without_rewriting_the_segment(patch: Patch) -> None:
    patch.setattr("nuntwist.storage.oplog.log.rewrite_unflushed", lambda files, name: None)


@pytest.mark.parametrize(
    ("holds", "remove_rule"),
    [
        (a_node_that_returns_deposes_no_primary, without_pre_vote),
        (a_primary_that_stops_is_replaced_before_any_timeout, without_hand_over),
        (writes_go_on_when_the_disk_of_the_primary_is_full, without_hand_over),
        (a_write_after_a_failed_flush_survives_a_loss_of_power, without_rewriting_the_segment),
    ],
)
@pytest.mark.many_cases
def test_a_scenario_passes_with_its_safety_mechanism_and_fails_without_it(
    holds: Callable[[], bool], remove_rule: Callable[[Patch], None], monkeypatch: Patch
) -> None:
    assert holds()
    remove_rule(monkeypatch)
    assert not holds()
