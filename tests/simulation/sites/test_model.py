"""The model of linked databases passes, needs each of its rules, and agrees with the real code."""

from __future__ import annotations

import random
from collections import Counter
from typing import ClassVar, Final

import pytest
from msgspec import structs

from nuntwist.links import entries as real
from tests.simulation.sites.model import (
    Entries,
    Entry,
    Site,
    Surroundings,
    Switch,
    VersionVector,
    deadline,
    join,
    live,
    ranked,
    shown,
    shown_deadline,
)
from tests.simulation.sites.model_run import ModelRun, main
from tests.simulation.sites.model_sync import OrderedRun, OrderedSite, Sync, Without

pytestmark = pytest.mark.many_cases

COUNTEREXAMPLES: Final = {
    Switch.SAME_REPLICA_ID: (10, "a write is lost"),
    Switch.EPOCH_POSITION: (66, "an increment is lost"),
    Switch.NO_VECTOR: (5, "a value came back"),
    Switch.DROP_SIBLINGS: (1, "a write is lost"),
    Switch.POSITION_FIRST: (27, "a write is lost"),
    Switch.VECTOR_AT_END: (0, "a write is lost"),
    Switch.NO_CONTEXTS: (21, "a value came back"),
    Switch.NO_SWEEP: (184, "the sites differ"),
    Switch.NO_RESPONSE: (668, "the sites differ"),
    Switch.LOG_ALL: (0, "the sites are never silent"),
    Switch.COUNT_BOOKKEEPING: (0, "the sites are never silent"),
    Switch.NO_TOTALS: (0, "an increment is lost"),
    Switch.NO_CUTS: (0, "a count came back"),
    Switch.NO_FRESH_RUN: (57, "a count came back"),
    Switch.EARLY_HORIZON: (34, "a count came back"),
    Switch.LINK_A_BACKUP: (1, "a value came back"),
    Switch.TORN_SNAPSHOT: (10, "a write is lost"),
    Switch.EXPIRE_ALL: (10, "an expiry has removed a permanent write"),
    Switch.NO_RENEWAL: (2, "a site does not show its own write"),
    Switch.EXPIRY_DROPS_CUTS: (6, "an expiry has brought a write back"),
}
"""For each disabled rule, a seed that fails without the rule, and the start of the failure
message."""


def test_the_model_passes_random_histories(capsys: pytest.CaptureFixture[str]) -> None:
    assert main("100") == 0
    assert capsys.readouterr().out == "100 seeds, 0 failed\n"


@pytest.mark.parametrize("switch", Switch, ids=lambda switch: switch.name.lower())
def test_the_model_breaks_without_a_rule(switch: Switch) -> None:
    seed, failure = COUNTEREXAMPLES[switch]
    has_ttls = switch in (Switch.EXPIRE_ALL, Switch.NO_RENEWAL, Switch.EXPIRY_DROPS_CUTS)
    assert (ModelRun(seed, [switch], has_ttls=has_ttls).run() or "").startswith(failure)
    assert ModelRun(seed, has_ttls=has_ttls).run() is None


# -- syncs that resume, and send looked-up keys first ---------------------------------------------

SYNC_COUNTEREXAMPLES: Final = {
    Without.BOOKMARK: (0, "a line that keeps breaking makes no progress"),
    Without.OLD_VECTOR: (0, "a write is lost"),
    Without.VECTOR_CHECK: (1306, "a count came back"),
    Without.EACH_CHUNK: (69, "a value came early"),
    Without.REMOVALS_FIRST: (561, "a value came early"),
    Without.TOMBSTONES: (18, "a value came early"),
}


def test_the_model_of_syncs_passes_random_histories() -> None:
    assert [seed for seed in range(100) if OrderedRun(seed).run()] == []


@pytest.mark.parametrize("rule", SYNC_COUNTEREXAMPLES, ids=lambda rule: rule.name.lower())
def test_the_model_of_syncs_breaks_without_a_rule(rule: Without) -> None:
    seed, failure = SYNC_COUNTEREXAMPLES[rule]
    assert (OrderedRun(seed, rule).run() or "").startswith(failure)
    assert OrderedRun(seed).run() is None


