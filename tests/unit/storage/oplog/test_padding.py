"""The zeros into which a log with the durability ``disk`` writes, and what a power cut leaves."""

import random
from pathlib import Path

import pytest
from msgspec import structs

from nuntwist.errors import CorruptData
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.flushed_index import FLUSHED, forget_flushed
from nuntwist.storage.oplog.inspect import segment_reports
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.repair import carry_out, plan
from nuntwist.storage.oplog.segment import Segment, segment_name, segments_in
from nuntwist.storage.oplog.torn_writes import SECTOR
from nuntwist.testing.conformance.oplog_entries import EPOCH, LATER, all_of, run
from tests.support.memory_nodes.faulty import Threads
from tests.support.memory_nodes.held_threads import LateNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles

NAME = segment_name(1)


def opened(files, **options) -> FileOplog:
    log = FileOplog(files, 1, **{"durability": "disk", **options})
    log.open()
    return log


def sized(index: int, size: int):
    return [structs.replace(run(index, 1)[0], value=b"v" * size)]


def test_a_write_does_not_change_the_size_of_the_file(tmp_path: Path) -> None:
    log = opened(DiskFiles(str(tmp_path)))
    sizes = set()
    for index in range(1, 2_000):
        log.append(EPOCH, sized(index, 1_000))
        sizes.add((tmp_path / NAME).stat().st_size)
        assert max(sizes) > log.size
    assert len(sizes) < 20
    log.close()
    assert (tmp_path / NAME).stat().st_size == log.size


@pytest.mark.parametrize("durability", ["os", "interval"])
def test_a_log_that_is_flushed_rarely_has_no_padding(tmp_path: Path, durability: str) -> None:
    log = opened(DiskFiles(str(tmp_path)), durability=durability)
    log.append(EPOCH, run(1, 3))
    assert (tmp_path / NAME).stat().st_size == log.size
    log.close()


def test_a_full_segment_has_no_padding(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path))
    log = opened(files, limit=50_000)
    for index in range(1, 21):
        log.append(EPOCH, sized(index, 1_100))
    *full, active = segment_reports(files)
    assert len(full) == 4
    assert [files.size(segment.name) for segment in full] == [segment.size for segment in full]
    assert files.size(active.name) > active.size == active.file_size
    log.close()


def test_the_padding_is_gone_before_the_next_segment_exists() -> None:
    class Files(SimulatedFiles):
        def append_to(self, name: str):
            if name == segment_name(2):
                sizes.append(self.size(NAME))
            return super().append_to(name)

    sizes = []
    files = Files()
    opened(files, limit=10_000).append(EPOCH, sized(1, 1_100))
    assert sizes == [next(iter(segment_reports(files))).size]


def test_entries_that_replace_removed_ones_are_written_at_their_place(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path))
    log = opened(files)
    for first in (1, 3, 5):
        log.append(EPOCH, run(first, 2))
    log.cut(2, "removed")
    log.append(LATER, run(3, 1))
    assert [(report.last, report.torn) for report in segment_reports(files)] == [(3, 0)]
    log.close()


def test_a_reader_ignores_records_that_a_running_node_writes_meanwhile(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path))
    log = opened(files)
    log.append(EPOCH, run(1, 1))
    segment = Segment(files, 1)
    for _ in segment.scan(is_last=True):
        log.append(EPOCH, sized(log.last.index + 1, 20_000))
    assert (segment.last, segment.torn, segment.has_torn_write) == (1, 0, False)
    log.close()


def cut_during_a_flush(seed: int) -> tuple[SimulatedFiles, list, int]:
    """Return the files after a power cut, the entries, and how many of them had been flushed."""
    rng = random.Random(seed)
    files = SimulatedFiles()
    threads = Threads()
    log = opened(files, in_thread=threads, limit=rng.choice([30_000, 1 << 30]))
    entries = []
    versions = [b""]
    for _ in range(rng.randrange(1, 8)):
        threads.run()
        versions.append(bytes(files.contents.get(FLUSHED, b"")))
        for _ in range(rng.randrange(1, 6)):
            entries += sized(len(entries) + 1, rng.choice([1, 300, 1_500]))
            log.append(EPOCH, entries[-1:], log.durable)
    threads.run()
    files.restart(power_lost=True, rng=rng)
    # The file is never flushed, so any of its versions may survive.
    files.contents[FLUSHED] = bytearray(rng.choice(versions))
    return files, entries, log.durable


