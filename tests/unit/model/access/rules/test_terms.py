"""The rule condition ``FIELD of KEY is VALUE``, and the settings ``superusers`` and ``banned``."""

import re
from typing import Any

import pytest

from nuntwist.errors import CommandError
from nuntwist.model.access.rules import lookups
from nuntwist.model.access.rules.parser import parse
from nuntwist.testing import PageConnection
from tests.support.memory_nodes.rules import Site, refused, token_of
from tests.support.memory_sets.deployments import Deployment

ROOMS = """
[auth]
superusers = ["role admin", "exists staff/{me}"]
banned = ["exists bans/{me}", "role blocked", "locked of users/{me} is true"]

[keys."rooms/{room}"]
read = "anyone"
update = "admin of rooms/{room} is {me}"

[keys."messages/{room}/{id}"]
list = ["admin of rooms/{room} is {me}", 'type of rooms/{room} is "public"']
write = 'type of rooms/{room} is "public"'
publish = "anyone"
order_by = ["n"]

[keys."secrets/{id}"]
schema = { type = "integer" }
require = ["new != 13"]
"""
PUBLIC = {"type": "public", "admin": "signed:ann"}
WATCHES: list[dict[str, Any]] = [
    {"patterns": ["messages/1/*"]},
    {"query": {"pattern": "messages/1/*", "order_by": "n", "limit": 5}},
]


def notifications(page: PageConnection) -> list[str]:
    page.messages()
    methods, page.notifications = (
        [notification["method"] for notification in page.notifications],
        [],
    )
    return methods


def watching(site: Site, name: str, *roles: str, **params: Any) -> PageConnection:
    page = site.visitor(name, *roles)
    assert "position" in page.call("watch", **(params or WATCHES[0]))
    notifications(page)
    return page


def rooms(rules: str = ROOMS) -> Site:
    site = Site(rules)
    site.set({"rooms/1": PUBLIC})
    return site


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ("keys.a.read = 'x of b is public'", "public is none of {me}, a number"),
        ("keys.a.read = 'x of b is NaN'", "NaN is none of"),
        ("keys.a.read = 'x of b is 1e999'", "1e999 is none of"),
        ("keys.a.read = 'x of b is [1]'", "[1] is none of"),
        ("keys.'a/{x}'.read = 'x of b is {x}'", "{x} is none of"),
        ("keys.a.read = 'x of b is \"a b\"'", "without white space"),
        ("keys.a.read = 'x of b is not 1'", 'there is no "is not"'),
        ("keys.a.read = 'x of b/* is 1'", "b/* is a pattern"),
        ("keys.a.read = 'x of b/{y} is 1'", "no variable {y}"),
        ("keys.a.read = 'x of $b is 1'", "belong to the server"),
        ("keys.a.read = 'x..y of b is 1'", "is not a field"),
        ("keys.a.read = 'members.{me} of b is true'", "is not a field"),
        ("auth.superusers = 'role a and anyone'", "[auth] superusers: anyone is not allowed"),
        ("auth.banned = ['role a', 'not exists a/{me}']", "[auth] banned: not exists is not"),
        ("auth.banned = 'exists a/{x}'", "this setting has no variable {x}"),
        ("auth.superusers = '{me}'", "this setting has no variable {me}"),
        ("auth.superusers = 'owner'", "only for update and delete"),
        ("auth.superusers = ''", "must be a text"),
    ],
)
def test_an_invalid_term_is_refused_with_the_reason(setting: str, error: str) -> None:
    with pytest.raises(CommandError) as raised:
        parse(setting)
    assert error in str(raised.value)


@pytest.mark.parametrize(
    ("term", "holding", "failing"),
    [
        ("x of b is 1", [{"x": 1}, {"x": 1.0}], [{"x": True}, {"x": "1"}, {"x": [1]}, 1, "x"]),
        ("x of b is true", [{"x": True}], [{"x": 1}, {"x": "true"}, ["x"]]),
        ("x of b is null", [{"x": None}], [{}, {"x": False}, {"x": {}}, None]),
        ("x.y of b is {me}", [{"x": {"y": "signed:ann"}}], [{"x.y": "signed:ann"}, {"x": "y"}]),
        ('x of b is ""', [{"x": "", "y": "y" * 999}], [{"x": "x", "y": "y" * 998}]),
        ("x of b is 0", [{"x": 0}], [{"x": False}, '{"x":0}', '{"x":0,"y":1e999}']),
    ],
)
def test_a_field_is_compared_as_in_json(term: str, holding: list[Any], failing: list[Any]) -> None:
    site = Site(f"keys.a.read = '{term}'")
    ann = site.visitor("ann")
    assert refused(ann.call("get", key="a")) == ("forbidden", "a", "read")
    for values, holds in ((holding, True), (failing, False)):
        for value in values:
            site.set({"b": value})
            assert ("code" not in ann.call("get", key="a")) == holds, value


