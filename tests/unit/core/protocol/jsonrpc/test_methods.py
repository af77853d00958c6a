"""The JSON dialect, on an in-memory node."""

import json
from hashlib import sha256
from typing import Any

import pytest

from nuntwist.base.limits import Limits, Quota
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node  # a fixture


def test_a_client_sets_gets_and_removes_a_value(node: MemoryNode) -> None:
    page = node.page("board")
    version = page.call("set", key="cards/1", value={"text": "milk", "votes": 2})["version"]
    assert page.call("get", key="cards/1") == {
        "value": {"text": "milk", "votes": 2},
        "version": version,
    }
    assert page.call("get", key="none") == {}
    assert page.call("remove", key="cards/1")["version"] != version
    assert page.call("remove", key="cards/1") == {"version": None}
    assert page.call("get", key="cards/1") == {}


def test_classic_clients_see_the_same_data(node: MemoryNode) -> None:
    page, line = node.page("board"), node.tcp()
    line.ask("use-db board tok")
    page.call("set", key="a", value=[1, "x; y"])
    assert line.ask("get a") == 'value [1,"x; y"]\nok \n'
    line.ask("set b some text")
    line.ask("set c 42")
    assert page.call("get", key="b")["value"] == "some text"
    assert page.call("get", key="c")["value"] == 42


def test_a_pattern_watch_gets_the_state_and_then_matching_changes(node: MemoryNode) -> None:
    writer, watcher = node.page("board"), node.page("board")
    writer.call("set", key="cards/1", value=1)
    writer.call("set", key="other", value=1)
    response = watcher.call("watch", patterns=["cards/*"])
    assert response["reset"] is True
    (first,) = watcher.changes()
    assert (first["key"], first["value"]) == ("cards/1", 1)
    version = writer.call("set", key="cards/2", value="new")["version"]
    writer.call("set", key="other", value=2)
    assert watcher.changes() == [{"key": "cards/2", "value": "new", "version": version}]
    writer.call("remove", key="cards/1")
    assert watcher.changes() == [{"key": "cards/1", "removed": True, "reason": "removed"}]
    watcher.call("unwatch", patterns=["cards/*"])
    writer.call("set", key="cards/2", value="more")
    assert watcher.changes() == []


def test_the_response_to_a_write_follows_its_change_notification(node: MemoryNode) -> None:
    page = node.page("board")
    page.call("watch", patterns=["k"])
    page.changes()
    page.send('{"id":7,"method":"set","params":{"key":"k","value":1}}')
    first, second = page.messages()
    assert first["method"] == "changes"
    assert second["id"] == 7


def test_a_write_whose_condition_fails_is_a_conflict(node: MemoryNode) -> None:
    page = node.page("board")
    version = page.call("set", key="k", value=1, if_exists=False)["version"]
    refused = page.call("set", key="k", value=2, if_exists=False)
    assert kind(refused) == "conflict"
    assert refused["data"] | {"kind": ""} == {"kind": "", "version": version, "value": 1}
    page.call("set", key="k", value=3, if_version=version)
    assert kind(page.call("set", key="k", value=4, if_version=version)) == "conflict"
    page.call("remove", key="k")
    assert kind(page.call("set", key="k", value=4, if_exists=True)) == "conflict"
    assert kind(page.call("set", key="k", value=4, if_version=version)) == "conflict"


def test_merge_patches_an_object_and_increment_adds_to_a_number(node: MemoryNode) -> None:
    page = node.page("board")
    assert kind(page.call("merge", key="k", value={"a": 1})) == "not_found"
    page.call("set", key="k", value={"a": 1, "b": {"c": 2, "d": 3}})
    page.call("merge", key="k", value={"a": None, "b": {"c": 4}, "e": 5})
    assert page.call("get", key="k")["value"] == {"b": {"c": 4, "d": 3}, "e": 5}
    assert page.call("increment", key="n")["value"] == 1
    assert page.call("increment", key="n", by=-3)["value"] == -2
    assert kind(page.call("increment", key="k")) == "invalid"
    assert kind(page.call("increment", key="n", by=-(2**53))) == "invalid"


