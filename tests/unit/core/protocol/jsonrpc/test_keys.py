"""Keys that the JSON dialect refuses to write, but can still read and remove."""

from urllib.parse import quote

import pytest

from nuntwist.testing import MemoryNode

DOTTED = ["q/mal/../../q/victim/1", "..", ".", "../a", "./a", "a/..", "a/.", "a/./b"]
DISGUISED = ["a\\..\\b", "a/..\\b", "a\\.", "%2e%2e", "a/%2E%2e/b", "a/.%2e", "a\\%2e\\b"]
"""Keys with disguised ``.`` or ``..`` segments: in a URL, browsers treat a backslash as a slash,
and ``%2e`` as a dot."""
CLASSIC = ["cards/z*", "*", "a\tb", "a\x01", "a\u00a0b", "$mine", "q/../a"]
WRITES = {"set": {"value": 1}, "merge": {"value": 1}, "publish": {"value": 1}, "increment": {}}


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d tok")
    return node


def status(node: MemoryNode, method: bytes, path: str, body: str = "") -> int:
    target = f"/v1/db/d/{path}".encode()
    return int(node.request(method, body, target, b"Authorization: Bearer tok")[0].split()[1])


@pytest.mark.parametrize("key", DOTTED)
def test_a_key_with_a_dot_segment_is_not_written(node: MemoryNode, key: str) -> None:
    page = node.page("d")
    for method, params in WRITES.items():
        assert page.call(method, key=key, **params)["code"] == 400
    operations = [{"key": "first", "value": 1}, {"key": key, "value": 1}]
    assert page.call("transaction", operations=operations)["data"]["index"] == 1
    for path in (f"keys/{key}", "keys/" + key.replace(".", "%2e"), f"keys?key={key}"):
        assert status(node, b"PUT", path, "1") == 400
    assert page.call("get", pattern="*")["entries"] == []


@pytest.mark.parametrize("key", DISGUISED)
def test_a_key_with_a_disguised_dot_segment_is_not_written(node: MemoryNode, key: str) -> None:
    page = node.page("d")
    for method, params in WRITES.items():
        assert "not have a segment" in page.call(method, key=key, **params)["message"]
    assert status(node, b"PUT", "keys/" + quote(key, safe=""), "1") == 400
    assert page.call("get", pattern="*")["entries"] == []


@pytest.mark.parametrize(
    "key", [".env", "a/.b", "a/.../b", "a../b", "a/b.", "1.2", "a\\b", "a%2e", "a/%2e%2e%2e"]
)
def test_other_dots_are_allowed(node: MemoryNode, key: str) -> None:
    page = node.page("d")
    page.call("set", key=key, value=1)
    assert page.call("increment", key=key)["value"] == 2


@pytest.mark.parametrize("key", CLASSIC)
def test_a_key_of_a_classic_client_can_be_read_and_removed(node: MemoryNode, key: str) -> None:
    page, line = node.page("d"), node.tcp()
    assert line.ask(f"use-db d tok\nset cards/zebra 0\nset {key} 1") == "ok \n" * 3
    assert page.call("get", key=key)["value"] == 1
    page.call("watch", patterns=[key])
    assert key in [change["key"] for change in page.changes()]
    assert "code" in page.call("set", key=key, value=2)
    assert page.call("remove", key=key)["version"]
    assert page.changes() == [{"key": key, "removed": True, "reason": "removed"}]
    line.ask(f"set {key} 1")
    path = "keys?key=" + quote(key)
    assert [status(node, one, path) for one in (b"GET", b"DELETE", b"GET")] == [200, 200, 404]
    assert page.call("get", key="cards/zebra")["value"] == 0


@pytest.mark.parametrize("key", ["$connections", "$$token", "$$lifetime_k", "$conflicts_k_1"])
def test_reserved_keys_cannot_be_removed(node: MemoryNode, key: str) -> None:
    assert node.page("d").call("remove", key=key)["code"] == 403
