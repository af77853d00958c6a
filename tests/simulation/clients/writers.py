"""Classic clients that write, read and watch. They record every response for the checks."""

from typing import override

from tests.simulation.clients.client import Client
from tests.simulation.cluster import Cluster
from tests.simulation.invariants import WatchOrder
from tests.simulation.linearizability.history import (
    DONE,
    INCREMENT,
    READS,
    REMOVE,
    SET,
    SET_SAFE,
    Fate,
    History,
    Operation,
)


class Writer(Client):
    """Writes random keys, and reads them with linearizable reads if the plan forbids lost writes.

    Ordinary reads are not used, because they may return stale values on a node that has not yet
    noticed that it is cut off from its replica set.
    """

    def __init__(self, cluster: Cluster, number: int, history: History) -> None:
        super().__init__(cluster, number)
        self._history = history
        self._reads = self.plan.keeps_all
        # If the replica set's default write concern is not ``majority``, every second writer
        # requests it for its own connection.
        self._majority = self.plan.keeps_all or number % 2 == 0
        self._kinds = (SET, SET, SET_SAFE, INCREMENT, REMOVE) + READS * 2 * self._reads
        self._operation: Operation | None = None

    @override
    def first(self) -> list[str]:
        """Return the commands that set the read and write concern of a new connection."""
        words = ["read-concern linearizable"] * self._reads
        return words + ["write-concern majority"] * self._majority

    @override
    def ready(self) -> None:
        """Send the next command after a short time."""
        self.wait(self.rng.expovariate(20.0), self._ask)

    def _ask(self) -> None:
        rng = self.rng
        kind = rng.choice(self._kinds)
        number = rng.randrange(self.plan.keys)
        # Remove only keys that begin with "r", which nobody watches. A removed key starts again at
        # version 0, and a watcher would mistake that for an event out of order.
        key = {INCREMENT: "n", REMOVE: "r"}.get(kind, rng.choice("kkrn"))
        value = f"{self.number}.{len(self._history.operations)}"
        if key == "n" and kind in (SET, SET_SAFE):
            key = "k"
        amount = rng.randrange(1, 9) if kind == INCREMENT else rng.randrange(0, 30)
        operation = self._history.call(
            self.number, kind, f"{key}{number}".encode(), value.encode(), amount
        )
        self._operation = operation
        self.say(operation.command())

    @override
    def on_response(self, response: str) -> None:
        """Record the response, and continue."""
        operation, self._operation = self._operation, None
        assert operation is not None
        self._history.close(operation, response)
        if operation.response == DONE and operation.kind in (SET, SET_SAFE):
            self.promises.answered_write(operation.value, self._majority)
        if operation.fate is Fate.ANSWERED:
            self.ready()
        else:
            self.give_up()

    @override
    def unanswered(self) -> None:
        """Record that the outcome is unknown."""
        operation, self._operation = self._operation, None
        if operation is not None:
            unknown = Fate.REFUSED if operation.kind in READS else Fate.UNKNOWN
            self._history.close_without(operation, unknown)


class Watcher(Client):
    """A client that watches keys, moves to a random node now and then, and checks that the versions
    of each key arrive in order."""

    def _cuts(self) -> int:
        if self.plan.keeps_all:
            return 0
        counters = self.cluster.nodes[self.place - 1].node.core.counters
        return counters.tails_cut + counters.full_syncs

    @override
    def first(self) -> list[str]:
        """Return the commands that watch the keys "k..." and "n...", which are never removed."""
        self._order = WatchOrder(f"watcher {self.number} at node {self.place}", self._cuts)
        return [f"watch {letter}{number}" for letter in "kn" for number in range(self.plan.keys)]

    @override
    def ready(self) -> None:
        """Wait for events, and leave after a while."""
        self.wait(self.rng.uniform(1.0, 20.0), self.give_up)

    @override
    def received(self, message: str) -> None:
        if message.startswith(("changed", "removed ")):
            self._order.take(message)
        else:
            super().received(message)
