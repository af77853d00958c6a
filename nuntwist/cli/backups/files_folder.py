"""The folder in which the backups of one directory, or of one prefix in S3, share their objects.

It is a file store. Ids are random and objects immutable, so the folder ignores database names.
A folder inside the data directory only stages a backup, so it has hard links instead of copies.
"""

import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from secrets import token_hex
from typing import Final

from nuntwist.cli.backups.archive_files import (
    S3,
    archives_beside,
    reading,
    refuse_s3_credentials,
    s3_settings,
)
from nuntwist.cli.output import remark, shown
from nuntwist.cli.text_input import STANDARD
from nuntwist.errors import StorageUnavailable
from nuntwist.features.backups.references import Reference, References
from nuntwist.features.backups.selection import ArchivePass
from nuntwist.features.files.checksum import Checksum
from nuntwist.features.files.stores import FileStore, FolderStore, open_store
from nuntwist.settings import Settings

FOLDER_NAME: Final = "nun-backup-files"
LOCK_SECONDS: Final = 600
"""A lock that has not been renewed for this long was left by a process that was killed."""
READ_BYTES: Final = 1 << 20
LISTED_AT_ONCE: Final = 100_000
_OBJECTS: Final = b"objects"
_LOCKS: Final = b"locks"


def is_intact(
    file: Reference,
    read: Callable[[Reference, int], bytes | None],
    keep_alive: Callable[[], object],
) -> bool:
    """Whether an object has the checksum of its record. Without a checksum, nothing is read.

    :param read: returns the chunk at an offset.
    :param keep_alive: is called before each chunk.
    """
    if not file.record.checksum:
        return True
    checksum = Checksum()
    while checksum.length < file.record.size:
        keep_alive()
        data = read(file, checksum.length)
        if not data:
            return False
        checksum = checksum.extended(data)
    return checksum.text == file.record.checksum


