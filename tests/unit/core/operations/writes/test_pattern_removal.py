"""Visitors remove the keys of a pattern."""

from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.operations.writes import pattern_removal
from nuntwist.testing import PageConnection
from tests.support.memory_nodes.rules import Site, refused, token_of
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

RULES = """
[keys."rooms/{user}"]
read = "anyone"
create = "{user}"
owner = "by"
counts = { size = "rooms/{user}/*" }

[keys."rooms/{user}/{id}"]
list = "anyone"
delete = "{user}"
rate = "2/hour"

[keys."rooms/{user}/{id}/likes/{who}"]
list = "{user}"
delete = ["{user}", "role moderator"]
rate = "3/hour"

[keys."posts/{id}"]
list = "anyone"
create = "anyone"
delete = "owner"
owner = "by"

[keys."posts/{id}/{reply}"]
list = "anyone"
delete = "owner"
owner = "by"
"""
ROOM = "rooms/signed:ann"


def fill(deployment: Deployment, keys: list[str]) -> PageConnection:
    """Set keys as the back end, and return its connection."""
    back_end = deployment.page("t")
    for at in range(0, len(keys), 1_000):
        operations = [{"key": key, "value": {}} for key in keys[at : at + 1_000]]
        assert "version" in deployment.call(back_end, "transaction", operations=operations)
    return back_end


def outcome(response: Any) -> tuple[int, bool]:
    assert "removed" in response, response
    return response["removed"], response["more"]


def test_keys_without_a_template_stay_and_counts_follow(deployment: Deployment) -> None:
    deployment.set_rules(RULES)
    back_end = fill(deployment, [ROOM, f"{ROOM}/1", f"{ROOM}/1/likes/bob", f"{ROOM}/1/secret"])
    ann, call = deployment.page(token_of("ann")), deployment.call
    assert outcome(call(ann, "remove", pattern=f"{ROOM}/*")) == (2, False)
    assert call(back_end, "get", key=ROOM)["value"]["size"] == 1
    response = deployment.http("DELETE", f"keys?pattern={ROOM}/*", token_of("ann"))
    assert b'{"version":null,"removed":0,"more":false}' in response


@pytest.mark.parametrize(
    ("roles", "pattern", "template", "action"),
    [
        ((), "rooms/signed:bob/*", "rooms/{user}/{id}/likes/{who}", "list"),
        (("moderator",), "rooms/signed:bob/1/*", "rooms/{user}/{id}/likes/{who}", "list"),
        ((), f"{ROOM}*", "rooms/{user}", "list"),
        ((), "posts/1/*", "posts/{id}/{reply}", "delete"),
        ((), "other/*", None, "list"),
        ((), "$*", None, "list"),
    ],
)
def test_each_template_must_allow_the_whole_pattern(
    roles: tuple[str, ...], pattern: str, template: str | None, action: str
) -> None:
    site = Site(RULES)
    ann = site.visitor("ann", *roles)
    # Ann owns ``posts/1``, which must not let her remove the keys below it.
    assert "version" in ann.call("set", key="posts/1", value={})
    assert refused(ann.call("remove", pattern=pattern)) == ("forbidden", template, action)
    verdict = site.admin.call("check_access", user="signed:ann", action="delete", key=pattern)
    assert (verdict["allowed"], verdict["template"]) == (False, template)
    assert f"do not allow {action}" in verdict["reason"]


def test_a_pattern_removal_counts_once_towards_the_rate_of_each_template(
    deployment: Deployment,
) -> None:
    deployment.set_rules(RULES)
    fill(deployment, [f"{ROOM}/{n}" for n in range(1_001)])
    ann, call = deployment.page(token_of("ann")), deployment.call
    assert outcome(call(ann, "remove", pattern=f"{ROOM}/*")) == (1_000, True)
    assert outcome(call(ann, "remove", pattern=f"{ROOM}/*")) == (1, False)
    assert refused(call(ann, "remove", pattern=f"{ROOM}/*"))[0] == "rate_limited"
    assert outcome(call(ann, "remove", pattern=f"{ROOM}/1/*")) == (0, False)
    assert refused(call(ann, "remove", pattern=f"{ROOM}/1/*"))[0] == "rate_limited"