def test_a_room_changes_hands_and_a_transaction_sees_the_state_before_it() -> None:
    site = rooms()
    ann, bob = site.visitor("ann"), site.visitor("bob")
    handed = {"op": "set", "key": "rooms/1", "value": {"admin": "signed:bob"}}
    assert refused(bob.call("transaction", operations=[handed]))[2] == "update"
    message = {"op": "set", "key": "messages/1/a", "value": 1}
    assert "code" not in ann.call("transaction", operations=[handed, message])
    assert refused(ann.call("set", key="rooms/1", value=PUBLIC))[2] == "update"
    assert "version" in bob.call("set", key="rooms/1", value=PUBLIC)
    assert refused(bob.call("get", pattern="messages/1*"))[2] == "list"


@pytest.mark.parametrize("watch", WATCHES)
def test_a_watch_ends_only_when_the_outcome_of_its_term_changes(watch: dict[str, Any]) -> None:
    site = rooms()
    ann, bob = watching(site, "ann", **watch), watching(site, "bob", **watch)
    site.set({"rooms/1": PUBLIC | {"topic": "x"}, "rooms/10": {}})
    assert (notifications(ann), notifications(bob)) == ([], [])
    private = {"op": "merge", "key": "rooms/1", "value": {"type": "private"}}
    secret = {"op": "set", "key": "messages/1/a", "value": {"n": 1}}
    site.back_end.call("transaction", operations=[secret, private])
    assert (len(seen := notifications(ann)), "ended" in seen, notifications(bob)) == (
        1,
        False,
        ["ended"],
    )
    site.back_end.call("remove", key="rooms/1")
    assert notifications(ann) == ["ended"]
    assert refused(ann.call("watch", **watch))[2] == "list"


def test_a_long_value_is_decoded_once_for_all_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    site, decoded = rooms(), list[bytes]()
    pages = [watching(site, f"user{number}") for number in range(20)]
    field = lookups._field
    monkeypatch.setattr(lookups, "_field", lambda t, path: decoded.append(t) or field(t, path))  # type: ignore[func-returns-value]
    site.set({"rooms/1": PUBLIC | {"admin": "signed:bob"}})
    assert len(decoded) == len(["admin", "type"])
    site.set({"rooms/1": PUBLIC | {"topic": "x" * 999}})
    assert "position" in pages[0].call("watch", patterns=[f"messages/1/{n}" for n in range(50)])
    assert len(decoded) <= 4
    assert not any("ended" in notifications(page) for page in pages)


def test_a_superuser_may_do_everything_on_templates_only() -> None:
    site = rooms()
    admin = site.visitor("root", "admin")
    assert "version" in admin.call("set", key="secrets/1", value=1, ttl_ms=1_000)
    assert "code" not in admin.call("publish", key="secrets/1", value=1)
    assert refused(admin.call("set", key="secrets/1", value="x"))[0] == "invalid"
    assert refused(admin.call("set", key="secrets/1", value=13))[0] == "forbidden"
    assert refused(admin.call("set", key="other", value=1))[1] is None
    site.set({"other": 1, "staff/signed:eve": 1})
    keys = [one["key"] for one in admin.call("get", pattern="*")["entries"]]
    assert keys == ["rooms/1", "secrets/1"]
    eve = watching(site, "eve", patterns=["secrets/*"])
    site.back_end.call("remove", key="staff/signed:eve")
    assert notifications(eve) == ["ended"]
    assert refused(eve.call("get", key="secrets/1"))[0] == "forbidden"


