"""Repairs a damaged log by truncating it, so that a node can start. No data is deleted.

A segment is truncated at its first damaged record, and the rest is saved as
``oplog-….seg.cut-OFFSET``. A segment that no longer continues the previous one is renamed to
``oplog-….seg.cut-0``. The node ignores such files, and a repair never overwrites them. The copy is
flushed before the original is truncated.

A node also refuses to start if its log ends before its snapshots, for example because files were
deleted. The repair then sets aside either all snapshots or the whole log:

- The snapshots, if the log starts at log index 1 and extends past the log index that all snapshots
  cover. The node then rebuilds its state from the log alone. This needs snapshots that are files in
  the data directory.
- Otherwise the log. A new log begins after the newest entry in the snapshots. The snapshots are not
  consistent at any single log index, so this state matches the log of no other node. The new log
  therefore has no epoch, and a member of a replica set gets a full sync.

Every step leaves a log that is either valid, or damaged in a way that the remaining steps fix. An
interrupted repair is therefore completed by running it again.
"""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import NO_EPOCH, Position
from nuntwist.errors import CorruptData
from nuntwist.storage.data_directory import pieces_of, write_durably
from nuntwist.storage.oplog.flushed_index import forget_flushed, read_flushed
from nuntwist.storage.oplog.inspect import SegmentReport, damage_of_base, segment_reports
from nuntwist.storage.oplog.segment import (
    BASE,
    CLEANED,
    SEGMENT_HEAD,
    name_for_cut,
    segment_name,
    write_base,
)
from nuntwist.storage.oplog.torn_writes import TornWrite


@dataclass(frozen=True, slots=True)
class Held:
    """The range of the log that the snapshots of the node contain.

    :ivar covered: the log index up to which the snapshots of all databases are complete; 0 for
        none.
    :ivar last: the highest log index in any snapshot; 0 for none.
    :ivar names: the snapshot files, in the order in which a repair sets them aside; none for the
        storage of a plugin.
    """

    covered: int = 0
    last: int = 0
    names: tuple[str, ...] = ()


NOTHING = Held()


@dataclass(frozen=True, slots=True)
class Cut:
    """One step of a repair.

    :ivar name: the file to truncate or rename.
    :ivar damage: the reason for the step; None if the reason is that the log ends too early.
    :ivar offset: the byte offset at which the file is truncated; None if it is renamed.
    """

    name: str
    damage: CorruptData | None = None
    offset: int | None = None


@dataclass(frozen=True, slots=True)
class RepairPlan:
    """The steps of a repair, and the log entries that it loses.

    :ivar cuts: the steps, in order; empty for a valid log.
    :ivar first: the first log index after the repair.
    :ivar last: the last log index after the repair.
    :ivar lost: the first and the last log index that are removed, or None if nothing is. The last
        one is None if it is unknown.
    :ivar begin_after: the log index after which a new log begins; None if the log is kept.
    """

    cuts: tuple[Cut, ...]
    first: int
    last: int
    lost: tuple[int, int | None] | None = None
    begin_after: int | None = None

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to repair."""
        return not self.cuts and self.begin_after is None and self.lost is None


def plan(files: Files, held: Held = NOTHING) -> RepairPlan:
    """Plan the repair; nothing is changed.

    :param held: the range of the log that the snapshots contain.
    :raise OSError: if a file cannot be read.
    """
    todo = _plan_segments(files, held)
    if todo.lost is None and todo.last < read_flushed(files):
        return replace(todo, lost=(todo.last + 1, None))
    return todo


def _plan_segments(files: Files, held: Held) -> RepairPlan:
    reports = list(segment_reports(files))
    if reports and (active := reports[-1]).has_torn_write and active.damage is None:
        # A node may know that the record had been flushed, and then does not remove it itself.
        active.damage = TornWrite(active.name, active.size)
    cuts = []
    wrong_base = damage_of_base(files)
    if wrong_base is not None:
        cuts.append(Cut(BASE, wrong_base))
    if (wrong_cleaned := damage_of_base(files, CLEANED)) is not None:
        cuts.append(Cut(CLEANED, wrong_cleaned))
    end = _undamaged_end(reports)
    if end and end[0].first <= held.covered + 1 and held.last <= end[-1].last:
        # The snapshots cover everything before the intact end of the log, so the earlier segments
        # can be set aside without losing a write.
        for report in reports[: -len(end)]:
            reason = report.damage or CorruptData(report.name, 0, "a later segment is damaged")
            cuts.append(Cut(report.name, reason))
        return RepairPlan(tuple(cuts), end[0].first, end[-1].last)
    retained: list[SegmentReport] = []
    for report in reports:
        if retained and (gap := report.gap_after(retained[-1])):
            cuts.append(Cut(report.name, gap))
            continue
        if report.damage is not None:
            cuts.append(Cut(report.name, report.damage, report.size))
        retained.append(report)
    first, last = (retained[0].first, retained[-1].last) if retained else (1, 0)
    if held.last <= last:
        return RepairPlan(tuple(cuts), first, last, _lost(reports, last))
    if first == 1 and last > held.covered and held.names:
        return RepairPlan((*cuts, *map(Cut, held.names)), first, last, _lost(reports, last))
    cuts += [Cut(report.name) for report in retained]
    return RepairPlan(tuple(cuts), held.last + 1, held.last, (held.covered + 1, None), held.last)


def _undamaged_end(reports: list[SegmentReport]) -> list[SegmentReport]:
    """Return the longest run of intact, consecutive segments at the end of the log."""
    found: list[SegmentReport] = []
    for report in reversed(reports):
        if _is_cut_short(report) or (found and report.last + 1 != found[0].first):
            break
        found.insert(0, report)
    return found


def _lost(reports: list[SegmentReport], last: int) -> tuple[int, int | None] | None:
    """Return the range of log indexes that is lost if the log ends at ``last``; see
    ``RepairPlan.lost``."""
    if reports and _is_cut_short(reports[-1]):
        return last + 1, None
    end = max((report.last for report in reports), default=0)
    return (last + 1, end) if end > last else None


def _is_cut_short(report: SegmentReport) -> bool:
    return report.damage is not None and report.size < report.file_size


def carry_out(files: Files, todo: RepairPlan, dry_run: bool = False) -> Iterator[str]:
    """Execute a plan, and yield a description of each step once it is durable.

    :param files: the data directory, which the caller must have locked.
    :param dry_run: only describe the steps.
    :raise OSError: if a step failed; the repair can be planned and carried out again.
    """
    for cut in todo.cuts:
        name = cut.name
        offset = cut.offset
        retained = name_for_cut(files, name, offset or 0)
        what = (
            "the file is moved"
            if offset is None
            else f"{files.size(name) - offset} bytes are moved"
        )
        if not dry_run:
            _move(files, name, offset, retained)
        yield f"{cut.damage or name}: {what} to {retained}"
    if todo.begin_after is not None:
        if not dry_run:
            write_base(files, Position(NO_EPOCH, todo.begin_after))
            write_durably(files, segment_name(todo.first), [SEGMENT_HEAD])
        yield f"A new log begins after log index {todo.begin_after}."
    if todo.lost is not None and not dry_run:
        forget_flushed(files)


def _move(files: Files, name: str, offset: int | None, retained: str) -> None:
    if offset is None:
        files.rename(name, retained)
        return
    write_durably(files, retained, pieces_of(files, name, offset))
    with closing(files.append_to(name)) as handle:
        handle.truncate(offset)
        handle.sync()
