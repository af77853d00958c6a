"""The log has a sparse table of offsets, so reading from its middle scans only a few records."""

import io
from typing import BinaryIO

import pytest

from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog import segment
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import INDEX_EVERY, segment_name
from nuntwist.testing.conformance.oplog_entries import EPOCH, all_of, op


class Counted(io.BytesIO):
    """A file that counts the bytes that are read from it."""

    taken = 0

    def read(self, size: int | None = -1, /) -> bytes:
        data = super().read(size)
        Counted.taken += len(data)
        return data


class CountingFiles(MemoryFiles):
    def open_read(self, name: str) -> BinaryIO:
        return Counted(super().open_read(name).read())


OPS = [op(index, b"key", b"value") for index in range(1, 6001)]


@pytest.fixture
def files() -> CountingFiles:
    """Return a log of 6,000 small records, about nine times as long as ``INDEX_EVERY`` bytes."""
    files = CountingFiles()
    log = FileOplog(files, 1)
    log.open()
    for one in OPS:
        log.append(EPOCH, [one])
    log.close()
    assert len(files.contents[segment_name(1)]) > 8 * INDEX_EVERY
    return files


@pytest.mark.many_cases
def test_reading_from_any_log_index_scans_only_a_small_part_of_the_segment(
    files: CountingFiles,
) -> None:
    log = FileOplog(files, 1)
    log.open()
    for after in range(0, 6000, 97):
        Counted.taken = 0
        assert list(next(log.read(after))) == [OPS[after]]
        # The nearest known offset is at most INDEX_EVERY bytes before the entry.
        assert Counted.taken <= INDEX_EVERY + 300, after
    for after in range(0, 6000, 1499):
        assert all_of(log, after) == OPS[after:]


def test_appending_and_reopening_build_the_same_table_of_offsets(
    files: CountingFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    noted: list[list[int]] = []
    for again in (False, True):
        fresh = files if again else CountingFiles()
        log = FileOplog(fresh, 1)
        log.open()
        for one in () if again else OPS:
            log.append(EPOCH, [one])
        read: list[int] = []
        for after in range(0, 6000, 307):
            Counted.taken = 0
            next(log.read(after))
            read.append(Counted.taken)
        noted.append(read)
    assert noted[0] == noted[1]
    monkeypatch.setattr(segment, "INDEX_EVERY", 1 << 30)
    log = FileOplog(files, 1)
    log.open()
    Counted.taken = 0
    next(log.read(5900))
    assert Counted.taken > 6 * INDEX_EVERY
