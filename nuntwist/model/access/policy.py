"""Principals, and the policies that decide their access to keys.

Every read, listing, watch, delivery and write is checked by a :class:`Policy`, in every dialect. A
visitor's policy follows the rules of its database
(:mod:`nuntwist.model.access.rules.visitor_policy`); all other policies follow a permission list.
Anything that is not granted is denied.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from functools import lru_cache
from typing import Final, override

from msgspec import Struct

from nuntwist.errors import DENIED, SECURE_KEY, CommandError
from nuntwist.model.access.permissions import Permissions
from nuntwist.model.database import ALL_USERS
from nuntwist.model.ranges import Ranges, matched_by

PARSED_LISTS: Final = 16_384
"""How many parsed permission lists are cached; each signed token may carry its own list."""


class Action(bytes, Enum):
    """An action on a key. The value is the action's letter in a permission list."""

    READ = b"r"
    WRITE = b"w"
    INCREMENT = b"i"
    REMOVE = b"x"
    LIST = b"l"
    ARBITRATE = b"a"
    SYNC = b"s"


_READ = Action.READ
_LIST = Action.LIST


class Principal(Struct, frozen=True, array_like=True, gc=False):
    """The identity of a session within one database. It is immutable; a new login replaces it.

    :ivar user: None if the session has logged in with the database's own token.
    :ivar admin: whether the session has given the admin credentials of the node.
    :ivar rights: the permission list in the session's JWT; None if the user's stored list applies.
    :ivar expires: when that JWT expires, in seconds since 1970; None without a JWT.
    :ivar rules: for a visitor, the digest of the rules at login; otherwise empty. A visitor without
        a signed or anonymous token has None as its ``user``.
    :ivar roles: the roles of a visitor.
    :ivar claims: the JWT claims named in ``[auth] claims`` of the rules, as a JSON object; or
        empty.
    :ivar is_guest: whether the identity provider has marked the visitor as a guest. Guests do not
        meet the rule condition ``signed-in``.
    :ivar is_forced: whether the admin acts as this visitor, and has authorised the request. A ban
        and the rules of functions then do not apply. No token or claim can set this field.
    """

    user: bytes | None = None
    admin: bool = False
    rights: bytes | None = None
    expires: float | None = None
    rules: bytes = b""
    roles: tuple[bytes, ...] = ()
    claims: bytes = b""
    is_guest: bool = False
    is_forced: bool = False

    @property
    def is_visitor(self) -> bool:
        """Whether this is a visitor, whose rights come from the database's access rules instead of
        a permission list."""
        return self.rules != b""

    @property
    def name(self) -> str | None:
        """The user name as text; None if there is no user."""
        return None if self.user is None else self.user.decode("utf-8", "replace")


class Policy(ABC):
    """Decides what one logged-in client may do with the keys of a database.

    :ivar text: identifies the policy: two policies with the same text make the same keys visible.
        None means that the policy is unrestricted.
    :ivar admin: whether the admin-only keys, which begin with ``$$``, may be used.
    """

    __slots__ = ()
    text: bytes | None
    admin: bool

    @abstractmethod
    def allows(self, action: Action, key: bytes) -> bool:
        """Whether an action on one key is allowed."""

    @abstractmethod
    def allows_any(self, *actions: Action) -> bool:
        """Whether at least one of the actions may be allowed on at least one key."""

    @abstractmethod
    def shows(self, key: bytes, is_named: bool) -> bool:
        """Whether the client may receive the value of a key. Call this only after :meth:`check` has
        allowed the requested key or pattern.

        :param is_named: whether the client has asked for this key by name. If the key only matched
            a pattern, the client also needs the right to list it.
        """

    @abstractmethod
    def ranges(self, action: Action, pattern: bytes) -> tuple[Ranges, bool]:
        """Return the key ranges of a pattern in which an action is allowed, whatever the values.

        :return: the ranges, and whether they are exact. If they are not exact, they may also
            contain forbidden keys, so the caller must check each key.
        """

    @abstractmethod
    def shown_ranges(self, pattern: bytes) -> tuple[Ranges, bool]:
        """Return the key ranges of a pattern whose values the client may receive, and whether the
        ranges are exact (contain no forbidden keys)."""

    @abstractmethod
    def check(self, action: Action, key: bytes) -> None:
        """Check that an action on a key is allowed. For ``LIST``, ``key`` may be a pattern, which
        is allowed if it could match a key that the client may see.

        :raise CommandError: if the action is not allowed.
        """


@dataclass(frozen=True, slots=True)
class ListPolicy(Policy):
    """The policy of a permission list. Two equal policies allow the same actions.

    :ivar text: the permission list; None allows all keys except the admin-only ``$$`` keys.
    :ivar admin: whether keys that begin with ``$$`` may be used too.
    """

    text: bytes | None
    admin: bool = False
    _permissions: Permissions | None = field(default=None, compare=False)

    @override
    def allows(self, action: Action, key: bytes) -> bool:
        if key[:2] == b"$$":
            return self.admin
        listed = self._permissions
        return listed is None or listed.allow(action, key)

    @override
    def allows_any(self, *actions: Action) -> bool:
        return self._permissions is None or any(map(self._permissions.names, actions))

    @override
    def shows(self, key: bytes, is_named: bool) -> bool:
        return self.allows(_READ, key) and (is_named or self.allows(_LIST, key))

    @override
    def ranges(self, action: Action, pattern: bytes) -> tuple[Ranges, bool]:
        within = matched_by(pattern)
        if pattern[:2] == b"$$":
            return within if self.admin else (), True
        listed = self._permissions
        return (within, True) if listed is None else listed.ranges(action, within)

    @override
    def shown_ranges(self, pattern: bytes) -> tuple[Ranges, bool]:
        if not pattern.endswith(b"*"):
            return matched_by(pattern) if self.allows(_READ, pattern) else (), True
        readable, is_exact = self.ranges(_READ, pattern)
        if self._permissions is None:
            return readable, is_exact
        listed, is_listed_exactly = self._permissions.ranges(_LIST, readable)
        return listed, is_exact and is_listed_exactly

    @override
    def check(self, action: Action, key: bytes) -> None:
        if not (self._reaches(key) if action is _LIST else self.allows(action, key)):
            raise CommandError(SECURE_KEY if key[:2] == b"$$" else DENIED)

    def _reaches(self, pattern: bytes) -> bool:
        listed = self._permissions
        prefix = pattern[:-1]
        if listed is None or pattern[:2] == b"$$" or not pattern.endswith(b"*"):
            return self.allows(_READ, pattern)
        return listed.reaches(_READ, prefix) and listed.reaches(_LIST, prefix)


ADMIN: Final = ListPolicy(None, admin=True)
UNRESTRICTED: Final = ListPolicy(None)
NO_RIGHTS: Final = ListPolicy(b"", False, Permissions())


def policy_of(principal: Principal, lists: Mapping[bytes, bytes]) -> Policy:
    """Return the policy for a client's identity, based on its permission list. A visitor gets
    ``NO_RIGHTS`` here, and needs a ``VisitorPolicy`` instead.

    :param lists: the permission lists of the client's database, by user name.
    """
    user = principal.user
    admin = principal.admin
    text = principal.rights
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
        # A list that cannot be parsed, such as one stored by a newer release, allows nothing.
        return NO_RIGHTS
