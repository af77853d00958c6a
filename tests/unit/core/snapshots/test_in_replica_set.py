"""In a replica set, a snapshot contains only committed entries, which are never rolled back."""

import pytest
from twisted.logger import LogLevel, capturedLogs

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.errors import CommandError
from nuntwist.testing.conformance.storage import load
from tests.support.memory_sets.convergence import SETUP, assert_all_alike
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    nodes = MemorySet()
    nodes.run(2.0)
    nodes.nodes[1].admin(*SETUP)
    nodes.run(0.2)
    return nodes


def take(nodes: MemorySet, me: int) -> list[object]:
    outcome: list[object] = []
    nodes.nodes[me].node.core.snapshots.take_changed().addBoth(outcome.append)
    nodes.nodes[me].settle()
    return outcome


def held(nodes: MemorySet, me: int) -> set[int]:
    return set(nodes.nodes[me].storage.held)


@pytest.mark.parametrize("me", [1, 2])
def test_a_snapshot_of_committed_entries_completes_at_once(three: MemorySet, me: int) -> None:
    assert take(three, me) == [None]
    assert 0 in held(three, me)
    assert len(held(three, me)) == 2


def test_a_snapshot_waits_for_the_majority(three: MemorySet) -> None:
    three.delay = 0.05
    three.nodes[1].tcp().send("auth nun nun-pwd\nuse-db d t\nset a 2")
    outcome = take(three, 1)
    assert outcome == []
    three.run(0.09)
    assert outcome == []
    assert held(three, 1) == set()
    three.run(0.5)
    assert outcome == [None]
    assert len(held(three, 1)) == 2
    assert not [call for call in three.clock.getDelayedCalls() if 30 < call.getTime() < 3_000]


def test_a_delta_has_the_writes_that_still_wait_for_the_majority() -> None:
    nodes = MemorySet(limits=Limits(deltas=50.0, delta_file=0), concern=Concern(True, 1000))
    nodes.run(2.0)
    admin = nodes.nodes[1].admin()
    admin.send("create-db d t\nuse-db d t\nset removed 1")
    nodes.run(0.2)
    assert take(nodes, 1) == [None]
    nodes.delay = 0.05
    admin.send("set new 1\nremove removed\nsnapshot false d")
    nodes.run(0.5)
    assert admin.received().count("ok \n") == 6
    header, entries = load(nodes.nodes[1].storage)[max(held(nodes, 1))]
    assert sorted(entry.key for entry in entries[header.base_entries :]) == [b"new", b"removed"]


@pytest.mark.many_cases
def test_a_snapshot_of_an_uncommitted_write_times_out_and_stores_nothing(three: MemorySet) -> None:
    admin = three.nodes[1].admin("use-db d t")
    three.isolate(1)
    admin.send("set a 2")
    outcome = take(three, 1)
    three.run(59.0)
    assert outcome == []
    three.run(1.5)
    (failure,) = outcome
    assert failure.check(CommandError)  # type: ignore[attr-defined]
    assert "not committed by a majority" in str(failure.value)  # type: ignore[attr-defined]
    assert held(three, 1) == set()
    three.heal()
    three.run(3.0)
    assert_all_alike(three)
    # After the partition has healed, a snapshot succeeds.
    assert take(three, 1) == [None]
    three.kill(1)
    three.restart(1)
    three.run(3.0)
    assert_all_alike(three)


def test_a_drop_that_is_never_committed_leaves_the_snapshot(three: MemorySet) -> None:
    take(three, 1)
    before = held(three, 1)
    admin = three.nodes[1].admin("use-db d t")
    three.isolate(1)
    admin.send("set a 2")
    take(three, 1)
    three.nodes[1].admin().send("drop-db d")
    assert b"d" not in three.nodes[1].node.core.catalogue.by_name
    three.run(61.0)
    assert held(three, 1) == before


def test_a_stopping_node_does_not_wait_for_a_majority_to_finish_a_snapshot(
    three: MemorySet,
) -> None:
    three.isolate(1)
    three.nodes[1].admin("use-db d t", "set a 2")
    outcome = take(three, 1)
    assert outcome == []
    with capturedLogs() as logged:
        three.nodes[1].node.core.snapshots.stop()
        three.run(0)
        assert len(outcome) == 1
        outcome = take(three, 1)
        three.run(0)
    assert len(outcome) == 1
    # No data is lost, so these are warnings and not errors.
    assert [event["log_level"] for event in logged] == [LogLevel.warn] * 2
    assert held(three, 1) == set()


def test_a_pending_snapshot_fails_when_its_entries_are_rolled_back(three: MemorySet) -> None:
    admin = three.nodes[1].admin("use-db d t")
    three.isolate(1)
    for number in range(20):
        admin.send(f"set a{number} 2")
    outcome = take(three, 1)
    three.run(3.0)
    three.heal()
    three.run(3.0)
    (failure,) = outcome
    assert failure.check(CommandError)  # type: ignore[attr-defined]
    assert_all_alike(three)
    assert take(three, 1) == [None]
    three.kill(1)
    three.restart(1)
    assert b"a1" not in str(three.nodes[1].node.core.catalogue.by_name[b"d"].find(b"a1")).encode()
    three.run(3.0)
    assert_all_alike(three)


def test_divergent_entries_after_a_snapshot_are_rolled_back_after_a_restart(
    three: MemorySet,
) -> None:
    admin = three.nodes[1].admin("use-db d t")
    assert take(three, 1) == [None]
    three.isolate(1)
    for command in ("remove gone", "set a 2", "set c 1", "remove b"):
        admin.send(command)
    three.run(3.0)
    three.kill(1)
    three.cut.clear()
    three.restart(1)
    three.run(3.0)
    assert_all_alike(three)
    # The next snapshot includes the changes since the rollback.
    assert take(three, 1) == [None]
    three.kill(1)
    three.restart(1)
    three.run(3.0)
    assert_all_alike(three)


def test_a_node_whose_snapshot_has_divergent_writes_gets_a_full_sync() -> None:
    """The node has committed a write on its own, which the replica set never received."""
    nodes = MemorySet()
    nodes.run(2.0)
    nodes.nodes[1].admin(*SETUP)
    nodes.run(0.2)
    nodes.isolate(1)
    nodes.nodes[1].admin("use-db d t", "set a 2")
    journal = nodes.nodes[1].node.core.pipeline.journal
    journal.committed = journal.index
    journal.update()
    assert take(nodes, 1) == [None]
    nodes.kill(1)
    nodes.run(3.0)
    nodes.cut.clear()
    nodes.restart(1)
    nodes.run(3.0)
    assert_all_alike(nodes)
    assert nodes.nodes[1].node.core.counters.full_syncs == 1


@pytest.mark.parametrize("me", [1, 2])
def test_a_restart_just_after_a_drop_does_not_report_a_missing_snapshot(
    three: MemorySet, me: int
) -> None:
    """The snapshot is deleted, but the log does not record yet that the drop is committed."""
    assert take(three, me) == [None]
    three.nodes[1].admin("drop-db d")
    three.run(0.2)
    assert held(three, me) == {0}
    three.kill(me)
    three.restart(me)
    assert three.nodes[me].node.core.catalogue.by_name.keys() == {b"$admin"}
    three.run(3.0)
    assert_all_alike(three)
