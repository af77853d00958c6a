"""Files are deleted under a running node: it notices that, and a restart finds all data."""

from __future__ import annotations

import random

import pytest
from twisted.internet.defer import maybeDeferred

from nuntwist.cluster.election.hard_state import FILE_NAME, Identity
from nuntwist.files import MemoryFiles
from nuntwist.oplog.log import FileOplog
from nuntwist.server.deleted_files import CHECK_SECONDS, SNAPSHOTS_EVERY, DeletedFiles
from nuntwist.snapshots.schedule import Schedule
from nuntwist.snapshots.storage.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.restarts import killed, snapshot, start, state, using


class Running:
    """A node with a database, snapshots of it, a log of some files, and a write after all."""

    def __init__(self, durability: str = "os") -> None:
        self.files = MemoryFiles()
        self.files.lock()
        identity = Identity(self.files, random.Random(1))
        oplog = FileOplog(self.files, 1, limit=3_000, durability=durability)
        storage = DiskStorage(self.files, maybeDeferred)
        self.node = MemoryNode(oplog, storage)
        clock = self.node.clock
        schedule = Schedule(self.node.node.snapshots, clock, 1e6)
        self.checks = DeletedFiles(
            *(oplog, storage, identity, self.files, "dbs", schedule),
            self.node.node.pipeline.commit,
        )
        schedule.start()
        self.checks.start(clock)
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


@pytest.mark.parametrize("durability", ["os", "disk"])
@pytest.mark.parametrize(
    "which", ["the last of the log", "the first of the log", "the log", "snapshots", "everything"]
)
def test_a_restart_finds_everything(which: str, durability: str) -> None:
    running = Running(durability)
    logs = running.log_files
    assert len(logs) > 2
    running.delete(
        *{
            "the last of the log": logs[-1:],
            "the first of the log": logs[:1],
            "the log": logs,
            "snapshots": [one for one in running.files.names() if one.startswith("database-")],
            "everything": running.files.names(),
        }[which]
    )
    using(running.node).ask("set unnoticed v")
    running.wait()
    assert FILE_NAME in running.files.contents
    assert state(start(killed(running.files))) == state(running.node)
    using(running.node).ask("set later v")
    assert state(start(killed(running.files))) == state(running.node)
    # Once is enough.
    generation = {name for name in running.files.names() if name.endswith(".part")}
    running.wait()
    assert {name for name in running.files.names() if name.endswith(".part")} == generation


def test_an_old_partition_that_is_deleted_is_written_again(running: Running) -> None:
    """As by a job that deletes what has not changed for some days."""
    snapshot(running.node)
    for number in range(20):
        using(running.node).ask(f"set k{number} w")
    snapshot(running.node)
    parts = [name for name in running.files.names() if name.endswith(".part")]
    running.delete(parts[-1])
    running.wait()
    assert [name for name in running.files.names() if name.endswith(".part")] == parts[:-1]
    running.wait(SNAPSHOTS_EVERY)
    assert state(start(killed(running.files))) == state(running.node)


def test_nothing_is_done_where_nothing_is_missing(running: Running) -> None:
    steps = running.files.steps
    running.wait(2 * SNAPSHOTS_EVERY)
    assert running.files.steps == steps


def test_an_empty_log_that_is_deleted_is_made_again(running: Running) -> None:
    running = Running()
    snapshot(running.node)
    running.delete(*running.log_files)
    running.wait()
    running.delete(*running.log_files)
    running.wait()
    assert len(running.log_files) == 1
    assert state(start(killed(running.files))) == state(running.node)


def test_a_lock_that_is_deleted_is_taken_again(running: Running) -> None:
    """Else another node could begin to write to the same log."""
    running.files.unlock()
    running.wait()
    assert running.files.is_locked()


def test_without_its_directory_a_node_takes_no_writes(running: Running) -> None:
    running.files.there = False
    running.wait()
    client = using(running.node)
    told = "error storage unavailable: the data directory dbs was deleted or replaced \n"
    assert client.ask("set k 1") == told
    assert client.ask("get k1") == "value v\nok \n"
    # As the log advises.
    assert running.node.admin().ask("backup-begin").startswith("backup 1 ")


def test_a_directory_that_another_node_has_taken_is_not_written(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    running.delete(*running.log_files)
    # The lock was deleted with the rest, and taken by the other.
    monkeypatch.setattr(running.files, "unlock", lambda: None)
    running.wait()
    assert running.log_files == []
    assert "is used by another process" in using(running.node).ask("set k 1")
