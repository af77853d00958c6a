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
    sync_steps,
)
from tests.simulation.sites.model_run import ModelRun, main
from tests.simulation.sites.model_sync import LOOKED_UP, OrderedRun, OrderedSite, Sync, Without
from tests.support.cases import find_seed

pytestmark = pytest.mark.many_cases

SEEDS: Final = range(3_000)
"""The seeds to search for a failure. A history takes a few milliseconds."""
SCRIPTED: Final = (Switch.NO_RESPONSE, Switch.NO_SWEEP)
"""The rules that random histories rarely need. Each has a scenario below."""
FAILURES: Final = {
    Switch.SAME_REPLICA_ID: "a write is lost",
    Switch.EPOCH_POSITION: "an increment is lost",
    Switch.NO_VECTOR: "a value came back",
    Switch.DROP_SIBLINGS: "a write is lost",
    Switch.POSITION_FIRST: "a write is lost",
    Switch.VECTOR_AT_END: "a write is lost",
    Switch.NO_CONTEXTS: "a value came back",
    Switch.LOG_ALL: "the sites are never silent",
    Switch.COUNT_BOOKKEEPING: "the sites are never silent",
    Switch.NO_TOTALS: "an increment is lost",
    Switch.NO_CUTS: "a count came back",
    Switch.NO_FRESH_RUN: "a count came back",
    Switch.EARLY_HORIZON: "a count came back",
    Switch.LINK_A_BACKUP: "a value came back",
    Switch.TORN_SNAPSHOT: "a write is lost",
    Switch.EXPIRE_ALL: "an expiry has removed a permanent write",
    Switch.NO_RENEWAL: "a site does not show its own write",
    Switch.EXPIRY_DROPS_CUTS: "an expiry has brought a write back",
}
"""For each disabled rule, the failure that some seed must produce."""


def test_the_model_passes_random_histories(capsys: pytest.CaptureFixture[str]) -> None:
    assert main("100") == 0
    assert capsys.readouterr().out == "100 seeds, 0 failed\n"


@pytest.mark.parametrize(
    "switch",
    [one for one in Switch if one not in SCRIPTED],
    ids=lambda switch: switch.name.lower(),
)
def test_the_model_breaks_without_a_rule(switch: Switch) -> None:
    has_ttls = switch in (Switch.EXPIRE_ALL, Switch.NO_RENEWAL, Switch.EXPIRY_DROPS_CUTS)
    seed = find_seed(
        SEEDS, lambda seed: ModelRun(seed, [switch], has_ttls=has_ttls).run(), FAILURES[switch]
    )
    assert ModelRun(seed, has_ttls=has_ttls).run() is None


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_relay_responds_to_an_outdated_value_with_its_removal(is_planted: bool) -> None:
    around = Surroundings(random.Random(0), frozenset([Switch.NO_RESPONSE] if is_planted else []))
    first, relay, last = (Site(name, around) for name in range(3))
    first.write("a", 1)
    list(sync_steps(first, last))
    list(sync_steps(relay, last))
    first.write("a", None)
    for source, target in ((first, relay), (last, relay), (relay, last)):
        list(sync_steps(source, target))
    assert bool(last.entries("a")) == is_planted


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_full_sync_removes_the_keys_that_it_does_not_list(is_planted: bool) -> None:
    around = Surroundings(random.Random(0), frozenset([Switch.NO_SWEEP] if is_planted else []))
    source, target = (Site(name, around) for name in range(2))
    source.write("a", 1)
    list(sync_steps(source, target))
    source.write("a", None)
    source.first = len(source.log)
    list(sync_steps(source, target))
    assert bool(target.entries("a")) == is_planted


# -- syncs that resume, and send looked-up keys first ---------------------------------------------

SYNC_FAILURES: Final = {
    Without.BOOKMARK: "a line that keeps breaking makes no progress",
    Without.OLD_VECTOR: "a write is lost",
    Without.EACH_CHUNK: "a value came early",
    Without.TOMBSTONES: "a value came early",
}


def test_the_model_of_syncs_passes_random_histories() -> None:
    assert [seed for seed in range(100) if OrderedRun(seed).run()] == []


@pytest.mark.parametrize("rule", SYNC_FAILURES, ids=lambda rule: rule.name.lower())
def test_the_model_of_syncs_breaks_without_a_rule(rule: Without) -> None:
    seed = find_seed(SEEDS, lambda seed: OrderedRun(seed, rule).run(), SYNC_FAILURES[rule])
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


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_sync_does_not_resume_after_its_source_has_lost_writes(is_planted: bool) -> None:
    around = Surroundings(random.Random(0))
    source, other, target = (OrderedSite(name, around) for name in range(3))
    source.without = frozenset([Without.VECTOR_CHECK] if is_planted else [])
    length = len(source.log)
    source.write("e", 1)
    list(Sync(source, other).steps())
    next(Sync(source, target).steps())
    source.go_back(length)
    list(Sync(source, target).steps())
    list(Sync(other, target).steps())
    assert (not target.entries("e")) == is_planted


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_sync_sends_the_removal_of_a_right_before_a_later_right(is_planted: bool) -> None:
    around = Surroundings(random.Random(0))
    source, target = (OrderedSite(name, around) for name in range(2))
    source.without = frozenset([Without.REMOVALS_FIRST] if is_planted else [])
    granted, removed = min(LOOKED_UP), max(LOOKED_UP)
    source.write(removed, 1)
    list(Sync(source, target).steps())
    source.write(removed, None)
    source.write(granted, 1)
    steps = Sync(source, target).steps()
    while not target.entries(granted):
        next(steps)
    assert (shown(target.entries(removed)) == 1) == is_planted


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
