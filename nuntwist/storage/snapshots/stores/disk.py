"""Stores snapshots in files: for each database its partitions and a manifest
(:mod:`nuntwist.storage.snapshots.stores.manifest`).

New partition files and the new manifest are written beside the old ones, and flushed in a thread.
The new manifest then atomically replaces the old one. After a crash, either the old or the new
snapshot is complete, and the next start removes the files that no manifest lists.

With ``NUN_STORAGE_STRATEGY=s3``, the files are also copied to a bucket after each round of
snapshots (:mod:`nuntwist.storage.snapshots.stores.s3`).
"""

import os
import random
from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, DeferredLock, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.base.file_access import Files, Handle, InThread
from nuntwist.base.log_entry import ADMIN_ID, LogEntry
from nuntwist.base.version import __version__
from nuntwist.errors import CorruptData, StartError, StorageUnavailable
from nuntwist.interfaces import ISnapshotWriter, IStorage, SnapshotHeader
from nuntwist.storage.archive_format import ArchiveHead, ArchiveReader, ArchiveWriter, DatabaseHead
from nuntwist.storage.data_directory import WriteBack, pieces_of, write_all
from nuntwist.storage.snapshots.stores.manifest import (
    MANIFEST,
    WRITTEN,
    PartitionFile,
    Parts,
    Snapshot,
    encode,
    manifest_name,
    read_manifest,
)

if TYPE_CHECKING:
    # Import this for type checking only; it loads boto3, which takes half a second.
    from nuntwist.storage.snapshots.stores.s3 import BucketCopy