def test_a_power_cut_that_keeps_random_sectors_loses_nothing_that_was_flushed() -> None:
    torn_writes = 0
    for seed in range(400):
        files, entries, flushed = cut_during_a_flush(seed)
        log = opened(files)
        kept = log.last.index
        assert kept >= flushed, seed
        assert all_of(log) == entries[:kept], seed
        torn_writes += any(".cut-" in name for name in files.names())
        # Nothing that lay behind a missing sector may come back.
        log.append(LATER, run(kept + 1, 1))
        files.restart(power_lost=True)
        assert all_of(opened(files)) == entries[:kept] + run(kept + 1, 1), seed
    assert torn_writes > 50


def flushed_and_damaged(commits: bool) -> SimulatedFiles:
    """Return a log of ten flushed records, in which a sector of the second has become zeros."""
    files = SimulatedFiles()
    log = opened(files)
    for index in range(1, 11):
        log.append(EPOCH, sized(index, 1_500), log.durable if commits else 0)
    files.restart(power_lost=True)
    files.contents[NAME][4 * SECTOR : 5 * SECTOR] = bytes(SECTOR)
    return files


@pytest.mark.parametrize("evidence", ["the flushed index", "the commit index of a later record"])
def test_a_zeroed_sector_among_flushed_records_stops_the_start_until_a_repair(
    evidence: str,
) -> None:
    files = flushed_and_damaged(commits="commit" in evidence)
    if "commit" in evidence:
        forget_flushed(files)
    before = files.copy()
    with pytest.raises(CorruptData, match="had been flushed is zeros"):
        opened(files)
    assert files.contents == before.contents
    list(carry_out(files, plan(files)))
    assert opened(files).last.index == 1


def test_a_zeroed_sector_in_the_last_flushed_record_is_reported_as_damage() -> None:
    files = SimulatedFiles()
    opened(files).append(EPOCH, sized(1, 3_000))
    files.contents[NAME][SECTOR : 2 * SECTOR] = bytes(SECTOR)
    (report,) = segment_reports(files)
    assert report.damage is not None
    forget_flushed(files)
    (report,) = segment_reports(files)
    assert report.damage is None


def test_a_single_node_starts_if_the_first_of_several_unflushed_records_is_torn() -> None:
    node = LateNode()
    log = node.log
    client = node.user()
    node.hold()
    for number in range(4):
        client.send(f"set k{number} {'v' * 2_000}")
    # The first flush ends, and the records that have waited for it are written together.
    flushed_size = log.size
    node.threads.run_one()
    flushed = log.durable
    assert log.last.index == flushed + 3
    crashed = node.files.copy()
    torn = (flushed_size // SECTOR + 1) * SECTOR
    crashed.contents[NAME][torn : torn + SECTOR] = bytes(SECTOR)
    assert opened(crashed).last.index == flushed


def test_only_the_last_record_may_show_that_a_zeroed_one_was_committed() -> None:
    files = SimulatedFiles()
    log = opened(files)
    for index in range(1, 11):
        log.append(EPOCH, sized(index, 1_500), 9 if index == 10 else 0)
    files.restart(power_lost=True)
    files.contents[NAME][4 * SECTOR : 5 * SECTOR] = bytes(SECTOR)
    forget_flushed(files)
    with pytest.raises(CorruptData):
        opened(files)


def test_a_member_gets_a_torn_write_again_that_only_other_members_had_flushed() -> None:
    files = flushed_and_damaged(commits=True)
    forget_flushed(files)
    assert opened(files, accept_loss=lambda: True).last.index == 1
    assert [segment.name for segment in segments_in(files)] == [NAME]