def test_a_transaction_applies_all_its_writes_or_none(node: MemoryNode) -> None:
    page, watcher = node.page("board"), node.page("board")
    watcher.call("watch", patterns=["*"])
    watcher.changes()
    page.call("set", key="a", value=1)
    operations = [
        {"op": "increment", "key": "a", "by": 4},
        {"op": "set", "key": "b", "value": "x"},
        {"op": "check", "key": "c", "if_exists": False},
    ]
    response = page.call("transaction", operations=operations)
    assert response["values"] == [5]
    watcher.changes()
    twice = [*operations[:2], {"op": "remove", "key": "a"}]
    refused = page.call("transaction", operations=twice)
    assert (kind(refused), refused["data"]["index"]) == ("invalid", 2)
    refused = page.call("transaction", operations=[operations[0], {"key": "a b", "value": 1}])
    assert (kind(refused), refused["data"]["index"]) == ("invalid", 1)
    refused = page.call(
        "transaction",
        operations=[{"op": "remove", "key": "a"}, {"op": "check", "key": "b", "if_exists": False}],
    )
    assert (kind(refused), refused["data"]["index"]) == ("conflict", 1)
    assert watcher.changes() == []


def test_a_message_reaches_other_watchers_but_not_its_sender(node: MemoryNode) -> None:
    one, two = node.page("board", session="one"), node.page("board", session="two")
    for page in (one, two):
        page.call("watch", patterns=["cursors/*"])
        page.changes()
    assert one.call("publish", key="cursors/one", value=[1, 2]) == {}
    two.messages()
    message = {"key": "cursors/one", "value": [1, 2], "from": sha256(b"one").hexdigest()[:32]}
    assert [each["params"] for each in two.notifications] == [message]
    assert one.notifications == []


def test_a_slow_reader_gets_the_last_value(node: MemoryNode) -> None:
    writer, slow = node.page("board"), node.page("board")
    slow.call("watch", patterns=["*"])
    slow.changes()
    slow.protocol.pauseProducing()
    for number in range(1_000):
        writer.call("set", key="k", value="x" * 1000 + str(number))
    assert slow.protocol.session.output.unsent < 100_000
    slow.protocol.resumeProducing()
    node.settle()
    changes = slow.changes()
    assert changes[-1]["value"].endswith("999")
    assert len(changes) < 100


def test_permissions_restrict_reads_writes_and_watches(node: MemoryNode) -> None:
    node.admin(
        "use-db board tok", "create-user ann secret", "set-permissions ann rw cards/*|r shown*"
    )
    ann, page = node.page("board", "secret", user="ann"), node.page("board")
    assert kind(ann.call("get", key="other/1")) == "forbidden"
    assert kind(ann.call("get", pattern="other/*")) == "forbidden"
    assert kind(ann.call("watch", patterns=["other/1"])) == "forbidden"
    assert kind(ann.call("watch", patterns=["other/*"])) == "forbidden"
    ann.call("watch", patterns=["*"])
    ann.changes()
    for key in ("cards/1", "other/1", "shown"):
        page.call("set", key=key, value=1)
    assert [change["key"] for change in ann.changes()] == ["cards/1", "shown"]
    assert kind(ann.call("set", key="shown", value=1)) == "forbidden"
    assert kind(ann.call("get", key="other/1")) == "forbidden"
    assert [one["key"] for one in ann.call("get", pattern="*")["entries"]] == ["cards/1", "shown"]


