"""Causes faults at random times, from a seed.

Each fault ends after a while, or with :meth:`Adversary.heal`. Several may exist at the same time.
The invariants must hold during all of them; the set needs to be available only after they have
ended.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.internet.interfaces import IDelayedCall

from nuntwist.cluster.full_sync.install import MARKER
from nuntwist.errors import CommandError
from nuntwist.testing.simulation.membership_changes import Changes

if TYPE_CHECKING:
    from nuntwist.testing.simulation.cluster import Cluster
    from nuntwist.testing.simulation.node import SimulatedNode

BETWEEN: Final = (0.5, 1.0, 2.0, 4.0)
"""The average time between two faults, in seconds; a run uses one of these."""


class Adversary:
    """Causes faults in a set.

    :param faults: the names of the faults to choose from; each is a method ``do_...`` of this
        class. A fault that is named twice happens twice as often.
    """

    def __init__(self, cluster: Cluster, chance: random.Random, faults: Collection[str]) -> None:
        self._cluster = cluster
        self._chance = chance
        self._faults = sorted(faults)
        self._changes = Changes(cluster, chance, self._later)
        self._over = False
        self._between = chance.choice(BETWEEN)
        self._timers: dict[IDelayedCall, None] = {}

    def start(self) -> None:
        """Start to cause faults."""
        if self._faults:
            self._later(self._chance.expovariate(1.0 / self._between), self._make)

    def stop(self) -> None:
        """Cause no more faults; existing ones stay until ``heal``."""
        self._over = True
        for timer in self._timers:
            if timer.active():
                timer.cancel()
        self._timers.clear()

    def heal(self) -> None:
        """End all faults, and start all nodes."""
        cluster = self._cluster
        cluster.trace_line("HEAL")
        cluster.network.heal()
        for node in cluster.living:
            node.disk.room = None
            node.disk.failing.clear()
            if node.lives and node.process.paused:
                node.process.resume()
            cluster.restart(node)

    def _later(self, seconds: float, call: Callable[[], object]) -> None:
        if not self._over:
            self._timers[self._cluster.clock.callLater(seconds, call)] = None

    def _for_a_while(self, longest: float, end: Callable[[], object]) -> None:
        self._later(self._chance.uniform(0.05, longest), end)

    def _make(self) -> None:
        name = self._chance.choice(self._faults)
        getattr(self, method_name(name))()
        self._later(self._chance.expovariate(1.0 / self._between), self._make)

    def _trace(self, what: str) -> None:
        self._cluster.trace_line(f"FAULT {what}")

    def _node(self) -> SimulatedNode:
        return self._chance.choice(self._cluster.living)

    def _two(self) -> tuple[int, int]:
        one, other = self._chance.sample(self._cluster.places, 2)
        return one, other

    def _cut(self, ways: set[tuple[int, int]], what: str) -> None:
        self._trace(what)
        network = self._cluster.network
        network.cut |= ways
        self._for_a_while(8.0, lambda: network.restore_ways(ways))

    # -- network -----------------------------------------------------------------------------

    def do_one_way(self) -> None:
        """Data gets from one node to another only in one direction."""
        way = self._two()
        self._cut({way}, f"cut {way[0]}>{way[1]}")

    def do_isolate(self) -> None:
        """A node cannot reach any other, nor be reached."""
        me = self._node().place
        others = [place for place in self._cluster.places if place != me]
        ways = {(me, other) for other in others} | {(other, me) for other in others}
        self._cut(ways, f"isolate {me}")

    def do_bridge(self) -> None:
        """Two nodes cannot reach each other, but both reach all others."""
        one, other = self._two()
        self._cut({(one, other), (other, one)}, f"cut {one}<>{other}")

    def do_slow(self) -> None:
        """One direction is slow."""
        way, network = self._two(), self._cluster.network
        low = self._chance.uniform(0.0, 0.3)
        self._trace(f"slow {way[0]}>{way[1]} {low:.3f}")
        network.delays[way] = low, 2 * low
        self._for_a_while(5.0, lambda: network.delays.pop(way, None))

    def do_drop(self) -> None:
        """The connections between two nodes are lost."""
        one, other = self._two()
        self._trace(f"drop {one}-{other}")
        self._cluster.network.drop(one, other)
        self._cluster.network.drop(other, one)

    def do_no_links(self) -> None:
        """New connections between two nodes are refused, or soon lost again."""
        one, other = self._two()
        self._trace(f"no links {one}-{other}")
        network, pair = self._cluster.network, frozenset((one, other))
        network.drop(one, other)
        network.drop(other, one)
        network.unreliable.add(pair)
        self._for_a_while(3.0, lambda: network.unreliable.discard(pair))

    # -- processes ---------------------------------------------------------------------------

    def do_pause(self) -> None:
        """A node is paused."""
        node = self._node()
        if node.running and not node.process.paused:
            self._trace(f"pause {node.place}")
            node.process.pause()
            self._for_a_while(3.0, node.process.resume)

    def do_crash(self) -> None:
        """A process is killed; with durability ``disk`` sometimes its machine."""
        node = self._node()
        if node.running:
            power = node.durability == "disk" and self._chance.random() < 0.5
            self._trace(f"{'power' if power else 'crash'} {node.place}")
            node.crash(power_lost=power)
            self._for_a_while(6.0, lambda: self._cluster.restart(node))

    def do_stop(self) -> None:
        """A node is stopped in order, as in a rolling restart."""
        node = self._node()
        if node.running and not node.stopping:
            self._trace(f"stop {node.place}")

            def ended() -> None:
                self._cluster.trace_line(f"stopped {node.place}")
                if self._over:
                    self._cluster.restart(node)
                else:
                    self._for_a_while(4.0, lambda: self._cluster.restart(node))

            node.process.run(lambda: node.terminate(ended))

    def do_clock(self) -> None:
        """The wall clock of a node is set."""
        node = self._node()
        node.wall_offset = self._chance.uniform(-60.0, 60.0)
        self._trace(f"clock {node.place} {node.wall_offset:.1f}")

    # -- disks -------------------------------------------------------------------------------

    def do_disk_full(self) -> None:
        """The disk of a node is full."""
        node = self._node()
        if node.disk.room is None:
            node.disk.room = self._chance.randrange(200)
            self._trace(f"full {node.place}")
            self._for_a_while(4.0, lambda: setattr(node.disk, "room", None))

    def do_disk_fails(self) -> None:
        """The disk of a node fails to write or flush, which ends its process."""
        node = self._node()
        if not node.disk.failing:
            operation = self._chance.choice(("sync", "write"))
            self._trace(f"disk of {node.place} fails to {operation}")
            node.disk.failing[operation] = errno.EIO
            self._for_a_while(3.0, node.disk.failing.clear)

    def do_restore(self) -> None:
        """A member is restored from an old copy of its files, at the worst time: another member has
        missed everything after the copy, and the rest is down for a while.

        The restored member has lost writes that it had acknowledged. So that happens to one member
        at a time: the next restore waits until every member has everything again.
        """
        nodes = self._cluster.living
        if not all(map(_has_all, nodes)) or self._cluster.primary() is None:
            return
        node, behind = self._chance.sample(nodes, 2)
        others = [one.place for one in nodes if one is not behind]
        ways = {way for one in others for way in ((one, behind.place), (behind.place, one))}
        self._trace(f"copy {node.place}, cut off {behind.place}")
        node.copy_files()
        self._cluster.network.cut |= ways

        def restore() -> None:
            for way in ways:
                # Data that is still on its way must not arrive later.
                self._cluster.network.drop(*way)
            self._cluster.network.restore_ways(ways)
            if not all(map(_has_all, nodes)):
                return
            self._trace(f"restore {node.place}")
            for one in nodes:
                if one is not behind:
                    one.crash()
                    # The others stay down long enough for an election between these two.
                    seconds = self._chance.uniform(*((0.1, 0.5) if one is node else (3.0, 5.0)))
                    self._later(seconds, partial(self._cluster.restart, one))
            node.restore_files()

        self._later(self._chance.uniform(0.2, 2.0), restore)

    def do_snapshot(self) -> None:
        """An operator takes snapshots, and removes the part of the log that they cover."""
        node = self._node()
        if node.running and not node.stopping:
            self._trace(f"snapshot {node.place}")
            node.process.run(node.snapshot)

    def do_crash_in_sync(self) -> None:
        """An operator requests a full sync of a secondary, whose process is killed while the new
        state is put in place."""
        node = self._node()
        if node.running and not node.stopping:
            self._trace(f"full sync {node.place}")

            def order() -> None:
                replica_set = node.node.replica_set
                assert replica_set is not None
                # It may follow no primary.
                with suppress(CommandError):
                    replica_set.full_sync()

            node.process.run(order)
            self._crash_in_sync(node, node.lives, 200)

    def _crash_in_sync(self, node: SimulatedNode, life: int, attempts: int) -> None:
        if not node.running or node.lives != life or not attempts:
            return
        if MARKER in node.disk.names() and self._chance.random() < 0.3:
            self._trace(f"crash {node.place}")
            node.crash()
            self._for_a_while(1.0, lambda: self._cluster.restart(node))
        else:
            self._later(0.001, partial(self._crash_in_sync, node, life, attempts - 1))

    # -- members -----------------------------------------------------------------------------

    def do_join(self) -> None:
        """A new node joins."""
        self._changes.join()

    def do_leave(self) -> None:
        """A member is removed and stopped."""
        self._changes.leave()

    def do_replace(self) -> None:
        """A member is lost with its disk, and replaced."""
        self._changes.replace()


def _has_all(node: SimulatedNode) -> bool:
    """Whether a node is a member that has everything that it has acknowledged."""
    if not node.running or node.stopping:
        return False
    standing = node.member.voter.identity.hard_state
    return standing.formed != 0 and not standing.doubtful


def method_name(fault: str) -> str:
    """The method of a fault: ``one-way`` is ``do_one_way``."""
    return "do_" + fault.replace("-", "_")


FAULTS: Final = tuple(
    sorted(name[3:].replace("_", "-") for name in vars(Adversary) if name.startswith("do_"))
)
"""The names of all faults."""
