"""The rules for the entries of one key: what clients read, what a write leaves, and the merge.

All functions are pure. Two sites with the same entries show the same value, whatever their order.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta, Struct, structs

from nuntwist.database.json_values import whole_number
from nuntwist.database.link_state import VersionVector

_LOWEST, _HIGHEST = -(2**63), 2**63 - 1
_NOT_CUT: Final = (0, 0)

HexId: TypeAlias = Annotated[str, Meta(min_length=16, max_length=16)]
Count: TypeAlias = Annotated[int, Meta(ge=0, le=_HIGHEST)]
Total: TypeAlias = Annotated[int, Meta(ge=_LOWEST, le=_HIGHEST)]
Cut: TypeAlias = tuple[HexId, Count, Count, Total]
"""The origin, the run, the index and the total of a share, as a set or a removal has seen it."""
Dot: TypeAlias = tuple[HexId, Count]
"""The origin and the index of a write."""


class Kind(IntEnum):
    """The kinds of entries."""

    VALUE = 0
    TOTAL = 1
    """The total of the increments of one origin."""
    REMOVAL = 2
    """The removal of a counter, or of a key that rules look up. Other removals leave nothing."""


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """What one write has left in a key.

    :ivar replica_id: with ``index``, the id of the write.
    :ivar stamp: when it was made, by the clock of its site.
    :ivar value: None for other kinds, and where the reader of a message or a record has it already.
    :ivar expires: wall time in milliseconds since 1970 at which the write expires; 0 for never.
    :ivar cuts: the shares that a value or a removal has cancelled.
    :ivar run: of a share, the index of the increment with which its total began.
    :ivar renews: of a share, the entries that expire with it, because one of its increments has
        given the whole counter a new deadline. In a share of release 1.0.0 it is None, which stands
        for all earlier entries.
    """

    replica_id: HexId
    index: Count
    stamp: Count
    value: bytes | None = None
    expires: Count = 0
    kind: Kind = Kind.VALUE
    cuts: tuple[Cut, ...] = ()
    run: Count = 0
    total: Total = 0
    renews: tuple[Dot, ...] | None = None


Entries: TypeAlias = Sequence[Entry]


class Shown(NamedTuple):
    """What clients read.

    :ivar expires: when the last of the writes that make up the value expires; 0 for never.
    """

    value: bytes
    expires: int


def join(one: Mapping[str, int], other: Mapping[str, int]) -> VersionVector:
    """Return what two sites have seen together."""
    return {**one, **beyond(other, one)}


def beyond(vector: Mapping[str, int], other: Mapping[str, int]) -> VersionVector:
    """Return the part of a context that is not seen yet."""
    return {
        replica_id: index
        for replica_id, index in vector.items()
        if index > other.get(replica_id, 0)
    }


def covers(vector: Mapping[str, int], entry: Entry) -> bool:
    """Whether a site with this context has seen an entry. It holds it, or has replaced it."""
    return vector.get(entry.replica_id, 0) >= entry.index


def ranked(entries: Entries) -> list[Entry]:
    """Return the winner, and then the losers. A value that equals an earlier one is left out."""
    values = sorted((one for one in entries if one.kind is Kind.VALUE), key=_rank, reverse=True)
    distinct: dict[bytes | None, Entry] = {}
    for one in values:
        distinct.setdefault(one.value, one)
    return list(distinct.values())


def shown(entries: Entries) -> Shown | None:
    """Return what clients read; None if there is no such key.

    That is the winner, plus all increments that no set or removal has seen. Increments beside a
    winner that is no number are not shown.
    """
    if len(entries) == 1 and entries[0].kind is Kind.VALUE:
        return Shown(entries[0].value or b"", entries[0].expires)
    value, parts = _visible(entries)
    if not parts:
        return None
    deadlines = _deadlines(entries)
    expiries = [deadlines[one] for one in parts]
    return Shown(value, max(expiries) if all(expiries) else 0)


def next_deadline(entries: Entries) -> int:
    """Return when the first of some entries expires, as in :class:`Entry`; 0 if none does."""
    if not any(one.expires for one in entries):
        return 0
    return min(filter(None, _deadlines(entries).values()), default=0)


def after_write(held: Entries, write: Entry) -> Entries:
    """Return the entries after a local set or removal, which replaces all that the site holds.

    Shares stay, and the write records their totals. An origin goes on adding to its total, so
    without that record the cancelled part would count again.
    """
    totals = [one for one in held if one.kind is Kind.TOTAL]
    if not totals:
        return [write] if write.kind is Kind.VALUE else []
    cuts = tuple(sorted((one.replica_id, one.run, one.index, one.total) for one in totals))
    replica_id, index, stamp = write.replica_id, write.index, write.stamp
    return [*totals, Entry(replica_id, index, stamp, write.value, write.expires, write.kind, cuts)]


def after_increment(held: Entries, write: Entry, by: int) -> Entries:
    """Return the entries after a local increment.

    :param write: gives the id, the stamp and the deadline of the increment. A deadline other than
        the one that is shown applies to all that is shown, as it does in a database without links.
    """
    own = next(
        (one for one in held if one.kind is Kind.TOTAL and one.replica_id == write.replica_id), None
    )
    # After its total was cancelled wholly, an origin begins a new one. Otherwise the old part would
    # count again at a site that has forgotten the removal.
    run, total = (own.run, own.total) if own in _uncancelled(held) and own else (write.index, 0)
    # The latest renewal of an entry decides its deadline, so this one must not lose against a fast
    # clock.
    stamp = min(_HIGHEST, max([write.stamp, *(one.stamp + 1 for one in held)]))
    total = _wrapped(total + by)
    others, before = [one for one in held if one is not own], shown(held)
    if before is not None and before.expires != write.expires:
        renewed = [one for one in _visible(held)[1] if one is not own]
    else:
        renewed = [one for one in others if own and own.run == run and _is_renewed(one, own)]
    new = Entry(
        write.replica_id, write.index, stamp, None, write.expires, Kind.TOTAL, (), run, total
    )
    # Without any deadline there is nothing to renew, and the share stays short.
    has_deadline = write.expires or any(one.expires for one in others)
    renews = tuple(sorted(dots_of(renewed))) if has_deadline else ()
    return [*others, structs.replace(new, renews=renews)]


def after_expiry(held: Entries, removal: Entry, now: int) -> Entries:
    """Return the entries without the writes whose deadline has passed. All other writes stay.

    :param removal: gives the id and the stamp under which expired increments are cancelled.
    :param now: wall time in milliseconds since 1970.
    """
    expired = {one for one, deadline in _deadlines(held).items() if 0 < deadline <= now}
    values = [one for one in held if one.kind is Kind.VALUE and one not in expired]
    totals, best = [one for one in held if one.kind is Kind.TOTAL], _best_cuts(held)
    # The removal takes over the cuts of the entries that go, or cancelled increments would return.
    best |= {(one.replica_id, one.run): (one.index, one.total) for one in totals if one in expired}
    runs = sorted(best.keys() & {(one.replica_id, one.run) for one in totals})
    if not runs:
        return [*values, *totals]
    cuts = tuple((*run, *best[run]) for run in runs)
    return [*values, *totals, structs.replace(removal, kind=Kind.REMOVAL, cuts=cuts)]


def merged(
    mine: Entries, known: Mapping[str, int], theirs: Entries, context: Mapping[str, int]
) -> Entries:
    """Merge the entries of two sites. One stays if both hold it, or if the other has not seen it.

    :param known: what this site has seen of the key; ``context`` is that of the other site.
    """
    both = dots_of(theirs)
    kept = [one for one in mine if (one.replica_id, one.index) in both or not covers(context, one)]
    return kept + [one for one in theirs if not covers(known, one)]


def dots_of(entries: Iterable[Entry]) -> set[tuple[str, int]]:
    """Return the ids of entries."""
    return {(one.replica_id, one.index) for one in entries}


def _visible(entries: Entries) -> tuple[bytes, list[Entry]]:
    """Return the value that clients read, and the entries that make it up: the winner, the values
    that equal it, and the shares that are added. Without such entries the key does not exist."""
    values = [one for one in entries if one.kind is Kind.VALUE]
    value = (max(values, key=_rank).value or b"") if values else b"0"
    base = whole_number(value, _LOWEST, _HIGHEST)
    counted = {} if base is None else _uncancelled(entries)
    parts = [*(one for one in values if (one.value or b"") == value), *counted]
    if base is None or not counted:
        return value, parts
    return b"%d" % _wrapped(base + sum(counted.values())), parts


def _deadlines(entries: Entries) -> dict[Entry, int]:
    """Return when each value and each share that still counts expires; 0 for never."""
    live = [*(one for one in entries if one.kind is Kind.VALUE), *_uncancelled(entries)]
    renewing = [one for one in entries if one.kind is Kind.TOTAL and one.renews != ()]
    if not any(one.expires for one in entries):
        renewing = []
    return {
        one: max([one, *(by for by in renewing if _is_renewed(one, by))], key=_rank).expires
        for one in live
    }


def _is_renewed(entry: Entry, total: Entry) -> bool:
    if total.renews is None:
        return _rank(entry) < _rank(total)
    return (entry.replica_id, entry.index) in total.renews


def _best_cuts(entries: Entries) -> dict[tuple[str, int], tuple[int, int]]:
    """Return for each origin and run the latest index and total that were cancelled."""
    cuts: dict[tuple[str, int], tuple[int, int]] = {}
    for one in entries:
        for replica_id, run, index, total in one.cuts:
            cuts[replica_id, run] = max(cuts.get((replica_id, run), _NOT_CUT), (index, total))
    return cuts


def _uncancelled(entries: Entries) -> dict[Entry, int]:
    """Return the shares with increments that no set or removal has seen, and the sum of these."""
    cuts, found = _best_cuts(entries), {}
    for one in entries:
        index, total = cuts.get((one.replica_id, one.run), _NOT_CUT)
        if one.kind is Kind.TOTAL and one.index > index:
            found[one] = one.total - total
    return found


def _rank(entry: Entry) -> tuple[int, str, int]:
    return entry.stamp, entry.replica_id, entry.index


def _wrapped(number: int) -> int:
    """Bring a sum into 64 bits. Each site keeps its own sum in range, but not the sum of all."""
    return (number - _LOWEST) % 2**64 + _LOWEST
