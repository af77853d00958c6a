"""A model of the merge rules of linked databases.

A write is identified by its *dot*: (replica id, log index). A site stores the *entries* of each
key, and a *version vector*. If the vector covers an entry that the site does not have, a later
write has replaced that entry. The consecutive increments of one replica id form a *run* with one
total, and a set or a removal cancels the totals that it has seen (its *cuts*).

Arbiters, rights, local keys and storage are not modelled. Neither are counted fields, which are not
part of an entry.
"""

import random
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

BASE: Final = 400
"""A ``set`` writes its unique number shifted left by this many bits. The sum of all increments fits
into the lower bits, so a value shows both which ``set`` wrote it and which increments were
added."""

type VersionVector = Mapping[int, int]
"""For each replica id, the highest log index that a site has written or merged."""
type Id = tuple[int, int]
"""The id of a write: its replica id and log index. A series of increments by one replica has the id
of its first increment."""


class Entry(NamedTuple):
    """One part of a key's replicated state: a value, the removal of a counter, or the total of one
    replica's consecutive increments (a *run*), as in a PN-counter.

    :ivar value: None for a removal or a total.
    :ivar cuts: for a value or a removal, the run, log index and sum of each total that it cancels.
    :ivar run: for a total, the id of its first increment.
    :ivar total: for a total, the sum of the increments of its run.
    :ivar expires: the deadline of the write; 0 for none.
    :ivar renews: for a total, the ids of the other entries to which its deadline also applies.
    """

    replica_id: int
    n: int
    stamp: int
    value: int | None = None
    cuts: tuple[tuple[Id, int, int], ...] = ()
    run: Id | None = None
    total: int = 0
    expires: int = 0
    renews: frozenset[Id] = frozenset()


type Entries = frozenset[Entry]


class Held(NamedTuple):
    """What a site stores for one key.

    :ivar context: the part of this key's version vector that exceeds the vector of the site.
    """

    entries: Entries
    context: VersionVector


EMPTY: Final = Held(frozenset(), {})


class Position(NamedTuple):
    """How far a site has received the log of another site, and that site's version vector there."""

    name: int
    end: int
    vector: VersionVector


class Record(NamedTuple):
    """A log entry. It has the whole state after it, so that a site can roll back to it.

    :ivar key: the key that has changed; None for bookkeeping.
    """

    replica_id: int
    key: str | None
    keys: Mapping[str, Held]
    vector: VersionVector
    positions: Mapping[int, Position]


@dataclass
class Surroundings:
    """The state that all sites of the model share.

    :ivar replica_ids: the last replica id that was assigned.
    :ivar skips_copies: whether a sync omits the entries that the source has copied from the
        receiver. A real site omits some of them, so the rules must hold both ways.
    """

    rng: random.Random
    now: int = 1000
    replica_ids: int = 0
    skips_copies: bool = False


def join(one: VersionVector, other: VersionVector) -> VersionVector:
    """Return the element-wise maximum of two version vectors."""
    return {
        **one,
        **{replica_id: n for replica_id, n in other.items() if n > one.get(replica_id, 0)},
    }


def covers(vector: VersionVector, entry: Entry) -> bool:
    """Whether a version vector includes the write that created an entry."""
    return vector.get(entry.replica_id, 0) >= entry.n


def best_cuts(entries: Entries) -> dict[Id, tuple[int, int]]:
    """Return how much of each series of increments was overwritten by a ``set`` or a removal: the
    log index of the last such increment, and the total up to it."""
    cuts: dict[Id, tuple[int, int]] = {}
    for entry in entries:
        for run, n, total in entry.cuts:
            if n > cuts.get(run, (0, 0))[0]:
                cuts[run] = n, total
    return cuts


def ranked(entries: Iterable[Entry]) -> list[Entry]:
    """Return the entries that are values, with the winner first."""
    values = [entry for entry in entries if entry.value is not None]
    return sorted(values, key=lambda entry: (entry.stamp, entry.replica_id), reverse=True)


def shown(entries: Entries) -> int | None:
    """Return the value that clients read; None if there is no such key."""
    cuts = best_cuts(entries)
    parts = [winner.value or 0 for winner in ranked(entries)[:1]]
    for entry in entries:
        if entry.run:
            n, total = cuts.get(entry.run, (0, 0))
            if entry.n > n:
                parts.append(entry.total - total)
    return sum(parts) if parts else None


