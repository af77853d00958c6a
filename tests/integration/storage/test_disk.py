"""The log, the snapshots and the file layer on a real disk."""

import errno
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
from twisted.internet.defer import maybeDeferred

from nuntwist.base.log_entry import Epoch
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.errors import StartError
from nuntwist.interfaces import IOplog, IStorage
from nuntwist.storage.data_directory import DiskFiles, replace_durably, write_all
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import segment_name
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing.conformance.oplog import OplogConformance
from nuntwist.testing.conformance.oplog_entries import EPOCH, all_of, run
from nuntwist.testing.conformance.storage import StorageConformance, entries, header, load


class TestFileOplogOnDisk(OplogConformance):
    @pytest.fixture(autouse=True)
    def _directory(self, tmp_path: Path) -> None:
        self.parent = tmp_path

    def make(self) -> IOplog:
        self.files = DiskFiles(tempfile.mkdtemp(dir=self.parent))
        return FileOplog(self.files, 1)

    def again(self, log: IOplog) -> IOplog:
        log = FileOplog(self.files, 1)
        log.open()
        return log


class TestDiskStorageOnDisk(StorageConformance):
    @pytest.fixture(autouse=True)
    def _directory(self, tmp_path: Path) -> None:
        self.files = DiskFiles(str(tmp_path / "dbs"))

    def make(self) -> IStorage:
        return DiskStorage(self.files, maybeDeferred)

    def again(self, storage: IStorage) -> IStorage:
        storage = self.make()
        storage.open()
        return storage


# -- the directory -------------------------------------------------------------------------------


def test_the_directory_and_its_files_are_accessible_only_to_their_owner(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path / "a" / "b"))
    assert (tmp_path / "a" / "b").stat().st_mode & 0o777 == 0o700
    files.append_to("x").close()
    assert (tmp_path / "a" / "b" / "x").stat().st_mode & 0o777 == 0o600
    assert DiskFiles(str(tmp_path / "a" / "b")).names() == ["x"]


def test_a_file_in_place_of_the_directory_is_reported_in_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x")
    for path in (tmp_path / "file", tmp_path / "file" / "below"):
        with pytest.raises(StartError, match=r"^The data directory \S+ cannot be used: .*\.$"):
            DiskFiles(str(path))
    assert (tmp_path / "file").read_bytes() == b"x"


def test_disk_files_can_be_written_truncated_renamed_and_removed(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path))
    handle = files.append_to("b")
    write_all(handle, b"hello")
    handle.truncate(4)
    handle.write(b"!")
    handle.sync()
    assert (handle.size, files.size("b")) == (5, 5)
    handle.close()
    # Another file may reuse the descriptor's number, and a second close must not close that file.
    with (tmp_path / "other").open("wb") as other:
        handle.close()
        other.write(b"x")
    (tmp_path / "other").unlink()
    (tmp_path / "a directory").mkdir()
    files.append_to("a").close()
    assert files.names() == ["a", "b"]
    files.rename("b", "a")
    with files.open_read("a") as file:
        assert file.read() == b"hell!"
    replace_durably(files, "a", b"new")
    assert (files.names(), files.size("a")) == (["a"], 3)
    files.remove("a")
    assert files.names() == []
    for missing in (files.open_read, files.size, files.remove):
        with pytest.raises(FileNotFoundError):
            missing("a")


def test_a_directory_that_is_deleted_or_replaced_is_noticed(tmp_path: Path) -> None:
    place = tmp_path / "dbs"
    files = DiskFiles(str(place))
    assert not files.is_locked()
    files.lock()
    assert files.is_there()
    assert files.is_locked()
    (place / "lock").unlink()
    assert not files.is_locked()
    (place / "lock").touch()
    assert not files.is_locked()
    place.rename(tmp_path / "moved")
    assert not files.is_there()
    place.mkdir()
    assert not files.is_there()
    files.unlock()


def test_the_birth_time_of_a_file_changes_with_a_copy_but_not_with_a_move(tmp_path: Path) -> None:
    """The birth time therefore shows whether a data directory was restored from a copy."""
    files = DiskFiles(str(tmp_path / "a"))
    replace_durably(files, "x", b"x")
    created = files.born("x")
    if not created:
        pytest.skip("this file system does not tell when a file was made")
    # Wait 50 ms, because file timestamps have a resolution of several milliseconds.
    while time.time_ns() < created + 50_000_000:
        time.sleep(0.01)
    with (tmp_path / "a" / "x").open("ab") as file:
        file.write(b"more")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    assert DiskFiles(str(tmp_path / "b")).born("x") > created
    (tmp_path / "a").rename(tmp_path / "c")
    assert DiskFiles(str(tmp_path / "c")).born("x") == created


HOLD = """
import sys
from nuntwist.storage.data_directory import DiskFiles
DiskFiles(sys.argv[1]).lock()
print("locked", flush=True)
sys.stdin.read()
"""


