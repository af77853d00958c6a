"""The steps of a run, and its checks.

Hours pass by a jump of all wall clocks, as for a machine that was suspended. So a run needs few
heartbeats, and no idle timeout closes a connection on which a request is held back.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final

import pytest

from nuntwist.app import App, Context, Refused
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.settings import ConnectionSettings
from nuntwist.core.pipeline import idempotency, response_eviction, response_expiry
from nuntwist.model import expired_responses
from nuntwist.model.access.rules.definitions import Rate
from nuntwist.testing import PASSWORD, USER
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import PlainHost, url_of
from tests.simulation.cluster import Cluster
from tests.simulation.late_copies.client import Client, Operator, Write
from tests.simulation.node import SimulatedNode
from tests.simulation.plan import Plan
from tests.support.memory_nodes import backups
from tests.support.memory_nodes.signed_tokens import SECRET, signed

DATABASE: Final = "shop"
TOKEN: Final = "tok"
BACK_END: Final = "back-end"
RULES: Final = """
[keys."runs/{id}"]
read = "anyone"
write = "anyone"
rate = "%(rate)s"

[functions.buy]
call = "anyone"
rate = "%(rate)s"
"""
STEPS: Final = 120
OPEN_SESSIONS: Final = 6
"""Beyond this number of sessions, the idle ones are closed. Their late copies still arrive."""
WAITS_MINUTES: Final = (10, 40, 40, 70, 7 * 24 * 60)
CLOCK_STEPS_MINUTES: Final = (6, 31, 120, -6, -31, -120)
TINY_LIMITS: Final[dict[str, tuple[object, tuple[object, ...]]]] = {
    "MAX_SESSIONS": (response_eviction, (2, 4, 8)),
    "OF_VISITOR": (response_eviction, (1, 2, 3)),
    "FEW_SESSIONS": (response_eviction, (1, 16)),
    "USER_REFUSALS": (
        idempotency,
        (Rate(4 << 10, 1, "4KiB/second"), Rate(64 << 10, 1, "64KiB/second")),
    ),
    "UNLOGGED": (idempotency, (1, 2, 50)),
    "CHUNK_RECORDS": (expired_responses, (1, 2, 4)),
    "FULL_CHUNKS": (expired_responses, (1, 2, 50)),
}
"""The module of each limit, and the values from which a run chooses."""


@dataclass(frozen=True)
class Scenario:
    """What happens in a run, besides requests that are held back and responses that are lost.

    :ivar faults: the names of methods of :class:`Run`.
    :ivar tiny: the limits that are lowered.
    :ivar users: who opens further sessions. With only back ends, the database has no rules.
    :ivar bystanders: further users, who have one session each.
    :ivar rate: the rate limit of each visitor's writes.
    :ivar token_seconds: how long the token of a visitor is valid.
    :ivar memory: the memory limit of each node in bytes; 0 for none.
    :ivar most_unknown: the highest share of unknown outcomes that a test accepts, about twice the
        average. A quarter of all attempts fail, so it is far above that of a real network.
    """

    faults: tuple[str, ...] = ()
    tiny: tuple[str, ...] = ()
    users: tuple[str, ...] = ("ann", "ann", "bob", BACK_END)
    bystanders: tuple[str, ...] = ()
    nodes: int = 3
    rate: str = "1000/second"
    token_seconds: float = 1e8
    memory: int = 0
    most_unknown: float = 0.55


_FAILOVERS: Final = ("restart", "freeze")
_ALL_FAULTS: Final = (*_FAILOVERS, "wait", "wait", "step_clock", "restore")
SCENARIOS: Final = {
    "failovers": Scenario(faults=_FAILOVERS, most_unknown=0.0),
    "evictions": Scenario(tiny=tuple(TINY_LIMITS)),
    "expiry": Scenario(faults=("wait",), most_unknown=0.25),
    "restores": Scenario(faults=("restore", "step_clock", "wait"), nodes=1, most_unknown=0.3),
    "greedy-visitor": Scenario(
        tiny=("OF_VISITOR", "UNLOGGED", "CHUNK_RECORDS", "FULL_CHUNKS"),
        users=("ann",),
        bystanders=("bob", "eve", BACK_END),
    ),
    "rate-limits": Scenario(faults=_FAILOVERS, tiny=tuple(TINY_LIMITS), rate="5/second"),
    "short-tokens": Scenario(faults=("wait", "freeze"), token_seconds=1_200.0, most_unknown=0.2),
    "memory": Scenario(faults=("restart",), tiny=("CHUNK_RECORDS",), memory=24_000),
    "back-ends": Scenario(faults=_ALL_FAULTS, tiny=tuple(TINY_LIMITS), users=(BACK_END,)),
    "alone": Scenario(faults=_ALL_FAULTS, tiny=tuple(TINY_LIMITS), nodes=1),
    "everything": Scenario(faults=_ALL_FAULTS, tiny=tuple(TINY_LIMITS)),
}


class Run:
    """One run, which is determined by its seed and its scenario.

    :ivar runs: how often the committed log has written each key.
    :ivar failures: the broken promises.
    """

    def __init__(self, seed: int, scenario: Scenario, traced: bool = False) -> None:
        self.scenario = scenario
        plan = Plan(nodes=scenario.nodes, seconds=300.0, silence_timeouts_ms=(1_000,))
        self.cluster = Cluster(seed, plan, traced)
        self.clients: list[Client] = []
        self.runs = Counter[str]()
        self.failures: list[str] = []
        self._rng = self.cluster.rng("late copies")
        self._clock = self.cluster.clock
        self._trace = self.cluster.trace_line
        self._skipped_seconds = 0.0
        self._is_sold_out = False
        self._archive = b""

    @property
    def writes(self) -> list[Write]:
        """The writes of all sessions."""
        return [write for client in self.clients for write in client.writes]

    def run(self) -> Run:
        """Take all steps, check the outcomes, and return this run."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(response_expiry, "CHECK_SECONDS", 0.2)
            for name in self.scenario.tiny:
                module, values = TINY_LIMITS[name]
                patch.setattr(module, name, self._rng.choice(values))
                self._trace(f"{name} = {getattr(module, name)}")
            self._start()
            for _ in range(STEPS):
                self._step()
                self._clock.advance(self._rng.choice((0.0, 0.002, 0.02, 0.1)))
            self._finish()
        self._check()
        return self

    def _start(self) -> None:
        app = App(DATABASE)

        @app.transaction
        def buy(context: Context, key: str) -> None:
            # The stock is not a key, so a refused call can succeed at the same log position.
            if self._is_sold_out:
                raise Refused("It is sold out.", "conflict")
            context.set(key, context.get(key, 0) + 1)

        for node in self.cluster.nodes:
            node.plugins = (app,)
            node.limits = replace(node.limits, memory=self.scenario.memory)
            self.cluster.restart(node)
        self._until(lambda: len(self.cluster.members()) == self.scenario.nodes, "a replica set")
        operator = self._operator()
        operator.ask(f"create-db {DATABASE} {TOKEN}")
        operator.ask(f"use-db {DATABASE} {TOKEN}")
        operator.ask(f"set-signing-keys keep {SECRET}")
        if set(self.scenario.users) != {BACK_END}:
            self._set_rules()
        # This backup has no keys of clients, so each log entry of such a key is a write that ran.
        self._archive = backups.rest_of(operator, backups.begin(operator, DATABASE))
        self._clock.advance(0.3)
        for user in self.scenario.bystanders:
            self._connect(user)

    def _set_rules(self) -> None:
        settings = ConnectionSettings(url_of(self._primary().place), DATABASE, PASSWORD, USER)
        core = PlainHost(self.cluster.network, 0, self._clock, self._rng, settings).core
        rules = RULES % {"rate": self.scenario.rate}
        results: list[object] = []
        core.start()
        core.submit(
            PendingRequest("set_rules", {"text": rules}, RequestKind.UNNUMBERED, results.append)
        )
        self._until(lambda: results, "the rules")
        assert not isinstance(results[0], Exception), results
        core.close()

    def _step(self) -> None:
        rng = self._rng
        sessions = [client for client in self.clients if client.core.error is None]
        chance = rng.random()
        if chance < 0.2 or not sessions:
            for client in sessions[len(self.scenario.bystanders) : -OPEN_SESSIONS]:
                if client.is_idle:
                    client.core.close()
            self._connect(rng.choice(self.scenario.users)).write()
        elif chance < 0.55:
            client = rng.choice(sessions)
            for _ in range(rng.choice((1, 1, 2, 4))):
                client.write()
        elif chance < 0.65:
            self._is_sold_out = not self._is_sold_out
        elif chance < 0.75:
            if holders := [client for client in self.clients if client.held]:
                rng.choice(holders).release()
        elif chance < 0.87:
            if offline := [client for client in sessions if client.is_offline]:
                rng.choice(offline).go_online()
        elif self.scenario.faults:
            getattr(self, rng.choice(self.scenario.faults))()

    def _connect(self, user: str) -> Client:
        def get_token() -> str:
            if user == BACK_END:
                return TOKEN
            expires = int(self._wall() + self.scenario.token_seconds)
            return signed(db=DATABASE, sub=user, permissions=None, exp=expires)

        number = 100 + len(self.clients)
        places = self._rng.sample(self.cluster.places, self.scenario.nodes)
        settings = ConnectionSettings(
            list(map(url_of, places)), DATABASE, get_token=get_token, logs=False
        )
        rng = self.cluster.rng(f"client {number}")
        client = Client(self.cluster.network, number, rng, settings, user, self._wall, self._trace)
        self.clients.append(client)
        return client

    def _wall(self) -> float:
        return self._clock.wall() + self._skipped_seconds

    def _until(self, condition: Callable[[], object], what: str) -> None:
        deadline = self._clock.now + 60.0
        while not condition():
            if self._clock.now > deadline:
                raise Violation(f"seed {self.cluster.seed} has waited in vain for {what}")
            self._clock.advance(0.05)

    def _primary(self) -> SimulatedNode:
        self._until(self.cluster.primary, "a primary")
        primary = self.cluster.primary()
        assert primary is not None
        return primary

    def _operator(self) -> Any:
        return Operator(self.cluster.network, self._primary().address)

    # -- faults ------------------------------------------------------------------------------

    def restart(self) -> None:
        """Kill a node, usually the primary, and start it from its log or from a snapshot."""
        self._thaw()
        node = self._primary() if self._rng.random() < 0.7 else self._rng.choice(self.cluster.nodes)
        if self._rng.random() < 0.5:
            node.snapshot()
            self._clock.advance(0.05)
        node.crash()
        self.cluster.restart(node)
        self._primary()

    def freeze(self) -> None:
        """Stop a node as SIGSTOP does, or resume the stopped one. Its clients write, and leave."""
        if self._thaw():
            return
        node = self._rng.choice(self.cluster.nodes)
        for client in self.clients:
            if client.place == node.place and client.core.status == "online":
                client.write()
                self._clock.callLater(0.05, client.cut)
        # Some of these writes are still unread, and others have been forwarded or have run.
        self._clock.advance(self._rng.uniform(0.0, 0.002))
        self._trace(f"freeze {node.place}")
        node.process.pause()

    def _thaw(self) -> bool:
        frozen = [node for node in self.cluster.nodes if node.process.paused]
        for node in frozen:
            self._trace(f"thaw {node.place}")
            node.process.resume()
        return bool(frozen)

    def wait(self) -> None:
        """Let minutes or days pass."""
        minutes = self._rng.choice(WAITS_MINUTES)
        self._trace(f"wait {minutes} minutes")
        self._skipped_seconds += minutes * 60
        for node in self.cluster.nodes:
            node.wall_offset += minutes * 60

    def step_clock(self) -> None:
        """Step the wall clock of one node, forwards or backwards."""
        node = self._rng.choice(self.cluster.nodes)
        minutes = self._rng.choice(CLOCK_STEPS_MINUTES)
        self._trace(f"step the clock of {node.place} by {minutes} minutes")
        node.wall_offset += minutes * 60

    def restore(self) -> None:
        """Replace the database with its backup, or merge the backup into it."""
        if self._thaw():
            self._clock.advance(2.0)
        mode = self._rng.choice(("force", "force-data", "merge", "merge-data"))
        self._trace(f"restore {mode}")
        backups.restore(self._operator(), self._archive, mode)

    # -- the end -----------------------------------------------------------------------------

    def _finish(self) -> None:
        self._thaw()
        for client in self.clients:
            client.has_faults = False
            client.go_online()
        self._until(lambda: all(client.is_idle for client in self.clients), "all outcomes")
        self._is_sold_out = False
        for client in self.clients:
            while client.held:
                client.release()
        self._clock.advance(1.0)

    def _check(self) -> None:
        entries = self.cluster.invariants.operations_of(self._primary())
        keys = [entry.key.decode() for entry in entries if entry.key.startswith(b"runs/")]
        self.runs.update(keys)
        for write in self.writes:
            runs = self.runs[write.key]
            if runs > 1:
                self.failures.append(f"{write.key} ran twice")
            elif runs and write.outcome == "refused":
                self.failures.append(f"{write.key} was refused, but ran")
            elif not runs and write.outcome == "acknowledged":
                self.failures.append(f"{write.key} was acknowledged, but never ran")
        for client in self.clients:
            order = [keys.index(write.key) for write in client.writes if self.runs[write.key]]
            if order != sorted(order):
                self.failures.append(f"{client.name} wrote out of order")
            may_forget = self.scenario.most_unknown and client.user not in self.scenario.bystanders
            for write in client.writes:
                # A write that has waited offline, for however long, has only one attempt.
                if write.is_forgotten and (write.attempts == 1 or not may_forget):
                    self.failures.append(f"{write.key} is unknown without need")
