"""Reads and checks a log without opening it for writing: nothing is changed, and a node may run.

:func:`segment_reports` checks every record and reports, for each segment, what it holds and what is
damaged. :func:`operations` gives the operations themselves. Both find the damage that would stop a
start, because they decode every record. Memory use is one record, whatever the
length of the log.

While a node runs, records appended after the size of the file was read are ignored. A record that
was being appended at that moment looks like a torn tail. Segments that the node removes meanwhile
are skipped.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from nuntwist.base.log_entry import DATABASE, INDEX, STAMP, Epoch, LogEntry
from nuntwist.errors import CorruptData
from nuntwist.storage.files import Files
from nuntwist.storage.oplog.record import decode
from nuntwist.storage.oplog.segment import Segment, read_base, segments_in


class SegmentReport(Segment):
    """A segment of which every record was decoded, up to its damage.

    :ivar file_size: in bytes.
    :ivar stamps: the stamps of the first and the last operation; 0 if there is none.
    :ivar damage: what is wrong; None if nothing is.
    """

    def __init__(self, files: Files, first: int, is_last: bool) -> None:
        super().__init__(files, first)
        self.file_size = files.size(self.name)
        self.stamps = 0, 0
        self.damage: CorruptData | None = None
        try:
            for head, body, offset in self.scan(is_last):
                entries = decode(head, body, self.name, offset)
                self.stamps = self.stamps[0] or entries[0][STAMP], entries[-1][STAMP]
        except CorruptData as damage:
            self.damage = damage
        self.operations = self.last - first + 1


class Logged(NamedTuple):
    """An operation with the epoch and the node that decided it."""

    epoch: Epoch
    node: int
    op: LogEntry


def segment_reports(files: Files) -> Iterator[SegmentReport]:
    """Check all segments, in the order of their indexes.

    :raise OSError: if one cannot be read.
    """
    segments, before = segments_in(files), None
    for segment in segments:
        try:
            report = SegmentReport(files, segment.first, segment is segments[-1])
        except FileNotFoundError:
            # The node has removed it, and all segments before it.
            before = None
            continue
        report.damage = report.damage or report.gap_after(before)
        yield report
        # After a damaged segment the index of the next one cannot be checked.
        before = None if report.damage else report


def operations(
    files: Files, start: int = 1, database: int | None = None, name: str = ""
) -> Iterator[Logged | Segment]:
    """Return operations in order.

    :param start: the index of the first one.
    :param database: the id of a database, to give only its operations; None for all.
    :param name: the name of a file that ``cut`` has made, to read in place of the log.
    :return: the operations. If they end with an incomplete record, the last item is its segment.
    :raise CorruptData: if the log is damaged; everything before the damage has been given.
    :raise OSError: if it cannot be read, or the node removed a segment meanwhile.
    """
    segments, before = [Segment(files, 0, name)] if name else segments_in(files), None
    # Skip the segments that end before the first operation wanted.
    skip = max(0, sum(one.first <= start for one in segments) - 1)
    for segment in segments[skip:]:
        if gap := segment.gap_after(before):
            raise gap
        try:
            for head, body, offset in segment.scan(segment is segments[-1]):
                for entry in decode(head, body, segment.name, offset) if head.last >= start else ():
                    if entry[INDEX] >= start and database in (None, entry[DATABASE]):
                        yield Logged(head.epoch, head.node, entry)
            before = segment
        except FileNotFoundError:
            if before or name:
                raise
        if segment.torn:
            yield segment


def damage_of_base(files: Files) -> CorruptData | None:
    """The damage of the file ``oplog.base``; None if there is none.

    :raise OSError: if it cannot be read.
    """
    try:
        read_base(files)
    except CorruptData as damage:
        return damage
    return None