class FilesFolder:
    """The objects of backups, in a directory or at ``s3://BUCKET/PREFIX``."""

    def __init__(self, location: str) -> None:
        refuse_s3_credentials(location)
        self.location = location
        self._lock = ""

    @classmethod
    def of(cls, archive: str, chosen: str | None = None) -> FilesFolder | None:
        """Return the chosen folder, or else the one beside an archive; None for a pipe."""
        if chosen is not None:
            return cls(chosen)
        if archive == STANDARD:
            return None
        path = archive if archive.startswith(S3) else os.path.realpath(archive)
        return cls(f"{path.rpartition('/')[0]}/{FOLDER_NAME}")

    @cached_property
    def _store(self) -> FileStore:
        url, key_id, secret_key = s3_settings()
        settings = Settings(s3_api_url=url, s3_key_id=key_id, s3_secret_key=secret_key)
        return open_store(self.location, settings)

    @cached_property
    def node_store(self) -> FolderStore | None:
        """The folder of the node's objects, if this folder is inside ``NUN_DBS_DIR``."""
        data = os.environ.get("NUN_DBS_DIR", "")
        location = Settings(dbs_dir=data, files=os.environ.get("NUN_FILES", "")).files_location
        if not data or location.startswith(S3) or self.location.startswith(S3):
            return None
        is_inside = Path(self.location).resolve().is_relative_to(Path(data).resolve())
        return FolderStore(location) if is_inside else None

    def reuse(self, file: Reference, keep_alive: Callable[[], None]) -> bool:
        """Keep an intact object, or link the node's; return False if a copy is needed."""
        if self.location.startswith(S3):
            # S3 verifies what it stores, and each backup would download all files again.
            return self.has(file)
        if self.has_intact(file, keep_alive):
            return True
        if self.node_store is None:
            return False
        source = self.node_store.path(file.database, file.file_id)
        is_linked = FolderStore(self.location).link(_OBJECTS, file.file_id, source)
        return is_linked and self.has_intact(file, keep_alive)

    def link_to_node(self, file: Reference) -> None:
        """Replace the node's object by a hard link, if that is possible and this one is intact."""
        if self.node_store is None:
            return
        is_stored = self.node_store.size(file.database, file.file_id) == file.record.size
        if is_stored and not file.record.checksum:
            # Nothing shows that this object is better than the node's.
            return
        if self.has_intact(file):
            source = FolderStore(self.location).path(_OBJECTS, file.file_id)
            self.node_store.link(file.database, file.file_id, source)

    def make_room(self, size: int) -> None:
        """Delete partial copies, and raise NoRoom unless ``size`` more bytes fit."""
        if size:
            self.remove_unfinished()
            self._store.check_room(size)

    def remove_unfinished(self) -> None:
        """Delete partial copies. The folder must be locked."""
        self._store.remove_unfinished(_OBJECTS, time.time())

    def has(self, file: Reference) -> bool:
        """Whether the folder has the object of a file, with the right size."""
        return self._store.size(_OBJECTS, file.file_id) == file.record.size

    def has_intact(self, file: Reference, keep_alive: Callable[[], object] = lambda: None) -> bool:
        """Whether the folder has the object of a file, with the right size and checksum."""
        return self.has(file) and is_intact(file, self.read, keep_alive)

    def read(self, file: Reference, offset: int) -> bytes:
        """Return the chunk at an offset of an object that the folder has."""
        length = min(READ_BYTES, file.record.size - offset)
        return self._store.read(_OBJECTS, file.file_id, offset, length) if length else b""

    def write(self, file: Reference, offset: int, data: bytes) -> int:
        """Store a chunk, and return the offset of the next one."""
        if not offset:
            # Discard a damaged copy, because the store would not replace it.
            self._store.delete(_OBJECTS, file.file_id)
        return self._store.append(_OBJECTS, file.file_id, offset, data, file.record.size)

    @contextmanager
    def locked(self, keep_alive: Callable[[], None]) -> Iterator[None]:
        """Exclude other backups, which would prune the objects of an unfinished one.

        S3 has no locks, so each process adds an empty object and proceeds if it sees no other.

        :param keep_alive: is called regularly while this waits.
        """
        try:
            if not self._try_lock():
                remark(f"Waiting for another backup that uses {shown(self.location)}.")
                while not self._try_lock():
                    keep_alive()
                    time.sleep(random.uniform(1.0, 3.0))
            yield
        finally:
            # A lock that cannot be removed expires.
            with suppress(StorageUnavailable):
                self._unlock()

    def renew_lock(self) -> None:
        """Extend the lock, if this process has it."""
        if previous := self._lock:
            self._add_lock()
            self._store.delete(_LOCKS, previous)

    def _add_lock(self) -> None:
        self._lock = f"{int(time.time()):016x}{token_hex(8)}"
        self._store.append(_LOCKS, self._lock, 0, b"", 0)

    def _unlock(self) -> None:
        if self._lock:
            self._store.delete(_LOCKS, self._lock)
            self._lock = ""

    def _try_lock(self) -> bool:
        # List twice, because one listing can miss a lock that is being renewed.
        self._add_lock()
        for lock in {*self._store.list(_LOCKS), *self._store.list(_LOCKS)} - {self._lock}:
            if time.time() - int(lock[:16], 16) < LOCK_SECONDS:
                self._unlock()
                return False
            self._store.delete(_LOCKS, lock)
        return True

    def prune(self, archive: str, files: list[Reference], keep_alive: Callable[[], None]) -> None:
        """Delete the objects that no backup beside the folder names. The folder must be locked.

        :param archive: the newest backup.
        :param files: the files that it names.
        :raise NodeError: if a backup cannot be read; no object is deleted then.
        """
        unused: set[str] = set()
        after = ""
        while file_ids := self._store.list(_OBJECTS, after, LISTED_AT_ONCE):
            keep_alive()
            unused.update(file_ids)
            after = file_ids[-1]
        unused.difference_update(file.file_id for file in files)
        for name in archives_beside(archive):
            if not unused:
                return
            references = References()
            with reading(name) as other:
                for piece in ArchivePass(other, shown(name)).pieces:
                    keep_alive()
                    references.add(piece)
            unused.difference_update(file.file_id for file in references.used())
        for file_id in unused:
            keep_alive()
            self._store.delete(_OBJECTS, file_id)
