"""Finds lost and damaged snapshots while the node still has their data in memory.

The full part of a snapshot (its *base*) may be reused for months, and is read only at startup. So
the node checks:

- that all files exist, in each round of snapshots and once a minute;
- that all objects in the bucket exist, in each round;
- the checksums of files and objects, once a day in the background;
- the checksums of the files at a clean stop, which is the last chance to replace them.

Any damage has the same remedy: a round becomes due, and writes a new base of the database.
A storage that a plugin provides is not checked.
"""

import os
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import takewhile
from typing import TYPE_CHECKING, Final, override

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.file_access import Files
from nuntwist.base.lifecycle import Timer
from nuntwist.base.metrics import Counters
from nuntwist.errors import CorruptData, StorageUnavailable
from nuntwist.interfaces import IOplog
from nuntwist.storage.data_directory import pieces_of, replace_durably
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.inspect import damage_of_manifest, damage_of_part
from nuntwist.storage.snapshots.stores.manifest import PartitionFile

if TYPE_CHECKING:
    from nuntwist.storage.snapshots.stores.s3 import Prefix

LIST_SECONDS: Final = 60.0
"""The interval in seconds at which the node checks that all snapshot files still exist."""
VERIFY_SECONDS: Final = 24 * 3600.0
"""The interval in seconds at which the checksums of all snapshots are verified."""
RETRY_SECONDS: Final = 3600.0
"""The delay before a verification that could not be completed is repeated."""
VERIFIED: Final = "s3.verified"
"""The file with the time at which the bucket was last found intact, in seconds since 1970. Without
it, a node that restarts daily would never verify its bucket."""


