"""A node that comes back under its own id with less than it had acknowledged is a new member: its
vote and its acknowledgements do not count until the primary has given it all again."""

from __future__ import annotations

import pytest

from nuntwist.storage.files import MemoryFiles
from tests.support.memory_nodes.restarts import state
from tests.support.memory_sets.members import members_of
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    """A set with a database, whose primary is node 1."""
    nodes = MemorySet()
    nodes.run(3.0)
    nodes.nodes[1].admin("create-db d t", "use-db d t", "set k 1")
    nodes.run(1.0)
    return nodes


def whole(nodes: MemorySet, me: int) -> bool:
    return not nodes.members[me].voter.identity.hard_state.incomplete


@pytest.mark.parametrize("log", ["empty", "shortened"])
def test_it_is_given_all_again_and_counts_then(three: MemorySet, log: str) -> None:
    older = three.disks[3].copy() if log == "shortened" else MemoryFiles()
    three.nodes[1].admin("use-db d t", "set k 2", "set l 3")
    three.run(1.0)
    # What it has is noted with the next epoch at the latest.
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
def test_it_elects_nobody_who_lacks_what_it_has_lost(three: MemorySet, log: str) -> None:
    """Node 2 has missed a write that 1 and 3 have; 3 loses it, and 1 is gone."""
    older = three.disks[3].copy() if log == "shortened" else MemoryFiles()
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
        assert three.nodes[me].node.catalogue.by_name[b"d"].value(b"k") == b"2"
        assert whole(three, me)


def test_a_tail_that_was_cut_off_is_not_missed(three: MemorySet) -> None:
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


def test_a_node_with_all_it_had_is_whole(three: MemorySet) -> None:
    for me in three.ids:
        three.members[me].voter.save(reached=three.nodes[me].oplog.durable)
        three.kill(me)
        three.restart(me)
        assert whole(three, me)
        three.run(5.0)
    assert len(three.secondaries()) == 2


# -- a whole data directory that was put back from an old copy ------------------------------------


def put_back(nodes: MemorySet, me: int, older: tuple[MemoryFiles, MemoryFiles]) -> None:
    """Start a node that was killed with an old copy of all its files; by them it lacks nothing."""
    nodes.files[me], nodes.disks[me] = older
    nodes.restart(me)
    assert whole(nodes, me)


def notices(nodes: MemorySet, me: int) -> None:
    """Let time go by until a node knows that it lacks something, and no longer."""
    for _ in range(100):
        nodes.run(0.001)
        if not whole(nodes, me):
            return
    pytest.fail("it takes what it has for all")


def test_its_primary_knows_what_it_had_acknowledged(three: MemorySet) -> None:
    """Node 2 has missed a write that 1 and 3 have; 3 is restored without it, and then 1 is lost."""
    older = three.files[3].copy(), three.disks[3].copy()
    three.isolate(2)
    three.run(1.5)
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    assert three.members[1].replica.committed == three.nodes[1].oplog.last.index
    three.kill(3)
    # What the primary sends takes its time, as a long log would.
    put_back(three, 3, older)
    notices(three, 3)
    assert three.members[1].primary.leads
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
        assert three.nodes[me].node.catalogue.by_name[b"d"].value(b"k") == b"2"
        assert whole(three, me)


def test_it_is_given_all_again_in_a_quiet_set(three: MemorySet) -> None:
    older = three.files[3].copy(), three.disks[3].copy()
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    three.kill(3)
    put_back(three, 3, older)
    notices(three, 3)
    three.run(5.0)
    assert whole(three, 3)
    assert three.nodes[3].oplog.last == three.nodes[1].oplog.last
    assert three.members[1].primary.leads
    assert not three.members[1].voter.incomplete


def test_a_deposed_primary_remembers_it_too(three: MemorySet) -> None:
    older = three.files[3].copy(), three.disks[3].copy()
    three.nodes[1].admin("use-db d t", "set k 2")
    three.run(1.0)
    three.kill(3)
    three.members[1].voter.election.step_down(2)
    three.run(3.0)
    assert three.primary() == 2
    # The new primary was never told anything by node 3.
    three.cut |= {(2, 3), (3, 2)}
    put_back(three, 3, older)
    three.run(0.5)
    assert not whole(three, 3)
    three.heal()
    three.run(5.0)
    assert whole(three, 3)
    assert three.nodes[3].oplog.last == three.nodes[2].oplog.last


def test_a_restored_member_knows_it_by_itself(three: MemorySet) -> None:
    """The only other node with a write is down, so nobody could tell."""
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
        assert three.nodes[me].node.catalogue.by_name[b"d"].value(b"k") == b"2"
        assert whole(three, me)
    # Its files are where they were.
    three.kill(3)
    three.restart(3)
    assert whole(three, 3)
