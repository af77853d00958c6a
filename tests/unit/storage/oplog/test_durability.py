"""The guarantees of each durability level, on a disk that is slow, full or broken."""

import errno
import gc
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import capturedLogs

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.errors import LogFailed, StorageUnavailable
from nuntwist.interfaces import IOplog, Received
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import split
from nuntwist.testing import MemoryNode
from nuntwist.testing.conformance.oplog import OplogConformance, received
from nuntwist.testing.conformance.oplog_entries import EPOCH, LATER, all_of, run
from tests.support.memory_nodes.faulty import FaultyFiles, Threads
from tests.support.memory_nodes.oplogs import ENDS, opened
from tests.support.memory_nodes.simulated_files import IN_MEMORY_RESERVE, Stopped

LIMIT = 3_000
DURABILITIES = ("os", "interval", "disk")


class _Flushed(OplogConformance):
    durability: str

    def make(self) -> IOplog:
        self.files = FaultyFiles()
        return FileOplog(self.files, 1, durability=self.durability)

    def again(self, log: IOplog) -> IOplog:
        log = FileOplog(self.files, 1, durability=self.durability)
        log.open()
        return log


class TestDisk(_Flushed):
    durability = "disk"


class TestInterval(_Flushed):
    durability = "interval"


class Log:
    """A log whose flushes complete only when the test runs them.

    :ivar failed: the reasons with which the log has asked the process to exit.
    """

    def __init__(self, durability: str = "disk", files: FaultyFiles | None = None) -> None:
        self.durability = durability
        self.files, self.threads = files or FaultyFiles(), Threads()
        self.failed: list[str] = []
        self.log = FileOplog(
            self.files,
            1,
            self.threads,
            LIMIT,
            durability,
            lambda reason: self.failed.append(reason),
        )
        self.log.open()

    def append(self, count: int = 1) -> int:
        """Append a batch, and return the last durable log index."""
        self.log.append(EPOCH, run(self.log.last.index + 1, count))
        return self.log.durable

    def restart(self, power_lost: bool = False) -> Log:
        """Simulate a crash, and open the files that it leaves."""
        self.files.restart(power_lost=power_lost)
        return Log(self.durability, self.files)


# -- group commit ----------------------------------------------------------------------------------


def test_batches_that_arrive_during_a_flush_share_the_next_flush() -> None:
    log = Log()
    progressed: list[int] = []
    log.log.progressed = lambda: progressed.append(log.log.durable)
    assert [log.append() for _ in range(4)] == [0] * 4
    assert all_of(log.log) == run(1, 1)
    assert (log.log.last, log.log.count) == (Position(EPOCH, 4), 4)
    assert len(log.threads.calls) == 1
    log.threads.run()
    assert (progressed, all_of(log.log)) == ([1], run(1, 4))
    assert len(log.threads.calls) == 1
    log.threads.run()
    assert progressed == [1, 4]
    assert log.threads.calls == []
    assert all_of(log.restart(power_lost=True).log) == run(1, 4)


def test_replicated_records_also_wait_for_a_running_flush() -> None:
    log = Log()
    notifications: list[tuple[int, int]] = []
    log.log.written = lambda first, last, data: notifications.append((first, last))
    log.append()
    log.log.append_records([received(2, 2), received(4, 1)])
    with pytest.raises(ValueError, match="index 4 was to be logged after 4"):
        log.log.append_records([received(4, 1)])
    # Records that wait for the flush are not written yet, and cannot be read.
    assert (notifications, log.log.records(1, 1_000)) == ([(1, 1)], b"")
    log.threads.run_all()
    assert notifications == [(1, 1), (2, 4)]
    assert all_of(log.restart(power_lost=True).log) == run(1, 4)


def test_with_interval_a_written_batch_counts_as_durable_and_is_flushed_at_the_tick() -> None:
    log = Log("interval")
    assert log.append() == 1
    log.log.tick()
    # This batch waits, because a write during a flush would block the node.
    assert log.append() == 1
    log.threads.run()
    assert (log.log.durable, log.threads.calls) == (2, [])
    log.log.tick()
    log.threads.run()
    log.log.tick()
    assert log.threads.calls == []
    assert all_of(log.restart(power_lost=True).log) == run(1, 2)


def test_a_sync_makes_all_earlier_batches_survive_a_power_loss() -> None:
    for durability in DURABILITIES:
        log = Log(durability)
        log.append()
        outcome: list[None] = []
        log.log.sync().addCallback(outcome.append)
        log.append()
        log.threads.run_all()
        assert outcome == [None]
        assert all_of(log.restart(power_lost=True).log)[:1] == run(1, 1)


