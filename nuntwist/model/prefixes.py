"""Narrows down which of many registered prefixes a key may begin with.

Prefixes are kept in dictionaries, so a write needs one look-up for each length that a prefix has.
Visitors can register hundreds of lengths, but most of their prefixes end in a slash, and those can
match only where the key has a slash.
"""

from collections.abc import Iterable
from typing import Final

_FEW: Final = 8
"""With up to this many prefix lengths, trying them all is no slower than searching the key for
slashes to rule some out."""


def adjust_count[T](counts: dict[T, int], name: T, change: int) -> None:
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

        :param is_whole_key: whether the prefix only needs to match the key that equals it, and no
            longer keys.
        """
        adjust_count(self, len(prefix), change)
        if not (is_whole_key or prefix.endswith(b"/")):
            adjust_count(self._without_slash, len(prefix), change)

    def candidates(self, key: bytes) -> Iterable[int]:
        """Return the prefix lengths that must be looked up to find all registered prefixes of a
        key. No length is repeated, but some may exceed the length of the key."""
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
