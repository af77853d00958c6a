"""A replica set recovers by itself from full disks, stalls and partitions."""

from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.cluster.full_sync.messages import SyncData
from tests.support.memory_sets.quiet_set import QuietSet

OK = "ok \n"
FULL = "error storage unavailable: No space left on device \n"


def formed(size: int = 3, **settings: object) -> QuietSet:
    nodes = QuietSet(size, **settings)
    assert nodes.form() == 1
    nodes.ask(1, "create-db d t", "use-db d t", "set k 0")
    nodes.run(1.0)
    return nodes


def write(nodes: QuietSet, place: int) -> str:
    return nodes.ask(place, "use-db d t", f"set k {place}")[-1]


def set_room(nodes: QuietSet, room: int | None) -> None:
    for node in nodes.nodes.values():
        node.disk.room = room


@pytest.mark.parametrize(("seed", "primaries"), [(1, []), (2, [1]), (3, [1]), (4, [1]), (5, [])])
def test_no_other_node_is_elected_while_all_disks_are_full(seed: int, primaries: list[int]) -> None:
    """The primary stays, unless it steps down before the secondaries report their full disks."""
    nodes = formed(seed=seed)
    set_room(nodes, 0)
    write(nodes, 1)
    nodes.run(5.0)
    assert (nodes.epochs(), nodes.primaries()) == ([1, 1, 1], primaries)
    assert [write(nodes, place) for place in nodes.places] == [FULL] * 3
    set_room(nodes, None)
    nodes.run(2.0)
    assert [write(nodes, place) for place in nodes.places] == [OK] * 3


def test_nodes_that_start_on_full_disks_hold_no_elections() -> None:
    nodes = formed()
    set_room(nodes, 0)
    write(nodes, 1)
    nodes.run(0.1)
    for node in nodes.running():
        node.crash()
    nodes.start()
    nodes.run(5.0)
    assert [node.member.voter.epoch.number for node in nodes.running()] == [1, 1, 1]
    assert write(nodes, 1) == FULL
    set_room(nodes, None)
    nodes.run(4.0)
    assert write(nodes, 1) == OK


def test_a_full_sync_with_room_for_its_marker_only_does_not_end_the_process() -> None:
    nodes = formed()
    node = nodes.nodes[2]
    node.disk.room = 8
    nodes.ask(2, "full-sync")
    nodes.run(1.0)
    assert node.running
    node.disk.room = None
    nodes.run(12.0)
    assert (node.core.counters.full_syncs, write(nodes, 2)) == (1, OK)


@pytest.mark.parametrize("durability", ["interval", "disk"])
def test_all_members_count_again_after_all_have_lost_power(durability: str) -> None:
    nodes = formed(durability=durability)
    for node in nodes.running():
        node.crash()
        node.member.voter.identity.save(boot="an earlier one")
    nodes.start()
    incomplete = [bool(node.member.voter.incomplete) for node in nodes.running()]
    assert incomplete == [durability != "disk"] * 3
    nodes.run(5.0)
    assert not any(node.member.voter.incomplete for node in nodes.running())


def test_two_primaries_elected_without_a_quorum_become_one_after_the_partition() -> None:
    nodes = formed(2, election_quorum="none")
    nodes.network.cut |= {(1, 2), (2, 1)}
    nodes.run(8.0)
    assert [write(nodes, place) for place in nodes.primaries()] == [OK, OK]
    nodes.network.heal()
    nodes.until(nodes.is_formed)
    assert sum(node.core.counters.tails_cut for node in nodes.running()) == 1


def test_empty_nodes_that_have_formed_a_second_replica_set_are_reported() -> None:
    nodes = QuietSet(5, election_quorum="auto")
    nodes.network.cut |= {pair for a in (1, 2, 3) for b in (4, 5) for pair in ((a, b), (b, a))}
    nodes.start()
    nodes.run(6.0)
    with capturedLogs() as events:
        nodes.network.heal()
        nodes.run(8.0)
    assert len(nodes.primaries()) == 2
    assert any("belongs to another replica set" in formatEvent(event) for event in events)


def test_a_full_sync_begins_again_at_once_after_missed_heartbeats() -> None:
    nodes = formed(max_oplog_bytes=20_000)
    nodes.nodes[3].crash()
    for _ in range(4):
        nodes.ask(1, "use-db d t", "set k " + "x" * 2_000)
    nodes.nodes[1].snapshot()
    nodes.run(1.0)
    nodes.start(3)
    member, held = nodes.nodes[3].member, list[Any]()
    received = member.received

    def stall(connection: Any, message: Any) -> None:
        if held or isinstance(message, SyncData):
            held.append((connection, message))
        else:
            received(connection, message)

    member.received = stall
    nodes.until(lambda: held)
    nodes.run(1.05)
    del member.received
    for connection, message in held:
        received(connection, message)
    nodes.until(nodes.is_formed, 5.0)


def test_a_node_whose_admission_was_undone_by_a_failover_joins_again() -> None:
    nodes = QuietSet(4, durability="interval", election_quorum="auto")
    nodes.start(1)
    nodes.until(nodes.primaries)
    nodes.start(2, 3)
    # This timing lets the new node reach the primary before the others elect a new one.
    nodes.run(3.25)
    nodes.network.cut |= {(1, 2), (1, 3)}
    for secondary in (2, 3):
        nodes.network.drop(1, secondary)
    nodes.start(4)
    nodes.until(lambda: nodes.nodes[4].member.peers.is_member)
    # The new node must have an entry that the next primary lacks.
    logs = {number: node.core.journal.oplog for number, node in nodes.nodes.items()}
    nodes.until(lambda: logs[4].last.index > logs[2].last.index)
    nodes.nodes[1].crash()
    while not nodes.nodes[4].node.core.counters.tails_cut:
        assert nodes.clock.seconds() < 20.0
        nodes.run(0.0001)
    assert not nodes.nodes[4].member.voter.identity.hard_state.left
    nodes.run(5.0)
    assert 4 in nodes.nodes[2].member.peers.members
