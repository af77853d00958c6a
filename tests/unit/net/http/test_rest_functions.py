"""Query functions over server-sent events, and calls that the admin makes as a visitor."""

import json
import re
from typing import Any
from urllib.parse import urlencode

import pytest

from nuntwist.testing import PASSWORD, USER, Connection, MemoryNode
from tests.support.memory_nodes.memory_client import memory_admin
from tests.support.memory_nodes.shop_app import RULES, shop_app, shop_node
from tests.support.memory_sets.memory_set import MemorySet

ANN = {"user": "signed:ann", "roles": ["staff"], "claims": {"plan": "pro", "unlisted": 1}}


@pytest.fixture
def node() -> MemoryNode:
    return shop_node()


def stream_of(node: MemoryNode, last_id: str = "") -> Connection:
    stream = Connection(node, node.site)
    query = urlencode({"call": "total", "args": '{\n"count": 2}', "token": "tok"})
    head = f"GET /v1/db/board/events?{query} HTTP/1.0\r\nLast-Event-ID: {last_id}\r\n\r\n"
    stream.deliver(head.encode())
    return stream


def read(stream: Connection) -> tuple[list[str], str]:
    """Wait past a heartbeat; return the amounts, and the id that a browser would resume with."""
    stream.node.clock.advance(25)
    text = stream.taken().decode()
    return re.findall(r'"amount":(\d+)', text), re.findall(r"^id: (.*)", text, re.M)[-1]


def test_a_resumed_stream_sends_only_a_changed_result(node: MemoryNode) -> None:
    writer = node.page("board")
    writer.call("set", key="price", value=3)
    stream = stream_of(node)
    amounts, old_id = read(stream)
    assert amounts == ["6"]
    writer.call("set", key="price", value=4)
    amounts, new_id = read(stream)
    assert amounts == ["8"]
    assert read(stream_of(node, new_id)) == ([], new_id)
    assert read(stream_of(node, old_id)) == (["8"], new_id)


def test_a_gauge_counts_the_subscribers(node: MemoryNode) -> None:
    streams = [stream_of(node) for _ in range(3)]
    streams[0].close()
    gauge = b'nuntwist_function_subscribers{database="board",function="total"} 2.0'
    assert gauge in node.monitoring.text()


@pytest.mark.parametrize("extra", ["args=1", "args={", "watch=a", "limit=1", "call=viewer"])
def test_a_malformed_stream_is_refused(node: MemoryNode, extra: str) -> None:
    path = f"/v1/db/board/events?token=tok&call=total&{extra}"
    assert node.request(b"GET", path=path.encode())[0].split()[1] == b"400"


def call_as(node: MemoryNode, visitor: object, name: str = "buy", **login: str) -> Any:
    query = urlencode({"user": USER, "token": PASSWORD, "visitor": json.dumps(visitor), **login})
    method = "call" if name == "buy" else "read_call"
    path = f"/v1/db/board/{method}?{query}".encode()
    body = json.dumps({"name": name})
    return json.loads(node.request(b"POST", body, path, b"Content-Type: application/json")[1])


@pytest.mark.parametrize("name", ["buy", "viewer"])
def test_the_admin_calls_with_only_the_rights_of_a_visitor(node: MemoryNode, name: str) -> None:
    assert call_as(node, ANN, name)["value"] == ["signed:ann", ["staff"], {"plan": "pro"}]
    assert call_as(node, {"user": "signed:ann"}, name)["status"] == 403
    node.page("board").call("set", key="bans/signed:ann", value=True)
    assert call_as(node, ANN, name)["status"] == 403


@pytest.mark.parametrize(
    "table",
    ["", 'functions.buy.call = "role x"', 'functions.buy = { call = "anyone", rate = "1/day" }'],
)
def test_a_forced_call_ignores_a_ban_and_the_rule_of_the_function(
    node: MemoryNode, table: str
) -> None:
    memory_admin(node).set_rules("board", f'auth.banned = "exists bans/{{me}}"\n{table}')
    node.page("board").call("set", key="bans/signed:ann", value=True)
    for _ in range(2):
        assert call_as(node, ANN | {"force": True})["value"][0] == "signed:ann"
    assert call_as(node, ANN | {"claims": {"force": True, "is_forced": True}})["status"] == 403


def test_the_claims_of_a_visitor_grant_the_roles_of_its_own_provider(node: MemoryNode) -> None:
    role = '[auth.accounts.roles]\nstaff = { claim = "email", has = "ann@example.com" }'
    memory_admin(node).set_rules("board", RULES + role)
    claims = {"email": "ann@example.com"}
    assert call_as(node, {"user": "account:1", "claims": claims})["value"][1] == ["staff"]
    assert call_as(node, {"user": "signed:1", "claims": claims})["status"] == 403


@pytest.mark.parametrize(("user", "token"), [("", ""), ("", "tok"), (USER, "tok"), ("x", PASSWORD)])
def test_nobody_else_may_act_as_a_visitor(node: MemoryNode, user: str, token: str) -> None:
    assert call_as(node, ANN, user=user, token=token)["status"] == 401
    assert call_as(node, ANN | {"force": True}, user=user, token=token)["status"] == 401
    assert node.page("board").call("get", key="buyer") == {}


@pytest.mark.parametrize(
    "visitor", [None, "ann", {"role": "staff"}, {"roles": ["staff"]}, {"force": True}]
)
def test_a_malformed_visitor_is_refused(node: MemoryNode, visitor: object) -> None:
    assert call_as(node, visitor)["status"] == 400


@pytest.mark.parametrize("visitor", [ANN, ANN | {"force": True}])
def test_a_secondary_forwards_the_call_as_that_visitor(visitor: dict[str, Any]) -> None:
    nodes = MemorySet(plugins=lambda _: [shop_app()])
    nodes.run(5)
    primary = nodes.nodes[nodes.primary()]
    secondary = next(node for node in nodes.nodes.values() if node is not primary)
    primary.admin("create-db board tok")
    nodes.run(1)
    primary.page("board", PASSWORD, user=USER).call("set_rules", text=RULES)
    nodes.run(1)
    if "force" in visitor:
        primary.admin("use-db board tok", "set bans/signed:ann 1")
        nodes.run(1)
    query = urlencode({"user": USER, "token": PASSWORD, "visitor": json.dumps(visitor)})
    head = f"POST /v1/db/board/call?{query} HTTP/1.0\r\nContent-Type: application/json"
    client = Connection(secondary, secondary.site)
    client.deliver(head.encode() + b'\r\nContent-Length: 14\r\n\r\n{"name":"buy"}')
    nodes.run(1)
    assert b'["signed:ann",["staff"],{"plan":"pro"}]' in client.taken()
