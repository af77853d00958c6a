"""Principals, and the one policy that decides all their rights on keys.

Every read, listing, watch, delivery and write asks a :class:`Policy`, in every dialect. That of a
visitor follows the rules of its database (:mod:`nuntwist.access.rules.visitor_policy`); all others
follow a permission list. What neither gives is denied.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from functools import lru_cache
from typing import Final

from msgspec import Struct

from nuntwist.access.permissions import Permissions
from nuntwist.database.database import ALL_USERS
from nuntwist.database.ranges import Ranges, matched_by
from nuntwist.errors import DENIED, SECURE_KEY, CommandError

PARSED_LISTS: Final = 16_384
"""How many permission lists are kept parsed; each signed token may bring its own."""


class Action(bytes, Enum):
    """What is done with a key. The value is its letter in a permission list."""

    READ = b"r"
    WRITE = b"w"
    INCREMENT = b"i"
    REMOVE = b"x"
    LIST = b"l"
    ARBITRATE = b"a"
    SYNC = b"s"


_READ, _LIST = Action.READ, Action.LIST


class Principal(Struct, frozen=True, array_like=True, gc=False):
    """Who is asking, within one database. A new login replaces it; it never changes.

    :ivar user: None with the token of the database.
    :ivar admin: whether the credentials of the node were given.
    :ivar rights: the permission list in its signed token; None if that of the user applies.
    :ivar expires: when its signed token ends, in seconds since 1970; None if it has none.
    :ivar rules: for a visitor, the digest of the rules under which it has logged in; else empty.
        The ``user`` of a visitor is None if it has none.
    :ivar roles: those of a visitor.
    """

    user: bytes | None = None
    admin: bool = False
    rights: bytes | None = None
    expires: float | None = None
    rules: bytes = b""
    roles: tuple[bytes, ...] = ()

    @property
    def is_visitor(self) -> bool:
        """Whether the rules of the database decide its rights, instead of a permission list."""
        return self.rules != b""

    @property
    def name(self) -> str | None:
        """The user as text; None with the token of the database."""
        return None if self.user is None else self.user.decode("utf-8", "replace")


class Policy(ABC):
    """What a principal may do with the keys of a database.

    :ivar text: policies with the same text show the same keys; None if there is no restriction.
    :ivar admin: whether keys that begin with ``$$`` may be used.
    """

    __slots__ = ()
    text: bytes | None
    admin: bool

    @abstractmethod
    def allows(self, action: Action, key: bytes) -> bool:
        """Decide one action on one key."""

    @abstractmethod
    def allows_any(self, *actions: Action) -> bool:
        """Whether one of the actions may be allowed on some key."""

    @abstractmethod
    def shows(self, key: bytes, is_named: bool) -> bool:
        """Whether the value of a key may be sent, once :meth:`check` has allowed its pattern.

        :param is_named: whether the client has asked for this key. A key that a pattern has found
            needs the right to be listed too.
        """

    @abstractmethod
    def ranges(self, action: Action, pattern: bytes) -> tuple[Ranges, bool]:
        """Find the keys of a pattern on which an action is allowed, whatever they hold.

        :return: ranges that hold all of them, and whether they hold no other keys.
        """

    @abstractmethod
    def shown_ranges(self, pattern: bytes) -> tuple[Ranges, bool]:
        """Find the keys of a pattern that :meth:`shows` allows; the result is as of ``ranges``."""

    @abstractmethod
    def check(self, action: Action, key: bytes) -> None:
        """Require an action on a key. ``LIST`` takes a pattern too, which must show some key.

        :raise CommandError: if it is not allowed.
        """


@dataclass(frozen=True, slots=True)
class ListPolicy(Policy):
    """The policy of a permission list. Equal ones allow the same.

    :ivar text: the permission list; None if all keys may be used that do not begin with ``$$``.
    :ivar admin: whether those keys may be used too.
    """

    text: bytes | None
    admin: bool = False
    _permissions: Permissions | None = field(default=None, compare=False)

    def allows(self, action: Action, key: bytes) -> bool:
        if key[:2] == b"$$":
            return self.admin
        listed = self._permissions
        if listed is None:
            return True
        return listed.lists(key) if action is _LIST else listed.allow(action, key)

    def allows_any(self, *actions: Action) -> bool:
        return self._permissions is None or any(map(self._permissions.names, actions))

    def shows(self, key: bytes, is_named: bool) -> bool:
        return self.allows(_READ, key) and (is_named or self.allows(_LIST, key))

    def ranges(self, action: Action, pattern: bytes) -> tuple[Ranges, bool]:
        within = matched_by(pattern)
        if pattern[:2] == b"$$":
            return within if self.admin else (), True
        listed = self._permissions
        return (within, True) if listed is None else listed.ranges(action, within)

    def shown_ranges(self, pattern: bytes) -> tuple[Ranges, bool]:
        if not pattern.endswith(b"*"):
            return matched_by(pattern) if self.allows(_READ, pattern) else (), True
        readable, is_exact = self.ranges(_READ, pattern)
        if self._permissions is None:
            return readable, is_exact
        listed, is_listed_exactly = self._permissions.ranges(_LIST, readable)
        return listed, is_exact and is_listed_exactly

    def check(self, action: Action, key: bytes) -> None:
        if not (self._reaches(key) if action is _LIST else self.allows(action, key)):
            raise CommandError(SECURE_KEY if key[:2] == b"$$" else DENIED)

    def _reaches(self, pattern: bytes) -> bool:
        listed, prefix = self._permissions, pattern[:-1]
        if listed is None or pattern[:2] == b"$$" or not pattern.endswith(b"*"):
            return self.allows(_READ, pattern)
        return listed.reaches(_READ, prefix) and (listed.lists_all or listed.reaches(_LIST, prefix))


ADMIN: Final = ListPolicy(None, admin=True)
UNRESTRICTED: Final = ListPolicy(None)
NO_RIGHTS: Final = ListPolicy(b"", False, Permissions())


def policy_of(principal: Principal, lists: Mapping[bytes, bytes]) -> Policy:
    """Find the policy of a principal that is no visitor, as it is now.

    :param lists: the permission lists of its database, by the name of the user.
    """
    user, admin, text = principal.user, principal.admin, principal.rights
    if admin or principal.is_visitor:
        return NO_RIGHTS if principal.is_visitor else ADMIN
    if text is None:
        text = lists.get(user or ALL_USERS)
    if text is None:
        return UNRESTRICTED if user is None else NO_RIGHTS
    return _parsed(text)


@lru_cache(PARSED_LISTS)
def _parsed(text: bytes) -> Policy:
    try:
        return ListPolicy(text, False, Permissions(text))
    except CommandError:
        # A list that cannot be parsed, such as one of a later version, allows nothing.
        return NO_RIGHTS
