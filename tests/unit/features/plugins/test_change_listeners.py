"""The changes that the listeners of plugins receive, and when they receive them."""

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs

from nuntwist.core.watches import catch_up
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.plugins import Listener, node_with, result, set_with

EMPTY = ({}, [], True)


def test_a_listener_gets_the_state_then_each_change_and_is_not_a_connection() -> None:
    node = MemoryNode(plugins=[listener := Listener()])
    node.clock.advance(5)
    line = node.admin("create-db d tok", "use-db d tok", "set a1 1", "set b 1")
    node.clock.advance(0.5)
    assert listener.taken() == [({"a1": 1}, [], True)]
    assert line.ask("get $connections") == "value 1\nok \n"
    assert node.core.counters.connections == 1
    page = node.page("d")
    page.call(
        "transaction", operations=[{"key": "a2", "value": None}, {"op": "remove", "key": "a1"}]
    )
    page.call("publish", key="a2", value=1)
    page.call("set", key="b", value=2)
    assert listener.taken() == [({"a2": None}, ["a1"], False)]


def test_a_large_state_reaches_the_listener_in_one_call() -> None:
    node = MemoryNode(plugins=[listener := Listener()])
    values = {f"a{number}": "x" * 5000 for number in range(50)}
    node.admin("create-db d tok", "use-db d tok", *(f"set {k} {v}" for k, v in values.items()))
    node.clock.advance(0.5)
    assert listener.taken() == [(values, [], True)]


