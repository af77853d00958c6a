"""Refuses new access rules if a connected node runs a release too old to parse them, or
cannot store the files that they allow.

Each node tells its peers which of ``NEW_SETTINGS`` it knows.
Names are compared instead of version numbers, so the check also holds for builds between two
releases.
"""

import json
import tomllib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from nuntwist.errors import CommandError
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.database import StoredDatabase

NEW_SETTINGS: Final = (
    "auth.accounts",
    "auth.accounts.name with special spaces or invisible characters",
    "auth.file_quota",
    "auth.growth",
    "auth.providers.*.guest",
    "auth.providers.*.verifies_addresses",
    "functions",
    "keys.*.file",
    "keys.*.require.message with special spaces or invisible characters",
    "keys.*.updated",
    "keys.*.where.[]",
)
"""The dotted paths of the rule settings that were added after release 1.1.0; ``*`` stands for any
name, and ``[]`` for an array among the listed fields. An entry that ends in ``_SPECIAL_TEXT``
applies only to a text with characters that release 3.0.0 refused. Add each new setting here. Never
change an entry, because other releases compare its text."""
_SPECIAL_TEXT: Final = " with special spaces or invisible characters"
LACKS_BUCKET: Final = "!keys.*.file"
"""A node reports this among its settings if it has a folder for files, but would need S3."""
NEEDS_BUCKET: Final = (
    "a replica set, an engine, readers and snapshots in S3 need S3 for files too: set NUN_FILES to"
    " the same s3://BUCKET/PREFIX on every node"
)


def database_with_files(databases: Iterable[StoredDatabase]) -> str | None:
    """Return the name of a database whose rules use ``file``; None if there is none."""
    for database in databases:
        # Parsing all rules would delay the start of a node with many databases.
        if isinstance(database.rules, bytes) and b"file" not in database.rules:
            continue
        rules = rules_of(database)
        if rules is not None and rules.has_files:
            return database.name.decode()
    return None


def refuse_unreadable(stored: bytes, known_by_node: Mapping[str, Collection[str]]) -> None:
    """Check that the nodes support every setting that the given rules use.

    :param stored: the rules in their stored form.
    :param known_by_node: the new settings that each node knows, by its address.
    :raise CommandError: if a node lacks a setting that the rules use.
    """
    try:
        document = tomllib.loads(str(json.loads(stored)))
    except ValueError, RecursionError:
        # A restored archive may hold invalid rules. No release can parse them, so upgrading would
        # not help.
        return
    used = {setting for setting in NEW_SETTINGS if _uses(document, setting)}
    too_old = sorted(node for node, known in known_by_node.items() if used.difference(known))
    if too_old:
        unknown = {setting for node in too_old for setting in used.difference(known_by_node[node])}
        raise CommandError(
            f"these rules use {', '.join(sorted(unknown))}, which the older release on"
            f" {', '.join(too_old)} cannot read: upgrade all nodes first".encode()
        )
    with_folder = sorted(node for node, known in known_by_node.items() if LACKS_BUCKET in known)
    if with_folder and "keys.*.file" in used:
        raise CommandError(
            f"these rules use `file`, but files are kept in a folder on {', '.join(with_folder)};"
            f" {NEEDS_BUCKET}".encode()
        )


def _uses(document: object, setting: str) -> bool:
    """Whether rules use an entry of ``NEW_SETTINGS``."""
    path = setting.removesuffix(_SPECIAL_TEXT).removesuffix(".[]")
    values = list(_values_at(document, path.split(".")))
    texts = [value for value in values if isinstance(value, str)]
    if setting.endswith(_SPECIAL_TEXT):
        return not all(text.isprintable() for text in texts)
    if setting.endswith(".[]"):
        return any(text.endswith("[]") for text in texts)
    return bool(values)


def _values_at(value: object, path: Sequence[str]) -> Iterator[object]:
    """Yield the values at a path, with the items of each list in place of that list."""
    if isinstance(value, list) and value:
        for item in value:
            yield from _values_at(item, path)
    elif not path:
        yield value
    elif isinstance(value, dict):
        for name, child in value.items():
            if path[0] in ("*", name):
                yield from _values_at(child, path[1:])