@implementer(IStorage)
class DiskStorage:
    """The snapshots of a node in its data directory.

    :param files: the directory.
    :param in_thread: runs a function in a thread and returns a Deferred of its result.
    :param copy: the copy in S3; None if there is none.
    :param rng: the random generator for file names.
    :ivar snapshots: the current snapshots, by database id.
    :ivar dropped: the manifest files of dropped databases, which may still exist on the disk.
    :ivar changing: a lock that is held while a manifest is replaced or removed.
    """

    _logger = Logger()

    def __init__(
        self,
        files: Files,
        in_thread: InThread,
        copy: "BucketCopy | None" = None,  # noqa: UP037  # Sphinx evaluates annotations.
        rng: random.Random | None = None,
    ) -> None:
        self.files = files
        self.in_thread = in_thread
        self.copy = copy
        self.snapshots: dict[int, Snapshot] = {}
        self.held: dict[int, SnapshotHeader] = {}
        self.dropped: set[str] = set()
        self.changing = DeferredLock()
        self._rng = random.SystemRandom() if rng is None else rng

    # -- opening and reading -------------------------------------------------------------------

    def open(self) -> None:
        """Read the manifests."""
        try:
            if self.copy is not None:
                self.copy.open(manifest_name(ADMIN_ID) not in self.files.names())
            numbers = [int(m[1]) for m in map(MANIFEST.fullmatch, self.files.names()) if m]
            self.snapshots = {
                number: read_manifest(self.files, number) for number in sorted(numbers)
            }
        except OSError as error:
            raise _cannot_read(error) from None
        self.held = {number: snapshot.header for number, snapshot in self.snapshots.items()}

    def load(
        self,
        database: Callable[[SnapshotHeader], None],
        entries: Callable[[Sequence[LogEntry]], None],
    ) -> Deferred[None]:
        """Load all snapshots in the order of their database ids, so that a database is loaded after
        a dropped one of the same name."""
        stamps: dict[int, int] = {}
        try:
            for number, snapshot in sorted(self.snapshots.items()):
                database(snapshot.header)
                for part in filter(None, snapshot.parts):
                    self._load(part, ArchiveReader(part.name, number, stamps), entries)
        except CorruptData:
            return fail()
        except OSError as error:
            return fail(_cannot_read(error))
        return succeed(None)

    def _load(
        self,
        part: PartitionFile,
        reader: ArchiveReader,
        entries: Callable[[Sequence[LogEntry]], None],
    ) -> None:
        try:
            for data in pieces_of(self.files, part.name, 0):
                for piece in reader.feed(data):
                    if isinstance(piece, list):
                        entries(piece)
        except FileNotFoundError:
            raise CorruptData(part.name, 0, "the file is missing") from None
        reader.finish(part.checksum)

    def tidy(self) -> Deferred[None]:
        """Remove the snapshot files that no manifest lists."""
        needed = self._needed()
        left = [n for n in self.files.names() if WRITTEN.fullmatch(n) and n not in needed]
        if not left:
            return succeed(None)
        self._logger.info("removing {count} files of unfinished snapshots", count=len(left))

        def remove() -> None:
            # Flush the directory first, or a crash could bring back an old manifest that needs
            # these files.
            self.files.sync_names()
            self._remove_all(left)

        return self.in_thread(remove).addErrback(self._not_removed)

    def deleted_files(self) -> Deferred[list[str]]:
        """Find the snapshot files that another process has deleted, in a thread.

        :return: fires with their names, or with an empty list if the directory cannot be read.
        """

        def missing() -> list[str]:
            with suppress(OSError):
                return sorted(self._needed().difference(self.files.names()))
            return []

        return self.changing.run(self.in_thread, missing)

    def _needed(self) -> set[str]:
        return {name for snapshot in self.snapshots.values() for name in snapshot.files}

    # -- writing -------------------------------------------------------------------------------

    def begin(self, header: SnapshotHeader, changed: Collection[int] | None) -> ISnapshotWriter:
        """Begin a snapshot that rewrites the ``changed`` partitions, or all if that is None."""
        parts: Parts = (None,) * header.partitions
        if changed is not None:
            if header.database_id not in self.snapshots:
                raise ValueError("there is no snapshot whose partitions could be reused")
            parts = self.snapshots[header.database_id].saved(header.partitions, changed)
        # Use a random name, because the files of a failed attempt may still exist.
        name = f"database-{header.database_id}-{self._rng.getrandbits(64):016x}"
        return _DiskWriter(self, name, Snapshot(header, parts))

    @property
    def has_remote_copy(self) -> bool:
        """Whether :meth:`finish_round` uploads the snapshots."""
        return self.copy is not None and self.copy.target is not None

    def finish_round(self) -> Deferred[None]:
        """Upload the snapshots to S3, if S3 is configured and its copy is out of date."""
        if self.copy is None:
            return succeed(None)
        return self.in_thread(self.copy.store, tuple(self.snapshots.values()))

    def drop(self, database_id: int) -> Deferred[None]:
        """Remove the snapshot of a database, in a thread; the manifest is removed first."""
        return self.changing.run(self._drop, database_id)

    def _drop(self, number: int) -> Deferred[None]:
        self.held.pop(number, None)
        if (gone := self.snapshots.pop(number, None)) is None:
            return succeed(None)
        self.dropped.add(manifest_name(number))
        return self.remove(gone.files)

    def replace_manifest(self, new: str, number: int) -> None:
        """Rename a file to be the manifest of a database. This blocks.

        The manifests of dropped databases are deleted first. If they were left after a full sync,
        recovery could not tell that they belong to the replaced data, and would load them.

        :raise OSError: if it failed.
        """
        self._remove_all(sorted(self.dropped))
        self.dropped.clear()
        self.files.rename(new, manifest_name(number))

    def remove(self, names: Sequence[str]) -> Deferred[None]:
        """Remove files of an old snapshot, in a thread; a failure is logged."""
        return self.in_thread(self._remove_all, names).addErrback(self._not_removed)

    def _remove_all(self, names: Sequence[str]) -> None:
        for name in names:
            with suppress(FileNotFoundError):
                self.files.remove(name)

    def _not_removed(self, reason: Failure) -> None:
        reason.trap(OSError)
        self._logger.error(
            "a file of an old snapshot could not be removed; the next start tries again: {error}",
            error=str(reason.value),
        )

    def begin_stop(self, seconds: Callable[[], float]) -> None:
        """From now on, give up on a silent bucket. ``seconds`` returns the monotonic time."""
        if self.copy is not None and self.copy.target is not None:
            self.copy.target.begin_stop(seconds)

    def close(self) -> None:
        """Close the connections to S3. The storage keeps no local files open."""
        if self.copy is not None:
            self.copy.close()


