"""Sends the state of a primary to the secondaries that need a full sync.

The state is read like a backup, from consistent views of all databases at one log index. Clients
keep writing meanwhile, and the data is not copied in memory. A piece is encoded only when the
flow-control limit allows it to be sent, so a slow secondary costs at most that much memory.

The log retains all entries after that index until the secondary replicates from there. If the
connection is lost, or the log grows too long meanwhile, the full sync restarts.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.limits import Limits
from nuntwist.cluster.full_sync.messages import (
    SyncAck,
    SyncBegin,
    SyncData,
    SyncNeeded,
    SyncRequest,
)
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.core.commit.journal import Journal
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.snapshots.backup import Backup
from nuntwist.errors import StorageUnavailable
from nuntwist.model.catalogue import Catalogue

PIECE: Final = 64 << 10
"""The number of bytes in one ``SyncData`` message. Encoding or loading that much takes about a
millisecond."""
FLOW_LIMIT: Final = 2 << 20
"""The maximum number of unacknowledged bytes sent to one secondary."""
TIMEOUT: Final = 60.0
"""Seconds that a secondary may take to acknowledge a piece, or to install the state and resume
replication, before its transfer is abandoned."""
LONG_LOG: Final = 6
"""A running full sync keeps the log from being compacted. It is restarted when the log grows beyond
this multiple of ``Limits.replay``, that is, 1.5 times NUN_MAX_OP_LOG_SIZE. This happens well before
twice NUN_MAX_OP_LOG_SIZE, at which writes would be refused."""


def whole_state(catalogue: Catalogue, journal: Journal, number: int) -> tuple[SyncBegin, Backup]:
    """Begin to read all databases as they are now. All applied writes must be in the log already.

    :param number: the number of the primary's epoch.
    """
    databases = [database for _, database in sorted(catalogue.by_id.items())]
    ends = tuple((database.number, database.last_index) for database in databases)
    begin = SyncBegin(
        epoch_number=number, position=journal.oplog.last, stamp=journal.stamps.last, databases=ends
    )
    return begin, Backup(catalogue, journal, databases, for_member=True)


class _Transfer:
    """The transfer of the state to one secondary.

    :ivar in_flight: bytes that are not acknowledged.
    :ivar room: fires when the flow-control limit allows another piece.
    """

    def __init__(self, backup: Backup, timer: IDelayedCall) -> None:
        self.backup = backup
        self.timer = timer
        self.in_flight = 0
        self.all_sent = False
        self.room: Deferred[None] | None = None

    @property
    def complete(self) -> bool:
        """Whether the secondary has the whole state."""
        return self.all_sent and not self.in_flight

    def wake(self) -> None:
        """Resume the sender, because a piece was acknowledged or the transfer has ended."""
        room, self.room = self.room, None
        if room is not None:
            room.callback(None)


@dataclass(eq=False)
class SyncSender:
    """Sends the primary's whole state to each secondary that requests a full sync.

    :param commit: appends to the log the writes that so far are only applied in memory.
    :param epoch: returns the number of the epoch in which this node is primary; None if it is not.
    :param send: sends a message to a node.
    :param on_sent: called with the id of a node that has received the whole state.
    :param is_committed: whether to wait until a state is committed before sending it. A Bully
        replica set must not wait, because the commit may need the acknowledgement of the receiving
        node.
    """

    _logger = Logger()

    catalogue: Catalogue
    journal: Journal
    scheduler: Scheduler
    commit: Callable[[], None]
    limits: Limits
    epoch: Callable[[], int | None]
    send: Callable[[int, PeerMessage], None]
    clock: IClock
    on_sent: Callable[[int], None] | None
    is_committed: bool = False
    _transfers: dict[int, _Transfer] = field(default_factory=dict)

    @property
    def count(self) -> int:
        """The number of secondaries that are currently receiving a full sync."""
        return sum(not transfer.complete for transfer in self._transfers.values())

    def offer(self, node: int) -> None:
        """Tell a secondary to request a full sync, because it cannot catch up from this log."""
        number = self.epoch()
        if number is not None:
            self.end(node)
            self.send(node, SyncNeeded(number))

    def requested(self, node: int, message: SyncRequest) -> None:
        """Begin to send the state to a node, and abort an earlier transfer to that node."""
        if message.epoch_number != self.epoch():
            return
        self.end(node)
        self.commit()
        begin, backup = whole_state(self.catalogue, self.journal, message.epoch_number)
        timer = self.clock.callLater(TIMEOUT, self._expired, node)
        transfer = self._transfers[node] = _Transfer(backup, timer)
        steps = self._steps(node, transfer, begin)
        self.scheduler.work(steps).addErrback(lambda why: why.trap(StorageUnavailable))

    def _steps(
        self, node: int, transfer: _Transfer, begin: SyncBegin
    ) -> Iterator[Deferred[Any] | None]:
        # Flush first, so that the secondary gets nothing that this node could still lose.
        yield self.journal.oplog.sync()
        if self.is_committed:
            yield self.journal.when_committed(begin.position.index)
        if self._transfers.get(node) is transfer:
            self.send(node, begin)
        while self._transfers.get(node) is transfer and not transfer.all_sent:
            if transfer.in_flight >= FLOW_LIMIT:
                transfer.room = Deferred()
                yield transfer.room
                continue
            data = transfer.backup.read(PIECE)
            transfer.all_sent = len(data) < PIECE
            transfer.in_flight += len(data)
            self.send(node, SyncData(begin.epoch_number, data))
            yield None

    def acknowledged(self, node: int, message: SyncAck) -> None:
        """Count a piece as acknowledged, so that the next one can be sent."""
        transfer = self._transfers.get(node)
        if transfer is None or message.epoch_number != self.epoch():
            return
        transfer.in_flight -= message.size
        transfer.timer.reset(TIMEOUT)
        transfer.wake()
        if transfer.complete and self.on_sent is not None:
            self.on_sent(node)

    def keep_after(self) -> int | None:
        """Return which log entries the running full syncs still need. If the log has grown too
        long, restart those full syncs, so that it can be compacted.

        :return: the log index after which the log must keep all entries; None without a full sync.
        """
        if self._transfers and self.journal.oplog.size > LONG_LOG * self.limits.replay:
            self._logger.warn(
                "full syncs to {count} nodes begin again, because the log grew too long meanwhile:"
                " raise NUN_MAX_OP_LOG_SIZE",
                count=len(self._transfers),
            )
            for node in tuple(self._transfers):
                self._expired(node)
        return min((transfer.backup.index for transfer in self._transfers.values()), default=None)

    def _expired(self, node: int) -> None:
        complete = self._transfers[node].complete
        self.end(node)
        if not complete:
            self.offer(node)

    def end(self, node: int) -> None:
        """End the full sync to a node, if one is running, and release its resources."""
        if (transfer := self._transfers.pop(node, None)) is not None:
            cancel_timer(transfer.timer)
            transfer.backup.close()
            transfer.wake()

    def end_all(self) -> None:
        """End all transfers, because this node stops or is no longer primary."""
        for node in tuple(self._transfers):
            self.end(node)
