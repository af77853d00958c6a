"""Detects that another process has deleted files of the data directory while the node runs.

A process can keep writing to a deleted file, but a restart would find none of those writes. So the
node checks that its files and their directory still exist. If one is missing, it refuses writes
until it is restarted, and logs what to do. Memory still holds all data, so reads and watches keep
working, and the operator can take a backup.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import ADMIN_ID
from nuntwist.cluster.hard_state import FILE_NAME
from nuntwist.errors import counted
from nuntwist.interfaces import IStorage
from nuntwist.storage.files import LOCK_NAME, Files
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import manifest_name

CHECK_SECONDS: Final = 2.0
"""How often the files of the log are checked. Until the next check, the node still answers
writes that a restart would not find.
"""
SNAPSHOTS_EVERY: Final = 30
"""The snapshot files are checked only once in this many checks of the log, because there may be
thousands of them.
"""
SHOWN: Final = 3
"""How many missing files an error names."""


@dataclass(eq=False)
class DeletedFiles:
    """Checks the data directory of a running node.

    :param storage: the snapshot store.
    :param files: the data directory.
    :param directory: the path of the data directory, for messages.
    """

    oplog: FileOplog
    storage: IStorage
    files: Files
    directory: str

    _logger = Logger()

    def __post_init__(self) -> None:
        self._checks = 0
        self._checking = LoopingCall(self._check)

    def start(self, clock: IClock) -> None:
        """Start the checks."""
        self._checking.clock = clock
        self._checking.start(CHECK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop the checks."""
        if self._checking.running:
            self._checking.stop()

    def _check(self) -> Deferred[None] | None:
        if self.oplog.failed is not None:
            return None
        if not self.files.is_there():
            self._refuse(f"the data directory {self.directory} was deleted or replaced")
            return None
        needed = self.oplog.file_names | {FILE_NAME}
        if isinstance(self.storage, DiskStorage) and ADMIN_ID in self.storage.held:
            needed |= {manifest_name(ADMIN_ID)}
        missing = list(filter(self._is_gone, sorted(needed)))
        if not self.files.is_locked():
            missing.append(LOCK_NAME)
        self._checks += 1
        if missing:
            self._report(missing)
        elif isinstance(self.storage, DiskStorage) and self._checks % SNAPSHOTS_EVERY == 0:
            return self.storage.deleted_files().addCallback(self._report)
        return None

    def _is_gone(self, name: str) -> bool:
        try:
            self.files.size(name)
        except FileNotFoundError:
            return True
        except OSError:
            pass
        return False

    def _report(self, missing: list[str]) -> None:
        if missing and self._checking.running:
            count, names = counted(len(missing), "file"), ", ".join(missing[:SHOWN])
            more = f" and {len(missing) - SHOWN} more" if len(missing) > SHOWN else ""
            self._refuse(f"something has deleted {count} in {self.directory} ({names}{more})")

    def _refuse(self, why: str) -> None:
        # Every client that writes sees this reason, so it must not reveal a path.
        self.oplog.refuse("files of this node were deleted or replaced; see its log")
        self._logger.critical(
            "{why}, so writes are refused; reads and watches continue. Only this process still has"
            " all of its data: save it with `nun-db backup FILE` before you stop the node",
            why=why,
        )
