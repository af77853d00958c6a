"""Counted fields in a linked database.

A counted field is a JSON field in which the access rules keep the number of certain other keys,
such as the votes for a card. It is derived data, so it is not replicated: entries store values
without counted fields, and each site inserts its own counts when it stores the winning value. A
recount therefore changes no entry, and never causes a conflict.
"""

from collections.abc import Iterable

from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.definitions import KeyRule
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.database import StoredDatabase


def _rule_with_counts(database: StoredDatabase, key: bytes) -> KeyRule | None:
    rules = rules_of(database)
    rule = rules.of_key(key) if rules is not None and rules.counting else None
    return rule if rule is not None and rule.counts else None


def without_counts(database: StoredDatabase, key: bytes, value: bytes | None) -> bytes | None:
    """Return a value without its counted fields (JSON fields in which the access rules keep a count
    of other keys). Values are sent to other sites in this form."""
    rule = _rule_with_counts(database, key)
    return value if rule is None or value is None else value_checks.without_counts(rule, value)


def with_counts(database: StoredDatabase, key: bytes, value: bytes) -> bytes:
    """Return a value with its counted fields (counts of other keys, such as votes) computed from
    the local data. :func:`can_count` must be true."""
    rule = _rule_with_counts(database, key)
    return value if rule is None else value_checks.with_counts(rule, database.key_index, key, value)


def can_count(database: StoredDatabase) -> bool:
    """Whether the counted fields that the access rules define, if any, can be computed now.
    Counting keys requires the database's key index to be complete."""
    return (
        database.key_index.is_complete
        or (rules := rules_of(database)) is None
        or not rules.counting
    )


def recounted(database: StoredDatabase, came_or_went: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Recompute the counted fields that depend on the given keys, which were just created or
    removed. Return each key whose count has changed, with its new value."""
    rules = rules_of(database)
    found = []
    if rules is not None and rules.counting:
        for key in {
            counter: None for other in came_or_went for counter in rules.counting_keys(other)
        }:
            rule = rules.of_key(key)
            if rule and (value := value_checks.recounted(rule, database, key)) is not None:
                found.append((key, value))
    return found
