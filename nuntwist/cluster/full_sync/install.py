"""Installs a received state in place of the old one, and recovers from a crash meanwhile.

The steps on disk, while no other snapshots are taken:

1. The last entries of the old log that other nodes may not have are copied to a file. This comes
   first, because nothing of them may be lost, and nothing has changed yet.
2. A marker, the file ``copying``, is made durable. From here on the old log and snapshots are
   invalid: a start that finds the marker uses neither, because many files cannot be replaced in one
   step. The primary still has everything.
3. The log starts again after the position of the new state. In the same reactor turn the state in
   memory is exchanged (:mod:`nuntwist.cluster.full_sync.exchange`), so log and state always match.
   New entries are appended as usual from then on.
4. A usual round writes snapshots of all databases, and the others are deleted. All must exist
   before the marker is removed, because the log has none of their entries.
5. The marker is removed: from here on a restart finds the new state.

A crash between 2 and 5 can leave the node without data, so its acknowledgements must not count
meanwhile: ``before_install`` is called before 2, and ``on_saved`` after 5.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, inlineCallbacks
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.cluster.election.hard_state import Identity
from nuntwist.cluster.full_sync.exchange import StateSwap
from nuntwist.cluster.full_sync.receiver import StagedState
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import StartError, StorageUnavailable
from nuntwist.files import Files, replace_durably
from nuntwist.interfaces import IStorage
from nuntwist.oplog.segment import BASE, UNFLUSHED, remove_segments
from nuntwist.snapshots.snapshotter import Snapshotter
from nuntwist.values import NO_EPOCH

MARKER = "copying"
"""The file that exists while neither the old state nor the new one is complete on disk."""
RETRY_SECONDS = 10.0
"""Seconds until snapshots that could not be written are tried again."""

_log = Logger()


class Installer:
    """Installs received states.

    :param exchange: exchanges the state in memory.
    :param files: the data directory.
    :param call_later: IReactorTime.callLater.
    :ivar before_install: called before the old state is discarded; an OSError prevents that.
    :ivar on_saved: called when the new state is on disk.
    """

    def __init__(
        self,
        exchange: StateSwap,
        pipeline: Pipeline,
        snapshots: Snapshotter,
        files: Files,
        call_later: Callable[..., IDelayedCall],
    ) -> None:
        self._exchange = exchange
        self._pipeline = pipeline
        self._snapshots = snapshots
        self._files = files
        self._call_later = call_later
        self._retry: IDelayedCall | None = None
        self.before_install: Callable[[], None] = lambda: None
        self.on_saved: Callable[[], None] = lambda: None

    @property
    def is_saved(self) -> bool:
        """Whether the state of this node is on disk, so that a restart finds it."""
        return MARKER not in self._files.names()

    def stop(self) -> None:
        """The node stops."""
        if self._retry is not None and self._retry.active():
            self._retry.cancel()

    def install(self, staged: StagedState, common: int | None = None) -> Deferred[None]:
        """Install a complete state, when no snapshots are being taken.

        :param common: the last index at which the log here equals the primary's; None if it is
            not known.
        :return: fires with None when the state is in use, and the log starts after it; fails with
            StorageUnavailable if nothing has changed.
        """
        placed: Deferred[None] = Deferred()
        self._snapshots.run_exclusively(partial(self._work, staged, common, placed))
        return placed

    @inlineCallbacks
    def _work(
        self, staged: StagedState, common: int | None, placed: Deferred[None]
    ) -> Generator[Deferred[Any], Any, None]:
        try:
            lost = yield self._keep_end(common)
            if staged.abandoned:
                raise StorageUnavailable("it is no longer wanted")
            self._replace(staged)
        except StorageUnavailable as error:
            placed.errback(error)
            return
        if lost and common is not None:
            self._pipeline.counters.tails_cut += 1
            self._pipeline.counters.operations_cut += lost
        self.stop()
        placed.callback(None)
        yield self._save()

    @inlineCallbacks
    def _keep_end(self, common: int | None) -> Generator[Deferred[Any], Any, int]:
        """Copy the entries that may exist only in this log to a file; give their number."""
        journal = self._pipeline.journal
        oplog = journal.oplog
        self._pipeline.commit()
        begin = oplog.first - 1
        after = max(begin, journal.committed if common is None else common)
        for index in dict.fromkeys((after, begin)):
            if index >= oplog.last.index:
                return 0
            epoch = oplog.epoch_at(index + 1) or NO_EPOCH
            name = f"divergent-{epoch.number}-{index + 1}.op"
            try:
                count: int = yield oplog.keep(index, name)
            except ValueError as error:
                # No record ends there, or an earlier attempt has left a shorter file.
                reason = str(error)
                continue
            _log.warn(
                "the full sync replaces {count} operations after {index} that other nodes may not"
                " have; nun-db oplog dump {file}, in the data directory, shows them, and nun-db"
                " oplog replay {file} writes them again",
                count=count,
                index=index,
                file=name,
            )
            return count
        raise StorageUnavailable(f"the end of the log cannot be copied to a file: {reason}")

    def _replace(self, staged: StagedState) -> None:
        """Exchange log and state, in one reactor turn.

        :raise StorageUnavailable: nothing has changed.
        """
        position = staged.position
        text = f"{position.epoch.number}:{position.index}\n".encode()
        try:
            self.before_install()
            replace_durably(self._files, MARKER, text)
        except OSError as error:
            raise StorageUnavailable(error.strerror or str(error)) from None
        self._pipeline.journal.oplog.replace(position)
        told = self._exchange.run(staged)
        counters = self._pipeline.counters
        counters.full_syncs += 1
        counters.full_sync_changed_watches += told
        _log.info(
            "full sync installed, up to operation {index}; {told} watched keys had another value"
            " before",
            index=position.index,
            told=told,
        )

    @inlineCallbacks
    def _save(self) -> Generator[Deferred[Any], Any, None]:
        """Write snapshots of all databases, then remove the marker."""
        try:
            yield self._snapshots.replace_all()
            # Make the new directory entries of the log durable, and the removal of the old ones.
            self._files.sync_names()
            self._files.remove(MARKER)
        except (StorageUnavailable, OSError) as error:
            _log.error(
                "the snapshots after a full sync could not be written; next attempt in"
                " {seconds:g} s. If the node is restarted before that, it needs another full sync:"
                " {error}",
                seconds=RETRY_SECONDS,
                error=str(error),
            )
            run_exclusively = self._snapshots.run_exclusively
            self._retry = self._call_later(RETRY_SECONDS, run_exclusively, self._save)
            return
        self.on_saved()


# -- a start after a crash meanwhile ---------------------------------------------------------------


def remove_log(files: Files, identity: Identity) -> bool:
    """Remove the log if the marker exists; call this before the log is opened. The node loses
    entries that it acknowledged, so it does not vote or count until its primary has sent it
    everything.

    :return: whether the marker existed; then call :func:`start_empty` instead of a recovery.
    :raise StartError: the log could not be removed.
    """
    names = files.names()
    if MARKER not in names:
        return False
    try:
        identity.save(incomplete=True)
        remove_segments(files)
        for name in {BASE, UNFLUSHED} & set(names):
            files.remove(name)
    except OSError as error:
        raise StartError(
            f"The files of an unfinished full sync cannot be removed: {error.strerror}."
        ) from None
    return True


def start_empty(storage: IStorage, snapshots: Snapshotter, files: Files) -> Deferred[None]:
    """Start without data. Meanwhile no snapshots are taken, and no state is installed.

    :return: fires with None when the snapshots and, last, the marker are removed. If the marker
        cannot be removed, the next start repeats all this.
    """
    _log.warn(
        "the last process ended while it installed a full sync: this node starts without data, and"
        " gets everything from its primary"
    )

    def remove_marker(_: object) -> None:
        try:
            files.remove(MARKER)
        except OSError as error:
            _log.error(
                "the file {name} cannot be removed: {error}", name=MARKER, error=error.strerror
            )

    def work() -> Deferred[None]:
        gone = [storage.drop(number) for number in sorted(storage.held)]
        done = DeferredList(gone).addCallback(lambda _: storage.tidy())
        return done.addCallback(remove_marker)

    return snapshots.run_exclusively(work)
