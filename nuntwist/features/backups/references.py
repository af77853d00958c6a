"""Finds the files that the keys of an archive have, and prepares their records for a restore.

This runs in the CLI. An archive has the records of files, in any order, but not their objects.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import IO, NamedTuple

from msgspec import MsgspecError, json, structs

from nuntwist.base.log_entry import LogEntry
from nuntwist.features.backups import validation
from nuntwist.features.backups.selection import ArchivePass
from nuntwist.model.file_records import (
    FILE_ID,
    FILE_PREFIX,
    FileRecord,
    named_file,
    record_key,
    with_file,
)
from nuntwist.storage.archive_format import ArchiveHead, DatabaseHead, Piece, archive_of


class Reference(NamedTuple):
    """The file of a key in an archive."""

    database: bytes
    file_id: str
    record: FileRecord


def portable_record(entry: LogEntry) -> tuple[str, FileRecord] | None:
    """Return the id and the record in an entry, without the uploader's address and the sweep's
    mark. Return None if the entry is invalid, or if no key has ever had the object."""
    file_id = entry.key.removeprefix(FILE_PREFIX).decode("ascii", "replace")
    with suppress(MsgspecError, ValueError, RecursionError):
        record = json.decode(entry.value or b"", type=FileRecord)
        if FILE_ID.fullmatch(file_id) and record.key and not record.expires:
            return file_id, structs.replace(record, address="", unreferenced_since=0)
    return None


class References:
    """Collects the files of an archive while it is read.

    :ivar head: the head of the archive, once it has been read.
    :ivar records: all records of used receipts, including those that no key refers to any more.
    """

    head: ArchiveHead

    def __init__(self) -> None:
        self.records: list[Reference] = []
        self._database = b""
        self._named: dict[tuple[bytes, bytes], str] = {}

    @classmethod
    def of(cls, file: IO[bytes]) -> References:
        """Read a whole archive.

        :raise CorruptData: if it is damaged.
        """
        references = cls()
        for piece in ArchivePass(file).pieces:
            references.add(piece)
        return references

    def add(self, piece: Piece) -> None:
        """Process the next piece of the archive."""
        if isinstance(piece, ArchiveHead):
            self.head = piece
        elif isinstance(piece, DatabaseHead):
            self._database = piece.name
        else:
            for entry in piece:
                value = entry.value or b""
                if entry.key.startswith(FILE_PREFIX):
                    if found := portable_record(entry):
                        self.records.append(Reference(self._database, *found))
                elif b'"file"' in value and (file_id := named_file(value)):
                    self._named[self._database, entry.key] = file_id

    def used(self, names: Collection[str] = ()) -> list[Reference]:
        """Return the files that keys have, in the named databases or else in all."""
        return [
            file
            for file in self.records
            if self._named.get((file.database, file.record.key.encode())) == file.file_id
            and (not names or file.database.decode() in names)
        ]


def with_records_first(
    head: ArchiveHead,
    archive: IO[bytes],
    files: Sequence[Reference],
    missing: Collection[Reference],
) -> Iterator[bytes]:
    """Rewrite an archive so that even an interrupted merge stores no key without its record.

    :param files: the files whose records are wanted.
    :param missing: those among them whose objects are lost. Their keys get ``file: null``.
    """
    reading = ArchivePass(archive)

    def rewritten(name: bytes) -> Iterator[LogEntry]:
        lost = {file.record.key.encode(): file.file_id for file in missing if file.database == name}
        for file in files:
            if file.database == name and file.record.key.encode() not in lost:
                yield validation.entry(record_key(file.file_id), file.record.encode(), 0)
        for entry in reading.entries(name):
            value = entry.value or b""
            if entry.key in lost and named_file(value) == lost[entry.key]:
                yield structs.replace(entry, value=with_file(value, None))
            elif not entry.key.startswith(FILE_PREFIX):
                yield entry

    return archive_of(head, [rewritten(database.name) for database in head.databases])
