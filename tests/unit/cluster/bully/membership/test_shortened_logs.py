"""A node restarts with its own id, but has lost entries that it had acknowledged.

Its votes and acknowledgements do not count until it has caught up with the primary.
"""

import pytest

from tests.support.memory_nodes.restarts import state
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.members import members_of
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    """Return a replica set with one database. Node 1 is the primary."""
    nodes = MemorySet()
    nodes.run(3.0)
    nodes.nodes[1].admin("create-db d t", "use-db d t", "set k 1")
    nodes.run(1.0)
    return nodes


def whole(nodes: MemorySet, me: int) -> bool:
    return not nodes.members[me].voter.identity.hard_state.incomplete


@pytest.mark.parametrize("log", ["empty", "shortened"])
def test_a_node_that_lost_entries_catches_up_and_counts_as_complete_again(
    three: MemorySet, log: str
) -> None:
    older = three.disks[3].copy() if log == "shortened" else SimulatedFiles()
    three.nodes[1].admin("use-db d t", "set k 2", "set l 3")
    three.run(1.0)
    # A node records the end of its log at the latest when a new epoch starts, so force an election.
    three.members[1].voter.election.step_down()
    three.run(3.0)
    three.kill(3)
    three.disks[3] = older
    three.restart(3)
    assert not whole(three, 3)
    three.run(5.0)
    assert whole(three, 3)
    assert members_of(three, 3) == members_of(three, 1) == [1, 2, 3]
    assert state(three.nodes[3]) == state(three.nodes[1])
    assert three.nodes[3].oplog.last == three.nodes[1].oplog.last


@pytest.mark.parametrize("log", ["empty", "shortened"])
@pytest.mark.many_cases
def test_a_node_that_lost_a_committed_write_cannot_elect_a_primary_without_it(
    three: MemorySet, log: str
) -> None:
    """Only nodes 1 and 3 have a write. Then node 3 loses the write, and node 1 goes down."""
    older = three.disks[3].copy() if log == "shortened" else SimulatedFiles()
    three.isolate(2)
    three.run(1.5)
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    assert three.members[1].replica.committed == three.nodes[1].oplog.last.index
    three.members[3].voter.save(reached=three.nodes[3].oplog.durable)
    for me in (1, 3):
        three.kill(me)
    three.disks[3] = older
    three.cut.clear()
    three.restart(3)
    three.run(20.0)
    now = three.clock.seconds()
    assert not any(three.members[me].voter.election.machine.serves(now) for me in (2, 3))
    three.restart(1)
    three.run(10.0)
    assert three.primary() == 1
    for me in three.ids:
        assert three.nodes[me].node.core.catalogue.by_name[b"d"].value(b"k") == b"2"
        assert whole(three, me)


def test_truncating_a_divergent_tail_does_not_mark_the_log_as_incomplete(three: MemorySet) -> None:
    three.isolate(1)
    three.nodes[1].admin("use-db d t", *(f"set k {number}" for number in range(20)))
    three.members[1].voter.save(reached=three.nodes[1].oplog.durable)
    reached = three.nodes[1].oplog.last.index
    three.run(5.0)
    three.heal()
    three.run(5.0)
    assert three.nodes[1].oplog.last.index < reached
    assert three.nodes[1].oplog.last == three.nodes[three.primary()].oplog.last
    three.kill(1)
    three.restart(1)
    assert whole(three, 1)
    three.run(5.0)
    assert 1 in three.secondaries()


def test_a_node_that_restarts_with_its_whole_log_is_not_marked_as_incomplete(
    three: MemorySet,
) -> None:
    for me in three.ids:
        three.members[me].voter.save(reached=three.nodes[me].oplog.durable)
        three.kill(me)
        three.restart(me)
        assert whole(three, me)
        three.run(5.0)
    assert len(three.secondaries()) == 2


# -- a whole data directory that is restored from an old copy --------------------------------------


