"""The JSON dialect, on a node in memory."""

from __future__ import annotations

import json
from hashlib import sha256
from typing import Any

import pytest

from nuntwist.base.limits import Limits, Quota
from nuntwist.operations.writes import expiry
from nuntwist.pipeline import idempotency
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node  # a fixture


def test_a_page_sets_and_gets_values(node: MemoryNode) -> None:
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


def test_watching_a_pattern(node: MemoryNode) -> None:
    writer, watcher = node.page("board"), node.page("board")
    writer.call("set", key="cards/1", value=1)
    writer.call("set", key="other", value=1)
    answer = watcher.call("watch", patterns=["cards/*"])
    assert answer["reset"] is True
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


def test_a_write_is_answered_after_its_change(node: MemoryNode) -> None:
    page = node.page("board")
    page.call("watch", patterns=["k"])
    page.changes()
    page.send('{"id":7,"method":"set","params":{"key":"k","value":1}}')
    first, second = page.messages()
    assert first["method"] == "changes"
    assert second["id"] == 7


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
    answer = again.call("watch", patterns=["k*"], since=position)
    assert answer["reset"] is False
    changes = {one["key"]: one.get("value") for one in again.changes()}
    assert changes == {"k1": "changed", "k2": None}


@pytest.mark.parametrize(
    "since", ["9-1-0", "1-1-0", "1-999999999-0", "x", "-", "1-", "99999999999999999999999-1"]
)
def test_an_unknown_position_gets_the_whole_state(node: MemoryNode, since: str) -> None:
    node.page("board").call("set", key="k", value=1)
    page = node.page("board")
    page.send(f'{{"id":9,"method":"watch","params":{{"patterns":["k"],"since":"{since}"}}}}')
    node.clock.advance(3.0)
    answer = page.messages()[-1]
    assert (answer["id"], answer["result"]["reset"]) == (9, True)


def test_a_stopped_node_removes_no_keys(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="a", value=1, ephemeral=True)
    page.call("set", key="b", value=1, ttl_ms=500)
    node.node.stop()
    assert node.timers() == []


def test_conditions(node: MemoryNode) -> None:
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


def test_merge_and_increment(node: MemoryNode) -> None:
    page = node.page("board")
    assert kind(page.call("merge", key="k", value={"a": 1})) == "not_found"
    page.call("set", key="k", value={"a": 1, "b": {"c": 2, "d": 3}})
    page.call("merge", key="k", value={"a": None, "b": {"c": 4}, "e": 5})
    assert page.call("get", key="k")["value"] == {"b": {"c": 4, "d": 3}, "e": 5}
    assert page.call("increment", key="n")["value"] == 1
    assert page.call("increment", key="n", by=-3)["value"] == -2
    assert kind(page.call("increment", key="k")) == "invalid"
    assert kind(page.call("increment", key="n", by=-(2**53))) == "invalid"


def test_a_transaction_is_done_and_told_as_one(node: MemoryNode) -> None:
    page, watcher = node.page("board"), node.page("board")
    watcher.call("watch", patterns=["*"])
    watcher.changes()
    page.call("set", key="a", value=1)
    operations = [
        {"op": "increment", "key": "a", "by": 4},
        {"op": "set", "key": "b", "value": "x"},
        {"op": "check", "key": "c", "if_exists": False},
    ]
    answer = page.call("transaction", operations=operations)
    assert answer["values"] == [5]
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


