"""The temporary node of a restore accepts only as much data as the real node can load."""

from pathlib import Path

import pytest
from twisted.internet.testing import MemoryReactorClock

from nuntwist.config import NodeConfig
from nuntwist.server.children.record import ChildrenRecord, write_record
from nuntwist.server.restore_node import RestoreNode
from nuntwist.storage.data_directory import DiskFiles


def memory_limit(directory: Path) -> int:
    config = NodeConfig(dbs_dir=str(directory), total_memory=512 << 20)
    node = RestoreNode(config, MemoryReactorClock(), "a-password", frozenset(), on_engine=False)
    return node.config.max_memory


@pytest.mark.parametrize("child", ["accounts", "app_process"])
def test_a_restore_leaves_memory_for_each_child_process(tmp_path: Path, child: str) -> None:
    without_children = memory_limit(tmp_path)
    write_record(DiskFiles(str(tmp_path)), ChildrenRecord(**{child: True}))
    assert 0 < memory_limit(tmp_path) < without_children
