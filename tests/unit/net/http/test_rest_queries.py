"""Queries, live queries and removal by pattern over HTTP, on an in-memory node."""

import json
import re
from typing import Any

import pytest
from msgspec import structs

from nuntwist.core.protocol.jsonrpc.queries import QueryParams
from nuntwist.testing import Connection, MemoryNode

BEARER = b"Authorization: Bearer tok"
VALUES = {"q/a": {"n": 5}, "q/b": {"n": 9}, "q/c": {"n": "5"}, "q/d/1": {"n": "tea"}, "q/d/2": {}}


def ask(node: MemoryNode, verb: str, path: str, body: Any = None, *more: bytes) -> tuple[int, Any]:
    text, target = "" if body is None else json.dumps(body), f"/v1/db/board/{path}".encode()
    head, response = node.request(
        verb.encode(), text, target, BEARER, b"Content-Type: application/json", *more
    )
    return int(head.split()[1]), json.loads(response)


def keys(node: MemoryNode, query: str = "") -> list[str]:
    return [one["key"] for one in ask(node, "GET", f"keys?{query}")[1]["entries"]]


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db board tok").close()
    for key, value in {**VALUES, "7": 1}.items():
        ask(node, "PUT", f"keys/{key}", value)
    return node


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("order_by=n", "d/2 a b c d/1"),
        ("order_by=n&reverse&limit=2", "d/1 c"),
        ("reverse=false&limit=1", "a"),
        ("order_by=n&equal=5", "a"),
        ("order_by=n&equal=%225%22", "c"),
        ("order_by=n&equal=tea", "d/1"),
        ("order_by=n&equal=null", "d/2"),
        ("order_by=n&equal=", ""),
        ("order_by=n&from=6&to=1e3", "b"),
        ("from=q/b&to=q/c", "b c"),
    ],
)
def test_query_parameters_order_filter_and_limit_the_keys(
    node: MemoryNode, query: str, expected: str
) -> None:
    assert keys(node, f"pattern=q/*&{query}") == [f"q/{name}" for name in expected.split()]


def test_a_bound_on_keys_is_never_a_number(node: MemoryNode) -> None:
    assert keys(node, "equal=7") == ["7"]


def test_the_cursor_needs_no_escaping(node: MemoryNode) -> None:
    query = "pattern=q/*&order_by=n&limit=3"
    cursor = ask(node, "GET", f"keys?{query}")[1]["next"]
    assert re.fullmatch(r"[\w-]+", cursor)
    assert keys(node, f"{query}&after={cursor}") == ["q/c", "q/d/1"]


def test_count_and_shallow_queries_work_over_http(node: MemoryNode) -> None:
    assert ask(node, "GET", "keys?pattern=q/*&count")[1]["count"] == 5
    level = ask(node, "GET", "keys?pattern=q/*&shallow=1&after=q/b")[1]
    assert [one["key"] for one in level["entries"]] == ["q/c"]
    assert level["prefixes"] == [{"prefix": "q/d/", "count": 2}]


@pytest.mark.parametrize("route", ["keys?pattern=q/*", "events?watch=q/*"])
@pytest.mark.parametrize(
    ("query", "name"),
    [
        ("limit=0", "limit"),
        ("limit=-1", "limit"),
        ("limit=1&limit=2", "limit"),
        ("reverse=yes", "reverse"),
        ("count=2", "count"),
        ("count&limit=1", "limit"),
        ("order_by=", "order_by"),
        ("order_by=a..b", "order_by"),
        ("orderby=n", "orderby"),
        ("shallow&order_by=n", "shallow"),
        ("equal=1&to=2", "equal"),
        ("from_=a", "from_"),
        ("order_by=n&from=[1]", "from"),
        ("order_by=n&after=q/a", "after"),
        pytest.param("order_by=" + "n" * 257, "order_by", id="long member"),
        pytest.param("order_by=n&to=" + "n" * 1024, "to", id="long bound"),
    ],
)
def test_a_wrong_parameter_is_named(node: MemoryNode, route: str, query: str, name: str) -> None:
    status, problem = ask(node, "GET", f"{route}&{query}")
    assert (status, problem["kind"]) == (400, "invalid")
    assert re.search(rf"\b{name}\b", problem["detail"])
    assert node.core.counters.connections == 0


