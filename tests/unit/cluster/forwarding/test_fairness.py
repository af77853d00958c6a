"""Visitors of a secondary are charged for the CPU time that they use on the primary.

They therefore cannot delay other clients.
"""

from statistics import median
from typing import Any

import pytest

from nuntwist.core.operations.writes.writer import Writer
from tests.support.memory_nodes.busy_node import MS, BusyClock, Caller, run, send, visitor_at
from tests.support.memory_nodes.rules import QA, token_of
from tests.support.memory_sets import memory_set
from tests.support.memory_sets.deployments import Deployment

RULES = '[keys."open"]\nread = "anyone"\nwrite = "anyone"\nrate = "100000/minute"'
DEAR = 10 * MS


def test_heavy_visitors_of_a_secondary_get_half_of_the_primary_at_most(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def cost(writer: Any, author: Any, database: Any, writes: Any) -> float:
        return DEAR if writes[0].key == b"refused" else 0.0

    monkeypatch.setattr(memory_set, "HeapClock", BusyClock)
    nodes = Deployment(is_set=True)
    nodes.set_rules(RULES)
    clock = nodes.node.clock
    assert isinstance(clock, BusyClock)
    clock.charge(monkeypatch, Writer, "write", cost)
    attackers = [
        Caller(visitor_at(nodes.node, f"10.0.1.{n}", "eve"), 0.0, "set", key="refused", value=1)
        for n in range(16)
    ]
    writer = Caller(visitor_at(nodes.node, "10.0.0.1", "ann"), 7 * MS, "set", key="open", value=1)
    reader = Caller(visitor_at(nodes.primary, "10.0.0.2", "ben"), 3 * MS, "get", key="open")
    callers = [*attackers, writer, reader]
    run(clock, 2.0, callers)
    for one in callers:
        one.waits.clear()
    run(clock, 2.0, callers)

    assert 0.2 < sum(len(attacker.waits) for attacker in attackers) * DEAR / 2.0 <= 0.5
    assert all(attacker.waits for attacker in attackers)
    assert median(reader.waits) < DEAR / 2
    assert max(writer.waits) < 4 * DEAR
    is_heavy = nodes.node.core.pipeline.scheduler.is_heavy
    assert all(is_heavy(attacker.page.protocol.session.identity.account) for attacker in attackers)
    assert not is_heavy(writer.page.protocol.session.identity.account)


def test_a_heavy_visitor_of_a_secondary_sees_its_vote_counted_before_the_response() -> None:
    nodes = Deployment(is_set=True)
    nodes.set_rules(QA)
    nodes.call(nodes.admin, "set", key="questions/1", value={"text": "Why?"})
    page = nodes.page(token_of("ann"))
    nodes.call(page, "watch", patterns=["questions/*"])
    nodes.node.core.pipeline.scheduler.charge(page.protocol.session.identity.account, 1.0)
    send(page, "set", key="votes/1/signed:ann", value=True)
    nodes.wait(3.0)
    change, response = page.messages()
    assert change["params"]["changes"][0]["value"]["votes"] == 1
    assert "position" in change["params"]
    assert "result" in response
