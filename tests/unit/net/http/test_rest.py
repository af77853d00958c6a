"""The JSON dialect over HTTP, on an in-memory node."""

import base64
import gc
import json
from typing import Any

import pytest
from twisted.web.http import Request, fromChunk
from zope.interface import implementer

from nuntwist.core.sessions.session import Session
from nuntwist.interfaces import ICommandProvider
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.http.rest_session import HttpExchange
from nuntwist.plugins import Command
from nuntwist.testing import UPGRADE, Connection, MemoryNode

BEARER = b"Authorization: Bearer tok"


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db board tok", "use-db board tok", "create-user ann secret").close()
    return node


class Api:
    """Sends requests to a database."""

    def __init__(self, node: MemoryNode) -> None:
        self.node = node
        self.head = ""

    def __call__(self, method: str, path: str, body: str = "", *headers: str) -> tuple[int, Any]:
        given = [header.encode() for header in headers] or [BEARER]
        target = f"/v1/db/board/{path}".encode()
        head, response = self.node.request(method.encode(), body, target, *given)
        self.head = head.decode().lower()
        return int(head.split()[1]), json.loads(response) if b"json" in head and response else None

    def header(self, name: str) -> str:
        (value,) = [
            line.partition(": ")[2]
            for line in self.head.splitlines()
            if line.startswith(f"{name}:")
        ]
        return value


@pytest.fixture
def api(node: MemoryNode) -> Api:
    return Api(node)


def test_a_key_can_be_put_read_patched_and_deleted(api: Api) -> None:
    assert api("GET", "keys/cards/1")[0] == 404
    assert api("PUT", "keys/cards/1", '{"text": "milk"}')[0] == 200
    version = api.header("etag")
    assert api("GET", "keys/cards/1") == (200, {"text": "milk"})
    assert api.header("etag") == version
    assert api("HEAD", "keys/cards/1") == (200, None)
    assert api("GET", "keys/cards/1", "", BEARER.decode(), f"If-None-Match: {version}")[0] == 304
    assert api("PATCH", "keys?key=cards/1", '{"votes": 3}')[0] == 200
    assert api("GET", "keys?key=cards/1")[1] == {"text": "milk", "votes": 3}
    assert api("DELETE", "keys/cards/1")[0] == 200
    assert api("GET", "keys/cards/1")[0] == 404


def test_a_semicolon_is_a_part_of_a_key(api: Api) -> None:
    assert api("PUT", "keys?key=a;b", "1")[0] == 200
    assert (api("GET", "keys/a;b"), api("GET", "keys/a")[0]) == ((200, 1), 404)


@pytest.mark.parametrize("header", ["If-Match: ", "If-None-Match: ,"])
def test_an_empty_condition_writes_nothing(api: Api, header: str) -> None:
    assert api("PUT", "keys/k", "1", BEARER.decode(), header)[0] == 400
    assert api("GET", "keys/k")[0] == 404


def test_if_match_and_if_none_match_make_a_write_conditional(api: Api) -> None:
    bearer = BEARER.decode()
    assert api("PUT", "keys/k", "1", bearer, "If-Match: *")[0] == 412
    assert api("PUT", "keys/k", "1", bearer, "If-None-Match: *")[0] == 200
    version = api.header("etag")
    assert api("PUT", "keys/k", "2", bearer, "If-None-Match: *")[0] == 412
    assert api("PUT", "keys/k", "2", bearer, f"If-Match: {version}")[0] == 200
    status, problem = api("DELETE", "keys/k", "", bearer, f"If-Match: {version}")
    assert (status, problem["kind"]) == (412, "conflict")


def test_keys_are_listed_with_limit_and_cursor_until_they_expire(api: Api) -> None:
    for number in range(5):
        api("PUT", f"keys/k{number}?ttl_ms=60000", str(number))
    entries = api("GET", "keys?pattern=k*&limit=2&after=k1")[1]["entries"]
    assert [entry["key"] for entry in entries] == ["k2", "k3"]
    assert api("GET", "keys?limit=x")[0] == 400
    api.node.clock.advance(61.0)
    assert api("GET", "keys?pattern=k*&reverse")[1]["entries"] == []


