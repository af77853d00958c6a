"""Tracks running backups and restores. Each has a number, which clients send with every piece.

Each piece is a separate admin command, so every transport can carry it and a slow client does not
delay other clients. A backup produces the next piece only on request, and a restore accepts the
next piece when the previous one is in the log. A transfer is aborted when it fails or stays idle.
"""

from collections.abc import Callable
from typing import Any

from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.core.snapshots.backup import Backup
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.features.backups.restore import Restore

IDLE_SECONDS = 60.0
"""A backup or restore is aborted if no command for it arrives for this many seconds."""
AT_ONCE = 4
"""How many backups may run at the same time. The same limit applies to restores."""


class Transfers[T: Backup | Restore]:
    """The running backups of a node, or its running restores.

    :param kind: ``backup`` or ``restore``, for error texts.
    :param first_number: the number of the first transfer.
    :param ended: is called when a transfer has completed or was aborted.
    """

    _logger = Logger()

    def __init__(
        self, kind: str, clock: IClock, first_number: int, ended: Callable[[], None] | None = None
    ) -> None:
        self._kind = kind
        self._ended = ended
        self._clock = clock
        self._last = first_number - 1
        self._under_way: dict[int, tuple[T, Any]] = {}

    def is_active(self) -> bool:
        """Whether any transfer is open."""
        return bool(self._under_way)

    def check_room(self) -> None:
        """Check that another transfer may start.

        :raise CommandError: if there are too many.
        """
        if len(self._under_way) >= AT_ONCE:
            raise CommandError(f"too many {self._kind}s at once".encode(), ErrorKind.RATE_LIMITED)

    def add(self, transfer: T) -> int:
        """Add a transfer; return its number."""
        self._last += 1
        timer = self._clock.callLater(IDLE_SECONDS, self._expire, self._last)
        self._under_way[self._last] = (transfer, timer)
        return self._last

    def find(self, number: int) -> T:
        """Find a transfer, and restart its timeout.

        :raise CommandError: if there is none with this number.
        """
        if (found := self._under_way.get(number)) is None:
            raise CommandError(f"no such {self._kind}".encode(), ErrorKind.NOT_FOUND)
        transfer, timer = found
        timer.reset(IDLE_SECONDS)
        return transfer

    def drop(self, number: int) -> None:
        """Close a transfer, whether or not it is complete. An unknown number is ignored."""
        if (found := self._under_way.pop(number, None)) is not None:
            transfer, timer = found
            cancel_timer(timer)
            transfer.close()
            if self._ended is not None:
                self._ended()

    def drop_all(self) -> None:
        """End all transfers, because the node stops."""
        for number in tuple(self._under_way):
            self.drop(number)

    def _expire(self, number: int) -> None:
        self._logger.warn(
            "{kind} {number} was aborted: no command for it arrived within {seconds:g} s",
            kind=self._kind,
            number=number,
            seconds=IDLE_SECONDS,
        )
        self.drop(number)
