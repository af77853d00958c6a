"""Installs a received state in place of the old one.

1. Its file is flushed (:mod:`nuntwist.cluster.full_sync.state_file`).
2. The last entries of the old log that other nodes may not have are copied to a file.
3. In one reactor iteration the state's file is renamed, the log restarts at the state's log index,
   and the state in memory is swapped (:mod:`nuntwist.cluster.full_sync.state_swap`).
4. The old snapshots are removed, and new ones are written. Then the received file is removed.

The node may vote in elections meanwhile, because both the old and the new state contain all
committed entries that it has acknowledged.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.file_access import Files, InThread
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import NO_EPOCH
from nuntwist.base.metrics import Counters
from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.cluster.full_sync.state_file import NAME, StagedState
from nuntwist.cluster.full_sync.state_swap import StateSwap
from nuntwist.core.commit.journal import Journal
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.errors import StorageUnavailable
from nuntwist.model.catalogue import Catalogue

_logger = Logger()


@dataclass(eq=False)
class Installer:
    """Installs received states.

    :param swap: replaces the state in memory.
    :param files: the data directory.
    """

    swap: StateSwap
    journal: Journal
    commit: Callable[[], None]
    limits: Limits
    counters: Counters
    snapshots: Snapshotter
    files: Files
    in_thread: InThread

    def stage(self, begin: SyncBegin) -> StagedState:
        """Create the file and the empty catalogue that receive the new state.

        :raise OSError: if its file cannot be created.
        """
        catalogue = Catalogue(self.limits.quota)
        return StagedState(begin, catalogue, self.files, self.in_thread)

    def install(
        self, staged: StagedState, common: int | None, on_installed: Callable[[], None]
    ) -> Deferred[None]:
        """Install a fully received state, waiting until no snapshot is being written.

        :param common: the last log index at which the local log equals the primary's; None if it is
            not known.
        :param on_installed: called right after the states are swapped. It is not called if the full
            sync was aborted before.
        :return: fires with None. It may fail with StorageUnavailable or OSError, in which case the
            old state is unchanged.
        """
        work = partial(self._install, staged, common, on_installed)
        return staged.flush().addCallback(lambda _: self.snapshots.run_exclusively(work))

    async def _install(
        self, staged: StagedState, common: int | None, on_installed: Callable[[], None]
    ) -> None:
        lost = 0 if staged.discarded else (await self._keep_end(common))
        if staged.discarded:
            return
        position = staged.begin.position
        counters = self.counters
        try:
            self.journal.oplog.replace(position, staged.put_in_place)
            notified = self.swap.run(staged)
        except OSError:
            raise  # The state's file could not be renamed, so nothing has changed.
        except Exception as error:
            self.journal.interrupted(error)
            raise
        counters.full_syncs += 1
        counters.full_sync_changed_watches += notified
        if lost and common is not None:
            counters.tails_cut += 1
            counters.entries_cut += lost
        _logger.info(
            "full sync installed, up to log entry {index}; {notified} watched keys had another"
            " value before",
            index=position.index,
            notified=notified,
        )
        on_installed()
        await self.snapshots.discard_all()

    async def _keep_end(self, common: int | None) -> int:
        """Copy the entries that may exist only in this log to a file; return their number."""
        oplog = self.journal.oplog
        self.commit()
        begin = oplog.first - 1
        after = max(begin, self.journal.committed if common is None else common)
        for index in dict.fromkeys((after, begin)):
            if index >= oplog.last.index:
                return 0
            epoch = oplog.epoch_at(index + 1) or NO_EPOCH
            name = f"divergent-{epoch.number}-{index + 1}.op"
            try:
                count: int = await oplog.keep(index, name)
            except ValueError as error:
                # The log cannot be copied from this log index: no record ends there, or an earlier
                # attempt has left a shorter file. Try the start of the log.
                reason = str(error)
                continue
            _logger.warn(
                "the full sync replaces {count} entries after {index} that other nodes may not"
                " have; nun-db oplog dump {file}, in the data directory, shows them, and nun-db"
                " oplog replay {file} writes them again",
                count=count,
                index=index,
                file=name,
            )
            return count
        raise StorageUnavailable(f"the end of the log cannot be copied to a file: {reason}")

    def release(self, covered: int) -> int | None:
        """Remove the state file of the last full sync, once this node's own snapshots replace it.

        :param covered: the log index up to which the snapshots contain all changes.
        :return: the log index after which the log must be kept, because a restart would replay it
            on the state file; None if there is no such file.
        """
        base: int = self.journal.oplog.base
        if covered < base:
            return base
        try:
            with suppress(FileNotFoundError):
                self.files.remove(NAME)
        except OSError as error:
            _logger.error(
                "the file {name} cannot be removed, so the log keeps growing; check the data"
                " directory: {error}",
                name=NAME,
                error=error.strerror,
            )
            return base
        return None
