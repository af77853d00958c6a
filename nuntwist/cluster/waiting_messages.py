"""Tells the operator, in the log, what a node waits for that has no primary or is not in sync.

An election takes a second and needs no message. A longer wait is logged once, with what is missing
and what to do, again every ten minutes, and once more when it is over.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from twisted.internet.task import LoopingCall
from twisted.logger import Logger, LogLevel

from nuntwist.addresses import in_short
from nuntwist.cluster.member import Member, Part

PATIENCE: Final = 5.0
"""How long a node may wait before a message is logged: in seconds, and in election timeouts."""
AGAIN_SECONDS: Final = 600.0
"""Seconds until the message is repeated."""


class WaitingMessages(Part):
    """The messages of one node."""

    _log = Logger()

    def __init__(self, member: Member) -> None:
        self._member = member
        self._patience = PATIENCE * max(1.0, member.timing.round)
        self._since: float | None = None
        self._told_at: float | None = None
        self._loop = LoopingCall(self._check)
        self._loop.clock = member.clock
        self._loop.start(1.0, now=False)
        member.parts.append(self)

    def stop(self) -> None:
        """The node takes part no longer."""
        if self._loop.running:
            self._loop.stop()

    def _check(self) -> None:
        member, now = self._member, self._member.clock.seconds()
        reason = self.reason()
        if reason is None:
            if self._told_at is not None:
                primary = self._named([member.election.primary])
                self._log.info("the primary is {primary}: writes are taken", primary=primary)
            self._since = self._told_at = None
            return
        self._since = now if self._since is None else self._since
        is_new = self._told_at is None or now >= self._told_at + AGAIN_SECONDS
        if is_new and now >= self._since + self._patience:
            self._told_at = now
            is_down = member.is_member and member.election.primary is None
            level = LogLevel.error if is_down else LogLevel.warn
            self._log.emit(level, "{reason}", reason=reason)

    def reason(self) -> str | None:
        """What the node waits for; None if it does not wait, or that is logged elsewhere."""
        member = self._member
        primary = member.election.primary
        if primary == member.me or member.trouble is not None:
            return None
        if primary is not None:
            if member.in_sync_with is None:
                return f"this node waits for a full sync from the primary, {self._named([primary])}"
            if member.is_member:
                return None
            return (
                f"this node copies the log of the primary, {self._named([primary])}: it has all"
                f" entries up to {member.last.index}, and becomes a member of the set when it has"
                " the rest"
            )
        if not member.set_id:
            return self._of_a_set()
        if member.identity.hard_state.left == member.set_id:
            return (
                "this node was taken out of its replica set: to take it in again, run nun-db exec"
                f' "join {member.terms.address}" on the primary'
            )
        return self._of_a_majority() if member.is_member else self._of_joining()

    def _of_a_set(self) -> str:
        member, terms = self._member, self._member.terms
        if member.identity.hard_state.formed:
            return (
                "this node has lost its data, and waits for the other members of its replica set:"
                " start them, or check NUN_REPLICATE_ADDR. If all of them are lost for good, stop"
                " this node, move its data directory away and start it again"
            )
        unlinked = member.unlinked_peer()
        if unlinked is not None:
            return (
                "this node is in no replica set, and begins none while another address in"
                f" NUN_REPLICATE_ADDR accepts connections: {unlinked}"
            )
        if terms.fixed is not None and not member.election.eligible:
            return (
                f"this node waits for {in_short(terms.fixed)}, which alone may be primary"
                " (NUN_ELECTION): start that node, or name another one on all nodes"
            )
        reached = 1 + len(member.links)
        if terms.quorum == "majority" and reached <= terms.told_of // 2:
            return (
                f"there is no replica set yet, and this node reaches {reached} of {terms.told_of}"
                " nodes, itself included: it waits for a majority (NUN_ELECTION_QUORUM=majority)."
                " Start the others, or check their addresses in NUN_REPLICATE_ADDR"
            )
        return (
            f"there is no replica set yet, and this node waits for {self._named(member.links)} to"
            " begin one: restart that node if it does not"
        )

    def _of_joining(self) -> str:
        member = self._member
        missing = self._named(member.members - set(member.connected))
        return (
            f"this node wants to join the replica set of {self._named(member.connected)}, and waits"
            f" for its primary. Not reached: {missing}. See with cluster-state on a member whether"
            " there is a primary, and whether this node can connect to its address"
        )

    def _of_a_majority(self) -> str:
        member = self._member
        members = set(member.members)
        reached = members & {member.me, *member.connected}
        doubtful = members & set(member.doubtful)
        missing = self._named(members - reached)
        if len(reached) <= len(members) // 2:
            return (
                f"no majority, so writes are refused: this node reaches {len(reached)} of the"
                f" {len(members)} members of its replica set, itself included. Not reached:"
                f" {missing}. Start these nodes, or check the network. If they are lost for good,"
                ' see "When a majority is lost for good" in docs/operations/replication.md'
            )
        if len(reached - doubtful) <= len(members) // 2 and reached != members:
            return (
                "no primary, so writes are refused: the logs of"
                f" {self._named(doubtful)} may lack writes, so all members have to be there to"
                f" elect one. Not reached: {missing}. Start these nodes, or check the network"
            )
        return (
            "no primary, so writes are refused: no election has succeeded. See debug elections on"
            f" each node, and whether all reach each other. Not reached from here: {missing}"
        )

    def _named(self, nodes: Iterable[int | None]) -> str:
        address_of = self._member.address_of
        found = [address_of(node) or f"{node:016x}" for node in nodes if node is not None]
        return ", ".join(sorted(map(in_short, found))) or "none"
