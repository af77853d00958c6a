"""A model of how a sync between two sites resumes after an interruption, and how it first sends the
*looked-up* keys: those on which access rules depend, such as memberships.

:mod:`tests.simulation.sites.model` has the rules of a merge, and a sync that sends its keys in any
order. This module refines that sync as :mod:`nuntwist.links.sync` does. A chunk has one key here.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

from tests.simulation.acknowledged_writes import Violation
from tests.simulation.sites.model import (
    Entry,
    Position,
    Site,
    Surroundings,
    VersionVector,
    covers,
    join,
    ranked,
    shown,
)
from tests.simulation.sites.model_run import ModelRun

KEYS: Final = "abcde"
LOOKED_UP: Final = "bd"
REMOVALS, RIGHTS, VALUES = range(3)
"""The three passes of a sync, in order of priority: removals of keys that access rules look up, all
keys that they look up, and the other keys."""
DONE: Final = "~"
NOWHERE: Final = Position(0, 0, {})


class Without(Enum):
    """Bugs that a test can plant in the model, each of which breaks one rule of a sync."""

    BOOKMARK = auto()
    """Planted bug: an interrupted sync starts over instead of resuming."""
    OLD_VECTOR = auto()
    """Planted bug: a resumed sync ends with the source's version vector from the time of resuming,
    instead of the one from the sync's start."""
    VECTOR_CHECK = auto()
    """Planted bug: a sync resumes although its source has since lost writes that the sync's version
    vector covers."""
    LOG_CHECK = auto()
    """Planted bug: a sync resumes although the source's log was rolled back and rewritten in the
    meantime."""
    EACH_CHUNK = auto()
    """Planted bug: keys that access rules look up are sent before the first chunk of values only,
    instead of before each chunk."""
    REMOVALS_FIRST = auto()
    """Planted bug: among the keys that access rules look up, removals are not sent first."""
    TOMBSTONES = auto()
    """Planted bug: the removal of a key that access rules look up leaves no tombstone."""


class Cursor(NamedTuple):
    """How far a sync has got in one pass over the keys. It has sent the keys that sort before
    ``key`` and changed after ``since``.

    :ivar since: a log index; 0 if the pass lists all keys.
    """

    until: Position
    since: int = 0
    key: str = DONE


class Bookmark(NamedTuple):
    """The progress of a sync. The receiver logs it with each chunk of keys, so that an interrupted
    sync can resume."""

    vector: VersionVector
    cursors: tuple[Cursor, ...]


class OrderedSite(Site):
    """A site whose access rules depend on the keys in ``LOOKED_UP``.

    :ivar bookmarks: the saved progress of syncs, each as (log length, source, progress). The log
        length lets a rollback of the log remove the later ones.
    :ivar earlier: maps the id of each write to the last earlier write of each looked-up key at this
        site.
    """

    without: frozenset[Without] = frozenset()

    def __init__(self, name: int, around: Surroundings) -> None:
        self.bookmarks: list[tuple[int, int, Bookmark | None]] = []
        self.earlier: dict[tuple[int, int], dict[str, Entry]] = {}
        self._last: list[tuple[str, Entry]] = []
        super().__init__(name, around)

    def write(self, key: str, value: int | None, expires: int = 0) -> None:
        new = Entry(self.replica_id, len(self.log) + 1, 0, value)
        self.earlier[new.replica_id, new.n] = dict(self._last)
        super().write(key, value, expires)
        if key in LOOKED_UP:
            self._last.append((key, new))
            if not self.entries(key) and Without.TOMBSTONES not in self.without:
                self._put(key, [new], self.context(key))
                del self.log[-2]

    def go_back(self, length: int) -> None:
        self.bookmarks = [bookmark for bookmark in self.bookmarks if bookmark[0] <= length]
        self._last = [one for one in self._last if one[1].n <= length]
        super().go_back(length)

    def bookmark(self, source: int) -> Bookmark | None:
        """Return the saved progress of the unfinished sync from a source, or None."""
        return next((one for _, name, one in reversed(self.bookmarks) if name == source), None)

    def mark(self, source: int, bookmark: Bookmark | None) -> None:
        """Save the progress of a sync with the last log entry, so that a rollback removes both."""
        self.bookmarks.append((len(self.log), source, bookmark))


