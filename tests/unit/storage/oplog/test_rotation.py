"""A node rotates and trims its log: which segments are deleted, and what a restart recovers."""

import random
from collections.abc import Iterator

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from nuntwist.base.limits import Limits
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.restarts import killed, recover, snapshot, state, using
from tests.support.memory_nodes.simulated_files import SimulatedFiles

LIMIT = 8_000


@pytest.fixture
def events() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


def start(files: SimulatedFiles) -> MemoryNode:
    oplog = FileOplog(files, 1, limit=LIMIT)
    return MemoryNode(oplog, DiskStorage(files, maybeDeferred), limits=Limits(replay=LIMIT // 4))


def logs(files: SimulatedFiles) -> list[str]:
    return [name for name in files.contents if name.startswith("oplog-")]


def written(files: SimulatedFiles, commands: int, seed: int = 1) -> MemoryNode:
    """Return a node after random writes, with a snapshot taken whenever one was due."""
    node, rng = start(files), random.Random(seed)
    node.admin("create-db d t", "create-db e t")
    clients = [using(node, "d"), using(node, "e")]
    for number in range(commands):
        key = rng.randrange(50)
        client = rng.choice(clients)
        client.send(rng.choice([f"set k{key} {number}", f"remove k{key}", f"increment n{key}"]))
        if node.core.snapshots.is_due():
            snapshot(node)
    return node


def test_the_log_stays_within_its_limit_and_nothing_is_lost() -> None:
    files = SimulatedFiles()
    node = written(files, 600)
    assert node.oplog.last.index > 400
    assert node.oplog.first > 100
    assert sum(len(files.contents[name]) for name in logs(files)) <= LIMIT + LIMIT // 4 + 1_000
    again = start(killed(files))
    assert state(again) == state(node)
    using(again).send("set after v")
    assert again.oplog.last.index > node.oplog.last.index


@pytest.mark.many_cases
def test_a_kill_after_any_write_loses_nothing_while_the_log_is_trimmed() -> None:
    files = SimulatedFiles()
    node, rng = start(files), random.Random(7)
    node.admin("create-db d t")
    client = using(node)
    for number in range(150):
        client.send(f"set k{rng.randrange(20)} {number}")
        if node.core.snapshots.is_due():
            snapshot(node)
        assert state(start(killed(files))) == state(node), number
    assert node.oplog.first > 1


def test_without_snapshots_the_log_is_not_trimmed_and_writes_are_refused(
    events: list[LogEvent],
) -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    client = using(node)
    response = "ok \n"
    number = 0
    while response == "ok \n":
        response = client.ask(f"set k{number} v")
        number += 1
    assert "the log has reached twice its limit" in response
    assert "NUN_" not in response
    assert node.core.snapshots.log_is_full()
    (line,) = [text for text in map(formatEvent, events) if "writes are refused" in text]
    assert "NUN_MAX_OP_LOG_SIZE" in line
    assert "free space" not in line
    assert node.oplog.first == 1
    assert client.ask("get k1") == "value v\nok \n"
    assert "writes: refused" in admin.ask("oplog-state")
    assert admin.ask("snapshot true $admin") == "ok \n"
    assert client.ask("set more v") == "ok \n"
    assert not node.core.snapshots.log_is_full()
    assert state(start(killed(files))) == state(node)


def test_an_unchanged_database_does_not_keep_the_log_from_being_trimmed() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t", "create-db still t")
    using(node, "still").send("set k v")
    snapshot(node)
    client = using(node)
    for number in range(100):
        client.send(f"set k{number} v")
    snapshot(node)
    assert node.oplog.first > 10
    assert using(start(killed(files)), "still").ask("get k") == "value v\nok \n"


def test_oplog_state_describes_the_log_and_oplog_clean_trims_it() -> None:
    files = SimulatedFiles()
    node = written(files, 50)
    admin = node.admin()
    snapshot(node)
    last, epoch = node.oplog.last.index, node.oplog.last.epoch.number
    output = admin.ask("oplog-state")
    assert output == (
        f"oplog-state pending_ops: 0, segments: {node.oplog.segments}, bytes: {node.oplog.size},"
        f" count: {last},"
        f" first: 1, last: {last}, epoch: {epoch}, covered: {last}, writes: taken\nok \n"
    )
    size = node.oplog.size
    assert node.oplog.segments > 2
    freed = admin.ask("oplog-clean 1")
    assert freed == f"oplog-clean {size - node.oplog.size} bytes\nok \n"
    assert node.oplog.segments == 1
    size = node.oplog.size
    assert admin.ask("oplog-clean") == f"oplog-clean {size} bytes\nok \n"
    assert node.oplog.count == 0
    assert admin.ask("oplog-clean 0") == "oplog-clean 0 bytes\nok \n"
    assert admin.ask("oplog-clean -1").startswith("error ")
    assert admin.ask("oplog-clean x").startswith("error invalid number")
    assert node.tcp().ask("oplog-state") == "error Not auth \n"
    assert state(start(killed(files))) == state(node)


def test_oplog_clean_keeps_the_entries_that_no_snapshot_covers() -> None:
    files = SimulatedFiles()
    node = written(files, 20)
    admin, client = node.admin(), using(node)
    snapshot(node)
    covered = node.core.snapshots.trimmable_index()
    for number in range(60):
        client.send(f"set later{number} v")
    assert node.core.snapshots.trimmable_index() == covered
    admin.ask("oplog-clean 1")
    assert node.oplog.first <= covered + 1
    assert state(start(killed(files))) == state(node)


@pytest.mark.parametrize("lost", ["snapshots", "first segments"])
def test_a_gap_between_snapshots_and_log_stops_the_start(lost: str) -> None:
    files = SimulatedFiles()
    node = written(files, 400)
    client = using(node)
    for number in range(20):
        client.send(f"set later{number} v")
    left = killed(files)
    if lost == "snapshots":
        gone = [name for name in left.contents if name.endswith(".manifest")]
    else:
        gone = logs(left)[:-1]
    for name in gone:
        del left.contents[name]
    (outcome,) = recover(left)
    assert "The log begins with index" in str(outcome.value)  # type: ignore[union-attr]


def test_oplog_state_includes_the_writes_that_were_pipelined_before_it() -> None:
    node = start(SimulatedFiles())
    node.admin("create-db d t")
    client = node.admin("use-db d t")
    client.send("set a 1\nset b 1\noplog-state")
    assert "count: 3, first: 1, last: 3," in client.received()
