"""A node detects that its log lacks entries which it has acknowledged.

``test_shortened_logs.py`` tests the same in a replica set.
"""

import random
from types import SimpleNamespace

import pytest

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.membership.log_integrity import LogIntegrity
from nuntwist.cluster.hard_state import NodeIdentity
from tests.support.memory_nodes.simulated_files import SimulatedFiles


class Node:
    """A node whose log ends at log index 10."""

    def __init__(self) -> None:
        self.identity = NodeIdentity(SimulatedFiles(), random.Random(1))
        self.log = SimpleNamespace(members=b"{}", durable=10, last=Position(Epoch(4, 2), 10))
        self.integrity = LogIntegrity(self.identity, self.log, self.identity.save)

    @property
    def is_incomplete(self) -> bool:
        """Whether the hard state marks the log as incomplete."""
        return self.identity.hard_state.incomplete


@pytest.mark.parametrize(
    ("formed", "reached", "members", "incomplete"),
    [
        (7, 10, b"{}", False),
        (7, 11, b"{}", True),
        # The log is empty.
        (7, 0, None, True),
        # The node has never been in a replica set with other nodes.
        (0, 11, b"{}", False),
    ],
)
def test_a_log_that_ends_before_its_recorded_log_index_is_marked_as_incomplete(
    formed: int, reached: int, members: bytes | None, incomplete: bool
) -> None:
    node = Node()
    node.log.members = members
    node.identity.save(formed=formed, reached=reached)
    node.integrity.check_log()
    assert node.is_incomplete is incomplete
    # The recorded log index is lowered, so that the same loss is not detected twice.
    assert node.identity.hard_state.reached == (10 if incomplete else reached)


def test_truncating_the_log_lowers_the_recorded_log_index() -> None:
    node = Node()
    node.identity.save(reached=12)
    for durable, reached in ((10, 10), (9, 10)):
        node.log.durable = durable
        node.integrity.mark_truncated()
        assert node.identity.hard_state.reached == reached


def test_the_log_counts_as_complete_again_after_recovery() -> None:
    node = Node()
    node.identity.save(incomplete=True)
    node.integrity.recovered()
    assert not node.is_incomplete
