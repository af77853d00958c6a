"""A node with another operation log than the built-in one."""

import pytest

from nuntwist import NodeConfig, NodeService
from nuntwist.base.log_entry import Epoch, Position
from nuntwist.errors import StartError
from nuntwist.storage.recovery import Recovery
from nuntwist.testing import HeapClock, MemoryNode, MemoryOplog


def test_recovery_discards_a_log_that_is_older_than_a_full_sync() -> None:
    running = MemoryNode()
    running.admin("create-db d t")
    core = running.core
    position = Position(Epoch(9, 1), 100)
    assert Recovery(core.catalogue, core.oplog, core.storage).run_after(position) == 0
    assert (core.oplog.count, core.oplog.last) == (0, position)


def test_workers_are_refused() -> None:
    service = NodeService(NodeConfig(workers=2), HeapClock(), oplog_factory=MemoryOplog)
    with pytest.raises(StartError, match="oplog_factory"):
        service.startService()
