"""One run: a set with its clients under an adversary, from a seed.

A seed and a plan always give the same run, with the same trace::

    start the nodes, perhaps with faults ──▶ wait until all are members ──▶ create a database
        ──▶ clients and faults ──▶ end the faults, restart all nodes
        ──▶ wait until all nodes are equal ──▶ look for lost writes, read every key
        ──▶ stop everything; nothing may be left

After each step the :class:`~nuntwist.testing.simulation.invariants.Invariants` are checked. At the
end the history of the clients must be linearizable, if their writes waited for a majority.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from twisted.logger import ILogObserver, globalLogPublisher
from zope.interface import implementer

from nuntwist.testing import PASSWORD, USER
from nuntwist.testing.clock import Process
from nuntwist.testing.linearizability.history import GET_SAFE, History
from nuntwist.testing.linearizability.report import Report, Verdict
from nuntwist.testing.linearizability.search import check
from nuntwist.testing.simulation.acknowledged_writes import Violation, values_in_tails
from nuntwist.testing.simulation.adversary import FAULTS, Adversary
from nuntwist.testing.simulation.clients.client import DATABASE, TOKEN
from nuntwist.testing.simulation.clients.conflicts import CONFLICT_DATABASE
from nuntwist.testing.simulation.clients.group import ClientGroup
from nuntwist.testing.simulation.clients.pages import GUEST
from nuntwist.testing.simulation.clients.requests import ask
from nuntwist.testing.simulation.cluster import CLIENTS, Cluster
from nuntwist.testing.simulation.conflict_checks import count_decided
from nuntwist.testing.simulation.network import SimulatedEndpoint
from nuntwist.testing.simulation.plan import Plan


@dataclass
class Outcome:
    """The result of a run.

    :ivar failure: the error; None if there was none.
    :ivar operations: the number of answered operations.
    :ivar events: the number of steps.
    :ivar alarms: how often the running processes have found a state that differs.
    :ivar compared: the index up to which the primary has compared the state of all members.
    :ivar lost: answered writes that were removed from the log, and are in files.
    :ivar conflicts: the number of conflicts, all of which were decided.
    """

    seed: int
    failure: str | None = None
    operations: int = 0
    events: int = 0
    lost: int = 0
    conflicts: int = 0
    alarms: int = 0
    compared: int = 0
    trace: list[str] = field(default_factory=list)
    history: History | None = None
    report: Report | None = None


@implementer(ILogObserver)
class _Unhandled:
    """Collects logged exceptions, which no code has handled."""

    def __init__(self) -> None:
        self.seen: list[str] = []

    def __call__(self, event: Mapping[str, Any]) -> None:
        """An event is logged."""
        failure = event.get("log_failure")
        if failure is not None:
            self.seen.append(failure.getTraceback())


class Run:
    """One run.

    :param traced: whether to write a trace.
    :raise ValueError: the plan names an unknown fault.
    """

    def __init__(self, seed: int, plan: Plan, traced: bool = False) -> None:
        unknown = {*plan.faults, *plan.start_faults} - set(FAULTS)
        if unknown:
            raise ValueError(f"these are no faults: {', '.join(sorted(unknown))}")
        self.plan = plan
        self.cluster = Cluster(seed, plan, traced)
        self.clock = self.cluster.clock
        self.history = History()
        self.clients = ClientGroup(self.cluster, self.history)
        self.outcome = Outcome(seed, trace=self.cluster.trace, history=self.history)
        self._unhandled = _Unhandled()

    def run(self) -> Outcome:
        """Execute all steps."""
        outcome = self.outcome
        globalLogPublisher.addObserver(self._unhandled)
        try:
            self._all()
        except Violation as violation:
            outcome.failure = f"at {self.clock.seconds():.3f} s: {violation}"
        except Exception as error:
            where = traceback.extract_tb(error.__traceback__)[-1]
            outcome.failure = (
                f"at {self.clock.seconds():.3f} s: {type(error).__name__}: {error}, raised in"
                f" {where.name}, {where.filename}:{where.lineno}"
            )
        finally:
            globalLogPublisher.removeObserver(self._unhandled)
        outcome.operations = sum(o.answer is not None for o in self.history.operations)
        outcome.events = self.cluster.events
        return outcome

    def _all(self) -> None:
        plan = self.plan
        self._start_nodes()
        self._until(self._is_formed, "not formed")
        self._ask_primary(f"auth {USER} {PASSWORD}", f"create-db {DATABASE} {TOKEN}")
        if plan.conflict_writers:
            create = f"create-db {CONFLICT_DATABASE} {TOKEN} arbiter"
            self._ask_primary(f"auth {USER} {PASSWORD}", create)
        if plan.pages:
            login = f"auth {USER} {PASSWORD}", f"use-db {DATABASE} {TOKEN}"
            self._ask_primary(*login, "write-concern majority", *GUEST)
        self._until(self._has_database, "the database is not everywhere")
        if plan.pages:
            self.cluster.invariants.states.database = self._database_id()
        self.clients.start()
        self._make_faults(plan.faults, plan.seconds, "adversary")
        self.clock.advance(2.0)
        self.clients.stop()
        if plan.conflict_writers:
            self._decide_all()
        if plan.pages:
            self._until(self._are_pages_at_rest, "pages are not at rest")
            self.clients.stop_pages()
        self._until(self._are_alike, "not alike")
        self._record_compared()
        self._check_lost_writes()
        if plan.conflict_writers:
            node = min(self.cluster.members(), key=lambda one: one.oplog.first)
            self.outcome.conflicts = count_decided(node, CONFLICT_DATABASE, self.clients.given)
        self._read_all()
        self._stop()
        if self._unhandled.seen:
            raise Violation(f"an unhandled error: {self._unhandled.seen[0]}")
        report = self.outcome.report = check(self.history) if plan.keeps_all else None
        if report is not None and report.verdict is not Verdict.LINEARIZABLE:
            raise Violation(str(report))

    # -- start -------------------------------------------------------------------------------

    def _start_nodes(self) -> None:
        cluster, plan = self.cluster, self.plan
        chance = cluster.chance("start")
        nodes = list(cluster.nodes)
        if plan.shuffled:
            chance.shuffle(nodes)
        due = 0.0
        for node in nodes:
            self.clock.callLater(due, cluster.restart, node)
            due += chance.uniform(*plan.apart)
        self.clock.advance(due)
        if plan.start_faults:
            self._make_faults(plan.start_faults, plan.start_seconds, "start adversary")

    def _make_faults(self, faults: tuple[str, ...], seconds: float, name: str) -> None:
        adversary = Adversary(self.cluster, self.cluster.chance(name), faults)
        adversary.start()
        self.clock.advance(seconds)
        adversary.stop()
        adversary.heal()

    # -- conditions --------------------------------------------------------------------------

    def _until(self, holds: Callable[[], str | None], otherwise: str) -> None:
        end = self.clock.seconds() + self.plan.rest
        while (why := holds()) is not None:
            if self.clock.seconds() >= end:
                raise Violation(f"{otherwise}: {why}")
            self.clock.advance(0.1)

    def _is_formed(self) -> str | None:
        cluster = self.cluster
        primary = cluster.primary()
        if primary is None:
            return "no primary"
        lacking = [n.place for n in cluster.living if n not in cluster.members()]
        return f"{lacking} are no members" if lacking else None

    def _has_database(self) -> str | None:
        name = DATABASE.encode()
        nodes = self.cluster.nodes
        names = {name, CONFLICT_DATABASE.encode()} if self.plan.conflict_writers else {name}
        lacking = [n.place for n in nodes if not names <= n.node.catalogue.by_name.keys()]
        return f"not on {lacking}" if lacking else None

    def _database_id(self) -> int:
        return self.cluster.nodes[0].node.catalogue.by_name[DATABASE.encode()].number

    def _are_pages_at_rest(self) -> str | None:
        primary = self.cluster.primary()
        if primary is None:
            return "no primary"
        last = primary.oplog.last
        content = self.cluster.invariants.states.at(f"{last.epoch.number}-{last.index}")
        if content is None:
            return "the log is not written"
        for page in self.clients.pages:
            why = page.unfinished(content)
            if why is not None:
                return why
        for page in self.clients.pages:
            page.check_counts(content)
        return None

    def _are_alike(self) -> str | None:
        cluster = self.cluster
        members = cluster.members()
        for node in cluster.living:
            if node not in members and not node.asked_to_leave:
                return f"node {node.place} is no member"
        return cluster.invariants.unlike(members, self.clock.seconds())

    # -- end ---------------------------------------------------------------------------------

    def _decide_all(self) -> None:
        self.clients.answer_all()
        self._until(self._are_decided, "not decided")
        self.clients.stop_arbiters()

    def _are_decided(self) -> str | None:
        primary = self.cluster.primary()
        if primary is None:
            return "no primary"
        conflicts = primary.node.catalogue.by_name[CONFLICT_DATABASE.encode()].conflicts
        return f"{conflicts}" if conflicts else None

    def _check_lost_writes(self) -> None:
        """Check that each answered write that is missing is in a file of removed operations."""
        cluster = self.cluster
        promises = cluster.invariants.promises
        lost = promises.lost(cluster.invariants.end_of(cluster.members()[0]))
        if not lost:
            return
        kept = values_in_tails(node.disk for node in [*cluster.nodes, *cluster.former])
        for value in lost:
            if value in promises.kept or value not in kept:
                raise Violation(f"the write of {value!r} was answered, and is lost")
        self.outcome.lost = len(lost)

    def _ask_primary(self, *commands: str) -> list[str]:
        primary = self.cluster.primary()
        if primary is None:
            raise Violation("there is no primary to ask")
        process = Process(self.clock)
        way = SimulatedEndpoint(self.cluster.network, CLIENTS, process, primary.address)
        answers = ask(self.clock, way, commands)
        process.end()
        return answers

    def _record_compared(self) -> None:
        nodes = self.cluster.members()
        self.outcome.alarms = sum(node.node.counters.states_differed for node in nodes)
        primary = self.cluster.primary()
        replica_set = None if primary is None else primary.node.replica_set
        if replica_set is not None:
            others = [one for one in replica_set.view().replicas if one.member and not one.is_self]
            self.outcome.compared = min((one.agreed or 0 for one in others), default=0)

    def _read_all(self) -> None:
        keys = sorted({operation.key for operation in self.history.operations})
        for key in keys:
            read = self.history.call(0, GET_SAFE, key)
            *_, answer = self._ask_primary(f"use-db {DATABASE} {TOKEN}", read.command())
            self.history.close(read, answer)

    def _stop(self) -> None:
        nodes = [node for node in self.cluster.nodes if node.running]
        for node in nodes:
            node.stop()
        self.clock.advance(1.0)
        for node in nodes:
            node.close()
        self.clock.advance(3.0)
        processes = [*(node.process for node in nodes), *self.clients.processes]
        left = [timer for process in processes for timer in process.getDelayedCalls()]
        if left:
            raise Violation(f"{len(left)} delayed calls are left: {left[:3]}")
        if self.cluster.network.open:
            raise Violation(f"connections are left: {self.cluster.network.open}")


def simulate(seed: int, plan: Plan, traced: bool = False) -> Outcome:
    """Run one seed."""
    return Run(seed, plan, traced).run()
