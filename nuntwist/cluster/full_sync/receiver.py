"""Receives a full sync from the primary.

::

    wanted ──▶ SyncRequest ──SyncBegin──▶ entries are staged ──end──▶ installed ──▶ over
                  ▲                              │                        │
                  └── reconnected, SyncNeeded ◀──┴── failed: retry later ─┘

The received entries are collected in a file and in a separate catalogue, while clients read the old
state. Each piece is acknowledged after it was processed, which gives the primary flow control. A
full sync that is aborted before its installation (:mod:`nuntwist.cluster.full_sync.install`)
changes nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.cluster.full_sync.install import Installer
from nuntwist.cluster.full_sync.messages import (
    SyncAck,
    SyncBegin,
    SyncData,
    SyncNeeded,
    SyncRequest,
)
from nuntwist.cluster.full_sync.state_file import StagedState
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.errors import CorruptData, StorageUnavailable

RETRY_SECONDS: Final = 5.0
"""Seconds until a state that could not be installed is requested again."""


@dataclass(eq=False)
class SyncReceiver:
    """Requests, receives and installs the full syncs of a secondary.

    :param send: sends a message to the primary.
    :param on_installed: called when the state is in use, so that this node follows the log again.
    :ivar is_wanted: whether this node needs a full sync that is not installed yet.
    """

    _logger = Logger()

    scheduler: Scheduler
    installer: Installer
    send: Callable[[SyncRequest | SyncAck], None]
    on_installed: Callable[[], None]
    clock: IClock
    is_wanted: bool = False
    _number: int = 0
    _common: int | None = None
    _staged: StagedState | None = None
    _timer: IDelayedCall | None = None

    @property
    def _installs(self) -> bool:
        return self._staged is not None and self._staged.complete

    def follow(self, number: int) -> None:
        """Accept messages from the primary of an epoch. After a reconnect to the same primary,
        request an unfinished full sync again."""
        if number != self._number:
            self.end()
            self._number = number
        elif self.is_wanted:
            self.request()

    def wanted(self, common: int | None = None) -> None:
        """Record that this node needs a full sync.

        :param common: the last log index at which the local log equals the primary's; None if it is
            not known.
        """
        if common is not None:
            self._common = common
        if not self.is_wanted:
            self.request()

    def request(self) -> None:
        """Request the whole state again, unless a received state is being installed."""
        if not self._installs:
            self._forget()
            self.is_wanted = True
            self.send(SyncRequest(self._number))

    def end(self) -> None:
        """Abandon the full sync, because this node no longer follows its primary."""
        self._forget()
        self.is_wanted = False
        self._common = None
        self._number = 0

    def _forget(self) -> None:
        cancel_timer(self._timer)
        staged, self._staged = self._staged, None
        if staged is not None:
            self.scheduler.work(staged.discard())

    def received(self, message: SyncNeeded | SyncBegin | SyncData) -> None:
        """Handle a message of the primary.

        :raise CorruptData: if the data is damaged, so the connection must be closed. The next one
            starts a new full sync.
        """
        if message.epoch_number != self._number or self._installs:
            return
        try:
            if isinstance(message, SyncNeeded):
                self.request()
            elif isinstance(message, SyncBegin):
                self._begin(message)
            elif self._staged is not None:
                self._take(self._staged, message.data)
        except CorruptData:
            self._forget()
            raise
        except OSError:
            self._failed(Failure(), self._staged)

    def _begin(self, message: SyncBegin) -> None:
        if self.is_wanted:
            self._forget()
            self._staged = self.installer.stage(message)
            self._logger.info(
                "full sync from the primary has started, up to log entry {index}",
                index=message.position.index,
            )

    def _take(self, staged: StagedState, data: bytes) -> None:
        staged.feed(data)
        self.send(SyncAck(self._number, len(data)))
        if staged.complete:
            done = self.installer.install(staged, self._common, self._installed)
            done.addErrback(self._failed, staged)

    def _installed(self) -> None:
        self._staged = None
        self._common = None
        self.is_wanted = False
        self.on_installed()

    def _failed(self, reason: Failure, staged: StagedState | None) -> None:
        reason.trap(StorageUnavailable, OSError)
        if staged is self._staged:
            self._forget()
            self._logger.error(
                "the full sync could not be installed; next attempt in {seconds:g} s. The disk"
                " needs room for a copy of all data: {error}",
                seconds=RETRY_SECONDS,
                error=str(reason.value),
            )
            self._timer = self.clock.callLater(RETRY_SECONDS, self.request)