def test_the_log_refuses_writes_while_too_much_waits_for_a_slow_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.storage.oplog.log.WAITING_LIMIT", 600)
    log = Log()
    log.append()
    assert (log.append(5), log.log.refusal) == (0, None)
    log.append(10)
    assert log.log.refusal == "over 600 bytes wait for the disk, which is too slow"
    log.threads.run_all()
    assert (log.log.refusal, log.log.durable) == (None, 16)


@pytest.mark.parametrize("durability", DURABILITIES)
def test_the_log_can_be_truncated_during_a_flush(durability: str) -> None:
    log = Log(durability)
    for _ in range(4):
        log.append(2)
    synced: list[Any] = []
    log.log.sync().addBoth(synced.append)
    assert log.log.cut(4, "divergent") == 4
    saved = split(bytes(log.files.contents["divergent"])[16:], "divergent")
    assert [entry for record in saved for entry in record.entries] == run(5, 4)
    log.threads.run_all()
    assert (synced, log.log.durable, log.failed) == ([None], 4, [])
    log.log.append(LATER, run(5, 2))
    log.threads.run_all()
    assert log.log.durable == 6
    assert all_of(log.restart(power_lost=durability == "disk").log) == run(1, 6)


# -- a full disk -----------------------------------------------------------------------------------


@pytest.mark.parametrize("durability", DURABILITIES)
@pytest.mark.parametrize("room", [0, 10, 90])
def test_a_full_disk_refuses_new_writes_but_stores_those_already_accepted(
    durability: str, room: int
) -> None:
    log = Log(durability)
    log.append()
    log.threads.run_all()
    log.append()
    log.files.room = room
    log.append(3)
    log.append(3)
    log.threads.run_all()
    assert log.log.refusal == "No space left on device"
    assert (log.log.durable, log.failed) == (8, [])
    log.log.tick()
    assert log.log.refusal is not None
    log.files.room = 2 * IN_MEMORY_RESERVE
    progressed: list[str | None] = []
    log.log.progressed = lambda: progressed.append(log.log.refusal)
    log.log.tick()
    assert progressed == [None]
    log.append()
    log.threads.run_all()
    assert all_of(log.restart(power_lost=durability == "disk").log) == run(1, 9)


def test_a_log_opened_on_a_full_disk_is_readable_and_refuses_writes() -> None:
    log = Log("os")
    log.append()
    log.log.close()
    log.files.reserved.clear()
    log.files.room = 0
    with capturedLogs() as logged:
        log.log.open()
    assert [event["error"] for event in logged] == ["No space left on device"]
    assert (log.log.refusal, all_of(log.log)) == ("No space left on device", run(1, 1))
    log.files.room = None
    log.log.tick()
    assert log.log.refusal is None


@pytest.mark.skipif(sys.platform != "linux", reason="needs fallocate")
def test_only_the_active_segment_reserves_space_on_a_real_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.storage.data_directory.RESERVE", 1 << 16)
    log = FileOplog(DiskFiles(str(tmp_path)), 1, limit=1 << 20)
    log.open()
    while log.segments < 3:
        log.append(EPOCH, run(log.count + 1, 100))
        found = [path.stat() for path in sorted(tmp_path.glob("*.seg"))]
        *full, active = (one.st_blocks * 512 - one.st_size for one in found)
        assert active >= 1 << 16
        assert all(ahead < 1 << 14 for ahead in full)
    log.close()


def test_a_log_can_be_replaced_on_a_full_disk() -> None:
    log = Log("os")
    log.append()
    log.files.room = 0
    log.log.replace(Position(LATER, 7), lambda: None)
    assert (log.failed, log.restart().log.last) == ([], Position(LATER, 7))


def test_the_reserved_space_stays_usable_when_another_program_fills_the_disk() -> None:
    log = Log("os")
    for _ in range(5):
        log.files.room = 0
        log.append(3)
        log.threads.run_all()
    assert (log.log.refusal, log.failed) == ("No space left on device", [])
    assert all_of(log.restart().log) == run(1, 15)


# -- a broken disk ---------------------------------------------------------------------------------


@pytest.mark.parametrize("durability", DURABILITIES)
def test_a_write_that_fails_ends_the_process(durability: str) -> None:
    log = Log(durability)
    log.append()
    log.threads.run_all()
    log.files.fail_next("write")
    with pytest.raises(LogFailed, match="Input/output error"):
        log.append()
    assert log.failed == ["Input/output error"]
    with pytest.raises(StorageUnavailable):
        log.append()
    assert all_of(log.restart().log) == run(1, 1)


