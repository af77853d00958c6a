"""The live queries that simulated clients use, and their expected results.

The expected result is computed with ``sorted()`` from the content of the database, and shares no
code with the indexes of a node.
"""

from collections import Counter
from typing import Any, Final

from tests.simulation.states import Picture

type Query = dict[str, Any]
"""The parameters of a query, as they are sent. The pattern ends with ``*``."""
type Response = int | list[tuple[str, object]]
"""The result of a query: a count, or a list that has each key with its version and value, and each
prefix of a shallow query with its count."""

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
"""The live queries that simulated clients choose from. Their limits are small, so that keys often
enter and leave the results."""


def response_of(query: Query, content: Picture) -> Response:
    """Compute the result of a query by sorting all keys."""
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
    if len(bounds := query.keys() & {"from", "to"}) == 1:
        wanted_type = _rank(query[bounds.pop()])[0]
        keys = [key for key in keys if ranks[key][0] == wanted_type]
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
    """Return the sort key of a JSON value. Null sorts first, then booleans, numbers and strings.
    Arrays and objects sort last, and are equal to each other."""
    for rank, kind in enumerate((bool, int | float, str), 1):
        if isinstance(value, kind):
            return rank, value
    return (0 if value is None else 4), 0
