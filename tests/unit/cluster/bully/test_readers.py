"""Readers replicate the log, serve reads and forward writes.

They never count towards a majority.
"""

import json
import random

import pytest

from nuntwist.base.log_entry import Epoch
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.errors import CommandError, ConfigError, StartError
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.members import members_of
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def nodes() -> MemorySet:
    """Return a replica set with the members 1 to 3, the readers 4 and 5, and a database."""
    created = MemorySet(readers=2)
    created.run(2.0)
    created.nodes[1].admin("create-db d t")
    created.run(0.1)
    return created


def ask(nodes: MemorySet, me: int, command: str) -> str:
    client = nodes.nodes[me].admin("use-db d t")
    client.received()
    client.send(command)
    nodes.run(0.1)
    return client.received()


def test_a_reader_forwards_and_serves_through_a_failover(nodes: MemorySet) -> None:
    ask(nodes, 4, "set k 1")
    assert "value 1" in ask(nodes, 5, "get k")
    nodes.kill(1)
    nodes.run(3.0)
    ask(nodes, 4, "set k 2")
    assert "value 2" in ask(nodes, 5, "get k")
    assert members_of(nodes, nodes.primary()) == [1, 2, 3]
    assert nodes.members[5].status.not_serving() is None


def test_readers_give_a_primary_neither_a_majority_nor_a_lease(nodes: MemorySet) -> None:
    nodes.kill(2)
    nodes.kill(3)
    committed = nodes.members[1].primary.committed
    ask(nodes, 1, "set k 1")
    assert nodes.members[4].replica.last == nodes.members[1].replica.last
    assert nodes.members[1].primary.committed == committed
    nodes.run(5.0)
    assert [nodes.members[me].peers.primary for me in (1, 4, 5)] == [None] * 3


def test_a_reader_does_not_return_to_a_deposed_primary(nodes: MemorySet) -> None:
    reader = nodes.members[4]
    stale = reader.peers.hellos[1]
    nodes.members[1].status.step_down()
    nodes.run(1.0)
    nodes.kill(nodes.primary())
    reader.received(reader.peers.connections[1], stale)
    assert reader.peers.primary is None


def test_readers_without_a_member_create_no_replica_set() -> None:
    nodes = MemorySet(size=1, readers=2)
    nodes.kill(1)
    nodes.run(10.0)
    assert [nodes.members[me].peers.set_id for me in (2, 3)] == [0, 0]


def test_a_reader_that_hangs_delays_no_hand_over_and_is_forgotten(nodes: MemorySet) -> None:
    nodes.isolate(4)
    ask(nodes, 1, "set k 1")
    assert nodes.members[1].status.pending_count() == 0
    done = nodes.members[1].hand_over.run()
    nodes.run(0.2)
    assert done.called
    assert nodes.primary() != 1
    nodes.run(2.0)
    assert all(4 not in nodes.members[me].peers.progress for me in (1, 2, 3))


@pytest.mark.parametrize("me", [1, 4])
def test_the_json_status_shows_the_reader_role_but_the_classic_status_does_not(
    nodes: MemorySet, me: int
) -> None:
    state = json.loads(
        ask(nodes, me, "cluster-state json").split("cluster-state-json ")[1].split("\n")[0]
    )
    roles = [(one["role"], one["member"]) for one in state["replicas"]]
    assert roles[:4] == [("Primary", True), *[("Secondary", True)] * 2, ("Reader", False)]
    assert "Reader" not in ask(nodes, me, "cluster-state")


def test_a_reader_cannot_be_joined_and_holds_no_election(nodes: MemorySet) -> None:
    assert "is a reader" in ask(nodes, 1, "join node-4:3014")
    with pytest.raises(CommandError, match="is a reader"):
        nodes.members[4].status.force_election()


@pytest.mark.parametrize(("first", "says"), [(False, "to a member"), (True, "to a reader")])
def test_a_data_directory_cannot_change_between_member_and_reader(first: bool, says: str) -> None:
    files = SimulatedFiles()
    for _ in range(2):
        identity = NodeIdentity(files, random.Random(1))
        identity.record_role(first)
        identity.raise_epoch(Epoch(1, 1))
    with pytest.raises(StartError, match=says):
        NodeIdentity(files, random.Random(1)).record_role(not first)


def test_the_reader_role_is_refused_without_a_replica_set() -> None:
    with pytest.raises(ConfigError, match="no replica set is named"):
        NodeConfig(role="reader")
