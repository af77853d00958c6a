"""Rewrites an archive for the options ``--as``, ``--pattern`` and ``--missing`` of a restore.

This runs in the CLI, so the node receives only the keys that are wanted.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from secrets import token_hex
from typing import IO

from nuntwist.base.log_entry import LogEntry
from nuntwist.features.backups import validation
from nuntwist.features.backups.credentials import is_credential
from nuntwist.model.database import HAD_RULES_KEY, LIFETIME_PREFIX, RULES_KEY, TOKEN_KEY
from nuntwist.model.file_records import FILE_PREFIX
from nuntwist.model.ranges import Ranges
from nuntwist.storage.archive_format import (
    BLOCK_BYTES,
    ArchiveHead,
    ArchiveReader,
    DatabaseHead,
    archive_of,
)


@dataclass(frozen=True, kw_only=True)
class RestoreSelection:
    """The part of an archive that is restored.

    :ivar names: the wanted databases.
    :ivar ranges: the wanted keys; None for all.
    :ivar new_name: the name under which the only wanted database is restored as a copy, which has
        neither credentials nor rules; None to keep the names.
    """

    names: Sequence[bytes]
    ranges: Ranges | None
    new_name: bytes | None

    def archive(self, head: ArchiveHead, file: IO[bytes]) -> Iterator[bytes]:
        """Return the pieces of the new archive. In each database the TTLs and owners of keys come
        first, as the restore mode ``missing`` requires.

        :param head: the head of the archive in ``file``, which must be seekable.
        :raise CorruptData: if the file is damaged.
        """
        wanted = [database for database in head.databases if database.name in self.names]
        renamed = (replace(database, name=self.new_name or database.name) for database in wanted)
        first_pass = ArchivePass(file)
        second_pass = ArchivePass(file)
        return archive_of(
            ArchiveHead(made=head.made, index=0, release=head.release, databases=tuple(renamed)),
            [self._entries(database.name, first_pass, second_pass) for database in wanted],
        )

    def is_empty(self, head: ArchiveHead, file: IO[bytes]) -> bool:
        """Whether no key is selected. The arguments and errors are those of :meth:`archive`."""
        reading = ArchivePass(file)
        names = [database.name for database in head.databases if database.name in self.names]
        return not any(self._wants(entry.key) for name in names for entry in reading.entries(name))

    def _entries(
        self, name: bytes, first_pass: ArchivePass, second_pass: ArchivePass
    ) -> Iterator[LogEntry]:
        for entry in first_pass.entries(name):
            key = entry.key
            if key.startswith(LIFETIME_PREFIX) and self._wants(key.removeprefix(LIFETIME_PREFIX)):
                yield entry
        if self.new_name is not None:
            # Give the copy a stored token that is not a valid hash, so that nobody can log in with
            # it. The value must still be random: if the admin adds access rules to the copy, it is
            # used to sign the tokens of anonymous users.
            yield validation.entry(TOKEN_KEY, token_hex(32).encode(), 0)
        for entry in second_pass.entries(name):
            key = entry.key
            if self.new_name is not None and key in (RULES_KEY, HAD_RULES_KEY):
                yield validation.entry(HAD_RULES_KEY, b"true", 0)
            elif key.startswith(FILE_PREFIX):
                # A later step drops the records of the files that no selected key has.
                yield entry
            elif not key.startswith(LIFETIME_PREFIX) and self._wants(key):
                yield entry

    def _wants(self, key: bytes) -> bool:
        if self.new_name is not None and is_credential(key):
            return False
        return self.ranges is None or any(low <= key < high for low, high in self.ranges)


class ArchivePass:
    """Reads an archive once from its start. Several passes can share a file.

    :param label: the name of the archive in errors.
    """

    def __init__(self, file: IO[bytes], label: str = "the backup") -> None:
        self.pieces = self._read(file, label)
        self._name: bytes | None = None

    def entries(self, name: bytes) -> Iterator[LogEntry]:
        """Return the entries of a database. Databases must be asked for in the archive's order."""
        for piece in self.pieces:
            is_wanted = self._name == name
            if isinstance(piece, DatabaseHead):
                self._name = piece.name
                if is_wanted:
                    return
            elif is_wanted and isinstance(piece, list):
                yield from piece

    @staticmethod
    def _read(file: IO[bytes], label: str) -> Iterator[ArchiveHead | DatabaseHead | list[LogEntry]]:
        reader = ArchiveReader(label)
        offset = file.seek(0)
        while data := file.read(BLOCK_BYTES):
            offset += len(data)
            yield from reader.feed(data)
            file.seek(offset)
        reader.finish()