def test_get_with_a_pattern_supports_limit_after_and_reverse(node: MemoryNode) -> None:
    page = node.page("board")
    for number in range(10):
        page.call("set", key=f"k{number}", value=number)

    def keys(**params: Any) -> str:
        entries = page.call("get", pattern="k*", **params)["entries"]
        return "".join(entry["key"][1:] for entry in entries)

    assert keys() == "0123456789"
    assert keys(limit=3) == "012"
    assert keys(limit=3, after="k4") == "567"
    assert keys(limit=3, reverse=True) == "987"
    assert keys(limit=3, after="k4", reverse=True) == "321"


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("", -32700),
        ("{", -32700),
        ("[]", -32600),
        ("{}", -32600),
        ('{"id":[],"method":"set","params":{"key":"k","value":1}}', -32600),
        ('{"id":1}', -32600),
        ('{"id":1,"method":"fly"}', -32601),
        ('{"id":1,"method":"get","params":{}}', -32602),
        ('{"id":1,"method":"set","params":{"key":1}}', -32602),
        ('{"id":1,"method":"set","params":{"key":"a b","value":1}}', 400),
        ('{"id":1,"method":"set","params":{"key":"a*","value":1}}', 400),
        ('{"id":1,"method":"set","params":{"key":"k"}}', 400),
        ('{"id":1,"method":"set","params":{"key":"k","value":1E400}}', 400),
        ('{"id":1,"method":"set","params":{"key":"$k","value":1}}', 403),
        ('{"id":1,"method":"set","params":{"key":"k","value":1,"ttl_ms":0}}', 400),
        ('{"id":1,"method":"set","params":{"key":"k","value":1,"ephemeral":true}}', 400),
        ('{"id":1,"method":"command","params":{"text":"nonsense"}}', 400),
    ],
)
def test_bad_input_is_an_error_and_nothing_else(node: MemoryNode, text: str, code: int) -> None:
    page = node.page("board")
    before = node.core.oplog.last
    page.send(text)
    (response,) = page.messages()
    assert response["error"]["code"] == code
    assert node.core.oplog.last == before
    assert page.call("get", key="k") == {}


def test_a_session_needs_a_login(node: MemoryNode) -> None:
    page = node.page()
    assert kind(page.call("get", key="k")) == "unauthorized"
    assert kind(page.call("set", key="k", value=1)) == "unauthorized"
    assert kind(page.call("login", database="board", token="wrong")) == "unauthorized"
    assert kind(page.call("login", database="none", token="tok")) == "not_found"


def test_the_command_method_runs_classic_commands(node: MemoryNode) -> None:
    page = node.page("board")
    assert page.call("command", text="set k 1") == {}
    assert page.call("command", text="get k") == {"messages": ["value 1"]}
    assert kind(page.call("command", text="create-db x y")) == "forbidden"


def test_a_json_request_without_hello_is_an_unknown_classic_command(node: MemoryNode) -> None:
    line = node.tcp()
    line.ask("use-db board tok")
    text = '{"method":"get","params":{"key":"k"}}'
    assert line.ask(text) == f"error unknown command: {text} \n"


@pytest.mark.parametrize("text", ["use-db board tok", "watch k", "keys", "set k a\nb"])
def test_commands_that_would_break_the_dialect_are_refused(node: MemoryNode, text: str) -> None:
    assert kind(node.page("board").call("command", text=text)) == "invalid"


@pytest.mark.parametrize("size", [1, 1000])
def test_hello_switches_a_tcp_connection_to_the_json_dialect(node: MemoryNode, size: int) -> None:
    line = node.tcp()
    data = (
        b'hello v1\r\n{"id":1,"method":"login","params":{"database":"board","token":"tok"}}\n'
        b'get k\n{"id":3,"method":"set","params":{"key":"k","value":"\xff"}}\n{"id":"\xff"}\n'
        b' {"id":5,"method":"watch","params":{"patterns":["k"]}}\r\n'
    )
    for at in range(0, len(data), size):
        line.deliver(data[at : at + size])
    node.admin("use-db board tok", "set k 1", "drop-db board")
    *responses, changed, ended = map(json.loads, line.received().splitlines())
    assert [response["id"] for response in responses if "result" in response] == [1, 5]
    assert (len(responses), changed["method"], ended["method"]) == (5, "changes", "ended")


def test_sessions_and_lifetimes_use_no_quota() -> None:
    node = MemoryNode(limits=Limits(quota=Quota(keys=4)))
    node.admin("create-db board tok")
    for name in "abc":
        page = node.page("board", session=name)
        assert "version" in page.call("set", key=name, value=1, once=1, ephemeral=True)
    assert kind(page.call("set", key="d", value=1)) == "too_large"


def test_a_short_transaction_cannot_merge_into_megabytes(node: MemoryNode) -> None:
    node.admin("use-db board tok", *(f"set {key} {'x' * 600_000}" for key in "ab"))
    merges = [{"op": "merge", "key": key, "value": {}} for key in "ab"]
    assert kind(node.page("board").call("transaction", operations=merges)) == "too_large"
