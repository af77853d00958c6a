"""Lists the keys that a call has changed, by prefix.

A call may query a thousand prefixes, each with its own index. Each index must catch up only with
the changes under its prefix, or the call would take quadratic time.
"""

from collections.abc import Sequence

from sortedcontainers import SortedSet

from nuntwist.model.prefixes import PrefixLengths
from nuntwist.model.ranges import END


class ChangedKeys:
    """The changes of one call. They are sorted only when a query asks for a prefix, so a call that
    only writes does not pay for that."""

    def __init__(self) -> None:
        self._unsorted: list[bytes] = []
        self._sorted: SortedSet[bytes] | None = None  # Creating one would slow every call.
        self._by_prefix: dict[bytes, list[bytes]] = {}
        self._lengths = PrefixLengths()

    def add(self, key: bytes) -> None:
        """Record a change of a key."""
        self._unsorted.append(key)

    def under(self, prefix: bytes) -> Sequence[bytes]:
        """Return the changed keys that begin with a prefix. Each later change of such a key is
        appended to the next result, so a caller need only remember how many it has seen."""
        if self._sorted is None:
            self._sorted = SortedSet()
        for key in self._unsorted:
            self._sorted.add(key)
            for length in self._lengths.candidates(key):
                if length <= len(key) and key[:length] in self._by_prefix:
                    self._by_prefix[key[:length]].append(key)
        self._unsorted.clear()
        if prefix not in self._by_prefix:
            self._by_prefix[prefix] = list(self._sorted.irange(prefix, prefix + END))
            self._lengths.adjust(prefix, 1)
        return self._by_prefix[prefix]
