"""The nodes of a set compare their states while they run; a difference is an alarm."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from nuntwist.base.log_entry import KEY, VALUE, LogEntry
from nuntwist.database.database import MASK
from nuntwist.database.view import checksum, checksum_steps
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_nodes.backups import archive_of, backup, restore
from tests.support.memory_sets.memory_set import MemorySet

EVERY = 10.0
"""Seconds between two checks."""


def made(**changes: Any) -> tuple[MemorySet, LineConnection]:
    """A set whose states are compared often, and a client of its primary, node 1."""
    nodes = MemorySet(check_every=EVERY, **changes)
    nodes.run(2.0)
    assert nodes.primary() == 1
    client = nodes.nodes[1].admin("create-db d t", "use-db d t", "set k 1", "set l 1")
    nodes.run(0.2)
    return nodes, client


def corrupt(nodes: MemorySet, me: int, key: bytes = b"k", value: bytes | None = b"wrong") -> None:
    """Change what a node has in memory; with None the entry is lost."""
    database = nodes.nodes[me].node.catalogue.by_name[b"d"]
    shard = database.shards[hash(key) & MASK]
    if value is None:
        del shard[key]
        return
    entry: LogEntry = shard[key]
    shard[key] = (value, *entry[VALUE + 1 : KEY], key)  # type: ignore[assignment]  # of an LogEntry


def agreed(nodes: MemorySet, primary: int = 1) -> dict[int, int | None]:
    """Up to where the states of the secondaries are known to be equal to that of the primary."""
    return {
        me: nodes.members[primary].peers.progress[me].agreed for me in nodes.ids if me != primary
    }


def check(nodes: MemorySet) -> int:
    """Write, and let the next check be made and compared; gives its index.

    No state may differ after it.
    """
    primary = nodes.primary()
    nodes.nodes[primary].admin("use-db d t", "increment checks")
    nodes.run(EVERY + 0.1)
    last: int = nodes.nodes[primary].oplog.last.index
    assert len({checksum(nodes.nodes[me].node.catalogue, last) for me in nodes.ids}) == 1
    assert set(agreed(nodes, primary).values()) == {last}
    assert set(alarms(nodes)) == {0}
    return last


def alarms(nodes: MemorySet) -> list[int]:
    return [nodes.nodes[me].node.counters.states_differed for me in nodes.ids]


# -- nothing is wrong ------------------------------------------------------------------------------


@pytest.mark.many_cases
def test_there_is_a_check_only_if_anything_has_changed() -> None:
    nodes, _ = made()
    first = check(nodes)
    nodes.run(5 * EVERY)
    assert nodes.nodes[1].oplog.last.index == first
    assert check(nodes) == first + 2


@pytest.mark.many_cases
def test_whatever_is_done_all_states_are_equal() -> None:
    nodes, client = made()
    chance = random.Random(7)
    for number in range(300):
        key = f"k{chance.randrange(5)}"
        client.send(
            chance.choice(
                (f"set {key} {number}", f"remove {key}", "increment n", f"set-safe {key} 0 x")
            )
        )
        if number % 60 == 0:
            name = f"e{number}"
            nodes.nodes[1].admin(f"create-db {name} t arbiter", f"use-db {name} t", "set a b")
        if number % 90 == 0:
            nodes.nodes[2].admin("use-db d t", "create-user joe x", "set forwarded 1")
            nodes.run(0.1)
    nodes.nodes[1].admin("drop-db e60")
    archive = archive_of("e120", [("a", "restored", 3), ("$$token", "t", 0)])
    assert restore(nodes.nodes[1].admin(), archive, "force")[-1] == "ok "
    check(nodes)
    archive = backup(nodes.nodes[1])
    assert restore(nodes.nodes[1].admin(), archive, "force")[-1] == "ok "
    check(nodes)


def test_the_checksum_is_that_of_one_moment_though_writes_go_on() -> None:
    node = MemoryNode()
    client = node.admin("create-db d t", "use-db d t", *(f"set k{n} {n}" for n in range(50)))
    catalogue, last = node.node.catalogue, node.oplog.last.index
    before = checksum(catalogue, last)
    totals = []
    for number, total in enumerate(checksum_steps(catalogue, last)):
        client.send(f"remove k{number % 50}")
        client.send(f"set k{7 * number % 60} new")
        totals.append(total)
    assert totals[-1] == before != checksum(catalogue, node.oplog.last.index)
    assert not catalogue.by_name[b"d"].scans


@pytest.mark.parametrize("durability", ["os", "disk"])
@pytest.mark.many_cases
def test_the_state_is_that_of_the_set_after_a_failover(durability: str) -> None:
    nodes, client = made(durability=durability)
    check(nodes)
    nodes.isolate(1)
    for number in range(30):
        client.send(f"set k {number}")
    nodes.run(3.0)
    new = nodes.primary()
    assert set(agreed(nodes, new).values()) == {None}
    nodes.heal()
    nodes.run(3.0)
    check(nodes)


def test_a_node_that_starts_again_is_compared_again() -> None:
    nodes, _ = made()
    check(nodes)
    nodes.kill(3)
    nodes.nodes[1].admin("use-db d t", "set k 2")
    nodes.run(EVERY)
    nodes.restart(3)
    nodes.run(1.0)
    check(nodes)


# -- one differs -----------------------------------------------------------------------------------


@pytest.mark.parametrize("value", [b"wrong", None])
def test_a_state_that_differs_is_an_alarm_and_a_full_sync_replaces_it(value: bytes | None) -> None:
    nodes, client = made()
    before = check(nodes)
    corrupt(nodes, 2, b"k", value)
    client.send("set l 2")
    with capturedLogs() as logged:
        nodes.run(EVERY)
        client.send("set l 3")
        nodes.run(EVERY)
    assert alarms(nodes) == [1, 0, 0]
    assert agreed(nodes) == {2: before, 3: nodes.nodes[1].oplog.last.index}
    (told,) = [formatEvent(event) for event in logged if event["log_level"] >= LogLevel.error]
    assert "the state of the node at node-2:3014 differs from that of this primary" in told
    assert "full-sync" in told
    text = nodes.nodes[1].admin().ask("cluster-state json").split(" ", 1)[1].split("\n")[0]
    assert [one["differs"] for one in json.loads(text)["replicas"]] == [False, True, False]
    # What the operator is told to do helps.
    operator = nodes.nodes[2].admin()
    operator.send("full-sync")
    nodes.run(2.0)
    assert operator.received() == "ok \n"
    assert nodes.nodes[2].node.counters.full_syncs == 1
    assert not nodes.members[2].voter.identity.hard_state.incomplete
    nodes.nodes[1].node.counters.states_differed = 0
    check(nodes)


def test_a_full_sync_is_for_a_secondary_that_has_a_primary() -> None:
    nodes, client = made()
    assert client.ask("full-sync") == (
        "error this node is the primary: send full-sync to a secondary \n"
    )
    nodes.isolate(2)
    nodes.run(3.0)
    assert nodes.nodes[2].admin().ask("full-sync") == "error this node follows no primary \n"
    assert MemoryNode().admin().ask("full-sync").startswith("error this node is alone")


@pytest.mark.parametrize("dropped", [False, True])
@pytest.mark.many_cases
def test_no_value_goes_back_with_a_full_sync(dropped: bool) -> None:
    nodes, client = made()
    node, threads = nodes.nodes[2], nodes.threads[2]
    watcher = node.tcp()
    for command in ("use-db d t", "watch n"):
        assert watcher.ask(command) == "ok \n"
    # The new state has to wait for a snapshot, while writes go on.
    threads.hold = True
    node.node.snapshots.take_changed()
    assert node.admin().ask("full-sync") == "ok \n"
    for step in range(100):
        client.send("increment n")
        nodes.run(0.001)
        if dropped and step == 0:
            nodes.pipes[1, 2].end()
            nodes.pipes[2, 1].end()
            nodes.connect(1, 2)
    threads.hold = False
    while threads.busy:
        threads.run_one()
    nodes.run(1.0)
    assert node.node.counters.full_syncs == 1
    events = [line.split() for line in watcher.received().splitlines()]
    values = [int(value) for word, _, value, *_ in events if word == "changed"]
    assert values == sorted(values)
    assert values[-1] == 100
    check(nodes)
