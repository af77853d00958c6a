"""The manifest, which lists the partition files of snapshots (docs/reference/formats.md).

Partition file names are never reused, so the files of two snapshots cannot be mixed up. Replacing
the manifest switches to the new partitions atomically. On disk each database has its own manifest;
in S3 one manifest lists all databases.

The first line holds the format version and a checksum. Each further line describes one database in
JSON, so that an operator can read it.
"""

import json
import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final
from zlib import crc32

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import Epoch
from nuntwist.errors import CorruptData
from nuntwist.interfaces import SnapshotHeader

FORMAT: Final = 2
"""The format version of manifests. Version 2 added incremental snapshots. A reader of version 1
must refuse them, because it would mistake their tombstones for values."""
KNOWN: Final = "s3.known"
"""The file with the hashes of the manifests in S3 that a data directory has written or read."""
NEWER: Final = "a newer release wrote it"
"""The error reason for a manifest in a newer format. Such a manifest is not damaged, so a repair
must not replace it."""
_END: Final = 1 << 64
"""The exclusive upper bound of the numbers in a manifest, which are unsigned 64-bit integers."""
_FIRST_LINE = re.compile(rb"nuntwist manifest ([0-9]{1,9}) ([0-9a-f]{8})")
_ID: Final = "(0|[1-9][0-9]{0,19})"
MANIFEST = re.compile(rf"database-{_ID}\.manifest")
WRITTEN = re.compile(rf"database-{_ID}-[0-9a-f]{{16}}(-[0-9]{{2,5}}\.part|\.new)")
"""Matches the names of partition files, and of new manifests that are not renamed yet."""


def manifest_name(database_id: int) -> str:
    """The name of the manifest of a database."""
    return f"database-{database_id}.manifest"


@dataclass(frozen=True, slots=True)
class PartitionFile:
    """One partition file of a snapshot.

    :ivar name: the name of the file.
    :ivar checksum: the checksum of the archive in it (:mod:`nuntwist.storage.archive_format`).
    """

    name: str
    checksum: int


Parts = tuple[PartitionFile | None, ...]
"""The partitions of a snapshot, in order; None for one without entries."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The snapshot of a database, as a manifest describes it."""

    header: SnapshotHeader
    parts: Parts

    @property
    def files(self) -> list[str]:
        """The names of its files, the manifest first."""
        return [
            manifest_name(self.header.database_id),
            *(part.name for part in self.parts if part is not None),
        ]

    def saved(self, partitions: int, changed: Collection[int]) -> Parts:
        """Return the partitions that the next snapshot reuses, with None for those it rewrites.

        :param partitions: the number of partitions of the next snapshot.
        :param changed: the partitions to write.
        :raise ValueError: if the next snapshot has fewer partitions.
        """
        if len(self.parts) > partitions:
            raise ValueError("partitions can be reused only by a snapshot with at least as many")
        parts = self.parts + (None,) * (partitions - len(self.parts))
        return tuple(None if at in changed else part for at, part in enumerate(parts))


def encode(snapshots: Iterable[Snapshot]) -> bytes:
    """Encode a manifest."""
    body = b"".join(map(_line, snapshots))
    return b"nuntwist manifest %d %08x\n" % (FORMAT, crc32(body)) + body


def _line(snapshot: Snapshot) -> bytes:
    header = snapshot.header
    fields: dict[str, Any] = {
        "id": header.database_id,
        "name": header.name.decode(),
        "strategy": header.strategy.decode(),
        "index": header.index,
        "epoch": header.epoch,
        "stamp": header.stamp,
        "parts": [
            part and {"name": part.name, "checksum": part.checksum} for part in snapshot.parts
        ],
    }
    if header.base_entries is not None:
        fields["base_entries"] = header.base_entries
    if header.databases is not None:
        fields["databases"] = [[number, name.decode()] for number, name in header.databases]
    return json.dumps(fields, ensure_ascii=False).encode() + b"\n"


def decode(data: bytes, name: str) -> list[Snapshot]:
    """Decode a manifest.

    :param name: for errors.
    :raise CorruptData: if it is damaged, or is not a manifest.
    """
    first, _, body = data.partition(b"\n")
    match = _FIRST_LINE.fullmatch(first)
    if match is None:
        raise CorruptData(name, 0, "it is not a manifest")
    if not 1 <= int(match[1]) <= FORMAT:
        raise CorruptData(name, 0, NEWER)
    if int(match[2], 16) != crc32(body):
        raise CorruptData(name, 0, "it does not match its checksum")
    try:
        return [_snapshot(json.loads(line)) for line in body.splitlines()]
    except ValueError, KeyError, TypeError, AttributeError, RecursionError:
        raise CorruptData(name, 0, "a field is missing or invalid") from None


def read_manifest(files: Files, database_id: int) -> Snapshot:
    """Return the snapshot of a database, or raise OSError or CorruptData."""
    name = manifest_name(database_id)
    with files.open_read(name) as file:
        found = decode(file.read(), name)
    if [snapshot.header.database_id for snapshot in found] != [database_id]:
        raise CorruptData(name, 0, "it belongs to another database")
    return found[0]


def _snapshot(fields: dict[str, Any]) -> Snapshot:
    parts = tuple(
        part and PartitionFile(part["name"], _number(part["checksum"])) for part in fields["parts"]
    )
    listed: list[Any] | None = fields.get("databases")
    header = SnapshotHeader(
        database_id=_number(fields["id"]),
        name=fields["name"].encode(),
        strategy=fields["strategy"].encode(),
        index=_number(fields["index"]),
        epoch=Epoch(*map(_number, fields["epoch"])),
        partitions=len(parts),
        stamp=_number(fields["stamp"]),
        databases=None
        if listed is None
        else tuple((_number(n), name.encode()) for n, name in listed),
        base_entries=_number(fields["base_entries"]) if "base_entries" in fields else None,
    )
    found = Snapshot(header, parts)
    # The listed files are deleted together with the snapshot, so reject any name that is not a
    # partition file of this database.
    names = map(WRITTEN.fullmatch, found.files[1:])
    if not parts or not all(match and int(match[1]) == header.database_id for match in names):
        raise ValueError
    return found


def _number(value: object) -> int:
    if type(value) is not int or not 0 <= value < _END:
        raise ValueError
    return value
