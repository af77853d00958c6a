"""The nodes of a run.

All nodes use one clock, and all random numbers come from the seed. A node has a *place*: its number
in the network, which also determines its address. A node that is replaced gets a successor at the
same place, with a new id and an empty disk. A node that is *gone* is never started again.
"""

import random
from dataclasses import replace
from typing import Final, cast

from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.errors import LogFailed, StartError
from nuntwist.testing import HeapClock
from nuntwist.testing.clock import Process
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.count_checks import SlowRecounts
from tests.simulation.engine_checks import EngineInvariants
from tests.simulation.invariants import Invariants
from tests.simulation.network import Network
from tests.simulation.node import SimulatedNode, address_of
from tests.simulation.plan import Plan
from tests.support.memory_sets.memory_engine import MemoryEngine

BUSY: Final = 1_500
"""A run that averages more events a second than this is treated as an endless loop."""
AGAIN_SECONDS: Final = 0.5
"""The delay before a node that could not start is started again."""

LONG_STEPS = (0.0, 0.002, 0.03)
LONG_STEP = 0.01
MAX_AHEAD = 0.05
"""Three settings that make a node's work take simulated time.

At each start, a node draws from ``LONG_STEPS`` the fraction of its steps that take time. Such a
step takes up to ``LONG_STEP`` seconds. The time that the node's scheduler sees may be about
``MAX_AHEAD`` seconds ahead of the simulated clock.
"""
SHORT_RESULTS = 2
"""The output limit, in bytes, of nodes that imitate a busy primary. It is so small that they run
only the first few calls of each request that a secondary forwards."""


