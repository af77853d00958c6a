"""Clients that compete for a lock, which is an ephemeral key that is created with a condition.

A contender takes the lock, makes writes that check its version, and releases it. Its connection is
cut now and then, it stays away for longer than the grace period, or its process is killed. It keeps
its session after it has lost the lock, so a lock that came back would block the others for ever.

- No holder writes after a later holder.
- A holder loses the lock only if it has been disconnected for the grace period.
- After the faults, each contender gets the lock once more.
"""

from collections.abc import Callable
from itertools import pairwise
from typing import Any, Final, override

from nuntwist.base.limits import Limits
from nuntwist.client.errors import Closed, Conflict, NuntwistError, OutcomeUnknown, Unavailable
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.settings import ConnectionSettings
from nuntwist.client.values import Body, encode
from nuntwist.testing.clock import Process
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.client import DATABASE, TOKEN
from tests.simulation.clients.host import PlainHost, url_of
from tests.simulation.clients.views import index_of
from tests.simulation.cluster import Cluster

LOCK: Final = "lock"
GRACE: Final = Limits().presence_grace


class _Host(PlainHost):
    """A host whose attempts to connect fail until ``away_until``.

    :ivar longest_gap: the longest time that the client has had no session since this was reset.
    """

    away_until = 0.0
    longest_gap = 0.0
    _gap_since: float | None = None

    @override
    def open(self, url: str) -> None:
        if self.seconds() < self.away_until:
            self.process.callLater(0.0, self.core.lost, "the network is down")
        else:
            super().open(url)

    @override
    def close(self, is_final: bool) -> None:
        if self._gap_since is None:
            self._gap_since = self.seconds()
        super().close(is_final)

    def note_session(self, message: bytes) -> None:
        if self._gap_since is not None and b'"resumed":' in message:
            self.longest_gap = max(self.longest_gap, self.seconds() - self._gap_since)
            self._gap_since = None


class Contender:
    """One client that competes for the lock.

    :ivar writes: for each acknowledged write, its log index and that of the lock that it checked.
    :ivar losses: how often a check has failed.
    :ivar is_finishing: whether the faults are over, so that it takes the lock one last time.
    """

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster, self.number = cluster, number
        self.rng = cluster.rng(f"client {number}")
        self.writes: list[tuple[int, int]] = []
        self.losses = 0
        self.is_finishing = self.is_finished = False
        self._begin()

    def _begin(self) -> None:
        """Start a process with a new session."""
        cluster = self.cluster
        places = self.rng.sample(cluster.places, len(cluster.places))
        settings = ConnectionSettings([url_of(place) for place in places], DATABASE, TOKEN)
        process = Process(cluster.clock)
        self._host = _Host(cluster.network, self.number, process, self.rng, settings)
        self._host.received = self._host.note_session
        self._host.core.start()
        self._soon(self._take)
        process.callLater(self.rng.expovariate(0.5), self._disturb)

    def _soon(self, step: Callable[[], None]) -> None:
        self._host.process.callLater(self.rng.uniform(0.0, 0.4), step)

    def _disturb(self) -> None:
        if self.is_finishing:
            return
        chance = self.rng.random()
        if chance < 0.03:
            self._restart()
            return
        if chance < 0.08:
            self._host.away_until = self._host.seconds() + self.rng.uniform(1.0, 2 * GRACE)
        self._host.cut()
        self._host.process.callLater(self.rng.expovariate(0.5), self._disturb)

    def _restart(self) -> None:
        self._host.process.end()
        self.cluster.network.close_connections(self.number)
        self._begin()

    def _write(self, then: Callable[[Body | Conflict], None], method: str, **params: Any) -> None:
        def finished(outcome: Body | NuntwistError) -> None:
            if isinstance(outcome, (Body, Conflict)):
                then(outcome)
            elif isinstance(outcome, (Unavailable, OutcomeUnknown)):
                # The client cannot know whether it has the lock, so it ends its session.
                self._soon(self._restart)
            elif not isinstance(outcome, Closed):
                raise Violation(f"contender {self.number} got an error: {outcome!r}")

        self._host.core.submit(PendingRequest(method, params, RequestKind.WRITE, finished))

    def _take(self) -> None:
        def taken(outcome: Body | Conflict) -> None:
            if isinstance(outcome, Conflict):
                self._soon(self._take)
            else:
                self._version = outcome.version or ""
                self._soon(self._work)

        self._host.longest_gap = 0.0
        self._write(taken, "set", key=LOCK, value=encode(1), if_exists=False, ephemeral=True)

    def _work(self) -> None:
        def written(outcome: Body | Conflict) -> None:
            if isinstance(outcome, Conflict):
                self._lose()
                return
            self.writes.append((index_of(outcome.version or ""), index_of(self._version)))
            is_done = self.is_finishing or self.rng.random() < 0.03
            self._soon(self._release if is_done else self._work)

        check = {"op": "check", "key": LOCK, "if_version": self._version}
        self._write(written, "transaction", operations=[check, {"op": "increment", "key": "work"}])

    def _release(self) -> None:
        def released(outcome: Body | Conflict) -> None:
            if isinstance(outcome, Conflict):
                self._lose()
            elif self.is_finishing:
                self.is_finished = True
            else:
                self._soon(self._take)

        self._write(released, "remove", key=LOCK, if_version=self._version)

    def _lose(self) -> None:
        self.losses += 1
        gap = self._host.longest_gap
        if gap < GRACE - 0.1:
            raise Violation(f"contender {self.number} has lost the lock, after {gap:.1f} s away")
        self._soon(self._take)

    def stop(self) -> None:
        """Close the client."""
        self._host.core.close()


def check_order(contenders: list[Contender]) -> None:
    """Check that no holder has written after a later one."""
    writes = sorted(write for contender in contenders for write in contender.writes)
    for (_, earlier), (index, later) in pairwise(writes):
        if later < earlier:
            raise Violation(f"the holder of {later} wrote at {index}, after that of {earlier}")
