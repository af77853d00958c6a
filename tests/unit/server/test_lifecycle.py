"""The parts of a node share one lifecycle."""

from unittest.mock import Mock, call

from nuntwist.base.lifecycle import NodePart
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.plugins import set_with


def test_each_part_of_a_node_is_listed() -> None:
    memory_node = MemoryNode()
    node = memory_node.node
    owners = node.core, node, memory_node.application
    attributes = [value for owner in owners for value in vars(owner).values()]
    attributes.append(node.core.pipeline.changes.chunks)
    built = [part for part in attributes if isinstance(part, NodePart)]
    assert sorted(map(id, built)) == sorted(map(id, node.core.parts))


def test_a_listed_part_receives_each_event() -> None:
    nodes = set_with(lambda me: [])
    parts = {me: Mock(NodePart) for me in nodes.nodes}
    for me, part in parts.items():
        nodes.nodes[me].core.add_parts(part)
    former = nodes.primary()
    core = nodes.nodes[former].core
    core.start()
    nodes.members[former].status.step_down()
    nodes.clock.advance(5)
    core.stop()
    assert parts[former].mock_calls == [call.start(), call.step_down(), call.stop()]
    assert parts[nodes.primary()].mock_calls == [call.become_primary()]
