"""A bound of a query is no longer than a key may be."""

from __future__ import annotations

import base64

import pytest

from nuntwist.base.limits import Limits
from nuntwist.database.queries.field_order import sort_key
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import QA
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

LONGEST = Limits().key


@pytest.mark.parametrize("bound", ["from", "to", "equal", "after"])
def test_a_longer_bound_is_refused(deployment: Deployment, bound: str) -> None:
    deployment.set_rules(QA)
    page, query = deployment.page(""), {"pattern": "questions/*", "count": True}
    assert "window" in deployment.call(page, "watch", query={**query, bound: "\1" * LONGEST})
    longer = {**query, bound: "a" * (LONGEST + 1)}
    assert kind(deployment.call(page, "watch", query=longer)) == "too_large"
    assert kind(deployment.call(page, "get", **longer)) == "too_large"
    path = f"events?watch=questions/*&{bound}={longer[bound]}"
    assert b"too_large" in deployment.http("GET", path, "")


def test_bounds_and_cursors_of_an_order_are_short_too(deployment: Deployment) -> None:
    deployment.set_rules(QA)
    page, query = deployment.page(""), {"pattern": "questions/*", "order_by": "votes"}
    cursor = base64.urlsafe_b64encode(sort_key(1) + b"a" * 2 * LONGEST).decode()
    assert kind(deployment.call(page, "get", **query, after=cursor)) == "too_large"
    assert kind(deployment.call(page, "get", **query, equal="a" * 255_000)) == "too_large"
