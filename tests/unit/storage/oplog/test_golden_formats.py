"""The recorded log files of each format can still be read, and are still written identically."""

import zlib
from pathlib import Path

import pytest

from nuntwist.base.log_entry import Epoch, LogEntry, Position
from nuntwist.errors import CorruptData
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.inspect import Logged, read_entries, segment_reports
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import BASE, SEGMENT_HEAD, read_base, segment_name

FOLDER = Path(__file__).parents[3] / "recorded/format_versions"
NAME = segment_name(1)
ORIGIN = 0x0123456789ABCDEF
FIRST, SECOND = Epoch(1, 0x0123456789ABCDEF), Epoch(2, 0xFEDCBA9876543210)
STAMP = 1767323045678 << 16

# The entry kinds are literal numbers, so that a changed constant cannot hide a format change.
OPS = [
    LogEntry(b"newer scrypt$hash", 0, 1, STAMP, 3, 1, b"shop"),
    LogEntry(b"scrypt$hash", 0, 2, STAMP + 1, 1, 1, b"$$token"),
    LogEntry("värde\n".encode(), 2**40, 3, STAMP + 2, 1, 1, "clé".encode()),
    LogEntry(b"\xff\x00", -2, 4, 2**64 - 3, 1, 2**63, b""),
    LogEntry(None, -1, 5, 2**64 - 2, 2, 1, b"gone"),
    LogEntry(b"", 0, 6, 2**64 - 1, 4, 1, b"shop"),
]
BATCHES = [(FIRST, OPS[:2], 0), (FIRST, OPS[2:3], 2), (SECOND, OPS[3:], 2)]
WITH_FIELDS = [
    LogEntry(b"v", 0, 1, STAMP, 1, 1, b"k"),
    LogEntry(None, -1, 2, STAMP + 1, 2, 1, b"k"),
    LogEntry(b"w", 0, 3, STAMP + 2, 1, 1, b"k"),
]


def recorded(name: str) -> bytes:
    return (FOLDER / name).read_bytes()


@pytest.mark.parametrize(
    ("name", "wanted"),
    [("oplog-record-2.seg", OPS), ("oplog-record-2-fields.seg", WITH_FIELDS)],
)
def test_a_recorded_log_is_read(name: str, wanted: list[LogEntry]) -> None:
    files = MemoryFiles()
    files.contents[NAME] = bytearray(recorded(name))
    log = FileOplog(files, 7)
    log.open()
    assert [op for ops in log.read(0) for op in ops] == wanted
    assert log.last_stamp == wanted[-1].stamp
    assert log.last == Position(SECOND if wanted is OPS else FIRST, len(wanted))
    found = list(read_entries(files))
    assert [one.entry for one in found if isinstance(one, Logged)] == wanted
    assert {one.node for one in found if isinstance(one, Logged)} == {ORIGIN}
    assert [(report.torn, report.damage) for report in segment_reports(files)] == [(0, None)]
    assert files.contents[NAME] == recorded(name)


def test_the_writer_still_produces_the_recorded_bytes() -> None:
    files = MemoryFiles()
    log = FileOplog(files, ORIGIN)
    log.open()
    for batch in BATCHES:
        log.append(*batch)
    assert bytes(files.contents[NAME]) == recorded("oplog-record-2.seg")


def test_the_recorded_file_with_optional_fields_differs_only_by_those_fields() -> None:
    """Optional fields are not a new format version: the file only grows by their length."""
    data = recorded("oplog-record-2-fields.seg")
    plain = SEGMENT_HEAD + encode(FIRST, ORIGIN, WITH_FIELDS)
    fields = b"\x0b\x00" + b"\x01\x08\x00requests"
    assert data.count(fields) == 1
    assert len(data) == len(plain) + len(fields) + 2


def test_a_recorded_base_file_gives_the_position_where_the_log_begins() -> None:
    files, epoch = MemoryFiles(), Epoch(3, SECOND.origin)
    files.contents[BASE] = bytearray(recorded("oplog-base"))
    begun = segment_name(4712)
    files.contents[begun] = bytearray(SEGMENT_HEAD)
    log = FileOplog(files, ORIGIN)
    log.open()
    assert (log.base, log.last) == (4711, Position(epoch, 4711))
    assert log.epoch_at(4711) == epoch


def test_the_base_file_is_still_written_with_the_recorded_bytes() -> None:
    files = MemoryFiles()
    log = FileOplog(files, ORIGIN)
    log.open()
    log.begin_after(Position(Epoch(3, SECOND.origin), 4711))
    assert files.contents[BASE] == recorded("oplog-base")


@pytest.mark.parametrize(
    "text", [b"99999999999999999999 1 %016x" % 1, b"1 99999999999999999999 %016x" % 1]
)
def test_a_base_file_with_a_number_over_64_bits_counts_as_damaged(text: bytes) -> None:
    files = MemoryFiles()
    files.contents[BASE] = bytearray(b"%b %08x\n" % (text, zlib.crc32(text)))
    with pytest.raises(CorruptData, match="64 bits"):
        read_base(files)