def test_a_failed_flush_ends_the_process_and_the_next_start_rewrites_the_file() -> None:
    log = Log()
    log.append(2)
    log.append(2)
    log.files.fail_next("sync")
    log.threads.run_all()
    assert (log.failed, log.log.durable) == (["Input/output error"], 0)
    # After a failed flush, the data may be readable without being on the disk. The next start must
    # therefore rewrite the file, so that the entries survive a power loss.
    log = log.restart()
    assert all_of(log.log) == run(1, 2)
    assert all_of(log.restart(power_lost=True).log) == run(1, 2)


def test_no_response_or_event_is_sent_before_its_write_is_durable() -> None:
    log = Log()
    node = MemoryNode(log.log)
    admin = node.admin()
    admin.send("create-db d t")
    assert admin.received() == ""
    log.threads.run_all()
    node.settle()
    assert admin.received() == "create-db success\nok \n"
    writer, watcher = node.tcp(), node.tcp()
    for client in (writer, watcher):
        assert client.ask("use-db d t") == "ok \n"
    watcher.ask("watch k")
    writer.send("set k 1")
    writer.send("set k 2\nget k")
    admin.send("create-db e t")
    assert writer.received() == watcher.received() == admin.received() == ""
    log.threads.run()
    node.settle()
    assert writer.received() == "ok \n"
    assert watcher.received() == "changed k 1\nchanged-version k 0 1\n"
    log.threads.run_all()
    node.settle()
    assert writer.received() == "ok \nvalue 2\nok \n"
    assert admin.received() == "create-db success\nok \n"


STEPS = ("append", "append", "append", "run", "tick", "full", "room", "write", "sync", "restart")


@given(durability=st.sampled_from(DURABILITIES), steps=st.lists(st.sampled_from(STEPS)))
def test_durable_entries_survive_any_sequence_of_faults_and_crashes(
    durability: str, steps: list[str]
) -> None:
    """The log also contains only entries that were appended, in their original order."""
    log, promised = Log(durability), 0
    for step in steps:
        try:
            if step == "append" and log.log.refusal is None:
                log.append(2)
            elif step == "run":
                log.threads.run()
            elif step == "tick":
                log.log.tick()
            elif step in ("full", "room"):
                log.files.room = 0 if step == "full" else None
            elif step in ("write", "sync"):
                log.files.fail_next(step, errno.EIO)
        except LogFailed:
            assert log.failed
        promised = max(promised, log.log.durable if not log.failed else 0)
        if step == "restart" or log.failed:
            log = log.restart(power_lost=durability == "disk")
            assert log.log.last.index >= promised
            promised = log.log.last.index
        assert all_of(log.log) == run(1, len(all_of(log.log)))


# -- replicated records ----------------------------------------------------------------------------


def test_many_replicated_records_are_appended_with_one_write() -> None:
    records = [received(first, 20) for first in range(1, 8_001, 20)]
    files = FaultyFiles()
    log = FileOplog(files, 1)
    log.open()
    writes = files.calls["write"]
    log.append_records(records)
    assert files.calls["write"] == writes + 1
    assert log.records(7_980, 1 << 20) == records[-1].data


def test_the_commit_index_is_recovered_from_the_log_after_a_restart() -> None:
    log = Log("os")
    log.log.append(EPOCH, run(1, 3), 0)
    log.log.append(EPOCH, run(4, 2), 3)
    assert log.restart().log.committed == 3
    log.log.replace(Position(Epoch(9, 1), 7), lambda: None)
    assert log.restart().log.committed == 0


def theirs() -> list[Received]:
    return [received(3, 2), received(5, 3, LATER), received(8, 1, LATER)]


def parts() -> Iterator[list[int]]:
    """Yield each list of log indexes that may survive a crash during the write.

    Only whole records survive, in their original order.
    """
    for last in (2, 4, 7, 8):
        yield [*range(1, last + 1)]


@ENDS
@pytest.mark.parametrize("at_most", [None, 40, 130])
def test_a_crash_while_records_are_written_leaves_only_whole_records(
    at_most: int | None, power_lost: bool
) -> None:
    found = set()
    for stop_at in range(100):
        files = FaultyFiles()
        log = opened(files)
        log.append(EPOCH, run(1, 2))
        log.sync()
        files.at_most = at_most
        files.stop_at = files.steps + stop_at
        try:
            log.append_records(theirs())
        except Stopped:
            files.restart(power_lost=power_lost)
            log = opened(files)
            last = log.last.index
            assert [one.index for one in all_of(log)] in list(parts())
            assert all_of(log) == run(1, last)
            found.add(last)
            log.append(LATER, run(last + 1, 1))
        else:
            break
    assert stop_at >= 1
    assert found == ({2} if power_lost else {4} if at_most is None else {4, 7})
    # Collect now, so that Deferreds which the crash has failed are not reported in a later test.
    gc.collect()
