"""The real merge rules of linked databases agree with their model, on random histories."""

from collections import Counter
from typing import ClassVar, Final, override

import pytest
from msgspec import structs

from nuntwist.features.links import crdt as real
from tests.simulation.sites.model import (
    Entries,
    Entry,
    Site,
    VersionVector,
    deadline,
    join,
    live,
    ranked,
    shown,
    shown_deadline,
)
from tests.simulation.sites.model_run import ModelRun
from tests.support.cases import CAMPAIGN, MORE

pytestmark = pytest.mark.many_cases

PRIME: Final = 2**53 - 111
"""The model's values have hundreds of bits, too many for the real counters. So both are compared
modulo this prime."""


def replica_id_of(number: int) -> str:
    return f"{number:016x}"


def real_vector(vector: VersionVector) -> dict[str, int]:
    return {replica_id_of(replica_id): n for replica_id, n in vector.items()}


def real_entry(entry: Entry) -> real.CrdtEntry:
    replica_id = replica_id_of(entry.replica_id)
    if entry.run:
        total = entry.total % PRIME
        renews = tuple(sorted((replica_id_of(other), n) for other, n in entry.renews))
        counter = real.CrdtEntry(
            replica_id, entry.n, entry.stamp, None, entry.expires, real.CrdtKind.TOTAL
        )
        return structs.replace(counter, run=entry.run[1], total=total, renews=renews)
    cuts = tuple((replica_id_of(run[0]), run[1], n, total % PRIME) for run, n, total in entry.cuts)
    if entry.value is None:
        return real.CrdtEntry(
            replica_id, entry.n, entry.stamp, None, 0, real.CrdtKind.REMOVAL, cuts
        )
    value = b"%d" % (entry.value % PRIME)
    return real.CrdtEntry(replica_id, entry.n, entry.stamp, value, entry.expires, cuts=cuts)


class ComparedSite(Site):
    """A site of the model that also runs each step through the real code, and compares results."""

    steps: ClassVar = Counter[str]()

    def _held(self, key: str) -> list[real.CrdtEntry]:
        return [real_entry(entry) for entry in sorted(self.entries(key), key=lambda one: one[:2])]

    def _next(self, value: int | None, expires: int = 0) -> real.CrdtEntry:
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

    @override
    def write(self, key: str, value: int | None, expires: int = 0) -> None:
        entries = real.after_write(self._held(key), self._next(value, expires))
        super().write(key, value, expires)
        self._compare("write", key, entries)

    @override
    def increment(self, key: str, by: int, expires: int = 0) -> None:
        write = self._next(0, expires or shown_deadline(self.entries(key)))
        entries = real.after_increment(self._held(key), write, by % PRIME)
        super().increment(key, by, expires)
        self._compare("increment", key, entries)

    @override
    def expire(self, key: str) -> None:
        entries = real.after_expiry(self._held(key), self._next(None), self.around.now + self.skew)
        super().expire(key)
        self._compare("expire", key, entries)

    @override
    def merge(self, key: str, theirs: Entries, context: VersionVector) -> None:
        known, others = real_vector(self.context(key)), list(map(real_entry, theirs))
        assert real.join(known, real_vector(context)) == real_vector(
            join(self.context(key), context)
        )
        entries = real.merged(self._held(key), known, others, real_vector(context))
        super().merge(key, theirs, context)
        self._compare("merge", key, entries)


def test_the_real_merge_rules_produce_the_same_results_as_the_model() -> None:
    for seed in range(100 * MORE if CAMPAIGN else 100):
        history = ModelRun(seed, ComparedSite, skips_copies=seed % 4 >= 2, has_ttls=seed % 2 == 1)
        assert history.run() is None, seed
    assert ComparedSite.steps["expire"] > 100
    assert min(ComparedSite.steps[step] for step in ("write", "increment", "merge")) > 500
