"""One run of three or four real sites, one of which is a replica set of three nodes::

    start the nodes ──▶ link a database ──▶ clients write during faults ──▶ end the faults
        ──▶ wait until all links work and no log grows ──▶ compare the sites, and check the writes

Some runs then move the clocks forward until removed counters are forgotten (the *horizon*), and
repeat the writes and faults. Some runs continue with rules that look up keys (``rights``), with
rules that have counts (``board``), or with a connection that keeps breaking (``bad_line``).

The seed also chooses the topology of the links, the mix of writes and faults, and the size of the
chunks of a sync.
"""

import gc
import json
import random
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import Any, Final, Literal, NamedTuple
from unittest.mock import patch

from twisted.logger import LogLevel, formatEvent, globalLogPublisher

from nuntwist.config import NodeConfig
from nuntwist.core.watches.resume import MAX_READ
from nuntwist.features.links import dialer, exchange, sync
from nuntwist.features.links.crdt import next_deadline
from nuntwist.features.links.site import record_of
from nuntwist.model.database import StoredDatabase
from nuntwist.testing import PASSWORD, USER, HeapClock
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.client import DATABASE, OPERATOR, TOKEN, ask
from tests.simulation.network import Network
from tests.simulation.node import SimulatedNode
from tests.simulation.run import Outcome
from tests.simulation.sites import bad_line
from tests.simulation.sites.board import Board
from tests.simulation.sites.faults import FAULTS, Faults
from tests.simulation.sites.model_run import edges_of
from tests.simulation.sites.observer import Observer, is_ephemeral, read, values_of
from tests.simulation.sites.pages import SET_UNIT, Page, Workload
from tests.simulation.sites.rights import Rights
from tests.simulation.sites.site import Site, database_of
from tests.simulation.sites.writes import check_outcome

WITH_BOARD: Final = 0.5
"""The fraction of the runs that add the phase ``board``, which checks fields that count other
keys."""
SHAPES: Final = ("chain", "star", "mesh")
SECONDS: Final = 5.0
"""How long faults happen, in seconds."""
WRITES: Final = 70
"""How many writes the clients of all sites attempt during the faults."""
REST: Final = 60.0
"""How many seconds the sites may take after the faults to converge and become idle."""
ELECTION_SECONDS: Final = 3.0
"""For how many seconds after the last fault the logged error "no primary" is tolerated, because an
election may still be in progress."""
OVERDUE_SECONDS: Final = 65.0
"""How many seconds after its deadline a write may still exist. The faults change wall clocks, and a
node may take a minute to notice that."""
MAX_LOGGED: Final = 15_000
"""If the sites log more entries than this after the faults, the run fails, because they seem to
exchange changes forever. A correct run may log about 4,000: a full sync with one key in each chunk
logs its progress after each key."""
WITH_RIGHTS, WITH_BAD_LINE = 0.4, 0.25
"""The fractions of the runs that add the phase ``rights`` (changes of access rights must arrive
before later values) and the phase ``bad_line`` (a link keeps breaking)."""
BEYOND_THE_HORIZON: Final = 31
"""The number of days by which some runs advance the clocks, so that the sites drop the tombstones
of removed counters."""


Phase = Literal["writes", "rights", "board", "bad line"]


class SitesPlan(NamedTuple):
    """Narrows a run to what provokes one kind of bug. The seed chooses whatever is not set.

    :ivar phase: the only phase to run.
    :ivar faults: the names of the faults to inject.
    :ivar shape: the topology of the links, one of ``SHAPES``.
    :ivar has_many_ttls: whether many writes have a TTL.
    :ivar has_slow_syncs: whether a sync sends only one key in each round trip.
    """

    phase: Phase | None = None
    faults: tuple[str, ...] = ()
    shape: str = ""
    has_many_ttls: bool = False
    has_slow_syncs: bool = False


RANDOM_PLAN: Final = SitesPlan()