def test_a_numbered_write_runs_once(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    first = page.call("increment", key="n", once=1)
    assert page.call("increment", key="n", once=1) == first
    page.close()
    again = node.page("board", session="secret")
    assert again.call("increment", key="n", once=1) == first
    assert again.call("increment", key="n", once=2, answered=1)["value"] == 2
    assert kind(again.call("increment", key="n", once=1)) == "outcome_unknown"
    other = node.page("board", session="other")
    # No session was dropped, so one that is unknown has not written.
    assert other.call("increment", key="n", once=5, answered=4, again=True)["value"] == 3
    assert kind(node.page("board").call("increment", key="n", once=1)) == "invalid"


def test_keys_expire(node: MemoryNode) -> None:
    page = node.page("board")
    page.call("watch", patterns=["*"])
    page.call("set", key="short", value=1, ttl_ms=500)
    page.call("set", key="kept", value=1, ttl_ms=500)
    page.call("set", key="kept", value=2)
    version = page.call("increment", key="short")["version"]
    page.call("set", key="short", value=3, if_version=version, keep_ttl=True)
    page.changes()
    node.clock.advance(0.4)
    assert page.changes() == []
    node.clock.advance(0.2)
    assert page.changes() == [{"key": "short", "removed": True, "reason": "expired"}]
    assert page.call("get", key="kept")["value"] == 2


def test_ephemeral_keys_end_with_their_session(node: MemoryNode) -> None:
    watcher = node.page("board")
    watcher.call("watch", patterns=["online/*"])
    page = node.page("board", session="secret")
    page.call("set", key="online/1", value="Ann", ephemeral=True)
    watcher.changes()
    page.close()
    node.clock.advance(3.0)
    page = node.page("board", session="secret")
    node.clock.advance(10.0)
    assert watcher.changes() == []
    page.close()
    node.clock.advance(10.0)
    assert watcher.changes() == [{"key": "online/1", "removed": True, "reason": "expired"}]


def test_messages_reach_those_who_watch(node: MemoryNode) -> None:
    one, two = node.page("board", session="one"), node.page("board", session="two")
    for page in (one, two):
        page.call("watch", patterns=["cursors/*"])
        page.changes()
    assert one.call("publish", key="cursors/one", value=[1, 2]) == {}
    two.messages()
    message = {"key": "cursors/one", "value": [1, 2], "from": sha256(b"one").hexdigest()[:32]}
    assert [each["params"] for each in two.told] == [message]
    assert one.told == []


def test_a_slow_reader_gets_the_last_value(node: MemoryNode) -> None:
    writer, slow = node.page("board"), node.page("board")
    slow.call("watch", patterns=["*"])
    slow.changes()
    slow.protocol.pauseProducing()
    for number in range(1_000):
        writer.call("set", key="k", value="x" * 1000 + str(number))
    assert slow.protocol.session.unsent < 100_000
    slow.protocol.resumeProducing()
    node.settle()
    changes = slow.changes()
    assert changes[-1]["value"].endswith("999")
    assert len(changes) < 100


def test_permissions(node: MemoryNode) -> None:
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
    assert [one["key"] for one in ann.changes()] == ["cards/1", "shown"]
    assert kind(ann.call("set", key="shown", value=1)) == "forbidden"
    assert kind(ann.call("get", key="other/1")) == "forbidden"
    assert [one["key"] for one in ann.call("get", pattern="*")["entries"]] == ["cards/1", "shown"]


def test_get_with_a_pattern(node: MemoryNode) -> None:
    page = node.page("board")
    for number in range(10):
        page.call("set", key=f"k{number}", value=number)

    def keys(**params: Any) -> str:
        entries = page.call("get", pattern="k*", **params)["entries"]
        return "".join(one["key"][1:] for one in entries)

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
    before = node.node.oplog.last
    page.send(text)
    (answer,) = page.messages()
    assert answer["error"]["code"] == code
    assert node.node.oplog.last == before
    assert page.call("get", key="k") == {}


def test_a_session_needs_a_login(node: MemoryNode) -> None:
    page = node.page()
    assert kind(page.call("get", key="k")) == "unauthorized"
    assert kind(page.call("set", key="k", value=1)) == "unauthorized"
    assert kind(page.call("login", database="board", token="wrong")) == "unauthorized"
    assert kind(page.call("login", database="none", token="tok")) == "not_found"


def test_commands_of_the_classic_language(node: MemoryNode) -> None:
    page = node.page("board")
    assert page.call("command", text="set k 1") == {}
    assert page.call("command", text="get k") == {"messages": ["value 1"]}
    assert kind(page.call("command", text="create-db x y")) == "forbidden"


def test_classic_clients_do_not_speak_it(node: MemoryNode) -> None:
    line = node.tcp()
    line.ask("use-db board tok")
    text = '{"method":"get","params":{"key":"k"}}'
    assert line.ask(text) == f"error unknown command: {text} \n"


@pytest.mark.parametrize("text", ["use-db board tok", "watch k", "keys", "set k a\nb"])
def test_commands_that_would_break_the_dialect_are_refused(node: MemoryNode, text: str) -> None:
    assert kind(node.page("board").call("command", text=text)) == "invalid"


@pytest.mark.parametrize("size", [1, 1000])
def test_over_tcp_after_hello(node: MemoryNode, size: int) -> None:
    line = node.tcp()
    data = (
        b'hello v1\r\n{"id":1,"method":"login","params":{"database":"board","token":"tok"}}\n'
        b'get k\n{"id":3,"method":"set","params":{"key":"k","value":"\xff"}}\n{"id":"\xff"}\n'
        b' {"id":5,"method":"watch","params":{"patterns":["k"]}}\r\n'
    )
    for at in range(0, len(data), size):
        line.deliver(data[at : at + size])
    node.admin("use-db board tok", "set k 1", "drop-db board")
    *answers, changed, ended = map(json.loads, line.received().splitlines())
    assert [one["id"] for one in answers if "result" in one] == [1, 5]
    assert (len(answers), changed["method"], ended["method"]) == (5, "changes", "ended")


def test_a_login_says_whether_writes_of_its_session_are_known(node: MemoryNode) -> None:
    first, login = node.page(), {"database": "board", "token": "tok", "session": "secret"}
    assert first.call("login", **login)["resumed"] is False
    first.call("set", key="k", value=1, once=1)
    assert node.page().call("login", **login)["resumed"] is True
    assert first.protocol.session.closed


def test_a_first_write_of_a_dropped_session_is_not_repeated(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "MOST", 2)
    for name in "abc":
        node.page("board", session=name).call("increment", key="n", once=1)
    repeated = {"key": "n", "once": 1, "again": True}
    assert kind(node.page("board", session="a").call("increment", **repeated)) == "outcome_unknown"
    page = node.page("board", session="a")
    page.call("set", key="k", value=1, once=2)
    assert kind(page.call("increment", **repeated)) == "outcome_unknown"
    node.clock.advance(2_000.0)
    assert node.page("board", session="d").call("increment", **repeated)["value"] == 4


def test_a_large_table_keeps_only_short_answers(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "TABLE_BYTES", 1_000)
    long = {"operations": [{"op": "increment", "key": f"n{at}"} for at in range(600)], "once": 1}
    first, second = (node.page("board", session=name) for name in "ab")
    assert first.call("transaction", **long) == first.call("transaction", **long)
    assert "version" in second.call("transaction", **long)
    assert kind(second.call("transaction", **long)) == "outcome_unknown"
    assert [second.call("increment", key="n0", once=2)["value"] for _ in "12"] == [3, 3]
    first.call("set", key="k", value=1, once=2, answered=1)
    assert node.node.catalogue.by_name[b"board"].session_bytes < 200


def test_sessions_and_lifetimes_use_no_quota() -> None:
    node = MemoryNode(limits=Limits(quota=Quota(keys=4)))
    node.admin("create-db board tok")
    for name in "abc":
        page = node.page("board", session=name)
        assert "version" in page.call("set", key=name, value=1, once=1, ephemeral=True)
    assert kind(page.call("set", key="d", value=1)) == "too_large"


@pytest.mark.many_cases
def test_a_session_keeps_nothing_of_past_requests(node: MemoryNode) -> None:
    page = node.page("board")
    for _ in range(3 * expiry.SPARE):
        page.call("set", key="k", value=1, ttl_ms=10**9)
    assert len(page.protocol.session.encoding.answered) < 100
    assert len(node.node.expiry._heap) <= 2 * expiry.SPARE


def test_lifetimes_through_classic_writes_and_a_restore(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="present", value=1, ephemeral=True)
    for key in ("untouched", "counted", "set", "anew"):
        page.call("set", key=key, value=1, ttl_ms=20_000)
    node.admin("use-db board tok", "increment counted", "set set 2", "remove anew", "set anew 1")
    other = MemoryNode()
    restore(other.admin(), backup(node, "board"))
    assert len(other.page("board").call("get", pattern="*")["entries"]) == 5
    page.close()
    for one in (node, other):
        one.clock.advance(30.0)
        left = one.page("board").call("get", pattern="*")["entries"]
        assert [entry["key"] for entry in left] == ["anew", "set"]


def test_a_refused_write_stays_refused(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="k", value=0)
    refused = page.call("set", key="k", value=1, if_exists=False, once=1)
    page.call("remove", key="k", once=2)
    assert page.call("set", key="k", value=1, if_exists=False, once=1, again=True) == refused


def test_the_right_to_increment_gives_no_lifetime(node: MemoryNode) -> None:
    node.admin("use-db board tok", "set-permissions all ri *")
    page = node.page("board", session="secret")
    assert kind(page.call("increment", key="votes", ttl_ms=1)) == "forbidden"
    assert kind(page.call("increment", key="votes", ephemeral=True)) == "forbidden"


def test_a_short_transaction_cannot_merge_into_megabytes(node: MemoryNode) -> None:
    node.admin("use-db board tok", *(f"set {key} {'x' * 600_000}" for key in "ab"))
    merges = [{"op": "merge", "key": key, "value": {}} for key in "ab"]
    assert kind(node.page("board").call("transaction", operations=merges)) == "too_large"


def test_a_renewal_overwrites_nothing(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="own", value="kept", ephemeral=True)
    node.page("board", session="other").call("set", key="taken", value="kept", ephemeral=True)
    for key, value in (("own", "kept"), ("taken", "kept"), ("gone", "old")):
        answer = page.call("set", key=key, value="old", ephemeral=True, renew=True)
        assert ("version" in answer, page.call("get", key=key)["value"]) == (key != "taken", value)


def test_a_page_that_returns_while_its_session_is_being_ended_stays_present() -> None:
    """The request to end it may wait for a primary."""
    node = MemoryNode()
    node.admin("create-db d t")
    database = node.node.catalogue.by_name[b"d"]
    page = node.page("d", "t", session="s")
    for key in ("again", "before"):
        page.call("set", key=key, value=1, ephemeral=True)
    (owner,), index = database.lifetimes.by_owner, node.oplog.last.index
    node.page("d", "t", session="s").call("set", key="again", value=2, ephemeral=True)
    node.node.expiry.end_owner(database, owner, index)
    node.settle()
    assert (database.value(b"again"), database.value(b"before")) == (b"2", None)
