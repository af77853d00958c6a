"""Logs what a node is waiting for while it has no primary or is not in sync.

An election takes about a second, and is not reported. A longer wait is logged with its cause and a
remedy, then every ten minutes, and once more when it is over.
"""

from typing import Final

from twisted.logger import Logger, LogLevel

from nuntwist.base.addresses import in_short, is_worker_address
from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.cluster.bully.membership.discovery import Discovery
from nuntwist.cluster.bully.membership.outsiders import MAJORITY_RUNBOOK
from nuntwist.cluster.bully.membership.restoration import RUNBOOK
from nuntwist.cluster.bully.replication.secondary import Secondary

DELAY: Final = 5.0
"""Seconds that a node must be without a primary, or out of sync, before it logs the reason. An
election timeout above one second multiplies this delay."""
AGAIN_SECONDS: Final = 600.0
"""Seconds until the message is repeated."""


class WaitingMessages:
    """Logs why this node has no primary or is not in sync, with advice for the operator."""

    _logger = Logger()

    def __init__(self, voter: Voter, secondary: Secondary, discovery: Discovery) -> None:
        self._voter = voter
        self._peers = voter.peers
        self._secondary = secondary
        self._discovery = discovery
        self._delay = DELAY * max(1.0, voter.peers.options.timing.election_timeout)
        self._since: float | None = None
        self._reported_at: float | None = None

    def tick(self) -> None:
        """Log a message, if one is due."""
        peers = self._peers
        now = self._peers.clock.seconds()
        reason = self.reason()
        if reason is None:
            if self._reported_at is not None and peers.primary is not None:
                primary = peers.names(peers.primary)
                self._logger.info("the primary is {primary}: writes are accepted", primary=primary)
            self._since = None
            self._reported_at = None
            return
        self._since = now if self._since is None else self._since
        is_new = self._reported_at is None or now >= self._reported_at + AGAIN_SECONDS
        if is_new and now >= self._since + self._delay:
            self._reported_at = now
            is_down = peers.is_member and peers.primary is None
            level = LogLevel.error if is_down else LogLevel.warn
            self._logger.emit(level, "{reason}", reason=reason)

    def reason(self) -> str | None:
        """Describe what this node is waiting for; None if it is not waiting, or if the cause is
        logged elsewhere."""
        peers = self._peers
        primary = peers.primary
        if peers.has_won_election or self._secondary.log_error is not None:
            return None
        if primary is not None:
            if not peers.is_in_sync:
                return f"this node waits for a full sync from the primary, {peers.names(primary)}"
            if peers.is_member or peers.options.is_reader:
                return None
            return (
                f"this node copies the log of the primary, {peers.names(primary)}: it has all"
                f" entries up to {self._voter.last.index}, and becomes a member of the replica set"
                " when it has the rest"
            )
        if is_worker_address(peers.options.address):
            return "this worker knows no primary, so writes are refused; see nun-db status"
        if peers.options.is_reader:
            return (
                "this reader knows no primary, so writes are refused. Reached: "
                f"{peers.names(*peers.connections)}. See with nun-db status whether the nodes in"
                " NUN_REPLICATE_ADDR have one. If their replica set was restored or recreated, this"
                " reader may have newer data: save it with nun-db backup. Then stop this reader,"
                " move its data directory away and start it again"
            )
        if not peers.set_id:
            return self._of_a_set()
        has_left = self._voter.identity.hard_state.left == peers.set_id
        if has_left or peers.me in peers.membership.removed:
            return (
                "this node was removed from its replica set: to add it again, run nun-db exec"
                f' "join {peers.options.address}" on the primary'
            )
        if peers.lacks_majority and (reason := self._of_newer_snapshots()):
            return reason
        return self._of_a_majority() if peers.is_member else self._of_joining()

    def _of_newer_snapshots(self) -> str | None:
        """Advise against continuing with members whose logs end before another node's snapshots."""
        peers = self._peers
        hellos = {peers.me: self._discovery.hello(), **peers.hellos}
        survivors = peers.members & hellos.keys()
        last_index = max((hellos[node].position.index for node in survivors), default=0)
        newer = [
            node
            for node, hello in hellos.items()
            if hello.restored
            and hello.restored.set_id == peers.set_id
            and hello.restored.index > last_index
        ]
        if not newer or not survivors:
            return None
        return (
            f"no majority, and the snapshots of {peers.names(*newer)} are newer than the log of"
            f" {peers.names(*survivors)}. Start the other members with their data directories. If"
            " those are lost, restart each node with an older log on a new, empty directory, and"
            f" see {RUNBOOK}"
        )

    def _of_a_set(self) -> str:
        peers = self._peers
        options = self._peers.options
        if self._voter.identity.hard_state.formed:
            return (
                "this node has lost its data, and waits for the other members of its replica set:"
                " start them, or check NUN_REPLICATE_ADDR. If all of them are lost for good, keep"
                " this data directory, and restore a backup on a new node"
            )
        if (restoration := self._discovery.restoration()) is not None:
            hello = self._discovery.hello()
            if hello.restored or not hello.holds_data:
                return restoration.waiting_message()
        unconnected = self._discovery.connector.unconnected_peer()
        if unconnected is not None:
            return (
                "this node is in no replica set, and creates none while another address in"
                f" NUN_REPLICATE_ADDR accepts connections: {unconnected}"
            )
        if options.fixed is not None and not self._voter.election.eligible:
            return (
                f"this node waits for {in_short(options.fixed)}, which alone may be primary"
                " (NUN_ELECTION): start that node, or name another one on all nodes"
            )
        discovery = self._discovery
        if not discovery.reaches_enough_nodes:
            absent = ", ".join(map(in_short, discovery.absent_addresses()))
            return (
                f"there is no replica set yet, and this node reaches {discovery.reached_nodes} of"
                f" {discovery.configured_nodes} nodes, itself included: it waits for a majority."
                f" Not reached: {absent or 'none'}. Start these nodes, or check the firewall and"
                " NUN_REPLICATE_ADDR"
            )
        return (
            f"there is no replica set yet, and this node waits for"
            f" {peers.names(*peers.connections)} to create one: restart that node if it does not"
        )

    def _of_joining(self) -> str:
        peers = self._peers
        missing = peers.names(*peers.members - set(peers.connected))
        if peers.lacks_majority:
            survivors = peers.names(*peers.members & peers.connected)
            return (
                f"this node waits to join the replica set of {survivors}, which has the log, but no"
                f" majority. Start the former members at {missing} with their data directories. If"
                f" those are lost, keep that of {survivors}, and see {MAJORITY_RUNBOOK}"
            )
        return (
            f"this node wants to join the replica set of {peers.names(*peers.connected)}, and waits"
            f" for its primary. Not reached: {missing}. See with cluster-state on a member whether"
            " there is a primary, and whether this node can connect to its address"
        )

    def _of_a_majority(self) -> str:
        peers = self._peers
        members = set(peers.members)
        reached = members & {peers.me, *peers.connected}
        incomplete = members & set(self._voter.incomplete)
        missing = peers.names(*members - reached)
        if peers.lacks_majority:
            return (
                f"no majority, so writes are refused: this node reaches {len(reached)} of the"
                f" {len(members)} members of its replica set, itself included. Not reached:"
                f" {missing}. Start these nodes with their data directories, or check the network."
                f" If they are lost for good, see {MAJORITY_RUNBOOK}"
            )
        if len(reached - incomplete) <= len(members) // 2 and reached != members:
            return (
                "no primary, so writes are refused: the logs of"
                f" {peers.names(*incomplete)} may lack writes, so all members must be reachable to"
                f" elect one. Not reached: {missing}. Start these nodes, or check the network"
            )
        return (
            "no primary, so writes are refused: no election has succeeded. See debug elections on"
            f" each node, and whether all reach each other. Not reached from here: {missing}"
        )
