"""Random histories of the model.

Three or four sites write, exchange syncs, lose connections, trim their logs and lose the ends of
their logs. Then the links are healed, and the sites must become equal and stop sending changes.
"""

import random
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final

from tests.simulation.acknowledged_writes import Violation
from tests.simulation.sites.model import (
    BASE,
    EMPTY,
    Site,
    Surroundings,
    ranked,
    shown,
    shown_deadline,
    sync_steps,
)
from tests.simulation.sites.writes import (
    Reading,
    Write,
    check_expiry,
    check_outcome,
    check_replaced,
)

SHAPES: Final = ("mesh", "chain", "star", "ring")
WHOLE: Final = 99
"""A number of steps that is enough to finish any sync."""


def edges_of(shape: str, sites: int, rng: random.Random) -> list[tuple[int, int]]:
    """Return the pairs of sites that are linked in a topology of ``SHAPES``. Sites are numbered
    from 0."""
    order = rng.sample(range(sites), sites)
    if shape == "mesh":
        return [(one, other) for one in range(sites) for other in range(one)]
    if shape == "star":
        return [(order[0], other) for other in order[1:]]
    return list(pairwise(order + order[:1] if shape == "ring" else order))


def read(site: Site, key: str) -> Reading:
    """Return what clients see of a key."""
    entries = site.entries(key)
    sets = frozenset((entry.value or 0) >> BASE for entry in ranked(entries)) - {0}
    winner, counted = divmod(shown(entries) or 0, 1 << BASE)
    if winner and winner not in sets:
        raise Violation(f"a sum is wrong: {key} at site {site.name}")
    return Reading(sets, counted)


