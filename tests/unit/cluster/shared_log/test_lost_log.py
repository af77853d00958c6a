"""A node with an uncommitted write still responds to admins after the shared log is lost."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.cluster.shared_log.entries import WRITE_SECONDS
from nuntwist.testing import PASSWORD, USER
from tests.simulation.clients.client import Request
from tests.simulation.node import address_of
from tests.support.memory_sets.engine_set import EngineSet


@pytest.mark.parametrize("moment", ["at once", "after resigning", "after leaving"])
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("backup-begin", "backup 1 "),
        ("snapshot false d", "error unavailable"),
        ("replicate-snapshot d false", "error unavailable"),
    ],
)
def test_backup_and_snapshot_commands_respond_within_three_election_timeouts(
    command: str, expected: str, moment: str
) -> None:
    nodes, login = EngineSet(), f"auth {USER} {PASSWORD}"
    nodes.start(1)
    nodes.until(nodes.is_formed)
    nodes.ask(1, "create-db d t")
    nodes.entries.forget(nodes.entries.last)
    Request(nodes.network, address_of(1), ["use-db d t", "set k v"])
    nodes.run(WRITE_SECONDS + 5.0 if moment == "after resigning" else 0.2)
    if moment == "after leaving":
        nodes.start(2)
        nodes.until(lambda: 2 in nodes.primaries())
        nodes.ask(2, "create-db other t")
        nodes.ask(2, "create-db third t")
        nodes.until(lambda: nodes.nodes[1].shared.peers.failed)
    journal = nodes.nodes[1].node.core.journal
    assert journal.committed < journal.index
    request = Request(nodes.network, address_of(1), [login, command])
    nodes.run(3.0)
    assert [response[: len(expected)] for response in request.responses[2:]] == [expected]


def test_the_loss_of_the_log_is_logged_once_even_after_an_outage_of_the_engine() -> None:
    nodes = EngineSet()
    nodes.start(1)
    nodes.until(nodes.is_formed)
    nodes.ask(1, "create-db d t")
    with capturedLogs() as events:
        nodes.engine.cut.add(1)
        nodes.run(WRITE_SECONDS + 5.0)
        nodes.entries.forget(nodes.entries.last)
        nodes.engine.cut.clear()
        nodes.run(30.0)
    assert sum("ends at entry 0" in formatEvent(event) for event in events) == 1
