"""Reads and writes by code that runs inside the node's process."""

from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.logger import capturedLogs, formatEvent

from nuntwist import NodeConfig, NodeService, client
from nuntwist.features.plugins.in_process import local_requests
from nuntwist.testing import HeapClock
from tests.support.memory_nodes.plugins import Commands, Validator, node_with, result, set_with


def kind_of(clock: HeapClock, request: Deferred[Any], seconds: float = 0.1) -> str:
    with pytest.raises(client.NuntwistError) as failed:
        result(clock, request, seconds)
    return failed.value.kind


@pytest.mark.parametrize("on_primary", [True, False])
def test_requests_run_in_order_on_any_member(on_primary: bool) -> None:
    nodes = set_with(lambda me: [Validator()])
    node = nodes.nodes[nodes.primary() if on_primary else nodes.secondaries()[0]]
    db, clock = node.database("d"), nodes.clock
    requests = [
        db.set("a", {"x": 1, "y": "é"}),
        db.merge("a", {"x": None, "z": [1]}),
        db.get("a"),
        db.increment("n", 2),
        db.transaction([{"op": "increment", "key": "n"}, {"key": "t", "value": "1"}]),
        db.remove("a"),
        db.get("a", "none"),
        db.get("t"),
        db.create("other"),
    ]
    version, _, *others = result(clock, gatherResults(requests))
    assert others.pop(2).values == [3]
    assert others == [{"y": "é", "z": [1]}, 2, None, "none", "1", False]
    assert kind_of(clock, db.set("t", 2, if_version=version)) == "conflict"
    assert kind_of(clock, db.set("t", "bad")) == "invalid"
    listed = result(clock, db.request("get", pattern="*"))["entries"]
    filtered = result(clock, db.request("get", pattern="*", where={"absent": 1}))["entries"]
    assert filtered == []
    assert [(one["key"], one["value"]) for one in listed] == [("n", 3), ("t", "1")]
    assert node.core.pipeline.session_manager.own == {}


def test_wrong_requests_fail_with_their_kind() -> None:
    node = node_with()
    db, clock, index = node.database("d"), node.clock, node.core.journal.index
    assert kind_of(clock, node.database("e").get("a")) == "not_found"
    assert kind_of(clock, node.database("e").create("two words")) == "invalid"
    assert kind_of(clock, db.set("a b", 1)) == "invalid"
    with pytest.raises(TypeError, match="ttl"):
        result(clock, db.set("a", 1, ttl=5))
    assert kind_of(clock, db.set("$$token", "x")) == "forbidden"
    assert kind_of(clock, db.set("a", "x" * (1 << 20))) == "too_large"
    assert kind_of(clock, db.request("watch", patterns=["*"])) == "invalid"
    with pytest.raises(TypeError):
        result(clock, db.set("a", object()))
    assert node.core.journal.index == index


def test_the_local_database_supports_the_calls_of_the_python_client() -> None:
    node = node_with(Commands())
    db = node.database("d")

    async def use() -> None:
        await db.set_many({"cards/1": {"n": 2}, "cards/2": {"n": 1}})
        assert list(await db.query("cards/*", order_by="n")) == ["cards/2", "cards/1"]
        assert await db.count("cards/*") == 2
        assert await db.call("append", "list", "tea") == 1
        assert await db.update("n", lambda n: n + 1, default=4) == 5
        written = await db.transaction([{"op": "increment", "key": "n"}])
        assert written.values == [6]
        assert await db.get_versioned("n") == client.Versioned(6, written.version or "")
        with pytest.raises(client.Conflict) as conflict:
            await db.set("n", 1, if_exists=False)
        assert conflict.value.data["value"] == 6
        with pytest.raises(client.NuntwistError, match="no functions"):
            await db.call("missing")

    result(node.clock, Deferred.fromCoroutine(use()))


def test_arguments_are_those_of_the_client_but_any_key_is_literal() -> None:
    node = node_with()
    node.admin("use-db d tok", "set odd/* 7")
    db: Any = node.database("d")

    async def use() -> None:
        with pytest.raises(client.NuntwistError, match="if_version"):
            await db.set("a", 1, if_version=None)
        with pytest.raises(client.NuntwistError, match="if_version"):
            await db.transaction([{"op": "remove", "key": "a", "if_version": None}])
        await db.set("a", {None: 1, True: None}, ttl_ms=None)
        await db.merge("a", {"b": 2})
        await db.transaction([{"key": "t", "value": 1}])
        assert await db.get("a") == {"null": 1, "true": None, "b": 2}
        assert await db.get("odd/*") == 7
        await db.remove("odd/*")
        assert await db.get("odd/*", default=0) == 0
        with pytest.raises(client.NuntwistError) as failed:
            await db.transaction(
                [{"key": "u", "value": 1}, {"key": "t", "op": "check", "if_exists": False}]
            )
        assert (failed.value.kind, failed.value.data["index"]) == ("conflict", 1)
        with pytest.raises(client.NuntwistError, match="by"):
            await db.increment("n", 1.5)
        with pytest.raises(ValueError, match="JSON"):
            await db.set("a", float("nan"))

    result(node.clock, Deferred.fromCoroutine(use()))


def test_callbacks_run_outside_the_pipeline() -> None:
    node = node_with()
    watcher = node.page("d")
    watcher.call("watch", patterns=["a"])
    seen = node.database("d").set("a", 1).addCallback(lambda _: watcher.changes())
    # The callback must run after the watchers were notified. Inside the pipeline, which sends
    # responses before changes, it would see no change.
    assert [change["value"] for change in result(node.clock, seen)] == [1]


def test_a_pending_write_fails_if_its_database_is_dropped() -> None:
    node = node_with()
    admin, write = node.admin(), node.database("d").set("a", 1)
    admin.protocol.dataReceived(b"drop-db d\n")
    index = node.core.journal.index
    assert kind_of(node.clock, write) == "not_found"
    assert node.core.journal.index == index


def test_the_number_of_pending_requests_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_requests, "MAX_WAITING", 2)
    node = node_with()
    db = node.database("d")
    _, second, third = (db.increment("n") for _ in range(3))
    second.cancel()
    assert kind_of(node.clock, third) == "rate_limited"
    with pytest.raises(CancelledError):
        result(node.clock, second)
    assert node.core.pipeline.session_manager.own == {}
    assert result(node.clock, db.increment("n")) == 3


def test_requests_fail_when_the_node_is_not_started_isolated_or_stopped() -> None:
    never_started = NodeService(NodeConfig(), clock := HeapClock())
    assert kind_of(clock, never_started.database("d").get("a")) == "unavailable"
    nodes = set_with(lambda me: [])
    node = nodes.nodes[me := nodes.secondaries()[0]]
    nodes.isolate(me)
    nodes.run(5)
    assert kind_of(nodes.clock, node.database("d").set("a", 1), 20) == "unavailable"
    waiting = node.database("d").set("a", 1)
    node.core.stop()
    assert waiting.called
    assert kind_of(nodes.clock, waiting) == "outcome_unknown"
    assert kind_of(nodes.clock, node.database("d").get("a")) == "unavailable"


@pytest.mark.parametrize(("token", "warnings"), [("first", 0), (None, 0), ("s3cret", 1)])
def test_create_warns_if_the_database_keeps_another_token(token: str | None, warnings: int) -> None:
    node = node_with()
    db = node.database("new")
    assert result(node.clock, db.create("first"))
    with capturedLogs() as events:
        assert not result(node.clock, db.create(token))
    text = "".join(map(formatEvent, events))
    assert text.count("set-token") == warnings
    assert "s3cret" not in text
