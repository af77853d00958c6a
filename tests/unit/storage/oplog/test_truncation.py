"""Truncating the end of the log, with a disk error or a crash at every step."""

import errno
from collections import Counter
from typing import Any

import pytest

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.errors import LogFailed, StorageUnavailable
from nuntwist.storage.data_directory import COPIED_AT_ONCE
from nuntwist.storage.oplog.inspect import Logged, read_entries
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import split
from nuntwist.storage.oplog.segment import INDEX_EVERY, SEGMENT_HEAD, segment_name
from nuntwist.testing.conformance.oplog_entries import EPOCH, LATER, all_of, op, run
from tests.support.memory_nodes.faulty import FaultyFiles, Threads
from tests.support.memory_nodes.oplogs import ENDS, opened
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped

NAME = "divergent-3-8.op"
PLACES = pytest.mark.parametrize("index", [0, 2, 8, 12, 18, 30])
"""Truncation points: before the first entry, within a segment, at its end, and in the last one."""
ALL = 32


def several(files: SimulatedFiles) -> FileOplog:
    """Return a flushed log of several segments."""
    log = opened(files)
    for first in range(1, ALL, 2):
        log.append(EPOCH if first < 20 else LATER, run(first, 2))
    log.sync()
    assert log.segments > 4
    return log


def segments(files: SimulatedFiles) -> list[str]:
    return [name for name in files.contents if name.startswith("oplog-0")]


# -- truncation ------------------------------------------------------------------------------------


def test_the_log_can_be_truncated_at_every_record_and_appended_to_afterwards() -> None:
    ends = set()
    for index in range(0, ALL, 2):
        files = FaultyFiles()
        log = several(files)
        tail = b"".join(bytes(files.contents[name])[16:] for name in segments(files))
        assert log.cut(index, NAME) == ALL - index
        saved = bytes(files.contents[NAME])
        assert saved.startswith(SEGMENT_HEAD)
        assert tail.endswith(saved[16:])
        assert [one.entries[0].index for one in split(saved[16:], NAME)] == [
            *range(index + 1, ALL, 2)
        ]
        assert log.size == sum(len(files.contents[name]) for name in segments(files))
        ends.add(log.segments)
        for first in range(index + 1, index + 20, 2):
            log.append(Epoch(9, 9), run(first, 2))
        assert all_of(log) == run(1, index + 20)
        log.close()
        files.restart(power_lost=True)
        again = opened(files)
        assert (again.size, again.segments, again.last) == (log.size, log.segments, log.last)
        assert all_of(again) == run(1, index + 20)
    assert ends == set(range(1, 1 + max(ends)))


def interrupted(files: FaultyFiles, index: int, power_lost: bool) -> None:
    """Restart after an interrupted truncation, check the log, and truncate it again."""
    files.restart(power_lost=power_lost)
    log = opened(files)
    last = log.last.index
    assert index <= last <= ALL
    assert all_of(log) == run(1, last)
    if last < ALL:
        saved = split(bytes(files.contents[NAME])[16:], NAME)
        assert [entry for record in saved for entry in record.entries] == run(
            index + 1, ALL - index
        )
    assert log.cut(index, NAME) == last - index
    assert all_of(log) == run(1, index)
    log.append(Epoch(9, 9), run(index + 1, 2))
    log.sync()
    files.restart(power_lost=True)
    assert all_of(opened(files)) == run(1, index + 2)
    # The file of truncated entries must be complete, even if the interrupted attempt had already
    # removed them all from the log.
    saved = split(bytes(files.contents[NAME])[16:], NAME)
    assert [entry for record in saved for entry in record.entries] == run(index + 1, ALL - index)


@ENDS
@PLACES
@pytest.mark.many_cases
def test_a_truncation_that_crashes_at_any_step_is_completed_by_the_next(
    index: int, power_lost: bool
) -> None:
    for stop_at in range(100):
        files = FaultyFiles()
        log = several(files)
        files.stop_at = files.steps + stop_at
        try:
            log.cut(index, NAME)
        except Stopped:
            interrupted(files, index, power_lost)
        else:
            break
    # Check that a crash was tried at each of at least seven steps: an open, two writes, a flush and
    # a rename for the saved copy, and a truncation and a flush for the segment.
    assert stop_at >= 7


@ENDS
@PLACES
@pytest.mark.parametrize("operation", ["open", "write", "sync", "rename", "remove", "truncate"])
@pytest.mark.many_cases
def test_a_truncation_can_be_repeated_after_a_disk_error_at_any_step(
    operation: str, index: int, power_lost: bool
) -> None:
    calls = calls_of_a_cut(index)[operation]
    assert calls > 0 or operation in ("remove", "truncate")
    for call in range(1, calls + 1):
        files = FaultyFiles()
        log = several(files)
        files.faults[operation, files.calls[operation] + call] = errno.EIO
        with pytest.raises((StorageUnavailable, LogFailed), match="Input/output error") as failed:
            log.cut(index, NAME)
        if failed.type is LogFailed:
            # LogFailed ends the process, so continue as after a crash.
            interrupted(files, index, power_lost)
            continue
        assert all_of(log) == run(1, ALL)
        assert NAME + ".new" not in files.contents
        assert log.cut(index, NAME) == ALL - index
        assert all_of(log) == run(1, index)


def calls_of_a_cut(index: int) -> Counter[str]:
    files = FaultyFiles()
    log = several(files)
    before = files.calls.copy()
    log.cut(index, NAME)
    return files.calls - before


def test_the_saved_tail_can_be_read_as_a_segment() -> None:
    files, other = FaultyFiles(), FaultyFiles()
    several(files).cut(8, NAME)
    other.contents[segment_name(9)] = files.contents[NAME]
    found = [one for one in read_entries(other) if isinstance(one, Logged)]
    assert [one.entry for one in found] == run(9, ALL - 8)
    assert [one.epoch for one in found] == [EPOCH] * 12 + [LATER] * 12


