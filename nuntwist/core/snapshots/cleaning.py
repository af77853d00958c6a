"""Implements the command ``oplog-clean``, which empties a node's log so that deleted values no
longer remain in its files."""

from typing import Final

from nuntwist.base.clock import cancel_timer
from nuntwist.core.commit.journal import Journal
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.errors import (
    UNCOMMITTED,
    CommandError,
    ErrorKind,
    StorageUnavailable,
    storage_unavailable,
)
from nuntwist.model.database import StoredDatabase

APPLY_SECONDS: Final = 4.0
"""How long cleaning waits for log entries to be applied."""
_INCOMPLETE: Final = (
    b"the log still has old entries, because a full sync needs them or a file could not be"
    b" removed; see the server log, and repeat oplog-clean"
)


async def wait_until_visible(journal: Journal, scheduler: Scheduler, index: int) -> None:
    """Wait until a new snapshot would cover a log index.

    :raise CommandError: if that takes longer than ``APPLY_SECONDS``, or a full sync intervenes.
    """
    visible = journal.when_visible(index)
    timer = scheduler.call_later(APPLY_SECONDS, lambda: visible.errback(CommandError(UNCOMMITTED)))
    try:
        await visible
    except StorageUnavailable as error:
        raise CommandError(storage_unavailable(error)) from None
    finally:
        cancel_timer(timer)


async def clean_log(
    journal: Journal, scheduler: Scheduler, snapshots: Snapshotter, admin: StoredDatabase
) -> int:
    """Begin a new segment, take snapshots that cover the earlier segments, and remove those.

    :param admin: the database ``$admin``.
    :return: the number of bytes that were removed.
    :raise CommandError: if the log still has an entry that it had at the call.
    """
    # First remove the segments that existing snapshots cover. That needs neither free disk space
    # nor a majority, and may free the space that the later steps need.
    freed = await journal.log.trim(snapshots.trimmable_index(), 0)
    try:
        last = await journal.oplog.rotate()
    except StorageUnavailable as error:
        raise CommandError(storage_unavailable(error)) from None
    await wait_until_visible(journal, scheduler, last)
    await snapshots.take_for_client([admin], whole=False)
    # Remove the log up to the snapshot of $admin, because recovery reads no earlier entry.
    # `Snapshotter.trimmable_index` could give a lower log index, if a database was skipped as
    # unchanged and has been written since.
    freed += await journal.log.trim(admin.saved_index, 0)
    if journal.oplog.first <= last:
        raise CommandError(_INCOMPLETE, ErrorKind.UNAVAILABLE)
    return freed
