"""The interface of a file store. A folder and a bucket have the same layout::

DATABASE/ID              a complete object, which never changes
DATABASE/unfinished/ID…  what has arrived of an upload
owner.marker             names the deployment that may delete from the store
"""

import builtins
import re
from hashlib import sha256
from typing import Final, Protocol

from nuntwist.errors import StorageUnavailable
from nuntwist.model.file_records import FILE_ID

OWNER_MARKER: Final = "owner.marker"
"""The path of the marker within its store."""
UNFINISHED: Final = "unfinished"
BLOCK_BYTES: Final = 1 << 20
"""S3 stages an upload in blocks of this size, and rewrites a block for each chunk within it."""


class UploadRestarted(StorageUnavailable):
    """The store works, but has lost an unfinished upload, as when its client cancels it."""


class NoRoom(StorageUnavailable):
    """The bytes would take the disk below its floor of free space."""


class MissingObject(StorageUnavailable):
    """There is no complete object with this id."""


class FileStore(Protocol):
    """Immutable objects, by the name of their database and their id.

    Threads and processes may call the methods at the same time. All raise StorageUnavailable.

    :ivar location: the folder or the URI, for messages.
    :ivar read_bytes: how many bytes a download should read at a time.
    """

    location: str
    read_bytes: int

    def size(self, database: bytes, file_id: str) -> int | None:
        """Return the size of an object; None unless it is complete."""

    def read(self, database: bytes, file_id: str, offset: int, length: int) -> bytes:
        """Read ``length`` bytes of an object, or fewer at its end.

        :raise MissingObject: if it is not complete.
        """

    def append(self, database: bytes, file_id: str, offset: int, data: bytes, size: int) -> int:
        """Store a chunk of an object of ``size`` bytes, unless the object is complete already.

        :return: the offset of the next chunk, which is lower than ``offset`` if earlier bytes turn
            out to be missing. It equals ``size`` only if the object is complete and durable.
        :raise NoRoom: see :meth:`check_room`.
        """

    def list(self, database: bytes, after: str = "", limit: int = 1000) -> builtins.list[str]:
        """Return the sorted ids of the first ``limit`` complete objects that follow ``after``."""

    def delete(self, database: bytes, file_id: str) -> None:
        """Delete whatever exists of an object, complete or not."""

    def progress(self, database: bytes) -> dict[str, float]:
        """Return, by the id of each incomplete object, a number that changes as chunks arrive."""

    def remove_unfinished(self, database: bytes, before_seconds: float) -> None:
        """Delete what unfinished uploads have written before a time, in seconds since 1970."""

    def read_marker(self) -> bytes | None:
        """Return the content of the marker; None if there is none."""

    def write_marker(self, data: bytes) -> None:
        """Replace the marker atomically and durably."""

    def room(self) -> int | None:
        """Return how many more bytes fit; None for no limit. The reactor may call this."""

    def check_room(self, size: int) -> None:
        """Raise NoRoom if ``size`` more bytes do not fit. This is fast enough for the reactor."""

    def close(self) -> None:
        """Close any connections."""


def folder_name(database: bytes) -> str:
    """Return a name that is unique and valid on any file system, even one that ignores case."""
    plain = re.sub(rb"[^a-z0-9_-]", b"_", database.lower())[:64]
    if plain and plain == database:
        return plain.decode()
    return f"{plain.decode()}.{sha256(database).hexdigest()[:32]}"


def object_name(database: bytes, file_id: str) -> str:
    """Return the path of a complete object within its store.

    :raise ValueError: if the id is malformed.
    """
    if not FILE_ID.fullmatch(file_id):
        raise ValueError(f"{file_id!r:.80} is not the id of a file")
    return f"{folder_name(database)}/{file_id}"


def unfinished_name(database: bytes, file_id: str) -> str:
    """Return the path of an unfinished upload within its store."""
    return object_name(database, file_id).replace("/", f"/{UNFINISHED}/")
