"""Inspecting the log of a running node, and repairing a damaged log."""

import errno
import io
from collections.abc import Sequence
from contextlib import suppress
from typing import BinaryIO

import pytest

from nuntwist.base.log_entry import LogEntry, Position
from nuntwist.errors import CorruptData
from nuntwist.storage.data_directory import write_all
from nuntwist.storage.oplog import inspect
from nuntwist.storage.oplog.flushed_index import FLUSHED
from nuntwist.storage.oplog.inspect import Logged, read_entries, segment_reports
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import Newer, encode
from nuntwist.storage.oplog.repair import RepairPlan, carry_out, plan
from nuntwist.storage.oplog.segment import (
    BASE,
    SEGMENT_HEAD,
    Segment,
    segment_name,
    segments_in,
    write_base,
)
from nuntwist.testing.conformance.oplog_entries import EPOCH, LATER, all_of, op, run
from tests.support.cases import bits
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped

ORIGIN = 0x55
ONE, TWO, THREE = segment_name(1), segment_name(5), segment_name(8)


def put(files: SimulatedFiles, name: str, data: bytes) -> None:
    """Write and flush a file, so that it survives a power loss."""
    handle = files.create(name)
    write_all(handle, data)
    handle.sync()


def segment(*batches: Sequence[LogEntry]) -> bytes:
    return SEGMENT_HEAD + b"".join(encode(EPOCH, ORIGIN, ops) for ops in batches)


def log_of(*segments: bytes, names: Sequence[str] = (ONE, TWO, THREE)) -> SimulatedFiles:
    files = SimulatedFiles()
    for name, data in zip(names, segments, strict=False):
        put(files, name, data)
    return files


def three() -> SimulatedFiles:
    """Return a log of three segments, with the entries 1 to 4, 5 to 7, and 8 to 9."""
    return log_of(
        segment(run(1, 1), run(2, 3)), segment(run(5, 1), run(6, 2)), segment(run(8, 1), run(9, 1))
    )


def opened(files: SimulatedFiles) -> FileOplog:
    log = FileOplog(files, ORIGIN)
    log.open()
    return log


def contents(files: SimulatedFiles) -> dict[str, bytes]:
    return {name: bytes(data) for name, data in files.contents.items()}


def damages(files: SimulatedFiles) -> list[CorruptData]:
    return [report.damage for report in segment_reports(files) if report.damage is not None]


def repaired(files: SimulatedFiles) -> RepairPlan:
    todo = plan(files)
    list(carry_out(files, todo))
    return todo


def ops_of(files: SimulatedFiles, start: int = 1) -> list[LogEntry]:
    return [one.entry for one in read_entries(files, start) if isinstance(one, Logged)]


# -- inspecting ------------------------------------------------------------------------------------


def test_the_reports_describe_each_segment_and_change_no_file() -> None:
    files = three()
    put(files, segment_name(10), SEGMENT_HEAD + encode(LATER, 3, run(10, 4)))
    put(files, segment_name(14), SEGMENT_HEAD)
    before, steps = contents(files), files.steps
    reports = list(segment_reports(files))
    assert [(report.first, report.last, report.entry_count) for report in reports] == [
        (1, 4, 4),
        (5, 7, 3),
        (8, 9, 2),
        (10, 13, 4),
        (14, 13, 0),
    ]
    assert [report.epochs for report in reports[2:]] == [[(EPOCH, 8)], [(LATER, 10)], []]
    assert [report.stamps for report in reports[2:]] == [(1008, 1009), (1010, 1013), (0, 0)]
    assert [report.name for report in reports] == [one.name for one in segments_in(files)]
    assert all(report.file_size == report.size == len(before[report.name]) for report in reports)
    assert [(report.torn, report.damage) for report in reports] == [(0, None)] * 5
    assert (files.steps, contents(files)) == (steps, before)


def test_an_incomplete_last_record_is_reported_as_torn_and_not_as_damage() -> None:
    whole = three()
    size = len(whole.contents[THREE])
    remaining = len(segment(run(8, 1)))
    for cut in range(remaining, size):
        files = three()
        del files.contents[THREE][cut:]
        # Zeros at the end of the file count as padding.
        torn_bytes = len(files.contents[THREE][remaining:].rstrip(b"\0"))
        report = list(segment_reports(files))[-1]
        assert (report.last, report.size, report.damage) == (8, remaining, None)
        assert report.torn == torn_bytes
        assert plan(files).cuts == ()
        given = list(read_entries(files))
        if cut > remaining:
            torn = given.pop()
            assert isinstance(torn, Segment)
            assert (torn.name, torn.torn) == (THREE, torn_bytes)
        assert [one.entry for one in given if isinstance(one, Logged)] == run(1, 8)


