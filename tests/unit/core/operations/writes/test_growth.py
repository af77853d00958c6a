"""``[auth] growth`` limits how much data the visitors from one IP address may add over time."""

from typing import Any

import pytest
from msgspec import structs
from twisted.logger import capturedLogs, formatEvent

from nuntwist.cluster.forwarding import forwarder
from nuntwist.cluster.forwarding.requests import identity_of
from nuntwist.core.operations.writes import growth
from nuntwist.errors import CommandError
from nuntwist.model.access.rules.parser import parse
from nuntwist.testing import PASSWORD, USER
from tests.support.memory_nodes.busy_node import page_at
from tests.support.memory_nodes.rules import token_of
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment  # a fixture
from tests.support.memory_sets.sites import World

RULES = """
auth.growth = "10000/day"

[keys."open/{id}"]
list = "anyone"
write = "anyone"
publish = "anyone"
require = ["id != 'refused'"]

[keys."hidden/{id}"]
write = "anyone"
"""
LARGE = "x" * 8_900
"""A value so large that one copy uses nearly all that ``[auth] growth`` lets an address add."""


class Visitor:
    def __init__(self, nodes: Deployment, name: str = "ann", address: str = "10.0.0.1") -> None:
        self.nodes = nodes
        self.page = page_at(nodes.node, address)
        assert "user" in self.call("login", database="d", token=token_of(name), session=name)

    def call(self, method: str, **params: Any) -> Any:
        return self.nodes.call(self.page, method, **params)

    def set(self, key: str, value: str = LARGE, **options: Any) -> str:
        response = self.call("set", key=key, value=value, **options)
        return "ok" if "version" in response else str(response["data"]["kind"])


@pytest.fixture
def nodes(deployment: Deployment) -> Deployment:
    deployment.set_rules(RULES)
    return deployment


def test_growth_defaults_to_64_mib_an_hour_and_must_be_a_rate_or_off() -> None:
    assert parse("").growth == parse('auth.growth = "64MiB/hour"').growth is not None
    assert parse('auth.growth = "off"').growth is None
    for wrong in ("false", "0", '"64MiB"', '"0/hour"'):
        with pytest.raises(CommandError, match=r'growth: this must be a rate .* or "off"'):
            parse(f"auth.growth = {wrong}")


def test_the_users_of_an_address_share_the_limit(nodes: Deployment) -> None:
    assert Visitor(nodes, "ann", "2001:db8::1").set("open/1") == "ok"
    ben = Visitor(nodes, "ben", "2001:db8::2")
    assert ben.set("open/2") == "rate_limited"
    assert Visitor(nodes, "eve", "2001:db8:1::1").set("open/3") == "ok"
    nodes.set_rules(RULES.replace("10000/day", "off"))
    assert Visitor(nodes, "ben", "2001:db8::2").set("open/2") == "ok"


def test_rest_is_limited_but_a_back_end_is_not(nodes: Deployment) -> None:
    tokens = [token_of("ann"), token_of("ben"), "t"]
    responses = [
        nodes.http("PUT", f"keys/open/{n}", token, LARGE) for n, token in enumerate(tokens)
    ]
    assert [response.split()[1] for response in responses] == [b"200", b"429", b"200"]


def test_the_overhead_of_keys_counts(nodes: Deployment) -> None:
    ann = Visitor(nodes)
    memory = nodes.primary.node.core.catalogue.by_name[b"d"].usage
    before = memory.keys
    for number in range(40):
        ann.set(f"open/{number}", "x")
    assert memory.keys - before == 34


def test_a_refusal_is_reported_and_says_how_long_to_wait(nodes: Deployment) -> None:
    nodes.set_rules(RULES.replace("day", "minute"))
    ann = Visitor(nodes)
    ann.set("open/1")
    with capturedLogs() as events:
        assert ann.set("open/2", LARGE * 2) == "too_large"
        error = ann.call("set", key="open/2", value="x" * 1_000)["data"]
    (line,) = map(formatEvent, events)
    assert "10.0.0.1" in line
    assert '[auth] growth = "10000/minute"' in line
    assert nodes.primary.node.core.pipeline.counters.growth_refusals == 2
    # The error must not have the ``retry`` flag. That flag makes a client pause all its queued
    # writes, including the removals that would make room.
    assert not error.get("retry")
    nodes.wait(error["retry_after_ms"] / 1000 - 0.5)
    assert ann.set("open/2", "x" * 1_000) == "rate_limited"
    nodes.wait(0.4)
    assert ann.set("open/2", "x" * 1_000) == "ok"
    admin = nodes.node.page()
    nodes.call(admin, "login", database="d", token=PASSWORD, user=USER)
    refusal = nodes.call(admin, "refusals")["refusals"][0]
    assert refusal["address"] == "10.0.0.1"
    assert refusal["reason"].startswith("the growth")


