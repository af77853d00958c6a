"""The file layer: complete writes, atomic replacement, and the in-memory disk with its faults."""

import errno
import fcntl
import os
from pathlib import Path

import pytest

from nuntwist.base.flushing import flush_to_disk
from nuntwist.errors import StartError
from nuntwist.storage.data_directory import DiskFiles, replace_durably, write_all
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped


@pytest.fixture
def files() -> SimulatedFiles:
    return SimulatedFiles()


def read(files: SimulatedFiles, name: str) -> bytes:
    with files.open_read(name) as file:
        return file.read()


def test_a_file_is_appended_to_read_truncated_renamed_and_removed(files: SimulatedFiles) -> None:
    handle = files.append_to("b")
    assert (handle.size, handle.write(b"hello")) == (0, 5)
    handle.close()
    handle = files.append_to("b")
    handle.write(b" you")
    assert (handle.size, files.size("b"), read(files, "b")) == (9, 9, b"hello you")
    handle.truncate(4)
    handle.write(b"!")
    files.append_to("a")
    assert files.names() == ["a", "b"]
    files.rename("b", "a")
    assert (files.names(), read(files, "a")) == (["a"], b"hell!")
    files.remove("a")
    assert files.names() == []


@pytest.mark.parametrize("operation", ["open_read", "size", "remove"])
def test_an_operation_on_a_missing_file_raises_file_not_found(
    files: SimulatedFiles, operation: str
) -> None:
    with pytest.raises(FileNotFoundError):
        getattr(files, operation)("a")
    with pytest.raises(FileNotFoundError):
        files.rename("a", "b")


def test_an_open_reader_does_not_see_later_writes(files: SimulatedFiles) -> None:
    handle = files.append_to("a")
    handle.write(b"one")
    with files.open_read("a") as file:
        handle.write(b"two")
        assert file.read() == b"one"


@pytest.mark.parametrize("at_most", [1, 3, 100])
def test_write_all_continues_after_a_short_write(files: SimulatedFiles, at_most: int) -> None:
    files.at_most = at_most
    write_all(files.append_to("a"), b"hello you")
    assert read(files, "a") == b"hello you"


@pytest.mark.parametrize("room", range(9))
def test_a_full_disk_stores_the_bytes_that_fit_and_then_raises_enospc(
    files: SimulatedFiles, room: int
) -> None:
    handle = files.append_to("a")
    files.room = room
    with pytest.raises(OSError, match="No space") as caught:
        write_all(handle, b"hello you")
    assert caught.value.errno == errno.ENOSPC
    assert read(files, "a") == b"hello you"[:room]
    handle.truncate(0)
    assert files.room == room


@pytest.mark.parametrize("operation", ["write", "truncate", "sync", "rename", "remove", "open"])
def test_a_fault_can_be_injected_into_every_operation(
    files: SimulatedFiles, operation: str
) -> None:
    handle = files.append_to("a")
    files.failing[operation] = errno.EIO
    actions = {
        "write": lambda: handle.write(b"x"),
        "truncate": lambda: handle.truncate(0),
        "sync": handle.sync,
        "rename": lambda: files.rename("a", "b"),
        "remove": lambda: files.remove("a"),
        "open": lambda: files.append_to("a"),
    }
    for name, action in actions.items():
        if name == operation:
            with pytest.raises(OSError, match="Input/output error"):
                action()
    assert files.names() == ["a"]
    if operation == "open":
        with pytest.raises(OSError, match="Input/output error"):
            files.open_read("a")


def test_a_power_loss_drops_the_data_that_was_not_flushed(files: SimulatedFiles) -> None:
    handle = files.append_to("a")
    handle.write(b"one")
    handle.sync()
    handle.write(b"two")
    files.append_to("b").write(b"three")
    files.rename("a", "c")
    files.restart(power_lost=True)
    assert {name: read(files, name) for name in files.names()} == {"b": b"", "c": b"one"}


def test_a_simulated_crash_leaves_half_a_write_and_fails_all_later_calls(
    files: SimulatedFiles,
) -> None:
    handle = files.append_to("a")
    files.stop_at = files.steps + 1
    handle.write(b"whole")
    for action in (
        lambda: handle.write(b"halfhalf"),
        lambda: handle.write(b"not at all"),
        lambda: handle.truncate(0),
        lambda: files.remove("a"),
    ):
        with pytest.raises(Stopped):
            action()
    files.restart()
    assert read(files, "a") == b"wholehalf"
    handle = files.append_to("a")
    handle.write(b"more")


def test_only_one_process_can_lock_the_directory(files: SimulatedFiles) -> None:
    files.lock()
    with pytest.raises(StartError, match="is used by another process"):
        files.lock()
    files.unlock()
    files.lock()
    files.restart()
    files.lock()


# -- replacing -----------------------------------------------------------------------------------


def test_a_crash_during_a_replacement_leaves_the_old_file_or_the_new_one(
    files: SimulatedFiles,
) -> None:
    outcomes = []
    for power_lost in (False, True):
        for stop_at in range(9):
            files = SimulatedFiles()
            replace_durably(files, "a", b"old one")
            files.stop_at = files.steps + stop_at
            try:
                replace_durably(files, "a", b"the new one")
                ended = False
            except Stopped:
                ended = True
            files.restart(power_lost=power_lost)
            found = read(files, "a")
            outcomes.append(found)
            assert found == b"the new one" or (ended and found == b"old one")
            # A leftover temporary file does not obstruct the next replacement.
            replace_durably(files, "a", b"third")
            assert (files.names(), read(files, "a")) == (["a"], b"third")
    assert set(outcomes) == {b"old one", b"the new one"}


@pytest.mark.parametrize("operation", ["open", "write", "sync", "rename"])
def test_a_replacement_that_fails_leaves_the_old_one(files: SimulatedFiles, operation: str) -> None:
    replace_durably(files, "a", b"old")
    files.failing[operation] = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        replace_durably(files, "a", b"new")
    files.failing.clear()
    assert read(files, "a") == b"old"


@pytest.mark.parametrize(
    ("error", "calls"),
    [(None, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, ["full", "raised"])],
)
def test_a_flush_on_macos_falls_back_to_fsync_only_where_a_full_flush_is_not_supported(
    monkeypatch: pytest.MonkeyPatch, error: int | None, calls: list[str]
) -> None:
    created = []

    def control(descriptor: int, command: int) -> None:
        assert (descriptor, command) == (7, 51)
        created.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    with monkeypatch.context() as patch:
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: created.append("fsync"))
        try:
            flush_to_disk(7)
        except OSError:
            created.append("raised")
    assert created == calls


def test_the_spare_file_frees_enough_blocks_for_xfs_to_create_a_file(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path))
    for _ in range(2):
        with files.spare_space():
            assert not (tmp_path / "spare").exists()
        assert (tmp_path / "spare").stat().st_size == 1 << 20


def test_an_overwritten_file_is_open_until_it_is_removed_or_the_directory_unlocked(
    tmp_path: Path,
) -> None:
    files = DiskFiles(str(tmp_path))
    descriptors = len(os.listdir("/dev/fd"))
    files.overwrite("a", b"first")
    files.overwrite("a", b"2nd")
    assert (tmp_path / "a").read_bytes() == b"2ndst"
    assert len(os.listdir("/dev/fd")) == descriptors + 1
    files.remove("a")
    files.overwrite("a", b"new")
    files.unlock()
    assert (tmp_path / "a").read_bytes() == b"new"
    assert len(os.listdir("/dev/fd")) == descriptors