class SitesRun:
    """One run.

    :param traced: whether to write a trace.
    """

    def __init__(self, seed: int, traced: bool = False, plan: SitesPlan = RANDOM_PLAN) -> None:
        self._seed, self._traced = seed, traced
        self._plan = plan
        self.outcome = Outcome()
        self._errors: list[str] = []
        self._faults_end = 0.0
        self._clock = HeapClock()
        self._network = Network(self._clock, self._rng("network"))
        rng = self._rng("plan")
        config = NodeConfig(
            write_concern=rng.choice(("primary", "primary", "majority")),
            durability=rng.choice(("os", "interval")),
            max_oplog_bytes=1 << 20,
        )
        sizes = [3, *[1] * rng.choice((2, 3))]
        self._sites = [
            Site(number, size, config, self._network, self._rng(f"site {number}"))
            for number, size in enumerate(sizes)
        ]
        pairs = edges_of(plan.shape or SHAPES[seed % len(SHAPES)], len(sizes), rng)
        # The first site of each pair opens the connection.
        self._edges = [
            (self._sites[one], self._sites[other])
            for one, other in (rng.sample(pair, 2) for pair in pairs)
        ]
        self._faults = plan.faults or rng.sample(FAULTS, rng.choice((3, 6, len(FAULTS))))
        self._days = [0, BEYOND_THE_HORIZON] if rng.random() < 0.2 else [0]
        has_many_ttls = plan.has_many_ttls or seed % 4 == 3
        self._workload = Workload(self._rng("workload"), has_many_ttls=has_many_ttls)
        self._keys = [*self._workload.keys, *(f"here/{site.number}" for site in self._sites)]
        self._observers = [Observer(site, self._keys, self._trace) for site in self._sites]
        for observer in self._observers:
            observer.everybody = self._observers
        self._pages: list[Page] = []
        self._trace(f"links {[(one.number, other.number) for one, other in self._edges]}")

    def _rng(self, name: str) -> random.Random:
        return random.Random(f"{self._seed} {name}")

    def _trace(self, what: str) -> None:
        if self._traced:
            self.outcome.trace.append(f"{self._clock.seconds():.6f} {what}")

    def run(self) -> Outcome:
        """Execute all steps."""
        observer: Any = self._logged
        failure = None
        with ExitStack() as stack:
            globalLogPublisher.addObserver(observer)
            stack.callback(globalLogPublisher.removeObserver, observer)
            self._shrink_limits(stack)
            try:
                self._all()
            except Violation as violation:
                failure = str(violation)
            except Exception:
                failure = traceback.format_exc(limit=-4)
        # Report a logged error first. If a check fails during a write, the node catches and logs
        # the exception, so it does not reach this method.
        failure = f"an unexpected error: {self._errors[0]}" if self._errors else failure
        self.outcome.failure = failure and f"at {self._clock.seconds():.3f} s: {failure}"
        self.outcome.operations = sum(len(one.writes) for one in self._observers)
        return self.outcome

    def _shrink_limits(self, stack: ExitStack) -> None:
        """In most runs, shrink the limits so that syncs take many steps and short faults cause
        timeouts."""
        rng = self._rng("limits")
        limits: dict[str, Any] = {}
        if rng.random() < 0.7:
            limits |= {
                "CHUNK_ROWS": rng.choice((1, 2, 3)),
                "MAX_IN_FLIGHT": rng.choice((1, 2, 16)),
            }
            limits |= {"PIECE_BYTES": rng.choice((150, 1_000, 1_000))}
        if self._plan.has_slow_syncs:
            limits |= {"CHUNK_ROWS": 1, "MAX_IN_FLIGHT": 1}
        if rng.random() < 0.9:
            limits |= {"HEARTBEAT_SECONDS": 1.0, "SILENCE_SECONDS": 2.5}
            stack.enter_context(patch.object(dialer, "MAX_DELAY", 0.5))
        # Use many small log segments, so that most of the log can be trimmed after a snapshot.
        stack.enter_context(patch("nuntwist.storage.oplog.log.SEGMENTS", 500))
        for name, value in limits.items():
            stack.enter_context(
                patch.object(sync if name == "CHUNK_ROWS" else exchange, name, value)
            )
        self._trace(f"limits {limits}")

    def _logged(self, event: Mapping[str, Any]) -> None:
        failure, level = event.get("log_failure"), event.get("log_level", LogLevel.info)
        if self._traced and level >= LogLevel.warn:
            self._trace(f"LOG {formatEvent(dict(event))}")
        if failure is not None:
            # Twisted logs "Unhandled error in Deferred" just before the traceback. Drop that line,
            # so that the failure message shows the traceback.
            self._errors = [
                error for error in self._errors if not error.startswith("Unhandled error")
            ]
            self._errors.append(failure.getTraceback())
        elif self._is_caused_by_faults(formatEvent(dict(event))):
            return
        elif level >= LogLevel.error or "malformed" in formatEvent(dict(event)):
            self._errors.append(formatEvent(dict(event)))

    def _is_caused_by_faults(self, line: str) -> bool:
        """Whether a logged error is the intended reaction to the current faults: the replica set
        has no primary, or a full sync must be repeated because the log was trimmed meanwhile."""
        if self._clock.seconds() >= self._faults_end + ELECTION_SECONDS:
            return False
        has_no_primary = line.startswith(("no primary, so", "no majority, so"))
        return has_no_primary or line.endswith("the log is being shortened")

    def _all(self) -> None:
        self._link()
        if self._plan.phase in (None, "writes"):
            self._write_and_compare()
        if rng := self._phase_rng("rights", WITH_RIGHTS):
            self._change_rights(rng)
        if rng := self._phase_rng("board", WITH_BOARD):
            self._vote(rng)
        if rng := self._phase_rng("bad line", WITH_BAD_LINE):
            self._flush()
            bad_line.BadLine(self._sites, rng.choice(self._edges), rng, self._trace).run()
            self._check_same(bad_line.KEYS)

    def _phase_rng(self, phase: Phase, probability: float) -> random.Random | None:
        """Return the random generator of an optional phase, or None if this run skips the phase."""
        rng = self._rng(phase)
        if self._plan.phase is not None:
            return rng if self._plan.phase == phase else None
        return rng if rng.random() < probability else None

    def _write_and_compare(self) -> None:
        self._open_pages()
        for days in self._days:
            self._flush()
            self._write_under_faults(days, 1 / len(self._days))
            self._wait_for_rest()
            self._check_end()
        if not all(page.compared for page in self._pages):
            raise Violation("a page was never compared with its site")
        while self._pages:
            self._pages.pop().close()

    # -- steps -------------------------------------------------------------------------------

    def _link(self) -> None:
        for site in self._sites:
            for node in site.nodes:
                site.start(node)
        self._until(self._without_primary)
        for site in self._sites:
            user = "create-user peer secret", "set-permissions peer s *"
            self._ask(site, f"create-db {DATABASE} {TOKEN}", f"use-db {DATABASE} {TOKEN}", *user)
        for caller, called in self._edges:
            self._ask(caller, f"link-db {DATABASE} {called.urls} peer secret")
        # Wait until all links work before any fault begins. Otherwise two groups of sites might
        # each get their own lineage id, and could not be linked.
        self._until(self._unlinked)

    def _open_pages(self) -> None:
        for number, one in enumerate(self._observers, OPERATOR + 1):
            rng = self._rng(f"page {number}")
            self._pages.append(Page(one.site, number, rng, self._workload, one.state_at))
        self._clock.advance(0.1)

    def _flush(self) -> None:
        """Flush all logs, so that no fault of the next phase rolls back the links or earlier
        writes."""
        for site in self._sites:
            for node in site.nodes:
                node.process.run(node.oplog.sync)
        self._clock.advance(0.1)

    def _write_under_faults(self, days: int, share: float) -> None:
        rng, seconds = self._rng(f"faults {days}"), SECONDS * share
        # In half of the runs the writes stop early, because a late write would often repair what a
        # fault has broken.
        last = seconds * rng.choice((0.6, 1.0))
        count = round(WRITES * share * rng.choice((0.3, 1.0)) / len(self._pages))
        for page in self._pages:
            page.write_at([rng.uniform(0.0, last) for _ in range(count)])
        # After the clocks were advanced, add crashes, because a node looks for old tombstones of
        # counters when it becomes primary.
        faults = [*self._faults, *["crash"] * (4 if days else 0)]
        # In some runs, make a sync list all keys instead of reading the changes from the log, even
        # if the receiver is only slightly behind.
        with patch.object(sync, "MAX_READ", rng.choice((MAX_READ, MAX_READ, -100))):
            self._cause(faults, seconds, rng, days)

    def _cause(self, faults: Sequence[str], seconds: float, rng: random.Random, days: int) -> None:
        self._faults_end = self._clock.seconds() + seconds
        Faults(self._sites, self._edges, rng, self._trace, days).run(faults, seconds)

    def _change_rights(self, rng: random.Random) -> None:
        rights = Rights(self._sites, rng, self._trace)
        rights.start()
        self._clock.advance(0.5)
        self._flush()
        rights.write_during(SECONDS, 30)
        faults = [*self._faults, "cut", "cut", "isolate"]
        with patch.object(sync, "MAX_READ", rng.choice((MAX_READ, -10_000))):
            self._cause(faults, SECONDS, rng, self._days[-1])
        self._check_same(rights.keys)

    def _check_same(self, keys: Sequence[str]) -> None:
        self._wait_for_rest()
        for key in keys:
            if len({self._database(site).value(key.encode()) for site in self._sites}) > 1:
                raise Violation(f"the sites differ in {key}")

    def _wait_for_rest(self) -> None:
        """Wait until all links work, and no log grows for a whole heartbeat interval."""
        self._until(self._without_primary)
        first, end = self._logged_entries(), self._clock.seconds() + REST
        while True:
            self._until(lambda: self._unlinked() or self._behind())
            before = self._logged_entries()
            for _ in range(round(exchange.HEARTBEAT_SECONDS * 10) + 2):
                self._clock.advance(0.1)
                if self._logged_entries() != before:
                    break
            else:
                if self._unlinked() is None:
                    return
            if self._logged_entries() > first + MAX_LOGGED or self._clock.seconds() > end:
                raise Violation("the sites are never silent")

    def _vote(self, rng: random.Random) -> None:
        board = Board(self._sites, rng, self._trace)
        board.start()
        self._clock.advance(0.5)
        self._flush()
        seconds = SECONDS / 2
        board.write_during(seconds, WRITES)
        self._cause([*self._faults, "cut", "isolate"], seconds, rng, self._days[-1])
        self._wait_for_rest()
        board.check_end([self._database(site) for site in self._sites])

    def _check_end(self) -> None:
        logged = self._logged_entries()
        first, *others = map(self._shown, self._sites)
        if self._logged_entries() != logged:
            # A key has expired during the comparison, so repeat it.
            self._wait_for_rest()
            self._check_end()
            return
        for site, shown in zip(self._sites[1:], others, strict=True):
            if shown != first:
                raise Violation(f"the sites differ: 0 has {first}, and {site.number} has {shown}")
        for observer in self._observers:
            observer.mark_lost(self._primary(observer.site))
        writes = [write for observer in self._observers for write in observer.writes]
        for key in self._keys:
            reading = read(self._database(self._sites[0]), key)
            check_outcome([write for write in writes if write.key == key], reading)
            self._check_nothing_overdue(key)
            listed = {value // SET_UNIT for value in first[1].get(key, ())}
            if listed != (reading.sets if len(reading.sets) > 1 else set()):
                raise Violation(f"the conflict of {key} is listed as {listed}, not as {reading}")

    def _check_nothing_overdue(self, key: str) -> None:
        for site in self._sites:
            due = next_deadline(record_of(self._database(site), key.encode()).entries)
            if 0 < due / 1e3 < self._primary(site).node.core.clock.wall() - OVERDUE_SECONDS:
                raise Violation(f"a write of {key} has not expired at site {site.number}")

    # -- conditions --------------------------------------------------------------------------

    def _until(self, why_not: Callable[[], str | None]) -> None:
        """Advance the clock until ``why_not()`` returns None."""
        first, end = self._logged_entries(), self._clock.seconds() + REST
        while (reason := why_not()) is not None:
            if self._clock.seconds() >= end:
                raise Violation(reason)
            if self._logged_entries() > first + MAX_LOGGED:
                raise Violation("the sites are never silent")
            self._clock.advance(0.1)

    def _logged_entries(self) -> int:
        # Use each database's last log index instead of the log's. A replica set also logs periodic
        # state comparisons, so its log grows even when the sites are idle.
        databases = (database_of(node) for site in self._sites for node in site.nodes)
        return sum(database.last_index for database in databases if database is not None)

    def _without_primary(self) -> str | None:
        for site in self._sites:
            if site.primary() is None or not all(node.running for node in site.nodes):
                return f"site {site.number} has no primary, or a node that does not run"
            if len(site.nodes) > max(1, len(self._primary(site).member.peers.members)):
                return f"site {site.number} lacks members"
        return None

    def _unlinked(self) -> str | None:
        if (reason := self._without_primary()) is not None:
            return reason
        reports = [
            self._primary(site).node.links.report(self._database(site)) for site in self._sites
        ]
        working = [link for r in reports for link in r.links if link.connected and not link.problem]
        if len(working) < 2 * len(self._edges) or len({report.family for report in reports}) > 1:
            return f"links do not work: {reports}"
        return None

    def _behind(self) -> str | None:
        """Describe a secondary or a client that does not have the state of its site, if any."""
        for page in self._pages:
            site = page.site
            if page.is_waiting:
                return f"a page of site {site.number} waits for an answer"
            values = values_of(self._database(site), self._keys)
            if page.values != values:
                return f"a page of site {site.number} shows {page.values}, not {values}"
            for node in site.nodes:
                database = database_of(node)
                if database is None or values_of(database, self._keys) != values:
                    return f"node {node.place} differs from its primary"
        return None

    # -- queries -----------------------------------------------------------------------------

    def _primary(self, site: Site) -> SimulatedNode:
        if (primary := site.primary()) is None:
            raise Violation(f"site {site.number} has no primary")
        return primary

    def _database(self, site: Site) -> StoredDatabase:
        if (database := database_of(self._primary(site))) is None:
            raise Violation(f"site {site.number} has lost its database")
        return database

    def _ask(self, site: Site, *commands: str) -> str:
        """Run commands as the administrator, and return the response to the last one."""
        commands = (f"auth {USER} {PASSWORD}", *commands)
        responses = ask(self._network, self._primary(site).address, commands)
        if not all(response.endswith("ok \n") for response in responses):
            raise Violation(f"site {site.number} has refused a command: {responses}")
        return responses[-1].removesuffix("ok \n")

    def _shown(self, site: Site) -> tuple[dict[str, int], dict[str, list[int]]]:
        """Return the values of a site without the ephemeral ones, and the conflicts it lists."""
        database = self._database(site)
        values = values_of(database, [key for key in self._keys if not is_ephemeral(database, key)])
        listed = json.loads(self._ask(site, f"conflicts {DATABASE}").partition(" ")[2])
        return values, {
            one["key"]: [candidate["value"] for candidate in (one["winner"], *one["losers"])]
            for one in listed["conflicts"]
        }


def simulate_sites(seed: int, traced: bool = False, plan: SitesPlan = RANDOM_PLAN) -> Outcome:
    """Run one seed."""
    return SitesRun(seed, traced, plan).run()


def sites_in_campaign(seed: int, plan: SitesPlan = RANDOM_PLAN) -> Outcome:
    """Run one of many seeds."""
    outcome = simulate_sites(seed, plan=plan)
    if seed % 10 == 0:
        # Each new database calls gc.freeze(), which exempts existing objects from garbage
        # collection. Undo that now and then, or the nodes of each run would never be freed.
        gc.unfreeze()
        gc.collect()
    return outcome
