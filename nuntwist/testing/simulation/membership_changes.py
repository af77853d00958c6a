"""Adds, removes and replaces members during a run.

An operator makes one change at a time and waits until it is complete, because no set survives the
loss of a majority. So a member leaves only if three remain, and a member loses its disk only in a
set of three or more whose last change is committed.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from nuntwist.testing import PASSWORD, USER
from nuntwist.testing.clock import Process
from nuntwist.testing.simulation.clients.requests import Request
from nuntwist.testing.simulation.network import SimulatedEndpoint

if TYPE_CHECKING:
    from nuntwist.testing.simulation.cluster import Cluster
    from nuntwist.testing.simulation.node import SimulatedNode

OPERATOR: Final = 99
"""The place of the operator in the network."""
CHECK_SECONDS: Final = 0.5
"""How often to check whether a change is complete."""


class Changes:
    """The changes of one set.

    :param later: calls a function after some seconds, unless the faults have ended by then.
    :ivar under_way: whether a change is in progress.
    """

    def __init__(
        self,
        cluster: Cluster,
        chance: random.Random,
        later: Callable[[float, Callable[[], object]], object],
    ) -> None:
        self._cluster = cluster
        self._chance = chance
        self._later = later
        self.under_way = False

    def _settled(self) -> bool:
        """Whether a primary has all running nodes as members, and a majority has committed that."""
        primary = self._cluster.primary()
        if primary is None or self.under_way:
            return False
        changes = primary.member.primary.changes
        members = self._cluster.members()
        return (
            changes is not None
            and changes.changed_at <= primary.member.primary.committed
            and len(members) == len(changes.membership.members) >= 3
        )

    def join(self) -> None:
        """Start a new node with the addresses of the others."""
        cluster = self._cluster
        if len(cluster.nodes) >= cluster.plan.nodes + cluster.plan.spare or self.under_way:
            return
        node = cluster.add([node.address for node in cluster.living])
        cluster.trace_line(f"FAULT join {node.place}")
        cluster.restart(node)
        self._wait_for(node)

    def replace(self) -> None:
        """Lose the machine of a member, and start a new node with an empty disk at its address."""
        cluster = self._cluster
        if not self._settled():
            return
        old = self._chance.choice(cluster.members())
        cluster.trace_line(f"FAULT replace {old.place}")
        if old.running:
            old.crash()
        elif old.stopping:
            return
        new = cluster.replace(old)
        self.under_way = True
        self._later(self._chance.uniform(0.0, 3.0), lambda: self._start(new))

    def _start(self, new: SimulatedNode) -> None:
        self._cluster.restart(new)
        self._wait_for(new)

    def _wait_for(self, node: SimulatedNode) -> None:
        self.under_way = True

        def check() -> None:
            if node in self._cluster.members():
                self.under_way = False
            else:
                self._later(CHECK_SECONDS, check)

        self._later(CHECK_SECONDS, check)

    def leave(self) -> None:
        """Remove a member, and stop it after the answer."""
        cluster = self._cluster
        if not self._settled() or len(cluster.members()) < 4:
            return
        node = self._chance.choice(cluster.members())
        primary = cluster.primary()
        assert primary is not None
        cluster.trace_line(f"FAULT leave {node.place}")
        node.asked_to_leave = self.under_way = True
        process = Process(cluster.clock)

        def answered() -> None:
            self.under_way = False
            # Without an answer it may still be a member.
            if not asking.failed and asking.answers[-1] == "ok \n":
                cluster.trace_line(f"left {node.place}")
                self._later(0.5, lambda: self._stop(node))

        way = SimulatedEndpoint(cluster.network, OPERATOR, process, primary.address)
        commands = [f"auth {USER} {PASSWORD}", f"leave {node.address}"]
        asking = Request(way, commands, answered)
        self._later(8.0, asking.give_up)

    def _stop(self, node: SimulatedNode) -> None:
        if node.running and not node.stopping:
            node.crash()
        node.gone = True
