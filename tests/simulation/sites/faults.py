"""The faults that happen to sites and to the links between them."""

import random
from collections.abc import Callable, Sequence
from itertools import product
from typing import Final

from tests.simulation.adversary import Steps
from tests.simulation.node import SimulatedNode
from tests.simulation.sites.site import Site

FAULTS: Final = (
    "cut",
    "isolate",
    "drop",
    "slow",
    "crash",
    "stop",
    "pause",
    "failover",
    "clock",
    "clean",
    "restore",
)
"""The names of the faults. Each is a method ``do_...`` of :class:`Faults`."""
SKEWS: Final = (0.0, 0.0, -3_600.0, -2.0, 0.5, 3_600.0)
"""The offsets that a node's wall clock may have, in seconds."""


class Faults:
    """Causes faults at random times. Each ends after a while, and several may overlap.

    :param edges: the pairs of sites that are linked.
    :param trace: is called with a line for each fault.
    :param days: the number of days by which all wall clocks are moved forward.
    """

    def __init__(
        self,
        sites: Sequence[Site],
        edges: Sequence[tuple[Site, Site]],
        rng: random.Random,
        trace: Callable[[str], None],
        days: int = 0,
    ) -> None:
        self._sites, self._edges, self._rng = sites, edges, rng
        self._trace, self._offset = trace, days * 86_400.0
        self._network = sites[0].network
        self._copied: set[Site] = set()
        self._is_over = False

    def run(self, faults: Sequence[str], seconds: float) -> None:
        """Inject the named faults for ``seconds``; then end them, and start the nodes that are
        down."""
        for site in self._sites:
            skew = self._rng.choice(SKEWS)
            for node in site.nodes:
                node.wall_offset = self._offset + skew
        latency = self._rng.choice((0.005, 0.03, 0.08))
        for one, other in self._edges:
            self._delay(_ways(one.places, other.places), latency)
        self._follow(self._cause(faults))
        self._network.clock.advance(seconds)
        self._is_over = True
        self._trace("HEAL")
        self._network.heal()
        for site in self._sites:
            for node in site.nodes:
                node.process.resume()
                site.start(node)

    def _follow(self, steps: Steps | None) -> None:
        seconds = None if self._is_over or steps is None else next(steps, None)
        if seconds is not None:
            self._network.clock.callLater(seconds, self._follow, steps)

    def _cause(self, faults: Sequence[str]) -> Steps:
        between = self._rng.choice((0.15, 0.3, 0.6))
        while faults:
            yield self._rng.expovariate(1.0 / between)
            self._follow(getattr(self, f"do_{self._rng.choice(faults)}")())

    def _up_to(self, seconds: float) -> float:
        return self._rng.uniform(0.02, seconds)

    def _node(self) -> tuple[Site, SimulatedNode]:
        site = self._rng.choice(self._sites)
        return site, self._rng.choice(site.nodes)

    def _edge(self) -> tuple[set[tuple[int, int]], str]:
        one, other = self._rng.choice(self._edges)
        return _ways(one.places, other.places), f"{one.number}-{other.number}"

    def _drop(self, ways: set[tuple[int, int]]) -> None:
        for way in sorted(ways):
            self._network.drop(*way)

    def _delay(self, ways: set[tuple[int, int]], least: float) -> None:
        self._network.delays.update(dict.fromkeys(ways, (least, 2 * least)))

    def _cut(self, ways: set[tuple[int, int]], seconds: float) -> Steps:
        self._network.cut |= ways
        yield self._up_to(seconds)
        # Half of the time, drop the blocked connections. Otherwise they survive, and their queued
        # data arrives late.
        if self._rng.random() < 0.5:
            self._drop(ways)
        self._network.restore_ways(ways)

    # -- links -------------------------------------------------------------------------------

    def do_cut(self) -> Steps:
        """Block all traffic on one link."""
        ways, name = self._edge()
        self._trace(f"FAULT cut {name}")
        return self._cut(ways, 3.0)

    def do_isolate(self) -> Steps:
        """Block all traffic between one site and the other sites."""
        site = self._rng.choice(self._sites)
        self._trace(f"FAULT isolate {site.number}")
        others = [place for one in self._sites if one is not site for place in one.places]
        return self._cut(_ways(site.places, others), 3.0)

    def do_drop(self) -> None:
        """Drop the connection of a link, which interrupts a sync that is in progress."""
        ways, name = self._edge()
        self._trace(f"FAULT drop {name}")
        self._drop(ways)

    def do_slow(self) -> None:
        """Change the latency of one link, so that changes arrive over the links in another
        order."""
        (ways, name), delay = self._edge(), self._up_to(0.2)
        self._trace(f"FAULT slow {name} {delay:.3f}")
        self._delay(ways, delay)

    # -- nodes -------------------------------------------------------------------------------

    def do_crash(self) -> Steps:
        """Kill a node. A standalone node may also lose power, and with it the end of its log."""
        site, node = self._node()
        if node.running:
            is_power = len(site.nodes) == 1 and self._rng.random() < 0.6
            self._trace(f"FAULT {'power' if is_power else 'crash'} {node.place}")
            node.crash(power_lost=is_power)
            yield self._up_to(1.0)
            site.start(node)

    def do_stop(self) -> None:
        """Stop a node gracefully, and start it again."""
        site, node = self._node()
        if node.running and not node.stopping:
            self._trace(f"FAULT stop {node.place}")
            later = self._network.clock.callLater
            node.process.run(node.terminate, lambda: later(0.1, site.start, node))

    def do_pause(self) -> Steps:
        """Pause the process of a node."""
        _, node = self._node()
        if node.running and not node.process.paused:
            self._trace(f"FAULT pause {node.place}")
            process = node.process
            process.pause()
            yield self._up_to(1.5)
            process.resume()

    def do_failover(self) -> Steps:
        """Cut a primary off from its secondaries but not from other sites, and sometimes kill it.

        Other sites may then have writes that the next primary lacks.
        """
        site = max(self._sites, key=lambda one: len(one.nodes))
        if (primary := site.primary()) is None:
            return
        self._trace(f"FAULT failover {primary.place}")
        ways = _ways([primary.place], [place for place in site.places if place != primary.place])
        self._network.cut |= ways
        is_killed = self._rng.random() < 0.5
        yield self._up_to(0.6 if is_killed else 4.0)
        if is_killed and primary.running:
            primary.crash()
        self._drop(ways)
        self._network.restore_ways(ways)
        yield self._up_to(2.0)
        site.start(primary)

    def do_clock(self) -> None:
        """Move the wall clock of a node forward or back."""
        _, node = self._node()
        node.wall_offset = self._offset + self._rng.choice(SKEWS)
        self._trace(f"FAULT clock {node.place} {node.wall_offset}")

    def do_clean(self) -> None:
        """Take snapshots and trim the logs at one site. Its syncs to other sites then cannot read
        the changes from the log, and must list all keys."""
        site = self._rng.choice(self._sites)
        self._trace(f"FAULT clean {site.number}")
        for node in site.nodes:
            if node.running and not node.stopping:
                node.process.run(node.snapshot)

    def do_restore(self) -> Steps:
        """Copy the data directory of a standalone node, and later restore the node from that
        copy."""
        site = self._rng.choice([one for one in self._sites if len(one.nodes) == 1])
        (node,) = site.nodes
        if site in self._copied:
            return
        self._copied.add(site)
        self._trace(f"FAULT copy {node.place}")
        node.copy_files()
        yield self._up_to(2.0)
        self._trace(f"FAULT restore {node.place}")
        node.crash()
        node.restore_files()
        self._copied.remove(site)
        yield self._up_to(0.5)
        site.start(node)


def _ways(ones: Sequence[int], others: Sequence[int]) -> set[tuple[int, int]]:
    """Return every (sender, receiver) pair of host numbers between two groups, in both
    directions."""
    return {*product(ones, others), *product(others, ones)}
