"""Fuzz targets for snapshots. Partition files are archives, which ``archive`` fuzzes."""

from twisted.internet.defer import execute

from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import CorruptData, StartError
from nuntwist.interfaces import SnapshotHeader
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import decode, encode, manifest_name
from tests.fuzz.target import tried, unbundle

NUMBER = 7
U64 = 1 << 64


def manifest(data: bytes) -> None:
    """Check that a manifest with invalid fields counts as corrupt, despite a valid checksum."""
    for one in tried(CorruptData, decode, data, "a test") or ():
        header = one.header
        numbers = [header.database_id, header.index, *header.epoch, header.stamp]
        numbers += [part.checksum for part in one.parts if part is not None]
        numbers += [number for number, _ in header.databases or ()]
        assert all(type(number) is int and 0 <= number < U64 for number in numbers)
        assert header.partitions == len(one.parts) > 0
        assert decode(encode([one]), "a test") == [one]


def files(data: bytes) -> None:
    """Load a manifest and a partition file from disk, as a node does at startup."""
    head, part = unbundle(data, 2)
    there = MemoryFiles()
    there.contents[manifest_name(NUMBER)] = bytearray(head)
    there.contents["lock"] = bytearray()
    for one in tried(CorruptData, decode, head, "a test") or ():
        there.contents |= {name: bytearray(part) for name in one.files[1:]}
    storage = DiskStorage(there, execute)
    headers: list[SnapshotHeader] = []
    ops: list[LogEntry] = []
    failed: list[BaseException] = []

    def note(reason: object) -> None:
        failed.append(reason.value)  # type: ignore[attr-defined]

    if tried((CorruptData, StartError), lambda: storage.open() or True) is None:
        return
    storage.load(headers.append, ops.extend).addErrback(note)
    assert all(isinstance(one, CorruptData | StartError) for one in failed)
    if not failed:
        assert all(op.database_id == NUMBER for op in ops)
    storage.tidy()
    storage.drop(NUMBER)
    assert "lock" in there.contents, "what is no snapshot was removed"
