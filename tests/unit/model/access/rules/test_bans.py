"""A ban closes every entrance."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from zope.interface import implementer

from nuntwist.app import App, Context, Database, QueryContext, Request, Response
from nuntwist.errors import CommandError
from nuntwist.features.files.checksum import Checksum
from nuntwist.features.files.signing import receipt_of
from nuntwist.interfaces import ICommandProvider
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.plugins import Command
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes import stored_files
from tests.support.memory_nodes.routes import Client
from tests.support.memory_nodes.rules import Site, site_with_functions, token_of

RULES = """
[auth]
banned = "BAN"
superusers = "role admin"
claims = ["sub"]

[keys."notes/{id}"]
list = "role staff"
write = "role staff"
publish = "role staff"

[keys."photos/{id}"]
list = "anyone"
write = "anyone"
file = {}

[functions]
save.call = "anyone"
order.call = "anyone"
own.call = "anyone"
common.call = "anyone"
"""
BY_KEY = "exists bans/{me}"
BY_PATTERN = "exists strikes/{me}/*"
BY_FIELD = "blocked of users/{me} is true"
BANS = {"bans/signed:eve": 1, "strikes/signed:eve/1": 1, "users/signed:eve": {"blocked": True}}
TOKEN = token_of("eve", "staff", "admin")


@implementer(ICommandProvider)
class Commands:
    name = "commands"
    commands = (
        Command("peek", lambda context, key, _: context.get(key), "r", "Reads.", trusted=True),
        Command("poke", lambda context, key, _: context.set(key, 1), "w", "Writes.", trusted=True),
    )


def application() -> App:
    app = App("d")

    @app.transaction
    def save(context: Context) -> None:
        context.set("notes/1", 2)

    @app.transaction
    def order(context: Context) -> None:
        context.schedule(deliver, {}, after=3_600)

    @app.job
    def deliver(db: Database) -> None: ...

    @app.query
    def own(context: QueryContext) -> Any:
        return context.get("notes/1")

    @app.query(shared="notes/*")
    def common(context: QueryContext) -> Any:
        return context.get("notes/1")

    @app.route("/me")
    def me(db: Database, request: Request) -> Response:
        caller = [request.user, request.roles, request.claims]
        return Response(json=caller, status=200 if any(caller) else 403)

    return app


@dataclass
class Employee:
    """A user with a connection, and with the receipt of an upload."""

    site: Site
    page: PageConnection
    receipt: str

    @classmethod
    def under(cls, ban: str) -> Employee:
        site = Site(RULES.replace("BAN", ban), MemoryNode(plugins=[application(), Commands()]))
        site.set({"notes/1": 1, "notes/object": {}})
        stored_files.attach(site.node, "photos/1")
        page = site.visitor("eve", "staff", "admin", session="s" * 32)
        file_id = stored_files.upload(site.node, page, "photos/2", b"data")
        database = site.node.core.catalogue.by_name[b"d"]
        return cls(site, page, receipt_of(database, file_id, Checksum().extended(b"data").text))

    def request(self, line: str, body: object = None) -> Client:
        content = b"" if body is None else json.dumps(body).encode()
        headers = f"Authorization: Bearer {TOKEN}", "Content-Type: application/json"
        client = Client(self.site.node, line, content, *headers)
        client.wait()
        return client


Entrance = Callable[[Employee], object]
"""Makes a request, and returns "allowed", "forbidden" or whatever else has happened."""


def call(method: str, /, **params: Any) -> Entrance:
    def enter(employee: Employee) -> object:
        response = employee.page.call(method, **params)
        return response["data"]["kind"] if "data" in response else "allowed"

    return enter


def http(line: str, body: object = None) -> Entrance:
    def enter(employee: Employee) -> object:
        status = employee.request(line, body).status or 0
        return {200: "allowed", 403: "forbidden"}.get(status, status)

    return enter


def use_receipt(employee: Employee) -> object:
    return call("set", key="photos/2", value={"file": {"receipt": employee.receipt}})(employee)


WATCHES: dict[str, dict[str, Any]] = {
    "watch a key": {"patterns": ["notes/1"]},
    "watch a pattern": {"patterns": ["notes/*"]},
    "watch a query": {"query": {"pattern": "notes/*", "limit": 5}},
    "watch a count": {"query": {"pattern": "notes/*", "count": True}},
    "watch a query function": {"call": {"name": "own"}},
    "watch a shared query function": {"call": {"name": "common"}},
}
STREAMS = {
    "stream a pattern": "GET /v1/db/d/events?watch=notes/*",
    "stream a query": "GET /v1/db/d/events?watch=notes/*&limit=5",
    "stream a query function": "GET /v1/db/d/events?call=own",
}
ENTRANCES: dict[str, Entrance] = {
    "get": call("get", key="notes/1"),
    "query": call("get", pattern="notes/*"),
    "count": call("get", pattern="notes/*", count=True),
    "set": call("set", key="notes/1", value=2),
    "set an ephemeral key": call("set", key="notes/2", value=2, ephemeral=True),
    "merge": call("merge", key="notes/object", value={"a": 1}),
    "increment": call("increment", key="notes/1"),
    "remove": call("remove", key="notes/1"),
    "remove a pattern": call("remove", pattern="notes/*"),
    "transaction": call("transaction", operations=[{"op": "set", "key": "notes/1", "value": 2}]),
    "check": call("transaction", operations=[{"op": "check", "key": "notes/1", "if_exists": True}]),
    **{name: call("watch", **params) for name, params in WATCHES.items()},
    "publish": call("publish", key="notes/1", value=2),
    "transaction function": call("call", name="save"),
    "query function": call("read_call", name="own"),
    "shared query function": call("read_call", name="common"),
    "job": call("call", name="order"),
    "route": http("GET /me"),
    "command that reads": call("peek", key="notes/1"),
    "command that writes": call("poke", key="notes/1"),
    "begin an upload": call("upload", key="photos/3", size=4),
    "finish an upload": use_receipt,
    "download": call("file_url", key="photos/1"),
    "REST get": http("GET /v1/db/d/keys/notes/1"),
    "REST query": http("GET /v1/db/d/keys?pattern=notes/*"),
    "REST set": http("PUT /v1/db/d/keys/notes/1", 2),
    "REST merge": http("PATCH /v1/db/d/keys/notes/object", {"a": 1}),
    "REST remove": http("DELETE /v1/db/d/keys/notes/1"),
    "REST publish": http("POST /v1/db/d/publish", {"key": "notes/1", "value": 2}),
    "REST transaction function": http("POST /v1/db/d/call", {"name": "save"}),
    "REST query function": http("POST /v1/db/d/read_call", {"name": "own"}),
    "REST download": http("POST /v1/db/d/file_url", {"key": "photos/1"}),
    **{name: http(line) for name, line in STREAMS.items()},
}


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_an_entrance_is_closed_until_the_ban_is_lifted(entrance: str) -> None:
    employee = Employee.under(BY_KEY)
    employee.site.set(BANS)
    assert ENTRANCES[entrance](employee) == "forbidden"
    employee.site.back_end.call("remove", key="bans/signed:eve")
    assert ENTRANCES[entrance](employee) == "allowed"


@pytest.mark.parametrize("ban", [BY_PATTERN, BY_FIELD])
def test_each_kind_of_ban_closes_all_entrances(ban: str) -> None:
    employee = Employee.under(ban)
    employee.site.set(BANS)
    outcomes = {name: enter(employee) for name, enter in ENTRANCES.items()}
    assert outcomes == dict.fromkeys(ENTRANCES, "forbidden")


def test_a_route_sees_a_user_with_a_banned_role_as_signed_out() -> None:
    employee = Employee.under(BY_KEY)
    employee.site.admin.call("set_rules", text=RULES.replace("BAN", "role staff"))
    assert employee.request("GET /me").wait()[2] == b"[null,[],{}]"


def test_a_route_does_not_run_while_a_ban_cannot_be_decided(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    employee = Employee.under(BY_PATTERN)
    key_index = employee.site.node.core.catalogue.by_name[b"d"].key_index
    monkeypatch.setattr(type(key_index), "is_complete", property(lambda _: False), raising=False)
    assert employee.request("GET /me").status == 503


@pytest.mark.parametrize("subscription", [*WATCHES, *STREAMS])
def test_a_ban_ends_changes_and_messages(subscription: str) -> None:
    employee = Employee.under(BY_KEY)
    site = employee.site
    if subscription in WATCHES:
        employee.page.call("watch", **WATCHES[subscription])
        transport = employee.page.transport
    else:
        transport = employee.request(STREAMS[subscription]).transport

    def output_after(values: dict[str, Any]) -> bytes:
        transport.clear()
        site.set(values)
        site.back_end.call("publish", key="notes/1", value="message")
        site.node.clock.advance(1)
        return bytes(transport.value())

    assert output_after({"notes/1": 2, "notes/2": 2})
    assert b"ended" in output_after(BANS)
    assert output_after({"notes/1": 3, "notes/3": 3}) == b""


def test_a_ban_is_not_decided_for_a_login_under_earlier_rules() -> None:
    employee = Employee.under(BY_KEY)
    database = employee.site.node.core.catalogue.by_name[b"d"]
    policy = VisitorPolicy(database, Principal(b"signed:eve", rules=b"an earlier digest"))
    with pytest.raises(CommandError, match="the rules have changed"):
        policy.effective_principal()


@pytest.mark.parametrize(
    ("bans", "allowed"),
    [
        ([], ["leave", "stay"]),
        (["deleted"], ["leave"]),
        (["bans"], []),
        (["deleted", "bans"], []),
    ],
)
def test_a_function_is_exempt_only_from_the_ban_that_it_lists(
    bans: list[str], allowed: list[str]
) -> None:
    rules = """
        auth.banned = ["exists deleted/{me}", "exists bans/{me}"]
        functions.leave.call = ["anyone", "exists  deleted/{me}"]
        functions.stay.call = "anyone"
        keys.note.write = ["anyone", "exists deleted/{me}"]
    """
    code = "from nuntwist.app import App\napp = App()\n"
    code += "@app.transaction\ndef leave(context): pass\n@app.transaction\ndef stay(context): pass"
    site = site_with_functions(rules=rules, code=code)
    eve = site.visitor("eve")
    site.set({f"{ban}/signed:eve": True for ban in bans})
    names = [name for name in ("leave", "stay") if "message" not in eve.call("call", name=name)]
    assert names == allowed
    eve.call("set", key="note", value=1)
    assert site.value("note") == (None if bans else 1)
