"""Finds the route for the path and the method of a request."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import TYPE_CHECKING, Final

# A node without routes does not load Werkzeug.
lazy from werkzeug.exceptions import NotFound
lazy from werkzeug.routing import Map, PathConverter, Rule

from nuntwist.app.application import App
from nuntwist.app.routes.definitions import Route
from nuntwist.errors import StartError

if TYPE_CHECKING:
    from werkzeug.routing import MapAdapter

MAX_COMPARED: Final = 64
"""The number of characters of a mistyped path that are compared with the paths of the routes."""
_END: Final = "/$"
"""Appended to every rule and path, because Werkzeug would redirect or ignore a trailing slash."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A route, with the name of its application's database."""

    route: Route
    database: bytes


class RouteTable:
    """The routes of all applications of a node.

    :param apps: the applications, by the name of their database.
    :raise StartError: if two applications have a route with the same path and method.
    """

    def __init__(self, apps: Mapping[bytes, App]) -> None:
        self._by_rule: dict[str, dict[str, Endpoint]] = {}
        self._paths: set[str] = set()
        for database, app in apps.items():
            for route in app.routes.values():
                by_method = self._by_rule.setdefault(route.rule, {})
                if by_method.keys() & route.methods:
                    raise StartError(f"Two applications have a route with the path {route.path}.")
                by_method |= dict.fromkeys(route.methods, Endpoint(route, database))
                self._paths.add(route.path)
        self._matcher = _matcher_of(list(self._by_rule)) if self._by_rule else None

    def find(self, path: str) -> Mapping[str, Endpoint]:
        """Return the routes of the most specific matching path, by method; empty if none match."""
        if self._matcher is None or not path.startswith("/"):
            return {}
        try:
            rule, _ = self._matcher.match(path + _END)
        except NotFound:
            return {}
        return self._by_rule[rule]

    def most_similar(self, path: str) -> str | None:
        """Return the path of the route that a sender most likely meant; None without routes."""
        matches = get_close_matches(path[:MAX_COMPARED], self._paths, n=1, cutoff=0.0)
        return matches[0] if matches else None


def _matcher_of(rules: list[str]) -> MapAdapter:
    class RestConverter(PathConverter):
        regex = "(?s:.*)" + re.escape(_END)
        part_isolating = False

    # The converter consumes the suffix, which would otherwise rank a prefix above a parameter.
    compiled = [Rule(rule if "<rest:" in rule else rule + _END, endpoint=rule) for rule in rules]
    return Map(compiled, merge_slashes=False, converters={"rest": RestConverter}).bind("")