class ModelRun:
    """One random history of the model.

    :param make_site: creates a site. A test may pass a subclass that observes the steps.
    :param skips_copies: whether a sync omits what its source has copied from the receiver.
    :param has_ttls: whether some writes have a TTL.
    """

    def __init__(
        self,
        seed: int,
        make_site: Callable[[int, Surroundings], Site] = Site,
        skips_copies: bool = False,
        has_ttls: bool = False,
    ) -> None:
        self._has_ttls = has_ttls
        self._rng = rng = random.Random(seed)
        self._around = Surroundings(rng, skips_copies=skips_copies)
        self._sites = [make_site(name, self._around) for name in range(rng.choice((3, 4)))]
        self._edges = edges_of(rng.choice(SHAPES), len(self._sites), rng)
        self._steps = rng.choice((30, 60, 120, 200))
        self._keys = "abcdef"[: rng.choice((1, 2, 3, 6))]
        # Each run has its own mix of events, because some failures need many events of one kind.
        self._counting = rng.choice((0, 0.4, 0.8))
        self._crashing = rng.choice((0, 0.02, 0.05))
        self._cleaning = rng.choice((0, 0, 0.3))
        self._steps_without_writes = rng.choice((0, self._steps // 4))
        self._setting = rng.choice((0.7, 0.7, 0.2))
        self._syncs: dict[tuple[int, int], Iterator[None]] = {}
        self._down: set[frozenset[int]] = set()
        self._writes: list[Write] = []
        self._increments = 0

    def run(self) -> str | None:
        """Run the history, and return the failure, or None."""
        try:
            for left in range(self._steps, 0, -1):
                self._step(may_write=left > self._steps_without_writes)
                self._check_step()
            self._heal()
            for key in self._keys:
                self._check_end(key)
        except Violation as violation:
            return str(violation)
        return None

    def _step(self, may_write: bool) -> None:
        rng = self._rng
        self._around.now += rng.randrange(3)
        site, dice = rng.choice(self._sites), rng.random()
        if self._has_ttls and rng.random() < 0.5:
            self._expire(site)
        if dice < self._crashing:
            self._crash(site)
        elif dice < 0.33:
            if rng.random() < self._cleaning:
                site.first = len(site.log)
            elif may_write:
                self._write(site)
        elif dice < 0.38:
            edge = frozenset(rng.choice(self._edges))
            self._down ^= {edge}
            self._hang_up(edge)
        elif dice < 0.40:
            site.first = len(site.log)
        elif dice < 0.41:
            self._edges = edges_of(rng.choice(SHAPES), len(self._sites), rng)
            self._syncs.clear()
        elif dice < 0.47:
            self._pass_the_horizon(site, rng.choice(self._keys))
        else:
            source, target = rng.sample(rng.choice(self._edges), 2)
            if frozenset((source, target)) not in self._down:
                self._advance(source, target, rng.choice((1, 2, 3, WHOLE, WHOLE)))

    def _crash(self, site: Site) -> None:
        had = len(site.log)
        length = self._rng.choice((had, max(0, had - 2), self._rng.randrange(had)))
        for write in self._writes:
            write.is_lost |= write.site == site.name and write.index > length
        site.go_back(length)
        self._hang_up(frozenset((site.name,)))

    def _write(self, site: Site) -> None:
        rng, number = self._rng, len(self._writes) + 1
        key = rng.choice(self._keys)
        before, expires = read(site, key), 0
        if self._has_ttls and rng.random() < 0.4:
            expires = self._around.now + site.skew + rng.randrange(1, 40)
        if rng.random() < self._counting:
            write = Write(number, site.name, key, "increment", by=4**self._increments)
            self._increments += 1
            expected = expires or shown_deadline(site.entries(key))
            site.increment(key, write.by, expires)
            is_read = read(site, key).counted == before.counted + write.by
            is_read &= shown_deadline(site.entries(key)) == expected
            if expected:
                winner, counted = divmod(shown(site.entries(key)) or 0, 1 << BASE)
                write.mortal = Reading(frozenset((winner,)), counted)
        elif rng.random() < self._setting:
            write = Write(number, site.name, key, "set", before)
            write.mortal = Reading(frozenset((number,) if expires else ()))
            site.write(key, number << BASE, expires)
            is_read = shown(site.entries(key)) == number << BASE
        elif shown(site.entries(key)) is not None:
            write = Write(number, site.name, key, "remove", before)
            site.write(key, None)
            is_read = shown(site.entries(key)) is None
        else:
            return
        if not is_read:
            raise Violation(f"a site does not show its own write: {write}")
        write.index = len(site.log)
        self._writes.append(write)

    def _expire(self, site: Site) -> None:
        for key in filter(site.due, self._keys):
            before, writes = read(site, key), [write for write in self._writes if write.key == key]
            site.expire(key)
            removed = check_expiry(writes, before, read(site, key))
            number, index = len(self._writes) + 1, len(site.log)
            self._writes.append(Write(number, site.name, key, "remove", removed, index=index))

    def _pass_the_horizon(self, site: Site, key: str) -> None:
        """Drop the tombstone of a removed counter, if all sites have received the removal."""

        def is_removed_counter() -> bool:
            return bool(site.entries(key)) and shown(site.entries(key)) is None

        if is_removed_counter() and self._rng.random() < 0.5:
            self._down.clear()
            self._exchange_all()
            self._exchange_all()
        is_known = all(other.entries(key) == site.entries(key) for other in self._sites)
        if is_removed_counter() and is_known:
            site.forget(key)
            number = len(self._writes) + 1
            self._writes.append(Write(number, site.name, key, "forget", index=len(site.log)))

    def _advance(self, source: int, target: int, steps: int) -> None:
        pair = source, target
        if pair not in self._syncs:
            self._syncs[pair] = sync_steps(self._sites[source], self._sites[target])
        for _ in range(steps):
            is_over = next(self._syncs[pair], True)
            if is_over:
                del self._syncs[pair]
                return

    def _exchange_all(self) -> None:
        for one, other in self._edges:
            self._advance(one, other, WHOLE)
            self._advance(other, one, WHOLE)

    def _hang_up(self, ends: frozenset[int]) -> None:
        """Abort the syncs in which all of the sites in ``ends`` take part."""
        self._syncs = {pair: one for pair, one in self._syncs.items() if not ends <= set(pair)}

    def _check_step(self) -> None:
        for write in self._writes:
            site = self._sites[write.site]
            if site.has_changed and not write.is_lost and any(write.replaced):
                check_replaced(write, read(site, write.key))
        for site in self._sites:
            site.has_changed = False

    def _heal(self) -> None:
        for _ in range(30):
            was_busy, logged = bool(self._syncs), sum(len(site.log) for site in self._sites)
            self._exchange_all()
            for site in self._sites:
                self._expire(site)
            if not was_busy and logged == sum(len(site.log) for site in self._sites):
                return
        raise Violation("the sites are never silent")

    def _check_end(self, key: str) -> None:
        if len({site.entries(key) for site in self._sites}) > 1:
            raise Violation(f"the sites differ in {key}")
        check_outcome([one for one in self._writes if one.key == key], read(self._sites[0], key))
        # The per-key version vector (context) must be gone in the end, unless a write was lost. A
        # context that refers to a lost write may stay, and does not affect the value.
        has_context = any(site.keys.get(key, EMPTY).context for site in self._sites)
        if has_context and not any(write.is_lost for write in self._writes):
            raise Violation(f"a context of {key} is left")