@pytest.mark.parametrize("most_keys", [100, 2])
def test_a_slow_listener_gets_only_the_latest_values(
    most_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When more keys change than a watcher may queue, the listener catches up from the log."""
    monkeypatch.setattr(catch_up, "MAX_KEYS", most_keys)
    busy: Deferred[None] = Deferred()
    node = node_with(listener := Listener(then=lambda: busy))
    line = node.admin("use-db d tok")
    for command in ("set a1 1", "set a1 2", "set a2 1", "set a3 1", "remove a2"):
        assert line.ask(command) == "ok \n"
    assert listener.taken() == [EMPTY]
    assert node.core.counters.watchers_closed == (most_keys == 2)
    listener.then = lambda: None
    busy.callback(None)
    node.clock.advance(0.5)
    assert listener.taken() == [({"a1": 2, "a3": 1}, ["a2"], False)]


def test_a_listener_that_raises_is_retried_with_backoff_and_fails_no_write() -> None:
    node = node_with(listener := Listener())
    listener.then = lambda: 1 / 0
    with capturedLogs() as events:
        assert node.admin("use-db d tok").ask("set a 1") == "ok \n"
        node.clock.advance(10)
    # The listener fails four times: at first, and on the retries after 1, 2 and 4 seconds.
    assert node.core.counters.plugin_errors == 4
    errors = [event for event in events if event["log_level"].name != "debug"]
    assert [event["name"] for event in errors if "log_failure" in event] == ["listener"]
    listener.then = lambda: None
    node.clock.advance(60)
    assert listener.taken() == [EMPTY] + [({"a": 1}, [], False)] * 5


def test_a_success_resets_the_backoff() -> None:
    node = node_with(listener := Listener())
    for number in range(1, 3):
        listener.then = lambda: 1 / 0
        with capturedLogs():
            node.admin("use-db d tok", f"set a {number}")
            node.clock.advance(10)
        assert node.core.counters.plugin_errors == 4 * number
        listener.then = lambda: None
        node.clock.advance(60)


def test_a_listener_resumes_from_its_stored_position_after_a_restart() -> None:
    node = node_with(listener := Listener())
    line = node.admin("use-db d tok", "set a1 1")
    stored = listener.notifications[-1].position
    line.send("set a2 2")
    for position, notifications in (
        (stored, ({"a2": 2}, [], False)),
        ("?", ({"a1": 1, "a2": 2}, [], True)),
    ):
        again = MemoryNode(node.oplog, node.storage, plugins=[after := Listener(stored=position)])
        again.clock.advance(0.5)
        assert after.taken() == [notifications]


def test_a_restored_or_recreated_database_is_a_reset() -> None:
    node = node_with(listener := Listener())
    node.admin("use-db d tok", "set a1 1").close()
    archive = backup(node)
    node.admin("use-db d tok", "set a2 2").close()
    listener.taken()
    admin = node.admin()
    assert restore(admin, archive, "force")[-1] == "ok "
    node.clock.advance(0.5)
    assert listener.taken() == [({"a1": 1}, [], True)]
    admin.send("drop-db d")
    node.clock.advance(5)
    node.admin("create-db d tok", "use-db d tok", "set a3 3")
    node.clock.advance(0.5)
    assert listener.taken() == [({"a3": 3}, [], True)]
    assert node.core.counters.plugin_errors == 0


def test_stopping_the_node_cancels_a_running_listener() -> None:
    cancelled: list[object] = []
    node = node_with(listener := Listener(then=lambda: Deferred(cancelled.append)))
    node.core.stop()
    node.admin("use-db d tok", "set a 1")
    node.clock.advance(5)
    assert (len(cancelled), listener.taken()) == (1, [EMPTY])
    assert (node.core.pipeline.session_manager.own, node.core.counters.plugin_errors) == ({}, 0)


def test_a_listener_never_sees_a_write_that_a_failover_rolls_back() -> None:
    listeners = {me: Listener() for me in (1, 2, 3)}
    nodes = set_with(lambda me: [listeners[me]])
    old, other = nodes.primary(), nodes.secondaries()[0]
    result(nodes.clock, nodes.nodes[old].database("d").set("a1", 1), 1)
    assert [listener.taken() for listener in listeners.values()] == [
        [EMPTY, ({"a1": 1}, [], False)]
    ] * 3
    nodes.isolate(old)
    assert result(nodes.clock, nodes.nodes[old].database("d").set("a-lost", 1), 10)
    result(nodes.clock, nodes.nodes[other].database("d").set("a2", 2), 1)
    nodes.heal()
    nodes.run(10)
    assert nodes.nodes[old].node.core.counters.full_syncs == 1
    assert listeners[old].taken() == [({"a1": 1, "a2": 2}, [], True)]
    assert listeners[other].taken() == [({"a2": 2}, [], False)]


def test_a_primary_only_listener_resumes_on_the_new_primary_from_its_position() -> None:
    listeners = {me: Listener(primary_only=True) for me in (1, 2, 3)}
    nodes = set_with(lambda me: [listeners[me]])
    old, cancelled = nodes.primary(), []
    db = nodes.nodes[old].database("d")
    result(nodes.clock, db.set("a1", 1))
    for one in listeners.values():
        one.stored = listeners[old].notifications[-1].position
    listeners[old].then = lambda: Deferred(cancelled.append)
    result(nodes.clock, db.set("a2", 2), 1)
    assert [me for me, one in listeners.items() if one.taken()] == [old]
    nodes.isolate(old)
    nodes.run(10)
    notifications = {me: one.taken() for me, one in listeners.items() if one.notifications}
    assert notifications == {nodes.primary(): [({"a2": 2}, [], False)]}
    assert (len(cancelled), nodes.nodes[old].node.core.counters.plugin_errors) == (1, 0)


def test_a_listener_that_hangs_is_logged_counted_and_shown_in_the_status() -> None:
    hanging: Deferred[None] = Deferred()
    node = node_with(Listener(then=lambda: hanging))
    with capturedLogs() as events:
        node.clock.advance(100)
    problem = "changed() of the plugin listener has not completed"
    assert [problem in event["problem"] for event in events] == [True]
    assert node.core.counters.plugin_errors == 1
    assert problem in node.admin().ask("cluster-state json")
    hanging.callback(None)
    assert problem not in node.admin().ask("cluster-state json")
