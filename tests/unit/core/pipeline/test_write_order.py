"""The writes of a session that have sequence numbers run once each, and in order."""

import json

import pytest

from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.testing import MemoryNode, PageConnection, client_frame
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_sets.forwarding_set import at, formed
from tests.support.memory_sets.memory_set import MemorySet


def pipeline(page: PageConnection, *calls: tuple[str, dict[str, object]]) -> None:
    """Send writes numbered from 1, without waiting for their responses."""
    messages = [
        {"id": once, "method": method, "params": {**params, "once": once, "answered": 0}}
        for once, (method, params) in enumerate(calls, 1)
    ]
    page.deliver(b"".join(client_frame(json.dumps(message).encode()) for message in messages))


@pytest.mark.parametrize("majority", [True, False])
def test_a_write_does_not_overtake_one_that_a_failover_has_lost(majority: bool) -> None:
    nodes = formed(MemorySet(concern=Concern(majority, 1000)))
    page = nodes.nodes[1].page("d", "t", session="s")
    nodes.isolate(1)
    page.call("set", key="title", value="first", once=1, answered=0)
    nodes.run(3.0)
    # The client reconnects to the new primary without a response to its first write, and sends the
    # second. Retrying both must not let the first overwrite the second.
    page = nodes.nodes[nodes.primary()].page("d", "t", session="s")
    page.call("set", key="title", value="second", once=2, answered=0)
    nodes.run(0.1)
    for once, value in enumerate(("first", "second"), 1):
        page.call("set", key="title", value=value, once=once, answered=0, again=True)
    nodes.run(0.1)
    assert at(nodes, nodes.primary()).ask("get title") == "value second\nok \n"


@pytest.mark.parametrize("method", ["set", "increment"])
def test_a_write_behind_a_gap_runs_once_the_gap_is_filled_or_acknowledged(method: str) -> None:
    node = MemoryNode()
    node.admin("create-db d tok")
    page = node.page("d", session="s")
    params = {"key": "k", "value" if method == "set" else "by": 1}
    assert "version" in page.call(method, **params, once=1)
    assert page.call(method, **params, once=3)["data"] == {"kind": "unavailable", "retry": True}
    assert "version" in page.call(method, **params, once=2)
    assert "version" in page.call(method, **params, once=3)
    assert "version" in page.call(method, **params, once=9, answered=8)


@pytest.mark.parametrize("place", [1, 2], ids=["primary", "secondary"])
@pytest.mark.parametrize(
    ("call", "kind"),
    [
        (("set", {"key": "other", "value": 1}), "forbidden"),
        (("set", {"key": "cards/1", "value": 1, "ttl_ms": "soon"}), "invalid"),
        (("set", {"key": "a b", "value": 1}), "invalid"),
        (("transaction", {"operations": [{"op": "remove", "key": "k"}] * 1001}), "too_large"),
    ],
)
def test_a_refused_write_does_not_hold_up_the_next(place: int, call: tuple, kind: str) -> None:
    nodes = formed()
    nodes.nodes[1].admin("use-db d t", "set-permissions all rw cards/*")
    nodes.run(0.1)
    page = nodes.nodes[place].page("d", "t", session="s")
    pipeline(page, call, ("set", {"key": "cards/1", "value": 2}))
    nodes.run(0.1)
    refused, done = page.messages()
    assert (refused["error"]["data"]["kind"], "result" in done) == (kind, True)


@pytest.mark.parametrize("mode", ["new", "force", "merge"])
def test_a_write_that_a_backup_contains_is_not_repeated_after_a_restore(mode: str) -> None:
    source, target = MemoryNode(), MemoryNode()
    admin = source.admin("create-db d tok")
    assert source.page("d", session="s").call("increment", key="n", once=1)["value"] == 1
    backup = admin.ask("backup-begin d").split()[1]
    other = target.admin(*[] if mode == "new" else ["create-db d tok"])
    restore = other.ask(f"restore-begin {mode}").split()[1]
    while (piece := admin.ask(f"backup-read {backup}").split())[0] == "backup-data":
        assert other.ask(f"restore-write {restore} {piece[1]}") == "ok \n"
    assert other.ask(f"restore-commit {restore}").startswith("restored")
    page = target.page("d", session="s")
    assert page.call("increment", key="n", once=1, again=True)["data"]["kind"] == "outcome_unknown"
    assert page.call("increment", key="n", once=2, answered=1)["value"] == 2
    assert page.call("increment", key="n", once=1, again=True)["data"]["kind"] == "outcome_unknown"


def test_a_write_is_not_repeated_after_a_merge_into_a_database_that_is_behind() -> None:
    source, target = MemoryNode(), MemoryNode()
    for node, count in ((source, 2), (target, 1)):
        node.admin("create-db d tok")
        page = node.page("d", session="s")
        for once in range(1, count + 1):
            page.call("increment", key=f"n{once}", once=once)
    assert restore(target.admin(), backup(source, "d"), "merge")[0].startswith("restored")
    page = target.page("d", session="s")
    assert page.call("increment", key="n1", once=1, again=True)["value"] == 1
    repeated = page.call("increment", key="n2", once=2, again=True)
    assert repeated["data"]["kind"] == "outcome_unknown"
    assert page.call("increment", key="n2", once=3, answered=2)["value"] == 2
