"""Filters on arrays: their syntax and their limits.

The property test in ``test_queries`` checks their results.
"""

from typing import Any
from urllib.parse import quote

import pytest
from msgspec import json

from nuntwist.base.limits import Limits
from nuntwist.client.calls.options import params_of
from nuntwist.core.watches.index_cache import SWEEP_SECONDS
from nuntwist.model.access.rules import parser
from nuntwist.model.queries.array_index import MAX_ELEMENTS
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment
from tests.support.models.queries import Windows

RULES = """
[keys."k/{id}"]
list = "anyone"
write = "anyone"
order_by = ["due", "title"]
where = [["tags[]"]]
"""
QUERY: dict[str, Any] = {"pattern": "k/*", "where": {"tags[]": 1}}
FULL = {"tags": list(range(MAX_ELEMENTS))}
TOO_LONG = {"tags": list(range(MAX_ELEMENTS + 1))}


@pytest.mark.parametrize("fields", [["a[]", "b[]"], ["a[].b"], ["a[][]"], ["a.[]"]])
def test_queries_and_rules_refuse_misplaced_brackets(fields: list[str]) -> None:
    site = Deployment(False)
    for options, setting in (
        ({"where": dict.fromkeys(fields, 1)}, f"where = [{fields}]"),
        ({"order_by": fields[0], "count": True}, f"order_by = {fields}"),
    ):
        assert kind(site.call(site.admin, "get", pattern="k/*", **options)) == "invalid"
        text = f"[keys.k]\n{setting}"
        assert kind(site.call(site.admin, "set_rules", text=text)) == "invalid"
        assert parser.parse(text, is_stored=True).of_key(b"k")


def test_clients_send_the_element_in_a_list_of_one(node: MemoryNode) -> None:
    page = node.page("board")
    page.call("set", key="k/1", value=FULL)
    params = json.decode(json.encode(params_of(QUERY)))
    assert params["where"] == {"tags[]": [1]}
    assert page.call("get", **params, count=True)["count"] == 1
    for wrong in b"[]", b"[1,2]", b"[[1]]", b'["a","b"]':
        where = {"tags[]": json.decode(wrong)}
        assert kind(page.call("get", pattern="k/*", where=where)) == "invalid"


def test_nobody_can_write_an_oversized_array_that_the_rules_list(deployment: Deployment) -> None:
    deployment.set_rules(RULES)
    ann = deployment.page(signed(sub="ann", permissions=None))
    windows = Windows(deployment.page(""))
    name = windows.watch(**QUERY, order_by="title")
    deployment.call(ann, "set", key="k/1", value=FULL)
    for page in ann, deployment.admin:
        for key, value in (
            ("k/2", TOO_LONG),
            ("k/1", {"title": "x" * 300}),
            ("k/" + "x" * 200, FULL),
        ):
            method = "merge" if key == "k/1" else "set"
            assert "index tags[]" in deployment.call(page, method, key=key, value=value)["message"]
    question = {"action": "create", "key": "k/2", "user": "signed:ann", "value": TOO_LONG}
    assert not deployment.call(deployment.admin, "check_access", **question)["allowed"]
    assert windows.shown(name) == [("k/1", FULL)]
    assert kind(deployment.call(ann, "get", pattern="k/*", where={"tags": 1})) == "forbidden"
    where = quote('{"tags[]":1}')
    assert b'"k/1"' in deployment.http("GET", f"keys?pattern=k/*&where={where}", "t")


def test_an_oversized_array_fails_queries_until_it_is_shortened(deployment: Deployment) -> None:
    page = deployment.page("t")
    deployment.call(deployment.admin, "set", key="k/1", value=FULL)
    windows = Windows(page)
    assert windows.shown(windows.watch(**QUERY, count=True)) == 1
    deployment.call(deployment.admin, "set", key="k/1", value=TOO_LONG)
    assert [message["method"] for message in page.messages()] == ["ended"]
    assert kind(deployment.call(page, "watch", query=QUERY)) == "too_large"
    assert '"k/1"' in deployment.call(page, "get", **QUERY, order_by="due")["message"]
    deployment.call(deployment.admin, "set", key="k/1", value=FULL)
    for order_by in None, "due":
        assert len(deployment.call(page, "get", **QUERY, order_by=order_by)["entries"]) == 1


def test_a_build_continues_after_long_values_without_elements(node: MemoryNode) -> None:
    page = node.page("board")
    page.call("set", key="k/", value="x" * 70_000)
    for number in range(30):
        page.call("set", key=f"k/{number}", value=FULL | {"text": "x" * 2_000})
    assert page.call("get", **QUERY, count=True)["count"] == 30
    page.call("remove", pattern="k/1*")
    assert page.call("get", **QUERY, count=True)["count"] == 19


def test_a_watcher_cannot_keep_an_index_that_has_outgrown_the_limit() -> None:
    node = MemoryNode(limits=Limits(index_total=20_000))
    node.admin("create-db board tok")
    Windows(node.page("board")).watch(**QUERY)
    page = node.page("board")
    for key in "k/1", "k/2":
        page.call("set", key=key, value=FULL)
    node.clock.advance(SWEEP_SECONDS)
    assert kind(page.call("get", **QUERY)) == "too_large"


def test_queries_wait_for_an_index_that_has_postponed_changes(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.core.watches.index_cache.ARRAY_ITEMS_PER_TURN", MAX_ELEMENTS)
    page = deployment.page("t")
    Windows(page).watch(**QUERY)
    for numbers, change, count in (
        (range(9), {"value": FULL}, 9),
        (range(3), {"value": {"tags": [2]}}, 6),
        (range(2, 7), {"op": "remove"}, 2),
    ):
        operations = [{"key": f"k/{number}", **change} for number in numbers]
        deployment.call(deployment.admin, "transaction", operations=operations)
        assert [message["method"] for message in page.messages()] == ["ended"]
        page.notifications.clear()
        windows = Windows(page)
        assert len(windows.shown(windows.watch(**QUERY))) == count
