"""The segment files of the log: writing, recovery from damage, rotation and trimming."""

import errno
import gc
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from msgspec import structs
from twisted.internet.defer import Deferred, execute
from twisted.logger import ILogObserver, LogEvent, globalLogPublisher
from zope.interface import provider

from nuntwist.base.log_entry import START, Position
from nuntwist.errors import CorruptData, LogFailed, StartError
from nuntwist.interfaces import IOplog
from nuntwist.storage.oplog import segment
from nuntwist.storage.oplog.flushed_index import FLUSHED, forget_flushed
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import SEGMENT_HEAD, segment_name
from nuntwist.storage.oplog.torn_writes import SECTOR
from nuntwist.testing.conformance.oplog import OplogConformance
from nuntwist.testing.conformance.oplog_entries import EPOCH, LATER, all_of, run
from tests.support.cases import bits
from tests.support.memory_nodes.faulty import Threads
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped

NAME = segment_name(1)
ORIGIN = 0x55


class TestFileOplog(OplogConformance):
    def make(self) -> IOplog:
        self.files = SimulatedFiles()
        return FileOplog(self.files, ORIGIN)

    def again(self, log: IOplog) -> IOplog:
        log = FileOplog(self.files, ORIGIN)
        log.open()
        return log

    def test_the_same_object_can_be_opened_again(self) -> None:
        log = self.filled(run(1, 3))
        log.close()
        log.open()
        assert all_of(log) == run(1, 3)
        assert log.count == 3

    def test_a_second_read_resumes_without_rereading_earlier_records(self) -> None:
        log = self.filled(run(1, 2), run(3, 2), run(5, 2))
        assert all_of(log) == run(1, 6)
        log.append(EPOCH, run(7, 1))
        self.files.contents[NAME][len(SEGMENT_HEAD)] ^= 1
        assert all_of(log, 6) == run(7, 1)

    def test_a_read_starts_near_the_requested_log_index(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(segment, "INDEX_EVERY", 500)
        log = self.filled(*[run(first, 4) for first in range(1, 400, 4)])
        log.close()
        for one in (log, self.again(log)):
            if one is log:
                log.open()
            for after in range(0, 401, 7):
                assert all_of(one, after) == run(1, 400)[after:], after
            # Damage before the starting offset goes unnoticed, which shows that it is skipped.
            before = bytes(self.files.contents[NAME])
            self.files.contents[NAME][len(SEGMENT_HEAD)] ^= 1
            assert all_of(one, 390) == run(391, 10)
            with pytest.raises(CorruptData):
                all_of(one, 0)
            self.files.contents[NAME][:] = before


@pytest.fixture
def files() -> SimulatedFiles:
    return SimulatedFiles()


@pytest.fixture
def warnings() -> Iterator[list[LogEvent]]:
    """Collect the log events of nuntwist at warning level or above.

    Twisted's own events are left out, because garbage collection may report the simulated crash of
    an earlier test at any time.
    """
    events: list[LogEvent] = []

    @provider(ILogObserver)
    def observe(event: LogEvent) -> None:
        is_warning = event["log_level"].name in ("warn", "error", "critical")
        if is_warning and event["log_namespace"].startswith("nuntwist"):
            events.append(event)

    globalLogPublisher.addObserver(observe)
    yield events
    globalLogPublisher.removeObserver(observe)


def opened(files: SimulatedFiles) -> FileOplog:
    log = FileOplog(files, ORIGIN)
    log.open()
    return log


def segments_of(files: SimulatedFiles) -> dict[str, bytearray]:
    return {name: data for name, data in files.contents.items() if name != FLUSHED}


def fill(files: SimulatedFiles, batches: int = 3) -> bytes:
    """Append batches of two entries each, and return the contents of the segment."""
    log = opened(files)
    for number in range(batches):
        log.append(EPOCH, run(1 + 2 * number, 2))
    return bytes(files.contents[NAME])


# -- what is written -----------------------------------------------------------------------------


def test_a_batch_is_one_record_written_at_once(files: SimulatedFiles) -> None:
    log = opened(files)
    steps = files.steps
    log.append(EPOCH, run(1, 100))
    assert files.steps == steps + 1
    assert files.contents[NAME] == SEGMENT_HEAD + encode(EPOCH, ORIGIN, run(1, 100))


def test_appended_entries_survive_a_kill(files: SimulatedFiles) -> None:
    fill(files)
    files.restart()
    assert all_of(opened(files)) == run(1, 6)


def test_closing_the_log_makes_its_entries_survive_a_power_loss(files: SimulatedFiles) -> None:
    log = opened(files)
    log.append(EPOCH, run(1, 2))
    log.close()
    log.open()
    log.append(EPOCH, run(3, 2))
    files.restart(power_lost=True)
    assert all_of(opened(files)) == run(1, 2)


# -- torn writes at the end of the log -------------------------------------------------------------


def test_a_tail_torn_at_any_byte_is_truncated_with_a_warning(
    files: SimulatedFiles, warnings: list[LogEvent]
) -> None:
    whole = fill(files, 3)
    remaining = len(fill(SimulatedFiles(), 2))
    for size in range(remaining, len(whole)):
        forget_flushed(files)
        files.contents[NAME][:] = whole[:size]
        warnings.clear()
        log = opened(files)
        assert all_of(log) == run(1, 4), size
        assert (log.count, log.size, log.last) == (4, remaining, Position(EPOCH, 4))
        assert files.contents[NAME] == whole[:remaining]
        lost = len(whole[remaining:size].rstrip(b"\0"))
        assert [event["lost"] for event in warnings] == ([lost] if lost else [])
        log.append(LATER, run(5, 1))
        assert all_of(opened(files)) == run(1, 5)
    files.contents[NAME][:] = whole
    assert all_of(opened(files)) == run(1, 6)


def test_a_segment_with_a_torn_header_opens_as_an_empty_log(files: SimulatedFiles) -> None:
    for size in range(len(SEGMENT_HEAD) + 1):
        for begin in (SEGMENT_HEAD[:size], bytes(size), bytes(size * SECTOR)):
            forget_flushed(files)
            files.contents[NAME] = bytearray(begin)
            log = opened(files)
            assert (log.last, log.size) == (START, len(SEGMENT_HEAD))
            log.append(EPOCH, run(1, 1))
            assert all_of(opened(files)) == run(1, 1)


@pytest.mark.parametrize("size", [1, 59, 60, 61, 4096, 200_000])
def test_zeros_at_the_end_are_padding(
    files: SimulatedFiles, warnings: list[LogEvent], size: int
) -> None:
    whole = fill(files)
    files.contents[NAME] += bytes(size)
    assert all_of(opened(files)) == run(1, 6)
    assert files.contents[NAME] == whole
    assert not warnings


def test_data_behind_zeros_is_set_aside(files: SimulatedFiles, warnings: list[LogEvent]) -> None:
    whole = fill(files)
    files.contents[NAME] += bytes(500) + b"x"
    assert all_of(opened(files)) == run(1, 6)
    assert files.contents[f"{NAME}.cut-{len(whole)}"] == bytes(500) + b"x"
    assert [event["lost"] for event in warnings] == [501]


def test_a_crash_at_any_step_keeps_exactly_the_acknowledged_entries(files: SimulatedFiles) -> None:
    for stop_at in range(12):
        files = SimulatedFiles()
        files.stop_at = stop_at
        acknowledged = 0
        with suppress(Stopped):
            log = opened(files)
            while True:
                log.append(EPOCH, run(acknowledged + 1, 3))
                acknowledged += 3
        files.restart()
        assert all_of(opened(files)) == run(1, acknowledged), stop_at
    assert acknowledged > 20


# -- damage --------------------------------------------------------------------------------------


def test_every_flipped_bit_stops_the_start_and_changes_nothing(files: SimulatedFiles) -> None:
    whole = fill(files)
    ends = [len(SEGMENT_HEAD)]
    for number in range(3):
        ends.append(len(fill(SimulatedFiles(), number + 1)))
    for at in range(len(whole)):
        for bit in bits(at):
            damaged = bytearray(whole)
            damaged[at] ^= 1 << bit
            files.contents[NAME] = damaged
            before = bytes(damaged)
            with pytest.raises(CorruptData) as caught:
                opened(files)
            error = caught.value
            begin = max((end for end in ends if end <= at), default=0)
            assert error.path == NAME
            assert error.offset in ((begin,) if at >= ends[0] else (0, 8)), (at, bit)
            assert str(error).startswith(f"{NAME} is damaged at byte {error.offset}: ")
            assert bytes(files.contents[NAME]) == before


def test_a_record_missing_from_the_middle_counts_as_damage(files: SimulatedFiles) -> None:
    log = opened(files)
    sizes = [log.size]
    for number in range(3):
        log.append(EPOCH, run(1 + 2 * number, 2))
        sizes.append(log.size)
    del files.contents[NAME][sizes[1] : sizes[2]]
    with pytest.raises(CorruptData, match="expected index 3, but found 5"):
        opened(files)


def test_damage_that_appears_after_opening_is_detected_on_reading(files: SimulatedFiles) -> None:
    fill(files)
    log = opened(files)
    files.contents[NAME][-1] ^= 1
    with pytest.raises(CorruptData):
        all_of(log)


@pytest.mark.parametrize("begin", [b"something else entirely", b"NUNLOG\n" + bytes(9), b"x"])
def test_a_file_that_is_not_a_segment_is_refused_and_left_unchanged(
    files: SimulatedFiles, begin: bytes
) -> None:
    files.contents[NAME] = bytearray(begin)
    with pytest.raises(CorruptData, match="is not a log segment"):
        opened(files)
    assert files.contents[NAME] == begin


def test_a_segment_in_a_newer_format_is_reported_as_such(files: SimulatedFiles) -> None:
    files.contents[NAME] = bytearray(SEGMENT_HEAD.replace(b"\x01", b"\x02"))
    with pytest.raises(CorruptData, match="newer release"):
        opened(files)


# -- a disk that fails -----------------------------------------------------------------------------


@pytest.mark.parametrize("at_most", [1, 7, 52, 100])
def test_short_writes_are_continued_until_the_record_is_complete(
    files: SimulatedFiles, at_most: int
) -> None:
    log = opened(files)
    files.at_most = at_most
    log.append(EPOCH, run(1, 5))
    log.append(EPOCH, run(6, 1))
    assert files.contents[NAME] == (
        SEGMENT_HEAD + encode(EPOCH, ORIGIN, run(1, 5)) + encode(EPOCH, ORIGIN, run(6, 1))
    )


def test_a_write_of_zero_bytes_is_treated_as_a_full_disk(files: SimulatedFiles) -> None:
    log = opened(files)
    files.at_most = 0
    with pytest.raises(LogFailed, match="No space left on device"):
        log.append(EPOCH, run(1, 1))


@pytest.mark.parametrize("operation", ["open", "write"])
def test_a_log_that_cannot_be_opened_stops_the_start_with_one_sentence(
    files: SimulatedFiles, operation: str
) -> None:
    files.failing[operation] = errno.EROFS
    with pytest.raises(
        StartError, match=r"^The log \S+ cannot be opened: Read-only file system\.$"
    ):
        opened(files)


@pytest.mark.parametrize("operation", ["truncate", "sync"])
def test_a_torn_tail_that_cannot_be_truncated_stops_the_start(
    files: SimulatedFiles, operation: str
) -> None:
    whole = fill(files)
    del files.contents[NAME][-1:]
    files.failing[operation] = errno.EIO
    with pytest.raises(StartError, match="cannot be opened: Input/output error"):
        opened(files)
    files.failing.clear()
    assert all_of(opened(files)) == run(1, 4)
    assert len(files.contents[NAME]) < len(whole)


def test_a_failure_of_the_flush_on_closing_is_logged(
    files: SimulatedFiles, warnings: list[LogEvent]
) -> None:
    log = opened(files)
    log.append(EPOCH, run(1, 1))
    files.failing["sync"] = errno.EIO
    log.close()
    assert [event["error"] for event in warnings] == ["Input/output error"]


def test_the_garbage_collector_does_not_track_the_entries(files: SimulatedFiles) -> None:
    fill(files)
    (first, *_) = all_of(opened(files))
    assert not gc.is_tracked(first)
    fields = structs.astuple(first)
    assert [type(field) for field in fields] == [bytes, int, int, int, int, int, bytes]


# -- many segments ---------------------------------------------------------------------------------


def small(files: SimulatedFiles, limit: int = 5_000) -> FileOplog:
    """Open a log whose segments hold a few hundred bytes each."""
    log = FileOplog(files, ORIGIN, limit=limit)
    log.open()
    return log


def filled(files: SimulatedFiles, batches: int, limit: int = 5_000) -> FileOplog:
    log = small(files, limit)
    for number in range(batches):
        log.append(EPOCH, run(1 + 3 * number, 3))
    return log


def done(deferred: Deferred[int]) -> int:
    fired: list[int] = []
    deferred.addCallback(fired.append)
    return fired[0]


def test_a_new_segment_starts_when_the_current_one_is_full(files: SimulatedFiles) -> None:
    log = filled(files, 30)
    assert log.segments == len(segments_of(files)) > 5
    for name, data in files.contents.items():
        assert len(data) < 500 + 300, name
    assert log.size == sum(map(len, segments_of(files).values()))
    again = small(files)
    for one in (log, again):
        assert all_of(one) == run(1, 90)
        for after in range(91):
            assert all_of(one, after) == run(after + 1, 90 - after)
        assert (one.first, one.count, one.last) == (1, 90, Position(EPOCH, 90))
        assert (one.size, one.segments, one.last_stamp) == (log.size, log.segments, 1_090)
    again.append(LATER, run(91, 1))
    assert all_of(small(files), 89) == run(90, 2)


def test_all_segments_but_the_last_survive_a_power_loss(files: SimulatedFiles) -> None:
    log = filled(files, 30)
    log.append(EPOCH, run(91, 1))
    last = list(segments_of(files))[-1]
    files.restart(power_lost=True)
    remaining = small(files).last.index
    assert remaining + 1 == int(last.removeprefix("oplog-").removesuffix(".seg"))
    assert log.last.index > remaining


def test_a_crash_at_any_step_of_rotation_keeps_exactly_the_acknowledged_entries(
    files: SimulatedFiles,
) -> None:
    for stop_at in range(60):
        files = SimulatedFiles()
        files.stop_at = stop_at
        acknowledged = 0
        with suppress(Stopped):
            log = small(files)
            while True:
                log.append(EPOCH, run(acknowledged + 1, 3))
                acknowledged += 3
        files.restart()
        log = small(files)
        assert all_of(log) == run(1, acknowledged), stop_at
        log.append(EPOCH, run(acknowledged + 1, 30))
        log.append(EPOCH, run(acknowledged + 31, 30))
        assert all_of(small(files)) == run(1, acknowledged + 60)
    assert acknowledged > 50
    # Collect now, so that Deferreds which the crash has failed are not reported in a later test.
    gc.collect()


def test_a_gap_between_segments_stops_the_start(files: SimulatedFiles) -> None:
    filled(files, 30)
    names = list(segments_of(files))
    del files.contents[names[2]]
    with pytest.raises(CorruptData, match="it begins with index") as caught:
        small(files)
    assert caught.value.path == names[3]


@pytest.mark.parametrize("cut", [1, 30, 200])
def test_a_tail_torn_before_the_last_segment_stops_the_start(
    files: SimulatedFiles, cut: int
) -> None:
    filled(files, 30)
    name = list(segments_of(files))[2]
    del files.contents[name][-cut:]
    with pytest.raises(CorruptData):
        small(files)


@pytest.mark.parametrize("is_full", [False, True])
def test_a_full_segment_is_used_until_the_next_can_be_created(
    files: SimulatedFiles, is_full: bool
) -> None:
    log = small(files)
    while log.size < 400:
        log.append(EPOCH, run(log.count + 1, 1))
    batch = run(log.count + 1, 3)
    if is_full:
        # Leave room for the batch, but not for the header of the next segment.
        files.room = len(encode(EPOCH, ORIGIN, batch)) + 10
    else:
        files.failing["open"] = errno.EMFILE
    log.append(EPOCH, batch)
    assert log.segments == len(segments_of(files)) == 1
    files.failing.clear()
    files.room = None
    log.append(EPOCH, run(log.count + 1, 3))
    assert log.segments == 2
    assert all_of(small(files)) == all_of(log) == run(1, log.count)


def test_the_oldest_covered_segments_are_deleted_until_the_log_fits_its_limit(
    files: SimulatedFiles,
) -> None:
    log = filled(files, 60, limit=9_000)
    assert log.size > 9_000
    names = list(segments_of(files))
    assert done(log.forget(2)) == 0
    assert list(segments_of(files)) == names
    freed = done(log.forget(1_000))
    assert freed > 0
    assert log.size <= 9_000 < log.size + 1_500
    gone = len(names) - len(segments_of(files))
    assert list(segments_of(files)) == names[gone:]
    assert log.first == int(names[gone].removeprefix("oplog-").removesuffix(".seg"))
    assert log.count == 180 - log.first + 1
    again = small(files, limit=9_000)
    assert (again.first, again.count, again.size) == (log.first, log.count, log.size)
    assert all_of(again, log.first + 1) == run(log.first + 2, 180 - log.first - 1)
    # Trimming keeps the last flushed entry, so flush the active segment first.
    done(log.sync())
    assert done(log.forget(1_000, keep=0)) > 0
    assert log.segments == 1
    log.append(EPOCH, run(181, 1))
    assert all_of(small(files), 179) == run(180, 2)


def test_at_twice_the_limit_writes_are_refused_until_the_log_is_trimmed(
    files: SimulatedFiles, warnings: list[LogEvent]
) -> None:
    log = small(files, limit=3_000)
    while log.refusal is None:
        log.append(EPOCH, run(log.count + 1, 3))
    assert log.refusal.startswith("the log has reached twice its limit of 3000 bytes")
    assert 6_000 <= log.size < 6_600
    assert [event["limit"] for event in warnings] == [3_000]
    written = log.last.index
    assert done(log.forget(0)) == 0
    assert all_of(log) == run(1, written)
    assert done(log.forget(written)) > 0
    assert log.refusal is None


def test_a_segment_that_cannot_be_created_is_reported_once(
    files: SimulatedFiles, warnings: list[LogEvent], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(name: str) -> None:
        raise OSError(errno.EACCES, "Permission denied")

    log = filled(files, 1, limit=9_000)
    monkeypatch.setattr(files, "append_to", refuse)
    for _ in range(20):
        log.append(EPOCH, run(log.count + 1, 3))
    assert (log.segments, [warning["error"] for warning in warnings]) == (1, ["Permission denied"])


def test_a_segment_that_cannot_be_removed_leaves_no_gap(
    files: SimulatedFiles, warnings: list[LogEvent]
) -> None:
    log = filled(files, 60, limit=9_000)
    before = list(segments_of(files))
    files.failing["remove"] = errno.EACCES
    assert done(log.forget(1_000)) == 0
    assert list(segments_of(files)) == before
    assert warnings[-1]["error"] == "Permission denied"
    files.failing.clear()
    assert done(log.forget(1_000)) > 0
    assert small(files).last.index == 180


def test_the_next_segment_starts_only_after_the_full_one_is_flushed(files: SimulatedFiles) -> None:
    """Otherwise a power loss could leave a gap between the two segments."""
    threads = Threads()
    log = FileOplog(files, ORIGIN, threads, limit=5_000)
    log.open()
    while not threads.calls:
        log.append(EPOCH, run(log.count + 1, 3))
    log.append(EPOCH, run(log.count + 1, 3))
    assert (log.segments, len(threads.calls)) == (1, 1)
    threads.run()
    assert log.segments == 2
    last = log.last.index
    log.append(EPOCH, run(last + 1, 3))
    files.restart(power_lost=True)
    assert all_of(small(files)) == run(1, last)


def test_concurrent_requests_to_trim_delete_each_segment_once(
    files: SimulatedFiles, warnings: list[LogEvent]
) -> None:
    filled(files, 60, limit=9_000)
    calls: list[tuple[Callable[..., int], Any, Deferred[int]]] = []

    def later(function: Callable[..., int], *args: Any) -> Deferred[int]:
        calls.append((function, args, Deferred()))
        return calls[-1][2]

    log = FileOplog(files, ORIGIN, later, limit=9_000)
    log.open()
    freed: list[int] = []
    for _ in range(3):
        log.forget(1_000).addCallback(freed.append)
    assert len(calls) == 1
    function, args, fires = calls[0]
    fires.callback(function(*args))
    assert freed[:2] == [0, 0]
    assert freed[2] > 0
    assert log.size == sum(map(len, segments_of(files).values())) <= 9_000
    assert [event for event in warnings if "error" in event] == []


def test_write_back_is_requested_from_the_kernel_as_the_log_grows(
    files: SimulatedFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[str] = []

    def in_thread(function: Callable[..., Any], *args: Any) -> Deferred[Any]:
        asked.append(function.__name__)
        return execute(function, *args)

    monkeypatch.setattr("nuntwist.storage.data_directory.WRITE_BACK_EVERY", 1_000)
    monkeypatch.setattr(segment, "INDEX_EVERY", 100)
    log = FileOplog(files, ORIGIN, in_thread)
    log.open()
    while log.size < 5_500:
        log.append(EPOCH, run(log.count + 1, 3))
    assert asked in (["write_back"] * 4, ["write_back"] * 5)
    # On a slow disk, no new background write-back starts until the previous one has finished.
    never: list[Deferred[Any]] = []

    def slow(function: Callable[..., Any], *args: Any) -> Deferred[Any]:
        never.append(Deferred())
        return never[-1]

    log = FileOplog(SimulatedFiles(), ORIGIN, slow)
    log.open()
    while log.size < 5_500:
        log.append(EPOCH, run(log.count + 1, 3))
    assert len(never) == 1
