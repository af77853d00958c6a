"""A log whose last sectors a power cut has zeroed, and the damage that only looks like that."""

import errno
import random
import zlib
from functools import partial
from unittest.mock import Mock

import pytest
from msgspec import structs
from twisted.logger import capturedLogs, formatEvent

from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.errors import CorruptData, StartError
from nuntwist.server.data_loading import accept_loss, accept_torn_write
from nuntwist.storage.oplog.flushed_index import FLUSHED
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.repair import carry_out, plan
from nuntwist.storage.oplog.segment import SEGMENT_HEAD, segment_name
from nuntwist.storage.oplog.torn_writes import SECTOR, is_torn
from nuntwist.testing import memory_storage
from nuntwist.testing.conformance.oplog_entries import EPOCH, run
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.quiet_set import QuietSet

NAME = segment_name(1)


def opened(files: SimulatedFiles) -> FileOplog:
    log = FileOplog(files, 1)
    log.open()
    return log


def written(*values: bytes) -> tuple[SimulatedFiles, list[int]]:
    """Return a log with a record for each value, and the offsets at which the records end."""
    files = SimulatedFiles()
    log = opened(files)
    ends = []
    for value, entry in zip(values, run(1, len(values)), strict=True):
        log.append(EPOCH, [structs.replace(entry, value=value)])
        ends.append(log.size)
    return files, ends


def zero(files: SimulatedFiles, start: int, end: int | None = None) -> bytes:
    content = files.contents[NAME]
    content[start:end] = bytes(len(content[start:end]))
    return bytes(content)


def test_a_log_that_is_zeroed_from_any_sector_boundary_keeps_the_records_before_it() -> None:
    # With these lengths, a boundary falls on every byte of a record's header.
    for length in range(300, 410):
        for boundary in range(0, 5 * SECTOR, SECTOR):
            files, ends = written(b"a" * length, b"b" * 1_200, b"c" * 700)
            torn = zero(files, boundary)
            log = opened(files)
            assert log.last.index == sum(end <= boundary for end in ends)
            kept = log.size if boundary else 0
            if any(torn[kept:]):
                assert files.contents[f"{NAME}.cut-{kept}"] == torn[kept:].rstrip(b"\0")
            log.append(EPOCH, run(log.last.index + 1, 1))
            assert opened(files).last == log.last


def test_a_short_record_is_torn_wherever_the_zeros_begin_in_its_header() -> None:
    for length in range(300, 410):
        files, ends = written(b"a" * length, b"b")
        zero(files, SECTOR)
        assert opened(files).last.index == sum(end <= SECTOR for end in ends)


def test_a_zeroed_sector_is_accepted_only_in_the_last_segment() -> None:
    for values in ([b"a", b"b" * 3_000], [b"a", b"b" * 3_000, b"c"]):
        files, _ = written(*values)
        zero(files, SECTOR, 2 * SECTOR)
        assert opened(files).last.index == 1
    files, _ = written(b"a", b"b" * 3_000)
    zero(files, SECTOR)
    files.contents[segment_name(3)] = bytearray(SEGMENT_HEAD)
    with pytest.raises(CorruptData):
        opened(files)


def test_a_changed_bit_is_damage_even_in_a_value_of_zeros() -> None:
    for offset in range(len(SEGMENT_HEAD), 1_500, 7):
        files, _ = written(bytes(1_500))
        files.contents[NAME][offset] ^= 1 << offset % 8
        with pytest.raises(CorruptData):
            opened(files)
        assert list(files.names()) == [NAME]


@pytest.mark.parametrize(("is_clean", "flushes"), [(True, False), (False, True)])
def test_zeros_in_a_flushed_part_stop_the_start_until_a_repair(
    is_clean: bool, flushes: bool
) -> None:
    files, _ = written(b"a", b"b" * 3_000)
    torn = zero(files, SECTOR)
    identity = NodeIdentity(files, random.Random(1))
    identity.save(formed=7, clean=is_clean, flushes=flushes, reached=2)
    accept = partial(accept_torn_write, identity, memory_storage())
    log = FileOplog(files, 1, accept_torn_write=accept)
    with pytest.raises(CorruptData, match="had been flushed"):
        log.open()
    assert files.contents[NAME] == torn
    list(carry_out(files, plan(files)))
    log.open()
    assert log.last.index == 1


@pytest.mark.parametrize(("flushed_each_write", "reached"), [(True, 1), (False, 2)])
def test_a_member_with_a_torn_write_starts_and_does_not_count_as_complete(
    flushed_each_write: bool, reached: int
) -> None:
    files, _ = written(b"a", b"b" * 3_000)
    zero(files, SECTOR)
    identity = NodeIdentity(files, random.Random(1))
    identity.save(formed=7, clean=False, flushes=flushed_each_write, reached=reached)
    accept = partial(accept_torn_write, identity, memory_storage())
    FileOplog(files, 1, durability="disk", accept_torn_write=accept).open()
    assert NodeIdentity(files, random.Random(1)).hard_state.incomplete


