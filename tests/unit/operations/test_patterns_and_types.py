"""A pattern that cannot mean what it seems to is refused, and a single bound selects one type."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.memory_nodes.json_node import kind
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment


@pytest.mark.parametrize("pattern", ["rooms/*/messages/*", "*/title", "rooms/*/title", "rooms/1/"])
def test_a_misleading_pattern_is_refused(deployment: Deployment, pattern: str) -> None:
    page = deployment.page("t")
    assert kind(deployment.call(page, "remove", pattern=pattern)) == "invalid"
    assert kind(deployment.call(page, "get", pattern=pattern)) == "invalid"
    assert kind(deployment.call(page, "watch", query={"pattern": pattern})) == "invalid"
    watched = deployment.call(page, "watch", patterns=[pattern])
    assert ("position" in watched) == pattern.endswith("/")


def test_keys_with_such_names_can_be_read_and_removed(deployment: Deployment) -> None:
    page = deployment.page("t")
    for key in ("rooms/*/title", "rooms/1/"):
        deployment.call(page, "set", key=key, value=1)
        assert deployment.call(page, "get", key=key)["value"] == 1
        deployment.call(page, "remove", key=key)
    assert deployment.call(page, "get", pattern="rooms/*")["entries"] == []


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
