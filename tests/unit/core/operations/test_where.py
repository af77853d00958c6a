"""Query filters: their rules, cursors and routes, and the live queries that a write affects.

The property test in ``test_queries`` checks the results of filtered queries.
"""

import json
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.limits import Limits
from nuntwist.core.sessions.topics import WindowTopic
from nuntwist.model.queries.field_index import sort_key
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment
from tests.support.models.queries import Windows

RULES = """
[keys."tasks/{team}/{id}"]
list = "anyone"
write = "anyone"
owner = "by"
counts = { likes = "likes/{team}/{id}/*" }
order_by = ["due"]
where = [["status", "by"], ["likes"]]

[keys."likes/{team}/{id}/{user}"]
write = "{user}"

[keys."notes/{user}/{id}"]
list = "{user}"
where = [["by"]]
"""
MINE: dict[str, Any] = {"pattern": "tasks/a/*", "where": {"by": "signed:ann", "status": "open"}}


def keys(response: Any) -> list[str]:
    return [one["key"] for one in response["entries"]]


def test_visitors_filter_by_the_fields_that_the_node_writes(deployment: Deployment) -> None:
    deployment.set_rules(RULES)
    ann, ben = (deployment.page(signed(sub=name, permissions=None)) for name in ("ann", "ben"))
    windows = Windows(deployment.page(""))
    mine = windows.watch(**MINE, order_by="due")
    liked = windows.watch(pattern="tasks/*", where={"likes": 1})
    for page, key, due in (ann, "a/1", 9), (ann, "a/2", 3), (ann, "b/3", 1), (ben, "a/4", 1):
        deployment.call(page, "set", key=f"tasks/{key}", value={"status": "open", "due": due})
    assert [key for key, _ in windows.shown(mine)] == ["tasks/a/2", "tasks/a/1"]
    first = deployment.call(ben, "get", **MINE, limit=1)
    second = deployment.call(ben, "get", **MINE, after=first["next"])
    assert (keys(first), keys(second)) == (["tasks/a/1"], ["tasks/a/2"])
    deployment.call(ann, "merge", key="tasks/a/2", value={"status": "done"})
    deployment.call(ben, "set", key="likes/b/3/signed:ben", value=True)
    assert [key for key, _ in windows.shown(mine)] == ["tasks/a/1"]
    assert [key for key, _ in windows.shown(liked)] == ["tasks/b/3"]


@pytest.mark.parametrize(
    ("pattern", "options", "why"),
    [
        ("tasks/a/*", {"where": {"status": 1, "by": 1}, "order_by": "due"}, None),
        ("tasks/a/*", {"where": {}}, None),
        ("tasks/a/*", {"where": {"status": 1}}, "fields of this `where`"),
        ("tasks/a/*", {"where": {"due": 1}, "count": True}, "fields of this `where`"),
        ("tasks/a/*", {"where": {"status": 1, "by": 1, "likes": 1}}, "fields of this `where`"),
        ("tasks/a/*", {"where": {"likes": 1}, "order_by": "status"}, "this `order_by`"),
        ("tasks/a/*", {"order_by": "likes"}, "this `order_by`"),
        ("tasks/a*", {"where": {"likes": 1}}, "with `where`, the pattern"),
        ("notes/*", {"where": {"by": "signed:ann"}}, "notes/{user}/{id}"),
    ],
)
def test_the_rules_list_the_filters_and_check_access_agrees(
    deployment: Deployment, pattern: str, options: Any, why: str | None
) -> None:
    deployment.set_rules(RULES)
    ann = deployment.page(signed(sub="ann", permissions=None))
    query = {"pattern": pattern, **options}
    question = {"action": "list", "key": pattern, "user": "signed:ann", "value": options}
    verdict = deployment.call(deployment.admin, "check_access", **question)
    assert verdict["allowed"] == (why is None)
    for response in (
        deployment.call(ann, "get", **query),
        deployment.call(ann, "watch", query=query),
    ):
        assert why in response["message"] if why else "position" in response
        assert not why or (kind(response) == "forbidden" and why in verdict["reason"])


@pytest.mark.parametrize("options", [1, {"wher": {}}, {"pattern": "a/*"}, {"where": {"a": []}}])
def test_check_access_refuses_a_value_that_is_not_a_query(options: Any) -> None:
    deployment = Deployment(False)
    deployment.set_rules(RULES)
    question = {"action": "list", "key": "tasks/*", "value": options}
    assert kind(deployment.call(deployment.admin, "check_access", **question)) == "invalid"


def test_a_live_query_ends_when_the_rules_stop_listing_its_filter(deployment: Deployment) -> None:
    deployment.set_rules(RULES)
    page = deployment.page("")
    assert "window" in deployment.call(page, "watch", query=MINE)
    deployment.set_rules(RULES.replace('["status", "by"], ', ""))
    assert [message["method"] for message in page.messages()] == ["ended"]
    assert kind(deployment.call(deployment.page(""), "watch", query=MINE)) == "forbidden"


