"""A single node runs as a replica set with one member, and its clients notice no difference."""

import errno
import random
from dataclasses import replace

import pytest
from twisted.internet.defer import execute
from twisted.logger import capturedLogs, formatEvent

from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.server.replicas import BullyReplicas, World
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import MemoryNode
from tests.simulation.node import SimulatedNode, address_of
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.quiet_set import QuietSet


def test_a_node_alone_is_primary_at_once_logs_nothing_and_accepts_no_peers() -> None:
    node = MemoryNode()
    assert node.core.replica_set.not_serving() is None
    assert (node.oplog.count, node.timers(), node.replicas.accept_peer) == (0, [], None)


def test_a_linearizable_read_succeeds_on_an_empty_log() -> None:
    admin = MemoryNode().admin("use-db $admin nun-pwd", "read-concern linearizable")
    assert admin.ask("get k") == "value <Empty>\nok \n"


def test_a_node_alone_does_not_start_if_it_cannot_persist_its_epoch() -> None:
    node, files, rng = MemoryNode(in_set=True), SimulatedFiles(), random.Random(1)
    world = World(rng, lambda address: None, "", bytes, execute)
    replicas = BullyReplicas(
        NodeConfig(), node.node, NodeIdentity(files, rng), files, node.clock, world
    )
    files.failing["sync"] = errno.EIO
    with pytest.raises(StartError, match=r"^The epoch cannot be stored: Input/output error\.$"):
        replicas.start()


def test_writes_that_wait_for_a_flush_are_committed_before_the_node_stops() -> None:
    threads = Threads()
    node = MemoryNode(FileOplog(SimulatedFiles(), 1, threads, durability="disk"))
    admin = node.admin("create-db d t", "use-db d t")
    threads.hold = True
    admin.send("set a 1")
    admin.send("set b 1")
    node.replicas.flush().addCallback(lambda _: node.replicas.stop())
    while threads.busy:
        threads.run_one()
    assert node.core.pipeline.journal.committed == node.oplog.last.index == 3


def _give_data(node: SimulatedNode) -> None:
    alone = MemoryNode(FileOplog(node.disk, 1))
    alone.admin("create-db d t", "use-db d t", "set k kept")
    NodeIdentity(node.identity_files, random.Random(1)).raise_epoch(alone.oplog.last.epoch)


def test_a_node_keeps_its_data_if_an_empty_node_is_named_as_the_only_primary() -> None:
    nodes = QuietSet(2, election=address_of(2))
    _give_data(nodes.nodes[1])
    with capturedLogs() as events:
        nodes.start()
        nodes.run(10.0)
    assert nodes.ask(1, "use-db d t", "get k")[-1] == "value kept\nok \n"
    assert sum("so this node does not join" in formatEvent(event) for event in events) == 1
    assert any("NUN_ELECTION must allow this node" in formatEvent(event) for event in events)


@pytest.mark.parametrize("has_data", [True, False])
def test_a_former_lone_node_joins_a_replica_set_only_if_it_has_no_data(has_data: bool) -> None:
    nodes = QuietSet()
    first, in_set = nodes.nodes[1], nodes.nodes[1]._config
    first._config = replace(in_set, replicate_addresses=())
    nodes.start(1)
    if has_data:
        nodes.ask(1, "create-db d t", "use-db d t", "set k own")
    first.crash()
    first._config = in_set
    nodes.start(2, 3)
    nodes.run(5.0)
    nodes.ask(2, "create-db d t", "use-db d t", "set k other")
    for _ in range(2):
        nodes.start(1)
        nodes.run(5.0)
        nodes.ask(nodes.primaries()[-1], f"join {address_of(1)}")
        nodes.run(2.0)
        value = "own" if has_data else "other"
        assert nodes.ask(1, "use-db d t", "get k")[-1] == f"value {value}\nok \n"
        first.crash()


def test_a_node_keeps_its_data_if_the_empty_nodes_of_its_new_replica_set_start_first() -> None:
    nodes = QuietSet()
    _give_data(nodes.nodes[1])
    nodes.start(2, 3)
    nodes.run(5.0)
    with capturedLogs() as events:
        nodes.start(1)
        nodes.run(5.0)
        nodes.ask(2, "create-db d t")
        nodes.run(2.0)
    assert sum("so this node does not join" in formatEvent(event) for event in events) == 1
    nodes.nodes[1].crash()
    nodes.start(1)
    nodes.run(5.0)
    for place in (2, 3):
        nodes.nodes[place].crash()
        nodes.nodes[place].disk, nodes.nodes[place].identity_files = (
            SimulatedFiles(),
            SimulatedFiles(),
        )
    nodes.start(2, 3)
    nodes.until(nodes.is_formed)
    assert nodes.ask(3, "use-db d t", "get k")[-1] == "value kept\nok \n"


def test_the_default_write_concern_starts_no_timer_on_a_node_alone() -> None:
    threads = Threads()
    node = MemoryNode(FileOplog(SimulatedFiles(), 1, threads, durability="disk"))
    admin = node.admin("create-db d t", "use-db d t")
    assert admin.ask("write-concern") == "write-concern majority 5000\nok \n"
    # The write does not time out, however long the disk takes.
    threads.hold = True
    assert admin.ask("set k v\nget k") == ""
    assert node.timers() == []
    while threads.busy:
        threads.run_one()
    node.settle()
    assert admin.received() == "ok \nvalue v\nok \n"
