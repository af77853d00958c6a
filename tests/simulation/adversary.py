"""Injects faults at random times that follow from a seed.

Each fault ends after a while, or when the fault phase of the run ends. Faults may overlap. The
invariants must hold throughout, but the replica set has to be available only after the faults have
ended.

The simulated operator makes one membership change at a time and waits until it is complete, because
no replica set survives the loss of a majority. For the same reason, a member leaves only if three
remain, and a member loses its disk only if there are three or more members and the last membership
change is committed.
"""

import errno
import random
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final

from nuntwist.cluster.bully.election.states import ElectionState
from nuntwist.cluster.full_sync import state_file
from nuntwist.cluster.shared_log.entries import CALL_SECONDS
from nuntwist.core.commit.log_health import HUNG_SECONDS
from nuntwist.errors import CommandError
from nuntwist.testing import PASSWORD, USER
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.client import Request
from tests.simulation.cluster import Cluster
from tests.simulation.node import SimulatedNode
from tests.support.memory_sets.memory_engine import MemoryEngine, StoredLog

type Steps = Iterator[float]
"""The course of a fault: a generator that yields the seconds to wait before its next step."""

BETWEEN: Final = (0.5, 1.0, 2.0, 4.0)
"""The average time between two faults, in seconds; a run uses one of these."""
ENGINE_DELAY: Final = (0.0005, 0.002)
"""The minimum and maximum delay between a node and the engine (the external store of the log) when
there is no fault, in seconds."""
PAUSES: Final = (1.0, 3.0, 8.0)
"""Upper limits for the pause of a process, in seconds. The first is about as long as the primary's
lease. The second is shorter, and the third longer, than the timeout after which a silent node
counts as failed."""
PARTITION_SECONDS: Final = 7.0
"""How many seconds after a network partition begins the larger side must serve clients again. This
applies to replica sets whose log is in an external engine."""