def test_a_transaction_needs_a_json_content_type_and_an_object_body(api: Api) -> None:
    body = '{"operations": [{"op": "increment", "key": "n"}, {"key": "k", "value": "v"}]}'
    kind = "Content-Type: application/json"
    assert api("POST", "transaction", body)[0] == 415
    assert api("POST", "transaction", body, BEARER.decode(), kind)[1]["values"] == [1]
    assert api("POST", "transaction", "[]", BEARER.decode(), kind)[0] == 400
    assert api("GET", "keys/k")[1] == "v"


def post(api: Api, method: str, **params: Any) -> tuple[int, Any]:
    kind = "Content-Type: application/json"
    return api("POST", method, json.dumps(params), BEARER.decode(), kind)


def test_each_kind_of_write_is_a_route(api: Api) -> None:
    version = post(api, "set", key="k", value={"a": 1})[1]["version"]
    assert api.header("etag") == f'"{version}"'
    assert post(api, "merge", key="k", value={"b": 2}, if_version=version)[0] == 200
    assert post(api, "remove", key="k", if_version=version)[0] == 412
    assert api("GET", "keys/k")[1] == {"a": 1, "b": 2}
    assert post(api, "remove", key="k")[0] == 200
    assert post(api, "increment", key="k", by=5)[1]["value"] == 5
    assert api("GET", "increment")[0] == 405


@pytest.mark.parametrize(
    ("kind", "unused"),
    [
        ("set", "by"),
        ("merge", "by renew"),
        ("increment", "value renew"),
        ("remove", "value by ttl_ms ephemeral keep_ttl renew"),
        ("check", "value by ttl_ms ephemeral keep_ttl renew"),
    ],
)
def test_a_field_that_a_write_does_not_use_is_refused(api: Api, kind: str, unused: str) -> None:
    api("PUT", "keys/k", "1")
    page = api.node.page("board", "tok")
    write: dict[str, Any] = {"key": "k", "value": {}} if kind in ("set", "merge") else {"key": "k"}
    for name in unused.split():
        given = {**write, name: {"value": None, "by": 1, "ttl_ms": 5}.get(name, True)}
        calls = [("transaction", {"operations": [{"op": kind, **given}]}), (kind, given)]
        for method, params in calls[: 1 if kind == "check" else 2]:
            status, problem = post(api, method, **params)
            page.send(json.dumps({"id": 1, "method": method, "params": params}))
            error = page.messages()[0]["error"]
            assert (status, error["data"]["kind"]) == (400, "invalid")
            assert f"`{kind}` takes no `{name}`" in error["message"] == problem["detail"]
    assert api("GET", "keys/k")[1] == 1
    # A client may send every option, even those that are turned off.
    off = {"ttl_ms": None, "ephemeral": False, "keep_ttl": False}
    assert post(api, "transaction", operations=[{"op": kind, **write, **off}])[0] == 200


def test_a_conflicting_op_or_an_unused_query_parameter_is_refused(api: Api) -> None:
    assert post(api, "set", key="k", value=1, op="set")[0] == 200
    assert post(api, "remove", key="k", op="set")[0] == 400
    assert api("DELETE", "keys/k?ttl_ms=5000")[0] == 400
    for field in ("by=1", "keep_ttl", "if_version=1-1"):
        assert api("PUT", f"keys/k?{field}", "2")[0] == 400
    assert api("GET", "keys/k")[1] == 1


@pytest.mark.parametrize("method", ["login", "get", "watch", "command", "check", "set/k"])
def test_methods_that_are_not_writes_have_no_post_route(api: Api, method: str) -> None:
    assert post(api, method, key="k")[0] == 404


@pytest.mark.parametrize("params", [{"once": 1}, {"ephemeral": True}])
def test_options_that_need_a_session_are_refused(api: Api, params: dict[str, Any]) -> None:
    before = api.node.core.oplog.last
    status, problem = post(api, "set", key="k", value=1, **params)
    assert (status, "needs a session" in problem["detail"]) == (400, True)
    assert api.node.core.oplog.last == before


@implementer(ICommandProvider)
class Echo:
    name = "echo"
    commands = (Command("echo", lambda context, key, value: [key, value], "r", "Repeats."),)


