"""Moves the chunks of objects between the reactor and the file store.

A call handles one chunk that is in memory, so no thread ever waits for a client.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, override

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.fair_limiter import FairLimiter
from nuntwist.base.file_access import InThread
from nuntwist.base.lifecycle import FeaturePart
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.errors import (
    ALREADY_LOGGED,
    NOT_RUNNING,
    CommandError,
    Error,
    ErrorKind,
    StorageUnavailable,
    storage_unavailable,
)
from nuntwist.features.files.checksum import Checksum
from nuntwist.features.files.signing import receipt_of
from nuntwist.features.files.stores import FileStore, MissingObject, NoRoom
from nuntwist.features.files.stores.base import UploadRestarted
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import CANCELLED, CHECKSUM_PENDING, FileRecord
from nuntwist.storage.failures import ConditionFailed, FailureStreak

FILE_THREADS: Final = 8
MAX_WAITING: Final = 8_192
"""How many new transfers may wait for a thread. One that has begun is never refused halfway."""
NO_SUCH_FILE: Final = Error(ErrorKind.NOT_FOUND, b"there is no such file")
CHECKSUM_STEP_BYTES: Final = 4 << 20
"""How much of an object is read for its checksum in one turn of an address."""
MAX_CACHED_CHECKSUMS: Final = 4_096
_logger = Logger()


class _DamagedObject(StorageUnavailable):
    """An object does not have the checksum of its record."""


class FileTransfers(FeaturePart):
    """A node's access to its file store. The callers check who may read or write.

    :param in_thread: runs a function in the thread pool of the store.
    """

    def __init__(
        self, store: FileStore, in_thread: InThread, counters: Counters, clock: IClock
    ) -> None:
        self.store = store
        self._in_thread = in_thread
        self._limiter = FairLimiter(FILE_THREADS, MAX_WAITING)
        self.clock = clock
        self._counters = counters
        self._throttle = LogThrottle()
        self._refusal = ""
        self._checksums = Recent[str, Checksum](MAX_CACHED_CHECKSUMS)
        self._upload_failures = FailureStreak(clock)

    @property
    @override
    def has_stopped_storing(self) -> bool:
        """Whether uploads fail for a reason that needs an operator."""
        return self._recent_failures().is_confirmed

    @override
    def warnings(self) -> list[str]:
        """Say why the store has failed the latest upload."""
        reason = self._recent_failures().reason
        return [f"the latest upload of a file has failed: {reason}"] if reason else []

    def _recent_failures(self) -> FailureStreak:
        self._upload_failures.expire()
        return self._upload_failures

    def refuse_uploads(self, reason: str) -> None:
        """Store no more chunks, because this node's store must not be used."""
        self._refusal = reason

    @override
    def stop(self) -> None:
        self._limiter.stop(CommandError(NOT_RUNNING))

    def in_thread(self, function: Callable[..., object], *args: object) -> Deferred[Any]:
        """Run a blocking call for the node itself, which takes turns like one more address."""
        start = partial(self._in_thread, partial(function, *args))
        return self._limiter.run("", start, is_admitted=True)

    def room(self) -> int | None:
        """Return how many more bytes fit, or None for no limit; raise CommandError on failure."""
        try:
            return self.store.room()
        except StorageUnavailable as error:
            raise self._report(error) from None

    def check_room(self, size: int) -> None:
        """Raise CommandError if the store has no room for ``size`` more bytes."""
        try:
            self.store.check_room(size)
        except StorageUnavailable as error:
            raise self._report(error) from None

    def receive(
        self,
        database: StoredDatabase,
        file_id: str,
        offset: int,
        data: bytes,
        address: str = "",
        *,
        is_admitted: bool = True,
    ) -> Deferred[tuple[int, str | None]]:
        """Store a chunk of an object that has a record, in the turn of a client's address.

        :param is_admitted: False for the first chunk of a client, which may fail with Overloaded.
        :return: fires with the next offset, and the receipt if the object is durable. It fails with
            CommandError.
        """

        async def receive() -> tuple[int, str | None]:
            if self._refusal:
                raise CommandError(self._refusal.encode())
            size = _record(database, file_id).size
            if not 0 <= offset <= size - len(data):
                raise CommandError(b"the chunk exceeds the declared size of %d bytes" % size)

            def append() -> int:
                # The upload may have been cancelled while the chunk waited for its turn.
                _record(database, file_id)
                return self.store.append(database.name, file_id, offset, data, size)

            next_offset = await self._store_chunk(address, append, is_admitted)
            self._counters.file_bytes_received += len(data)
            if next_offset != size:
                return next_offset, None
            checksum = ""
            if _record(database, file_id).checksum == CHECKSUM_PENDING:
                checksum = await self._compute_checksum(database.name, file_id, size, address)
            return size, receipt_of(database, file_id, checksum)

        return Deferred.fromCoroutine(receive())

    async def _store_chunk(self, address: str, append: Callable[[], int], is_admitted: bool) -> int:
        """Like :meth:`_run`, but also record for the node's status whether the store works."""
        start = partial(self._in_thread, append)
        try:
            next_offset: int = await self._limiter.run(address, start, is_admitted=is_admitted)
        except StorageUnavailable as error:
            # These errors concern one upload, which is too large, cancelled or repeated.
            if not isinstance(error, NoRoom | UploadRestarted | ConditionFailed):
                self._recent_failures().add(error)
            raise self._report(error) from None
        self._upload_failures.end()
        return next_offset

    async def _compute_checksum(self, name: bytes, file_id: str, size: int, address: str) -> str:
        """Read a complete object back, because other nodes may have received some of its chunks.

        The progress is cached, so that a repeated request does not read the object again.
        """

        def extend(checksum: Checksum) -> Checksum:
            length = min(CHECKSUM_STEP_BYTES, size - checksum.length)
            data = self.store.read(name, file_id, checksum.length, length)
            if len(data) != length:
                raise MissingObject(f"the object {file_id} is truncated")
            return checksum.extended(data)

        cache = self._checksums
        checksum = cache.get(file_id, Checksum())
        while checksum.length < size:
            checksum = await self._run(address, partial(extend, checksum), is_admitted=True)
            # A concurrent request may have got further.
            checksum = max(checksum, cache.get(file_id, checksum))
            cache[file_id] = checksum
        return checksum.text

    def verify(self, file_id: str, record: FileRecord, checksum: Checksum) -> None:
        """Raise CommandError if a download has read a whole object, and the object is damaged."""
        if checksum.shows_damage(record.size, record.checksum):
            raise self._report(_DamagedObject(f"the object {file_id} has a wrong checksum"))

    def read(
        self,
        database: StoredDatabase,
        file_id: str,
        offset: int,
        length: int,
        address: str = "",
        *,
        is_admitted: bool = True,
    ) -> Deferred[bytes]:
        """Read a chunk of an object that has a record, in the turn of a client's address.

        :param is_admitted: False for the first chunk of a client, which may fail with Overloaded.
        :return: fires with ``length`` bytes, or fewer at the end. It fails with CommandError.
        """

        async def read() -> bytes:
            if offset < 0 or length < 0:
                raise CommandError(b"the offset and the length must not be negative")
            expected = max(0, min(length, _record(database, file_id).size - offset))
            call = partial(self.store.read, database.name, file_id, offset, expected)
            data: bytes = await self._run(address, call, is_admitted)
            if len(data) != expected:
                raise self._report(MissingObject(f"the object {file_id} is truncated"))
            self._counters.file_bytes_sent += len(data)
            return data

        return Deferred.fromCoroutine(read())

    async def _run(self, address: str, function: Callable[[], object], is_admitted: bool) -> Any:
        start = partial(self._in_thread, function)
        try:
            return await self._limiter.run(address, start, is_admitted=is_admitted)
        except StorageUnavailable as error:
            raise self._report(error) from None

    def _report(self, cause: StorageUnavailable) -> CommandError:
        """Count and log a failure. Return the error for the client, which reveals no paths."""
        if isinstance(cause, NoRoom):
            self._counters.file_space_refusals += 1
            error = Error(
                ErrorKind.TOO_LARGE,
                b"the node has too little disk space for this file",
                limit=ALREADY_LOGGED,
            )
            remedy = "free some space, run nun-db files purge --unfinished, or move NUN_FILES"
        elif isinstance(cause, _DamagedObject):
            self._counters.file_store_failures += 1
            error = Error(ErrorKind.NOT_FOUND, b"the content of this file is damaged")
            remedy = "check the disk, and restore the file's key from a backup"
        elif isinstance(cause, MissingObject):
            self._counters.file_store_failures += 1
            error = Error(ErrorKind.NOT_FOUND, b"the content of this file is missing")
            remedy = "check that NUN_FILES is unchanged, or restore a backup"
        else:
            self._counters.file_store_failures += 1
            error = storage_unavailable("the file store has failed; see the log of the node")
            remedy = "check NUN_FILES"
        if count := self._throttle.add(self.clock.seconds(), remedy):
            _logger.warn(
                "failed transfers of files: {count}, the last one because {cause}; {remedy}",
                count=count,
                cause=str(cause),
                remedy=remedy,
            )
        return CommandError(error)


def _record(database: StoredDatabase, file_id: str) -> FileRecord:
    record = database.files.records.get(file_id)
    if record is None or record.expires == CANCELLED:
        raise CommandError(NO_SUCH_FILE)
    return record
