"""When files of a running node are deleted, it refuses writes and logs a critical message."""

import random

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.python.components import proxyForInterface

from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.core.snapshots.schedule import Schedule
from nuntwist.interfaces import IOplog
from nuntwist.server.deleted_files import CHECK_SECONDS, DeletedFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.restarts import snapshot, using
from tests.support.memory_nodes.simulated_files import SimulatedFiles


class Running:
    """A node with snapshots, a log of several segments, and writes since the last snapshot."""

    def __init__(self) -> None:
        self.files = SimulatedFiles()
        self.files.lock()
        NodeIdentity(self.files, random.Random(1))
        oplog = FileOplog(self.files, 1, limit=3_000)
        storage = DiskStorage(self.files, maybeDeferred)
        self.node = MemoryNode(oplog, storage)
        clock = self.node.clock
        schedule = Schedule(self.node.core.snapshots, clock, 1e6)
        self.checks = DeletedFiles(proxyForInterface(IOplog)(oplog), self.files, "dbs", clock)
        schedule.startService()
        self.checks.startService()
        self.node.admin("create-db d t", "create-db e t")
        using(self.node, "e").ask("set k 1")
        snapshot(self.node)
        for number in range(10):
            using(self.node).ask(f"set k{number} v")

    @property
    def log_files(self) -> list[str]:
        return [name for name in self.files.names() if name.startswith("oplog-")]

    def delete(self, *names: str) -> None:
        for name in names:
            del self.files.contents[name]

    def wait(self, checks: int = 1) -> None:
        self.node.clock.advance(checks * CHECK_SECONDS + 1)


@pytest.fixture
def running() -> Running:
    return Running()


REFUSED = "error storage unavailable: files of this node were deleted or replaced; see its log \n"
"""Any client may receive this response, so it names no path."""


def alarm_after(running: Running, checks: int) -> str:
    """Run the periodic check several times, and return the only critical log message."""
    with capturedLogs() as events:
        for _ in range(checks):
            running.wait()
    (alarm,) = [formatEvent(event) for event in events if event["log_level"] is LogLevel.critical]
    return str(alarm)


@pytest.mark.parametrize("which", ["last segment", "first segment", "identity", "all"])
def test_a_deleted_file_stops_writes_and_is_reported_once(running: Running, which: str) -> None:
    logs, names = running.log_files, running.files.names()
    assert len(logs) > 2
    running.delete(
        *{
            "last segment": logs[-1:],
            "first segment": logs[:1],
            "identity": [FILE_NAME],
            "all": names,
        }[which]
    )
    alarm = alarm_after(running, 2)
    assert "something has deleted " in alarm
    assert "nun-db backup FILE" in alarm
    client = using(running.node)
    assert client.ask("set k 1") == REFUSED
    assert client.ask("get k1") == "value v\nok \n"
    assert running.node.admin().ask("backup-begin").startswith("backup 1 ")


def test_files_that_the_node_removes_itself_do_not_stop_writes(running: Running) -> None:
    first = running.log_files[0]
    running.node.admin("drop-db e")
    for number in range(60):
        assert using(running.node).ask(f"set k{number} w") == "ok \n"
        snapshot(running.node)
        running.wait()
    assert first not in running.log_files


def test_a_deleted_lock_stops_writes(running: Running) -> None:
    """Without the lock file, another node could start writing to the same log."""
    running.files.unlock()
    assert "deleted 1 file" in alarm_after(running, 1)
    assert using(running.node).ask("set k 1") == REFUSED


def test_a_node_whose_data_directory_is_deleted_refuses_writes(running: Running) -> None:
    running.files.there = False
    assert "the data directory dbs was deleted or replaced" in alarm_after(running, 1)
    client = using(running.node)
    assert client.ask("set k 1") == REFUSED
    assert client.ask("get k1") == "value v\nok \n"
    # The log message recommends a backup, so a backup must still work.
    assert running.node.admin().ask("backup-begin").startswith("backup 1 ")
