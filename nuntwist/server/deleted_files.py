"""Detects that another process has deleted files of the data directory while the node runs.

A process can keep writing to a deleted file, but a restart would find none of those writes. So the
node checks that its files and their directory still exist. If one is missing, it refuses writes
until it is restarted, and logs what to do. Memory still holds all data, so reads and watches keep
working, and the operator can take a backup. Deleted snapshots are written again instead
(:mod:`nuntwist.storage.snapshots.checks`).
"""

from typing import Final

from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.file_access import Files
from nuntwist.base.lifecycle import Timer
from nuntwist.cluster.hard_state import FILE_NAME
from nuntwist.errors import counted
from nuntwist.interfaces import IOplog
from nuntwist.storage.data_directory import LOCK_NAME

CHECK_SECONDS: Final = 2.0
"""How often the node checks that its log files still exist, in seconds. Between a deletion and the
next check, it still acknowledges writes that a restart would lose."""
SHOWN: Final = 3
"""The maximum number of missing files that the error message lists by name."""


class DeletedFiles(Timer):
    """Periodically checks that no files have been deleted from the data directory of a running
    node.

    :param files: the data directory.
    :param directory: the path of the data directory, for messages.
    """

    _logger = Logger()

    def __init__(self, oplog: IOplog, files: Files, directory: str, clock: IClock) -> None:
        super().__init__(clock, CHECK_SECONDS, self._check)
        self.oplog = oplog
        self.files = files
        self.directory = directory

    def _check(self) -> None:
        if self.oplog.failed is not None:
            return
        if not self.files.is_there():
            self._refuse(f"the data directory {self.directory} was deleted or replaced")
            return
        needed = self.oplog.file_names | {FILE_NAME}
        missing = list(filter(self._is_gone, sorted(needed)))
        if not self.files.is_locked():
            missing.append(LOCK_NAME)
        self._report(missing)

    def _is_gone(self, name: str) -> bool:
        try:
            self.files.size(name)
        except FileNotFoundError:
            return True
        except OSError:
            pass
        return False

    def _report(self, missing: list[str]) -> None:
        if missing:
            count = counted(len(missing), "file")
            names = ", ".join(missing[:SHOWN])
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
