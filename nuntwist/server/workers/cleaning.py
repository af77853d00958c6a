"""Extends ``oplog-clean`` to the logs and snapshots in the directories of the workers."""

from collections.abc import Callable
from dataclasses import replace

from twisted.internet.defer import Deferred

from nuntwist.core.core import Core
from nuntwist.core.sessions.session import Session
from nuntwist.core.snapshots.cleaning import clean_log, wait_until_visible


def clean_workers_too(core: Core, clean_workers: Callable[[int], Deferred[int]]) -> None:
    """Make the command ``oplog-clean`` also clean the workers' files. That happens only if the
    command asks for the whole log to be removed (``keep`` is 0).

    :param clean_workers: calls :func:`clean_worker` in each worker, and adds up the results.
    """
    operation = core.registry.operations["oplog_clean"]

    async def clean(session: Session, keep: int) -> int:
        freed: int = await operation.run(session, keep)
        if keep == 0:
            freed += await clean_workers(core.catalogue.admin.saved_index)
        return freed

    core.registry.operations["oplog_clean"] = replace(
        operation, run=lambda session, keep: Deferred.fromCoroutine(clean(session, keep))
    )


async def clean_worker(core: Core, index: int) -> int:
    """Purge a worker's log and snapshots of all values removed or replaced up to a log index.

    :return: the number of bytes that were removed from its log.
    :raise CommandError: if the worker does not reach the log index, or cannot write its snapshots.
    """
    scheduler = core.pipeline.scheduler
    await wait_until_visible(core.journal, scheduler, index)
    # Take full snapshots, because an older full snapshot may still contain removed values. The
    # command `snapshot true`, which would replace it, runs only in the main process.
    await core.snapshots.take_for_client(list(core.catalogue.by_id.values()), whole=True)
    return await clean_log(core.journal, scheduler, core.snapshots, core.catalogue.admin)
