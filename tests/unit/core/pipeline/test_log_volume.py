"""What is added to the log: saved responses once per batch, and messages only if another process
needs them."""

import json
from collections.abc import Iterable
from typing import Any

import pytest

from nuntwist.testing import MemoryNode, PageConnection, client_frame
from tests.support.memory_nodes.held_threads import LateNode
from tests.support.memory_nodes.restarts import LOG, killed, start, state
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.forwarding_set import formed


def request(method: str, **params: Any) -> bytes:
    return client_frame(json.dumps({"id": 1, "method": method, "params": params}).encode())


def increments(numbers: Iterable[int], **params: Any) -> bytes:
    return b"".join(request("increment", key="n", once=number, **params) for number in numbers)


def values(page: PageConnection) -> list[int]:
    return [response["result"]["value"] for response in page.messages()]


@pytest.mark.parametrize("member", [1, 2], ids=["direct", "forwarded"])
def test_writes_in_flight_need_no_more_log_than_single_ones(member: int) -> None:
    nodes = formed()
    oplog = nodes.nodes[1].oplog
    page = nodes.nodes[member].page("d", "t", session="s")
    sizes = []
    for numbers in (range(1, 2), range(2, 62)):
        before = oplog.size
        page.deliver(increments(numbers))
        nodes.run(0.1)
        assert values(page) == list(numbers)
        sizes.append((oplog.size - before) / len(numbers))
    assert sizes[1] <= sizes[0]
    assert state(nodes.nodes[3]) == state(nodes.nodes[1])


def test_writes_run_once_wherever_a_crash_tears_the_log() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t")
    begin = files.size(LOG)
    page = node.page("d", "t", session="s")
    page.deliver(increments([1, 2, 3]))
    page.deliver(increments([4, 5, 6]))
    recovered = set()
    for size in range(files.size(LOG), begin, -30):
        restarted = start(killed(files, size))
        recovered.add(restarted.node.core.catalogue.by_name[b"d"].value(b"n"))
        page = restarted.page("d", "t", session="s")
        page.deliver(increments(range(1, 8), again=True))
        assert values(page) == list(range(1, 8))
    assert recovered == {None, b"3", b"6"}


@pytest.mark.parametrize("member", [1, 2], ids=["direct", "forwarded"])
def test_writes_run_once_if_only_the_first_batch_survives_a_failover(member: int) -> None:
    nodes = formed()
    page = nodes.nodes[member].page("d", "t", session="s")
    page.deliver(increments([1, 2, 3]))
    nodes.run(0.1)
    nodes.isolate(1)
    page.deliver(increments([4, 5, 6]))
    nodes.kill(1)
    nodes.run(3.0)
    page = nodes.nodes[3].page("d", "t", session="s")
    page.deliver(increments(range(1, 8), again=True))
    nodes.run(0.1)
    assert values(page) == list(range(1, 8))


def test_a_session_that_is_evicted_and_returns_in_one_batch_is_recovered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.MAX_SESSIONS", 1)
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t")
    pages = {name: node.page("d", "t", session=name) for name in "ab"}
    for name, number in (("a", 1), ("b", 1), ("a", 2)):
        pages[name].protocol.dataReceived(increments([number]))
    node.settle()
    assert values(pages["a"]) == [1, 3]
    assert state(start(killed(files))) == state(node)


def test_a_state_check_between_two_writes_of_one_turn_raises_no_alarm() -> None:
    nodes = formed()
    primary = nodes.members[1]
    page = nodes.nodes[1].page("d", "t", session="s")
    page.protocol.dataReceived(increments([1]))
    primary.state_check._due = 0.0
    primary.state_check.tick()
    page.protocol.dataReceived(increments([2]))
    nodes.run(0.5)
    assert values(page) == [1, 2]
    assert nodes.nodes[1].node.core.counters.states_differed == 0
    assert primary.peers.progress[2].agreed is not None


def test_a_standalone_node_does_not_log_a_message() -> None:
    node = MemoryNode()
    node.admin("create-db d tok")
    watcher = node.page("d")
    watcher.call("watch", patterns=["chat"])
    before = node.oplog.size
    assert node.page("d").call("publish", key="chat", value=7) == {}
    assert [message["params"]["value"] for message in watcher.messages()] == [7]
    assert node.oplog.size == before


def test_messages_wait_in_order_until_an_earlier_write_is_durable() -> None:
    node = LateNode()
    watcher = node.page("d", "t")
    watcher.call("watch", patterns=["chat"])
    sender = node.page("d", "t")
    node.hold()
    sender.deliver(request("set", key="k", value=0) + request("publish", key="chat", value=1))
    sender.deliver(request("publish", key="chat", value=2))
    assert watcher.messages() == sender.messages() == []
    node.flush()
    assert [message["params"]["value"] for message in watcher.messages()] == [1, 2]
