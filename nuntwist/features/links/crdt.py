"""The CRDT of one key: the value that clients read, the effect of a local write, and the merge.

All functions are pure. Two sites that hold the same entries, in any order, show the same value.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct, structs

from nuntwist.model.json_values import whole_number
from nuntwist.model.link_state import VersionVector

_LOWEST = -(2**63)
_HIGHEST = 2**63 - 1
_NOT_CUT: Final = (0, 0)

type HexId = Annotated[str, Meta(min_length=16, max_length=16)]
type Count = Annotated[int, Meta(ge=0, le=_HIGHEST)]
type Total = Annotated[int, Meta(ge=_LOWEST, le=_HIGHEST)]
type Cut = tuple[HexId, Count, Count, Total]
"""The increments of one replica to a counter that a later ``set`` or ``remove`` has cancelled. The
fields are the replica id, the log indexes of the first and the last cancelled increment, and their
sum."""
type Dot = tuple[HexId, Count]
"""The globally unique id of a write: the id of the replica that made it, and its log index
there."""


class CrdtKind(IntEnum):
    """The kinds of entry in the CRDT state of a key."""

    VALUE = 0
    TOTAL = 1
    """The sum of the increments made under one replica id, as in a PN-counter."""
    REMOVAL = 2
    """A tombstone, which records the removal of a key. Only counters need one, and keys whose
    existence an access rule tests with ``exists`` or ``not exists``."""


class CrdtEntry(Struct, frozen=True, array_like=True, gc=False):
    """The state that one write has left in a key.

    :ivar replica_id: together with ``index``, the unique id (*dot*) of the write.
    :ivar stamp: the timestamp of the write, by the clock of its site. The highest stamp wins.
    :ivar value: None unless the kind is ``VALUE``. To save space, it is also None in a message or
        in storage when the reader already has the value.
    :ivar expires: wall time in milliseconds since 1970 at which the write expires; 0 for never.
    :ivar cuts: the counter totals that this value or tombstone has cancelled.
    :ivar run: for a counter total, the log index of its first increment. After a ``set`` or
        ``remove`` has cancelled a replica's whole total, its next increment starts a new run from
        zero.
    :ivar renews: for a counter total, the ids of the other entries that take its expiry time,
        because one of its increments set a new expiry time for the whole counter. Release 1.0.0
        wrote None, which means all entries with a lower stamp.
    """

    replica_id: HexId
    index: Count
    stamp: Count
    value: bytes | None = None
    expires: Count = 0
    kind: CrdtKind = CrdtKind.VALUE
    cuts: tuple[Cut, ...] = ()
    run: Count = 0
    total: Total = 0
    renews: tuple[Dot, ...] | None = None


type Entries = Sequence[CrdtEntry]


class Shown(NamedTuple):
    """The value of a key as clients read it.

    :ivar expires: when the last of the writes that make up the value expires; 0 for never.
    """

    value: bytes
    expires: int


def join(vector: Mapping[str, int], other: Mapping[str, int]) -> VersionVector:
    """Return the element-wise maximum of two version vectors."""
    return {**vector, **beyond(other, vector)}


def beyond(vector: Mapping[str, int], other: Mapping[str, int]) -> VersionVector:
    """Return the elements of ``vector`` that are higher than those of ``other``."""
    return {
        replica_id: index
        for replica_id, index in vector.items()
        if index > other.get(replica_id, 0)
    }


def covers(vector: Mapping[str, int], entry: CrdtEntry) -> bool:
    """Whether a version vector includes the write that created an entry. If so, the site with that
    vector has seen the write: it either holds the entry or has replaced it."""
    return vector.get(entry.replica_id, 0) >= entry.index


def ranked(entries: Entries) -> list[CrdtEntry]:
    """Return the entry of the winning value, followed by its siblings: the concurrent values that
    lost. Duplicate values are omitted."""
    values = sorted(
        (entry for entry in entries if entry.kind is CrdtKind.VALUE), key=_rank, reverse=True
    )
    distinct: dict[bytes | None, CrdtEntry] = {}
    for entry in values:
        distinct.setdefault(entry.value, entry)
    return list(distinct.values())


def shown(entries: Entries) -> Shown | None:
    """Return the value that clients read, or None if the key does not exist.

    The result is the winning value plus all increments that no set or removal has cancelled. If the
    winning value is not a number, the increments are ignored.
    """
    if len(entries) == 1 and entries[0].kind is CrdtKind.VALUE:
        return Shown(entries[0].value or b"", entries[0].expires)
    value, parts = _visible(entries)
    if not parts:
        return None
    deadlines = _deadlines(entries)
    expiries = [deadlines[entry] for entry in parts]
    return Shown(value, max(expiries) if all(expiries) else 0)


def next_deadline(entries: Entries) -> int:
    """Return the earliest expiry time of the entries, in milliseconds since 1970; 0 for none."""
    if not any(entry.expires for entry in entries):
        return 0
    return min(filter(None, _deadlines(entries).values()), default=0)


def after_write(held: Entries, write: CrdtEntry) -> Entries:
    """Return the CRDT entries of a key after a local set or removal, which replaces all of the
    key's values.

    The per-replica counter totals are kept, and the write records their current amounts as
    cancelled (``cuts``). Other sites keep adding to their totals, so without that record the
    cancelled increments would be counted again.
    """
    totals = [entry for entry in held if entry.kind is CrdtKind.TOTAL]
    if not totals:
        return [write] if write.kind is CrdtKind.VALUE else []
    cuts = tuple(
        sorted((entry.replica_id, entry.run, entry.index, entry.total) for entry in totals)
    )
    return [*totals, structs.replace(write, cuts=cuts)]


def after_increment(held: Entries, write: CrdtEntry, by: int) -> Entries:
    """Return the entries after a local increment.

    :param write: supplies the id, the timestamp and the expiry time of the increment. If that
        expiry time differs from the key's current one, it applies to the whole value, as it does in
        a database without links.
    """
    totals = (entry for entry in held if entry.kind is CrdtKind.TOTAL)
    own = next((entry for entry in totals if entry.replica_id == write.replica_id), None)
    # If a set or removal has cancelled this replica's whole counter total, start a new total from
    # zero. Otherwise the old amount would be counted again at a site that has already deleted the
    # tombstone.
    run, total = (own.run, own.total) if own in _uncancelled(held) and own else (write.index, 0)
    # If several increments set an expiry time, the one with the highest timestamp wins. Choose a
    # timestamp above all existing ones, so that this increment does not lose to an earlier one from
    # a site with a fast clock.
    stamp = min(_HIGHEST, max([write.stamp, *(entry.stamp + 1 for entry in held)]))
    total = _wrapped(total + by)
    others = [entry for entry in held if entry is not own]
    before = shown(held)
    if before is not None and before.expires != write.expires:
        renewed = [entry for entry in _visible(held)[1] if entry is not own]
    else:
        renewed = [entry for entry in others if own and own.run == run and _is_renewed(entry, own)]
    new = CrdtEntry(
        write.replica_id, write.index, stamp, None, write.expires, CrdtKind.TOTAL, (), run, total
    )
    # ``renews`` lists the entries that take this increment's expiry time. If no entry expires,
    # leave it empty to save space.
    has_deadline = write.expires or any(entry.expires for entry in others)
    renews = tuple(sorted(dots_of(renewed))) if has_deadline else ()
    return [*others, structs.replace(new, renews=renews)]


def after_expiry(held: Entries, removal: CrdtEntry, now: int) -> Entries:
    """Return the CRDT entries of a key without the writes that have expired.

    :param removal: supplies the id and the timestamp of the tombstone that cancels expired
        increments.
    :param now: wall time in milliseconds since 1970.
    """
    expired = {entry for entry, deadline in _deadlines(held).items() if 0 < deadline <= now}
    values = [entry for entry in held if entry.kind is CrdtKind.VALUE and entry not in expired]
    totals = [entry for entry in held if entry.kind is CrdtKind.TOTAL]
    best = _best_cuts(held)
    # The dropped entries may record which increments they have cancelled. The tombstone takes over
    # those records, because otherwise the increments would be counted again.
    best |= {
        (entry.replica_id, entry.run): (entry.index, entry.total)
        for entry in totals
        if entry in expired
    }
    runs = sorted(best.keys() & {(entry.replica_id, entry.run) for entry in totals})
    if not runs:
        return [*values, *totals]
    cuts = tuple((*run, *best[run]) for run in runs)
    return [*values, *totals, structs.replace(removal, kind=CrdtKind.REMOVAL, cuts=cuts)]


def merged(
    mine: Entries, known: Mapping[str, int], theirs: Entries, context: Mapping[str, int]
) -> Entries:
    """Merge the CRDT entries that two sites hold for one key. An entry that both hold is kept. An
    entry that one site lacks is kept only if that site has never seen it, according to its version
    vector; otherwise that site has replaced or removed it.

    :param known: this site's version vector for the key.
    :param context: the other site's version vector for the key.
    """
    both = dots_of(theirs)
    remaining = [
        entry
        for entry in mine
        if (entry.replica_id, entry.index) in both or not covers(context, entry)
    ]
    return remaining + [entry for entry in theirs if not covers(known, entry)]


def dots_of(entries: Iterable[CrdtEntry]) -> set[tuple[str, int]]:
    """Return the unique id of each entry's write: its replica id and log index."""
    return {(entry.replica_id, entry.index) for entry in entries}