def disk_storage_of(storage: IStorage) -> DiskStorage | None:
    """Return a storage as a ``DiskStorage``, also if a plugin has made it; None if it is none."""
    unwrapped = getattr(storage, "original", storage)
    return unwrapped if isinstance(unwrapped, DiskStorage) else None


def _cannot_read(error: OSError) -> StartError:
    name = os.path.basename(error.filename or "")
    what = f"snapshot file {name}" if name else "snapshots"
    return StartError(f"The {what} cannot be read: {error.strerror}.")


@implementer(ISnapshotWriter)
class _DiskWriter:
    """Writes one snapshot.

    :param name: the common prefix of its file names.
    :param new: the new snapshot, with the reused partitions filled in and None for the others.
    """

    def __init__(self, storage: DiskStorage, name: str, new: Snapshot) -> None:
        self._storage = storage
        self._name = name
        self._new = new
        self._before = storage.snapshots.get(new.header.database_id)
        self._written: dict[int, tuple[Handle, ArchiveWriter, WriteBack]] = {}
        self._failed: StorageUnavailable | None = None

    def write(self, partition: int, entries: Sequence[LogEntry]) -> None:
        """Append a block to the file of a partition; the first block creates the file."""
        try:
            if partition not in self._written:
                self._create(partition)
            file, writer, write_back = self._written[partition]
            write_all(file, writer.entries(entries))
            write_back.grown(file, file.size)
        except OSError as error:
            self._failed = _unavailable(error)
            raise self._failed from None

    def _file_name(self, partition: int) -> str:
        return f"{self._name}-{partition:02d}.part"

    def _create(self, partition: int) -> None:
        file = self._storage.files.create(self._file_name(partition))
        writer = ArchiveWriter()
        self._written[partition] = file, writer, WriteBack(self._storage.in_thread)
        header = self._new.header
        database = DatabaseHead(header.name, header.strategy)
        head = ArchiveHead("", header.index, f"nuntwist {__version__}", (database,))
        write_all(file, writer.begin(head) + writer.database(database))

    def commit(self) -> Deferred[None]:
        """Flush the files, then replace the manifest."""
        return Deferred.fromCoroutine(self._commit())

    async def _commit(self) -> None:
        try:
            if self._failed is not None:
                raise self._failed
            await self._storage.in_thread(self._flush)
            await self._storage.changing.run(self._replace)
        except (OSError, StorageUnavailable) as error:
            self.abort()
            raise _unavailable(error) from None

    def _flush(self) -> None:
        files = self._storage.files
        parts = list(self._new.parts)
        for partition, (file, writer, _) in self._written.items():
            _finish(file, writer.end())
            parts[partition] = PartitionFile(self._file_name(partition), writer.checksum)
        self._new = Snapshot(self._new.header, tuple(parts))
        _finish(files.create(self._name + ".new"), encode([self._new]))
        files.sync_names()

    async def _replace(self) -> None:
        storage = self._storage
        number = self._new.header.database_id
        if storage.snapshots.get(number) is not self._before:
            # Dropping the database deleted the partitions that this snapshot reuses.
            raise StorageUnavailable("the database was dropped meanwhile")
        # From here on, the manifest may be replaced even if an error is reported, so `abort` must
        # not delete the partitions. If no manifest lists them, the next start removes them.
        self._written = {}
        await storage.in_thread(storage.replace_manifest, self._name + ".new", number)
        storage.snapshots[number] = self._new
        storage.held[number] = self._new.header
        if self._before is not None:
            await storage.remove(sorted({*self._before.files} - {*self._new.files}))

    def abort(self) -> None:
        """Remove the files. If that fails, the next start removes them."""
        written, self._written = self._written, {}
        for file, _, _ in written.values():
            # `close` can report an error of an earlier write, which no longer matters.
            with suppress(OSError):
                file.close()
        for name in (self._name + ".new", *map(self._file_name, written)):
            with suppress(OSError):
                self._storage.files.remove(name)


def _finish(file: Handle, data: bytes) -> None:
    with closing(file):
        write_all(file, data)
        file.sync()


def _unavailable(error: OSError | StorageUnavailable) -> StorageUnavailable:
    return StorageUnavailable(getattr(error, "strerror", None) or str(error))
