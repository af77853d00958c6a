"""Divides the keys of a linked database into *key groups* that are replicated in order, so
that the keys on which its access rules depend arrive first.

An access rule can test whether a key exists, or test one of its fields. That key then decides who
may read other keys. A change of such a *looked-up key* must therefore reach another site no later
than the values written after it. Looked-up keys can hold protected values too, so changes that
revoke access are sent first:

1. the looked-up keys that were removed,
2. the keys whose writing can revoke access: those that are tested by ``not exists``, by ``banned``,
or for the value of a field,
3. the keys that only ``exists`` looks up,
4. all other keys.

Each key belongs to exactly one of the last three groups, whether or not it exists. A removal is
therefore sent twice, which is cheap because it has no value. If the rules look up no keys, there is
only one group.
"""

import re
from collections.abc import Callable, Collection
from hashlib import blake2b
from itertools import takewhile
from typing import NamedTuple

from nuntwist.model.access.rules.definitions import Rules
from nuntwist.model.access.rules.templates import KeyForm
from nuntwist.model.ranges import EVERYTHING, Ranges, range_of, union


class KeyGroup(NamedTuple):
    """A group of keys that a sync sends before it continues with the next group.

    :ivar ranges: key ranges that contain all keys of the group, and possibly others.
    :ivar takes: returns whether a key belongs to the group.
    :ivar only_removed: whether the group skips keys that currently exist.
    """

    ranges: Ranges
    takes: Callable[[bytes], object]
    only_removed: bool = False


class KeyGroups:
    """The key groups in which a database is replicated, derived from its access rules.

    :ivar in_order: the groups, in the order in which they are sent.
    :ivar digest: a hash that is equal for all rules that result in the same groups.
    """

    def __init__(self, rules: Rules | None) -> None:
        self.rules = rules
        bans, rights = _forms(rules)
        self._is_ban = _matcher(bans)
        self._matches = _matcher(bans | rights)
        self.digest = blake2b(_regex(bans) + b"\n" + _regex(rights), digest_size=8).hexdigest()
        ahead = (
            KeyGroup(_ranges(bans | rights), self.is_looked_up, only_removed=True),
            KeyGroup(_ranges(bans), self._is_ban),
            KeyGroup(_ranges(rights), lambda key: self.is_looked_up(key) and not self._is_ban(key)),
        )
        others = KeyGroup(EVERYTHING, lambda key: not self.is_looked_up(key))
        self.in_order = [*(early for early in ahead if early.ranges), others]

    def is_looked_up(self, key: bytes) -> bool:
        """Whether an access rule can test this key, for its existence or for one of its fields."""
        return self._matches(key) is not None


def _forms(rules: Rules | None) -> tuple[set[KeyForm], set[KeyForm]]:
    """Return two sets of patterns of the keys that the access rules test: the keys whose writing
    can revoke access, and the keys whose existence only grants access."""
    bans: set[KeyForm] = set()
    rights: set[KeyForm] = set()
    for conditions, grants in ((rules.granting, True), (rules.banned, False)) if rules else ():
        for term in (term for condition in conditions for term in condition.terms):
            if term.form is not None:
                (rights if grants and term.kind == "exists" else bans).add(term.form)
    return bans, rights


def _regex(forms: Collection[KeyForm]) -> bytes:
    def segment(part: bytes | int) -> bytes:
        if isinstance(part, int):
            return b"[^/]*"
        return b".*" if part == b"*" else re.escape(part)

    return b"|".join(sorted({b"/".join(map(segment, form.parts)) for form in forms})) or b"(?!)"


def _matcher(forms: Collection[KeyForm]) -> Callable[[bytes], object]:
    return re.compile(_regex(forms), re.DOTALL).fullmatch


def _ranges(forms: Collection[KeyForm]) -> Ranges:
    def pattern(form: KeyForm) -> bytes:
        fixed = list(takewhile(lambda part: isinstance(part, bytes), form.parts))
        words = [part for part in fixed if isinstance(part, bytes)]
        return b"/".join(words if len(fixed) == len(form.parts) else [*words, b"*"])

    return union(range_of(pattern(form)) for form in forms)