def test_a_plugin_command_gets_a_route_and_an_openapi_entry(node: MemoryNode) -> None:
    def paths(node: MemoryNode) -> Any:
        return json.loads(node.request(b"GET", path=b"/v1/openapi.json")[1])["paths"]

    extended = MemoryNode(plugins=[Echo()])
    extended.admin("create-db board tok").close()
    assert post(Api(extended), "echo", key="k", value=1)[1]["value"] == ["k", 1]
    assert paths(extended).keys() - paths(node).keys() == {"/v1/db/{db}/echo"}
    described = paths(extended)["/v1/db/{db}/echo"]["post"]
    body = described["requestBody"]["content"]["application/json"]["schema"]
    assert described["summary"] == "Repeats."
    assert (body["required"], list(body["properties"])) == (["key"], ["key", "value"])


def test_credentials_are_accepted_as_bearer_basic_or_query_parameters(api: Api) -> None:
    assert api("GET", "keys/k", "", "Accept: */*")[0] == 401
    assert api("GET", "keys/k", "", "Authorization: Bearer wrong")[0] == 401
    assert api("GET", "keys/k?token=tok", "", "Accept: */*")[0] == 404
    ann = base64.b64encode(b"ann:secret").decode()
    assert api("GET", "keys/k", "", f"Authorization: Basic {ann}")[0] == 403
    assert api("GET", "keys/k?user=ann&token=secret", "", "Accept: */*")[0] == 403
    assert api("GET", "keys/k", "", "Authorization: Basic ?")[0] == 401


@pytest.mark.parametrize("body", ["", "{", '1,"ttl_ms":5', "1 2", '"\\ud800"', "[" * 100_000])
def test_a_body_that_is_not_one_json_value_is_refused(api: Api, body: str) -> None:
    before = api.node.core.oplog.last
    assert api("PUT", "keys/k", body)[0] == 400
    assert api.node.core.oplog.last == before


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "nothing", 404),
        ("GET", "", 404),
        ("POST", "keys/k", 405),
        ("PUT", "keys", 405),
        ("GET", "events", 400),
        ("GET", "events?watch=a%20b", 400),
        ("HEAD", "events", 405),
        ("DELETE", "keys/%ff", 400),
        ("GET", "keys?limit=0", 400),
        ("GET", "keys/$$token", 403),
    ],
)
def test_a_bad_request_gets_its_status_and_leaves_no_session(
    api: Api, method: str, path: str, status: int
) -> None:
    assert api(method, path)[0] == status
    assert api.node.core.counters.connections == 0


def test_an_event_stream_sends_state_then_changes_and_resumes_by_event_id(api: Api) -> None:
    api("PUT", "keys/cards/1", '"milk"')
    stream = Connection(api.node, api.node.site)

    def events(data: bytes = b"") -> list[dict[str, str]]:
        if data:
            stream.deliver(data)
        api.node.settle()
        blocks = stream.taken().decode().replace("\r\n", "\n").split("\n\n")
        lines = [[line for line in block.splitlines() if ": " in line] for block in blocks]
        found = [dict(line.split(": ", 1) for line in block) for block in lines]
        return [event for event in found if "event" in event]

    request = b"GET /v1/db/board/events?watch=cards/* HTTP/1.1\r\nHost: n\r\n%b%b\r\n\r\n"
    first = events(request % (BEARER, b""))
    assert first[-1]["event"] == "ready"
    assert '"milk"' in first[0]["data"]
    api("PUT", "keys/cards/2", "2")
    api("PUT", "keys/other", "2")
    (change,) = events()
    (entry,) = json.loads(change["data"])["changes"]
    assert (entry["key"], entry["value"]) == ("cards/2", 2)
    stream.close()
    api("PUT", "keys/cards/2", "3")
    stream = Connection(api.node, api.node.site)
    again = events(request % (BEARER, b"\r\nLast-Event-ID: " + change["id"].encode()))
    assert [json.loads(one["data"]) for one in again][-1] == {"reset": False}
    assert '"cards/1"' not in again[0]["data"]
    api.node.site.resource.rest.finish_all()
    api.node.settle()
    assert api.node.core.counters.connections == 0


