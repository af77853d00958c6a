"""Adds backups and restores to a core."""

from functools import partial

from nuntwist.core.core import Core
from nuntwist.core.snapshots.backup import Backup
from nuntwist.features.backups.operations import Archives
from nuntwist.features.backups.restore import Restore
from nuntwist.features.backups.transfers import Transfers


def add_backups(core: Core, first_transfer: int) -> Archives:
    """Add the operations that run backups and restores.

    :param first_transfer: the number of the first backup, and of the first restore.
    """

    def recount() -> None:
        # Access rules can keep a count of other keys in a JSON field. A restore into an existing
        # database does not update these counts, and may be abandoned midway.
        if core.rules in core.parts:
            core.rules.recount_all()

    begin_restore = partial(
        Restore,
        core.state,
        core.journal,
        core.pipeline.scheduler,
        core.pipeline.batches.commit,
        core.catalogue,
        core.snapshots.take_if_due,
    )
    backups: Transfers[Backup] = Transfers("backup", core.clock, first_transfer)
    restores: Transfers[Restore] = Transfers("restore", core.clock, first_transfer, recount)
    archives = Archives(core.catalogue, core.journal, backups, restores, begin_restore)
    core.registry.add(archives)
    core.add_parts(archives)
    return archives
