"""Reports connected nodes that stay outside this node's replica set, with advice for the operator.

No message may advise discarding a data directory that could hold the only good data.
"""

from typing import Final

from twisted.logger import Logger

from nuntwist.base.manual import manual
from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.cluster.replica import Replica

MAJORITY_RUNBOOK: Final = manual("operations/replica-runbooks.md", "Permanent loss of a majority")


class Outsiders:
    """The connected nodes that neither join this node's replica set, nor are joined by it."""

    _logger = Logger()

    def __init__(self, voter: Voter, replica: Replica) -> None:
        self._identity = voter.identity
        self._peers = voter.peers
        self._replica = replica
        self._findings: dict[int, str] = {}

    def report(self, node: int, finding: str) -> None:
        """Record and log, once, why a node stays outside.

        :param finding: continues a sentence whose subject is that node.
        """
        if finding != self._findings.get(node):
            self._findings[node] = finding
            self._logger.error("{description}", description=self._describe(node))

    def warnings(self) -> list[str]:
        """Describe each reported node that is still connected, and still outside."""
        outside = self._peers.hellos.keys() - self._peers.connected
        return [self._describe(node) for node in self._findings if node in outside]

    def advice(self, node: int) -> str:
        """Say what to do about a connected node, given which of the two now holds data."""
        peers = self._peers
        set_id = peers.hellos[node].set_id
        if set_id and set_id in self._identity.hard_state.original.set_ids:
            return "Unless that node is an undeclared copy, remove it from NUN_REPLICATE_ADDR here"
        sets_with_data = {hello.set_id for hello in peers.hellos.values() if hello.holds_data}
        return _how_to_unite(
            other=peers.names(node),
            holds_data=self._replica.holds_data or peers.set_id in sets_with_data,
            other_holds_data=set_id in sets_with_data,
        )

    def _describe(self, node: int) -> str:
        return f"the node at {self._peers.names(node)} {self._findings[node]}. {self.advice(node)}"


def _how_to_unite(other: str, holds_data: bool, other_holds_data: bool) -> str:
    """Say how to unite this node with a node that stays outside its replica set.

    :param other: the address of that node.
    :param holds_data: whether this node or its replica set has a database.
    """
    if not other_holds_data:
        return (
            f"{other} has no databases, so keep the data directory of this node. Stop all nodes"
            " without databases, move their data directories away, and start them again. If this"
            f" node then has no primary, see {MAJORITY_RUNBOOK}"
        )
    if not holds_data:
        return (
            f"{other} has databases and this node has none, so keep the data directory of {other}."
            " Stop all nodes without databases, move their data directories away, and start them"
            f" again. If {other} then has no primary, see {MAJORITY_RUNBOOK}"
        )
    return (
        "Both have databases, and each may have writes that the other lacks, so discard neither"
        " yet. Run nun-db backup on both, and see "
        + manual("operations/replica-runbooks.md", "Two replica sets")
    )
