"""Resolved conflicts are removed after a retention time; open ones wait for an arbiter."""

from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.core.operations.writes import conflicts
from nuntwist.core.operations.writes.conflicts import DecidedConflicts
from nuntwist.testing import MemoryNode
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture(autouse=True)
def short_retention(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conflicts, "RESOLVED_SECONDS", 600.0)


def removing(node: Any, clock: Any) -> DecidedConflicts:
    """Start the service that removes a node's resolved conflicts."""
    decided = DecidedConflicts(node.core.writer, node.core.node_state, node.core.catalogue, clock)
    decided.startService()
    return decided


def decide(arbiter: Any) -> None:
    """Resolve every conflict that the arbiter has received."""
    for message in arbiter.received():
        if not message.startswith("resolve "):
            continue
        _, number, database, version, key = message.split(" ")[:5]
        arbiter.send(f"resolve {number} {database} {key} {version} decided")


@pytest.mark.many_cases
def test_resolved_conflicts_are_removed_after_the_retention_time() -> None:
    node = MemoryNode()
    removing(node.node, node.clock)
    client, arbiter = node.admin("create-db d t arbiter", "use-db d t", "set k 1"), node.ws()
    arbiter.ask("use-db d t; arbiter")
    client.ask("set-safe k -5 a")
    node.clock.advance(1e4)
    assert "$conflicts_k_" in client.ask("debug pending-conflicts")
    decide(arbiter)
    node.clock.advance(590.0)
    assert "$conflicts_k_" in client.ask("keys")
    node.clock.advance(20.0)
    assert client.ask("keys") == "keys ,$$token,$connections,k\nok \n"
    assert client.ask("get-safe k") == "value-version 1 decided\nok \n"


def test_many_resolved_conflicts_are_removed_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conflicts, "AT_ONCE", 3)
    node = MemoryNode()
    client, arbiter = node.admin("create-db d t arbiter", "use-db d t"), node.ws()
    arbiter.ask("use-db d t; arbiter")
    for number in range(4):
        client.ask(f"set k{number} 1\nset-safe k{number} -5 a")
        decide(arbiter)
    node.clock.advance(700.0)
    removing(node.node, node.clock)
    left = []
    for _ in range(2):
        node.clock.advance(1.0)
        left.append(len(node.core.catalogue.by_name[b"d"].resolved))
    assert left == [1, 0]


def test_the_check_stops_at_the_first_recent_conflict(monkeypatch: pytest.MonkeyPatch) -> None:
    node = MemoryNode()
    client = node.admin("create-db d t arbiter", "use-db d t")
    arbiter = node.ws()
    arbiter.ask("use-db d t; arbiter")
    for number in range(5):
        client.ask(f"set k{number} 1\nset-safe k{number} -5 a")
        decide(arbiter)
        node.clock.advance(100.0)
    database = node.core.catalogue.by_name[b"d"]
    recent = list(database.resolved)[1:]
    # Simulate a restart: a snapshot loads the keys in any order, and they are sorted afterwards.
    database.resolved = dict.fromkeys(reversed(database.resolved))
    database.sort_by_age()
    look_up = Mock(wraps=conflicts._milliseconds)
    monkeypatch.setattr(conflicts, "_milliseconds", look_up)
    monkeypatch.setattr(conflicts, "RESOLVED_SECONDS", 450.0)
    removing(node.node, node.clock)
    node.clock.advance(1.0)
    assert list(database.resolved) == recent
    assert look_up.call_count == 2


def test_the_removal_of_resolved_conflicts_reaches_all_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conflicts, "RESOLVED_SECONDS", 5.0)
    nodes = MemorySet()
    nodes.run(2.0)
    decided = [removing(node.node, nodes.clock) for node in nodes.nodes.values()]
    client = nodes.nodes[1].admin("create-db d t arbiter", "use-db d t", "set k 1")
    nodes.run(0.5)
    arbiter = nodes.nodes[3].ws()
    arbiter.ask("use-db d t; arbiter")
    nodes.run(0.1)
    client.send("set-safe k -5 mine")
    nodes.run(0.1)
    decide(arbiter)
    nodes.run(0.1)
    databases = [node.core.catalogue.by_name[b"d"] for node in nodes.nodes.values()]
    assert [len(database.resolved) for database in databases] == [1, 1, 1]
    nodes.run(7.0)
    assert [len(database.resolved) for database in databases] == [0, 0, 0]
    for one in decided:
        one.stopService()
