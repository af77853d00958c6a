"""The rules of a database: what visitors may do, and what its values must look like.

docs/guide/rules.md explains them. :mod:`nuntwist.access.rules.parser` makes them from their text,
and :mod:`nuntwist.access.rules.visitor_policy` decides by them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, NamedTuple

from nuntwist.access.rules.schemas import Schema
from nuntwist.access.rules.templates import KeyForm, Template
from nuntwist.database.ranges import Ranges, range_of, union

ACTIONS: Final = ("read", "list", "create", "update", "delete", "publish")
ANONYMOUS: Final = b"anon:"
SIGNED_USER: Final = b"signed:"
"""What the ids of anonymous users begin with, and those from the database's signing keys."""


class Rate(NamedTuple):
    """An amount in a period of seconds, with its text in the rules."""

    amount: int
    seconds: int
    text: str


DEFAULT_RATE: Final = Rate(50, 1, "50/second")
DEFAULT_UPLOAD: Final = Rate(1 << 20, 60, "1MiB/minute")
DEFAULT_MAX_BYTES: Final = 64 << 10


class Term(NamedTuple):
    """One term of a condition.

    :ivar argument: the name of a role, the place of a variable, or the key that is looked for.
    """

    kind: Literal["anyone", "signed-in", "role", "variable", "exists", "not exists", "owner"]
    argument: Any = None


class Condition(NamedTuple):
    """Terms that must all hold, with their text in the rules."""

    text: str
    terms: tuple[Term, ...]


@dataclass(eq=False, slots=True)
class KeyRule:
    """The rules for the keys of one template.

    :ivar conditions: by action, those of which one must hold. ``read`` has those of ``list`` too.
    :ivar owner: the field in which the node keeps who has created the key.
    :ivar created: the field in which it keeps when, in milliseconds since 1970.
    :ivar counts: by field, the pattern whose keys the node counts in it.
    :ivar order_by: the fields by which visitors may order, each as its path.
    :ivar node_fields: the names of all fields that the node writes.
    """

    template: Template
    conditions: Mapping[str, tuple[Condition, ...]]
    schema: Schema | None = None
    owner: str | None = None
    created: str | None = None
    counts: Mapping[str, KeyForm] = field(default_factory=dict)
    order_by: frozenset[tuple[str, ...]] = frozenset()
    rate: Rate = DEFAULT_RATE
    max_bytes: int = DEFAULT_MAX_BYTES
    ephemeral: bool = False
    node_fields: tuple[str, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.node_fields = (*filter(None, (self.owner, self.created)), *self.counts)


class Role(NamedTuple):
    """A user has a role if the claim at a path is a value, or is a list with it."""

    claim: tuple[str, ...]
    has: str | int | bool


@dataclass(frozen=True, slots=True)
class Provider:
    """An issuer of OpenID Connect, whose users are visitors.

    :ivar name: what the ids of its users begin with, before a colon.
    :ivar jwks_uri: where its keys are; None to find that by discovery.
    """

    name: str
    issuer: str
    audience: str
    jwks_uri: str | None
    roles: Mapping[str, Role]


class Rules:
    """The rules of one database. They never change; new rules replace them.

    :param digest: differs for each text of rules, and is never empty.
    :param anonymous: new anonymous users of an address; None if there are no anonymous users.
    :param upload: bytes that a user may write.
    :ivar counting: the rules that have counts.
    :ivar roles: those that a condition names.
    """

    def __init__(
        self,
        digest: bytes,
        keys: Sequence[KeyRule] = (),
        anonymous: Rate | None = None,
        upload: Rate = DEFAULT_UPLOAD,
        providers: Sequence[Provider] = (),
    ) -> None:
        self.digest, self.keys, self.anonymous, self.upload = digest, keys, anonymous, upload
        self.providers = providers
        self.counting = [rule for rule in keys if rule.counts]
        conditions = [one for rule in keys for some in rule.conditions.values() for one in some]
        self.roles = {t.argument for one in conditions for t in one.terms if t.kind == "role"}
        groups = b"|".join(b"(%b)" % rule.template.regex for rule in keys)
        self._match = re.compile(rb"(?!\$)(?:%b)" % groups).fullmatch

    def of_key(self, key: bytes) -> KeyRule | None:
        """Return the rule whose template matches a key; None if there is none."""
        found = self._match(key)
        return self.keys[found.lastindex - 1] if found and found.lastindex else None

    def reached_by(self, prefix: bytes) -> tuple[list[KeyRule], list[bytes]]:
        """Return the rules whose keys can begin with a prefix, and its closed segments."""
        *closed, rest = prefix.split(b"/")
        reached = [rule for rule in self.keys if rule.template.is_reached(closed, rest)]
        return [] if prefix.startswith(b"$") else reached, closed

    def counting_keys(self, key: bytes) -> list[bytes]:
        """Return the keys that have a count which changes when a key comes or goes."""
        segments = key.split(b"/")
        forms = ((form, rule) for rule in self.counting for form in rule.counts.values())
        return [
            found for form, rule in forms if (found := form.counting_key(segments, rule.template))
        ]


def ranges_of(rules: Sequence[KeyRule]) -> Ranges:
    """Return ranges that hold all keys of some rules."""
    return union(range_of(rule.template.prefix + b"*") for rule in rules)
