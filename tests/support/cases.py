"""How many cases a test tries: a short share by default, all of them in ``make campaign``.

Tests with hypothesis need nothing of this: their number of examples is set in ``conftest.py``.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any, TypeVar

import pytest

T = TypeVar("T")

CAMPAIGN = os.environ.get("NUNTWIST_CAMPAIGN", "") not in ("", "0")
MORE = 50
"""How many times as many random cases a campaign tries."""


def sample(cases: Iterable[T], most: int) -> list[T]:
    """Choose from all cases of an exhaustive test.

    :param cases: in order, such as each byte of a file or each step of a write.
    :param most: how many to try outside a campaign.
    :return: the first two, the last two, and others at equal distances between them.
    """
    found = list(cases)
    if CAMPAIGN or len(found) <= most:
        return found
    last, steps = len(found) - 1, most - 3
    places = {0, 1, last - 1, last, *(last * step // steps for step in range(1, steps))}
    return [found[place] for place in sorted(places)]


def near(ends: Iterable[int], size: int) -> list[int]:
    """Choose places in a file: around the end of each record, and in the middle of each.

    :param ends: where records end, in order, the head of the file as the first of them.
    :param size: of the file; a campaign tries each place up to it.
    """
    if CAMPAIGN:
        return list(range(size + 1))
    places, begin = {0, size}, 0
    for end in ends:
        places |= {(begin + end) // 2, end - 1, end, end + 1}
        begin = end
    return sorted(place for place in places if 0 <= place <= size)


def bits(at: int) -> Iterable[int]:
    """Choose which bits of a byte to flip: another one in each byte, or all in a campaign."""
    return range(8) if CAMPAIGN else (at % 8,)


def seeds(count: int) -> list[Any]:
    """Give seeds for the parameter of a test that does things at random.

    Only the first seed runs in ``make test`` and counts for coverage. The others reach the same
    lines, and run in ``make test-long``.
    """
    count *= MORE if CAMPAIGN else 1
    return one_measured(range(count))


def one_measured(cases: Iterable[Any]) -> list[Any]:
    """Give the values of a parameter, of which coverage is measured for the first alone."""
    first, *others = cases
    return [first, *(pytest.param(one, marks=pytest.mark.many_cases) for one in others)]