@pytest.mark.parametrize(("begin", "torn"), [(b"", 0), (SEGMENT_HEAD[:7], 7), (bytes(16), 0)])
def test_a_torn_header_of_the_last_segment_is_not_damage(begin: bytes, torn: int) -> None:
    files = three()
    put(files, segment_name(10), begin)
    report = list(segment_reports(files))[-1]
    assert (report.entry_count, report.torn, report.damage) == (0, torn, None)
    assert all_of(opened(files)) == run(1, 9)


def test_entries_can_be_read_from_any_log_index() -> None:
    files = three()
    for start in range(1, 12):
        assert ops_of(files, start) == run(1, 9)[start - 1 :], start
    first = next(read_entries(files))
    assert first == Logged(EPOCH, ORIGIN, op(1, b"key-1", b"x"))


def test_the_entries_before_a_damaged_record_are_returned() -> None:
    files = three()
    files.contents[TWO][-1] ^= 1
    given: list[LogEntry] = []
    found = read_entries(files, 3)
    with pytest.raises(CorruptData) as caught:
        given.extend(one.entry for one in found if isinstance(one, Logged))
    assert caught.value.path == TWO
    assert given == run(3, 3)
    # Segments before the requested log index are not read, so their damage does not matter.
    assert ops_of(files, 8) == run(8, 2)
    del files.contents[TWO]
    with pytest.raises(CorruptData, match="begins with index 8, but 5 was expected"):
        ops_of(files)


class Dropping(SimulatedFiles):
    """Files in which a segment disappears after it was listed, as when a node trims its log."""

    gone = ""

    def size(self, name: str) -> int:
        if name == self.gone:
            raise FileNotFoundError(errno.ENOENT, "No such file", name)
        return super().size(name)


def test_only_the_oldest_segment_may_disappear_during_an_inspection() -> None:
    files = Dropping()
    files.contents = three().contents
    files.gone = ONE
    assert [report.name for report in segment_reports(files)] == [TWO, THREE]
    assert damages(files) == []
    assert ops_of(files) == run(5, 5)
    files.gone = TWO
    with pytest.raises(FileNotFoundError):
        ops_of(files)


class Window(io.BytesIO):
    """A file that records the size of its largest read."""

    largest = 0

    def read(self, size: int | None = -1, /) -> bytes:
        assert size is not None
        assert size >= 0
        Window.largest = max(Window.largest, size)
        return super().read(size)


class Windows(SimulatedFiles):
    def open_read(self, name: str) -> BinaryIO:
        return Window(super().open_read(name).read())


def test_a_long_log_is_read_in_small_chunks() -> None:
    files = Windows()
    put(files, ONE, segment(*[run(first, 1) for first in range(1, 1000)]))
    assert len(files.contents[ONE]) > 100_000
    assert [report.last for report in segment_reports(files)] == [999]
    assert len(ops_of(files)) == 999
    assert 0 < Window.largest <= 4096


# -- damage ----------------------------------------------------------------------------------------


@pytest.mark.many_cases
def test_every_flipped_bit_is_detected_and_the_repair_keeps_the_records_before_it() -> None:
    batches = [[run(1, 1), run(2, 3)], [run(5, 1), run(6, 2)]]
    whole = [segment(*each) for each in batches]
    # For each record boundary: the segment, the offset, and the number of entries before it.
    ends = [
        (0, len(SEGMENT_HEAD), 0),
        (0, len(segment(run(1, 1))), 1),
        (0, len(whole[0]), 4),
        (1, len(SEGMENT_HEAD), 4),
        (1, len(segment(run(5, 1))), 5),
        (1, len(whole[1]), 7),
    ]
    for number, name in enumerate((ONE, TWO)):
        for at in range(len(whole[number])):
            before = max(
                (count for of, end, count in ends if of < number or (of == number and end <= at)),
                default=0,
            )
            for bit in bits(at):
                files = log_of(*whole)
                files.contents[name][at] ^= 1 << bit
                damaged = contents(files)
                with pytest.raises(CorruptData) as caught:
                    opened(files)
                assert [str(one) for one in damages(files)] == [str(caught.value)]
                todo = repaired(files)
                assert (todo.first, todo.last) == (1, before), (name, at, bit)
                assert damages(files) == []
                log = opened(files)
                assert all_of(log) == run(1, before), (name, at, bit)
                files.contents.pop(FLUSHED, None)
                assert saved_bytes(files) == b"".join(damaged.values())
                log.append(LATER, run(before + 1, 1))
                assert all_of(opened(files)) == run(1, before + 1)


