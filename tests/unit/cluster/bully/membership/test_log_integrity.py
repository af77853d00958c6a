"""Whether a node's log has all that it has acknowledged, without a set around it; with one, see
``test_shortened_logs.py``."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.membership.log_integrity import LogIntegrity
from nuntwist.cluster.hard_state import Identity
from nuntwist.storage.files import MemoryFiles


class Node:
    """A node whose log ends at 10."""

    def __init__(self) -> None:
        self.identity = Identity(MemoryFiles(), random.Random(1))
        self.log = SimpleNamespace(members=b"{}", durable=10, last=Position(Epoch(4, 2), 10))
        self.integrity = LogIntegrity(self.identity, self.log, self.identity.save)

    @property
    def is_incomplete(self) -> bool:
        """As it is kept."""
        return self.identity.hard_state.incomplete


@pytest.mark.parametrize(
    ("formed", "reached", "members", "incomplete"),
    [
        (7, 10, b"{}", False),
        (7, 11, b"{}", True),
        # The log is empty.
        (7, 0, None, True),
        # It was never in a set of more than one.
        (0, 11, b"{}", False),
    ],
)
def test_a_log_that_is_shorter_than_it_was_is_incomplete(
    formed: int, reached: int, members: bytes | None, incomplete: bool
) -> None:
    node = Node()
    node.log.members = members
    node.identity.save(formed=formed, reached=reached)
    node.integrity.check_log()
    assert node.is_incomplete is incomplete
    # What is missing now is not missed once more.
    assert node.identity.hard_state.reached == (10 if incomplete else reached)


def test_what_is_cut_off_is_not_missed() -> None:
    node = Node()
    node.identity.save(reached=12)
    for durable, reached in ((10, 10), (9, 10)):
        node.log.durable = durable
        node.integrity.mark_truncated()
        assert node.identity.hard_state.reached == reached


def test_it_is_whole_when_its_primary_says_so() -> None:
    node = Node()
    node.identity.save(incomplete=True)
    node.integrity.recovered()
    assert not node.is_incomplete
