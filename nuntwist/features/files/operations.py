"""The operations with which the command line purges, backs up and restores the objects of files."""

import binascii
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.core.operations.common import named, names_in
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, StorageUnavailable, storage_unavailable
from nuntwist.features.backups.block_buffer import FileChunk
from nuntwist.features.backups.restore import Restore
from nuntwist.features.backups.transfers import Transfers
from nuntwist.features.backups.validation import is_name
from nuntwist.features.files.stores.base import BLOCK_BYTES
from nuntwist.features.files.sweep import Sweeper, SweepRun
from nuntwist.features.files.transfers import FileTransfers
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.file_records import FILE_ID

READ_BYTES: Final = 1 << 20
"""The maximum size of the chunk that ``files-read`` returns."""


@dataclass(eq=False)
class FileStoreAdmin:
    """The admin's operations on the file store."""

    catalogue: Catalogue
    files: FileTransfers
    sweeper: Sweeper
    restores: Transfers[Restore]

    @operation(Needs.ADMIN, writes=True, waits=True)
    def files_purge(self, session: Session, name: bytes) -> Deferred[Written]:
        """Delete the unreferenced objects of a database; return their number and their bytes."""
        purged = _start(self.sweeper.purge(named(self.catalogue, name)))
        return purged.addCallback(_deleted)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def files_cancel(self, session: Session, name: bytes) -> Deferred[Written]:
        """Delete the unfinished uploads of a database; return their number and declared bytes."""
        database = named(self.catalogue, name)
        discarded = _start(self.sweeper.discard(database, list(database.files.unfinished)))
        return discarded.addCallback(_deleted)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def files_adopt(self, session: Session) -> Deferred[None]:
        """Make this deployment the one that deletes from the file store."""
        return _start(self.sweeper.adopt())

    @operation(Needs.ADMIN, writes=True, only_reports=True)
    def files_hold(self, session: Session, name: bytes) -> None:
        """Make the primary postpone deletions, while a backup reads objects from any node."""
        self.sweeper.hold(name)

    @operation(Needs.ADMIN, writes=True, only_reports=True)
    def files_release(self, session: Session, name: bytes) -> None:
        """End a hold."""
        self.sweeper.release(name)

    @operation(Needs.ADMIN, waits=True, reads=False)
    def files_read(
        self, session: Session, name: bytes, file: bytes, offset: int
    ) -> Deferred[bytes | None]:
        """Return a chunk of an object, even of a dropped database; None if it is not stored."""
        file_id = _checked_id(name, file)
        store = self.files.store

        def read() -> bytes | None:
            size = store.size(name, file_id)
            if size is None or not 0 <= offset <= size:
                return None
            length = min(READ_BYTES, size - offset)
            return store.read(name, file_id, offset, length) if length else b""

        return _start(self.files.in_thread(read))

    @operation(Needs.ADMIN, writes=True, waits=True)
    def restore_find(
        self, session: Session, number: int, name: bytes, files: bytes
    ) -> Deferred[Written]:
        """Let a restore use those of the given objects that are stored, and return the others.

        :param files: each as ``ID:SIZE``. An object of another size does not count as stored.
        """
        restore = self.restores.find(number)
        pairs = (file.partition(b":") for file in names_in(files))
        sizes = {_checked_id(name, file): size for file, _, size in pairs}

        async def find() -> Written:
            missing = []
            async with self.sweeper.deleting:
                for file_id, expected in sizes.items():
                    size = await self.files.in_thread(self.files.store.size, name, file_id)
                    if size is None or b"%d" % size != expected:
                        missing.append(f'"{file_id}"')
                    else:
                        restore.objects[name, file_id] = size
            return Written(None, tuple(missing))

        return _start(find())

    @operation(Needs.ADMIN, writes=True, waits=True)
    def restore_discard(
        self, session: Session, number: int, name: bytes, file: bytes
    ) -> Deferred[None]:
        """Delete a damaged object of which a restore has an intact copy."""
        restore = self.restores.find(number)
        file_id = _checked_id(name, file)
        size = restore.objects.pop((name, file_id), None)
        if size is None:
            raise CommandError(b"restore-find has not found this file")
        self.files.check_room(size)
        return _start(self.files.in_thread(self.files.store.delete, name, file_id))

    @operation(Needs.ADMIN, writes=True, waits=True)
    def restore_file(
        self,
        session: Session,
        number: int,
        name: bytes,
        file: bytes,
        size: int,
        offset: int,
        text: bytes,
    ) -> Deferred[Written]:
        """Store a chunk of an object for a restore, and return the offset of the next chunk."""
        restore = self.restores.find(number)
        file_id = _checked_id(name, file)
        try:
            data = binascii.a2b_base64(text, strict_mode=True)
        except binascii.Error:
            raise CommandError(b"restore-file takes base64") from None
        if not 0 <= offset <= size - len(data):
            raise CommandError(b"the chunk is outside the file")
        self.files.check_room(size - offset)

        def append(chunk: FileChunk) -> int:
            objects = self.files.store
            if not chunk.offset and objects.size(name, file_id) not in (None, size):
                # Discard a truncated object, because the store would not replace it.
                objects.delete(name, file_id)
            return objects.append(name, file_id, chunk.offset, chunk.data, size)

        async def store() -> Written:
            received = FileChunk(name, file_id, size, offset, data)
            if (chunk := restore.blocks.add(received, BLOCK_BYTES)) is None:
                return Written(None, (str(received.end),))
            async with self.sweeper.deleting:
                reached: int = await self.files.in_thread(append, chunk)
            if reached == size:
                restore.objects[name, file_id] = size
            return Written(None, (str(reached),))

        return _start(store())


def _deleted(sweep: SweepRun) -> Written:
    return Written(None, (str(sweep.deleted), str(sweep.size)))


def _checked_id(name: bytes, file: bytes) -> str:
    if not is_name(name) or not FILE_ID.fullmatch(file.decode()):
        raise CommandError(b"invalid database name or file id")
    return file.decode()


def _start[Result](work: Awaitable[Result]) -> Deferred[Result]:
    async def run() -> Result:
        try:
            return await work
        except StorageUnavailable as error:
            raise CommandError(storage_unavailable(str(error))) from None

    return Deferred.fromCoroutine(run())
