"""The warnings about overload give the advice that fits the node's settings."""

from __future__ import annotations

from dataclasses import replace

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.config import NodeConfig
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.server.configured_limits import node_limits, policy_settings
from nuntwist.server.memory_budget import memory_budget
from nuntwist.settings import GIB
from nuntwist.testing import MemoryNode

INSTANCE = NodeConfig(app=".", oplog_url="postgresql://db/app")


@pytest.mark.parametrize(
    ("config", "advice"),
    [
        (NodeConfig(app="."), "add workers"),
        (INSTANCE, "add instances"),
        (replace(INSTANCE, accounts_proxy="on"), "add instances, or raise ACCOUNTS_TOKEN_SECONDS"),
    ],
)
def test_each_warning_has_the_advice(config: NodeConfig, advice: str) -> None:
    budget = memory_budget(replace(config, total_memory=GIB))
    node = MemoryNode(limits=node_limits(config, budget)).node
    policy = ConnectionPolicy(node.counters, node.clock, policy_settings(config, budget, 100))
    with capturedLogs() as events:
        policy.report("overload_refused", "10.0.0.1")
        policy.report("routes_refused", "10.0.0.1")
        node.pipeline.changes.notifications._drop_messages(1)
        for _ in range(6):
            node.pipeline.scheduler._note_wait(2.0)
            node.clock.advance(20.0)
    assert sum(advice in formatEvent(event) for event in events) == 4