def test_a_truncation_on_a_full_disk_fails_and_changes_no_file() -> None:
    for room in range(0, 700, 9):
        files = FaultyFiles()
        log = several(files)
        before = {name: bytes(data) for name, data in files.contents.items()}
        files.room = room
        with pytest.raises(StorageUnavailable, match="No space left"):
            log.cut(12, NAME)
        assert files.contents == before
        assert files.room == room
        assert log.failed is None


def test_the_tail_is_copied_in_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    assert COPIED_AT_ONCE == 1 << 20
    for size in (1, 7, 51, 52, 100, 1_000):
        monkeypatch.setattr("nuntwist.storage.data_directory.COPIED_AT_ONCE", size)
        files = FaultyFiles()
        log = several(files)
        wanted = b"".join(bytes(files.contents[name])[16:] for name in segments(files))
        writes = files.calls["write"]
        log.cut(0, NAME)
        assert bytes(files.contents[NAME]) == SEGMENT_HEAD + wanted
        assert files.calls["write"] - writes >= len(wanted) // size


def test_a_partial_copy_of_the_tail_is_not_mistaken_for_a_complete_one() -> None:
    for size in (0, 10, 16, 80):
        files = FaultyFiles()
        log = several(files)
        log.cut(12, NAME)
        part = files.contents[NAME][:size]
        files = FaultyFiles()
        log = several(files)
        files.contents[NAME] = part
        with pytest.raises(ValueError, match="there is a file"):
            log.cut(12, NAME)
        assert all_of(log) == run(1, ALL)


@pytest.mark.many_cases
def test_the_table_of_offsets_is_correct_after_a_truncation() -> None:
    files = FaultyFiles()
    log = FileOplog(files, 1)
    log.open()
    value = b"x" * 1_000
    for index in range(1, 400):
        log.append(EPOCH, [op(index, b"k", value)])
    log.cut(200, NAME)
    for index in range(201, 400):
        log.append(EPOCH, [op(index, b"k", value + value)])
    again = FileOplog(files, 1)
    again.open()
    places = [(one._segments[0]._firsts, one._segments[0]._offsets) for one in (log, again)]
    assert places[0] == places[1]
    assert len(places[0][0]) > 200_000 // INDEX_EVERY + 400_000 // (INDEX_EVERY + 2_000)
    for after in range(399):
        assert all_of(log, after)[0].index == after + 1


def test_a_truncation_ends_with_a_flush() -> None:
    """Otherwise a power loss could bring the truncated entries back."""
    for index in range(0, ALL, 2):
        assert calls_of_a_cut(index)["sync"] == 2, index


def test_a_truncated_segment_that_fills_up_again_is_flushed_again_before_the_next() -> None:
    files, threads = FaultyFiles(), Threads()
    log = opened(files, threads)

    for _ in range(2):
        while not threads.calls:
            log.append(EPOCH, run(log.last.index + 1, 2))
        assert log.segments == 1
        threads.run_all()
        assert log.segments == 2
        log.cut(2, NAME)


def test_a_running_flush_completes_despite_a_truncation() -> None:
    """The segment that is being flushed is closed only after the flush has finished."""
    files, threads = FaultyFiles(), Threads()
    log = opened(files, threads)
    for first in range(1, 14, 2):
        log.append(EPOCH, run(first, 2))
        threads.run_all()
    synced: list[Any] = []
    log.sync().addBoth(synced.append)
    flushed = log._segments[-1]
    log.cut(2, NAME)
    assert flushed.handle is not None
    assert synced == []
    threads.run_all()
    assert synced == [None]
    assert flushed.handle is None
    assert log.failed is None
    for first in range(3, 40, 2):
        log.append(LATER, run(first, 2))
        threads.run_all()
    assert log.segments > 3
    assert all_of(log) == run(1, 40)


def test_a_running_flush_completes_despite_the_closing_of_the_log() -> None:
    files, threads = FaultyFiles(), Threads()
    log = opened(files, threads)
    log.append(EPOCH, run(1, 2))
    synced: list[Any] = []
    for _ in range(2):
        log.sync().addBoth(synced.append)
    flushed = log._segments[-1]
    log.close()
    assert (synced, flushed.handle is None) == ([], False)
    threads.run_all()
    assert (synced, flushed.handle, log.failed) == ([None, None], None, None)


def test_the_log_cannot_be_truncated_within_segments_that_are_being_deleted() -> None:
    files, threads = FaultyFiles(), Threads()
    log = opened(files, threads)
    for first in range(1, ALL, 2):
        log.append(EPOCH, run(first, 2))
        threads.run_all()
    dropped: list[Any] = []
    log.forget(ALL, keep=900).addBoth(dropped.append)
    going = log._dropping
    assert going > 2
    for index in (2, going):
        with pytest.raises(ValueError, match=f"index {index} is being dropped"):
            log.cut(index, NAME)
    assert log.cut(ALL - 4, NAME) == 4
    threads.run_all()
    assert dropped != [0]
    assert log.first == going + 1
    assert all_of(log, going) == run(going + 1, ALL - 4 - going)
    # Truncate all remaining entries. The log still remembers the position before them.
    log.cut(going, NAME + "2")
    assert (log.last, log.count) == (Position(EPOCH, going), 0)


def test_reading_records_from_a_segment_that_was_just_deleted_raises_an_error() -> None:
    files = FaultyFiles()
    log = several(files)
    files.remove(segment_name(1))
    with pytest.raises(ValueError, match="no record begins with index 1"):
        log.records(0, 1_000)
