"""A member is killed during a full sync, or loses its log and snapshots."""

import random

import pytest
from twisted.internet.defer import execute

from nuntwist.cluster.full_sync.state_file import NAME
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.server.replicas import BullyReplicas, World
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.quiet_set import QuietSet


@pytest.mark.parametrize("file", [NAME + ".new", NAME])
def test_a_member_killed_during_a_full_sync_can_still_help_to_replace_the_primary(
    file: str,
) -> None:
    nodes = QuietSet(write_concern="majority")
    primary = nodes.form()
    nodes.ask(primary, "create-db d t", "use-db d t", "set k kept")
    node = nodes.nodes[2]
    node.process.run(node.core.replica_set.full_sync)
    while file not in node.disk.names():
        assert nodes.clock.seconds() < 10.0
        nodes.run(0.0001)
    node.crash()
    nodes.nodes[primary].crash()
    nodes.start(2)
    nodes.run(5.0)
    assert nodes.ask(2, "use-db d t", "set new 1", "get k")[-2:] == ["ok \n", "value kept\nok \n"]


def test_a_full_sync_is_not_visible_after_a_restart_until_it_is_committed() -> None:
    nodes = QuietSet(write_concern="majority")
    nodes.ask(nodes.form(), "create-db d t")
    node = nodes.nodes[2]
    node.process.run(node.core.replica_set.full_sync)
    while NAME not in node.disk.names():
        assert nodes.clock.seconds() < 10.0
        nodes.run(0.0001)
    for one in nodes.running():
        one.crash()
    nodes.start(2)
    assert node.core.pipeline.journal.visible < node.oplog.base


def test_a_member_that_lost_its_log_creates_no_replica_set_while_the_others_are_down() -> None:
    nodes = QuietSet(write_concern="majority")
    nodes.ask(nodes.form(), "create-db d t", "use-db d t", "set k kept")
    for one in nodes.running():
        one.crash()
    nodes.nodes[2].disk = SimulatedFiles()
    nodes.start(2)
    nodes.run(10.0)
    assert nodes.primaries() == []
    nodes.start(1, 3)
    nodes.until(nodes.is_formed)
    nodes.run(1.0)
    assert nodes.ask(2, "use-db d t", "get k")[-1] == "value kept\nok \n"


def test_a_member_that_lost_its_log_does_not_serve_if_it_is_started_alone() -> None:
    empty = MemoryNode(in_set=True)
    identity = NodeIdentity(SimulatedFiles(), random.Random(1))
    identity.save(formed=7)
    world = World(random.Random(1), lambda address: None, "", bytes, execute)
    BullyReplicas(NodeConfig(), empty.node, identity, SimulatedFiles(), empty.clock, world).start()
    empty.clock.advance(5.0)
    assert empty.node.core.replica_set.not_serving() == "no primary is known"
