"""Snapshots on disk survive a crash or a disk error at every step."""

import errno
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from msgspec import structs
from twisted.internet.defer import Deferred, maybeDeferred

from nuntwist.errors import StartError, StorageUnavailable
from nuntwist.interfaces import IStorage
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from nuntwist.testing.conformance.storage import (
    StorageConformance,
    done,
    entries,
    header,
    load,
    split,
)
from tests.support.memory_nodes.disk_storage import MANIFEST, held, opened, partitions
from tests.support.memory_nodes.faulty import FaultyFiles
from tests.support.memory_nodes.saved_snapshots import save, save_parts
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped


class TestDiskStorage(StorageConformance):
    def make(self) -> IStorage:
        self.files = SimulatedFiles()
        return DiskStorage(self.files, self.in_thread)

    def again(self, storage: IStorage) -> IStorage:
        self.files.restart(power_lost=True)
        restarted = DiskStorage(self.files, self.in_thread)
        restarted.open()
        return restarted


@pytest.fixture
def files() -> SimulatedFiles:
    return SimulatedFiles()


# -- crashes -------------------------------------------------------------------------------------


@pytest.mark.parametrize("power_lost", [False, True])
def test_a_crash_at_any_step_leaves_the_old_snapshot_or_the_new_one(power_lost: bool) -> None:
    old = (header(index=5), entries(7, 5))
    new = (header(index=9), entries(7, 4, b"new"))
    outcomes = []
    for stop_at in range(20):
        files = SimulatedFiles()
        save(opened(files), *old)
        files.stop_at = files.steps + stop_at
        try:
            save(opened(files), new[0], new[1][:2], new[1][2:])
            ended = False
        except Stopped:
            ended = True
        files.restart(power_lost=power_lost)
        found = load(opened(files))[7]
        assert found == new or (ended and found == old), stop_at
        assert files.names() == [*partitions(files), MANIFEST]
        assert len(partitions(files)) == 1
        outcomes.append(found)
    assert outcomes.count(old) >= 6
    assert new in outcomes


def test_an_unfinished_first_snapshot_is_not_loaded(files: SimulatedFiles) -> None:
    storage = opened(files)
    storage.begin(header(), None).write(0, entries(7, 3))
    (name,) = files.names()
    again = DiskStorage(files, maybeDeferred)
    again.open()
    assert load(again) == {}
    # The file is removed only after a successful start, because it might belong to a snapshot whose
    # manifest was lost.
    assert files.names() == [name]
    done(again.tidy())
    assert files.names() == []


def test_tidying_removes_only_the_files_of_unfinished_snapshots(files: SimulatedFiles) -> None:
    others = ["database-7.manifest.old", "database-07.manifest", "node.json", "x.part"]
    others += ["database-x-0123456789abcdef-00.part", "database-7-0123456789abcdef-0.part"]
    for name in others:
        files.append_to(name).write(b"x")
    for name in ("database-7-0123456789abcdef.new", "database-7-0123456789abcdef-11.part"):
        files.append_to(name)
    assert load(opened(files)) == {}
    assert files.names() == sorted(others)


def test_a_snapshot_becomes_current_only_when_it_is_durable(files: SimulatedFiles) -> None:
    waiting: list[tuple[Callable[[], object], Deferred[Any]]] = []

    def later(function: Callable[..., object], *arguments: object) -> Deferred[Any]:
        waiting.append((partial(function, *arguments), Deferred()))
        return waiting[-1][1]

    storage = DiskStorage(files, later)
    writer = storage.begin(header(), None)
    writer.write(0, entries(7, 1))
    steps = files.steps
    fired: list[object] = []
    writer.commit().addCallback(fired.append)
    assert (load(storage), fired, files.steps) == ({}, [], steps)
    calls = 0
    while waiting:
        assert (fired, dict(storage.held)) == ([], {}) or calls > 1
        function, deferred = waiting.pop(0)
        deferred.callback(function())
        calls += 1
    assert (fired, calls) == ([None], 2)
    files.restart(power_lost=True)
    assert load(opened(files)) == {7: (header(), entries(7, 1))}


# -- disks that fail -------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", ["open", "write", "sync", "rename"])
def test_a_snapshot_that_fails_leaves_the_old_one(files: SimulatedFiles, operation: str) -> None:
    storage = opened(files)
    save(storage, header(index=5), entries(7, 5))
    before = held(files)
    files.failing[operation] = errno.EIO
    with pytest.raises(StorageUnavailable, match=r"^Input/output error$"):
        save(storage, header(index=9), entries(7, 1))
    files.failing.clear()
    assert before.items() <= held(files).items()
    for one in (storage, opened(files)):
        assert load(one) == {7: (header(index=5), entries(7, 5))}
    save(storage, header(index=9), entries(7, 1))
    assert load(storage) == {7: (header(index=9), entries(7, 1))}
    assert load(opened(files)) == {7: (header(index=9), entries(7, 1))}
    assert len(files.names()) == 2


