"""A simulated replica set without random faults, which a test controls step by step."""

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from nuntwist.cluster.bully.election.states import ElectionState
from nuntwist.config import NodeConfig
from nuntwist.testing import PASSWORD, USER, HeapClock
from nuntwist.testing.clock import Process
from tests.simulation.clients.client import ask
from tests.simulation.network import Network
from tests.simulation.node import SimulatedNode, address_of
from tests.support.memory_sets.memory_engine import MemoryEngine

HEAD_START = 0.5
"""The seconds by which the node that is to become primary starts before the others."""


class QuietSet:
    """A replica set of simulated nodes, which are all initially stopped.

    :param seed: the seed for all randomness.
    :param settings: ``NodeConfig`` fields for all nodes.
    """

    def __init__(self, size: int = 3, seed: int = 1, **settings: object) -> None:
        self.clock = HeapClock()
        self.network = Network(self.clock, random.Random(f"{seed} network"))
        self.places = list(range(1, size + 1))
        seed_addresses = tuple(address_of(place) for place in self.places)
        log_size = settings.pop("max_oplog_bytes", NodeConfig().max_oplog_bytes)
        config = replace(NodeConfig(replicate_addresses=seed_addresses), **settings)  # type: ignore[arg-type]  # any setting
        self.nodes: dict[int, SimulatedNode] = {}
        for place in self.places:
            node = self.add(place, config, random.Random(f"{seed} {place}"))
            # Bypass validation, because tests need a smaller log limit than NodeConfig allows.
            object.__setattr__(node._config, "max_oplog_bytes", log_size)

    def add(
        self, place: int, config: NodeConfig, rng: random.Random, engine: MemoryEngine | None = None
    ) -> SimulatedNode:
        """Add a stopped node without data as number ``place``, and return it."""
        config = replace(config, external_address=address_of(place))
        make_process = partial(Process, self.clock)
        self.nodes[place] = SimulatedNode(place, config, self.network, rng, make_process, engine)
        return self.nodes[place]

    def start(self, *places: int) -> None:
        """Start the given nodes simultaneously, or all nodes if none is given."""
        for place in places or self.places:
            self.nodes[place].start()

    def run(self, seconds: float) -> None:
        """Advance the clock."""
        self.clock.advance(seconds)

    def until(self, holds: Callable[[], object], limit: float = 30.0) -> float:
        """Advance the clock until ``holds()`` is true, and return the elapsed seconds."""
        began = self.clock.seconds()
        while not holds():
            assert self.clock.seconds() < began + limit, f"waited {limit:g} s in vain"
            self.clock.advance(0.01)
        return self.clock.seconds() - began

    def form(self) -> int:
        """Start all nodes, wait until they form a replica set, and return the primary's number."""
        # The node that was started first creates the replica set.
        self.start(1)
        self.run(HEAD_START)
        for place in self.places[1:]:
            self.start(place)
        self.until(self.is_formed)
        return self.primaries()[0]

    # -- inspection ----------------------------------------------------------------------------

    def running(self) -> list[SimulatedNode]:
        """Return the running nodes."""
        return [node for node in self.nodes.values() if node.running]

    def primaries(self) -> list[int]:
        """Return the numbers of the running nodes that consider themselves the primary."""
        return [
            n.place
            for n in self.running()
            if n.member.voter.election.machine.state is ElectionState.PRIMARY
        ]

    def is_formed(self) -> bool:
        """Whether all running nodes are members, follow the same primary and have the same log."""
        members = [node.member for node in self.running()]
        return (
            len(self.primaries()) == 1
            and all(len(m.peers.members) == len(self.places) for m in members)
            and all(m.discovery.hello().formed for m in members)
            and len(
                {
                    (m.voter.election.number, m.voter.election.primary, m.voter.oplog.last)
                    for m in members
                }
            )
            == 1
            and members[0].peers.primary is not None
        )

    def epochs(self) -> list[int]:
        """Return the epoch number of each running node."""
        return [node.member.voter.election.number for node in self.running()]

    def turns(self) -> list[list[str]]:
        """Return each running node's state transitions, as ``debug elections`` shows them."""
        return [list(node.member.voter.transitions) for node in self.running()]

    # -- clients -----------------------------------------------------------------------------

    def ask(self, place: int, *commands: str) -> list[str]:
        """Run commands on a node as the admin, advancing the clock, and return their responses."""
        address = self.nodes[place].address
        return ask(self.network, address, (f"auth {USER} {PASSWORD}", *commands))[1:]