def put_back(nodes: MemorySet, me: int, older: tuple[SimulatedFiles, SimulatedFiles]) -> None:
    """Restart a killed node from an old copy of its files, which show no sign of the loss."""
    nodes.files[me], nodes.disks[me] = older
    nodes.restart(me)
    assert whole(nodes, me)


def notices(nodes: MemorySet, me: int) -> None:
    """Advance the clock just until the node marks its log as incomplete."""
    for _ in range(100):
        nodes.run(0.001)
        if not whole(nodes, me):
            return
    pytest.fail("it takes what it has for all")


def test_the_primary_tells_a_restored_node_that_it_has_lost_acknowledged_entries(
    three: MemorySet,
) -> None:
    """Only nodes 1 and 3 have a write. Node 3 is restored without it, and then node 1 is killed."""
    older = three.files[3].copy(), three.disks[3].copy()
    three.isolate(2)
    three.run(1.5)
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    assert three.members[1].replica.committed == three.nodes[1].oplog.last.index
    three.kill(3)
    # The primary is killed before node 3 has caught up, as could happen with a long log.
    put_back(three, 3, older)
    notices(three, 3)
    assert three.members[1].replica.node_state.is_primary
    assert 3 in three.members[1].voter.incomplete
    three.kill(1)
    assert three.nodes[3].oplog.last < three.nodes[1].oplog.last
    three.cut.clear()
    three.heal()
    three.run(20.0)
    now = three.clock.seconds()
    assert not any(three.members[me].voter.election.machine.serves(now) for me in (2, 3))
    three.restart(1)
    three.run(10.0)
    assert three.primary() == 1
    for me in three.ids:
        assert three.nodes[me].node.core.catalogue.by_name[b"d"].value(b"k") == b"2"
        assert whole(three, me)


def test_a_restored_node_catches_up_and_counts_again_without_new_writes(three: MemorySet) -> None:
    older = three.files[3].copy(), three.disks[3].copy()
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    three.kill(3)
    put_back(three, 3, older)
    notices(three, 3)
    three.run(5.0)
    assert whole(three, 3)
    assert three.nodes[3].oplog.last == three.nodes[1].oplog.last
    assert three.members[1].replica.node_state.is_primary
    assert not three.members[1].voter.incomplete


def test_a_former_primary_also_tells_a_restored_node_that_it_has_lost_entries(
    three: MemorySet,
) -> None:
    older = three.files[3].copy(), three.disks[3].copy()
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    three.kill(3)
    three.members[1].voter.election.step_down(2)
    three.run(3.0)
    assert three.primary() == 2
    # Cut node 3 off from the new primary, which never received node 3's acknowledgements. Node 3
    # must still learn that it has lost entries.
    three.cut |= {(2, 3), (3, 2)}
    put_back(three, 3, older)
    three.run(0.5)
    assert not whole(three, 3)
    three.heal()
    three.run(5.0)
    assert whole(three, 3)
    assert three.nodes[3].oplog.last == three.nodes[2].oplog.last


def test_a_member_detects_by_itself_that_its_files_were_restored_from_a_copy(
    three: MemorySet,
) -> None:
    """The only other node that has the write is down, so no node can report the loss to node 3."""
    three.files[3].made = 1
    three.members[3].voter.identity.write()
    older = three.files[3].copy(), three.disks[3].copy()
    older[0].made = 2
    three.isolate(2)
    three.run(1.5)
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    assert three.members[1].replica.committed == three.nodes[1].oplog.last.index
    three.kill(3)
    three.kill(1)
    three.files[3], three.disks[3] = older
    three.cut.clear()
    three.restart(3)
    assert not whole(three, 3)
    three.run(20.0)
    now = three.clock.seconds()
    assert not any(three.members[me].voter.election.machine.serves(now) for me in (2, 3))
    three.restart(1)
    three.run(10.0)
    assert three.primary() == 1
    for me in three.ids:
        assert three.nodes[me].node.core.catalogue.by_name[b"d"].value(b"k") == b"2"
        assert whole(three, me)
    # An ordinary restart does not mark the log again, because the files were not copied.
    three.kill(3)
    three.restart(3)
    assert whole(three, 3)
