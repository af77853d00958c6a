"""Selects the cases that a test tries: a small sample by default, and all in ``make campaign``.

Hypothesis tests do not use this module. Their number of examples is set in ``conftest.py``.
"""

import os
import re
import zlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pytest

CAMPAIGN = os.environ.get("NUNTWIST_CAMPAIGN", "") not in ("", "0")
MORE = 50
"""The factor by which ``make campaign`` multiplies the number of random seeds."""


def sample[T](cases: Iterable[T], most: int) -> list[T]:
    """Return a sample of an exhaustive test's cases, or all of them in ``make campaign``.

    :param cases: all cases in order, such as each byte of a file or each step of a write.
    :param most: the size of the sample.
    :return: the first two cases, the last two, and evenly spaced ones between them.
    """
    found = list(cases)
    if CAMPAIGN or len(found) <= most:
        return found
    last, steps = len(found) - 1, most - 3
    places = {0, 1, last - 1, last, *(last * step // steps for step in range(1, steps))}
    return [found[place] for place in sorted(places)]


def spread[T](cases: Sequence[T], count: int, test: str) -> list[T]:
    """Return ``count`` cases, one from each of as many consecutive groups.

    The name of the test decides which, so that each run takes the same cases, but tests with the
    same parameters take different ones. The position moves on from group to group, so a sample of
    two parameters has different values of both.
    """
    size = len(cases) // count
    if size == 0:
        return list(cases)
    first = zlib.crc32(test.encode())
    return [cases[group * size + (first + group) % size] for group in range(count)]


def near(ends: Iterable[int], size: int) -> list[int]:
    """Return file offsets to test: those around the end of each record, and the middle of each.

    :param ends: the end offsets of the file's header and of each record, in ascending order.
    :param size: the size of the file. ``make campaign`` tries every offset up to this size.
    """
    if CAMPAIGN:
        return list(range(size + 1))
    places, begin = {0, size}, 0
    for end in ends:
        places |= {(begin + end) // 2, end - 1, end, end + 1}
        begin = end
    return sorted(place for place in places if 0 <= place <= size)


def bits(at: int) -> Iterable[int]:
    """Return which bits to flip in the byte at offset ``at``: one bit by default, and all eight in
    ``make campaign``."""
    return range(8) if CAMPAIGN else (at % 8,)


def seeds(count: int) -> list[Any]:
    """Return random seeds with which to parametrize a test.

    Only the first seed runs in ``make test`` and counts for coverage. The others reach the same
    lines, and run in ``make test-long``.
    """
    count *= MORE if CAMPAIGN else 1
    return one_measured(range(count))


def one_measured(cases: Iterable[Any]) -> list[Any]:
    """Return the cases as test parameters, of which only the first runs in ``make test``.

    The others get the marker ``many_cases``, and run in ``make test-long``.
    """
    first, *others = cases
    return [first, *(pytest.param(one, marks=pytest.mark.many_cases) for one in others)]


def find_seed(candidates: range, failure_of: Callable[[int], str | None], pattern: str) -> int:
    """Return the first seed whose failure message matches ``pattern``, or fail the test."""
    other_failures = set()
    for seed in candidates:
        failure = failure_of(seed)
        if failure and re.search(pattern, failure):
            return seed
        other_failures.add(failure)
    raise AssertionError(f"no seed fails with {pattern!r}; the failures were {other_failures}")
