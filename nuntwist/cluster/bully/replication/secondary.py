"""What a node does as a secondary: it follows the log of its primary, or gets a full sync.

Each connection to a primary has one receiver (:mod:`nuntwist.cluster.bully.replication.receiver`).
If the local log refuses records, as on a full disk, replication is retried every second. The node
stops following if committed entries would be lost, or if its data directory is gone.
"""

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.cluster.bully.membership.log_integrity import LogIntegrity
from nuntwist.cluster.bully.membership.members import LogRecovered, LogShortened
from nuntwist.cluster.bully.replication.messages import Append, Truncate
from nuntwist.cluster.bully.replication.receiver import LogReceiver
from nuntwist.cluster.full_sync.messages import SyncBegin, SyncData, SyncNeeded
from nuntwist.cluster.full_sync.receiver import SyncReceiver
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.replica import Replica
from nuntwist.errors import CorruptData, NeedsFullSync, StorageUnavailable

RETRY_SECONDS: Final = 1.0
"""Seconds between attempts to follow the primary while the local log refuses records."""
_NEVER: Final = float("inf")

_logger = Logger()


class Secondary:
    """What one node does as a secondary.

    :param caught_up: called when this node has applied all entries that the primary has reported as
        committed.
    :ivar stream: receives the log; None while this node follows no primary.
    :ivar full_sync: receives the primary's whole state when the log cannot be continued.
    :ivar integrity: tracks whether the local log has all entries that this node has acknowledged.
    :ivar promised: the highest commit index that the primary has sent.
    :ivar log_error: why the local log rejects the records of the primary; None if it accepts them.
    """

    def __init__(
        self, voter: Voter, replica: Replica, full_sync: SyncReceiver, caught_up: Callable[[], None]
    ) -> None:
        self._caught_up = caught_up
        self._voter = voter
        self._peers = peers = voter.peers
        self._replica = replica
        self._follow_at = _NEVER
        self.stream: LogReceiver | None = None
        self.promised = 0
        self.log_error: str | None = None
        self.integrity = integrity = LogIntegrity(voter.identity, replica, voter.save)
        if not peers.options.is_reader:
            integrity.check_log()
        self.full_sync = full_sync
        peers.register(lambda _, message: integrity.shortened(message.position), LogShortened)
        peers.register(self._received, Append, Truncate, LogRecovered)
        peers.register(self._received, SyncNeeded, SyncBegin, SyncData)

    def primary_changed(self) -> None:
        """Stop following the last primary; the next :meth:`update` follows the new one."""
        self.stream = None
        self.promised = 0
        self._follow_at = -_NEVER
        self.full_sync.end()
        if self._peers.has_won_election:
            self.log_error = None

    def disconnected(self, node: int) -> None:
        """A node is disconnected. If it is the primary, the next connection gets a new stream."""
        if node == self._peers.primary:
            self._pause(0.0)

    def _pause(self, seconds: float) -> None:
        self.stream = None
        self._follow_at = self._peers.clock.seconds() + seconds
        self._peers.set_in_sync_with(None)

    def update(self) -> None:
        """Start replicating from the primary, if it is connected and the retry delay has passed."""
        peers = self._peers
        if peers.clock.seconds() >= self._follow_at and peers.primary in peers.connected:
            self._follow_at = _NEVER
            self.full_sync.follow(peers.epoch_number)
            if not self.full_sync.is_wanted:
                self.stream = LogReceiver(self._replica, peers.epoch_number, peers.send_to_primary)
                self.stream.begin()

    def refusal(self) -> str | None:
        """Why the local log rejects new entries; None if it accepts them."""
        return self._voter.oplog.refusal if self._peers.primary is None else self.log_error

    def order_full_sync(self) -> None:
        """Request a full sync, because an operator has run the command ``full-sync``."""
        self._pause(_NEVER)
        self._request_full_sync(self._replica.last.index, "requested by the command full-sync")

    def _request_full_sync(self, common: int, why: str) -> None:
        _logger.warn("this node needs a full sync: {why}", why=why)
        self.full_sync.wanted(common)

    def state_installed(self) -> None:
        """Follow the log of the primary again after a full sync."""
        self.integrity.mark_truncated()
        self._pause(0.0)
        self._voter.updated()

    def _received(self, node: int, message: PeerMessage) -> None:
        if (node, message.epoch_number) != (self._peers.primary, self._peers.epoch_number):
            return
        if (events := self._voter.events) is not None:
            events.log_received(node, message.epoch_number)
        try:
            if isinstance(message, Append):
                self._append(message)
            elif isinstance(message, Truncate):
                self._truncate(message)
            elif isinstance(message, SyncNeeded | SyncBegin | SyncData):
                self.full_sync.received(message)
            elif not self.full_sync.is_wanted:
                self.integrity.recovered()
        except CorruptData as error:
            _logger.error("damaged data from the primary: {error}", error=str(error))
            self._peers.connections[node].close()
        except StorageUnavailable as error:
            self._refused(str(error))

    def _append(self, message: Append) -> None:
        self.promised = max(self.promised, message.committed)
        stream = self.stream
        # Apply nothing while a full sync is pending. Otherwise clients could see newer data than
        # the state that is about to be installed.
        if stream is None or self.full_sync.is_wanted:
            return
        stream.records(message)
        self._peers.set_in_sync_with(self._peers.primary if stream.in_sync else None)
        # The commit index 0 proves nothing: a new primary sends it until it has committed an entry
        # of its own epoch.
        if stream.in_sync and 0 < message.committed <= self._replica.journal.visible:
            self._caught_up()
        if self.log_error is not None and stream.in_sync:
            self.log_error = None
            _logger.info("this node follows its primary again")

    def _truncate(self, message: Truncate) -> None:
        if self.stream is None:
            return
        if self._peers.options.quorum == "none" and message.index < self._replica.committed:
            # With the quorum ``none``, both sides of a network partition can commit writes. The
            # primary is from the other side, so this node must give up entries that it has
            # committed.
            self._replica.reset()
        try:
            self.stream.cut(message)
        except NeedsFullSync as error:
            self._request_full_sync(message.index, str(error))
        except (CorruptData, ValueError) as error:
            self.log_error = str(error)
            self._pause(_NEVER)
            _logger.critical(
                "this node has stopped following its primary, and keeps its data, which may have"
                " writes that the primary lacks. Save them with nun-db backup on this node. Only"
                " then stop it, move its data directory away and start it again: {why}",
                why=self.log_error,
            )
        self.integrity.mark_truncated()

    def _refused(self, why: str) -> None:
        may_recover = self._voter.oplog.failed is None
        if may_recover and self.log_error is None:
            _logger.error(
                "the log refuses the writes of the primary; this node tries again every"
                " {seconds:g} s, and needs no restart. If the disk is full or has failed, free"
                " space or repair it: {why}",
                seconds=RETRY_SECONDS,
                why=why,
            )
        self.log_error = why
        self._pause(RETRY_SECONDS if may_recover else _NEVER)