def test_operations_that_add_no_data_are_not_charged(nodes: Deployment) -> None:
    ann = Visitor(nodes)
    assert ann.set("open/refused") == "forbidden"
    assert ann.set("open/1") == ann.set("open/1") == "ok"
    assert "data" not in ann.call("publish", key="open/1", value=LARGE)
    move = [{"op": "set", "key": "open/2", "value": LARGE}, {"op": "remove", "key": "open/1"}]
    assert "version" in ann.call("transaction", operations=move)
    assert ann.set("open/3") == "rate_limited"


@pytest.mark.parametrize("end", ["removal", "pattern", "back end", "ttl", "session"])
def test_a_removed_or_expired_key_refunds_all_its_bytes(nodes: Deployment, end: str) -> None:
    ann = Visitor(nodes)
    ben = Visitor(nodes, "ben")
    lifetime = {"ttl_ms": 1_000} if end == "ttl" else {"ephemeral": True}
    assert ann.set("open/1", LARGE, **lifetime) == "ok"
    assert ben.set("open/2", "x") == "rate_limited"
    if end == "removal":
        ben.call("remove", key="open/1")
    elif end == "pattern":
        ben.call("remove", pattern="open/*")
    elif end == "back end":
        nodes.call(nodes.admin, "remove", key="open/1")
    else:
        ann.page.close()
        nodes.wait(nodes.node.core.limits.presence_grace + 3)
    assert ben.set("open/2", "x" * 9_700) == "ok"


def test_a_removal_refills_one_bucket_and_never_beyond_full(nodes: Deployment) -> None:
    ann = Visitor(nodes)
    ben = Visitor(nodes, "ben", "10.0.0.2")
    ann.set("open/1")
    ben.call("remove", key="open/1")
    assert ben.set("open/2") == "ok"
    assert ben.set("open/3") == ann.set("open/3") == "rate_limited"


def test_the_limit_reveals_nothing_of_an_unreadable_key(nodes: Deployment) -> None:
    nodes.call(nodes.admin, "set", key="hidden/1", value=LARGE)
    ann = Visitor(nodes)
    assert {ann.set("hidden/own", "x" * 4_000) for _ in range(4)} == {"ok"}
    assert ann.set("hidden/1") == ann.set("hidden/2") == "rate_limited"
    ann.call("remove", key="hidden/1")
    assert ann.set("open/1") == "rate_limited"


def test_only_the_most_recent_keys_can_be_refunded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "REMEMBERED_KEYS", 1)
    nodes = Deployment(is_set=False)
    nodes.set_rules(RULES)
    ann = Visitor(nodes)
    assert ann.set("open/1") == ann.set("open/2", "x") == "ok"
    nodes.call(nodes.admin, "remove", key="open/1")
    assert ann.set("open/1") == "rate_limited"


def test_writes_forwarded_without_an_address_are_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        forwarder, "identity_of", lambda session: structs.replace(identity_of(session), address="")
    )
    nodes = Deployment(is_set=True)
    nodes.set_rules(RULES)
    ann = Visitor(nodes)
    assert ann.set("open/1") == ann.set("open/2") == "ok"


@pytest.mark.parametrize("is_set_first", [False, True])
def test_removed_counters_of_a_linked_database_stay_charged(is_set_first: bool) -> None:
    world = World()
    main = world.site("main")
    world.site("ship").link(main)
    main.set_rules('auth.anonymous = "1/hour"' + RULES.replace("publish", 'rate = "999/day"\nread'))
    page = page_at(main.node, "10.0.0.1")
    page.call("login", database="shop")
    memory = main.node.core.catalogue.memory
    page.call("increment", key="open/kept")
    before = memory.used
    for number in range(40):
        key = f"open/{number}"
        if is_set_first:
            page.call("set", key=key, value=0)
        response = page.call("increment", key=key)
        page.call("remove", key=key)
    assert 5_000 < memory.used - before < 10_000
    assert response["data"]["kind"] == "rate_limited"
    assert [page.call("increment", key="open/kept")["value"] for _ in range(3)] == [2, 3, 4]
