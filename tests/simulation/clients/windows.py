"""The live queries of a page: what it is told of them, and what they should answer.

The expected answer is worked out with ``sorted()`` from the content of the database, and shares no
code with the orders of a node.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final, TypeAlias

from tests.simulation.states import Picture

Query: TypeAlias = dict[str, Any]
"""The parameters of a query, as they are sent. Its pattern ends with ``*``."""
Answer: TypeAlias = int | list[tuple[str, object]]
"""A count; or each key with its version and value, and each level with its count."""

QUERIES: Final[list[Query]] = [
    {"pattern": "card/*", "order_by": "by", "reverse": True, "limit": 2},
    {"pattern": "count/*", "order_by": ".", "reverse": True, "limit": 2},
    {"pattern": "short/*", "order_by": ".", "limit": 1},
    {"pattern": "*", "order_by": ".", "from": 2, "limit": 4},
    {"pattern": "pair/*", "reverse": True, "limit": 3},
    {"pattern": "big/*", "reverse": True, "limit": 4},
    {"pattern": "*", "from": "card/2", "to": "pair/1a", "limit": 5},
    {"pattern": "*", "shallow": True, "limit": 6},
    {"pattern": "*", "count": True},
    {"pattern": "card/*", "order_by": "by", "equal": None, "count": True},
]
"""The limits are small, so that keys often enter and leave."""


class Windows:
    """The windows of one connection.

    :ivar queries: by the id of its window, each query whose watch was answered.
    :ivar values: of the keys in the windows.
    """

    def __init__(self) -> None:
        self.queries: dict[str, Query] = {}
        self.values: Picture = {}
        self._keys: dict[str, list[str]] = {}
        self._levels: dict[str, dict[str, int]] = {}
        self._counts: dict[str, int] = {}

    def take(self, told: dict[str, Any]) -> None:
        """Apply one element of ``windows`` in a message."""
        name = told["id"]
        if "count" in told:
            self._counts[name] = told["count"]
            return
        if "keys" in told:
            self._keys[name], self._levels[name] = told["keys"], {}
        else:
            moved = {*told["left"], *(key for _, key in told["placed"])}
            keys = self._keys[name] = [key for key in self._keys[name] if key not in moved]
            for index, key in told["placed"]:
                keys.insert(index, key)
        self._levels[name].update((one["prefix"], one["count"]) for one in told.get("prefixes", ()))

    def forget_what_left(self) -> None:
        """Drop the values of keys outside the windows, so that the node must send them again."""
        inside = {key for keys in self._keys.values() for key in keys}
        self.values = {key: value for key, value in self.values.items() if key in inside}

    def difference(self, content: Picture) -> str | None:
        """Describe the first window that is wrong; None if all are right.

        :param content: the keys of the database that the page may read.
        """
        for name, query in self.queries.items():
            shown, expected = self._shown(name), answer_of(query, content)
            if shown != expected:
                return f"has a wrong window for {query}: {shown!s:.400}, not {expected!s:.400}"
        return None

    def _shown(self, name: str) -> Answer:
        if name in self._counts:
            return self._counts[name]
        levels = self._levels[name]
        return [(key, levels.get(key) or self.values.get(key)) for key in self._keys[name]]


def answer_of(query: Query, content: Picture) -> Answer:
    """Answer a query by sorting all keys."""
    prefix, member = query["pattern"][:-1], query.get("order_by")
    ranks = {
        key: _rank(key if member is None else _member(value, member))
        for key, (_, value) in content.items()
        if key.startswith(prefix)
    }
    keys = sorted(ranks, key=lambda key: (ranks[key], key), reverse=query.get("reverse", False))
    for bound in query.keys() & {"from", "equal"}:
        keys = [key for key in keys if ranks[key] >= _rank(query[bound])]
    for bound in query.keys() & {"to", "equal"}:
        keys = [key for key in keys if ranks[key] <= _rank(query[bound])]
    if query.get("count"):
        return len(keys)
    if query.get("shallow"):
        keys = [key[: key.find("/", len(prefix)) + 1] or key for key in keys]
    names = list(Counter(keys).items())[: query["limit"]]
    return [(name, content.get(name, count)) for name, count in names]


def _member(value: object, name: str) -> object:
    if name == ".":
        return value
    return value.get(name) if isinstance(value, dict) else None


def _rank(value: object) -> tuple[int, Any]:
    """Null sorts first; then come booleans, numbers, strings, and the rest as equals."""
    for rank, kind in enumerate((bool, int | float, str), 1):
        if isinstance(value, kind):
            return rank, value
    return (0 if value is None else 4), 0