def _visible(entries: Entries) -> tuple[bytes, list[CrdtEntry]]:
    """Return the value that clients read, and the entries that contribute to it: the winning value,
    any values equal to it, and the counter totals that were not cancelled. An empty list means that
    the key does not exist."""
    values = [entry for entry in entries if entry.kind is CrdtKind.VALUE]
    value = (max(values, key=_rank).value or b"") if values else b"0"
    base = whole_number(value, _LOWEST, _HIGHEST)
    counted = {} if base is None else _uncancelled(entries)
    parts = [*(entry for entry in values if (entry.value or b"") == value), *counted]
    if base is None or not counted:
        return value, parts
    return b"%d" % _wrapped(base + sum(counted.values())), parts


def _deadlines(entries: Entries) -> dict[CrdtEntry, int]:
    """Return the expiry time of each value, and of each counter total that no set or removal has
    cancelled; 0 for never."""
    live = [*(entry for entry in entries if entry.kind is CrdtKind.VALUE), *_uncancelled(entries)]
    renewing = [entry for entry in entries if entry.kind is CrdtKind.TOTAL and entry.renews != ()]
    if not any(entry.expires for entry in entries):
        renewing = []
    return {
        entry: max([entry, *(by for by in renewing if _is_renewed(entry, by))], key=_rank).expires
        for entry in live
    }


