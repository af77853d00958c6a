"""A pattern that cannot mean what it seems to is refused, and a single bound selects one type."""

from typing import Any

import pytest

from tests.support.memory_nodes.json_node import kind
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

WILDCARDS = ["rooms/*/messages/*", "*/title", "rooms/*/title", "rooms/**", "user:*:name"]
WILDCARDS += ["user_*_name", "user*:*", "*.jpg", "*milk*"]
SINGLE_KEYS = ["rooms/1/", "user*name"]


@pytest.mark.parametrize("pattern", [*WILDCARDS, *SINGLE_KEYS])
def test_a_misleading_pattern_is_refused(deployment: Deployment, pattern: str) -> None:
    page = deployment.page("t")
    assert kind(deployment.call(page, "remove", pattern=pattern)) == "invalid"
    assert kind(deployment.call(page, "get", pattern=pattern)) == "invalid"
    live = deployment.call(page, "watch", query={"pattern": pattern})
    assert kind(live) == "invalid"
    watched = deployment.call(page, "watch", patterns=[pattern])
    assert ("position" in watched) == (pattern in SINGLE_KEYS)


def test_keys_with_such_names_can_be_read_and_removed(deployment: Deployment) -> None:
    page = deployment.page("t")
    for key in ("rooms/*/title", "rooms/1/", "rooms/a:*:b", "rooms/2*3"):
        deployment.call(page, "set", key=key, value=1)
        assert deployment.call(page, "get", key=key)["value"] == 1
        deployment.call(page, "remove", key=key)
    assert deployment.call(page, "get", pattern="rooms/*")["entries"] == []


def test_a_stored_name_with_a_star_is_listed_watched_and_removed(deployment: Deployment) -> None:
    page = deployment.page("t")
    deployment.call(page, "set", key="tls/*.example.com/pem", value=1)
    patterns = ["tls/*.example.com/*", "tls/*.example.com/pem"]
    assert deployment.call(page, "get", pattern=patterns[0], count=True)["count"] == 1
    position = deployment.call(page, "watch", patterns=patterns)["position"]
    assert deployment.call(page, "remove", pattern=patterns[0])["removed"] == 1
    resumed = deployment.call(deployment.page("t"), "watch", patterns=patterns, since=position)
    assert "position" in resumed
    assert "position" in deployment.call(page, "watch", patterns=["u:*:n"], since=position)
    assert "position" in deployment.call(page, "watch", patterns=["é*é"])
    # The clients' `listen` begins at the current position.
    assert kind(deployment.call(page, "watch", patterns=["user:*:*"], since=position)) == "invalid"


def test_a_stored_name_with_a_star_needs_no_right_to_read(
    deployment: Deployment,
) -> None:
    keys = ("set q*/a 1", "set q*/z.pub 1", "set k*/1 1")
    deployment.primary.admin("use-db d t", *keys, "set-permissions all rl *pub|xl k*")
    page = deployment.page("t")
    assert len(deployment.call(page, "get", pattern="q*/*")["entries"]) == 1
    assert deployment.call(page, "remove", pattern="k*/*")["version"]


def test_a_name_that_ends_in_a_star_is_a_key_only_while_it_exists(deployment: Deployment) -> None:
    line = deployment.primary.admin("use-db d t", "set user:* 1", "set user:1 2")
    page = deployment.page("t")
    assert deployment.call(page, "get", key="user:*")["value"] == 1
    assert deployment.call(page, "remove", key="user:*")["version"]
    for method in ("get", "lifetime", "remove"):
        assert "remove_matching" in deployment.call(page, method, key="user:*")["message"]
    for op in ("remove", "check"):
        operations = [{"key": "user:1", "value": 3}, {"op": op, "key": "user:*"}]
        assert kind(deployment.call(page, "transaction", operations=operations)) == "invalid"
    assert deployment.call(page, "get", key="user:1")["value"] == 2
    for verb in ("GET", "DELETE"):
        assert deployment.http(verb, "keys?key=user:*", "t").startswith(b"HTTP/1.1 404")
    assert "error" not in line.ask("get user:*") + line.ask("remove user:*")


def test_the_refusal_of_a_pattern_does_not_reveal_a_key(deployment: Deployment) -> None:
    deployment.primary.admin("use-db d t", "set a/1* 1")
    deployment.set_rules('keys."a/{id}".write = "anyone"')
    visitor = deployment.page("")
    for method in ("get", "remove"):
        kinds = {kind(deployment.call(visitor, method, key=key)) for key in ("a/1*", "a/2*")}
        assert kinds == {"forbidden"}
    assert len({kind(deployment.call(visitor, "get", pattern=f"a/{n}**")) for n in (1, 2)}) == 1


def test_an_operator_in_the_name_of_a_field_is_refused(deployment: Deployment) -> None:
    page = deployment.page("t")
    for field in ("n>", "n >=", "n!=", "n<7"):
        assert "`from`" in deployment.call(page, "get", pattern="*", where={field: 7})["message"]
    for field in ("-votes", "votes DESC", "votes,name"):
        assert "`reverse`" in deployment.call(page, "get", pattern="*", order_by=field)["message"]
    for field in ("desc", "Item Desc", "Price, USD", "reactions.-1", "+1"):
        assert deployment.call(page, "get", pattern="*", order_by=field)["entries"] == []


def test_a_pattern_in_the_path_of_a_key_is_refused(deployment: Deployment) -> None:
    for verb in ("GET", "DELETE"):
        assert b"keys?pattern=" in deployment.http(verb, "keys/rooms/*", "t")
        assert b"invalid" not in deployment.http(verb, "keys?key=rooms/*", "t")


def test_a_single_bound_selects_its_own_type(deployment: Deployment) -> None:
    page = deployment.page("t")
    for number, value in enumerate([None, False, True, -1, 60, "9.99", [1]]):
        deployment.call(page, "set", key=f"k/{number}", value=value)
    cases: list[tuple[dict[str, Any], list[Any]]] = [
        ({"to": 50}, [-1]),
        ({"from": 50}, [60]),
        ({"from": ""}, ["9.99"]),
        ({"to": "z"}, ["9.99"]),
        ({"from": False}, [False, True]),
        ({"to": True}, [False, True]),
        ({"from": None}, [None]),
        ({"from": None, "to": 0}, [None, False, True, -1]),
    ]
    for bounds, values in cases:
        found = deployment.call(page, "get", pattern="k/*", order_by=".", **bounds)
        assert [entry["value"] for entry in found["entries"]] == values
