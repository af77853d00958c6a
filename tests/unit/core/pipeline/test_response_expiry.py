"""The responses that are saved for retried writes expire after an hour.

Their expiry neither lets a write run twice nor causes a new write to be refused.
"""

import json
from typing import Any

import pytest

from nuntwist.core.pipeline import response_expiry
from nuntwist.core.pipeline.response_expiry import CHECK_SECONDS, KEEP_SECONDS
from nuntwist.core.pipeline.saved_responses import SavedResponses
from nuntwist.model import expired_responses
from nuntwist.model.database import RESPONSES_PREFIX, SHARDS
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node
from tests.support.memory_nodes.restarts import killed, snapshot, start
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.forwarding_set import formed


def wait(node: MemoryNode, seconds: float = KEEP_SECONDS + CHECK_SECONDS) -> None:
    node.clock.advance(seconds)
    node.settle()


def saved(node: MemoryNode) -> dict[bytes, bytes]:
    """The keys of the idempotency tables that a snapshot or a backup would hold."""
    return {
        entry.key: entry.value or b""
        for database in node.core.catalogue.by_id.values()
        for shard in range(SHARDS)
        for entry in database.entries(shard)
        if entry.key.startswith(RESPONSES_PREFIX)
    }


def copies(node: MemoryNode, result: bytes) -> int:
    """Count the saved responses that contain ``result``."""
    return sum(result in value for value in saved(node).values())


def increment(node: MemoryNode, session: str, once: int, **params: Any) -> Any:
    return node.page("board", session=session).call("increment", key="n", once=once, **params)


def test_only_the_sessions_that_have_not_written_for_an_hour_lose_their_keys(
    node: MemoryNode,
) -> None:
    count = 2 * response_expiry.AT_ONCE + 1
    for number in range(count):
        increment(node, str(number), 1)
    wait(node, KEEP_SECONDS - CHECK_SECONDS)
    assert len(saved(node)) == count
    latest = increment(node, "0", 2, answered=1)
    wait(node, 2 * CHECK_SECONDS)
    assert len(saved(node)) == 2
    assert node.core.counters.sessions_expired == count - 1
    assert increment(node, "0", 2, answered=1, again=True) == latest
    wait(node)
    assert list(saved(node)) == [b"$$session_expired_0"]
    assert node.core.catalogue.by_name[b"board"].removed_stamp == 0


@pytest.mark.parametrize("again", [True, False], ids=["retry", "delayed first attempt"])
def test_a_write_that_has_run_is_refused_a_week_later(node: MemoryNode, again: bool) -> None:
    for once in (1, 2):
        increment(node, "closed", once)
    wait(node, 7 * 86_400)
    adopter = node.page("board", session="adopter")
    old = {"key": "n", "session": "closed", "again": again}
    for once in (1, 2):
        assert kind(adopter.call("increment", once=once, **old)) == "outcome_unknown"
    assert adopter.call("increment", once=3, **old)["value"] == 3
    wait(node)
    assert kind(adopter.call("increment", once=3, answered=2, **old)) == "outcome_unknown"


@pytest.mark.parametrize("again", [True, False], ids=["request lost", "never sent"])
def test_a_write_that_has_not_run_is_applied(node: MemoryNode, again: bool) -> None:
    idle = node.page("board", session="idle")
    idle.call("increment", key="n", once=1)
    wait(node)
    assert idle.call("increment", key="n", once=3, answered=1)["data"]["retry"]
    assert idle.call("increment", key="n", once=2, answered=1, again=again)["value"] == 2
    assert increment(node, "new", 1, again=again)["value"] == 3


@pytest.mark.parametrize("with_snapshot", [False, True])
def test_responses_expire_and_writes_stay_known_across_restarts(with_snapshot: bool) -> None:
    files = SimulatedFiles()
    first = start(files)
    first.admin("create-db board tok")
    increment(first, "s", 1)
    files = killed(files)
    second = start(files)
    assert len(saved(second)) == 1
    wait(second)
    assert list(saved(second)) == [b"$$session_expired_0"]
    if with_snapshot:
        snapshot(second)
    assert kind(increment(start(killed(files)), "s", 1, again=True)) == "outcome_unknown"


def test_the_records_of_expired_responses_are_limited(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expired_responses, "CHUNK_RECORDS", 2)
    monkeypatch.setattr(expired_responses, "FULL_CHUNKS", 1)
    for name in "abcde":
        increment(node, name, 1)
        wait(node)
    assert sorted(saved(node)) == [b"$$session_expired_1", b"$$session_expired_2"]
    assert [kind(increment(node, name, 1)) for name in "cde"] == ["outcome_unknown"] * 3


def test_responses_expire_once_writes_are_accepted_again(node: MemoryNode) -> None:
    increment(node, "s", 1)
    node_state = node.core.node_state
    node_state.set_backpressure("the log is busy")
    wait(node)
    assert node.core.counters.sessions_expired == 0
    node_state.set_backpressure(None)
    wait(node, CHECK_SECONDS)
    assert node.core.counters.sessions_expired == 1


def test_a_forwarded_result_expires_on_all_nodes_and_forwarding_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(response_expiry, "KEEP_SECONDS", 1.0)
    monkeypatch.setattr(response_expiry, "CHECK_SECONDS", 0.5)
    nodes = formed()
    page = nodes.nodes[2].page("d", "t", session="s")

    def send(once: int) -> None:
        params = {"key": "n", "by": 987_654_321, "once": once}
        page.send(json.dumps({"id": 1, "method": "increment", "params": params}))
        nodes.run(0.1)

    send(1)
    result = b"987654321"
    assert [copies(member, result) for member in nodes.nodes.values()] == [2, 2, 2]
    nodes.run(2.0)
    assert [copies(member, result) for member in nodes.nodes.values()] == [0, 0, 0]
    index = nodes.nodes[1].node.core.journal.index
    nodes.run(2.0)
    assert nodes.nodes[1].node.core.journal.index == index
    send(1)
    send(2)
    assert nodes.nodes[3].node.core.catalogue.by_name[b"d"].value(b"n") == b"1975308642"


def test_the_records_of_expired_responses_stay_while_there_is_room(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expired_responses, "CHUNK_RECORDS", 1)
    for name in "abcd":
        increment(node, name, 1)
        wait(node)
    assert b"$$session_expired_0" in saved(node)


def test_only_the_latest_response_may_exceed_the_size_limit() -> None:
    record = SavedResponses(1, {})
    for number in (1, 2):
        record.add(number, 1, b"long")
    record.trim(1)
    assert (list(record.responses), record.lowest) == ([2], 2)