def _is_renewed(entry: CrdtEntry, total: CrdtEntry) -> bool:
    if total.renews is None:
        return _rank(entry) < _rank(total)
    return (entry.replica_id, entry.index) in total.renews


def _best_cuts(entries: Entries) -> dict[tuple[str, int], tuple[int, int]]:
    """Return how much of each counter total has been cancelled by sets and removals.

    The result maps the total's replica id and the log index of its first increment to the log index
    of its last cancelled increment and the cancelled sum.
    """
    cuts: dict[tuple[str, int], tuple[int, int]] = {}
    for entry in entries:
        for replica_id, run, index, total in entry.cuts:
            cuts[replica_id, run] = max(cuts.get((replica_id, run), _NOT_CUT), (index, total))
    return cuts


def _uncancelled(entries: Entries) -> dict[CrdtEntry, int]:
    """Return the counter totals with increments that no set or removal has cancelled, each with the
    sum of those increments."""
    cuts = _best_cuts(entries)
    found = {}
    for entry in entries:
        index, total = cuts.get((entry.replica_id, entry.run), _NOT_CUT)
        if entry.kind is CrdtKind.TOTAL and entry.index > index:
            found[entry] = entry.total - total
    return found


def _rank(entry: CrdtEntry) -> tuple[int, str, int]:
    return entry.stamp, entry.replica_id, entry.index


def _wrapped(number: int) -> int:
    """Wrap a sum into the signed 64-bit range. Each site checks its own increments for overflow,
    but concurrent increments can still overflow together."""
    return (number - _LOWEST) % 2**64 + _LOWEST