@pytest.mark.parametrize("is_checked", [True, False])
def test_a_sync_does_not_resume_in_another_log_with_the_same_vector(is_checked: bool) -> None:
    """A relay site loses the end of its log, and receives the same writes again at other log
    indexes. Its interrupted sync must start over, or the last site misses a key. Random histories
    hardly ever produce this scenario."""
    around = Surroundings(random.Random(0))
    first, relay, last = (OrderedSite(name, around) for name in range(3))
    relay.without = frozenset(() if is_checked else (Without.LOG_CHECK,))
    first.write("a", 1)
    list(Sync(first, relay).steps())
    list(Sync(relay, last).steps())
    length = len(relay.log)
    first.write("c", 1)
    first.write("e", 1)
    list(Sync(first, relay).steps())
    next(Sync(relay, last).steps())
    relay.go_back(length)
    for _ in range(5):
        relay.write("a", 2)
    list(Sync(first, relay).steps())
    list(Sync(relay, last).steps())
    assert bool(last.entries("e")) == is_checked


# -- the real rules beside the model ---------------------------------------------------------------

PRIME: Final = 2**53 - 111
"""The model's values have hundreds of bits, too many for the real counters. So both are compared
modulo this prime."""


def replica_id_of(number: int) -> str:
    return f"{number:016x}"


def real_vector(vector: VersionVector) -> dict[str, int]:
    return {replica_id_of(replica_id): n for replica_id, n in vector.items()}


def real_entry(entry: Entry) -> real.Entry:
    replica_id = replica_id_of(entry.replica_id)
    if entry.run:
        total = entry.total % PRIME
        renews = tuple(sorted((replica_id_of(other), n) for other, n in entry.renews))
        counter = real.Entry(replica_id, entry.n, entry.stamp, None, entry.expires, real.Kind.TOTAL)
        return structs.replace(counter, run=entry.run[1], total=total, renews=renews)
    cuts = tuple((replica_id_of(run[0]), run[1], n, total % PRIME) for run, n, total in entry.cuts)
    if entry.value is None:
        return real.Entry(replica_id, entry.n, entry.stamp, None, 0, real.Kind.REMOVAL, cuts)
    value = b"%d" % (entry.value % PRIME)
    return real.Entry(replica_id, entry.n, entry.stamp, value, entry.expires, cuts=cuts)


class ComparedSite(Site):
    """A site of the model that also runs each step through the real code, and compares results."""

    steps: ClassVar = Counter[str]()

    def _held(self, key: str) -> list[real.Entry]:
        return [real_entry(entry) for entry in sorted(self.entries(key), key=lambda one: one[:2])]

    def _next(self, value: int | None, expires: int = 0) -> real.Entry:
        index, now = len(self.log) + 1, self.around.now + self.skew
        return real_entry(Entry(self.replica_id, index, now, value, expires=expires))

    def _compare(self, step: str, key: str, entries: real.Entries) -> None:
        self.steps[step] += 1
        plain = [
            structs.replace(one, total=one.total % PRIME) if one.run else one for one in entries
        ]
        assert Counter(plain) == Counter(self._held(key))
        value, read = shown(self.entries(key)), real.shown(entries)
        assert (read and int(read.value) % PRIME) == (value and value % PRIME)
        held = self.entries(key)
        assert (read.expires if read else 0) == shown_deadline(held)
        deadlines = [deadline(entry, held) for entry in live(held)]
        assert real.next_deadline(entries) == min(filter(None, deadlines), default=0)
        assert real.ranked(entries) == list(map(real_entry, ranked(self.entries(key))))

    def write(self, key: str, value: int | None, expires: int = 0) -> None:
        entries = real.after_write(self._held(key), self._next(value, expires))
        super().write(key, value, expires)
        self._compare("write", key, entries)

    def increment(self, key: str, by: int, expires: int = 0) -> None:
        write = self._next(0, expires or shown_deadline(self.entries(key)))
        entries = real.after_increment(self._held(key), write, by % PRIME)
        super().increment(key, by, expires)
        self._compare("increment", key, entries)

    def expire(self, key: str) -> None:
        entries = real.after_expiry(self._held(key), self._next(None), self.around.now + self.skew)
        super().expire(key)
        self._compare("expire", key, entries)

    def merge(self, key: str, theirs: Entries, context: VersionVector) -> None:
        known, others = real_vector(self.context(key)), list(map(real_entry, theirs))
        assert real.join(known, real_vector(context)) == real_vector(
            join(self.context(key), context)
        )
        entries = real.merged(self._held(key), known, others, real_vector(context))
        super().merge(key, theirs, context)
        self._compare("merge", key, entries)


def test_the_real_merge_rules_produce_the_same_results_as_the_model() -> None:
    for seed in range(100):
        assert ModelRun(seed, make_site=ComparedSite, has_ttls=seed % 2 == 1).run() is None
    assert ComparedSite.steps["expire"] > 100
    assert min(ComparedSite.steps[step] for step in ("write", "increment", "merge")) > 500
