"""Refuses new access rules if a connected node runs a release too old to parse them.

Each node tells its peers which of ``NEW_SETTINGS`` it knows; a node of release 1.1.0 reports none.
Names are compared instead of version numbers, so the check also holds for builds between two
releases.
"""

from __future__ import annotations

import json
import tomllib
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from nuntwist.errors import CommandError

NEW_SETTINGS: Final = (
    "auth.accounts",
    "auth.file_quota",
    "auth.growth",
    "auth.providers.*.guest",
    "functions",
    "keys.*.file",
    "keys.*.updated",
    "keys.*.where.[]",
)
"""The dotted paths of the rule settings that were added after release 1.1.0; ``*`` stands for any
name, and ``[]`` for an array among the listed fields. Add each new setting here. Never change an
entry, because other releases compare its text."""


def refuse_unreadable(stored: bytes, known_by_node: Mapping[str, Collection[str]]) -> None:
    """Check that the other nodes support every setting that the given rules use.

    :param stored: the rules in their stored form.
    :param known_by_node: the new settings that each node knows, by its address.
    :raise CommandError: if a node lacks a setting that the rules use.
    """
    try:
        document = tomllib.loads(str(json.loads(stored)))
    except (ValueError, RecursionError):
        # A restored archive may hold invalid rules. No release can parse them, so upgrading would
        # not help.
        return
    used = {setting for setting in NEW_SETTINGS if _has(document, setting.split("."))}
    too_old = sorted(node for node, known in known_by_node.items() if used.difference(known))
    if too_old:
        unknown = {setting for node in too_old for setting in used.difference(known_by_node[node])}
        raise CommandError(
            f"these rules use {', '.join(sorted(unknown))}, which the older release on"
            f" {', '.join(too_old)} cannot read: upgrade all nodes first".encode()
        )


def _has(table: object, path: Sequence[str]) -> bool:
    if not path:
        return True
    if path[0] == "[]":
        if isinstance(table, list):
            return any(_has(item, path) for item in table)
        return isinstance(table, str) and table.endswith("[]")
    if not isinstance(table, dict):
        return False
    return any(_has(value, path[1:]) for name, value in table.items() if path[0] in ("*", name))
