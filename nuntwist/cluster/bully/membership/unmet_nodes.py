"""Warns if a node has created its own replica set, and has never met the nodes that it lists.

The first node of a replica set is in that state until the second one starts. But a typo or a
firewall leaves every node in it, and each then accepts writes that the others lack.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from nuntwist.base.addresses import in_short
from nuntwist.cluster.bully.election.voter import Voter

LOG_DELAY: Final = 5.0
"""The seconds before the warning is logged, so that nodes which start together log none."""


class UnmetNodes:
    """The nodes in ``NUN_REPLICATE_ADDR``, until this node has met any other possible member.

    :param is_alias: returns whether an address leads to this node or to a connected one.
    """

    _logger = Logger()

    def __init__(self, voter: Voter, is_alias: Callable[[str], bool]) -> None:
        self._identity = voter.identity
        self._peers = voter.peers
        self._is_alias = is_alias
        self._has_met_node = False
        self._alone_since: float | None = None
        self._has_logged = False

    def tick(self) -> None:
        """Log the warning once, when it is due."""
        peers = self._peers
        now = peers.clock.seconds()
        self._has_met_node |= bool(peers.hellos.keys() - peers.readers)
        warnings = self.warnings()
        if not warnings:
            self._alone_since = None
        elif self._alone_since is None:
            self._alone_since = now
        elif now >= self._alone_since + LOG_DELAY and not self._has_logged:
            self._has_logged = True
            self._logger.warn("{problem}", problem=warnings[0])

    def warnings(self) -> list[str]:
        """Return the warning with its remedy, if it applies."""
        peers = self._peers
        is_only_member = list(peers.members) == [peers.me]
        if self._has_met_node or self._identity.hard_state.formed or not is_only_member:
            return []
        absent = [in_short(other) for other in peers.options.others if not self._is_alias(other)]
        if not absent:
            return []
        return [
            f"this node has created its own replica set, and has never reached {', '.join(absent)}."
            " A node that runs there may accept other writes, so back up each node before you"
            " correct NUN_REPLICATE_ADDR or the firewall; NUN_ELECTION_QUORUM=majority prevents"
            ' this. See "Nodes that have never met" in docs/operations/replication.md'
        ]
