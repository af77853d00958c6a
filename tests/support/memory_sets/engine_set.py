"""A replica set of complete nodes on a simulated clock. The nodes share their log through an
in-memory fake of an external engine, such as NATS or PostgreSQL."""

import random
from dataclasses import replace

from nuntwist.config import NodeConfig
from tests.support.memory_sets.memory_engine import MemoryEngine, StoredLog
from tests.support.memory_sets.quiet_set import QuietSet

SET = NodeConfig().set_name


class EngineSet(QuietSet):
    """A replica set whose log is stored in a fake external engine. All nodes are initially stopped.

    :param size: the number of members, which can become the primary.
    :param readers: the number of readers, which cannot. They are numbered after the members.
    :param replay: how many bytes of log trigger a snapshot. A quarter of that size triggers a
        checkpoint in the engine.
    :param limits: other fields of ``Limits``.
    """

    def __init__(
        self,
        size: int = 2,
        readers: int = 0,
        seed: int = 1,
        replay: int | None = None,
        **limits: int,
    ) -> None:
        super().__init__(0, seed)
        self.engine = MemoryEngine(self.clock, random.Random(f"{seed} engine"))
        self.places = list(range(1, size + readers + 1))
        self._size, self._seed, self._replay = size, seed, replay
        self._limits = limits
        for place in self.places:
            self.replace(place)

    def replace(self, place: int) -> None:
        """Replace node number ``place`` with a node that has no data, killing the old one."""
        old = self.nodes.get(place)
        if old is not None and old.running:
            old.crash()
        config = NodeConfig(
            oplog_url="memory://", role="member" if place <= self._size else "reader"
        )
        generation = 0 if old is None else old.generation + 1
        rng = random.Random(f"{self._seed} {place} {generation}")
        node = self.add(place, config, rng, self.engine)
        node.generation = generation
        node.limits = replace(node.limits, **self._limits)
        if self._replay is not None:
            node.limits = replace(node.limits, replay=self._replay)

    def start_unaware(self, place: int) -> None:
        """Start a node, and let it become primary before another node can report any commit."""
        ways = {(other, place) for other in self.places if other != place} - self.network.cut
        self.network.cut |= ways
        self.start(place)
        self.until(lambda: place in self.primaries())
        self.network.restore_ways(ways)

    @property
    def entries(self) -> StoredLog:
        """The replica set's log, as stored in the engine."""
        return self.engine.log(SET)

    @property
    def checkpoints(self) -> StoredLog:
        """The replica set's checkpoints, as stored in the engine."""
        return self.engine.log(SET, "checkpoints")

    def primaries(self) -> list[int]:
        return [node.place for node in self.running() if node.shared.appender is not None]

    def is_formed(self) -> bool:
        """Whether there is one primary, and all running nodes serve clients and have the same
        log."""
        nodes = [node.node for node in self.running()]
        ends = {(node.core.journal.oplog.last, node.core.journal.visible) for node in nodes}
        all_serve = all(node.core.replica_set.not_serving() is None for node in nodes)
        return len(self.primaries()) == 1 and len(ends) == 1 and all_serve
