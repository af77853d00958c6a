"""Notices files of the data directory that another process deletes while the node runs.

A process can go on writing to a deleted file, but a restart finds nothing of it. So the node checks
that its files exist:

- If files are missing, memory still holds all data. The log continues in a new file, and all
  databases are saved again. Then the older log files are no longer needed.
- If the directory itself is missing, or another one is in its place (an unmounted volume), nothing
  is written there. Writes are refused, and the operator saves the data with ``nun-db backup``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from nuntwist.cluster.election.hard_state import FILE_NAME, Identity
from nuntwist.errors import StartError, StorageUnavailable, counted
from nuntwist.files import LOCK_NAME, Files
from nuntwist.interfaces import IStorage
from nuntwist.oplog.log import FileOplog
from nuntwist.snapshots.schedule import Schedule
from nuntwist.snapshots.storage.disk import DiskStorage
from nuntwist.snapshots.storage.manifest import manifest_name
from nuntwist.values import ADMIN_ID

CHECK_SECONDS: Final = 2.0
"""How often the files of the log are checked. Writes after a deletion are lost if the process ends
before the next check and the snapshots that follow.
"""
SNAPSHOTS_EVERY: Final = 30
"""After this many checks the files of all snapshots are checked too. There may be thousands, so
that is done less often.
"""
SHOWN: Final = 3
"""How many missing files an error names."""


@dataclass(eq=False)
class DeletedFiles:
    """Checks the data directory of a running node.

    :param oplog: the log of the node.
    :param storage: keeps its snapshots.
    :param directory: the path of the data directory, for messages.
    :param schedule: takes the snapshots.
    :param commit: writes the current batch to the log.
    """

    oplog: FileOplog
    storage: IStorage
    identity: Identity
    files: Files
    directory: str
    schedule: Schedule
    commit: Callable[[], None]

    _log = Logger()

    def __post_init__(self) -> None:
        self._checks = 0
        self._checking = LoopingCall(self._check)

    def start(self, clock: Any) -> None:
        """Start the checks.

        :param clock: an IReactorTime.
        """
        self._checking.clock = clock
        self._checking.start(CHECK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop the checks."""
        if self._checking.running:
            self._checking.stop()

    def _check(self) -> Deferred[None] | None:
        if self.oplog.failed is not None or not self._check_directory():
            return None
        needed = self.oplog.file_names | {FILE_NAME}
        if isinstance(self.storage, DiskStorage) and ADMIN_ID in self.storage.held:
            needed |= {manifest_name(ADMIN_ID)}
        missing = list(filter(self._is_gone, sorted(needed)))
        if not self.files.is_locked():
            missing.append(LOCK_NAME)
        self._checks += 1
        if missing:
            self._save_again(missing)
        elif isinstance(self.storage, DiskStorage) and self._checks % SNAPSHOTS_EVERY == 0:
            return self.storage.deleted_files().addCallback(self._check_snapshots)
        return None

    def _check_snapshots(self, missing: list[str]) -> None:
        if missing and self._checking.running:
            self._save_again(missing)

    def _check_directory(self) -> bool:
        if self.files.is_there():
            return True
        why = f"the data directory {self.directory} was deleted or replaced"
        self.oplog.refuse(why)
        self._log.critical(
            "{why}, so writes are refused; reads and watches go on. Only this process still has the"
            " data: save it with `nun-db backup FILE` before you stop the node",
            why=why,
        )
        return False

    def _is_gone(self, name: str) -> bool:
        try:
            self.files.size(name)
        except FileNotFoundError:
            return True
        except OSError:
            pass
        return False

    def _save_again(self, missing: list[str]) -> None:
        more = f" and {len(missing) - SHOWN} more" if len(missing) > SHOWN else ""
        self._log.error(
            "{files} of {directory} deleted while the node runs ({names}{more}): all databases are"
            " saved again now. Find out what deletes the files, for example a clean-up job",
            files=counted(len(missing), "file"),
            directory=self.directory,
            names=", ".join(missing[:SHOWN]),
            more=more,
        )
        try:
            # The lock file may be gone too, and another node may use the directory by now.
            self.files.unlock()
            self.files.lock()
            self.identity.write()
            if self.oplog.file_names.intersection(missing):
                self.commit()
                self.oplog.begin_segment()
        except (StartError, StorageUnavailable, OSError) as error:
            self.oplog.refuse(str(error))
            self._log.critical(
                "the data cannot be saved again, so writes are refused; save it with"
                " `nun-db backup FILE` before you stop the node: {error}",
                error=str(error),
            )
            return
        self.schedule.write_all()