@pytest.mark.parametrize("ban", [{"bans/signed:ann": 1}, {"users/signed:ann": {"locked": True}}])
def test_a_ban_wins_and_ends_the_watches_of_one_user(ban: dict[str, Any]) -> None:
    site = rooms()
    ann, bob = (watching(site, name, "admin", patterns=["rooms/1"]) for name in ("ann", "bob"))
    site.set(ban)
    assert (notifications(ann), notifications(bob)) == (["ended"], [])
    for page in (ann, site.visitor("eve", "admin", "blocked")):
        for method in ("get", "remove"):
            assert refused(page.call(method, key="rooms/1"))[0] == "forbidden"
        for method in ("set", "publish"):
            assert refused(page.call(method, key="messages/1/a", value=1))[0] == "forbidden"
    assert site.node.page("d", "").call("get", key="rooms/1")["value"] == PUBLIC


@pytest.mark.parametrize(
    ("roles", "reason"),
    [
        (["admin"], 'superusers = "role admin"'),
        (["admin", "blocked"], ': banned = "role blocked" holds for this user'),
        ([], ': "admin of rooms/{room} is {me}" does not hold'),
    ],
)
def test_check_access_names_the_condition_that_decided(roles: list[str], reason: str) -> None:
    question = {"user": "signed:bob", "roles": roles, "action": "update", "key": "rooms/1"}
    assert rooms().admin.call("check_access", **question)["reason"].endswith(reason)


BAN = {"op": "set", "key": "bans/signed:bob", "value": 1}
UNBAN = {"op": "remove", "key": "bans/signed:bob"}


def set_to(key: str, value: object) -> dict[str, Any]:
    return {"op": "set", "key": key, "value": value}


@pytest.mark.parametrize(
    ("banned", "meanwhile", "resumes"),
    [
        ("exists bans/{me}", [set_to("bans/signed:bobby", 1)], True),
        ("exists bans/{me}", [BAN, UNBAN], False),
        ("exists bans/{me}", [set_to("rooms/1", {}), set_to("rooms/1", PUBLIC)], False),
        ("exists bans/*", [], True),
        ("exists bans/*", [BAN, UNBAN], False),
        ("signed-in and x of u/{me} is 1", [], True),
        ("x of u/{me} is 1", [set_to("u/signed:bob", {"x": x}) for x in (1, 2)], False),
        ("role blocked", [], False),
    ],
)
def test_a_watch_resumes_only_if_it_was_allowed_all_the_time(
    banned: str, meanwhile: list[dict[str, Any]], resumes: bool
) -> None:
    site = rooms(re.sub("banned = .*", f"banned = '{banned}'", ROOMS))
    position = site.visitor("bob").call("watch", **WATCHES[0])["position"]
    for write in (*meanwhile, set_to("messages/1/a", 1), {"op": "remove", "key": "messages/1/a"}):
        assert "code" not in site.back_end.call("transaction", operations=[write])
    bob = site.visitor("bob")
    response = bob.call("watch", **WATCHES[0], since=position)
    bob.messages()
    assert ("messages/1/a" in str(bob.notifications), not response.get("reset")) == (
        resumes,
        resumes,
    )


@pytest.mark.parametrize("write", [BAN, set_to("rooms/1", {"type": "private"})])
def test_a_secondary_ends_watches_and_refuses_writes_when_access_is_lost(
    write: dict[str, Any],
) -> None:
    nodes = Deployment(is_set=True)
    nodes.set_rules(ROOMS)
    root, bob = nodes.page(token_of("root", "admin")), nodes.page(token_of("bob"))
    assert "version" in nodes.call(root, "set", key="rooms/1", value=PUBLIC)
    assert "position" in nodes.call(bob, "watch", **WATCHES[0])
    assert "version" in nodes.call(bob, "set", key="messages/1/a", value=1)
    notifications(bob)
    nodes.call(nodes.admin, "transaction", operations=[set_to("messages/1/b", 1), write])
    nodes.wait(1.0)
    assert notifications(bob) == ["ended"]
    assert refused(nodes.call(bob, "set", key="messages/1/a", value=2))[0] == "forbidden"
    blocked = nodes.page(token_of("eve", "admin", "blocked"))
    assert refused(nodes.call(blocked, "remove", key="rooms/1"))[0] == "forbidden"


def test_a_condition_never_finds_a_reserved_key() -> None:
    site = Site('[keys."notes/{topic}"]\nread = "exists {topic}"')
    site.set({"news": 1})
    page = site.visitor("ann")
    assert page.call("get", key="notes/news") == {}
    assert refused(page.call("get", key="notes/$$token")) == ("forbidden", "notes/{topic}", "read")
