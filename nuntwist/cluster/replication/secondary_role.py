"""What a node does as a secondary, from one primary to the next.

Each connection to a primary has one receiver (:mod:`nuntwist.cluster.replication.receiver`). A
receiver stops when the log here refuses records, as on a full disk; a new one is tried every
second. It stops for good if committed entries would be lost, or if the data directory is gone.
The commit index is kept from one receiver to the next.
"""

from __future__ import annotations

from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.cluster.full_sync.service import FullSync
from nuntwist.cluster.member import Member, Part
from nuntwist.cluster.membership.members import Hello
from nuntwist.cluster.membership.peers import Link
from nuntwist.cluster.replication.messages import Append, Truncate
from nuntwist.cluster.replication.receiver import LogReceiver
from nuntwist.errors import CorruptData

MEND_SECONDS: Final = 1.0
"""Seconds between attempts to follow the primary while the log here refuses records."""


class SecondaryRole(Part):
    """What one node does as a secondary.

    :param member: its handlers are set, and its ``incoming``.
    """

    _log = Logger()

    def __init__(self, member: Member, full_sync: FullSync) -> None:
        self._member = member
        self._full_sync = full_sync
        self._link: Link | None = None
        self._mend_timer: IDelayedCall | None = None
        member.parts.append(self)
        member.handlers[Append] = member.handlers[Truncate] = self._received

    def primary_changed(self) -> None:
        """Follow the primary, if it is another node."""
        primary = self._member.election.primary
        if primary is not None and primary != self._member.me:
            self._follow(primary)

    def hello_received(self, node: int, hello: Hello) -> None:
        """The connection to the primary may be a new one."""
        member = self._member
        if node == member.election.primary and member.links[node] is not self._link:
            self._follow(node)

    def unlinked(self, node: int) -> None:
        """Release a closed connection to the primary, with its buffers."""
        if self._link not in self._member.links.values():
            self._link = None

    def _follow(self, primary: int) -> None:
        member = self._member
        member.set_in_sync_with(None)
        self._link = member.links.get(primary)
        member.machine.stand_by(member.address_of(primary))
        incoming = member.incoming = LogReceiver(
            member.machine,
            member.election.number,
            lambda message: member.send(primary, message),
            member.known_committed,
        )
        self._full_sync.follow(member.election.number)
        incoming.needs_full_sync = self._full_sync.wanted
        incoming.begin()

    def stop(self) -> None:
        """The node takes part no longer."""
        if self._mend_timer is not None and self._mend_timer.active():
            self._mend_timer.cancel()
        self._mend_timer = None

    def _received(self, node: int, message: Append | Truncate) -> None:
        """Handle records of the primary, or its request to truncate the log."""
        member, incoming = self._member, self._member.incoming
        if incoming is None or node != member.election.primary:
            return
        member.on_log_received(node, message.number)
        if isinstance(message, Append) and self._full_sync.takes:
            # Else the state in the full sync would be older than what clients have seen here.
            return
        try:
            if isinstance(message, Append):
                incoming.records(message)
            else:
                incoming.cut(message)
                member.log_integrity.mark_truncated()
        except CorruptData as error:
            self._log.error("damaged records from the primary: {error}", error=str(error))
            member.links[node].close()
            return
        member.known_committed = incoming.committed
        member.set_in_sync_with(node if incoming.in_sync and incoming.stopped is None else None)
        if incoming.stopped is not None:
            self._mend(incoming)
        elif member.trouble is not None and incoming.in_sync:
            member.trouble = None
            self._log.info("this node follows its primary again")

    def _mend(self, incoming: LogReceiver) -> None:
        """Schedule another attempt to follow, after the log here refused records."""
        member = self._member
        known, member.trouble = member.trouble, incoming.stopped
        if not incoming.may_recover or member.oplog.failed is not None or incoming.mended:
            return
        incoming.mended = True
        if known is None:
            self._log.error(
                "the log refuses the writes of the primary; this node tries again every"
                " {seconds:g} s, and needs no restart. If the disk is full or has failed, free"
                " space or repair it: {why}",
                seconds=MEND_SECONDS,
                why=incoming.stopped,
            )

        def again() -> None:
            if member.incoming is incoming and member.running:
                self.primary_changed()

        # Cancel the timer of an earlier receiver.
        self.stop()
        self._mend_timer = member.clock.callLater(MEND_SECONDS, again)
