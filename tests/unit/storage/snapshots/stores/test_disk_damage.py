"""Snapshot files: damage at every byte, foreign files, and the exact bytes of the formats.

A partition file is an archive, so ``backups/test_format.py`` covers its damage in more detail.
"""

import json
import random
from typing import Any
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import maybeDeferred

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.errors import CorruptData
from nuntwist.interfaces import SnapshotHeader
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import Snapshot, decode, encode
from nuntwist.testing.conformance.storage import entries, entry, header, load
from tests.support.cases import bits
from tests.support.memory_nodes.disk_storage import MANIFEST, held, opened, partitions
from tests.support.memory_nodes.saved_snapshots import save
from tests.support.memory_nodes.simulated_files import SimulatedFiles


@pytest.fixture
def files() -> SimulatedFiles:
    """Return files that hold a snapshot of database 7."""
    files = SimulatedFiles()
    save(opened(files), header(), entries(7, 2), entries(7, 3)[2:])
    return files


def damaged(files: SimulatedFiles, content: bytes, name: str) -> CorruptData:
    """Replace one file, check that loading fails and changes nothing, and return the error."""
    files.contents[name] = bytearray(content)
    before = held(files)
    with pytest.raises(CorruptData) as caught:
        load(opened(files))
    assert held(files) == before
    assert caught.value.path == name
    return caught.value


@pytest.mark.many_cases
def test_every_flipped_bit_and_every_truncation_is_detected(files: SimulatedFiles) -> None:
    for name, data in held(files).items():
        # Every fifth byte of a partition is enough, because the archive tests cover them all.
        for at in range(0, len(data), 1 if name == MANIFEST else 5):
            for bit in bits(at):
                content = bytearray(data)
                content[at] ^= 1 << bit
                assert damaged(files, content, name).offset <= at
            damaged(files, data[:at], name)
        damaged(files, data + b"\0", name)
        files.contents[name] = bytearray(data)


def test_a_partition_that_is_missing_or_from_another_snapshot_is_detected(
    files: SimulatedFiles,
) -> None:
    (name,) = partitions(files)
    first = bytes(files.contents.pop(name))
    with pytest.raises(CorruptData, match=f"{name} .*the file is missing"):
        load(opened(files))
    save(opened(files), header(index=6), entries(7, 3, b"w"))
    (name,) = partitions(files)
    assert "not the file that the manifest names" in damaged(files, first, name).reason


def manifest(**change: Any) -> bytes:
    """Return a manifest of one database with some fields overridden, and a valid checksum."""
    _, line = encode([Snapshot(header(), (None,))]).splitlines()
    body = json.dumps(json.loads(line) | change).encode() + b"\n"
    return b"nuntwist manifest 1 %08x\n%b" % (crc32(body), body)


PART = {"name": "database-7-0123456789abcdef-00.part", "checksum": 1}


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"{}", "it is not a manifest"),
        (manifest().replace(b" 1 ", b" 3 "), "a newer release wrote it"),
        (manifest(id=8), "it belongs to another database"),
        (manifest(id="7"), "missing or invalid"),
        (manifest(stamp=1 << 64), "missing or invalid"),
        (manifest(index=True), "missing or invalid"),
        (manifest(base_entries=-1), "missing or invalid"),
        (manifest(name="\ud800"), "missing or invalid"),
        (manifest(parts=None), "missing or invalid"),
        (manifest(parts=[]), "missing or invalid"),
        (manifest(parts=[False, {"name": "x"}]), "missing or invalid"),
        # Dropping the snapshot would delete these files, which do not belong to it.
        (manifest(parts=[PART | {"name": "lock"}]), "missing or invalid"),
        (
            manifest(parts=[PART | {"name": PART["name"].replace("7", "8", 1)}]),
            "missing or invalid",
        ),
    ],
)
def test_an_invalid_manifest_is_refused_with_the_reason(
    files: SimulatedFiles, content: bytes, reason: str
) -> None:
    assert reason in damaged(files, content, MANIFEST).reason


@given(st.binary(max_size=60) | st.text(max_size=60).map(str.encode))
def test_arbitrary_bytes_are_not_accepted_as_a_manifest(content: bytes) -> None:
    for data in (content, b"nuntwist manifest 2 %08x\n%b" % (crc32(content), content)):
        if data != encode([]):
            with pytest.raises(CorruptData):
                decode(data, MANIFEST)


# -- the format ----------------------------------------------------------------------------------


def test_the_bytes_of_a_snapshot_match_the_documented_format(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Pin the version: the header names the release, and the last checksum covers the header.
    monkeypatch.setattr("nuntwist.storage.snapshots.stores.disk.__version__", "0.1.0")
    files = SimulatedFiles()
    storage = DiskStorage(files, maybeDeferred, rng=random.Random(1))
    head = SnapshotHeader(7, b"shop", b"newer", 0x1122, Epoch(3, 0xABC), 1, 9, ((8, b"e"),))
    ops = [
        LogEntry(b"value", 3, 0x1121, 0x0102030405060708, SET, 7, b"key"),
        LogEntry(b"", -2, 0x1120, 0x0102030405060707, SET, 7, b"k"),
    ]
    save(storage, head, ops[:1], ops[1:])
    (name,) = partitions(files)
    data = bytes(files.contents[name])
    assert data.startswith(b"NUNDATA\n\1")
    assert b'"index": 4386' in data
    assert data.partition(b"]]}")[2].hex() == (
        "02040000006ca19bc173686f70"
        "032c000000390077a501000000"
        "03000000050000000300000000000000211100000000000008070605040302016b657976616c7565"
        "032500000084d8c03001000000"
        "0100000000000000feffffffffffffff201100000000000007070605040302016b"
        "040c00000075ace425"
        "020000000000000094fd1edc"
    )
    # Release 1.0.0 refuses every format but 1.
    assert files.contents[MANIFEST].startswith(b"nuntwist manifest 2 ")
    assert files.contents[MANIFEST].decode().splitlines()[1] == json.dumps(
        {
            "id": 7,
            "name": "shop",
            "strategy": "newer",
            "index": 0x1122,
            "epoch": [3, 0xABC],
            "stamp": 9,
            "parts": [{"name": name, "checksum": 0xDC1EFD94}],
            "databases": [[8, "e"]],
        }
    )


@given(
    st.integers(0, 2**64 - 1),
    st.text(max_size=20).map(str.encode),
    st.lists(st.tuples(st.binary(max_size=20), st.binary(max_size=50)), max_size=20),
    st.integers(1, 7),
)
def test_random_entries_survive_a_round_trip_through_a_snapshot(
    number: int, name: bytes, pairs: list[tuple[bytes, bytes]], piece: int
) -> None:
    storage = opened(SimulatedFiles())
    ops = [entry(number, key, value, index=index) for index, (key, value) in enumerate(pairs)]
    save(
        storage,
        header(number, name=name),
        *(ops[start : start + piece] for start in range(0, len(ops), piece)),
    )
    assert load(storage) == {number: (header(number, name=name), ops)}
