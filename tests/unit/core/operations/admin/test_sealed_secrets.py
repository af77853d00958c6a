"""A node reports the secrets that it cannot decrypt, until they are set again."""

import json
from collections.abc import Sequence
from typing import Any

import pytest
from twisted.logger import LogEvent, capturedLogs, formatEvent

from nuntwist.core.commit.node_state import Staleness
from nuntwist.core.operations.admin.sealed_secrets import RETRY_SECONDS
from nuntwist.testing import USER, MemoryNode
from tests.support.memory_nodes.backups import backup, restore

SET_KEYS = f"set-signing-keys keep {'hush' * 8}"


def node_after(command: str) -> MemoryNode:
    """Return a node that has run a command, and whose password is not the default."""
    node = MemoryNode(password="former")
    node.admin(f"auth {USER} former", "create-db d t", "use-db d t", command)
    return node


def logged(events: Sequence[LogEvent]) -> list[str]:
    return [text for text in map(formatEvent, events) if "NUN_CLUSTER_SECRET" in text]


def warnings_of(node: MemoryNode) -> Any:
    line = node.admin().ask("cluster-state json").splitlines()[0]
    return json.loads(line.partition(" ")[2])["warnings"]


@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        (SET_KEYS, "nun-db signing-keys -d d FILE"),
        ("link-db d wss://main peer hush", "nun-db link add -d d wss://main peer"),
    ],
)
def test_a_new_password_is_reported_until_the_repair(command: str, remedy: str) -> None:
    old = node_after(command)
    with capturedLogs() as events:
        node = MemoryNode(old.oplog, old.storage)
        (warning,) = logged(events)
        assert remedy in warning
        assert "hush" not in warning
        assert warnings_of(node) == [warning]
        node.admin("use-db d t", command)
        assert warnings_of(node) == []
        MemoryNode(old.oplog, old.storage)
    assert logged(events) == [warning]


def test_a_restore_under_another_password_is_reported() -> None:
    old = node_after(SET_KEYS)
    archive = backup(MemoryNode(old.oplog, old.storage))
    node = MemoryNode()
    with capturedLogs() as events:
        restore(node.admin(), archive, size=20)
        node.clock.advance(RETRY_SECONDS)
    (warning,) = logged(events)
    assert warning.startswith("the database d refuses signed tokens")
    node.admin("drop-db d")
    assert warnings_of(node) == []


def test_a_member_reports_once_it_has_caught_up() -> None:
    node = MemoryNode()
    sealed = node_after(SET_KEYS).node.core.catalogue.by_name[b"d"].value(b"$$signing_keys")
    node.admin("create-db d t")
    node.core.node_state.set_staleness(Staleness.STARTING)
    with capturedLogs() as events:
        node.core.writer.write_unchecked(
            node.core.catalogue.by_name[b"d"], b"$$signing_keys", sealed
        )
        node.clock.advance(RETRY_SECONDS)
        assert logged(events) == []
        node.core.node_state.set_staleness(Staleness.CURRENT)
        node.clock.advance(RETRY_SECONDS)
    assert len(logged(events)) == 1
