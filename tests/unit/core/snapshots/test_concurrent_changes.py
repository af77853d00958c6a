"""Snapshots and concurrent events: dropped databases, the removal of leftovers, and restarts."""

from functools import partial
from typing import Any

import pytest
from twisted.internet.defer import maybeDeferred

from nuntwist.server.node import Node
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode, MemoryOplog, memory_storage
from nuntwist.testing.conformance.storage import done, entries, header, load, split
from tests.support.memory_nodes.faulty import Threads
from tests.support.memory_nodes.saved_snapshots import save
from tests.support.memory_nodes.simulated_files import SimulatedFiles


def opened(files: SimulatedFiles, in_thread: Any = maybeDeferred) -> DiskStorage:
    storage = DiskStorage(files, in_thread)
    storage.open()
    return storage


def test_tidying_does_not_remove_a_snapshot_that_is_being_written() -> None:
    files, threads = SimulatedFiles(), Threads()
    save(opened(files), header(index=5), entries(7, 2))
    # This snapshot is never committed, as if the process were killed while writing it.
    opened(files).begin(header(index=7), None).write(0, entries(7, 9))
    storage = opened(files, threads)
    tidied = storage.tidy()  # Recovery does not wait for this.
    writer = storage.begin(header(index=9), None)
    writer.write(0, entries(7, 3))
    threads.run_all()
    done(tidied)
    committed = writer.commit()
    threads.run_all()
    done(committed)
    assert load(opened(files)) == {7: (header(index=9), entries(7, 3))}


@pytest.mark.parametrize("order", ["drop first", "rename first"])
def test_a_drop_during_a_commit_leaves_all_or_nothing_at_every_moment(order: str) -> None:
    files, threads = SimulatedFiles(), Threads()
    storage = opened(files, threads)

    def check() -> None:
        load(opened(files))

    writer = storage.begin(split(2), None)
    writer.write(0, entries(7, 1))
    writer.write(1, entries(7, 1))
    writer.commit()
    threads.run_all()
    writer = storage.begin(split(2, index=8), [1])
    writer.write(1, entries(7, 2))
    writer.commit()
    threads.run()  # Run only the flush. The manifest is not replaced yet.
    dropped = storage.drop(7)
    while threads.calls:
        threads.calls.reverse() if order == "drop first" else None
        threads.run()
        check()
    done(dropped)
    assert load(opened(files)) == {}


def test_a_node_that_started_from_snapshots_alone_can_restart_after_a_kill(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    storage = memory_storage()
    node = MemoryNode(MemoryOplog(), storage)
    node.admin("create-db d t", "create-db e t", "snapshot false $admin", "drop-db d")
    assert sorted(storage.held) == [0, 2]
    oplog = MemoryOplog()
    monkeypatch.setattr("nuntwist.testing.Node", partial(Node, is_new=True))
    node = MemoryNode(oplog, storage)
    assert b"d" not in node.core.catalogue.by_name
    node.admin("create-db f t")
    again = MemoryNode(oplog, storage)
    assert b"f" in again.node.core.catalogue.by_name


@pytest.mark.many_cases
def test_a_database_named_twice_is_written_once() -> None:
    files = SimulatedFiles()
    threads = Threads()
    storage = DiskStorage(files, threads)
    node = MemoryNode(MemoryOplog(), storage)
    threads.run_all()
    admin = node.admin("create-db d t", "use-db d t", "\n".join(f"set k{n} v" for n in range(5000)))
    admin.send("snapshot true d|d")
    node.settle()
    while threads.calls:
        threads.run()
        node.settle()
    assert admin.received() == "ok \n"
    admin.received()
    admin.send("remove k1\nsnapshot false d|d")
    node.settle()
    while threads.calls:
        threads.run()
        node.settle()
    assert admin.received().endswith("ok \n")
    assert b"k1" not in [op.key for op in load(opened(files))[1][1]]


def test_tidying_flushes_the_directory_before_it_removes_a_file() -> None:
    files = SimulatedFiles()
    storage = opened(files)
    save(storage, header(index=5), entries(7, 5))
    writer = storage.begin(header(index=9), None)
    writer.write(0, entries(7, 1))
    seen: list[str] = []
    step = files.step

    def note(operation: str) -> None:
        seen.append(operation)
        step(operation)

    files.step = note  # type: ignore[method-assign]
    again = opened(files)
    done(again.tidy())
    assert seen == ["sync", "remove"]


def test_a_new_database_does_not_keep_the_earlier_log_from_being_trimmed() -> None:
    node = MemoryNode()
    node.admin("create-db d t", "use-db d t", *(f"set k{n} v" for n in range(50)))
    node.admin("snapshot false $admin")
    covered = node.core.snapshots.trimmable_index()
    assert covered == node.oplog.last.index
    node.admin("create-db e t")
    assert node.core.snapshots.trimmable_index() == covered