class Sync:
    """One sync. Between its steps the caller may change the sites or abort the sync."""

    def __init__(self, source: OrderedSite, target: OrderedSite) -> None:
        self._source, self._target, self._without = source, target, source.without
        self._had = target.positions.get(source.name, NOWHERE)
        self._vector, self._cursors = source.vector, [Cursor(self._had)] * 3
        self._has_sent = False

    def steps(self) -> Iterator[None]:
        """Resume the sync from the target's bookmark, or begin a new sync."""
        source, target, without = self._source, self._target, self._without
        mark = None if Without.BOOKMARK in without else target.bookmark(source.name)
        if mark and (
            join(source.vector, mark.vector) == source.vector or Without.VECTOR_CHECK in without
        ):
            self._cursors = list(mark.cursors)
            self._vector = source.vector if Without.OLD_VECTOR in without else mark.vector
        else:
            self._begin(VALUES)
            since = self._cursors[VALUES].since
            is_quiet = since and not any(one.key for one in source.log[since:])
            if is_quiet and self._had.vector == source.vector and not mark:
                return
        yield from self._run(VALUES)
        yield from self._catch_up(RIGHTS, len(source.log))
        until = self._cursors[VALUES].until
        target.finish(source.name, self._vector, until._replace(vector=self._vector))
        target.mark(source.name, None)

    def _is_known(self, position: Position) -> bool:
        source = self._source
        is_there = 0 < position.end <= len(source.log) and position.end >= source.first
        return is_there and source.name_of(position.end) == position.name

    def _begin(self, level: int) -> None:
        source, had, end = self._source, self._cursors[level].until, len(self._source.log)
        since = had.end if self._is_known(had) else 0
        self._cursors[level] = Cursor(Position(source.name_of(end), end, {}), since, "")
        if level == VALUES:
            self._vector = source.vector

    def _catch_up(self, level: int, index: int) -> Iterator[None]:
        if level < (RIGHTS if Without.REMOVALS_FIRST in self._without else REMOVALS):
            return
        yield from self._run(level)
        until = self._cursors[level].until
        if until.end < index or not self._is_known(until):
            self._begin(level)
            yield from self._run(level)

    def _run(self, level: int) -> Iterator[None]:
        source = self._source
        while (cursor := self._cursors[level]).key != DONE:
            is_known = self._is_known(cursor.until) or Without.LOG_CHECK in self._without
            if cursor.since and (not is_known or cursor.since < source.first):
                self._cursors[level] = Cursor(NOWHERE)
                self._begin(level)
                continue
            changed = {one.key for one in source.log[cursor.since : cursor.until.end]}
            keys = [one for one in KEYS if one >= cursor.key and self._takes(level, one)]
            key = next((one for one in keys if one in changed or not cursor.since), DONE)
            until = cursor.until if is_known else NOWHERE
            if key != DONE:
                yield from self._send(level, key)
            self._cursors[level] = Cursor(until, cursor.since, key + "+" * (key != DONE))
            if key != DONE:
                self._target.mark(source.name, Bookmark(self._vector, tuple(self._cursors)))
                yield

    def _takes(self, level: int, key: str) -> bool:
        if level == REMOVALS:
            return key in LOOKED_UP and shown(self._source.entries(key)) is None
        return (key in LOOKED_UP) == (level == RIGHTS)

    def _send(self, level: int, key: str) -> Iterator[None]:
        source = self._source
        entries, context = source.entries(key), source.context(key)
        if not (self._has_sent and Without.EACH_CHUNK in self._without):
            yield from self._catch_up(level - 1, len(source.log))
        self._has_sent |= level == VALUES
        self._target.merge(key, entries, context)


class OrderedRun(ModelRun):
    """A random history which checks that no value reaches a site before the earlier changes of keys
    that access rules look up.

    At the end the sites must converge over connections that break after each chunk.
    """

    def __init__(self, seed: int, *without: Without) -> None:
        self._ordered: list[OrderedSite] = []

        def make_site(name: int, around: Surroundings) -> Site:
            self._ordered.append(site := OrderedSite(name, around))
            site.without = frozenset(without)
            return site

        super().__init__(seed, make_site=make_site)
        self._keys, self._counting = KEYS, self._counting / 2

    def _advance(self, source: int, target: int, steps: int) -> None:
        if (source, target) not in self._syncs:
            ends = self._ordered[source], self._ordered[target]
            self._syncs[source, target] = Sync(*ends).steps()
        for _ in range(steps):
            if (source, target) in self._syncs:
                super()._advance(source, target, 1)
                self._check_order(self._ordered[target])

    def _check_order(self, site: OrderedSite) -> None:
        for key in KEYS:
            for value in ranked(site.entries(key)):
                for writer in self._ordered:
                    for right, write in writer.earlier.get((value.replica_id, value.n), {}).items():
                        if self._is_promised(key, right, write) and self._lacks(site, right, write):
                            raise Violation(f"a value came early: {key} before {right}")

    def _is_promised(self, key: str, right: str, write: Entry) -> bool:
        writes = [one for one in self._writes if one.key == right]
        if any(one.kind == "forget" for one in writes):
            return False
        # If access rules look up both keys, the earlier write is guaranteed to arrive first only if
        # it is a removal, and the removed key is not written again.
        is_last = writes[-1].index == write.n and len({one.site for one in writes}) == 1
        is_final = write.value is None and is_last and not any(one.is_lost for one in writes)
        return key not in LOOKED_UP or is_final

    def _lacks(self, site: OrderedSite, right: str, write: Entry) -> bool:
        if write.value is not None:
            return not covers(site.context(right), write)
        # A removal has taken effect if the site shows no earlier value of the same replica id.
        return any(
            e.replica_id == write.replica_id and e.n < write.n for e in ranked(site.entries(right))
        )

    def _heal(self) -> None:
        for _ in range(300):
            self._syncs.clear()
            for one, other in self._edges:
                self._advance(one, other, 1)
                self._advance(other, one, 1)
            if not self._syncs:
                super()._heal()
                return
        raise Violation("a line that keeps breaking makes no progress")