def saved_bytes(files: SimulatedFiles) -> bytes:
    """Join the segments and the ``.cut-`` files in log order, to show that no byte was lost.

    Segment headers that the log has rewritten on opening are left out.
    """
    parts = {}
    for name, data in files.contents.items():
        place, _, cut = name.partition(".seg")
        assert not cut or cut.startswith(".cut-")
        offset = int(cut.removeprefix(".cut-").partition(".")[0]) if cut else 0
        parts[(place, offset, bool(cut))] = bytes(data)
    reported = {(place, offset) for place, offset, cut in parts if cut}
    return b"".join(
        data
        for (place, offset, cut), data in sorted(parts.items())
        if cut or (place, offset) not in reported
    )


def test_a_repair_saves_removed_bytes_in_files_named_after_segment_and_offset() -> None:
    files = three()
    files.contents[TWO][-1] ^= 1
    before = contents(files)
    at = len(segment(run(5, 1)))
    todo = plan(files)
    assert contents(files) == before
    assert [(cut.name, cut.offset) for cut in todo.cuts] == [(TWO, at), (THREE, None)]
    assert (todo.last, todo.lost) == (5, (6, 9))
    named = [line.split()[-1] for line in carry_out(files, todo)]
    assert named == [f"{TWO}.cut-{at}", f"{THREE}.cut-0"]
    assert contents(files) == {
        ONE: before[ONE],
        TWO: before[TWO][:at],
        f"{TWO}.cut-{at}": before[TWO][at:],
        f"{THREE}.cut-0": before[THREE],
    }
    assert plan(files) == RepairPlan((), 1, 5)


def test_a_second_repair_does_not_overwrite_the_files_of_the_first() -> None:
    files = three()
    files.contents[THREE][-1] ^= 1
    at = repaired(files).cuts[0].offset
    first = bytes(files.contents[f"{THREE}.cut-{at}"])
    for number in (2, 3):
        log = opened(files)
        log.append(EPOCH, [op(9, b"another", b"%d" % number)])
        files.contents[THREE][-1] ^= 1
        repaired(files)
        assert f"{THREE}.cut-{at}.{number}" in files.contents
    assert files.contents[f"{THREE}.cut-{at}"] == first
    assert all_of(opened(files)) == run(1, 8)


def test_the_repair_plan_reports_the_range_of_lost_entries() -> None:
    def lost(files: SimulatedFiles) -> tuple[object, object]:
        todo = plan(files)
        return todo.last, todo.lost

    files = three()
    files.contents[THREE][-1] ^= 1
    assert lost(files) == (8, (9, None))
    files.contents[ONE][-1] ^= 1
    assert lost(files) == (1, (2, None))
    files = three()
    files.contents[ONE][3] ^= 1
    assert lost(files) == (0, (1, 9))
    files = three()
    del files.contents[TWO]
    assert lost(files) == (4, (5, 9))
    files = three()
    del files.contents[ONE]
    assert lost(files) == (9, None)
    assert plan(files).first == 5
    assert plan(SimulatedFiles()) == RepairPlan((), 1, 0)


def test_removing_stray_bytes_between_consecutive_segments_loses_no_entry() -> None:
    files = three()
    files.contents[ONE] += b"xyz"
    assert [str(one) for one in damages(files)] == [
        f"{ONE} is damaged at byte {len(files.contents[ONE]) - 3}:"
        " it ends within a record, and another segment follows"
    ]
    todo = repaired(files)
    assert (len(todo.cuts), todo.last, todo.lost) == (1, 9, None)
    assert all_of(opened(files)) == run(1, 9)


