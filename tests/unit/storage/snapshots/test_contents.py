"""The contents of the base and the deltas of a snapshot, and the result of loading them."""

import gc
from collections import defaultdict
from collections.abc import Sequence
from itertools import islice, pairwise
from typing import Any

import pytest
from msgspec import structs

from nuntwist.base.log_entry import REMOVE, SET, LogEntry
from nuntwist.interfaces import SnapshotHeader
from nuntwist.model.database import RESPONSES_PREFIX, SnapshotSize, StoredDatabase, local_entry
from nuntwist.model.ranges import EVERYTHING
from nuntwist.model.view import View
from nuntwist.storage.snapshots.contents import (
    COPIED_KEYS,
    SLICE,
    Loader,
    delta_cost,
    read_delta,
    write_base,
)


def entry(key: bytes, value: bytes = b"v") -> LogEntry:
    return LogEntry(value, 0, 1, 1, SET, 7, key)


def numbered(count: int, value: bytes = b"v") -> list[LogEntry]:
    return [entry(b"k%d" % number, value) for number in range(count)]


def holding(entries: Sequence[LogEntry]) -> StoredDatabase:
    database = StoredDatabase(7, b"d", b"none")
    for entry in entries:
        database.store(entry)
    return database


def remove(database: StoredDatabase, key: bytes) -> None:
    tombstone = LogEntry(None, -1, 2, 0, REMOVE, 7, key)
    database.store(tombstone)
    database.purge(tombstone)


class Writer:
    """A fake snapshot writer that collects the entries by partition."""

    def __init__(self) -> None:
        self.parts: defaultdict[int, list[LogEntry]] = defaultdict(list)

    def write(self, partition: int, entries: Sequence[LogEntry]) -> None:
        assert 0 < len(entries) <= SLICE
        self.parts[partition] += entries

    def entries(self) -> list[LogEntry]:
        return [one for _, part in sorted(self.parts.items()) for one in part]


def base_of(database: StoredDatabase, partitions: int = 1) -> Any:
    writer: Any = Writer()
    list(write_base(writer, View(database, 1), partitions, SnapshotSize()))
    return writer


@pytest.mark.parametrize("partitions", [1, 8])
def test_a_base_is_sorted_and_evenly_split(partitions: int) -> None:
    entries, internal = [*numbered(5_300), entry(b"\xff" * 20)], entry(RESPONSES_PREFIX + b"s")
    database = holding([internal, *entries, LogEntry(None, -1, 2, 0, REMOVE, 7, b"removed")])
    database.store(local_entry(database, b"$connections", b"1", 0))
    database.key_index.discard()
    writer = base_of(database, partitions)
    assert writer.entries() == [*sorted(entries, key=lambda one: one.key), internal]
    assert sorted(writer.parts) == list(range(partitions))
    sizes = [len(part) for part in writer.parts.values()]
    assert max(sizes) - min(sizes) <= partitions
    assert base_of(holding([]), partitions).parts == {}


@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("has_index", [False, True])
def test_a_base_ignores_changes_that_are_made_while_it_is_written(
    is_dropped: bool, has_index: bool
) -> None:
    entries = numbered(25_000)
    internal = entry(RESPONSES_PREFIX + b"s")
    database = holding([*entries, internal])
    if not has_index:
        database.key_index.discard()
    writer: Any = Writer()
    freeing = database.free()
    for step, _ in enumerate(write_base(writer, View(database, 1), 4, SnapshotSize())):
        if is_dropped:
            list(islice(freeing, 40))
            continue
        for key in (internal.key, b"k%d" % (step * 211), b"k%d" % (9_999 - step)):
            remove(database, key)
        for key in (b"k%d-new" % (step * 97), b"k%d" % (step * 101), b"k%d" % (10_002 - step)):
            database.store(LogEntry(b"later", 1, 2, 2, SET, 7, key))
    assert writer.entries() == [*sorted(entries, key=structs.astuple), internal]


def test_the_copy_of_the_key_index_leaves_no_work_for_a_later_garbage_collection() -> None:
    writer: Any = Writer()
    database = holding(numbered(2 * COPIED_KEYS))
    for _ in write_base(writer, View(database, 1), 4, SnapshotSize()):
        tracked = gc.get_objects(generation=0)
        assert COPIED_KEYS not in [len(item) for item in tracked if type(item) is tuple]


def test_only_a_few_large_values_are_written_in_each_step() -> None:
    writer: Any = Writer()
    steps = write_base(writer, View(holding(numbered(30, bytes(1 << 20))), 1), 4, SnapshotSize())
    counts = [0, *(len(writer.entries()) for _ in steps)]
    assert counts[-1] == 30
    assert max(later - earlier for earlier, later in pairwise(counts)) <= 3


def test_a_removal_costs_as_much_in_a_delta_as_an_average_entry() -> None:
    assert delta_cost([entry(b"k", b"")], SnapshotSize(10, 10_000)) == 1_000
    assert delta_cost([entry(b"k", bytes(5_000))], SnapshotSize(10, 10_000)) > 5_000


@pytest.mark.parametrize("batch", [1, 7, 1_000])
@pytest.mark.parametrize("is_sorted", [True, False])
def test_loading_builds_the_key_index_and_the_other_lookup_tables(
    batch: int, is_sorted: bool
) -> None:
    session, permission = RESPONSES_PREFIX + b"s", b"$$permission_$ann"
    database = holding([*numbered(20), entry(session), entry(permission)])
    entries = base_of(database).entries()[:: 1 if is_sorted else -1]
    header = SnapshotHeader(7, b"d", b"none", 5, base_entries=len(entries))
    for removed, written in (
        ([b"k1", b"k2", session, permission, b"never"], [b"k3", b"new"]),
        ([b"new", b"k3"], [b"k1", b"other"]),
    ):
        for key in removed:
            remove(database, key)
        for key in written:
            database.store(entry(key, b""))
        blocks: list[list[LogEntry]] = []
        list(read_delta(View(database, 1), defaultdict(set, {0: {*removed, *written}}), blocks))
        entries += blocks[0]
    loaded = holding([])
    loader = Loader(loaded, header)
    for at in range(0, len(entries), batch):
        loader.add(entries[at : at + batch])
    loader.finish()
    assert loaded.shards == database.shards
    assert loaded.key_index.is_complete
    assert loaded.key_index.scan(EVERYTHING, 99) == database.key_index.scan(EVERYTHING, 99)
    assert (loaded.response_sizes, loaded.permissions) == ({}, {})
    assert (loaded.usage.keys, loaded.usage.size) == (database.usage.keys, database.usage.size)
    assert loaded.saved_size.is_sorted is is_sorted
