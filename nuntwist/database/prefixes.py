"""Narrows down which of many registered prefixes a key may begin with.

Prefixes are kept in dictionaries, so a write needs one look-up for each length that a prefix has.
Visitors can register hundreds of lengths, but most of their prefixes end in a slash, and those can
match only where the key has a slash.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar

T = TypeVar("T")
_FEW: Final = 8
"""Up to this many needless look-ups cost no more than finding the slashes of a key."""


def adjust_count(counts: dict[T, int], name: T, change: int) -> None:
    """Add to a count, and remove it from the dictionary when it reaches zero."""
    counts[name] = counts.get(name, 0) + change
    if not counts[name]:
        del counts[name]


class PrefixLengths(dict[int, int]):
    """The number of registered prefixes of each length."""

    __slots__ = ("_without_slash",)

    def __init__(self) -> None:
        super().__init__()
        self._without_slash: dict[int, int] = {}

    def adjust(self, prefix: bytes, change: int, *, is_whole_key: bool = False) -> None:
        """Register a prefix with ``change`` 1, or undo that with -1.

        :param is_whole_key: whether the prefix need not be found for longer keys.
        """
        adjust_count(self, len(prefix), change)
        if not (is_whole_key or prefix.endswith(b"/")):
            adjust_count(self._without_slash, len(prefix), change)

    def candidates(self, key: bytes) -> Iterable[int]:
        """Return each length at which a key may have a registered prefix, once. Some of the lengths
        may exceed that of the key."""
        if len(self) <= _FEW:
            return self
        if len(self._without_slash) > len(key):
            return range(len(key) + 1)
        if len(self) <= _FEW + len(self._without_slash) + key.count(b"/"):
            return self
        lengths = {len(key), *self._without_slash}
        end = 0
        while end := key.find(b"/", end) + 1:
            lengths.add(end)
        return lengths