def test_events_need_a_login(api: Api) -> None:
    assert api("GET", "events?watch=k", "", "Authorization: Bearer wrong")[0] == 401


def test_only_allowed_origins_get_cors_access(api: Api) -> None:
    bearer = BEARER.decode()
    status, problem = api("GET", "keys", "", bearer, "Origin: https://evil.example")
    assert (status, problem["kind"]) == (403, "forbidden")
    assert api("GET", "keys", "", bearer, "Origin: http://localhost:5173")[0] == 200
    assert api.header("access-control-allow-origin") == "http://localhost:5173"
    assert api("OPTIONS", "keys", "", "Origin: http://localhost:3013")[0] == 204
    assert "patch" in api.header("access-control-allow-methods")


def stream_of(
    node: MemoryNode,
    token: bytes = b"tok",
    header: bytes = b"X: y",
    watch: bytes = b"k",
    version: bytes = b"1.0",
) -> Connection:
    """Open an event stream as a browser's EventSource does."""
    stream = Connection(node, node.site)
    stream.deliver(
        b"GET /v1/db/board/events?watch=%b&token=%b HTTP/%b\r\nAccept: text/event-stream\r\n"
        b"%b\r\n\r\n" % (watch, token, version, header)
    )
    return stream


def test_a_bad_token_gets_one_refused_event_and_the_reconnect_gets_204(node: MemoryNode) -> None:
    text = stream_of(node, b"wrong").taken()
    assert text.startswith(b"HTTP/1.0 200")
    assert b'event: refused\nid: refused\ndata: {"title":"Unauthorized"' in text
    assert b" 204 " in stream_of(node, b"wrong", b"Last-Event-ID: refused").taken()


def test_a_quiet_stream_is_sent_its_position(api: Api) -> None:
    stream = stream_of(api.node)
    for _ in range(2):
        api("PUT", "keys/other", "1")
        stream.taken()
        api.node.clock.advance(25.0)
        assert stream.taken().decode() == f"id: {api('GET', 'keys')[1]['position']}\n\n"


@pytest.mark.parametrize(
    "command", ["drop-db board", "set-permissions all r x", "set-token close n"]
)
def test_a_stream_ends_with_its_watch(node: MemoryNode, command: str) -> None:
    stream = stream_of(node)
    node.admin("use-db board tok", command).close()
    assert b"event: ended\n" in stream.taken()
    assert (stream.closed, node.core.counters.connections) == (True, 0)


@pytest.mark.parametrize("version", [b"1.0", b"1.1"])
def test_a_slow_stream_still_receives_the_ended_event(api: Api, version: bytes) -> None:
    stream = stream_of(api.node, version=version)
    stream.protocol.pauseProducing()
    api.node.admin("use-db board tok", "set-permissions all r x").close()
    stream.protocol.resumeProducing()
    api.node.settle()
    _, _, last = stream.taken().partition(b"event: ended\n")
    assert b'"reason":"rights"' in last
    assert last.endswith(b"retry: 2000\n\n" + b"\r\n0\r\n\r\n" * (version == b"1.1"))
    assert api.node.core.counters.connections == 0


def test_each_event_is_a_chunk(api: Api) -> None:
    stream = stream_of(api.node, version=b"1.1")
    assert b"Transfer-Encoding: chunked" in stream.taken()
    api("PUT", "keys/k", "1")
    event, rest = fromChunk(stream.taken())
    assert (event[:15], event[-3:], rest) == (b"event: changes\n", b"}\n\n", b"")


def test_a_slow_stream_gets_only_the_latest_value(api: Api) -> None:
    stream = stream_of(api.node)
    stream.taken()
    stream.protocol.pauseProducing()
    for number in range(3):
        api("PUT", "keys/k", f'"v{number}"')
    assert stream.taken() == b""
    stream.protocol.resumeProducing()
    api.node.settle()
    text = stream.taken()
    assert (text.count(b'"value"'), b'"v2"' in text) == (1, True)