def test_the_directory_lock_excludes_a_second_process_until_the_first_exits(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path))
    command = [sys.executable, "-c", HOLD, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"locked\n"
        with pytest.raises(StartError) as caught:
            files.lock()
        # The advice names no option, because nun-db serve has none for the directory.
        assert str(caught.value) == (
            f"The data directory {tmp_path} is used by another process;"
            " stop that node, or choose another directory with NUN_DBS_DIR."
        )
        child.send_signal(signal.SIGKILL)
        child.wait(30)
    files.lock()
    assert files.names() == []
    with pytest.raises(StartError, match="used by another process"):
        DiskFiles(str(tmp_path)).lock()
    files.unlock()
    files.unlock()
    after = DiskFiles(str(tmp_path))
    after.lock()
    after.unlock()


def test_a_lock_file_that_cannot_be_created_is_reported_in_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "lock").mkdir()
    with pytest.raises(StartError, match=r"^The data directory \S+ cannot be used: .*\.$"):
        DiskFiles(str(tmp_path)).lock()


def test_the_node_id_and_the_epoch_survive_a_restart(tmp_path: Path) -> None:
    one = NodeIdentity(DiskFiles(str(tmp_path)), random.Random(1))
    one.raise_epoch(Epoch(5, one.node_id))
    again = NodeIdentity(DiskFiles(str(tmp_path)), random.Random(2))
    assert (again.node_id, again.epoch) == (one.node_id, Epoch(5, one.node_id))


# -- faults --------------------------------------------------------------------------------------


SIZE_LIMIT = 20_000

_LIMITED = f"""
import resource, signal, sys
from twisted.internet.defer import maybeDeferred
from nuntwist.errors import LogFailed, StorageUnavailable
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing.conformance.oplog_entries import EPOCH, run
from nuntwist.testing.conformance.storage import entries, header
from tests.support.memory_nodes.saved_snapshots import save
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, ({SIZE_LIMIT}, {SIZE_LIMIT}))
files = DiskFiles(sys.argv[1])
"""


def limited(directory: Path, program: str) -> str:
    """Run a program whose files cannot grow beyond ``SIZE_LIMIT`` bytes, and return its output.

    A write across the limit is short, and the next one fails. The program runs in a child process,
    because the limit applies to all files of a process.
    """
    command = [sys.executable, "-c", _LIMITED + program, str(directory)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    done = subprocess.run(
        command, capture_output=True, text=True, env=environment, timeout=60, check=True
    )
    return done.stdout


def test_a_short_write_fails_the_log_and_is_truncated_at_the_next_start(tmp_path: Path) -> None:
    program = f"""
log = FileOplog(files, 1)
log.open()
while log.size < {SIZE_LIMIT} - 1_200:
    log.append(EPOCH, run(log.count + 1, 20))
try:
    log.append(EPOCH, run(log.count + 1, 20))
except LogFailed as error:
    print(log.durable, log.size, error)
"""
    last, size, *error = limited(tmp_path, program).split(maxsplit=2)
    assert os.strerror(errno.EFBIG) in error[0]
    assert int(last) > 100
    path = tmp_path / segment_name(1)
    assert path.stat().st_size == SIZE_LIMIT > int(size)
    again = FileOplog(DiskFiles(str(tmp_path)), 1)
    again.open()
    assert path.stat().st_size == int(size)
    assert all_of(again) == run(1, int(last))
    again.append(EPOCH, run(int(last) + 1, 1))


def test_a_snapshot_that_does_not_fit_leaves_the_old_one_intact(tmp_path: Path) -> None:
    program = f"""
storage = DiskStorage(files, maybeDeferred)
storage.open()
save(storage, header(), entries(7, 10))
writer = storage.begin(header(index=9), None)
try:
    writer.write(0, entries(7, 10, b"x" * {SIZE_LIMIT}))
except StorageUnavailable as error:
    print(error)
writer.abort()
"""
    assert os.strerror(errno.EFBIG) in limited(tmp_path, program)
    storage = DiskStorage(DiskFiles(str(tmp_path)), maybeDeferred)
    storage.open()
    assert load(storage) == {7: (header(), entries(7, 10))}
    names = sorted(path.name for path in tmp_path.iterdir())
    assert len(names) == 2


def test_the_log_of_a_killed_process_holds_every_append_that_returned(tmp_path: Path) -> None:
    program = """
import sys
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing.conformance.oplog_entries import EPOCH, run
log = FileOplog(DiskFiles(sys.argv[1]), 1)
log.open()
first = 1
while True:
    log.append(EPOCH, run(first, 7))
    first += 7
    print(first - 1, flush=True)
"""
    command = [sys.executable, "-c", program, str(tmp_path)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as child:
        assert child.stdout is not None
        acknowledged = [int(child.stdout.readline()) for _ in range(200)]
        child.send_signal(signal.SIGKILL)
        rest = child.stdout.read().splitlines(keepends=True)
    acknowledged += [int(line) for line in rest if line.endswith(b"\n")]
    log = FileOplog(DiskFiles(str(tmp_path)), 1)
    log.open()
    assert log.count >= acknowledged[-1]
    assert log.count % 7 == 0
    assert all_of(log) == run(1, log.count)