class SnapshotChecks(Timer):
    """Checks the snapshots of a running node, in threads.

    :ivar damaged: the ids of the databases whose snapshots are damaged, and must be written again
        in full.
    """

    _logger = Logger()

    def __init__(
        self, storage: DiskStorage, oplog: IOplog, counters: Counters, clock: IClock
    ) -> None:
        super().__init__(
            clock, LIST_SECONDS, lambda: Deferred.fromCoroutine(self._tick()), now=True
        )
        self.damaged: set[int] = set()
        self._storage = storage
        self._oplog = oplog
        self._counters = counters
        self._due = 0.0

    @override
    def startService(self) -> None:
        """Start the periodic checks."""
        # Recovery has just verified the files, but not the bucket.
        age = 0.0 if self._bucket() is None else abs(self._clock.wall() - self._last_verified())
        self._due = self._clock.seconds() + VERIFY_SECONDS - age
        super().startService()

    async def repair(self, write_bases: Callable[[set[int]], Awaitable[None]]) -> None:
        """Replace the damaged snapshots, if there are any.

        :param write_bases: writes full snapshots of the databases with the given ids.
        :raise StorageUnavailable: if that failed; the snapshots then still count as damaged.
        """
        if damaged := set(self.damaged):
            await write_bases(damaged)
            self.damaged -= damaged

    async def list_files(self) -> None:
        """Check that the files of all snapshots exist."""
        if self._storage.snapshots:
            missing = await self._storage.deleted_files()
            self._found({name: f"{name} is missing" for name in missing})

    async def list_bucket(self) -> None:
        """Check the manifest in the bucket, and that all uploaded objects exist.

        :raise StorageUnavailable: if the bucket cannot be read.
        """
        copy = self._storage.copy
        if copy is None:
            return
        lost: dict[str, str] = await self._storage.in_thread(copy.find_lost)
        if lost and not self._found(lost):
            # No current snapshot uses the lost objects, so nothing needs repair. Report the loss
            # anyway, because its cause needs attention.
            self._report(min(lost.values()))

    async def verify_at_stop(self) -> None:
        """Verify the checksums of the local snapshot files at shutdown. The S3 bucket is not
        verified, because downloading it would take too long."""
        try:
            await self._verify(bucket=None, is_wanted=lambda: True)
        except OSError as error:
            self._not_verified(error)

    async def _tick(self) -> None:
        await self.list_files()
        if self._clock.seconds() < self._due:
            return
        bucket = self._bucket()
        failures = self._counters.snapshot_checks_failed
        self._due = self._clock.seconds() + VERIFY_SECONDS
        try:
            await self._verify(bucket=None, is_wanted=lambda: self._loop.running)
            if bucket is None:
                return
            await self._verify(bucket=bucket, is_wanted=lambda: self._loop.running)
            # Record only a verification that found no damage. The node may exit before a repair,
            # and the next start must then verify again.
            if self._loop.running and failures == self._counters.snapshot_checks_failed:
                now = b"%d\n" % self._clock.wall()
                await self._storage.in_thread(replace_durably, self._storage.files, VERIFIED, now)
        except (OSError, StorageUnavailable) as error:
            self._due = self._clock.seconds() + RETRY_SECONDS
            if self._loop.running:
                self._not_verified(error)

    async def _verify(self, bucket: Prefix | None, is_wanted: Callable[[], bool]) -> None:
        """Verify the checksums of the objects in a bucket, or of the files if it is None."""
        storage = self._storage

        def verify_part(part: PartitionFile) -> CorruptData | None:
            pieces: Iterable[bytes] | None
            if bucket is None:
                _evict(storage.files, part.name)
                path = part.name
                pieces = pieces_of(storage.files, part.name, 0)
            else:
                path = bucket.uri(part.name)
                pieces = bucket.pieces(part.name)
            if pieces is None:
                # The object may not be uploaded yet. If it was uploaded and then lost, the next
                # round of snapshots reports that.
                return None
            return damage_of_part(part, path, takewhile(lambda _: is_wanted(), pieces))

        def verify_manifest(number: int) -> CorruptData | None:
            current = storage.snapshots.get(number)
            return None if current is None else damage_of_manifest(storage.files, current)

        for number, snapshot in list(storage.snapshots.items()):
            if bucket is None and is_wanted():
                damage = await storage.changing.run(storage.in_thread, verify_manifest, number)
                if damage is not None:
                    self._found({damage.path: str(damage)})
            for part in filter(None, snapshot.parts):
                if not is_wanted():
                    return
                damage = await storage.in_thread(verify_part, part)
                if damage is not None and is_wanted():
                    self._found({part.name: str(damage)})

    def _found(self, problems: dict[str, str]) -> bool:
        """Mark as damaged each snapshot that uses one of the given files. Files that a newer
        snapshot has replaced during the check are ignored.

        :param problems: what is wrong, by file name.
        :return: whether any snapshot uses one of the files.
        """
        # Do not start a repair if the data directory was replaced or its lock file deleted, because
        # the directory may belong to another node now.
        if not problems or self._oplog.failed is not None or not self._storage.files.is_there():
            return False
        is_used = False
        for number, snapshot in self._storage.snapshots.items():
            if names := problems.keys() & snapshot.files:
                is_used = True
                if number not in self.damaged:
                    self.damaged.add(number)
                    name = snapshot.header.name.decode()
                    self._report(f"{problems[min(names)]} (database {name})")
        return is_used

    def _report(self, problem: str) -> None:
        self._counters.snapshot_checks_failed += 1
        self._logger.error(
            "a snapshot has failed its check, and is written again from memory: {problem}. Check"
            " the disk, and look for a clean-up job or an expiry rule of the bucket",
            problem=problem,
        )

    def _not_verified(self, error: Exception) -> None:
        self._counters.snapshot_checks_failed += 1
        self._logger.error(
            "the snapshots could not be verified; check the disk and the bucket: {error}",
            error=str(error),
        )

    def _bucket(self) -> Prefix | None:
        copy = self._storage.copy
        return None if copy is None or copy.suspended else copy.target

    def _last_verified(self) -> int:
        with suppress(OSError, ValueError), self._storage.files.open_read(VERIFIED) as file:
            return int(file.read(20))
        return 0


def _evict(files: Files, name: str) -> None:
    """Remove a file from the page cache, which would hide damage on the disk until a reboot."""
    if sys.platform == "linux" and hasattr(os, "posix_fadvise"):
        with suppress(OSError), files.open_read(name) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
