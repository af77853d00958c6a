"""A watch resumes from a resume token, or gets the whole state if the log lacks the changes."""

from unittest.mock import Mock

import pytest
from twisted.logger import capturedLogs

from nuntwist.core.watches import resume
from nuntwist.errors import CorruptData
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node as node
from tests.support.memory_nodes.json_node import seen, write


def test_a_client_resumes_from_its_position(node: MemoryNode) -> None:
    writer, watcher = node.page("board"), node.page("board")
    for number in range(3):
        writer.call("set", key=f"k{number}", value=number)
    position = watcher.call("watch", patterns=["k*"])["position"]
    watcher.close()
    writer.call("set", key="k1", value="changed")
    writer.call("remove", key="k2")
    writer.call("set", key="other", value=1)
    again = node.page("board")
    response = again.call("watch", patterns=["k*"], since=position)
    assert response["reset"] is False
    changes = {change["key"]: change.get("value") for change in again.changes()}
    assert changes == {"k1": "changed", "k2": None}


@pytest.mark.parametrize(
    "since", ["9-1-0", "1-1-0", "1-999999999-0", "x", "-", "1-", "99999999999999999999999-1"]
)
def test_an_unknown_position_gets_the_whole_state(node: MemoryNode, since: str) -> None:
    node.page("board").call("set", key="k", value=1)
    page = node.page("board")
    page.send(f'{{"id":9,"method":"watch","params":{{"patterns":["k"],"since":"{since}"}}}}')
    node.clock.advance(3.0)
    response = page.messages()[-1]
    assert (response["id"], response["result"]["reset"]) == (9, True)


def test_returning_clients_share_one_read_of_the_log(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(node, "set k1 old", "set k2 old", "set k3 old")
    position = node.page("board").call("watch", patterns=[])["position"]
    write(node, "set k1 new", *["set other 1"] * 3 * resume.BLOCK, "remove k2")
    for _ in range(2):
        page = node.page("board")
        assert page.call("watch", patterns=["k*"], since=position)["reset"] is False
        assert seen(page) == {"k1": "new", "k2": None}
        monkeypatch.setattr(node.oplog, "read", None)


def test_only_the_oldest_blocks_of_the_log_are_dropped_for_room(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resume, "BLOCK", 10)
    monkeypatch.setattr(node.node.links.parts.history, "_cache_bytes", 9_000)
    positions = []
    for _ in range(2):
        positions.append(node.page("board").call("watch", patterns=[])["position"])
        write(node, *["set other 1"] * 30)
    reads = Mock(wraps=node.oplog.read)
    monkeypatch.setattr(node.oplog, "read", reads)
    has_read = []
    for position in (*positions, positions[0]):
        reads.reset_mock()
        assert node.page("board").call("watch", patterns=["k*"], since=position)["reset"] is False
        has_read.append(reads.called)
    assert has_read == [True, False, True]


def test_a_log_that_has_lost_its_beginning_gives_a_reset(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(node, "set k1 1", "set k2 2")
    page, read = node.page("board"), node.oplog.read
    position = page.call("watch", patterns=[])["position"]
    write(node, "remove k1")
    write(node, "set k3 3")
    monkeypatch.setattr(node.oplog, "read", lambda after: read(node.oplog.last.index - 1))
    assert page.call("watch", patterns=["k*"], since=position)["reset"] is True
    assert seen(page) == {"k2": 2, "k3": 3}


@pytest.mark.parametrize("error", [OSError("I/O error"), CorruptData("segment", 0, "damaged")])
def test_an_unreadable_log_gives_the_whole_state_and_is_reported(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    since = node.page("board").call("watch", patterns=["k"])["position"]
    write(node, "set k 1")
    monkeypatch.setattr(node.oplog, "read", Mock(side_effect=error))
    with capturedLogs() as logged:
        for page in (node.page("board"), node.page("board")):
            assert page.call("watch", patterns=["k"], since=since)["reset"]
            assert seen(page) == {"k": 1}
    assert [event["error"] for event in logged if "error" in event] == [error]
    assert node.core.counters.resumes_failed == 2


def test_a_client_resumes_from_its_position_after_the_earlier_log_was_cleaned() -> None:
    node = MemoryNode()
    admin = node.admin("create-db d tok", "use-db d tok")

    def resumes() -> bool:
        position = node.page("d").call("watch", patterns=["*"])["position"]
        admin.send("set k 1")
        return not node.page("d").call("watch", patterns=["*"], since=position).get("reset")

    assert resumes()
    for command in ("set a 1", "set b 1", "snapshot false d|$admin", "oplog-clean 0"):
        assert admin.ask(command).endswith("ok \n")
    assert resumes()