@pytest.mark.parametrize(
    ("verb", "path", "name"),
    [
        ("GET", "events?watch=q/*&limit=1001", "limit"),
        ("GET", "events?watch=q/*&watch=r/*&limit=1", "watch"),
        ("GET", "events?watch=q/*&pattern=r/*", "pattern"),
        ("GET", "keys/q/a?order_by=n", "order_by"),
        ("DELETE", "keys", "pattern"),
        ("DELETE", "keys?pattern=", "pattern"),
        ("DELETE", "keys?pattern=q/*&limit=1", "limit"),
        ("DELETE", "keys?pattern=q/*&before=q/b", "before"),
        ("DELETE", "keys?pattern=q/*&pattern=r/*", "pattern"),
        ("DELETE", "keys?pattern=r/*&key=q/a", "pattern"),
    ],
)
def test_a_parameter_that_the_route_does_not_accept_is_refused(
    node: MemoryNode, verb: str, path: str, name: str
) -> None:
    before = node.core.oplog.last
    status, problem = ask(node, verb, path)
    assert (status, problem["kind"], f"`{name}`" in problem["detail"]) == (400, "invalid", True)
    assert node.core.oplog.last == before


def test_removal_by_pattern_removes_all_matching_keys(node: MemoryNode) -> None:
    assert ask(node, "DELETE", "keys?pattern=q/*", None, b"If-Match: *")[0] == 400
    result = ask(node, "DELETE", "keys?pattern=q/d/*")[1]
    assert (result["removed"], result["more"]) == (2, False)
    assert ask(node, "POST", "remove", {"pattern": "q/*"})[1]["removed"] == 3
    nothing = {"version": None, "removed": 0, "more": False}
    assert ask(node, "DELETE", "keys?pattern=q/*") == (200, nothing)
    assert keys(node) == ["7"]


def test_the_removal_of_a_pattern_needs_the_right_for_all_of_it(node: MemoryNode) -> None:
    node.admin("use-db board tok", "set-permissions all r *|x q/d/*").close()
    assert ask(node, "DELETE", "keys?pattern=q/*")[0] == 403
    assert ask(node, "DELETE", "keys?pattern=q/d/*")[1]["removed"] == 2


def stream_of(node: MemoryNode, query: str, last: str = "") -> Connection:
    stream = Connection(node, node.site)
    head = f"GET /v1/db/board/events?watch=q/*&{query}&token=tok HTTP/1.0\r\nLast-Event-ID: {last}"
    stream.deliver(f"{head}\r\n\r\n".encode())
    return stream


def events(stream: Connection) -> list[tuple[str, str, Any]]:
    """Return the name, the id and the data of each new event."""
    found = re.findall(r"event: (.*)\n(?:id: (.*)\n)?data: (.*)\n\n", stream.taken().decode())
    return [(name, position, json.loads(data)) for name, position, data in found]


def test_a_stream_follows_a_window(node: MemoryNode) -> None:
    query = "order_by=n&to=100&reverse&limit=1"
    stream = stream_of(node, query)
    (_, _, first), (ready, _, _) = events(stream)
    assert (first["windows"][0]["keys"], ready) == (["q/b"], "ready")
    assert [one["value"] for one in first["changes"]] == [{"n": 9}]
    ask(node, "PUT", "keys/q/a", {"n": 6})
    assert events(stream) == []
    ask(node, "DELETE", "keys/q/b")
    ((_, position, moved),) = events(stream)
    window = first["windows"][0]["id"]
    assert moved["windows"] == [{"id": window, "left": ["q/b"], "placed": [[0, "q/a"]]}]
    assert [one["value"] for one in moved["changes"]] == [{"n": 6}]
    stream.close()
    (_, _, again), (_, _, response) = events(stream_of(node, query, position))
    assert (again["windows"][0]["keys"], response["reset"]) == (["q/a"], True)


def test_a_stream_follows_a_count_beyond_its_keep_alive(node: MemoryNode) -> None:
    stream = stream_of(node, "count")
    assert events(stream)[0][2]["windows"][0]["count"] == 5
    node.clock.advance(25.0)
    ask(node, "DELETE", "keys?pattern=q/d/*")
    ((_, _, data),) = events(stream)
    assert (data["changes"], data["windows"][0]["count"]) == ([], 3)


def test_the_openapi_document_describes_every_query_parameter(node: MemoryNode) -> None:
    paths = json.loads(node.request(b"GET", path=b"/v1/openapi.json")[1])["paths"]
    names = {field.encode_name for field in structs.fields(QueryParams)} - {"pattern"}
    for route in ("keys", "events"):
        described = paths[f"/v1/db/{{db}}/{route}"]["get"]["parameters"]
        schemas = {one["name"]: one["schema"] for one in described}
        assert names <= schemas.keys()
        assert schemas["limit"] == {"type": "integer", "minimum": 1}
        assert schemas["from"] == {"type": "string"}
    remove = paths["/v1/db/{db}/remove"]["post"]["requestBody"]["content"]["application/json"]
    assert "key" not in remove["schema"].get("required", ())
    assert "pattern" in remove["schema"]["properties"]
