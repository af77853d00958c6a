"""The rows of ``nun-db status``, built from the responses of an in-memory replica set."""

import json
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.cli.admin import members, without_writes
from nuntwist.core.protocol.calls.results import WorkerView
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDriver, memory_admin
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    nodes = MemorySet()
    nodes.run(3.0)
    return nodes


def states(nodes: MemorySet, *asked: int) -> list[dict[str, Any]]:
    responses = [nodes.nodes[one].admin().ask("cluster-state json") for one in asked]
    return [json.loads(response.splitlines()[0].partition(" ")[2]) for response in responses]


def rows(nodes: MemorySet, *asked: int) -> list[dict[str, Any]]:
    return members(states(nodes, *asked))


def column(found: list[dict[str, Any]], name: str) -> list[Any]:
    return [row[name] for row in found]


def test_the_rows_combine_the_information_of_all_queried_nodes(three: MemorySet) -> None:
    last, size = three.nodes[1].oplog.last.index, three.nodes[2].oplog.size
    of_secondary = rows(three, 2)
    assert column(of_secondary, "role") == ["primary", "secondary", "secondary"]
    assert column(of_secondary, "index") == [None, last, None]
    assert column(of_secondary, "lag") == [None, 0, None]
    assert column(of_secondary, "log_bytes") == [None, size, None]
    of_both = rows(three, 1, 2)
    assert column(of_both, "index") == [last] * 3
    assert column(of_both, "lag") == [None, 0, 0]
    assert [bool(one) for one in column(of_both, "connections")] == [True, True, False]
    assert column(of_both, "problem") == [None] * 3


def test_workers_have_a_row_even_without_a_connection(three: MemorySet) -> None:
    down, failing = WorkerView("w1", "it is silent", None), WorkerView("w2", None, "no primary")
    three.nodes[2].node.core.workers = lambda: [down, failing]
    first, *_, one, two = rows(three, 2)
    assert one.keys() == first.keys()
    assert column([one, two], "problem") == ["it is silent", "no primary"]
    assert without_writes(states(three, 2)) == ["w2"]


def test_members_that_are_down_and_a_missing_primary_are_problems(three: MemorySet) -> None:
    three.kill(3)
    three.run(3.0)
    down = rows(three, 1)[2]
    assert (down["role"], down["lag"], down["problem"]) == (None, None, "not connected")
    three.kill(1)
    three.run(3.0)
    problems = column(rows(three, 2), "problem")
    assert problems[0] == problems[2] == "not connected"
    assert problems[1].startswith("no primary is known; no majority")
    assert "Permanent loss of a majority" in problems[1]


@pytest.mark.parametrize(
    ("size", "effect"),
    [(800_000, "may fill only 90 %"), (895_000, "visitors cannot"), (995_000, "nobody can")],
)
def test_data_near_the_memory_limit_is_a_problem_but_no_failure(size: int, effect: str) -> None:
    nodes = MemorySet(limits=Limits(memory=1_000_000))
    nodes.run(3.0)
    assert not any(column(rows(nodes, 1, 2), "problem"))
    nodes.nodes[1].admin().ask(f"create-db d t\nuse-db d t\nset a {'x' * size}")
    nodes.run(1.0)
    reports = states(nodes, 1, 2, 3)
    primary, *secondaries = column(members(reports), "problem")
    assert effect in primary
    assert secondaries == [primary, primary]
    assert not without_writes(reports)


def test_the_status_is_asked_again_if_the_node_ends_the_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = MemoryNode()
    send = MemoryDriver.send

    def end_session_and_send(driver: MemoryDriver, message: bytes) -> None:
        if b"cluster-state" in message:
            monkeypatch.undo()
            node.core.state.end_json_watches()
        send(driver, message)

    monkeypatch.setattr(MemoryDriver, "send", end_session_and_send)
    assert memory_admin(node).status()["state"] == "primary"
