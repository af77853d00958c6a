"""Operating a replica set with a shared log: the commands, the status, and misconfigured nodes."""

from dataclasses import replace
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.server import replicas
from nuntwist.server.replicas import _set_options
from tests.simulation.clients.client import Request
from tests.simulation.node import address_of
from tests.support.memory_sets.engine_set import EngineSet

OK = "ok \n"


def formed(size: int = 2, readers: int = 0) -> EngineSet:
    nodes = EngineSet(size, readers)
    nodes.form()
    nodes.ask(1, "create-db d t")
    return nodes


def test_the_status_shows_lag_only_for_a_node_that_is_behind() -> None:
    nodes = formed(readers=1)
    nodes.engine.cut.add(3)
    for _ in range(12):
        nodes.ask(1, "use-db d t", "increment n")
        lags = [replica.lag for replica in nodes.nodes[1].node.core.replica_set.view().replicas]
        assert (lags[1] or 0) <= 1
    assert (lags[2] or 0) > 1


def test_each_replica_set_command_works_or_explains_its_refusal() -> None:
    nodes = formed(readers=1)
    for command in ("join node-9:3014", "leave node-2:3014"):
        assert "no list of members" in nodes.ask(1, command)[0]
    assert "is the primary" in nodes.ask(1, "full-sync")[0]
    assert "not the primary" in nodes.ask(3, "debug force-election")[0]
    assert nodes.ask(3, "full-sync") == [OK]
    for primary, command in ((1, "set-secoundary"), (2, "debug force-election")):
        nodes.until(nodes.is_formed)
        nodes.run(1.0)
        assert nodes.ask(primary, command) == [OK]
        nodes.until(nodes.is_formed)
        assert nodes.primaries() == [3 - primary]
    nodes.ask(3, "drop-db d")
    assert not any(b"d" in one.node.core.catalogue.by_name for one in nodes.running())


def start_with(nodes: EngineSet, place: int, **options: Any) -> None:
    """Start a node with some of its replica set options overridden."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            replicas, "_set_options", lambda *a, **k: replace(_set_options(*a, **k), **options)
        )
        nodes.start(place)


def test_a_node_that_the_primary_refuses_does_not_depose_it() -> None:
    """Node 2 is refused for its wrong handshake key. A wrong version or certificate would have the
    same effect."""
    nodes = EngineSet()
    nodes.start(1)
    nodes.until(nodes.is_formed)
    start_with(nodes, 2, key=b"x" * 32)
    nodes.run(40.0)
    assert nodes.nodes[1].shared.own_epoch() == 1
    nodes.nodes[1].crash()
    nodes.until(lambda: nodes.primaries() == [2], 15.0)


def test_a_refused_node_at_the_address_of_a_dead_primary_does_not_block_the_failover() -> None:
    nodes = formed()
    nodes.replace(1)
    nodes.engine.cut.add(1)
    start_with(nodes, 1, key=b"x" * 32)
    nodes.until(lambda: nodes.primaries() == [2], 3.0)


def test_two_nodes_with_one_address_each_log_the_problem_once() -> None:
    nodes = EngineSet()
    nodes.start(1)
    nodes.until(nodes.is_formed)
    with capturedLogs() as events:
        start_with(nodes, 2, address=address_of(1))
        nodes.run(15.0)
    assert sum("NUN_EXTERNAL_ADDR" in formatEvent(event) for event in events) == 2


def test_readers_stay_ready_and_their_writes_wait_through_a_failover_of_the_engine() -> None:
    nodes = formed(readers=1)
    nodes.run(1.0)
    nodes.engine.is_away = True
    writes = []
    for _ in range(8):
        writes.append(Request(nodes.network, address_of(3), ["use-db d t", "increment n"]))
        nodes.run(1.0)
        assert [one.node.core.replica_set.not_serving() for one in nodes.running()] == [None] * 3
    nodes.engine.is_away = False
    nodes.run(3.0)
    assert [write.responses[-1] for write in writes] == [OK] * 8


def test_a_reader_without_the_engine_is_not_ready_when_it_lacks_a_write() -> None:
    nodes = formed(readers=1)
    nodes.engine.cut.add(3)
    nodes.run(5.0)
    nodes.ask(1, "use-db d t", "set k v")
    nodes.run(1.2)
    assert "the engine is not available" in str(nodes.nodes[3].node.core.replica_set.not_serving())


def log_of_a_pause(nodes: EngineSet, seconds: float) -> str:
    """Pause the primary while a call to the engine is in flight, and return the server log."""
    nodes.engine.loss = 1.0
    Request(nodes.network, address_of(1), ["use-db d t", "increment n"])
    nodes.run(0.2)
    nodes.engine.loss = 0.0
    with capturedLogs() as events:
        nodes.nodes[1].process.pause()
        nodes.run(seconds)
        nodes.nodes[1].process.resume()
        nodes.run(4.0)
    return "\n".join(map(formatEvent, events))


@pytest.mark.parametrize("seconds", [3.0, 12.0])
def test_a_primary_does_not_blame_the_engine_for_its_own_pause(seconds: float) -> None:
    nodes = formed(size=1)
    log = log_of_a_pause(nodes, seconds)
    assert "is not available" not in log
    assert "has not responded" not in log
    assert nodes.ask(1, "use-db d t", "increment n")[-1] == OK


def test_a_pause_does_not_hide_an_outage_of_the_engine() -> None:
    nodes = formed(size=1)
    nodes.engine.cut.add(1)
    assert "is not available" in log_of_a_pause(nodes, 3.0)
