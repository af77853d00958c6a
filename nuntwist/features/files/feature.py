"""Adds uploaded files to a core."""

from nuntwist.base.file_access import InThread
from nuntwist.core.core import Core
from nuntwist.features.backups.operations import Archives
from nuntwist.features.files.attachments import Attachments
from nuntwist.features.files.operations import FileStoreAdmin
from nuntwist.features.files.stores import FileStore
from nuntwist.features.files.sweep import Sweeper
from nuntwist.features.files.transfers import FileTransfers


def add_files(
    core: Core, store: FileStore, in_thread: InThread, archives: Archives
) -> tuple[FileTransfers, Sweeper]:
    """Add the field ``file`` of values, the transfers of files, and the sweep of unused ones.

    :param in_thread: runs the calls of the store.
    :param archives: the backups and restores, which include the files.
    """
    transfers = FileTransfers(store, in_thread, core.counters, core.clock)
    restores = archives.restores
    sweeper = Sweeper(
        transfers, core.catalogue, core.pipeline, core.snapshots, core.clock, restores.is_active
    )
    core.writer.use_plan_hooks(Attachments(core.state))
    core.registry.add(FileStoreAdmin(core.catalogue, transfers, sweeper, restores))
    core.add_parts(sweeper, transfers)
    return transfers, sweeper
