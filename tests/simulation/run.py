"""One run: a replica set with its clients under injected faults, determined by a seed.

A seed and a plan always produce the same run, with the same trace::

    start the nodes, perhaps with faults ──▶ wait until all are members ──▶ create a database
        ──▶ clients and faults ──▶ end the faults, restart all nodes
        ──▶ wait until all nodes are equal ──▶ check for lost writes, read every key
        ──▶ stop everything; no timer or connection may be left

The :class:`~tests.simulation.invariants.Invariants` are checked after each step. At the end the
history of the clients must be linearizable, if their writes waited for a majority.

If the engine loses entries, acknowledged writes are lost and the replica set may split. Such a run
ends after its faults, and only the invariants of each step are checked.
"""

import gc
import logging
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from twisted.logger import globalLogBeginner, globalLogPublisher

from nuntwist.base.heap import tune_heap
from nuntwist.cluster.shared_log.entries import WRITE_SECONDS
from nuntwist.errors import LogFailed
from nuntwist.testing import PASSWORD, USER
from tests.simulation.acknowledged_writes import Violation, values_in_tails
from tests.simulation.adversary import FAULTS, Adversary
from tests.simulation.clients.client import DATABASE, OPERATOR, TOKEN, Client, ask
from tests.simulation.clients.conflicts import CONFLICT_DATABASE, Arbiter, ConflictWriter
from tests.simulation.clients.locks import Contender, check_order
from tests.simulation.clients.pages import GUEST, Page, RoomPage
from tests.simulation.clients.readers import QueryReader
from tests.simulation.clients.visitors import RulesAdmin, Visitor
from tests.simulation.clients.writers import Watcher, Writer
from tests.simulation.cluster import Cluster
from tests.simulation.conflict_checks import check_decided
from tests.simulation.invariants import unsorted
from tests.simulation.linearizability.history import GET_SAFE, History
from tests.simulation.linearizability.search import Verdict, check
from tests.simulation.node import SimulatedNode
from tests.simulation.plan import Plan
from tests.support.memory_nodes.signed_tokens import SECRET


