"""Counted fields in a linked database.

A field that the rules count follows from other keys, so it is no part of a write. Entries hold a
value without the counted fields of the site that wrote it. Each site fills in its own counts, by
its own rules, when it stores the winner. So a recount changes no entry, and is never a conflict.
"""

from __future__ import annotations

from collections.abc import Iterable

from nuntwist.access.rules import value_checks
from nuntwist.access.rules.definitions import KeyRule
from nuntwist.access.rules.parser import rules_of
from nuntwist.database.database import Database


def _rule_with_counts(database: Database, key: bytes) -> KeyRule | None:
    rules = rules_of(database)
    rule = rules.of_key(key) if rules is not None and rules.counting else None
    return rule if rule is not None and rule.counts else None


def without_counts(database: Database, key: bytes, value: bytes | None) -> bytes | None:
    """Return the value of a key as other sites get it."""
    rule = _rule_with_counts(database, key)
    return value if rule is None or value is None else value_checks.without_counts(rule, value)


def with_counts(database: Database, key: bytes, value: bytes) -> bytes:
    """Return a value of a key as clients read it. :func:`can_count` must hold."""
    rule = _rule_with_counts(database, key)
    return value if rule is None else value_checks.with_counts(rule, database, key, value)


def can_count(database: Database) -> bool:
    """Whether the counts of a database can be computed now, which needs the order of its keys."""
    return database.order.is_complete or (rules := rules_of(database)) is None or not rules.counting


def recounted(database: Database, came_or_went: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the keys whose counts are outdated by some keys, each with its new value."""
    rules, found = rules_of(database), []
    if rules is not None and rules.counting:
        for key in {one: None for other in came_or_went for one in rules.counting_keys(other)}:
            rule = rules.of_key(key)
            if rule and (value := value_checks.recounted(rule, database, key)) is not None:
                found.append((key, value))
    return found