def flushed_and_killed() -> tuple[SimulatedFiles, list[int]]:
    """Return a log of 100 flushed records that was not closed, and the ends of the records."""
    files = SimulatedFiles()
    log = FileOplog(files, 1, durability="disk")
    log.open()
    ends = []
    for entry in run(1, 100):
        steps = files.steps
        log.append(EPOCH, [entry])
        assert files.steps == steps + 2, "one write and one flush"
        ends.append(log.size)
    return files, ends


@pytest.mark.parametrize("damage", ["sectors", "records", "truncation", "removal"])
def test_the_loss_of_flushed_entries_stops_the_start_after_a_crash(damage: str) -> None:
    files, ends = flushed_and_killed()
    if damage == "removal":
        files.remove(NAME)
    elif damage == "truncation":
        del files.contents[NAME][ends[9] :]
    else:
        zero(files, 2 * SECTOR if damage == "sectors" else ends[9])
    before = files.copy()
    with pytest.raises(CorruptData, match=r"had been flushed .* to 100.* node was running"):
        opened(files)
    assert files.contents == before.contents
    repair = plan(files)
    list(carry_out(files, repair))
    assert repair.lost == (opened(files).last.index + 1, None)


@pytest.mark.parametrize("content", [b"", bytes(30), b"%020d 00000000\n" % 900])
def test_a_torn_record_of_the_flushed_index_does_not_stop_the_start(content: bytes) -> None:
    files, _ = flushed_and_killed()
    files.contents[FLUSHED][:] = content
    assert opened(files).last.index == 100


@pytest.mark.parametrize("state", [{"formed": 7}, {"shared": 7}, {"reader": True}])
def test_a_node_of_a_replica_set_starts_without_flushed_entries(state: dict[str, int]) -> None:
    files, ends = flushed_and_killed()
    zero(files, ends[9])
    identity = NodeIdentity(files, random.Random(1))
    assert not accept_loss(identity)
    identity.save(**state)
    FileOplog(files, 1, accept_loss=partial(accept_loss, identity)).open()
    assert identity.hard_state.incomplete == ("formed" in state)
    assert opened(files).last.index == 10


def test_a_hole_in_a_copy_of_a_running_node_names_that_cause() -> None:
    files, _ = flushed_and_killed()
    zero(files, SECTOR, 2 * SECTOR)
    with pytest.raises(CorruptData, match="a copy that was made while the node was running"):
        opened(files)


@pytest.mark.parametrize("before", ["disk", "interval", "os"])
@pytest.mark.parametrize("now", ["disk", "interval", "os"])
def test_a_commit_index_proves_a_flush_only_if_the_previous_run_flushed_each_write(
    before: str, now: str
) -> None:
    nodes = QuietSet(1, durability=before)
    node = nodes.nodes[1]
    node.configure(replicate_addresses=())
    nodes.start()
    nodes.run(0.1)
    nodes.ask(1, "create-db d t")
    torn_at = node.oplog.size
    for number in range(5):
        nodes.ask(1, "use-db d t", f"set k{number} {'x' * 2_000}")
    node.crash()
    node.disk.contents.pop(FLUSHED, None)
    start = (torn_at // SECTOR + 1) * SECTOR
    zero(node.disk, start, start + SECTOR)
    node.configure(durability=now)
    if before == "disk":
        with pytest.raises(CorruptData, match="had been flushed"):
            node.start()
    else:
        node.start()
        assert nodes.ask(1, "use-db d t", "set after 1")[-1] == "ok \n"


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_a_torn_write_is_removed_without_a_copy_only_if_the_disk_is_full(
    number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, _ = written(b"a", b"b" * 3_000)
    zero(files, SECTOR, 2 * SECTOR)
    monkeypatch.setattr(files, "create", Mock(side_effect=OSError(number, "it has failed")))
    if number == errno.EIO:
        with pytest.raises(StartError, match="it has failed"):
            opened(files)
        return
    with capturedLogs() as events:
        assert opened(files).last.index == 1
    assert "removed without a copy, because the disk is full" in formatEvent(events[0])


def test_a_large_torn_record_is_not_taken_for_a_changed_bit_by_chance() -> None:
    torn = b"a" * 60_000 + bytes(2 * SECTOR) + b"a" * 60_000
    # The lost sectors happen to change the checksum as the first bit of the record would.
    assert is_torn(torn, 0, len(torn), zlib.crc32(b"`" + torn[1:]))