class Cluster:
    """The nodes of one run.

    :param traced: whether to write a trace.
    :ivar nodes: the current node for each host number, starting with host 1.
    :ivar former: nodes that were replaced.
    :ivar engine: the external engine that stores the log; None if the nodes replicate the log
        themselves.
    """

    def __init__(self, seed: int, plan: Plan, traced: bool = False) -> None:
        self.seed = seed
        self.plan = plan
        self.clock = HeapClock()
        self.trace: list[str] = []
        self.events = 0
        self._most_events = (
            BUSY * (1 + plan.crowd // 10) * (plan.start_seconds + plan.seconds + plan.rest)
        )
        self._traced = traced
        self.network = Network(self.clock, self.rng("network"), self.trace_line if traced else None)
        self.nodes: list[SimulatedNode] = []
        self.engine: MemoryEngine | None = None
        self.invariants = Invariants(self.nodes)
        if plan.has_engine:
            self.engine = MemoryEngine(self.clock, self.rng("engine"))
            # A marker without a loss stops the replica set, and so fails the run. With a loss, the
            # marker would spare the nodes the rewritten logs that they must withstand.
            self.engine.has_loss_marker = "engine-forgets" not in plan.faults
            self.invariants = EngineInvariants(self.nodes, self.engine.log(plan.config.set_name))
        self.former: list[SimulatedNode] = []
        seed_addresses = [address_of(place) for place in range(1, plan.nodes + 1)]
        for _ in range(plan.nodes):
            self.add(seed_addresses)
        for _ in range(plan.readers):
            self.add(seed_addresses)

    def rng(self, name: str) -> random.Random:
        """Return a separate random generator for one component of the simulation, so that a change
        to one component does not change the random numbers of the others."""
        return random.Random(f"{self.seed} {name}")

    # -- nodes -------------------------------------------------------------------------------

    @property
    def places(self) -> list[int]:
        """The host numbers of all nodes, except those that were shut down for good."""
        return [node.place for node in self.nodes if not node.gone]

    @property
    def living(self) -> list[SimulatedNode]:
        """All nodes, running or not, except those that were shut down for good."""
        return [node for node in self.nodes if not node.gone]

    def add(self, seed_addresses: list[str]) -> SimulatedNode:
        """Add a node, which is not started yet.

        :param seed_addresses: the addresses of the replica set in the node's configuration.
        """
        node = self._make(len(self.nodes) + 1, seed_addresses)
        self.nodes.append(node)
        return node

    def replace(self, old: SimulatedNode) -> SimulatedNode:
        """Replace a stopped node with a new one that has an empty disk."""
        old.gone = True
        self.former.append(old)
        seed_addresses = [address_of(place) for place in self.places if place != old.place]
        new = self._make(old.place, seed_addresses, old.generation + 1)
        self.nodes[old.place - 1] = new
        return new

    def _make(self, place: int, seed_addresses: list[str], generation: int = 0) -> SimulatedNode:
        def process() -> Process:
            return Process(self.clock, lambda: self._step(node))

        if self.engine is not None:
            # With an external log engine, nodes discover each other through the engine, so they
            # need no configured addresses.
            seed_addresses = []
        config = replace(
            self.plan.config,
            replicate_addresses=tuple(seed_addresses),
            external_address=address_of(place),
            silence_timeout_ms=self.rng("silence").choice(self.plan.silence_timeouts_ms),
        )
        if self.plan.nodes < place <= self.plan.nodes + self.plan.readers:
            # Give a reader (a read-only node) the addresses of only two members. It has to discover
            # the others, because either of the two may later leave the replica set.
            known = seed_addresses[place % 2 :][:2]
            config = replace(config, role="reader", replicate_addresses=tuple(known))
        rng = self.rng(f"node {place}.{generation}")
        node = SimulatedNode(place, config, self.network, rng, process, self.engine)
        if self.plan.replay is not None:
            node.limits = replace(node.limits, replay=self.plan.replay)
        node.generation = generation
        node.on_written = lambda first, data: self.invariants.written(node, first, data)
        node.on_log_failed = lambda: self._failed(node, f"log of {place} failed")
        return node

    def _failed(self, node: SimulatedNode, why: str) -> None:
        self.trace_line(why)
        node.crash()
        # Restart the node after a delay, as a service manager would.
        self.clock.callLater(AGAIN_SECONDS, self.restart, node)

    def restart(self, node: SimulatedNode) -> None:
        """Start a node, unless it is running, stopping or gone."""
        if not node.running and not node.gone and not node.stopping:
            self.trace_line(f"start {node.place}")
            self.invariants.restarted(node)
            try:
                node.start()
            except (StartError, LogFailed) as error:
                self._failed(node, f"node {node.place} does not start: {error}")
            else:
                self._let_work_take_time(node)
                self._shorten_requests(node)
                if self.plan.visitors:
                    node.core.rules.scheduler = cast("Scheduler", SlowRecounts(node))

    def _let_work_take_time(self, node: SimulatedNode) -> None:
        """Make some steps of a node's work take a random amount of simulated time.

        The simulated clock stands still while a node works. Without these costs, the node's
        handling of overload would never be tested: its scheduler would never use up a time slice,
        no client would count as expensive, and no change notifications would be merged.
        """
        rng, now = self.rng(f"work {node.place} {self.clock.seconds()}"), 0.0
        long_steps = rng.choice(LONG_STEPS)

        def seconds() -> float:
            nonlocal now
            # The scheduler's time may run ahead of the clock, but only by a few steps.
            is_long = rng.random() < long_steps and now < self.clock.now + MAX_AHEAD
            now = max(now, self.clock.now) + (rng.uniform(0.0, LONG_STEP) if is_long else 0.0)
            return now

        node.core.pipeline.scheduler.seconds = seconds

    def _shorten_requests(self, node: SimulatedNode) -> None:
        """Make some nodes run only the first few calls of each forwarded request, as a busy primary
        does. The remaining calls go back to the queue of their client's session."""
        if self.plan.bursts and self.rng(f"requests {node.place} {node.lives}").random() < 0.5:
            services = (node.member if self.engine is None else node.shared).services
            limits = replace(node.limits, output_high_water=SHORT_RESULTS)
            services.forwarding._executor._limits = limits

    def primary(self) -> SimulatedNode | None:
        """The node that serves as primary, if there is exactly one."""
        now = self.clock.seconds()
        serving = [n for n in self.nodes if n.running and n.serves(now)]
        return serving[0] if len(serving) == 1 else None

    def members(self) -> list[SimulatedNode]:
        """Return the members of the replica set, according to the primary. With an external log
        engine, these are the nodes that serve clients and may become primary."""
        primary = self.primary()
        if primary is None:
            return []
        if self.engine is not None:
            running = [node for node in self.living if node.running and not node.is_reader]
            return [node for node in running if node.core.replica_set.not_serving() is None]
        members = primary.member.peers.members
        return [node for node in self.living if node.node_id in members]

    # -- trace -------------------------------------------------------------------------------

    def trace_line(self, what: str) -> None:
        """Write a line to the trace."""
        if self._traced:
            self.trace.append(f"{self.clock.seconds():.6f} {what}")

    def _step(self, node: SimulatedNode) -> None:
        self.events += 1
        if self.events > self._most_events:
            raise Violation(f"{self.events} events: this is an endless loop")
        if not node.running:
            return
        self.invariants.check(node)
        if self._traced and (self.engine is not None or not node.is_reader):
            output = f"node {node.place} {node.role()}"
            if output != node.said:
                node.said = output
                self.trace_line(output)