@pytest.mark.parametrize("power_lost", [False, True])
@pytest.mark.parametrize("operation", ["open", "write", "sync", "rename", "remove"])
def test_any_single_disk_error_leaves_the_old_snapshot_or_the_new_one(
    operation: str, power_lost: bool
) -> None:
    outcomes = []
    for call in range(1, 9):
        files = FaultyFiles()
        storage = opened(files)
        save_parts(storage, split(2), None, {0: entries(7, 3), 1: entries(7, 1)})
        files.faults[operation, files.calls[operation] + call] = errno.EIO
        try:
            save_parts(storage, split(2, index=8), [1], {1: entries(7, 2, b"new")})
            failed = False
        except StorageUnavailable:
            failed = True
        expected = entries(7, 1) if failed else entries(7, 2, b"new")
        expected = [*entries(7, 3), *expected]
        assert load(storage) == {7: (split(2, index=5 if failed else 8), expected)}
        files.restart(power_lost=power_lost)
        again = opened(files)
        assert load(again) == load(storage)
        save_parts(again, split(2, index=11), [0], {0: entries(7, 1)})
        assert load(again)[7][1] == [*entries(7, 1), *expected[3:]]
        assert len(files.names()) == 3
        outcomes.append(failed)
    # A failed removal does not fail the snapshot. Every other error does.
    assert outcomes.count(True) == {"write": 4, "sync": 3, "open": 2, "rename": 1}.get(operation, 0)


class NamesLost(SimulatedFiles):
    """Files whose rename takes effect but reports an error, so its durability is unknown."""

    broken = False

    def rename(self, old: str, new: str) -> None:
        super().rename(old, new)
        if self.broken:
            raise OSError(errno.EIO, "Input/output error")


def test_both_snapshots_stay_loadable_if_the_rename_of_the_manifest_is_uncertain() -> None:
    files = NamesLost()
    storage = opened(files)
    save(storage, header(index=5), entries(7, 5))
    before = held(files)
    files.broken = True
    with pytest.raises(StorageUnavailable):
        save(storage, header(index=9), entries(7, 1))
    files.broken = False
    # The new manifest is in place, but a power loss could bring the old one back.
    new, old = SimulatedFiles(), SimulatedFiles()
    new.contents = {name: bytearray(content) for name, content in held(files).items()}
    old.contents = {n: bytearray(c) for n, c in (held(files) | before).items()}
    assert load(opened(new)) == {7: (header(index=9), entries(7, 1))}
    assert load(opened(old)) == {7: (header(index=5), entries(7, 5))}
    # The commit reported an error, so the running process builds on the old snapshot, whichever
    # manifest is on the disk.
    assert dict(storage.held) == {7: header(index=5)}
    save_parts(storage, header(index=11), [], {})
    assert load(opened(files)) == {7: (header(index=11), entries(7, 5))}
    assert len(files.names()) == 2


def test_a_disk_that_fills_up_at_any_byte_leaves_the_old_snapshot(files: SimulatedFiles) -> None:
    storage = opened(files)
    save(storage, header(index=5), entries(7, 2))
    before = held(files)
    roomy = SimulatedFiles()
    save_or_abort(opened(roomy))
    size = sum(map(len, held(roomy).values()))
    for room in range(size):
        files.room = room
        with pytest.raises(StorageUnavailable, match=r"^No space left on device$"):
            save_or_abort(storage)
        assert before.items() <= held(files).items()
        assert load(storage) == {7: (header(index=5), entries(7, 2))}
        opened(files)
        assert (held(files), files.room) == (before, room)
    # Add some room, because the new manifest is a little longer than the measured one.
    files.room = size + 20
    save_or_abort(storage)
    assert load(storage) == {7: (header(index=9), entries(7, 3))}
    assert len(files.names()) == 2


def save_or_abort(storage: DiskStorage) -> None:
    """Take a snapshot, and abort it if a write fails."""
    writer = storage.begin(header(index=9), None)
    try:
        writer.write(0, entries(7, 1))
        writer.write(0, entries(7, 3)[1:])
    except StorageUnavailable:
        writer.abort()
        raise
    done(writer.commit())