@dataclass
class Outcome:
    """The result of a run.

    :ivar failure: the error; None if there was none.
    :ivar operations: the number of operations that got a response.
    :ivar events: the number of steps.
    :ivar compared: the log index up to which the primary has compared the states of all members.
    :ivar lost: the number of acknowledged writes that were rolled back and saved in files.
    """

    failure: str | None = None
    operations: int = 0
    events: int = 0
    lost: int = 0
    compared: int = 0
    trace: list[str] = field(default_factory=list)
    history: History = field(default_factory=History)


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
        self.outcome = Outcome(trace=self.cluster.trace)
        self.history = self.outcome.history
        self._unhandled: list[str] = []

    def run(self) -> Outcome:
        """Execute all steps."""
        outcome = self.outcome
        observer: Any = self._logged
        globalLogPublisher.addObserver(observer)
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
            globalLogPublisher.removeObserver(observer)
        outcome.operations = sum(o.response is not None for o in self.history.operations)
        outcome.events = self.cluster.events
        return outcome

    def _logged(self, event: Mapping[str, Any]) -> None:
        failure = event.get("log_failure")
        # A disk failure may raise LogFailed inside a Deferred, as in a periodic task. Ignore that
        # error, because a real process would already have exited.
        if failure is not None and not failure.check(LogFailed):
            self._unhandled.append(failure.getTraceback())

    def _all(self) -> None:
        plan, cluster = self.plan, self.cluster
        self._start_nodes()
        self._create_databases()
        self._start_clients()
        Adversary(cluster, cluster.rng("adversary"), plan.faults).run(plan.seconds)
        self.clock.advance(2.0)
        self._stop_clients()
        if cluster.invariants.is_set_back:
            # Wait for the write timeout, so that no request is pending when the nodes stop.
            self.clock.advance(WRITE_SECONDS)
        else:
            self._check_end()
        self._stop()
        if self._unhandled:
            raise Violation(f"an unhandled error: {self._unhandled[0]}")
        must_be_linear = plan.keeps_all and not cluster.invariants.is_set_back
        if must_be_linear and (report := check(self.history)).verdict is not Verdict.LINEARIZABLE:
            raise Violation(str(report))

    def _check_end(self) -> None:
        cluster = self.cluster
        self._until(self._are_alike, "not alike")
        self._until(lambda _: unsorted(cluster.members()), "keys are not in order")
        self._record_compared()
        self._check_lost_writes()
        if self.arbiters:
            given = {value: to for arbiter in self.arbiters for value, to in arbiter.given.items()}
            node = cluster.members()[0]
            check_decided(node, cluster.invariants.operations_of(node), CONFLICT_DATABASE, given)
        self._read_all()

    # -- start -------------------------------------------------------------------------------

    def _start_nodes(self) -> None:
        cluster, plan = self.cluster, self.plan
        rng = cluster.rng("start")
        nodes = list(cluster.nodes)
        if plan.start_faults:
            rng.shuffle(nodes)
        due = 0.0
        for node in nodes:
            self.clock.callLater(due, cluster.restart, node)
            due += rng.uniform(*plan.apart)
        self.clock.advance(due)
        if plan.start_faults:
            adversary = Adversary(cluster, cluster.rng("start adversary"), plan.start_faults)
            adversary.run(plan.start_seconds)
        self._until(self._is_formed, "not formed")

    def _create_databases(self) -> None:
        admin = f"auth {USER} {PASSWORD}"
        self._ask_primary(admin, f"create-db {DATABASE} {TOKEN}")
        if self.plan.arbiters:
            self._ask_primary(admin, f"create-db {CONFLICT_DATABASE} {TOKEN} arbiter")
        if self.plan.pages:
            self._ask_primary(admin, f"use-db {DATABASE} {TOKEN}", "write-concern majority", *GUEST)
        if self.plan.visitors:
            keys = f"set-signing-keys keep {SECRET}"
            self._ask_primary(admin, f"use-db {DATABASE} {TOKEN}", "write-concern majority", keys)
        self._until(self._has_databases, "the database is not everywhere")

    def _start_clients(self) -> None:
        plan, cluster, numbers = self.plan, self.cluster, count(OPERATOR + 1)
        node, invariants = cluster.nodes[0], cluster.invariants
        invariants.promises.set_id = node.set_id
        if plan.pages or plan.visitors or plan.query_readers:
            invariants.states.database = node.core.catalogue.by_name[DATABASE.encode()].number
        self.classic: list[Client] = [
            *(Writer(cluster, next(numbers), self.history) for _ in range(plan.writers)),
            *(Watcher(cluster, next(numbers)) for _ in range(plan.watchers)),
            *(ConflictWriter(cluster, next(numbers)) for _ in range(plan.conflict_writers)),
        ]
        self.arbiters = [Arbiter(cluster, next(numbers)) for _ in range(plan.arbiters)]
        self.pages = [Page(cluster, next(numbers)) for _ in range(plan.pages)]
        self.pages += [RoomPage(cluster, next(numbers)) for _ in range(plan.crowd)]
        self.admins = [RulesAdmin(cluster, next(numbers))] if plan.visitors else []
        if self.admins:
            self._until(self._has_rules, "the rules are not everywhere")
        self.pages += [Visitor(cluster, next(numbers)) for _ in range(plan.visitors)]
        self.readers = [QueryReader(cluster, next(numbers)) for _ in range(plan.query_readers)]
        self.contenders = [Contender(cluster, next(numbers)) for _ in range(plan.contenders)]

    # -- conditions --------------------------------------------------------------------------

    def _until(self, why_not: Callable[[SimulatedNode], str | None], otherwise: str) -> None:
        """Advance the clock until there is a primary, and ``why_not(primary)`` returns None.

        :raise Violation: that takes too long. The message begins with ``otherwise``.
        """
        end = self.clock.seconds() + self.plan.rest
        while True:
            primary = self.cluster.primary()
            reason = "no primary" if primary is None else why_not(primary)
            if reason is None:
                return
            if self.clock.seconds() >= end:
                raise Violation(f"{otherwise}: {reason}")
            self.clock.advance(0.1)

    def _is_formed(self, primary: SimulatedNode) -> str | None:
        members = self.cluster.members()
        living = [node for node in self.cluster.living if not node.is_reader]
        lacking = [n.place for n in living if n not in members and not n.asked_to_leave]
        return f"{lacking} are no members" if lacking else None

    def _has_databases(self, primary: SimulatedNode) -> str | None:
        name = (CONFLICT_DATABASE if self.plan.arbiters else DATABASE).encode()
        lacking = [n.place for n in self.cluster.nodes if name not in n.node.core.catalogue.by_name]
        return f"not on {lacking}" if lacking else None

    def _has_rules(self, primary: SimulatedNode) -> str | None:
        by_place = {
            n.place: n.node.core.catalogue.by_name[DATABASE.encode()] for n in self.cluster.nodes
        }
        lacking = [place for place, database in by_place.items() if database.rules is None]
        return f"not on {lacking}" if lacking else None

    def _are_pages_at_rest(self, primary: SimulatedNode) -> str | None:
        last = primary.oplog.last
        content = self.cluster.invariants.states.at(f"{last.epoch.number}-{last.index}")
        if content is None:
            return "the log is not written"
        invariants = self.cluster.invariants
        if invariants.counts.is_recounting(invariants.end_of(primary)):
            return "a recount is not finished"
        for page in self.pages:
            reason = page.unfinished(content)
            if reason is not None:
                return reason
        for page in self.pages:
            page.check_counts(content)
        return None

    def _are_alike(self, primary: SimulatedNode) -> str | None:
        members, now = self.cluster.members(), self.clock.seconds()
        readers = [node for node in self.cluster.living if node.is_reader]
        return self._is_formed(primary) or self.cluster.invariants.unlike(members + readers, now)

    def _have_all_locked(self, primary: SimulatedNode) -> str | None:
        waiting = [one.number for one in self.contenders if not one.is_finished]
        return f"{waiting} do not get it" if waiting else None

    def _are_decided(self, primary: SimulatedNode) -> str | None:
        conflicts = primary.node.core.catalogue.by_name[CONFLICT_DATABASE.encode()].conflicts
        return f"{conflicts}" if conflicts else None

    # -- end ---------------------------------------------------------------------------------

    def _stop_clients(self) -> None:
        """Stop the clients. Before that, wait until the arbiters have resolved all conflicts, and
        the JSON clients have caught up with the final state."""
        for client in self.classic:
            client.stop()
        for admin in self.admins:
            admin.stop()
        for reader in self.readers:
            reader.stop()
        for page in self.pages:
            page.is_writing = False
        for arbiter in self.arbiters:
            arbiter.always_responds = True
        for contender in self.contenders:
            contender.is_finishing = True
        if self.contenders:
            self._until(self._have_all_locked, "the lock is stuck")
            check_order(self.contenders)
        if self.arbiters:
            self._until(self._are_decided, "not decided")
        if self.pages:
            self._until(self._are_pages_at_rest, "pages are not at rest")
        for arbiter in self.arbiters:
            arbiter.stop()
        for page in self.pages:
            page.stop()
        for contender in self.contenders:
            contender.stop()

    def _check_lost_writes(self) -> None:
        """Check that each acknowledged write that the log lacks is in a file of rolled-back writes.

        A write that a majority has acknowledged must not be missing at all.
        """
        cluster = self.cluster
        promises = cluster.invariants.promises
        lost = promises.lost(cluster.invariants.end_of(cluster.members()[0]))
        if not lost:
            return
        saved = values_in_tails(node.disk for node in [*cluster.nodes, *cluster.former])
        for value in lost:
            if value in promises.saved or value not in saved:
                raise Violation(f"the write of {value!r} was answered, and is lost")
        self.outcome.lost = len(lost)

    def _ask_primary(self, *commands: str) -> list[str]:
        primary = self.cluster.primary()
        if primary is None:
            raise Violation("there is no primary to ask")
        return ask(self.cluster.network, primary.address, commands)

    def _record_compared(self) -> None:
        primary = self.cluster.primary()
        replica_set = None if primary is None else primary.node.core.replica_set
        if replica_set is not None:
            others = [
                replica
                for replica in replica_set.view().replicas
                if replica.member and not replica.is_self
            ]
            self.outcome.compared = min((one.agreed or 0 for one in others), default=0)

    def _read_all(self) -> None:
        keys = sorted({operation.key for operation in self.history.operations})
        for key in keys:
            read = self.history.call(0, GET_SAFE, key)
            *_, response = self._ask_primary(f"use-db {DATABASE} {TOKEN}", read.command())
            self.history.close(read, response)

    def _stop(self) -> None:
        nodes = [node for node in self.cluster.nodes if node.running]
        for node in nodes:
            node.stop()
        self.clock.advance(1.0)
        for node in nodes:
            node.close()
        self.clock.advance(3.0)
        left = [timer.function for node in nodes for timer in node.process.timers]
        if left:
            raise Violation(f"{len(left)} delayed calls are left: {left[:3]}")
        if ends := [(end.place, end.other.place) for end in self.cluster.network.ends]:
            raise Violation(f"connections are left: {ends}")


def simulate(seed: int, plan: Plan, traced: bool = False) -> Outcome:
    """Run one seed."""
    return Run(seed, plan, traced).run()


def prepare_campaign() -> None:
    """Prepare a process for many runs: silence the errors that the injected faults cause, and tune
    the garbage collector."""
    globalLogBeginner.beginLoggingTo([], discardBuffer=True, redirectStandardIO=False)
    logging.getLogger("nuntwist.client").setLevel(logging.ERROR)
    tune_heap()


def run_in_campaign(task: tuple[int, Plan]) -> Outcome:
    """Run one seed of a batch. The clients' history is dropped from the outcome, because a batch
    does not use it."""
    seed, plan = task
    outcome = replace(simulate(seed, plan), history=History())
    if plan.crowd or seed % 10 == 0:
        # Each new database calls gc.freeze(), which exempts existing objects from garbage
        # collection. Undo that now and then, or each run would leak some megabytes.
        gc.unfreeze()
        gc.collect()
    return outcome
