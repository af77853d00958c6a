"""A reference implementation of queries, and a minimal client for live queries.

The reference computes each result from a plain dictionary with ``sorted()``.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from nuntwist.testing import PageConnection

TYPES = ("null", "boolean", "boolean", "number", "string", "other")
"""The JSON type of each rank."""


def rank(value: Any) -> tuple[int, Any]:
    """Return the sort key of a JSON value."""
    if value is None or isinstance(value, bool):
        return {None: 0, False: 1, True: 2}[value], 0
    if isinstance(value, int | float):
        return 3, value
    return (4, value) if isinstance(value, str) else (5, 0)


def field_of(value: Any, path: str) -> Any:
    """Return the field of a value at a dotted path; None if it is missing."""
    for name in path.split(".") if path != "." else ():
        value = value.get(name) if isinstance(value, dict) else None
    return value


def candidates(value: Any, path: str) -> list[Any]:
    """Return the values of which one must equal that of a filter."""
    if not path.endswith("[]"):
        return [field_of(value, path)]
    array = field_of(value, path[:-2] or ".")
    return array if isinstance(array, list) else []


def expected(data: Mapping[str, Any], query: Mapping[str, Any]) -> Any:
    """Return a query's count, or its complete result in order, ignoring its limit.

    The result is a list of (key, value) pairs. A shallow query also has (prefix, count) pairs.
    """
    prefix, order_by = query["pattern"][:-1], query.get("order_by")

    def place(key: str) -> Any:
        return rank(field_of(data[key], order_by) if order_by else key)

    keys = [key for key in data if key.startswith(prefix)]
    for path, wanted in query.get("where", {}).items():
        keys = [key for key in keys if rank(wanted) in map(rank, candidates(data[key], path))]
    for name, holds in (("from", tuple.__ge__), ("to", tuple.__le__), ("equal", tuple.__eq__)):
        if name in query:
            keys = [key for key in keys if holds(place(key), rank(query[name]))]
    if len(bounds := query.keys() & {"from", "to"}) == 1:
        wanted_type = TYPES[rank(query[bounds.pop()])[0]]
        keys = [key for key in keys if TYPES[place(key)[0]] == wanted_type]
    if query.get("count"):
        return len(keys)
    keys.sort(key=lambda key: (place(key), key), reverse=query.get("reverse", False))
    if not query.get("shallow"):
        return [(key, data[key]) for key in keys]
    names = Counter(key[: key.find("/", len(prefix)) + 1] or key for key in keys)
    return [(n, count if "/" in n[len(prefix) :] else data[n]) for n, count in names.items()]


class Windows:
    """Tracks the results of one client's live queries by applying the node's notifications.

    :ivar messages: the parameters of all ``changes`` notifications read so far.
    """

    def __init__(self, page: PageConnection) -> None:
        self.page = page
        self.messages: list[Any] = []
        self._values: dict[str, Any] = {}
        self._windows: dict[str, Any] = {}
        self._levels: dict[tuple[str, str], int] = {}

    def watch(self, **query: Any) -> str:
        """Begin a live query, and return the id by which notifications refer to its result."""
        response = self.page.call("watch", query=query)
        assert "window" in response, response
        return str(response["window"])

    def shown(self, name: str) -> Any:
        """Apply pending notifications, and return the current result of the live query with the id
        ``name``, in the format of :func:`expected`."""
        self.page.messages()
        notifications, self.page.notifications = self.page.notifications, []
        for message in notifications:
            self._apply(message["params"])
        window = self._windows[name]
        if isinstance(window, int):
            return window
        return [(key, self._levels.get((name, key)) or self._values[key]) for key in window]

    def _apply(self, params: Any) -> None:
        self.messages.append(params)
        for change in params["changes"]:
            self._values[change["key"]] = change.get("value")
        for one in params.get("windows", ()):
            name = one["id"]
            self._levels |= {(name, p["prefix"]): p["count"] for p in one.get("prefixes", ())}
            if "placed" not in one:
                self._windows[name] = one.get("keys", one.get("count"))
                continue
            moved = {*one["left"], *(key for _, key in one["placed"])}
            keys = self._windows[name] = [key for key in self._windows[name] if key not in moved]
            for place, key in one["placed"]:
                keys.insert(place, key)
