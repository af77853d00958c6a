"""The transactions of applications: their declaration, their callers and their context."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.app import App, Context, Id, Refused
from nuntwist.app.transactions import calls
from nuntwist.errors import CommandError, StartError
from nuntwist.features.plugins.context import context as context_module
from nuntwist.model.access.rules.parser import parse
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection
from tests.support.memory_nodes.plugins import Validator, node_with, set_with
from tests.support.memory_nodes.rules import Site, token_of

RULES = """
[auth]
banned = "exists bans/{me}"
superusers = "role boss"
growth = "1MiB/hour"
[functions.take_seat]
call = "role player"
rate = "3/minute"
max_bytes = 100
[functions.run]
call = "anyone"
rate = "1/hour"
[keys."seats/{table}/{user}"]
list = "anyone"
[keys."posts/{id}"]
owner = "author"
rate = "1/hour"
require = "false"
counts = { likes = "likes/{id}/*" }
schema = { type = "object", properties = { text = { type = "string" } } }
"""


def take_seat(context: Context, table: Id, seats: int = 1) -> int:
    taken = context.count(f"seats/{table}/*")
    context.set(f"seats/{table}/{context.user}", context.roles)
    if taken >= seats:
        raise Refused("This table is full.")
    return taken + 1


def make_app(body: Callable[[Any], Any] = lambda context: None) -> App:
    app = App("d")
    app.transaction(take_seat)

    @app.transaction
    def run(context: Context) -> Any:
        return body(context)

    @app.transaction
    def private(context: Context) -> None:
        pass

    return app


def make_site(body: Callable[[Any], Any] = lambda context: None, *plugins: object) -> Site:
    return Site(RULES, MemoryNode(plugins=[make_app(body), *plugins]))


def call(page: PageConnection, name: str = "run", **args: Any) -> Any:
    """Return the value of a call, or the kind of its error."""
    response = page.call("call", name=name, args=args)
    return response["value"] if "value" in response else response["data"]["kind"]


def fill(site: Site, count: int) -> None:
    for start in range(0, count, 1_000):
        numbers = range(start, min(count, start + 1_000))
        writes = [{"key": f"n/{number}", "value": number} for number in numbers]
        assert "version" in site.node.page("d", "t").call("transaction", operations=writes)


def test_a_function_writes_what_its_caller_cannot_and_a_refusal_changes_nothing() -> None:
    site = make_site()
    assert call(site.visitor("ann", "player"), "take_seat", table="7") == 1
    assert site.value("seats/7/signed:ann") == ["player"]
    bob = site.visitor("bob", "player")
    refusal = bob.call("call", name="take_seat", args={"table": "7"})
    assert refusal["message"] == "This table is full."
    assert bob.call("set", key="seats/7/signed:bob", value=1)["data"]["kind"] == "forbidden"
    assert site.value("seats/7/signed:bob") is None


def test_the_rules_and_permissions_decide_who_may_call_a_function() -> None:
    site = make_site()
    site.set({"bans/signed:eve": True})
    assert call(site.visitor("eve")) == "forbidden"
    assert call(site.node.page("d", "")) == "forbidden"
    assert call(site.visitor("ann"), "take_seat", table="7") == "forbidden"
    boss = site.visitor("bob", "boss")
    assert call(boss, "take_seat", table="7") == 1
    assert call(boss, "private") == call(boss, "missing") == "forbidden"
    assert call(site.node.page("d", "t"), "private") is None
    assert call(site.node.page("d", "t"), "missing") == "not_found"
    site.node.admin("create-db e tok", "use-db d t", "set-permissions all r *")
    assert call(site.node.page("d", "t")) == "forbidden"
    assert call(site.node.page("e")) == "not_found"


def test_refused_calls_count_towards_the_rate_limit() -> None:
    page = make_site().visitor("ann", "player")
    assert call(page, "take_seat", table="7" * 100) == "too_large"
    assert call(page, "take_seat", table="7", unknown=1) == "invalid"
    assert call(page, "take_seat", table="7", seats=0) == "invalid"
    assert call(page, "take_seat", table="7") == "rate_limited"


@pytest.mark.parametrize(
    "table", ["", "a/b", "*", "{a}", "a\n", "a b", "..", "%2e", "$$token", "x" * 257, "é" * 129]
)
def test_an_id_is_one_segment_that_a_template_matches(table: str) -> None:
    function = make_app().transactions["take_seat"]
    assert function.decode('{"table":"anon:é.-"}'.encode()) == {"table": "anon:é.-", "seats": 1}
    with pytest.raises(CommandError, match="Expected an `Id`"):
        function.decode(json.dumps({"table": table}).encode())


def test_rest_calls_a_function() -> None:
    headers = (b"Authorization: Bearer tok", b"Content-Type: application/json")
    body = '{"name":"take_seat","args":{"table":"7"}}'
    _, response = node_with(make_app()).request(b"POST", body, b"/v1/db/d/call", *headers)
    assert json.loads(response) == {"value": 1}


def test_a_forwarded_call_takes_effect_once_through_a_failover() -> None:
    nodes = set_with(lambda me: [make_app()])
    for is_retry in (False, True):
        page = nodes.nodes[nodes.secondaries()[0]].page("d", session="secret")
        page.call("call", name="take_seat", args={"table": "7"}, once=1, again=is_retry)
        nodes.run(0.1)
        assert [message["result"] for message in page.messages()] == [{"value": 1}]
        nodes.kill(nodes.primary())
        nodes.run(5)


def test_node_fields_cannot_be_forged_and_the_rates_of_keys_do_not_apply() -> None:
    def body(context: Context) -> None:
        context.set("posts/1", {"author": "bob", "likes": 9})
        context.set("posts/2", {})
        context.set("likes/1/x", True)

    site = make_site(body)
    assert call(site.visitor("ann")) is None
    assert site.value("posts/1") == {"author": "signed:ann", "likes": 1}
    site.back_end.call("remove", key="posts/1")
    assert call(site.node.page("d", "t")) is None
    assert site.value("posts/1") == {"author": "bob", "likes": 1}


@pytest.mark.parametrize(
    ("step", "kind"),
    [
        (lambda context: context.set("posts/1", {"text": 1}), "invalid"),
        (lambda context: context.set("posts/1", {"a": [0] * 200_000}), "too_large"),
        (lambda context: context.set("validated", 1), "conflict"),
        (lambda context: context.set("grown", "x" * ((1 << 20) - 20)), "too_large"),
        (lambda context: context.set("hidden", 1, if_exists=False), "conflict"),
        (lambda context: context.remove("hidden", if_version="1"), "conflict"),
        (lambda context: context.merge("missing", {}), "not_found"),
        (lambda context: context.require("read", "hidden"), "forbidden"),
        (lambda context: context.get("$$token"), "forbidden"),
        (lambda context: context.query("$$*"), "forbidden"),
        (lambda context: context.set("$$rules", ""), "forbidden"),
        (lambda context: context.set("a", 1, ttl=1), "internal"),
        (lambda context: int(context.get("hidden")), "internal"),
        (lambda context: float("nan"), "internal"),
    ],
)
def test_a_failed_call_changes_and_reveals_nothing(step: Callable[[Any], Any], kind: str) -> None:
    def body(context: Context) -> Any:
        context.set("first", 1)
        return step(context)

    def validate(write: Any) -> None:
        if write.key == "validated":
            raise Refused("no", "conflict")

    site = make_site(body, Validator(validate))
    site.set({"hidden": "a secret"})
    with capturedLogs() as events:
        response = site.visitor("ann").call("call", name="run")
    assert response["data"]["kind"] == kind
    assert "a secret" not in str(response)
    assert site.value("first") is None
    assert any("log_failure" in event for event in events) == (kind == "internal")


@pytest.mark.parametrize(
    ("step", "reason"),
    [
        (lambda context: context.get("secret/*"), "use query()"),
        (lambda context: context.remove("secret/*"), "use remove_matching()"),
        (lambda context: context.schedule("secret"), "not declared with @app.job"),
        (lambda context: context.cancel("secret" * 1000), "the key of a job"),
        (lambda context: context.require("secret", "secret/1"), "the action must be"),
    ],
)
def test_a_wrong_use_of_the_context_is_explained_without_its_key(
    step: Callable[[Any], Any], reason: str
) -> None:
    def body(context: Context) -> None:
        context.set("secret/1", 1)
        step(context)

    site = make_site(body)
    with capturedLogs() as events:
        error = site.visitor("ann").call("call", name="run")
    assert error["data"] == {"kind": "invalid"}
    assert reason in error["message"]
    assert "secret" not in error["message"]
    assert site.value("secret/1") is None
    assert any("log_failure" in event for event in events)


def test_writes_to_one_key_combine_with_their_lifetimes() -> None:
    @dataclass
    class Point:
        x: int
        y: int

    def body(context: Context) -> None:
        context.set("short", Point(1, 2), ttl_ms=1_000)
        context.merge("short", {"y": 3}, if_exists=True)
        assert context.get("short", type=Point) == Point(1, 3)
        context.set("n/new", 1)
        context.remove("n/0")
        assert context.remove_matching("n/*") == 3
        assert context.get("n/1", "gone") == "gone"

    site = make_site(body)
    fill(site, 3)
    assert call(site.visitor("ann")) is None
    assert site.value("short") == {"x": 1, "y": 3}
    site.node.clock.advance(2)
    assert site.node.page("d", "t").call("get", pattern="*")["entries"] == []


def test_queries_have_the_options_of_the_client() -> None:
    def body(context: Context) -> Any:
        first = context.query("n/*", order_by=".", from_=1, limit=1)
        rest = context.query("n/*", order_by=".", after=first.next)
        top = context.query("*", shallow=True)
        return [first, rest, rest.next, top, top.prefixes, context.count("n/*", to="n/1")]

    site = make_site(body)
    fill(site, 3)
    assert call(site.visitor("ann")) == [{"n/1": 1}, {"n/2": 2}, None, {}, {"n/": 3}, 2]


@pytest.mark.parametrize(
    ("step", "most"),
    [
        (lambda context: context.query("n/*", order_by="."), 10_000),
        (lambda context: context.remove_matching("n/*"), 1_000),
    ],
)
def test_a_call_beyond_a_limit_fails_even_if_it_catches_the_error(
    step: Callable[[Any], Any], most: int
) -> None:
    def body(context: Context) -> None:
        with suppress(CommandError):
            step(context)

    site = make_site(body)
    fill(site, most)
    assert call(site.visitor("ann")) is None
    fill(site, most + 1)
    assert call(site.visitor("bob")) == "too_large"
    assert site.value("n/0") == 0


def test_a_call_and_later_writes_are_retried_while_a_large_index_is_built(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(context_module, "MAX_READS", 100)
    site = make_site(lambda context: context.query("n/*", order_by=".", reverse=True, limit=1))
    fill(site, 2_000)
    page = site.visitor("ann", "player", session="secret")
    requests: list[dict[str, Any]] = [
        {"name": "run", "once": 1},
        {"name": "take_seat", "args": {"table": "7"}, "once": 2},
    ]
    for params in requests:
        data = page.call("call", **params)["data"]
        assert (data["kind"], data["retry"]) == ("rate_limited", True)
    site.node.clock.advance(0.1)
    assert [page.call("call", **params)["value"] for params in requests] == [{"n/1999": 1999}, 1]


def test_a_slow_function_is_logged_once(monkeypatch: pytest.MonkeyPatch) -> None:
    page = node_with(make_app()).page("d")
    with capturedLogs() as events:
        call(page, "private")
        monkeypatch.setattr(calls, "SLOW_SECONDS", -1)
        call(page)
        call(page)
    (event,) = events
    assert formatEvent(event).startswith("the function run took")


def test_wrong_declarations_are_refused() -> None:
    def untyped(context, table): ...  # type: ignore[no-untyped-def]
    def starred(context: Context, **tables: int) -> None: ...
    def custom(context: Context, table: App) -> None: ...
    def empty() -> None: ...
    async def waiting(context: Context) -> None: ...

    functions: list[Any] = [untyped, starred, custom, empty, waiting]
    for function in functions:
        with pytest.raises(TypeError, match=function.__name__):
            App().transaction(function)
    with pytest.raises(ValueError, match="two functions"):
        make_app().transaction(take_seat)
    for plugins in ([App(), App("app")], [App("$admin")]):
        with pytest.raises(StartError, match="name"):
            MemoryNode(plugins=plugins)


@pytest.mark.parametrize("setting", ["", 'call = "owner"', 'call = "{id}"', 'cal = "anyone"'])
def test_wrong_rules_for_a_function_are_refused(setting: str) -> None:
    with pytest.raises(CommandError, match=r"\[functions.run\] cal"):
        parse(f"[functions.run]\n{setting}")


def test_the_admin_sees_the_calls_that_a_function_has_refused() -> None:
    site = make_site()
    call(site.visitor("ann", "player"), "take_seat", table="7", seats=0)
    latest = site.admin.call("refusals")["refusals"][0]
    assert (latest["key"], latest["reason"]) == ("take_seat", "This table is full.")


@pytest.mark.parametrize(("role", "is_shown"), [("player", False), ("boss", True)])
def test_a_schema_error_names_fields_only_to_a_reader_of_the_key(role: str, is_shown: bool) -> None:
    def body(context: Context) -> None:
        context.set("seats/7/ann", 1)
        context.set("bids", {name: bid + 1 for name, bid in context.get("bids").items()})

    rules = RULES + '[keys.bids]\nread = "role boss"\nschema.type = "object"\n'
    rules += 'schema.additionalProperties = { type = "number", maximum = 5 }'
    site = Site(rules, MemoryNode(plugins=[make_app(body)]))
    site.set({"bids": {"secret_bidder": 5}})
    response = site.visitor("ann", role).call("call", name="run")
    assert response["data"]["kind"] == "invalid"
    assert ("secret_bidder" in str(response)) == is_shown
    (refusal,) = site.admin.call("refusals")["refusals"]
    assert "at /secret_bidder: it is greater than the maximum" in refusal["reason"]


def break_schema(context: Context) -> str:
    """Write a wrong field ``text``, and try to return the error."""
    try:
        context.set("posts/1", {"text": 1})
        context.query("posts/*", order_by="text")
    except CommandError as error:
        return repr(error.error)
    return ""


def test_a_hidden_field_is_neither_caught_nor_sent_over_rest() -> None:
    login = b"Authorization: Bearer " + token_of("ann").encode()
    _, body = make_site(break_schema).node.request(
        b"POST", '{"name": "run"}', b"/v1/db/d/call", login, b"Content-Type: application/json"
    )
    assert "breaks the rules" in str(body)
    assert "/text" not in str(body)


def test_a_secondary_shows_a_hidden_field_only_to_the_admin() -> None:
    nodes = set_with(lambda me: [make_app(break_schema)])
    secondary = nodes.nodes[nodes.secondaries()[0]]
    admin = secondary.page("d", PASSWORD, user=USER)
    admin.call("set_rules", text=RULES.replace("[auth]", '[auth]\nanonymous = "9/hour"'))
    nodes.run(1)
    admin.messages()
    visitor = secondary.page()
    visitor.call("login", database="d", session="secret")
    for is_retry in (False, True):
        visitor.call("call", name="run", once=1, again=is_retry)
        nodes.run(1)
        response = str(visitor.messages())
        assert "breaks the rules" in response
        assert "/text" not in response
    retry, first = admin.call("refusals")["refusals"]
    assert "at /text" in first["reason"]
    # The saved response goes into the log, so it must not name the field.
    assert "/text" not in retry["reason"]


def test_a_rest_response_does_not_say_whether_the_function_wrote() -> None:
    writes = [False, True]
    site = make_site(lambda context: context.set("secret", 1) if writes.pop() else None)
    responses = []
    for name in ("ann", "bob"):
        login = b"Authorization: Bearer " + token_of(name).encode()
        head, body = site.node.request(
            b"POST", '{"name": "run"}', b"/v1/db/d/call", login, b"Content-Type: application/json"
        )
        assert head.startswith(b"HTTP/1.1 200 ")
        lines = [line for line in head.split(b"\r\n") if not line.startswith(b"Date:")]
        responses.append((lines, body))
    assert site.value("secret") == 1
    assert responses[0] == responses[1]


@pytest.mark.parametrize("action", ["create", "update", "set"])
def test_require_fails_for_every_caller_if_it_would_skip_a_requirement(action: str) -> None:
    site = make_site(lambda context: context.require(action, "posts/1"))
    for caller in (site.visitor("ann", "boss"), site.back_end):
        with capturedLogs():
            assert "conditions_only=True" in caller.call("call", name="run", args={})["message"]


@pytest.mark.parametrize(("action", "conditions_only"), [("create", True), ("delete", False)])
def test_require_checks_the_conditions_if_asked_to_or_if_the_action_has_no_requirement(
    action: str, conditions_only: bool
) -> None:
    def body(context: Any) -> str:
        context.require(action, "posts/1", conditions_only=conditions_only)
        return "allowed"

    site = make_site(body)
    assert call(site.visitor("ann", "boss")) == "allowed"
    assert call(site.visitor("bob")) == "forbidden"


def test_a_merge_with_an_outdated_version_writes_nothing() -> None:
    site = make_site(lambda context: context.merge("k", {"n": 3}, if_version=version))
    version = site.back_end.call("set", key="k", value={"n": 1})["version"]
    site.set({"k": {"n": 2}})
    assert call(site.back_end) == "conflict"
    assert site.value("k") == {"n": 2}


def test_an_unknown_function_is_named() -> None:
    response = make_site().back_end.call("call", name="missing")
    assert response["message"] == "there is no such function: missing"
