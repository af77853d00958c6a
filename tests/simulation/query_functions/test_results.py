"""Every result of a query function is its value at one committed position, through all faults."""

import os
from collections import Counter
from itertools import count
from random import Random
from typing import Any

import pytest

from nuntwist.app.queries.context import QueryContext
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.core.sessions import query_results
from nuntwist.core.sessions.query_results import QueryResult
from nuntwist.core.watches import query_reruns
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.simulation.query_functions.model import APP, History, Position, rules
from tests.simulation.query_functions.subscriber import Subscriber, WrongResult
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.signed_tokens import SECRET
from tests.support.memory_sets.forwarding_set import formed
from tests.support.memory_sets.memory_set import MemorySet

SEEDS = int(os.environ.get("NUNTWIST_SEEDS", "5"))
ITEMS = (0, 1, 2, 3, 10, 11, 20)
"""The ids of the items. Some keys are prefixes of others."""


def end_of(oplog: Any) -> Position:
    return oplog.last.epoch.number, oplog.last.index


class Simulation:
    """Three nodes and four subscribers, with random writes before and during each fault."""

    def __init__(self, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rng = Random(seed)
        self.history = History()
        self.serials = count()
        self._instrument(monkeypatch)
        self.nodes = formed(
            MemorySet(seed=seed, concern=Concern(True, 1_000), plugins=lambda me: [APP])
        )
        self.primary = self.nodes.primary()
        self.node.admin("use-db d t", f"set-signing-keys keep {SECRET}")
        self.nodes.run(0.1)
        self.folder = "guests"
        self.change_rules()
        self.archive = b""
        self.subscribers = [
            Subscriber(name, self._calls(), self.history) for name in ("ann", "ann", "bob", "eve")
        ]

    def _instrument(self, monkeypatch: pytest.MonkeyPatch) -> None:
        append = FileOplog.append
        rerun = query_reruns.Reruns._rerun

        def recording(oplog: FileOplog, epoch: Any, entries: Any, committed: int = 0) -> None:
            self.history.record(end_of(oplog), epoch.number, entries)
            append(oplog, epoch, entries, committed)

        def slow(queue: query_reruns.Reruns, result: QueryResult) -> None:
            rerun(queue, result)
            # Runs take no simulated time. Charge some, so that writes overtake queued results.
            now = self.nodes.clock.seconds()
            queue._paid_at = max(queue._paid_at, now) + self.rng.choice((0, 0.004))

        monkeypatch.setattr(FileOplog, "append", recording)
        monkeypatch.setattr(query_reruns.Reruns, "_rerun", slow)
        monkeypatch.setattr(query_results, "MAX_GROUPS", self.rng.choice((1, 2, 256)))
        items = self.rng.choice((3, 8_000))
        monkeypatch.setattr("nuntwist.core.watches.index_cache.ARRAY_ITEMS_PER_TURN", items)

    def _calls(self) -> list[dict[str, Any]]:
        return [
            {
                "name": name,
                "args": {"name": "a"} if name == "room" else {"number": self.rng.randrange(3)},
            }
            for name in APP.queries
        ]

    @property
    def node(self) -> MemoryNode:
        return self.nodes.nodes[self.primary]

    def play(self) -> Counter[str]:
        """Inject each fault once, in random order; return how often each check was made."""
        self.settle()
        self.traffic()
        self.settle()
        self.archive = backup(self.node, "d")
        faults = [self.change_rules, self.restore, self.full_sync, self.crash, self.partition]
        for fault in self.rng.sample(faults, len(faults)):
            self.traffic()
            fault()
            self.traffic()
            self.settle()
        return sum((subscriber.checks for subscriber in self.subscribers), Counter())

    def run(self, seconds: float) -> None:
        self.nodes.run(seconds)
        for subscriber in self.subscribers:
            if not subscriber.receive():
                self.move(subscriber)

    def move(self, subscriber: Subscriber) -> None:
        alive = [me for me in self.nodes.ids if me not in self.nodes.dead]
        subscriber.connect(self.nodes.nodes[self.rng.choice(alive)])

    def settle(self) -> None:
        for seconds in (0.1, 0.5, 1, 1, 0.2, 0.2, 0.2):
            self.run(seconds)
        self.primary = self.nodes.primary()
        end = end_of(self.node.oplog)
        for subscriber in self.subscribers:
            subscriber.check_converged(end)
            if lost := subscriber.positions.difference(self.history.ancestors(end)):
                raise WrongResult(f"results were delivered at {lost}, which were rolled back")

    def traffic(self) -> None:
        rng = self.rng
        for _ in range(15):
            subscriber = rng.choice(self.subscribers)
            first, second = (self._write(item, subscriber) for item in rng.sample(ITEMS, 2))
            match rng.choice(("set", "set", "ttl", "both", "remove", "right", "right", "move")):
                case "set":
                    subscriber.send("set", **first)
                case "ttl":
                    subscriber.send("set", **first, ttl_ms=rng.choice((10, 500)))
                case "both":
                    subscriber.send("transaction", operations=[first, second])
                case "remove":
                    subscriber.send("remove", key=first["key"])
                case "right":
                    key = f"{self.folder}/a/{subscriber.user}"
                    self.node.admin("use-db d t", rng.choice((f"set {key} 1", f"remove {key}")))
                case _:
                    self.move(subscriber)
            self.run(rng.choice((0, 0.001, 0.003, 0.05)))

    def _write(self, item: int, subscriber: Subscriber) -> dict[str, Any]:
        value = {
            "serial": next(self.serials),
            "by": subscriber.user,
            "rank": self.rng.randrange(6),
            "next": self.rng.choice(ITEMS),
            "tags": self.rng.choices(range(4), k=self.rng.randrange(4)),
        }
        return {"key": f"items/{item}", "value": value}

    def change_rules(self) -> None:
        self.folder = "members" if self.folder == "guests" else "guests"
        admin = self.node.page()
        admin.call("login", database="d", user=USER, token=PASSWORD)
        admin.call("set_rules", text=rules(self.folder))

    def restore(self) -> None:
        self.settle()
        admin = self.node.admin()
        lines = restore(admin, self.archive, self.rng.choice(("force", "merge")))
        self.run(0.1)
        assert "ok " in lines + admin.received().splitlines()

    def full_sync(self) -> None:
        node = self.nodes.nodes[self.rng.choice(self.nodes.secondaries())]
        before = node.core.counters.full_syncs
        node.admin("full-sync")
        self.traffic()
        self.settle()
        assert node.core.counters.full_syncs > before

    def crash(self) -> None:
        old = self.primary
        self.nodes.kill(old)
        for subscriber in self.subscribers:
            if subscriber.page is not None and subscriber.page.node is self.node:
                self.move(subscriber)
        self._await_failover()
        self.nodes.restart(old)

    def partition(self) -> None:
        self.nodes.isolate(self.primary)
        self.traffic()
        self._await_failover()
        self.nodes.heal()

    def _await_failover(self) -> None:
        for _ in range(6):
            self.run(1)
        assert self.nodes.primary() != self.primary
        self.primary = self.nodes.primary()
        self.traffic()


@pytest.mark.parametrize("seed", range(SEEDS))
def test_each_result_is_the_value_at_its_position(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = Simulation(seed, monkeypatch).play()
    assert min(checks["delivered"], checks["own write"], checks["converged"]) > 30


def _only_present_keys(original: Any, context: QueryContext, key: bytes) -> None:
    if context._database.value(key) is not None:
        original(context, key)


def _only_first_reads(original: Any, result: QueryResult, reads: Any, groups: Any) -> Any:
    return set() if result.reads and reads else original(result, reads, groups)


def _only_key_index(original: Any, result: QueryResult, reads: Any, groups: Any) -> Any:
    return original(result, {place: ranges for place, ranges in reads.items() if place[2]}, groups)


PLANTED: dict[str, Any] = {
    "absent keys are not recorded": (QueryContext, "_record_key", _only_present_keys),
    "lookups of require are not recorded": (QueryContext, "_record_lookup", lambda *_: None),
    "ranges are not recorded": (QueryResult, "follow", _only_key_index),
    "the read set is never replaced": (QueryResult, "follow", _only_first_reads),
    "a response does not wait": (query_reruns.Reruns, "await_results", lambda *_: False),
}


@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    owner, name, faulty = PLANTED[fault]
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: faulty(original, *arguments))
    with pytest.raises(WrongResult):
        Simulation(0, monkeypatch).play()
