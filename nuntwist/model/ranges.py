"""Ranges of byte strings in a sorted index, such as ranges of keys.

A range is a pair of byte strings: an inclusive lower bound and an exclusive upper bound. A set of
ranges is a sorted tuple of ranges that do not overlap.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import itemgetter
from typing import Final

type Range = tuple[bytes, bytes]
type Ranges = tuple[Range, ...]

END: Final = b"\xff" * 16
"""Sorts after every key, because valid UTF-8 never contains the byte 0xFF."""
NEXT: Final = b"\x00"
"""``key + NEXT`` is the first byte string after a key."""
EVERYTHING: Final[Ranges] = ((b"", END),)


def range_of(pattern: bytes) -> Range:
    """Return the range of one key, or of a prefix and ``*``."""
    if pattern.endswith(b"*"):
        return pattern[:-1], pattern[:-1] + END
    return pattern, pattern + NEXT


def matched_by(pattern: bytes) -> Ranges:
    """Return the ranges that a pattern of a watch or a query matches. Keys that begin with ``$`` or
    ``$$`` are included only if the pattern has the same beginning."""
    low, high = range_of(pattern)
    if pattern in (b"*", b"$*"):
        return (low, low + b"$"), (low + b"%", high)
    return ((low, high),)


def union(ranges: Iterable[Range]) -> Ranges:
    """Build a set of ranges from ranges in any order, which may overlap."""
    joined: list[Range] = []
    for low, high in sorted(ranges):
        if joined and low <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], high)
        else:
            joined.append((low, high))
    return tuple(joined)


def clip(ranges: Ranges, low: bytes, high: bytes) -> Ranges:
    """Return the part of a set of ranges that lies within one range."""
    first = bisect_right(ranges, low, key=itemgetter(1))
    found = list(ranges[first : bisect_left(ranges, high, key=itemgetter(0))])
    if not found or low >= high:
        return ()
    found[0] = max(found[0][0], low), found[0][1]
    found[-1] = found[-1][0], min(found[-1][1], high)
    return tuple(found)


def intersection(many: Ranges, few: Ranges) -> Ranges:
    """Return what two sets of ranges have in common."""
    return tuple(part for low, high in few for part in clip(many, low, high))


def overlaps(ranges: Ranges, items: list[bytes]) -> bool:
    """Whether any of some sorted items lies in a set of ranges."""
    if len(items) < len(ranges):
        return any(clip(ranges, item, item + NEXT) for item in items)
    return any(bisect_left(items, low) < bisect_left(items, high) for low, high in ranges)


def common_prefix(ranges: Ranges) -> bytes:
    """Return a prefix that all keys in a set of ranges have. The set must not be empty."""
    low = ranges[0][0]
    high = ranges[-1][1]
    if high.startswith(low):
        return low
    differing = (at for at, pair in enumerate(zip(low, high, strict=False)) if pair[0] != pair[1])
    return low[: next(differing, len(low))]