@pytest.mark.parametrize("order_by", [None, "n"])
def test_a_cursor_of_another_filter_is_refused(node: MemoryNode, order_by: str | None) -> None:
    page, filters = node.page("board"), [{}, {"a": 1}, {"b": 1}, {"a": 1, "b": 1}]
    for key in "k/1", "k/2":
        page.call("set", key=key, value={"a": 1, "b": 1})
    query = {"pattern": "k/*", "order_by": order_by}
    for created in filters[1:]:
        cursor = page.call("get", **query, where=created, limit=1)["next"]
        for used in *filters, {"a": 2}, {"b": 1, "a": 1}:
            response = page.call("get", **query, where=used, after=cursor)
            assert (
                keys(response) == ["k/2"] if used == created else "`where`" in response["message"]
            )


def test_the_longest_filter_leaves_room_for_the_longest_key(node: MemoryNode) -> None:
    page, where = node.page("board"), dict.fromkeys("abcd", "\0" * 1023)
    first, second = (letter * Limits().key for letter in "kl")
    for key in first, second:
        page.call("set", key=key, value=where | {"e": "\0" * 2000})
    for options in {"order_by": "e"}, {"to": second}:
        query = {"pattern": "*", "where": where, "limit": 1, **options}
        assert keys(page.call("get", **query, after=page.call("get", **query)["next"])) == [second]
    assert kind(page.call("get", pattern="*", where=where, to=second + "l")) == "too_large"


def test_the_order_of_the_fields_does_not_matter(node: MemoryNode) -> None:
    page = node.page("board")
    filters = [{"a": 1, "b": 2}, {"b": 2, "a": 1}, {"a": 2, "b": 1}, {}, None]
    names = [Windows(page).watch(pattern="k/*", where=where) for where in filters]
    assert [names.index(name) for name in names] == [0, 0, 2, 3, 3]


def test_rest_and_event_streams_accept_a_filter(deployment: Deployment) -> None:
    for key, value in ("k/1", {"a": "x y"}), ("k/2", {"a": 1}):
        deployment.call(deployment.admin, "set", key=key, value=value)
    for route in "keys?pattern=k/*", "events?watch=k/*":
        response = deployment.http("GET", f"{route}&where={quote(json.dumps({'a': 'x y'}))}", "t")
        assert (b'"k/1"' in response, b'"k/2"' in response) == (True, False)
        for wrong in "", "a", "1", "null", '{"a":[]}', '{"a":1},"count":true':
            response = deployment.http("GET", f"{route}&where={quote(wrong)}", "t")
            assert (response.split()[1], b"where" in response) == (b"400", True)
    assert deployment.http("DELETE", "keys?pattern=k/*&where=%7B%7D", "t").split()[1] == b"400"
    assert deployment.http("GET", "keys/k/1?where=%7B%7D", "t").split()[1] == b"400"
    response = deployment.call(deployment.admin, "remove", pattern="k/*", where={"a": 1})
    assert "`where`" in response["message"]


@given(st.integers(-1023, 1023), st.lists(st.integers(-(2**17), 2**17), min_size=2, max_size=2))
def test_whole_numbers_of_any_size_sort_exactly(power: int, steps: list[int]) -> None:
    base = 2 ** abs(power) * (1 if power > 0 else -1)
    numbers = [float(base), *(base + step for step in (*steps, -(2**15), 2**15 - 1, 2**15))]
    for number in numbers:
        for other in numbers:
            assert (sort_key(number) < sort_key(other)) == (number < other)
            assert sort_key(number).startswith(sort_key(other)) == (number == other)


@pytest.mark.parametrize("each", [1, 40], ids=["a page each", "one page"])
@pytest.mark.parametrize(
    "options",
    [
        lambda owner: {"where": {"owner": owner}},
        lambda owner: {"order_by": "owner", "equal": owner},
        lambda owner: {"order_by": "owner", "from": f"{owner[:2]}a", "to": f"{owner[:2]}z"},
    ],
    ids=["where", "equal", "range"],
)
def test_a_write_examines_only_the_windows_that_it_concerns(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, options: Any, each: int
) -> None:
    writer = node.page("board")
    writer.call("set", key="k/1", value={"owner": "07m"})
    pages: list[PageConnection] = [node.page("board") for _ in range(40 // each)]
    windows = [Windows(page) for page in pages]
    names = [windows[n // each].watch(pattern="k/*", **options(f"{n:02}m")) for n in range(40)]
    assert len(node.core.catalogue.by_name[b"board"].key_index.followers[b"k/"]) == 1
    examined, match = set(), WindowTopic.match

    def noting(topic: WindowTopic) -> bool:
        examined.add(topic.window.name.decode())
        return match(topic)

    monkeypatch.setattr(WindowTopic, "match", noting)
    writer.call("set", key="k/1", value={"owner": "31m"})
    assert windows[7 // each].shown(names[7]) == []
    assert windows[31 // each].shown(names[31]) == [("k/1", {"owner": "31m"})]
    assert examined == {names[7], names[31]}