def test_a_snapshot_cannot_be_committed_after_a_failed_write(files: SimulatedFiles) -> None:
    storage = opened(files)
    writer = storage.begin(header(), None)
    files.room = 10
    with pytest.raises(StorageUnavailable):
        writer.write(0, entries(7, 3))
    files.room = None
    with pytest.raises(StorageUnavailable, match="No space left on device"):
        done(writer.commit())
    assert load(opened(files)) == {}
    assert files.names() == []


def test_each_file_is_closed_once() -> None:
    closed: list[str] = []

    class Counting(SimulatedFiles):
        def create(self, name: str) -> Any:
            handle: Any = super().create(name)
            handle.close = lambda: closed.append(name)
            return handle

    counting = Counting()
    save_parts(opened(counting), split(3), None, {0: entries(7, 1), 2: entries(7, 1)})
    assert [name[-3:] for name in closed] == ["art", "art", "new"]
    assert len(set(closed)) == 3


def test_the_files_of_an_aborted_snapshot_are_removed_at_a_later_start(
    files: SimulatedFiles,
) -> None:
    storage = opened(files)
    writer = storage.begin(header(), None)
    writer.write(0, entries(7, 1))
    files.failing = {"remove": errno.EIO}
    writer.abort()
    opened(files)
    assert len(files.names()) == 1
    files.failing.clear()
    opened(files)
    assert files.names() == []


def test_the_files_of_an_abandoned_attempt_are_not_part_of_the_next_snapshot(
    files: SimulatedFiles,
) -> None:
    storage = opened(files)
    storage.begin(header(index=3), None).write(0, entries(7, 50))
    save(storage, header(index=4), entries(7, 1))
    assert load(storage) == {7: (header(index=4), entries(7, 1))}
    assert load(opened(files)) == {7: (header(index=4), entries(7, 1))}
    assert len(files.names()) == 2


def test_a_dropped_snapshot_that_cannot_be_removed_is_removed_at_the_next_start(
    files: SimulatedFiles,
) -> None:
    log_files = SimulatedFiles()
    node = MemoryNode(FileOplog(log_files, 1), DiskStorage(files, maybeDeferred))
    admin = node.admin("create-db d t", "snapshot false d")
    prefix = f"database-{node.core.catalogue.by_name[b'd'].number}"
    snapshot_files = {name for name in files.names() if name.startswith(prefix)}
    assert snapshot_files
    files.failing["remove"] = errno.EIO
    assert admin.ask("drop-db d").endswith("ok \n")
    assert snapshot_files <= set(files.names())
    node.oplog.close()
    files.failing.clear()
    restarted = MemoryNode(FileOplog(log_files, 1), DiskStorage(files, maybeDeferred))
    assert b"d" not in restarted.node.core.catalogue.by_name
    assert snapshot_files.isdisjoint(files.names())


def test_a_crash_during_a_drop_leaves_the_whole_snapshot_or_nothing() -> None:
    for stop_at in range(6):
        files = SimulatedFiles()
        storage = opened(files)
        save_parts(storage, split(2), None, {0: entries(7, 1), 1: entries(7, 1)})
        files.stop_at = files.steps + stop_at
        with suppress(Stopped):
            done(storage.drop(7))
        files.restart()
        found = load(opened(files))
        assert found in ({}, {7: (split(2), [*entries(7, 1), *entries(7, 1)])})
        assert len(files.names()) == (3 if found else 0)


def test_snapshots_that_cannot_be_read_stop_the_start(files: SimulatedFiles) -> None:
    storage = opened(files)
    save(storage, header(), entries(7, 1))
    files.failing["open"] = errno.EIO
    with pytest.raises(StartError, match=r"^The snapshots cannot be read: Input/output error\.$"):
        load(storage)
    with pytest.raises(StartError, match=r"^The snapshots cannot be read: Input/output error\.$"):
        opened(files)


def test_equal_timestamps_share_one_object_after_loading(files: SimulatedFiles) -> None:
    ops = [structs.replace(op, stamp=1 << 57) for op in entries(7, 4)]
    save_parts(opened(files), split(2), None, {0: ops[:2], 1: ops[2:]})
    _, loaded = load(opened(files))[7]
    assert loaded == ops
    assert len({id(op.stamp) for op in loaded}) == 1


def test_only_changed_partitions_are_rewritten(files: SimulatedFiles) -> None:
    storage = opened(files)
    save_parts(storage, split(3), None, {n: entries(7, 50) for n in range(3)})
    before = held(files)
    save_parts(storage, split(3, index=8), [1], {1: entries(7, 2)})
    same = before.items() & held(files).items()
    assert sorted(name[-7:] for name, _ in same) == ["00.part", "02.part"]
    assert len(files.names()) == 4
