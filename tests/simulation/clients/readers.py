"""Clients that send linearizable queries, to one node after another.

The response to a query has a log position. That position must not precede anything that a node knew
to be committed when the query was sent, and the result must match the state at that position.
"""

from functools import partial
from typing import Final, NoReturn

from msgspec import json

from nuntwist.client.errors import NuntwistError, Unavailable
from nuntwist.client.values import Body
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import Host
from tests.simulation.clients.windows import Query, Response, response_of
from tests.simulation.cluster import Cluster

QUERIES: Final[list[Query]] = [
    {"pattern": "k*", "limit": 3},
    {"pattern": "pair/*", "reverse": True, "limit": 3},
    {"pattern": "count/*", "order_by": ".", "reverse": True, "limit": 2},
    {"pattern": "posts/*", "order_by": "total", "reverse": True, "limit": 2},
    {"pattern": "*", "count": True},
]
"""The queries to choose from. None lists keys with a TTL: a node hides an expired key before its
removal is logged, so the result would differ from the state computed from the log."""
QUERIES_A_SECOND: Final = 20.0


class QueryReader:
    """One session that logs in with the token of the database and sends linearizable queries.

    :param number: the client's number in the simulated network.
    :ivar checked: how many responses were compared with the database.
    """

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._cluster, self._number = cluster, number
        self._rng = cluster.rng(f"client {number}")
        self._host = Host(cluster, number, self._rng, "", lambda _: None)
        self.checked = 0
        self._host.core.start()
        self._act()

    def stop(self) -> None:
        """End the session."""
        self._timer.cancel()
        self._host.core.close()

    def _act(self) -> None:
        rng, core = self._rng, self._host.core
        self._timer = self._host.process.callLater(rng.expovariate(QUERIES_A_SECOND), self._act)
        if core.status != "online" or any(core.requests):
            return
        if rng.random() < 0.05:
            self._host.cut()
            return
        # The read concern applies only to the current connection, so use ``ask``, which does not
        # retry a request after a reconnect.
        query = rng.choice(QUERIES)
        core.requests.ask("command", {"text": "read-concern linearizable"}, lambda _: None)
        core.requests.ask("get", query, partial(self._on_response, query, self._committed()))

    def _committed(self) -> int:
        """Return the highest log index that any node has both committed and applied."""
        set_id = self._cluster.invariants.promises.set_id
        nodes = [node for node in self._cluster.nodes if node.running and node.set_id == set_id]
        journals = [node.core.journal for node in nodes]
        return max((min(journal.committed, journal.index) for journal in journals), default=0)

    def _on_response(self, query: Query, committed: int, outcome: Body | NuntwistError) -> None:
        invariants = self._cluster.invariants
        if isinstance(outcome, Unavailable) or invariants.is_set_back:
            return
        if isinstance(outcome, NuntwistError):
            self._fail(f"got an error for {query}: {outcome!r}")
        if int(outcome.position.split("-")[1]) < committed:
            self._fail(f"got a stale answer at {outcome.position}: {committed} was committed")
        content = invariants.states.at(outcome.position)
        if content is None:
            self._fail(f"was told the position {outcome.position}, which no log has")
        found: Response = outcome.count
        if not query.get("count"):
            found = [
                (entry.key, (entry.version, json.decode(entry.value))) for entry in outcome.entries
            ]
        if found != (expected := response_of(query, content)):
            self._fail(f"got a wrong answer for {query}: {found!s:.400}, not {expected!s:.400}")
        self.checked += 1

    def _fail(self, what: str) -> NoReturn:
        raise Violation(f"the linearizable reader {self._number}, node {self._host.place}, {what}")
