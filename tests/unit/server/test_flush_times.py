"""The histogram of flushes, for the built-in log and for those of plugins."""

from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest

from nuntwist import NodeConfig
from nuntwist.base.metrics import Counters
from nuntwist.base.time_limit import TimeLimit
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.server import backends
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import Segment
from nuntwist.testing import HeapClock, MemoryNode, memory_storage
from tests.support.memory_nodes.held_threads import Threads

FLUSH = 0.25


class SlowDisk:
    """A node whose log is made as in a real one, and takes ``FLUSH`` seconds for each flush.

    :param kind: ``built in``, ``wrapper`` (a plugin that uses ``built_in``), or ``factory``.
    """

    def __init__(self, path: Path, patch: pytest.MonkeyPatch, kind: str, durability: str) -> None:
        self.clock = HeapClock()
        self.threads = Threads()
        patch.setattr(backends, "thread_pool", lambda *_, **__: self.threads)
        patch.setattr(backends, "make_oplog", lambda setup: setup.built_in())
        calls = PluginCalls(Counters(), self.clock, TimeLimit())
        strategy = "mine" if kind == "wrapper" else "disk"
        config = NodeConfig(dbs_dir=str(path), durability=durability, oplog_strategy=strategy)
        files = DiskFiles(str(path))
        identity = NodeIdentity(files, Random(1))
        maker = backends.Backends(config, files, identity, 1, calls, None, ExitStack())
        factory = FileOplog if kind == "factory" else None
        self.log = maker.oplog(memory_storage(), factory, 1 << 20, False)
        self.node = MemoryNode(self.log, clock=self.clock)
        self.client = self.node.admin("create-db d t", "use-db d t")
        self._flushes = calls.counters.flushes
        self._earlier = sum(self._flushes.buckets)
        patch.setattr(Segment, "sync", self._pass_time)

    def _pass_time(self, *_: object) -> None:
        self.clock.now += FLUSH

    def totals(self) -> tuple[int, float]:
        """Return the number of slow flushes, and their sum."""
        return sum(self._flushes.buckets) - self._earlier, self._flushes.sum


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Any:
    def start(kind: str, durability: str = "disk") -> SlowDisk:
        disk = SlowDisk(tmp_path, monkeypatch, kind, durability)
        request.addfinalizer(disk.log.close)
        return disk

    return start


@pytest.mark.parametrize("kind", ["built in", "wrapper", "factory"])
def test_each_flush_is_counted_once(start: Any, kind: str) -> None:
    disk = start(kind)
    disk.threads.hold = True
    # The first write has a flush of its own, and the others share the second.
    for _ in range(3):
        disk.client.send("set k 1")
    assert disk.totals() == (0, 0.0)
    disk.threads.run_one()
    disk.threads.run_one()
    assert disk.totals() == (2, 2 * FLUSH)
    assert disk.client.received() == "ok \n" * 3
    disk.clock.advance(60)
    disk.client.send("set k 2")
    disk.threads.run_one()
    assert disk.totals() == (3, 3 * FLUSH)


@pytest.mark.parametrize("kind", ["built in", "wrapper", "factory"])
def test_a_flush_that_ends_inside_the_append_is_counted(start: Any, kind: str) -> None:
    disk = start(kind)
    disk.client.send("set k 1")
    assert disk.totals() == (1, FLUSH)


@pytest.mark.parametrize("kind", ["built in", "wrapper"])
def test_the_flushes_of_the_durability_interval_are_counted(start: Any, kind: str) -> None:
    disk = start(kind, "interval")
    disk.client.send("set k 1\nset k 2")
    assert disk.totals() == (0, 0.0)
    disk.log.tick()
    assert disk.totals() == (1, FLUSH)


def test_the_wait_for_a_thread_is_no_part_of_a_flush(start: Any) -> None:
    disk = start("built in")
    disk.threads.hold = True
    disk.client.send("set k 1")
    disk.clock.advance(1)
    disk.threads.run_one()
    assert disk.totals() == (1, FLUSH)


def test_entries_that_were_cut_off_no_longer_wait_for_the_flush_of_a_plugin(start: Any) -> None:
    disk = start("factory")
    disk.threads.hold = True
    disk.client.send("set k 1")
    epoch = disk.log.last.epoch
    index = disk.log.last.index
    (entries,) = disk.log.read(index - 1)
    disk.log.cut(index - 1, "cut")
    disk.clock.advance(60)
    disk.threads.run_one()
    disk.log.append(epoch, entries)
    disk.threads.run_one()
    assert disk.totals() == (1, FLUSH)