def test_many_keys_without_a_template_are_not_scanned_by_the_request(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pattern_removal, "MAX_SCANNED", 10)
    deployment.set_rules(RULES.replace("2/hour", "3/hour"))
    fill(deployment, [*(f"{ROOM}/1/secret{n}" for n in range(3_000)), f"{ROOM}/2"])
    ann, call = deployment.page(token_of("ann", "moderator")), deployment.call
    assert call(ann, "remove", pattern=f"{ROOM}/*")["data"] == {
        "kind": "unavailable",
        "retry": True,
    }
    assert outcome(call(ann, "remove", pattern=f"{ROOM}/*")) == (1, False)
    assert outcome(call(ann, "remove", pattern=f"{ROOM}/*")) == (0, False)


REQUIRING = """
[keys."a/{id}"]
list = "anyone"
delete = "anyone"
rate = "3/hour"
require = [{ if = "%s", on = ["delete"], message = "Not this one." }]
"""


def test_one_failed_requirement_refuses_the_call_and_counts(deployment: Deployment) -> None:
    deployment.set_rules(REQUIRING % "id != '2'")
    back_end = fill(deployment, ["a/1", "a/2", "a/3"])
    ann, call = deployment.page(token_of("ann")), deployment.call
    for _ in range(3):
        assert call(ann, "remove", pattern="a/*")["message"] == "Not this one."
    assert refused(call(ann, "remove", pattern="a/*"))[0] == "rate_limited"
    assert call(back_end, "get", pattern="a/*", count=True)["count"] == 3


@pytest.mark.parametrize(
    ("requirement", "is_allowed", "reason"),
    [
        ("id != '2'", False, "\"id != '2'\" for delete does not hold"),
        ("id != '3'", True, 'delete = "anyone"'),
        ("claims.name == id", True, "not checked without claims"),
    ],
)
def test_check_access_explains_the_verdict_for_a_pattern_removal(
    requirement: str, is_allowed: bool, reason: str
) -> None:
    site = Site('auth.claims = ["name"]' + REQUIRING % requirement)
    site.set({"a/1": 1, "a/2": 2})
    verdict = site.admin.call("check_access", user="signed:ann", action="delete", key="a/*")
    assert verdict["allowed"] == is_allowed
    assert reason in verdict["reason"]


@pytest.mark.parametrize(
    ("requirement", "is_met"),
    [("count('a/*') == 0", True), ("id == '2' or after('a/2') != null", False)],
)
def test_requirements_see_all_keys_of_the_call_as_removed(requirement: str, is_met: bool) -> None:
    site = Site(REQUIRING % requirement)
    site.set({"a/1": 1, "a/2": 2})
    assert ("removed" in site.visitor("ann").call("remove", pattern="a/*")) == is_met


def test_a_pattern_removal_stops_early_at_the_decoding_limit() -> None:
    site = Site(REQUIRING % "old != null")
    site.set({f"a/{n}": "x" * (Limits().max_message_bytes * 2 // 5) for n in range(3)})
    ann = site.visitor("ann")
    assert [outcome(ann.call("remove", pattern="a/*")) for _ in "12"] == [(2, True), (1, False)]


def test_a_superuser_may_remove_any_pattern_and_a_banned_user_none() -> None:
    site = Site(f'auth = {{ superusers = "role admin", banned = "exists bans/{{me}}" }}{RULES}')
    site.set({"posts/1": {}, "bans/signed:ann": True})
    assert refused(site.visitor("ann").call("remove", pattern=f"{ROOM}/*"))[0] == "forbidden"
    assert outcome(site.visitor("bob", "admin").call("remove", pattern="*")) == (1, False)


def test_repeated_refused_removals_of_many_keys_are_rate_limited() -> None:
    site = Site(REQUIRING.replace("3/hour", "50/second") % "id != 'z'")
    site.set({f"a/{n}": 1 for n in range(999)} | {"a/z": 1})
    ann = site.visitor("ann")
    responses = [ann.call("remove", pattern="a/*") for _ in "123"]
    assert [refused(response)[0] for response in responses] == [
        "forbidden",
        "forbidden",
        "rate_limited",
    ]
    assert responses[2]["data"]["retry_after_ms"] == 30_000
    assert refused(site.visitor("bob").call("remove", pattern="a/*"))[0] == "forbidden"
