"""Repairs a damaged log by cutting it, so that a node can start with it. No data is deleted.

A segment is cut where its first damaged record begins. The rest is kept beside it, in
``oplog-….seg.cut-OFFSET``. A segment that then no longer continues the one before it is renamed to
``oplog-….seg.cut-0``. A start ignores such names, and a repair never overwrites them. A copy is on
the disk before the original is cut.

A start also refuses a log that ends before the snapshots, because files were deleted or the end was
cut off. Then one of the two is set aside as a whole:

- the snapshots, if the log holds every operation from the first one on and reaches further than the
  snapshots of all databases: the start reads everything from the log;
- otherwise the log. A new one begins after the last operation in the snapshots. The entries of
  snapshots are from different moments, so this state is not a prefix of the log of any other node:
  the new log begins without an epoch, and a member of a set gets a full sync.

After each step the log is either correct, or still damaged and the next plan is the rest of this
one. So an interrupted repair is completed by another one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

from nuntwist.base.log_entry import NO_EPOCH, Position
from nuntwist.errors import CorruptData
from nuntwist.storage.files import Files, pieces_of, write_durably
from nuntwist.storage.oplog.inspect import SegmentReport, damage_of_base, segment_reports
from nuntwist.storage.oplog.segment import BASE, SEGMENT_HEAD, segment_name, write_base


@dataclass(frozen=True, slots=True)
class Held:
    """What the snapshots in the data directory hold.

    :ivar covered: the snapshots of all databases hold every operation up to this index; 0 for none.
    :ivar last: the highest index of any operation in them; 0 for none.
    :ivar names: their files, in the order in which they are set aside.
    """

    covered: int = 0
    last: int = 0
    names: tuple[str, ...] = ()


NOTHING = Held()


@dataclass(frozen=True, slots=True)
class Cut:
    """One step of a repair.

    :ivar name: the name of the file.
    :ivar damage: the reason; None if the log ends before the snapshots.
    :ivar offset: where it is cut, in bytes; None if it is renamed.
    """

    name: str
    damage: CorruptData | None = None
    offset: int | None = None


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps of a repair, and what they cost.

    :ivar cuts: the steps, in order; none for a correct log.
    :ivar first: the index of the first operation of the log after the repair.
    :ivar last: the index of the last one.
    :ivar lost: the first and the last index of the operations that are removed; the last is None if
        it is not known; None if nothing is removed.
    :ivar begin_after: the index that a new log begins after; None for no new log.
    """

    cuts: tuple[Cut, ...]
    first: int
    last: int
    lost: tuple[int, int | None] | None = None
    begin_after: int | None = None

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to repair."""
        return not self.cuts and self.begin_after is None


def plan(files: Files, held: Held = NOTHING) -> Plan:
    """Plan the repair; nothing is changed.

    :param held: what the snapshots hold.
    :raise OSError: if a file cannot be read.
    """
    reports = list(segment_reports(files))
    cuts = []
    wrong_base = damage_of_base(files)
    if wrong_base is not None:
        cuts.append(Cut(BASE, wrong_base))
    end = _undamaged_end(reports)
    if end and end[0].first <= held.covered + 1 and held.last <= end[-1].last:
        # The snapshots have all operations before it.
        for report in reports[: -len(end)]:
            why = report.damage or CorruptData(report.name, 0, "what follows on it is damaged")
            cuts.append(Cut(report.name, why))
        return Plan(tuple(cuts), end[0].first, end[-1].last)
    kept: list[SegmentReport] = []
    for report in reports:
        if kept and (gap := report.gap_after(kept[-1])):
            cuts.append(Cut(report.name, gap))
            continue
        if report.damage is not None:
            cuts.append(Cut(report.name, report.damage, report.size))
        kept.append(report)
    first, last = (kept[0].first, kept[-1].last) if kept else (1, 0)
    if held.last <= last:
        return Plan(tuple(cuts), first, last, _lost(reports, last))
    if first == 1 and last > held.covered:
        return Plan((*cuts, *map(Cut, held.names)), first, last, _lost(reports, last))
    cuts += [Cut(report.name) for report in kept]
    return Plan(tuple(cuts), held.last + 1, held.last, (held.covered + 1, None), held.last)


def _undamaged_end(reports: list[SegmentReport]) -> list[SegmentReport]:
    """The segments at the end of the log that can be read and follow each other."""
    found: list[SegmentReport] = []
    for report in reversed(reports):
        if _is_cut_short(report) or (found and report.last + 1 != found[0].first):
            break
        found.insert(0, report)
    return found


def _lost(reports: list[SegmentReport], last: int) -> tuple[int, int | None] | None:
    """The operations after the last one that stays."""
    if reports and _is_cut_short(reports[-1]):
        return last + 1, None
    end = max((report.last for report in reports), default=0)
    return (last + 1, end) if end > last else None


def _is_cut_short(report: SegmentReport) -> bool:
    return report.damage is not None and report.size < report.file_size


def carry_out(files: Files, todo: Plan, dry_run: bool = False) -> Iterator[str]:
    """Do the steps, and give a sentence about each when it is on the disk.

    :param files: locked by the caller, so that no node uses them.
    :param dry_run: whether to change nothing.
    :raise OSError: if a step failed; the repair can be planned and carried out again.
    """
    for cut in todo.cuts:
        name, offset = cut.name, cut.offset
        kept = _free_name(files, f"{name}.cut-{offset or 0}")
        what = "the file goes" if offset is None else f"{files.size(name) - offset} bytes go"
        if not dry_run:
            _move(files, name, offset, kept)
        yield f"{cut.damage or name}: {what} to {kept}"
    if todo.begin_after is not None:
        if not dry_run:
            write_base(files, Position(NO_EPOCH, todo.begin_after))
            write_durably(files, segment_name(todo.first), [SEGMENT_HEAD])
        yield f"A new log begins after operation {todo.begin_after}."


def _move(files: Files, name: str, offset: int | None, kept: str) -> None:
    if offset is None:
        files.rename(name, kept)
        return
    write_durably(files, kept, pieces_of(files, name, offset))
    with closing(files.append_to(name)) as handle:
        handle.truncate(offset)
        handle.sync()


def _free_name(files: Files, wanted: str) -> str:
    taken, name, number = set(files.names()), wanted, 1
    while name in taken:
        number += 1
        name = f"{wanted}.{number}"
    return name