def test_a_stream_that_falls_behind_is_closed(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.core.watches.catch_up.MAX_KEYS", 2)
    stream = stream_of(api.node, watch=b"k*")
    stream.protocol.pauseProducing()
    for number in range(3):
        assert not stream.closed
        api("PUT", f"keys/k{number}", "1")
    assert (stream.transport.aborted, api.node.core.counters.connections) == (True, 0)


def test_requests_and_streams_leave_no_reference_cycle(api: Api) -> None:
    def count() -> int:
        return sum(
            isinstance(get_object, HttpExchange | Session | Request)
            for get_object in gc.get_objects()
        )

    def close(stream: Connection) -> None:
        stream.close()
        # Drop the fake transport's reference to its protocol, as a real transport does when the
        # connection is lost.
        vars(stream.transport).clear()

    # A node calls gc.freeze(), after which frozen reference cycles are never collected, so these
    # objects must be freed without the collector. Freezing also makes counting them fast.
    gc.freeze()
    gc.disable()
    try:
        assert [api("PUT", "keys/k", body)[0] for body in ("1", "{")] == [200, 400]
        assert api("GET", "keys/k", "", "Authorization: Bearer wrong")[0] == 401
        assert api("GET", "keys/none")[0] == 404
        close(stream_of(api.node, b"wrong"))
        close(stream_of(api.node, version=b"1.1"))
        # Advance the test's clock, which keeps a reference to a cancelled call until it is due.
        api.node.clock.advance(60.0)
        slow, ended = stream_of(api.node), stream_of(api.node)
        slow.protocol.pauseProducing()
        api("PUT", "keys/k", "2")
        assert count() == 6
        close(slow)
        close(api.node.admin("drop-db board"))
        assert ended.closed
        close(ended)
        del slow, ended
        api.node.clock.advance(60.0)
        assert count() == 0
    finally:
        gc.enable()
        gc.unfreeze()


def test_a_conflict_response_includes_the_current_value(api: Api) -> None:
    api("PUT", "keys/k", "1")
    problem = api("PUT", "keys/k", "2", BEARER.decode(), "If-None-Match: *")[1]
    assert problem["value"] == 1
    assert (
        api("PUT", "keys/k", "2", BEARER.decode(), f'If-Match: W/"{problem["version"]}"')[0] == 200
    )


def test_a_used_connection_can_become_a_websocket(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(b"GET /healthz HTTP/1.1\r\nHost: n\r\n\r\n")
    connection.deliver(UPGRADE % b"/v1/ws")
    assert b"HTTP/1.1 101" in connection.taken()


def test_requests_count_towards_the_rate_limit_of_their_connection() -> None:
    node = MemoryNode(policy=PolicySettings(rate=2))
    node.admin("create-db board tok")
    connection = Connection(node, node.site)
    connection.deliver(b"GET /v1/db/board/keys?token=tok HTTP/1.1\r\nHost: n\r\n\r\n" * 6)
    assert connection.taken().count(b"200 OK") == 2
    node.clock.advance(3.0)
    assert connection.taken().count(b"200 OK") == 4


def post_if(api: Api, header: str, method: str, **params: Any) -> tuple[int, Any]:
    kind = "Content-Type: application/json"
    return api("POST", method, json.dumps(params), BEARER.decode(), kind, header)


def test_a_retried_increment_with_a_conditional_header_counts_once(api: Api) -> None:
    assert [post_if(api, "If-None-Match: *", "increment", key="n")[0] for _ in "12"] == [200, 412]
    assert api("GET", "keys/n") == (200, 1)
    header = f"If-Match: {api.header('etag')}"
    assert [post_if(api, header, "increment", key="n")[0] for _ in "12"] == [200, 412]
    assert api("GET", "keys/n") == (200, 2)


@pytest.mark.parametrize(
    ("header", "method", "params"),
    [
        ("If-Match: *", "transaction", {"operations": [{"key": "k", "value": 2}]}),
        ("If-Match: *", "remove", {"pattern": "*"}),
        ("If-None-Match: *", "publish", {"key": "k", "value": 2}),
        ("If-Match: *", "call", {"name": "vote"}),
        ("If-Match: *", "set", {"key": "k", "value": 2, "if_exists": False}),
        ("If-Match: *", "set", {"key": "k", "value": 2, "ttl": 1}),
        ("Idempotency-Key: 1", "increment", {"key": "k"}),
        ("If-Match: ", "increment", {"key": "k"}),
        ("If-Unmodified-Since: Thu, 01 Jan 2026 00:00:00 GMT", "increment", {"key": "k"}),
    ],
)
def test_a_condition_without_one_meaning_is_refused(
    api: Api, header: str, method: str, params: dict[str, Any]
) -> None:
    api("PUT", "keys/k", "1")
    assert post_if(api, header, method, **params)[0] == 400
    assert api("GET", "keys/k") == (200, 1)


@pytest.mark.parametrize(
    ("verb", "path", "body", "named"),
    [
        ("PUT", "keys/k?ttl=60", "2", "`ttl_ms`"),
        ("PUT", "keys/k?ttl_ms=5&ttl_ms=6", "2", "more than once"),
        ("PUT", "keys/k?key=other", "2", "`key`"),
        ("DELETE", "keys?key=k&key=other", "", "more than once"),
        ("DELETE", "keys/k?version=3", "", "`version`"),
        ("DELETE", "keys/k", '{"if_version": "1-1"}', "no body"),
        ("DELETE", "keys?pattern=*", '{"where": {"done": true}}', "no body"),
        ("GET", "keys", '{"where": {"done": true}}', "no body"),
        ("GET", "keys/k?ttl_ms=5", "", "`ttl_ms`"),
    ],
)
def test_no_part_of_a_request_is_ignored(
    api: Api, verb: str, path: str, body: str, named: str
) -> None:
    api("PUT", "keys/k", "1")
    status, problem = api(verb, path, body)
    assert status == 400
    assert named in problem["detail"]
    assert api("GET", "keys/k?_=1767225600") == (200, 1)


def test_a_write_accepts_credentials_in_its_address(api: Api) -> None:
    kind = "Content-Type: application/json"
    assert api("PUT", "keys/k?token=tok", "1", kind)[0] == 200
    assert api("POST", "increment?token=tok", '{"key": "k"}', kind)[0] == 200
    assert api("DELETE", "keys/k?token=tok", "{}", kind)[0] == 200


def test_if_match_applies_to_the_read_of_one_key(api: Api) -> None:
    api("PUT", "keys/k", "1")
    current = f"If-Match: {api.header('etag')}"
    assert api("GET", "keys/k", "", BEARER.decode(), current) == (200, 1)
    assert api("GET", "keys/k", "", BEARER.decode(), 'If-Match: "1-1"')[0] == 412
    assert api("GET", "keys", "", BEARER.decode(), current)[0] == 400


def test_a_post_with_once_and_a_session_is_applied_once(api: Api) -> None:
    for _ in range(2):
        assert post(api, "increment", key="n", once=1, session="a" * 32)[1]["value"] == 1
        api.node.clock.advance(29 * 60)


@pytest.mark.parametrize(
    ("method", "path", "body", "cause"),
    [
        ("PUT", "keys/k", r'"cut \ud83d"', r"half of a surrogate pair (\ud83d)"),
        ("PATCH", "keys/k", r'{"a": "\ude00"}', r"half of a surrogate pair (\ude00)"),
        ("POST", "set", r'{"key": "k", "value": "\ud83d"}', "the key k: a string has half"),
        ("GET", 'keys?pattern=*&where={"a":"%5Cud83d"}', "", "half of a surrogate pair"),
        ("GET", 'events?call=f&args={"a":"%5Cud83d"}', "", "half of a surrogate pair"),
        ("GET", 'keys/k?visitor={"user":"%5Cud83d"}', "", "half of a surrogate pair"),
        ("GET", 'keys?pattern=*&where={"a":%s}' % ("[" * 70 + "]" * 70), "", "64 levels"),
        ("GET", 'keys?pattern=*&where={"a"}', "", "must be a JSON object, such as"),
        ("PUT", "keys/k", "[" * 900_000, "64 levels"),
        ("PUT", "keys/k", '{"a": 1,}', "trailing comma"),
        ("PUT", "keys/k", "text", "a string needs quotes"),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_json_is_refused_with_its_cause(
    api: Api, method: str, path: str, body: str, cause: str
) -> None:
    status, problem = api(method, path, body, BEARER.decode(), "Content-Type: application/json")
    assert status == 400
    assert cause in problem["detail"]
