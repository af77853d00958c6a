"""How a snapshot splits a database, and how entries come into its partitions."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import pytest

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import KEY, SET, Epoch, LogEntry
from nuntwist.database.database import Database, partition_of
from nuntwist.interfaces import SnapshotHeader
from nuntwist.storage.snapshots.snapshotter import BLOCK, partitions_for, write_partitions

LIMITS = Limits(partitions=8, one_partition=10)


def entry(number: int) -> LogEntry:
    return (b"v", 0, number + 1, 1, SET, 7, b"k%d" % number)


class Writer:
    """Keeps what is written.

    :ivar written: the blocks, each with its partition.
    """

    def __init__(self) -> None:
        self.written: list[tuple[int, list[LogEntry]]] = []

    def write(self, partition: int, entries: Sequence[LogEntry]) -> None:
        assert entries
        self.written.append((partition, list(entries)))


def written_by(entries: list[LogEntry], count: int, changed: set[int] | None = None) -> Writer:
    writer, database = Writer(), Database(7, b"d", b"none")
    database.load(entries)
    list(write_partitions(writer, database, count, changed))
    return writer


@pytest.mark.parametrize("count", [1, 8])
@pytest.mark.parametrize("changed", [None, {0}, {0, 5}])
def test_each_entry_comes_into_its_partition_if_that_is_written(
    count: int, changed: set[int] | None
) -> None:
    entries = [entry(number) for number in range(5_300)]
    writer = written_by(entries, count, changed)
    written = [(number, op) for number, block in writer.written for op in block]
    wanted = [(partition_of(op[KEY], count), op) for op in entries]
    assert sorted(written) == sorted(
        (number, op) for number, op in wanted if changed is None or number in changed
    )


def test_only_the_last_block_of_a_partition_is_small() -> None:
    written = written_by([entry(number) for number in range(9_100)], 4).written
    for partition in range(4):
        *sizes, _ = (len(block) for number, block in written if number == partition)
        assert BLOCK <= min(sizes) <= max(sizes) < 2 * BLOCK
    assert written_by([], 4).written == []


def test_long_values_are_written_a_few_in_each_step() -> None:
    writer, database, value = Writer(), Database(7, b"d", b"none"), bytes(1 << 20)
    database.load([(value, *entry(number)[1:]) for number in range(30)])
    counts = [0]
    for _ in write_partitions(writer, database, 4, None):
        counts.append(sum(len(block) for _, block in writer.written))
    assert counts[-1] == 30
    assert max(later - earlier for earlier, later in pairwise(counts)) <= 3


def held(partitions: int) -> SnapshotHeader:
    return SnapshotHeader(
        7, b"d", b"none", index=5, epoch=Epoch(1, 1), partitions=partitions, stamp=0
    )


@pytest.mark.parametrize(
    ("keys", "before", "partitions"),
    [
        (9, None, 1),
        (10, None, 8),
        (9, 1, 1),
        (10, 1, 8),
        (0, 4, 4),
        (10, 4, 4),
        (0, 8, 8),
        (0, 16, 1),
    ],
)
def test_a_database_that_is_split_stays_so(keys: int, before: int | None, partitions: int) -> None:
    database = Database(7, b"d", b"none")
    for number in range(keys):
        database.store(entry(number))
    last = None if before is None else held(before)
    assert partitions_for(database, last, LIMITS) == partitions
