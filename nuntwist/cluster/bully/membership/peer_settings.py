"""Reports nodes that have other plugins or another election than this one.

Such a node is not refused, because the nodes differ for a while during a rolling restart.
"""

from twisted.logger import Logger

from nuntwist.cluster.bully.membership.members import Hello
from nuntwist.cluster.bully.membership.peers import BullyPeers


class PeerSettings:
    """Compares the settings that must be the same on all nodes, and logs each difference once."""

    _logger = Logger()

    def __init__(self, peers: BullyPeers) -> None:
        self._peers = peers
        self._plugins: dict[int, tuple[str, ...]] = {}

    def compare(self, node: int, hello: Hello) -> None:
        """Compare the settings that a node has announced."""
        if hello.election:
            self._compare_election(node, hello.election)
        mine = self._peers.options.plugins
        if hello.plugins not in (mine, self._plugins.get(node)):
            self._logger.warn(
                "the node at {address} has other plugins ({theirs}) than this one ({mine}), so a"
                " failover changes which writes are accepted; give all nodes the same NUN_PLUGINS",
                address=self._peers.names(node),
                theirs=", ".join(hello.plugins) or "none",
                mine=", ".join(mine) or "none",
            )
        self._plugins[node] = hello.plugins

    def _compare_election(self, node: int, election: str) -> None:
        """Record the NUN_ELECTION of a node, and compare it."""
        is_new = election != self._peers.elections.get(node)
        self._peers.record_election(node, election)
        if is_new and self._peers.has_other_election(node):
            self._logger.warn("{difference}", difference=self._describe_election(node))

    def warnings(self) -> list[str]:
        """Describe each connected node that has another election."""
        nodes = filter(self._peers.has_other_election, self._peers.hellos)
        return [self._describe_election(node) for node in nodes]

    def forget(self, node: int) -> None:
        """Forget a disconnected node that is not a member."""
        self._plugins.pop(node, None)

    def _describe_election(self, node: int) -> str:
        peers = self._peers
        theirs = peers.elections[node]
        mine = peers.options.election
        return (
            f"the node at {peers.names(node)} has NUN_ELECTION={theirs}, but this one has {mine},"
            " so they may not agree on a primary. To change the election, stop all members, give"
            " them the same value, and start them again"
        )
