"""A file store in a folder, which is created by the first write.

An upload is written to one file, under a lock that workers share, and renamed when it is complete.
Each chunk is flushed before it is acknowledged, so a client never resumes behind bytes that a loss
of power has destroyed, and the log never waits for one large flush.
"""

import builtins
import fcntl
import heapq
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from nuntwist.base.flushing import flush_to_disk, sync_directory
from nuntwist.errors import StorageUnavailable
from nuntwist.features.files.stores.base import (
    OWNER_MARKER,
    UNFINISHED,
    MissingObject,
    NoRoom,
    folder_name,
    object_name,
    unfinished_name,
)
from nuntwist.model.file_records import FILE_ID
from nuntwist.storage.data_directory import DiskFiles, make_directory, replace_durably

MIN_FREE_BYTES: Final = 1 << 30
"""Files leave this much of the disk to the log and the snapshots, or a quarter of a small disk."""


class FolderStore:
    """A :class:`~nuntwist.features.files.stores.base.FileStore` in the folder ``location``."""

    read_bytes = 256 << 10

    def __init__(self, location: str) -> None:
        self.location = os.path.abspath(location)
        self._root = Path(self.location)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            path = error.filename or self.location
            raise StorageUnavailable(f"{path} cannot be used: {error.strerror}") from None

    def size(self, database: bytes, file_id: str) -> int | None:
        with self._errors(), suppress(FileNotFoundError):
            return (self._root / object_name(database, file_id)).stat().st_size
        return None

    def read(self, database: bytes, file_id: str, offset: int, length: int) -> bytes:
        path = self._root / object_name(database, file_id)
        with self._errors(), suppress(FileNotFoundError), path.open("rb") as file:
            file.seek(offset)
            return file.read(length)
        raise MissingObject(f"{path} is missing")

    def append(self, database: bytes, file_id: str, offset: int, data: bytes, size: int) -> int:
        complete = self._root / object_name(database, file_id)
        unfinished = self._root / unfinished_name(database, file_id)
        with self._errors():
            make_directory(unfinished.parent)
            with open(os.open(unfinished, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                # The previous holder of the lock may have renamed the very file that is open here.
                if complete.exists():
                    unfinished.unlink(missing_ok=True)
                else:
                    stored = file.seek(0, os.SEEK_END)
                    if offset > stored:
                        return stored
                    if data:
                        self.check_room(len(data))
                    file.seek(offset)
                    file.write(data)
                    file.flush()
                    flush_to_disk(file.fileno())
                    if offset + len(data) < size:
                        return offset + len(data)
                    if not os.path.samestat(unfinished.stat(), os.fstat(file.fileno())):
                        # The upload was deleted and begun again meanwhile.
                        raise StorageUnavailable(f"{unfinished} was replaced during a write")
                    unfinished.rename(complete)
            # A repeated chunk flushes too, because a crash may have followed the rename.
            sync_directory(str(complete.parent))
        return size

    def path(self, database: bytes, file_id: str) -> Path:
        """Return the path of a complete object."""
        return self._root / object_name(database, file_id)

    def link(self, database: bytes, file_id: str, source: Path) -> bool:
        """Make an object a hard link to a file; return False if that is not possible.

        An existing object is replaced by a rename, so other links to it do not change.
        """
        complete = self.path(database, file_id)
        unfinished = self._root / unfinished_name(database, file_id)
        with self._errors():
            make_directory(unfinished.parent)
            unfinished.unlink(missing_ok=True)
            try:
                os.link(source, unfinished)
            except OSError:
                return False
            with unfinished.open("rb") as file:
                flush_to_disk(file.fileno())
            unfinished.rename(complete)
            # A rename does nothing if both names are links to the same file.
            unfinished.unlink(missing_ok=True)
            sync_directory(str(complete.parent))
        return True

    def list(self, database: bytes, after: str = "", limit: int = 1000) -> builtins.list[str]:
        with self._errors():
            ids = _ids_in(self._root / folder_name(database))
            return heapq.nsmallest(limit, (file_id for file_id in ids if file_id > after))

    def delete(self, database: bytes, file_id: str) -> None:
        with self._errors():
            (self._root / unfinished_name(database, file_id)).unlink(missing_ok=True)
            (self._root / object_name(database, file_id)).unlink(missing_ok=True)

    def progress(self, database: bytes) -> dict[str, float]:
        folder = self._root / folder_name(database) / UNFINISHED
        sizes: dict[str, float] = {}
        with self._errors():
            for file_id in _ids_in(folder):
                with suppress(FileNotFoundError):
                    sizes[file_id] = (folder / file_id).stat().st_size
        return sizes

    def remove_unfinished(self, database: bytes, before_seconds: float) -> None:
        folder = self._root / folder_name(database) / UNFINISHED
        with self._errors():
            for file_id in _ids_in(folder):
                with suppress(FileNotFoundError):
                    if (folder / file_id).stat().st_mtime < before_seconds:
                        (folder / file_id).unlink()

    def read_marker(self) -> bytes | None:
        with self._errors(), suppress(FileNotFoundError):
            return (self._root / OWNER_MARKER).read_bytes()
        return None

    def write_marker(self, data: bytes) -> None:
        with self._errors():
            make_directory(self._root)
            replace_durably(DiskFiles(self.location, create=False), OWNER_MARKER, data)

    def room(self) -> int:
        with self._errors():
            existing = next(path for path in (self._root, *self._root.parents) if path.exists())
            disk = shutil.disk_usage(existing)
        return disk.free - min(MIN_FREE_BYTES, disk.total // 4)

    def check_room(self, size: int) -> None:
        if size > (room := self.room()):
            raise NoRoom(f"{self.location} has room for {max(room, 0):,} more bytes, not {size:,}")

    def close(self) -> None:
        """Do nothing, because no file stays open between calls."""


def _ids_in(folder: Path) -> Iterator[str]:
    with suppress(FileNotFoundError), os.scandir(folder) as entries:
        yield from (entry.name for entry in entries if FILE_ID.fullmatch(entry.name))
