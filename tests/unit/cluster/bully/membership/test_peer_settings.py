"""Members whose NUN_ELECTION differs."""

from unittest.mock import Mock

import pytest
from twisted.logger import capturedLogs, formatEvent

from tests.support.memory_sets.memory_set import MemorySet


def test_another_election_is_named_once_until_it_is_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nodes = MemorySet()
    nodes.run(5.0)
    assert nodes.primary() == 1
    nodes.kill(3)
    with monkeypatch.context() as patch, capturedLogs() as events:
        idle = Mock(make=lambda voter: Mock(number=0, primary=None, eligible=True))
        patch.setattr("nuntwist.server.replicas.find_election", lambda name: idle)
        nodes.fixed = "idle"
        nodes.restart(3)
        nodes.run(30.0)
    assert not [event for event in events if "log_failure" in event]
    lines = [line for line in map(formatEvent, events) if "NUN_ELECTION" in line]
    assert len(lines) == 4
    difference = "the node at node-1:3014 has NUN_ELECTION=bully, but this one has idle"
    assert difference in nodes.nodes[3].admin().ask("cluster-state json")
    nodes.kill(3)
    nodes.fixed = ""
    nodes.restart(3)
    nodes.run(5.0)
    assert [member.status.warnings() for member in nodes.members.values()] == [[], [], []]


def test_the_election_of_a_reader_does_not_matter() -> None:
    nodes = MemorySet(readers=1, fixed=1)
    nodes.kill(4)
    nodes.fixed = ""
    nodes.restart(4)
    nodes.run(5.0)
    assert not any(member.status.warnings() for member in nodes.members.values())
