"""The limits and the advice about overload fit the node's settings."""

from dataclasses import replace

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.config import NodeConfig
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.server.configured_limits import allowed_connections, node_limits, policy_settings
from nuntwist.server.memory_budget import memory_budget
from nuntwist.settings import GIB
from nuntwist.testing import MemoryNode

INSTANCE = NodeConfig(app=".", oplog_url="postgresql://db/app")
BUDGET = memory_budget(NodeConfig(max_connections=1000, total_memory=GIB))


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
    node = MemoryNode(limits=node_limits(config, budget))
    policy = ConnectionPolicy(node.core.counters, node.clock, policy_settings(config, budget, 100))
    with capturedLogs() as events:
        policy.report("overload_refused", "10.0.0.1")
        policy.report("routes_refused", "10.0.0.1")
        node.core.pipeline.changes.notifications._drop_messages(1)
        for _ in range(6):
            node.core.pipeline.scheduler._note_wait(2.0)
            node.clock.advance(20.0)
    assert sum(advice in formatEvent(event) for event in events) == 4


@pytest.mark.parametrize(
    ("accounts", "files", "expected"),
    [("off", 1200, (1000, 0)), ("on", 1300, (1000, 100)), ("on", 1200, (909, 90))],
)
def test_only_a_node_with_accounts_has_a_reserve_and_that_fits_its_open_files(
    monkeypatch: pytest.MonkeyPatch, accounts: str, files: int, expected: tuple[int, int]
) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _: (files, files))
    config = NodeConfig(accounts_proxy=accounts)
    connections = allowed_connections(config, BUDGET, None, may_raise=False)
    settings = policy_settings(config, BUDGET, connections)
    assert (settings.connections, settings.reserve) == expected
