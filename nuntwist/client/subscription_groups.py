"""Finds the subscriptions that a change concerns, without visiting the others."""

from collections import Counter
from collections.abc import Hashable, Iterator
from typing import override

from nuntwist.client.values import matches


class Groups[Name: Hashable, Item](dict[Name, dict[Item, None]]):
    """Subscriptions by a name that they share. Each group is in the order of joining, and exists
    only while it is not empty."""

    def join(self, name: Name, subscription: Item) -> None:
        """Add a subscription to the end of a group."""
        self.setdefault(name, {})[subscription] = None

    def leave(self, name: Name, subscription: Item) -> None:
        """Undo :meth:`join`."""
        del self[name][subscription]
        if not self[name]:
            del self[name]


class PatternGroups[Item](Groups[str, Item]):
    """Subscriptions by their pattern."""

    def __init__(self) -> None:
        super().__init__()
        self._prefix_lengths: Counter[int] = Counter()

    @override
    def join(self, name: str, subscription: Item) -> None:
        super().join(name, subscription)
        if name.endswith("*"):
            self._prefix_lengths[len(name) - 1] += 1

    @override
    def leave(self, name: str, subscription: Item) -> None:
        super().leave(name, subscription)
        if name.endswith("*"):
            self._prefix_lengths -= Counter([len(name) - 1])

    def matching(self, key: str) -> Iterator[dict[Item, None]]:
        """Yield the groups whose pattern matches a key, with one look-up per prefix length."""
        if key in self and not key.endswith("*"):
            yield self[key]
        for length in self._prefix_lengths:
            pattern = key[:length] + "*"
            if length <= len(key) and pattern in self and matches(pattern, key):
                yield self[pattern]
