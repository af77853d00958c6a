"""The rules for the entries of one key: what clients read, what a write leaves, and the merge.

All functions are pure. Two sites with the same entries show the same value, whatever their order.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta, Struct

from nuntwist.database.json_values import whole_number
from nuntwist.database.link_state import Seen

_LOWEST, _HIGHEST = -(2**63), 2**63 - 1
_NOT_CUT: Final = (0, 0)

Origin: TypeAlias = Annotated[str, Meta(min_length=16, max_length=16)]
Count: TypeAlias = Annotated[int, Meta(ge=0, le=_HIGHEST)]
Total: TypeAlias = Annotated[int, Meta(ge=_LOWEST, le=_HIGHEST)]
Cut: TypeAlias = tuple[Origin, Count, Count, Total]
"""The origin, the run, the index and the total of a share, as a set or a removal has seen it."""


class Kind(IntEnum):
    """The kinds of entries."""

    VALUE = 0
    SHARE = 1
    """The total of the increments of one origin."""
    REMOVAL = 2
    """The removal of a counter, or of a key that rules look up. Other removals leave nothing."""


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """What one write has left in a key.

    :ivar origin: with ``index``, the id of the write.
    :ivar stamp: when it was made, by the clock of its site.
    :ivar value: None for other kinds, and where the reader of a message or a record has it already.
    :ivar expires: wall time in milliseconds since 1970 at which the key ends; 0 for never.
    :ivar cuts: the shares that a value or a removal has cancelled.
    :ivar run: of a share, the index of the increment with which its total began.
    """

    origin: Origin
    index: Count
    stamp: Count
    value: bytes | None = None
    expires: Count = 0
    kind: Kind = Kind.VALUE
    cuts: tuple[Cut, ...] = ()
    run: Count = 0
    total: Total = 0


Entries: TypeAlias = Sequence[Entry]


class Shown(NamedTuple):
    """What clients read; ``expires`` is as in :class:`Entry`."""

    value: bytes
    expires: int


def join(one: Mapping[str, int], other: Mapping[str, int]) -> Seen:
    """Return what two sites have seen together."""
    return {**one, **beyond(other, one)}


def beyond(context: Mapping[str, int], seen: Mapping[str, int]) -> Seen:
    """Return the part of a context that is not seen yet."""
    return {origin: index for origin, index in context.items() if index > seen.get(origin, 0)}


def covers(context: Mapping[str, int], entry: Entry) -> bool:
    """Whether a site with this context has seen an entry. It holds it, or has replaced it."""
    return context.get(entry.origin, 0) >= entry.index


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
    winner = max((one for one in entries if one.kind is Kind.VALUE), key=_rank, default=None)
    base = 0 if winner is None else whole_number(winner.value or b"", _LOWEST, _HIGHEST)
    counted = {} if base is None else _uncancelled(entries)
    if base is None or not counted:
        return None if winner is None else Shown(winner.value or b"", winner.expires)
    latest = max([*counted, winner] if winner else counted, key=_rank)
    return Shown(b"%d" % _wrapped(base + sum(counted.values())), latest.expires)


def after_write(held: Entries, write: Entry) -> Entries:
    """Return the entries after a local set or removal, which replaces all that the site holds.

    Shares stay, and the write records their totals. An origin goes on adding to its total, so
    without that record the cancelled part would count again.
    """
    shares = [one for one in held if one.kind is Kind.SHARE]
    if not shares:
        return [write] if write.kind is Kind.VALUE else []
    cuts = tuple(sorted((one.origin, one.run, one.index, one.total) for one in shares))
    origin, index, stamp = write.origin, write.index, write.stamp
    return [*shares, Entry(origin, index, stamp, write.value, write.expires, write.kind, cuts)]


def after_increment(held: Entries, write: Entry, by: int) -> Entries:
    """Return the entries after a local increment.

    :param write: gives the id, the stamp and the expiry of the increment.
    """
    own = next((one for one in held if one.kind is Kind.SHARE and one.origin == write.origin), None)
    # After its total was cancelled wholly, an origin begins a new one. Otherwise the old part would
    # count again at a site that has forgotten the removal.
    run, total = (own.run, own.total) if own in _uncancelled(held) and own else (write.index, 0)
    # The latest entry gives the key its expiry, so this one must not lose against a fast clock.
    stamp = min(_HIGHEST, max([write.stamp, *(one.stamp + 1 for one in held)]))
    total = _wrapped(total + by)
    share = Entry(write.origin, write.index, stamp, None, write.expires, Kind.SHARE, (), run, total)
    return [*(one for one in held if one is not own), share]


def merged(
    mine: Entries, known: Mapping[str, int], theirs: Entries, context: Mapping[str, int]
) -> Entries:
    """Merge the entries of two sites. One stays if both hold it, or if the other has not seen it.

    :param known: what this site has seen of the key; ``context`` is that of the other site.
    """
    both = ids_of(theirs)
    kept = [one for one in mine if (one.origin, one.index) in both or not covers(context, one)]
    return kept + [one for one in theirs if not covers(known, one)]


def ids_of(entries: Iterable[Entry]) -> set[tuple[str, int]]:
    """Return the ids of entries."""
    return {(one.origin, one.index) for one in entries}


def _uncancelled(entries: Entries) -> dict[Entry, int]:
    """Return the shares with increments that no set or removal has seen, and the sum of these."""
    cuts: dict[tuple[str, int], tuple[int, int]] = {}
    for one in entries:
        for origin, run, index, total in one.cuts:
            cuts[origin, run] = max(cuts.get((origin, run), _NOT_CUT), (index, total))
    found = {}
    for one in entries:
        index, total = cuts.get((one.origin, one.run), _NOT_CUT)
        if one.kind is Kind.SHARE and one.index > index:
            found[one] = one.total - total
    return found


def _rank(entry: Entry) -> tuple[int, str, int]:
    return entry.stamp, entry.origin, entry.index


def _wrapped(number: int) -> int:
    """Bring a sum into 64 bits. Each site keeps its own sum in range, but not the sum of all."""
    return (number - _LOWEST) % 2**64 + _LOWEST
