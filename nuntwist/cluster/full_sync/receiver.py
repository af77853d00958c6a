"""Receives a full sync from the primary.

::

    wanted ──▶ SyncRequest ──SyncBegin──▶ entries are staged ──end──▶ installed ──▶ over
                  ▲                              │                        │
                  └── reconnected, SyncNeeded ◀──┴── failed: retry later ─┘

Entries are staged in a separate catalogue, while clients read the old state. Each piece is
acknowledged when its entries were added, so no more is in flight than the window of the primary. If
the full sync ends before it is installed (:mod:`nuntwist.cluster.full_sync.install`), nothing has
changed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.archives.format import DatabaseHead, Head, Reader
from nuntwist.cluster.full_sync.messages import (
    SyncAck,
    SyncBegin,
    SyncData,
    SyncNeeded,
    SyncRequest,
)
from nuntwist.database.catalogue import ADMIN_NAME, Catalogue
from nuntwist.database.limits import Quota
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CorruptData, StorageUnavailable

RETRY_SECONDS: Final = 5.0
"""Seconds until a state that could not be installed is requested again."""


class StagedState:
    """A state that is being received: a catalogue that no client uses yet.

    :param quota: of the secondary.
    :ivar position: of its last entry.
    :ivar stamp: the highest stamp in it.
    :ivar catalogue: its databases.
    :ivar complete: whether all has come.
    :ivar abandoned: whether it is no longer wanted.
    """

    def __init__(self, begin: SyncBegin, quota: Quota) -> None:
        self.position = begin.position
        self.stamp = begin.stamp
        self.catalogue = Catalogue(quota)
        self.complete = self.abandoned = False
        self._reader = Reader("a full sync")
        self._databases = deque(begin.databases)
        self._current = self.catalogue.admin

    def feed(self, data: bytes) -> None:
        """Take the next bytes.

        :raise CorruptData: they are damaged.
        """
        for piece in self._reader.feed(data):
            if isinstance(piece, list):
                self._current.load(piece)
            elif isinstance(piece, DatabaseHead):
                self._begin_database(piece)
            elif isinstance(piece, Head) and len(piece.databases) != len(self._databases):
                raise CorruptData("a full sync", 0, "it has other databases than it says")
        if self._reader.ended:
            self.catalogue.loaded()
            self.complete = True

    def _begin_database(self, member: DatabaseHead) -> None:
        number, last_index = self._databases.popleft()
        if member.name == ADMIN_NAME:
            self._current = self.catalogue.admin
            self._current.strategy = member.strategy
        else:
            self._current = self.catalogue.restore(number, member.name, member.strategy)
        self._current.last_index = last_index
        self._reader.database = number

    def free(self) -> Iterator[None]:
        """Release the memory, a slice a turn."""
        return chain.from_iterable(one.free() for one in tuple(self.catalogue.by_id.values()))


class SyncReceiver:
    """The full syncs of one node.

    :param install: installs a complete state. It takes the state, and the last index at which the
        log here equals the primary's, or None if that is not known. It gives a Deferred that fires
        when the state is in use, and fails with StorageUnavailable if nothing has changed.
    :param send: sends a message to the primary.
    :param on_installed: called when the state is in use, so that this node follows the log again.
    :param call_later: IReactorTime.callLater.
    :ivar is_wanted: whether this node needs a full sync that is not installed yet.
    """

    _log = Logger()

    def __init__(
        self,
        pipeline: Pipeline,
        install: Callable[[StagedState, int | None], Deferred[None]],
        send: Callable[[SyncRequest | SyncAck], None],
        on_installed: Callable[[], None],
        call_later: Callable[..., IDelayedCall],
    ) -> None:
        self.is_wanted = False
        self._on_installed = on_installed
        self._pipeline = pipeline
        self._install = install
        self._send = send
        self._call_later = call_later
        self._number = 0
        self._common: int | None = None
        self._staged: StagedState | None = None
        self._timer: IDelayedCall | None = None

    @property
    def _installs(self) -> bool:
        return self._staged is not None and self._staged.complete

    def follow(self, number: int) -> None:
        """Follow the primary of an epoch, perhaps over a new connection."""
        if number != self._number:
            self.end()
            self._number = number
        elif self.is_wanted:
            self.request()

    def wanted(self, common: int | None = None) -> None:
        """This node needs a full sync.

        :param common: the last index at which the log here equals the primary's; None if it is
            not known.
        """
        if common is not None:
            self._common = common
        if not self.is_wanted:
            self.request()

    def request(self) -> None:
        """Request a full sync from its beginning, unless one is being installed."""
        if not self._installs:
            self._forget()
            self.is_wanted = True
            self._send(SyncRequest(self._number))

    def end(self) -> None:
        """This node follows its primary no longer."""
        self._forget()
        self.is_wanted, self._common, self._number = False, None, 0

    def _forget(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        staged, self._staged = self._staged, None
        if staged is not None:
            staged.abandoned = True
            if not staged.complete:
                self._pipeline.streams.work(staged.free())

    def received(self, message: SyncNeeded | SyncBegin | SyncData) -> None:
        """Handle a message of the primary.

        :raise CorruptData: the data is damaged, so the connection must be closed. The next one
            starts a new full sync.
        """
        if message.number != self._number or self._installs:
            return
        if isinstance(message, SyncNeeded):
            self.request()
        elif isinstance(message, SyncBegin):
            if self.is_wanted:
                self._forget()
                self._staged = StagedState(message, self._pipeline.limits.quota)
                self._log.info(
                    "full sync from the primary has started, up to operation {index}",
                    index=message.position.index,
                )
        elif self._staged is not None:
            self._take(self._staged, message.data)

    def _take(self, staged: StagedState, data: bytes) -> None:
        try:
            staged.feed(data)
        except CorruptData:
            self._forget()
            raise
        self._send(SyncAck(self._number, len(data)))
        if staged.complete:
            done = self._install(staged, self._common)
            done.addCallbacks(self._installed, self._failed, (staged,), {}, (staged,))

    def _installed(self, _: object, staged: StagedState) -> None:
        if staged is self._staged:
            self._staged = self._common = None
            self.is_wanted = False
            self._on_installed()

    def _failed(self, reason: Failure, staged: StagedState) -> None:
        reason.trap(StorageUnavailable)
        self._pipeline.streams.work(staged.free())
        if staged is self._staged:
            self._staged = None
            self._log.error(
                "the full sync could not be installed; next attempt in {seconds:g} s: {error}",
                seconds=RETRY_SECONDS,
                error=str(reason.value),
            )
            self._timer = self._call_later(RETRY_SECONDS, self.request)
