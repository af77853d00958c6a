"""A worker serves only while its log matches that of its main process.

In these tests, a reader stands in for the worker.
"""

from dataclasses import replace
from itertools import count

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from nuntwist.errors import CommandError
from nuntwist.server.workers.same_history import HistorySummary, SameHistory, summarize
from tests.simulation.clients.client import Request
from tests.simulation.node import address_of
from tests.support.memory_sets.engine_set import EngineSet
from tests.support.memory_sets.quiet_set import QuietSet

MAIN, OTHER, WORKER = 1, 2, 3


def start_worker(nodes: QuietSet, unanswered: int = 0) -> list[str]:
    """Start the worker, and return a list that receives the events ``admitted`` and ``ended``.

    :param unanswered: how many of its first calls to the main process fail.
    """
    calls = count()
    nodes.start(WORKER)
    main, worker, events = nodes.nodes[MAIN], nodes.nodes[WORKER], list[str]()

    def ask_main(index: int) -> Deferred[HistorySummary]:
        if next(calls) < unanswered:
            return fail(CommandError(b"the main process does not respond"))
        return deferLater(main.process, 0.001, summarize, main.core, index)

    def end() -> None:
        events.append("ended")

    history = SameHistory(
        worker.core, ask_main, lambda: events.append("admitted"), end, worker.process
    )
    Deferred.fromCoroutine(history.run())
    return events


def write(nodes: QuietSet, place: int, keys: int, value: str = "v") -> None:
    for number in range(keys):
        assert nodes.ask(place, "use-db d t", f"set k{number} {value}")[-1] == "ok \n"


def on_engine(replay: int | None = None) -> EngineSet:
    nodes = EngineSet(2, 1, replay=replay)
    nodes.start(MAIN)
    nodes.until(nodes.is_formed)
    nodes.ask(MAIN, "create-db d t")
    write(nodes, MAIN, 3)
    return nodes


def test_a_worker_keeps_serving_when_its_main_process_is_deposed_and_loses_writes() -> None:
    nodes = on_engine(replay=40_000)
    for _ in range(4):
        write(nodes, MAIN, 1, "v" * 30_000)
        nodes.run(1.5)
    nodes.start(OTHER)
    events = start_worker(nodes)
    nodes.until(lambda: events, 2.0)
    nodes.engine.cut.add(MAIN)
    Request(nodes.network, address_of(MAIN), ["use-db d t", "set lost v"])
    nodes.until(lambda: nodes.primaries() == [OTHER])
    nodes.run(1.0)
    write(nodes, OTHER, 3)
    nodes.run(1.0)
    nodes.engine.cut.clear()
    nodes.until(nodes.is_formed)
    nodes.run(1.0)
    assert events == ["admitted"]


@pytest.mark.parametrize("writes", [0, 10], ids=["behind", "ahead"])
@pytest.mark.parametrize("is_emptied", [False, True], ids=["set back", "emptied"])
@pytest.mark.parametrize("has_noticed", [False, True])
def test_a_new_worker_accepts_no_clients_after_the_engine_has_lost_entries(
    is_emptied: bool, writes: int, has_noticed: bool
) -> None:
    nodes = on_engine()
    if not has_noticed:
        nodes.engine.cut.add(MAIN)
        nodes.network.cut |= {(MAIN, OTHER), (OTHER, MAIN)}
    nodes.entries.forget(nodes.entries.last if is_emptied else 2)
    nodes.start_unaware(OTHER)
    nodes.ask(OTHER, "create-db d t")
    write(nodes, OTHER, writes, "other")
    events = start_worker(nodes)
    nodes.run(20.0)
    assert nodes.nodes[WORKER].node.core.replica_set.not_serving() is None
    assert events == []


def test_a_new_worker_does_not_serve_the_older_state_of_a_rolled_back_engine() -> None:
    nodes = on_engine()
    nodes.entries.forget(2)
    events = start_worker(nodes)
    nodes.run(20.0)
    assert nodes.nodes[WORKER].shared.copy_check.is_stale
    assert events == []


def test_a_worker_retries_the_comparison_if_its_main_process_does_not_respond() -> None:
    nodes = on_engine()
    events = start_worker(nodes, unanswered=3)
    nodes.until(lambda: events == ["admitted"], 3.0)


def test_a_worker_exits_when_its_log_diverges_from_that_of_its_main_process() -> None:
    nodes = on_engine()
    events = start_worker(nodes)
    nodes.until(lambda: events)
    nodes.engine.cut.add(WORKER)
    write(nodes, MAIN, 1, "lost")
    nodes.entries.forget(1)
    nodes.start_unaware(OTHER)
    nodes.engine.cut.clear()
    nodes.until(lambda: "ended" in events, 5.0)


def in_bully_set() -> QuietSet:
    """Return nodes in which the main process is the only member of its replica set, with data."""
    nodes = QuietSet(3)
    main, other, worker = (nodes.nodes[place] for place in (MAIN, OTHER, WORKER))
    for node in (main, other):
        node._config = replace(node._config, replicate_addresses=(node.address,))
    worker._config, worker.is_reader = replace(worker._config, role="reader"), True
    nodes.start(MAIN)
    nodes.until(lambda: main.node.core.replica_set.not_serving() is None)
    nodes.ask(MAIN, "create-db d t")
    return nodes


def start_other_set(nodes: QuietSet) -> None:
    nodes.start(OTHER)
    nodes.until(lambda: nodes.nodes[OTHER].node.core.replica_set.not_serving() is None)
    nodes.ask(OTHER, "create-db d t")
    write(nodes, OTHER, 5, "other")


def test_a_new_worker_that_has_joined_another_replica_set_accepts_no_clients() -> None:
    nodes = in_bully_set()
    start_other_set(nodes)
    nodes.network.cut |= {(MAIN, WORKER), (WORKER, MAIN)}
    events = start_worker(nodes)
    nodes.run(10.0)
    assert nodes.nodes[WORKER].node.core.replica_set.not_serving() is None
    assert events == []


def test_a_worker_exits_before_it_serves_the_state_of_another_replica_set() -> None:
    nodes = in_bully_set()
    events = start_worker(nodes)
    nodes.until(lambda: events)
    # Pause the main process. The worker then cannot compare logs with it, and must notice the other
    # replica set by itself.
    nodes.nodes[MAIN].process.pause()
    nodes.run(5.0)
    start_other_set(nodes)
    worker = nodes.nodes[WORKER].node
    nodes.until(lambda: worker.core.catalogue.by_name[b"d"].find(b"k0"))
    assert events == ["admitted", "ended"]