def test_a_repair_removes_only_the_segment_that_belongs_to_another_log() -> None:
    files = three()
    put(files, segment_name(6), segment(run(6, 1)))
    with pytest.raises(CorruptData):
        opened(files)
    assert [one.path for one in damages(files)] == [segment_name(6)]
    repaired(files)
    assert f"{segment_name(6)}.cut-0" in files.contents
    assert all_of(opened(files)) == run(1, 9)


def test_a_trimmed_log_keeps_its_position_when_a_repair_removes_all_entries() -> None:
    files = three()
    del files.contents[ONE]
    files.contents[TWO][0] ^= 1
    repaired(files)
    log = opened(files)
    assert (log.first, log.last.index, log.count) == (5, 4, 0)


def test_an_unknown_entry_kind_is_reported_although_its_checksum_is_valid() -> None:
    """Recovery would stop at this record, so the inspection must decode every record, and not only
    verify its checksum."""
    record = encode(EPOCH, ORIGIN, [LogEntry(b"", 0, 1, 5, 200, 7, b"k")])
    files = log_of(SEGMENT_HEAD + record + encode(EPOCH, ORIGIN, [op(2)]))
    (damage,) = damages(files)
    assert isinstance(damage, Newer)
    assert damage.offset == len(SEGMENT_HEAD)


def test_a_repair_sets_a_damaged_base_file_aside_and_keeps_the_entries() -> None:
    files = three()
    write_base(files, Position(EPOCH, 3))
    assert inspect.damage_of_base(files) is None
    assert plan(files).cuts == ()
    files.contents[BASE][0] ^= 1
    with pytest.raises(CorruptData):
        opened(files)
    todo = repaired(files)
    assert [cut.name for cut in todo.cuts] == [BASE]
    assert todo.lost is None
    assert f"{BASE}.cut-0" in files.contents
    assert all_of(opened(files)) == run(1, 9)


# -- crashes and disks that fail ------------------------------------------------------------------


def damaged() -> SimulatedFiles:
    files = log_of(
        segment(run(1, 1), run(2, 3)),
        segment(run(5, 1), run(6, 2)),
        segment(run(8, 1)),
        segment(run(9, 2)),
        names=(ONE, TWO, THREE, segment_name(9)),
    )
    files.contents[TWO][-1] ^= 1
    return files


@pytest.mark.parametrize("power_lost", [False, True])
def test_a_repair_that_crashes_at_any_step_is_completed_by_the_next(power_lost: bool) -> None:
    whole = damaged()
    steps = whole.steps
    cut = whole.contents[TWO][len(segment(run(5, 1))) :]
    repaired(whole)
    steps = whole.steps - steps
    assert steps > 7
    for stop_at in range(steps + 1):
        files = damaged()
        files.stop_at = files.steps + stop_at
        with suppress(Stopped):
            repaired(files)
            assert stop_at == steps
        files.restart(power_lost=power_lost)
        # The log is now either still damaged or fully repaired. A second repair handles both.
        todo = repaired(files)
        assert damages(files) == []
        assert todo.last == 5
        assert all_of(opened(files)) == run(1, 5), stop_at
        after = contents(files)
        for name, data in whole.contents.items():
            assert after[name] == data, (stop_at, name)
        for name in set(after) - {*whole.contents, FLUSHED}:
            # The only extra file may be a complete copy that the first repair made before the
            # crash.
            assert name.startswith(f"{TWO}.cut-"), stop_at
            assert after[name] == cut


@pytest.mark.parametrize("operation", ["open", "write", "sync", "rename", "truncate"])
def test_a_disk_error_during_a_repair_loses_nothing(operation: str) -> None:
    files = damaged()
    before = contents(files)
    files.failing[operation] = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        repaired(files)
    files.failing.clear()
    assert all(files.contents[name] == data for name, data in before.items())
    repaired(files)
    assert all_of(opened(files)) == run(1, 5)


def test_a_repair_on_a_full_disk_changes_no_segment() -> None:
    files = damaged()
    before = contents(files)
    for room in (0, 1, 50):
        files.room = room
        with pytest.raises(OSError, match="No space left"):
            repaired(files)
        assert {name: bytes(files.contents[name]) for name in before} == before
    files.room = None
    repaired(files)
    assert all_of(opened(files)) == run(1, 5)
