"""All clients of a run, as its plan says.

Writers, watchers and pages use one database, and clients with conflicts and arbiters another
(:mod:`nuntwist.testing.simulation.clients.conflicts`). Each client has a number, a process and a
random generator of its own. Arbiters stay until all conflicts are decided.
"""

from __future__ import annotations

from collections.abc import Callable

from nuntwist.testing.clock import Process
from nuntwist.testing.linearizability.history import History
from nuntwist.testing.simulation.clients.client import Client, ClientContext
from nuntwist.testing.simulation.clients.conflicts import Arbiter, ConflictWriter
from nuntwist.testing.simulation.clients.pages import Page, RoomPage
from nuntwist.testing.simulation.clients.writers import Watcher, Writer
from nuntwist.testing.simulation.cluster import CLIENTS, Cluster
from nuntwist.testing.simulation.node import address_of, pages_address_of


class ClientGroup:
    """The clients of one run.

    :param history: records the operations of the writers.
    :ivar pages: they stay until they have seen the last state.
    :ivar given: for each value that an arbiter has answered, the number of the conflict.
    """

    def __init__(self, cluster: Cluster, history: History) -> None:
        self.given: dict[bytes, bytes] = {}
        self._cluster = cluster
        self._history = history
        self._clients: list[Client] = []
        self._arbiters: list[Arbiter] = []
        self.pages: list[Page] = []
        self._last = CLIENTS

    def start(self) -> None:
        """Make the clients and let them connect."""
        plan, cluster = self._cluster.plan, self._cluster
        promises = cluster.invariants.promises
        primary = cluster.primary()
        promises.set_id = 0 if primary is None else primary.set_id
        self._clients += [self._writer() for _ in range(plan.writers)]
        cuts = _no_cuts if plan.keeps_all else self._cuts
        self._clients += [Watcher(self._context(), plan.keys, cuts) for _ in range(plan.watchers)]
        self._clients += [
            ConflictWriter(self._context(), promises, plan.keys)
            for _ in range(plan.conflict_writers)
        ]
        self._arbiters += [
            Arbiter(self._context(), promises, self.given) for _ in range(plan.arbiters)
        ]
        states = cluster.invariants.states
        self.pages += [
            kind(self._context(pages_address_of), states, plan.keeps_all)
            for kind in [Page] * plan.pages + [RoomPage] * plan.crowd
        ]
        for client in (*self._clients, *self._arbiters, *self.pages):
            client.start()

    def _context(self, address: Callable[[int], str] = address_of) -> ClientContext:
        """The environment of the next client."""
        cluster = self._cluster
        self._last += 1
        process = Process(cluster.clock)
        return ClientContext(
            self._last,
            process,
            cluster.chance(f"client {self._last}"),
            lambda: cluster.places,
            cluster.endpoint_from(self._last, process, address),
        )

    def _writer(self) -> Writer:
        plan, context = self._cluster.plan, self._context()
        promises = self._cluster.invariants.promises
        # If writes do not wait for a majority by default, half of the writers ask for that.
        majority = plan.keeps_all or context.number % 2 == 0
        return Writer(context, self._history, promises, plan.keys, plan.reads, majority)

    def _cuts(self, place: int) -> int:
        counters = self._cluster.nodes[place - 1].node.counters
        return counters.tails_cut + counters.full_syncs

    @property
    def processes(self) -> list[Process]:
        """The processes of all clients."""
        return [client.process for client in (*self._clients, *self._arbiters, *self.pages)]

    def stop(self) -> None:
        """Stop all clients but the arbiters and the pages, which write nothing new."""
        for client in self._clients:
            client.stop()
        for page in self.pages:
            page.finish()

    def answer_all(self) -> None:
        """Let all arbiters answer every conflict."""
        for arbiter in self._arbiters:
            arbiter.always_answers = True

    def stop_pages(self) -> None:
        """Stop the pages."""
        for page in self.pages:
            page.stop()

    def stop_arbiters(self) -> None:
        """Stop the arbiters."""
        for arbiter in self._arbiters:
            arbiter.stop()


def _no_cuts(place: int) -> int:
    return 0