class Adversary:
    """Injects faults into a replica set.

    :param faults: the names of the faults to choose from; each is a method ``do_...`` of this
        class. A fault that is named twice happens twice as often.
    """

    def __init__(self, cluster: Cluster, rng: random.Random, faults: Collection[str]) -> None:
        self._cluster = cluster
        self._rng = rng
        self._network = cluster.network
        self._faults = sorted(faults)
        self._over = self._is_changing = False

    def run(self, seconds: float) -> None:
        """Inject faults for ``seconds``; then end all faults, and start the nodes that are down."""
        cluster = self._cluster
        self._follow(self._cause())
        cluster.clock.advance(seconds)
        self._over = True
        cluster.trace_line("HEAL")
        cluster.network.heal()
        if (engine := cluster.engine) is not None:
            engine.delay, engine.loss, engine.is_away = ENGINE_DELAY, 0.0, False
            engine.cut.clear()
            self._entries.hidden.clear()
        for node in cluster.living:
            node.disk.room = None
            node.disk.failing.clear()
            node.flush_hangs = False
            if node.lives and node.process.paused:
                node.process.resume()
            cluster.restart(node)

    def _follow(self, steps: Steps | None) -> None:
        seconds = None if self._over or steps is None else next(steps, None)
        if seconds is not None:
            self._cluster.clock.callLater(seconds, self._follow, steps)

    def _cause(self) -> Steps:
        between, in_turn = self._rng.choice(BETWEEN), self._cluster.plan.in_turn
        while self._faults:
            yield 0.5 if in_turn else self._rng.expovariate(1.0 / between)
            steps = getattr(self, "do_" + self._rng.choice(self._faults).replace("-", "_"))()
            if in_turn:
                yield from steps or ()
            else:
                self._follow(steps)

    def _up_to(self, seconds: float) -> float:
        return self._rng.uniform(0.05, seconds)

    def _restart(self, node: SimulatedNode, after: float) -> Steps:
        yield after
        self._cluster.restart(node)

    def _trace(self, what: str) -> None:
        self._cluster.trace_line(f"FAULT {what}")

    def _node(self) -> SimulatedNode:
        return self._rng.choice(self._cluster.living)

    def _two(self) -> tuple[int, int]:
        one, other = self._rng.sample(self._cluster.places, 2)
        return one, other

    def _around(self, me: int) -> set[tuple[int, int]]:
        others = [place for place in self._cluster.places if place != me]
        return {way for other in others for way in ((other, me), (me, other))}

    def _cut(self, ways: set[tuple[int, int]], what: str) -> Steps:
        self._trace(what)
        self._network.cut |= ways
        yield self._up_to(8.0)
        self._network.restore_ways(ways)

    def _rejoin(self, ways: set[tuple[int, int]]) -> None:
        """End a network cut, and drop its connections so that delayed data never arrives."""
        for way in ways:
            self._network.drop(*way)
        self._network.restore_ways(ways)

    # -- network -----------------------------------------------------------------------------

    def do_one_way(self) -> Steps:
        """Block the traffic between two nodes in one direction."""
        way = self._two()
        return self._cut({way}, f"cut {way[0]}>{way[1]}")

    def do_isolate(self) -> Steps:
        """Block all traffic between one node and the other nodes."""
        me = self._node().place
        return self._cut(self._around(me), f"isolate {me}")

    def do_bridge(self) -> Steps:
        """Block the traffic between two nodes, while both still reach all other nodes."""
        one, other = self._two()
        return self._cut({(one, other), (other, one)}, f"cut {one}<>{other}")

    def do_slow(self) -> Steps:
        """Delay the traffic between two nodes in one direction."""
        way, network = self._two(), self._network
        low = self._rng.uniform(0.0, 0.3)
        self._trace(f"slow {way[0]}>{way[1]} {low:.3f}")
        network.delays[way] = low, 2 * low
        yield self._up_to(5.0)
        network.delays.pop(way, None)

    def do_drop(self) -> None:
        """Drop the connections between two nodes."""
        one, other = self._two()
        self._trace(f"drop {one}-{other}")
        self._network.drop(one, other)
        self._network.drop(other, one)

    def do_no_links(self) -> Steps:
        """Refuse new connections between two nodes, or drop them soon after they open."""
        one, other = self._two()
        self._trace(f"no links {one}-{other}")
        network, pair = self._network, frozenset((one, other))
        network.drop(one, other)
        network.drop(other, one)
        network.unreliable.add(pair)
        yield self._up_to(3.0)
        network.unreliable.discard(pair)

    # -- processes ---------------------------------------------------------------------------

    def do_pause(self) -> Steps:
        """Pause the process of a node."""
        node = self._node()
        if node.running and not node.process.paused:
            self._trace(f"pause {node.place}")
            process = node.process
            process.pause()
            yield self._up_to(self._rng.choice(PAUSES))
            process.resume()

    def do_crash(self) -> Steps:
        """Kill a node. With durability ``disk`` or an engine, sometimes also cut its power."""
        node = self._node()
        if node.running:
            plan = self._cluster.plan
            power = (
                plan.config.durability == "disk" or plan.has_engine
            ) and self._rng.random() < 0.5
            self._trace(f"{'power' if power else 'crash'} {node.place}")
            node.crash(power_lost=power)
            yield from self._restart(node, self._up_to(6.0))

    def do_stop(self) -> None:
        """Stop a node gracefully and start it again, as in a rolling restart."""
        node = self._node()
        if node.running and not node.stopping:
            self._trace(f"stop {node.place}")

            def ended() -> None:
                self._cluster.trace_line(f"stopped {node.place}")
                if self._over:
                    self._cluster.restart(node)
                else:
                    self._follow(self._restart(node, self._up_to(4.0)))

            node.process.run(node.terminate, ended)

    def do_clock(self) -> None:
        """Move the wall clock of a node forward or back."""
        node = self._node()
        node.wall_offset = self._rng.uniform(-60.0, 60.0)
        self._trace(f"clock {node.place} {node.wall_offset:.1f}")

    # -- failovers ---------------------------------------------------------------------------

    def _until_replaced(self, primary: SimulatedNode) -> Steps:
        others = [node for node in self._cluster.living if node is not primary]
        while not any(_has_won(node) for node in others):
            yield 0.0005

    def do_depose(self) -> Steps:
        """Isolate the primary, and reconnect it soon after another node has replaced it."""
        if primary := self._cluster.primary():
            self._trace(f"isolate {primary.place}")
            self._network.cut |= (ways := self._around(primary.place))
            yield from self._until_replaced(primary)
            yield self._up_to(0.5)
            self._network.restore_ways(ways)

    def do_crash_ahead(self) -> Steps:
        """Kill the primary after one secondary, or all of them, have missed its last writes."""
        if primary := self._cluster.primary():
            behind = self._rng.choice((primary, self._node(), self._node()))
            self._network.cut |= (ways := self._around(behind.place))
            yield self._up_to(0.5)
            self._trace(f"crash {primary.place} after a cut of {sorted(ways)}")
            primary.crash()
            self._rejoin(ways)
            yield from self._restart(primary, self._up_to(3.0))

    def do_crash_in_election(self) -> Steps:
        """Kill all nodes at the moment when one has won an election, and restart the winner
        last."""
        if primary := self._cluster.primary():
            self._trace(f"crash {primary.place}, and all after the election")
            primary.crash()
            yield from self._until_replaced(primary)
            for node in self._cluster.living:
                has_won = _has_won(node)
                node.crash()
                self._follow(self._restart(node, self._up_to(0.3) + 2.5 * has_won))

    # -- disks -------------------------------------------------------------------------------

    def do_disk_full(self) -> Steps:
        """Fill the disk of a node for a while."""
        node = self._node()
        if node.disk.room is None:
            node.disk.room = self._rng.randrange(200)
            self._trace(f"full {node.place}")
            yield self._up_to(4.0)
            node.disk.room = None

    def do_disk_fails(self) -> Steps:
        """Make the writes or flushes of a node's disk fail, which ends its process."""
        node = self._node()
        if not node.disk.failing:
            operation = self._rng.choice(("sync", "write"))
            self._trace(f"disk of {node.place} fails to {operation}")
            node.disk.failing[operation] = errno.EIO
            yield self._up_to(3.0)
            node.disk.failing.clear()

    def do_flush_hangs(self) -> Steps:
        """Let no flush end for a while: on one node, on the primary, or on all nodes at once."""
        cluster = self._cluster
        primaries = [node for node in cluster.living if _has_won(node)]
        nodes = self._rng.choice(([self._node()], primaries, primaries, list(cluster.living)))
        self._trace(f"flushes hang on {[node.place for node in nodes]}")
        for node in nodes:
            node.flush_hangs = True
        yield self._rng.uniform(0.8, 1.6) * HUNG_SECONDS
        for node in nodes:
            node.flush_hangs = False

    def do_restore(self) -> Steps:
        """Restore a member from an old copy of its files, at the worst time: a second member has
        missed everything since the copy, and all other members are down for a while.

        The restored member has lost writes that it had acknowledged. That is safe for only one
        member at a time, so the next restore waits until every member has a complete log again.
        """
        nodes = self._cluster.living
        if not all(map(_has_all, nodes)) or self._cluster.primary() is None:
            return
        node, behind = self._rng.sample(nodes, 2)
        self._trace(f"copy {node.place}, cut off {behind.place}")
        node.copy_files()
        self._network.cut |= self._around(behind.place)
        yield self._rng.uniform(0.2, 2.0)
        self._restore(node, behind, (0.1, 0.5))

    def do_restore_voter(self) -> Steps:
        """Restore a member that has just voted for a new primary from an older copy of its files,
        before the old primary has stepped down."""
        nodes, old = self._cluster.living, self._cluster.primary()
        if not all(map(_has_all, nodes)) or old is None:
            return
        self._trace(f"copy all, cut off {old.place}")
        self._network.cut |= self._around(old.place)
        for node in nodes:
            node.copy_files()
            self._network.drop(node.place, old.place)
        yield from self._until_replaced(old)
        others = [node for node in nodes if node is not old]
        self._restore(min(others, key=_has_won), old, (0.0, 0.05))

    def _restore(
        self, node: SimulatedNode, behind: SimulatedNode, down: tuple[float, float]
    ) -> None:
        nodes = self._cluster.living
        self._rejoin(self._around(behind.place))
        if not all(map(_has_all, nodes)):
            return
        self._trace(f"restore {node.place}")
        for one in nodes:
            if one is not behind:
                one.crash()
                # Keep the up-to-date nodes down long enough that the restored node and the lagging
                # node can attempt an election on their own.
                seconds = self._rng.uniform(*(down if one is node else (3.0, 5.0)))
                self._follow(self._restart(one, seconds))
        node.restore_files()

    def do_snapshot(self) -> None:
        """Take snapshots on a node and trim the log that they cover, as an operator may."""
        node = self._node()
        if node.running and not node.stopping:
            self._trace(f"snapshot {node.place}")
            node.process.run(node.snapshot)

    def do_crash_in_sync(self) -> Steps:
        """Request a full sync of a secondary, and kill it while it installs the new state."""
        node = self._node()
        if node.running and not node.stopping:
            self._trace(f"full sync {node.place}")

            def order() -> None:
                # Ignore the error that the command raises on a node that follows no primary.
                with suppress(CommandError):
                    node.core.replica_set.full_sync()

            node.process.run(order)
            # ``rate`` is the chance of a crash in each millisecond once the received state file
            # exists. With the high rate the node crashes almost at once. With the low rate it may
            # crash later, while it writes its first snapshots.
            life, rate = node.lives, self._rng.choice((0.3, 0.005))
            for _ in range(400):
                if not node.running or node.lives != life:
                    return
                has_file = any(name.startswith(state_file.NAME) for name in node.disk.contents)
                if has_file and self._rng.random() < rate:
                    self._trace(f"crash {node.place}")
                    node.crash()
                    self._follow(self._restart(node, self._up_to(1.0)))
                yield 0.001

    # -- an external engine that stores the log -----------------------------------------------

    @property
    def _engine(self) -> MemoryEngine:
        assert self._cluster.engine is not None, "this fault needs a plan with an engine"
        return self._cluster.engine

    @property
    def _entries(self) -> StoredLog:
        return self._engine.log(self._cluster.plan.config.set_name)

    def do_engine_cut(self) -> Steps:
        """Block the traffic between a node and the external engine that stores the log."""
        place = self._node().place
        self._trace(f"cut {place}<>engine")
        self._engine.cut.add(place)
        yield self._up_to(6.0)
        self._engine.cut.discard(place)

    def do_cut_off_primary(self) -> Steps:
        """Cut the primary off from the log engine and from all other nodes. Reconnect it soon after
        another node has become primary."""
        if primary := self._cluster.primary():
            self._trace(f"cut {primary.place}<>engine")
            self._engine.cut.add(primary.place)
            yield from self.do_depose()
            self._engine.cut.discard(primary.place)

    def do_only_engine(self) -> Steps:
        """Cut a node, often the primary, off from the other nodes but not from the log engine.

        The other nodes must soon serve clients and keep serving them. Any other fault could prevent
        that, so a plan with this fault must have no other, and must set ``in_turn`` (one fault at a
        time).
        """
        cluster = self._cluster
        primaries = [node for node in cluster.living if node.shared.appender is not None]
        alone = self._rng.choice([*primaries, self._node()]).place
        others = [node.core.replica_set for node in cluster.living if node.place != alone]
        self._trace(f"{alone} has only the engine")
        self._network.cut |= self._around(alone)
        yield PARTITION_SECONDS
        for _ in range(self._rng.randrange(1, 8)):
            if reasons := [reason for one in others if (reason := one.not_serving())]:
                raise Violation(f"the nodes that reach each other do not serve: {reasons[0]}")
            yield 0.5
        self._rejoin(self._around(alone))
        yield self._up_to(3.0)

    def do_engine_loses(self) -> Steps:
        """Randomly drop some of the calls to the log engine, and some of its responses and
        notifications."""
        self._engine.loss = self._rng.choice((0.01, 0.05, 0.3))
        self._trace(f"engine loses {self._engine.loss}")
        yield self._up_to(4.0)
        self._engine.loss = 0.0

    def do_engine_slow(self) -> Steps:
        """Delay the calls to the log engine, so that they are reordered or arrive after their
        timeout."""
        self._engine.delay = 0.0, self._rng.choice((0.05, 0.5, 2 * CALL_SECONDS))
        self._trace(f"engine slow {self._engine.delay[1]}")
        seconds = self._up_to(3.0)
        # In half of the cases the nodes know that the server is alive, and wait for their calls.
        self._engine.has_probes = int(seconds * 1000) % 2 == 0
        yield seconds
        self._engine.has_probes = False
        self._engine.delay = ENGINE_DELAY

    def do_engine_away(self) -> Steps:
        """Make the log engine unavailable to all nodes, as it is during a failover of its own
        servers."""
        self._trace("engine away")
        self._engine.is_away = True
        yield self._up_to(7.0)
        self._engine.is_away = False

    def do_engine_hole(self) -> Steps:
        """Hide a recent entry of the log engine for a while, as happens when a damaged replica
        becomes the engine's leader.

        One node is disconnected from the engine beforehand, so that it may meet the gap when it
        catches up.
        """
        entries, place = self._entries, self._node().place
        self._engine.cut.add(place)
        yield self._up_to(0.5)
        number = entries.last - self._rng.randrange(4)
        self._trace(f"engine hides {number} of {entries.last}, which {place} may lack")
        entries.hidden.add(number)
        self._engine.cut.discard(place)
        yield self._up_to(6.0)
        entries.hidden.discard(number)

    def do_engine_forgets(self) -> Steps:
        """Make the log engine lose its last entries. Sometimes also replace a node with an empty
        one, which has never seen those entries."""
        count = self._rng.choice((1, 2, 5, 20))
        self._trace(f"engine forgets {count} of {self._entries.last}")
        self._cluster.invariants.is_set_back = True
        self._entries.forget(count)
        if self._rng.random() < 0.5:
            yield from self.do_lose_disk()

    def do_lose_disk(self) -> Steps:
        """Kill a node, and start one with an empty disk at its address. The new node must load the
        data from the log engine."""
        return self._lose_disk(self._node())

    def do_lose_all_disks(self) -> None:
        """Replace all nodes with empty ones at once, so that only the engine has the data."""
        for node in self._cluster.living:
            self._follow(self._lose_disk(node))

    def _lose_disk(self, node: SimulatedNode) -> Steps:
        self._trace(f"lose the disk of {node.place}")
        if node.running or node.stopping:
            node.crash()
        return self._restart(self._cluster.replace(node), self._up_to(2.0))

    # -- members -----------------------------------------------------------------------------

    def do_join(self) -> Steps:
        """Start a new node, which is configured with the addresses of the others."""
        cluster = self._cluster
        maximum = cluster.plan.nodes + cluster.plan.readers + cluster.plan.spare
        if len(cluster.nodes) < maximum and not self._is_changing:
            node = cluster.add([node.address for node in cluster.living if not node.is_reader])
            self._trace(f"join {node.place}")
            yield from self._add(node, 0.0)

    def do_replace(self, from_snapshots: bool = False) -> Steps:
        """Destroy a member with its disk, and start a new node at its address."""
        if not self._is_settled() or any(map(_may_lack_data, self._cluster.living)):
            return
        old = self._rng.choice(self._cluster.members())
        self._trace(f"replace {old.place}")
        if old.running:
            old.crash()
        if not old.stopping:
            new = self._cluster.replace(old)
            if from_snapshots:
                new.take_snapshots_of(old)
            yield from self._add(new, self._rng.uniform(0.0, 3.0))

    def do_replace_from_snapshots(self) -> Steps:
        """Take snapshots everywhere, and later replace a member by a node that has only those."""
        self._trace("snapshot all")
        for node in self._cluster.living:
            if node.running and not node.stopping:
                node.process.run(node.snapshot)
        yield self._rng.uniform(0.1, 0.5)
        yield from self.do_replace(from_snapshots=True)

    def _add(self, node: SimulatedNode, after: float) -> Steps:
        self._is_changing = True
        yield from self._restart(node, after)
        # A new node that cannot reach the others first forms a replica set of its own. Wait until
        # it has joined the replica set that the clients use.
        set_id = self._cluster.invariants.promises.set_id
        while node not in self._cluster.members() or node.set_id != set_id:
            yield 0.5
        self._is_changing = False

    def do_leave(self) -> Steps:
        """Remove a member with the command ``leave``, and stop it after the response."""
        primary, members = self._cluster.primary(), self._cluster.members()
        if primary is None or not self._is_settled() or len(members) < 4:
            return
        node = self._rng.choice([member for member in members if member is not primary])
        self._trace(f"leave {node.place}")
        node.asked_to_leave = self._is_changing = True
        commands = f"auth {USER} {PASSWORD}", f"leave {node.address}"
        request = Request(self._network, primary.address, commands)
        yield from request.wait()
        self._is_changing = False
        # Shut the node down for good only if ``leave`` was acknowledged. Otherwise the node may
        # still be a member.
        if request.responses[2:] == ["ok \n"]:
            self._cluster.trace_line(f"left {node.place}")
            yield 0.5
            if node.running and not node.stopping:
                node.crash()
            node.gone = True

    def _is_settled(self) -> bool:
        """Whether the membership is stable: it is committed, it has at least three members, and
        none of them is gone for good."""
        primary = self._cluster.primary()
        if primary is None or self._is_changing:
            return False
        changes = primary.member.primary.changes
        members = self._cluster.members()
        return (
            changes is not None
            and changes.changed_at <= primary.member.primary.committed
            and len(members) == len(changes.membership.members) >= 3
        )


def _has_won(node: SimulatedNode) -> bool:
    if node.engine is not None:
        return node.running and node.shared.appender is not None
    return node.running and not node.is_reader and node.machine.state is ElectionState.PRIMARY


def _may_lack_data(node: SimulatedNode) -> bool:
    return node.member.voter.identity.hard_state.incomplete


def _has_all(node: SimulatedNode) -> bool:
    """Whether a node is a running member whose log has every write that it has acknowledged."""
    if not node.running or node.stopping:
        return False
    standing = node.member.voter.identity.hard_state
    return standing.formed != 0 and not standing.incomplete


FAULTS: Final = tuple(
    sorted(name[3:].replace("_", "-") for name in vars(Adversary) if name.startswith("do_"))
)
"""The names of all faults."""
