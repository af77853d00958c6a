"""Query bounds are limited to the length of a key, and a cursor is tied to its ``order_by``."""

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.jsonrpc.queries import cursor_of
from nuntwist.model.queries.field_index import sort_key
from nuntwist.model.queries.query import IndexQuery
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import QA
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

LONGEST = Limits().key


@pytest.mark.parametrize("bound", ["from", "to", "equal", "after"])
def test_a_bound_longer_than_a_key_is_refused(deployment: Deployment, bound: str) -> None:
    deployment.set_rules(QA)
    page, query = deployment.page(""), {"pattern": "questions/*", "count": True}
    assert "window" in deployment.call(page, "watch", query={**query, bound: "\1" * LONGEST})
    longer = {**query, bound: "a" * (LONGEST + 1)}
    assert kind(deployment.call(page, "watch", query=longer)) == "too_large"
    assert kind(deployment.call(page, "get", **longer)) == "too_large"
    path = f"events?watch=questions/*&{bound}={longer[bound]}"
    assert b"too_large" in deployment.http("GET", path, "")


def test_bounds_and_cursors_with_order_by_are_limited_in_length_too(deployment: Deployment) -> None:
    deployment.set_rules(QA)
    page, query = deployment.page(""), {"pattern": "questions/*", "order_by": "votes"}
    cursor = cursor_of(IndexQuery(b"", b"", field=("votes",)), sort_key(1) + b"a" * 2 * LONGEST)
    assert kind(deployment.call(page, "get", **query, after=cursor)) == "too_large"
    assert kind(deployment.call(page, "get", **query, equal="a" * 255_000)) == "too_large"


def test_a_cursor_from_another_order_by_is_refused(deployment: Deployment) -> None:
    page, orders = deployment.page("t"), (None, "a", "b", ".")
    for number in range(2):
        deployment.call(page, "set", key=f"k/{number}", value={"a": number, "b": str(number)})
    for created in orders:
        cursor = deployment.call(page, "get", pattern="k/*", order_by=created, limit=1)["next"]
        for used in orders:
            query = {"pattern": "k/*", "order_by": used, "after": cursor}
            response = deployment.call(page, "get", **query)
            if used == created:
                assert [one["key"] for one in response["entries"]] == ["k/1"]
                continue
            assert kind(response) == kind(deployment.call(page, "watch", query=query)) == "invalid"
            options = f"k/*&after={cursor}" + (f"&order_by={used}" if used else "")
            for path in (f"keys?pattern={options}", f"events?watch={options}"):
                assert b"with the same `order_by`" in deployment.http("GET", path, "t")


def test_a_key_that_looks_like_a_cursor_does_not_stop_the_paging(deployment: Deployment) -> None:
    page = deployment.page("t")
    for key in ("_c01234567AQ", "_d"):
        deployment.call(page, "set", key=key, value=1)
    cursor = deployment.call(page, "get", pattern="_*", limit=1)["next"]
    assert deployment.call(page, "get", pattern="_*", after=cursor)["entries"][0]["key"] == "_d"