def live(entries: Entries) -> list[Entry]:
    """Return the entries that still count: the values, with the winner first, and the totals of
    increments that no ``set`` or removal has completely overwritten."""
    cuts = best_cuts(entries)
    return ranked(entries) + [e for e in entries if e.run and e.n > cuts.get(e.run, (0, 0))[0]]


def visible(entries: Entries) -> list[Entry]:
    """Return the entries that make up what clients read."""
    return [entry for entry in live(entries) if entry not in ranked(entries)[1:]]


def deadline(entry: Entry, entries: Entries) -> int:
    """Return when an entry expires. A later increment may have changed the entry's deadline; the
    latest such increment decides."""
    renewals = [one for one in entries if entry[:2] in one.renews]
    return max([entry, *renewals], key=lambda one: (one.stamp, one.replica_id, one.n)).expires


def shown_deadline(entries: Entries) -> int:
    """Return when the last of the visible entries expires, or 0 for never."""
    deadlines = [deadline(entry, entries) for entry in visible(entries)]
    return max(deadlines, default=0) if all(deadlines) else 0


class Site:
    """One site of the model.

    :ivar skew: the offset of the site's clock.
    :ivar first: how many entries were trimmed from the start of the log.
    :ivar has_changed: is set whenever something is logged.
    :ivar copied_from: maps the log index of a merge that only copied another site's entries to the
        replica id of that site.
    """

    def __init__(self, name: int, around: Surroundings) -> None:
        self.name, self.around = name, around
        self.skew = around.rng.choice((0, 0, -500, 30, 500))
        self.log: list[Record] = []
        self.first = self.replica_id = 0
        self.has_changed = False
        self.copied_from: dict[int, int] = {}
        self._load()
        self._begin_term()

    def _load(self) -> None:
        last = self.log[-1] if self.log else Record(0, None, {}, {}, {})
        self.keys, self.vector, self.positions = dict(last.keys), last.vector, last.positions

    def _begin_term(self) -> None:
        self.around.replica_ids += 1
        self.replica_id = self.around.replica_ids
        self._append(None)

    def _append(self, key: str | None) -> None:
        keys = dict(self.keys)
        self.log.append(Record(self.replica_id, key, keys, self.vector, self.positions))
        self.has_changed = True

    def name_of(self, index: int) -> int:
        """Return the replica id at a log index, which distinguishes diverged logs."""
        return self.log[index - 1].replica_id

    def entries(self, key: str) -> Entries:
        """Return the entries of a key."""
        return self.keys.get(key, EMPTY).entries

    def context(self, key: str) -> VersionVector:
        """Return the version vector of a key."""
        return join(self.vector, self.keys.get(key, EMPTY).context)

    def _hold(self, key: str, entries: Iterable[Entry], context: VersionVector) -> None:
        beyond = {
            replica_id: n for replica_id, n in context.items() if n > self.vector.get(replica_id, 0)
        }
        held = Held(frozenset(entries), beyond)
        if held == EMPTY:
            self.keys.pop(key, None)
        else:
            self.keys[key] = held

    def _put(self, key: str, entries: Iterable[Entry], context: VersionVector) -> None:
        self._hold(key, entries, context)
        self._append(key)

    def _new_entry(self) -> Entry:
        n = len(self.log) + 1
        self.vector = {**self.vector, self.replica_id: n}
        return Entry(self.replica_id, n, self.around.now + self.skew)

    # -- local writes ------------------------------------------------------------------------

    def write(self, key: str, value: int | None, expires: int = 0) -> None:
        """Set a key, or remove it with None."""
        entries = [e for e in self.entries(key) if e.run]
        cuts = tuple(sorted((e.run, e.n, e.total) for e in entries if e.run))
        new = self._new_entry()._replace(value=value, cuts=cuts, expires=expires)
        if value is not None or cuts:
            entries.append(new)
        self._put(key, entries, self.context(key))

    def increment(self, key: str, by: int, expires: int = 0) -> None:
        """Add to this replica's share of a counter. Without ``expires``, the key keeps its
        deadline."""
        held = self.entries(key)
        own = next((e for e in held if e.run and e.replica_id == self.replica_id), None)
        new = self._new_entry()
        stamp, remaining = max([new.stamp, *(e.stamp + 1 for e in held)]), shown_deadline(held)
        new = new._replace(
            run=(new.replica_id, new.n), total=by, stamp=stamp, expires=expires or remaining
        )
        if own is not None and own.run:
            is_cancelled = best_cuts(held).get(own.run, (0, 0))[0] >= own.n
            if not is_cancelled:
                new = new._replace(run=own.run, total=own.total + by, renews=own.renews)
        others = held - {own}
        if new.expires != remaining:
            new = new._replace(renews=frozenset(e[:2] for e in visible(held)))
        has_deadline = new.expires or any(e.expires for e in others)
        new = new._replace(renews=new.renews & {e[:2] for e in others if has_deadline})
        self._put(key, others | {new}, self.context(key))

    def due(self, key: str) -> set[Entry]:
        """Return the entries of a key whose deadline has passed, by the clock of this site."""
        held, now = self.entries(key), self.around.now + self.skew
        return {entry for entry in live(held) if 0 < deadline(entry, held) <= now}

    def expire(self, key: str) -> None:
        """Remove the writes whose deadline has passed."""
        held = self.entries(key)
        due = self.due(key)
        totals = [e for e in held if e.run]
        best = best_cuts(held)
        best |= {e.run: (e.n, e.total) for e in due if e.run}
        cuts = tuple(sorted((e.run, *best[e.run]) for e in totals if e.run and e.run in best))
        removal = self._new_entry()._replace(cuts=cuts)
        values = [e for e in ranked(held) if e not in due]
        self._put(key, values + totals + [removal] * bool(cuts), self.context(key))

    def forget(self, key: str) -> None:
        """Drop the tombstone of a removed counter. This replicates like any other write."""
        self._new_entry()
        self._put(key, (), self.context(key))

    # -- syncs ------------------------------------------------------------------------------

    def merge(self, key: str, theirs: Entries, context: VersionVector) -> None:
        """Merge another site's entries and version vector of a key."""
        mine, known = self.entries(key), self.context(key)
        remaining = {e for e in mine if e in theirs or not covers(context, e)}
        remaining |= {e for e in theirs if not covers(known, e)}
        is_stale = not theirs <= remaining
        if remaining != mine or is_stale:
            self._put(key, remaining, join(known, context))

    def finish(self, source: int, vector: VersionVector, position: Position) -> None:
        """End a sync: adopt the source's version vector and log position, and drop the per-key
        version vectors that the site's own vector now covers."""
        self.vector = join(self.vector, vector)
        self.positions = {**self.positions, source: position}
        for key, held in list(self.keys.items()):
            self._hold(key, *held)
        self._append(None)

    def go_back(self, length: int) -> None:
        """Keep only the start of the log, as after a failover, a power loss or a restore."""
        del self.log[length:]
        self.copied_from = {}
        self.first = min(self.first, length)
        self._load()
        self._begin_term()


def sync_steps(source: Site, target: Site) -> Iterator[None]:
    """Run one sync step by step. Between steps the caller may change the sites or abort the
    sync."""
    had = target.positions.get(source.name, Position(0, 0, {}))
    is_known = 0 < had.end <= len(source.log) and source.name_of(had.end) == had.name
    is_full = not is_known or had.end < source.first
    logged = enumerate(source.log[had.end :], had.end + 1)
    changed = {
        one.key for n, one in logged if one.key and source.copied_from.get(n) != target.replica_id
    }
    names = set(source.keys) if is_full else changed
    vector, end = source.vector, len(source.log)
    if not is_full and not names and had.vector == vector:
        return
    position = Position(source.name_of(end), end, vector)
    order = sorted(names)
    source.around.rng.shuffle(order)
    for key in order:
        yield
        entries, context = source.entries(key), source.context(key)
        yield
        before = len(target.log)
        target.merge(key, entries, context)
        is_copy = len(target.log) > before and target.entries(key) == entries
        if is_copy and source.around.skips_copies:
            target.copied_from[len(target.log)] = source.replica_id
    if is_full:
        for key in sorted(set(target.keys) - names):
            yield
            target.merge(key, frozenset(), vector)
    yield
    target.finish(source.name, vector, position)
