"""The author of a write, and the changes that are planned before any of them is applied."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from nuntwist.access.policy import ADMIN, Policy, Principal
from nuntwist.access.rules.definitions import KeyRule, Rules
from nuntwist.access.rules.parser import rules_of
from nuntwist.access.rules.visitor_policy import (
    VisitorPolicy,
)
from nuntwist.base.log_entry import LogEntry
from nuntwist.database.database import (
    Database,
)
from nuntwist.protocol.calls.requests import Write
from nuntwist.sessions.session import Session


class Author(Struct, frozen=True, gc=False):
    """Who writes.

    :ivar name: the public name of the session; empty if it has none.
    :ivar owner: what its ephemeral keys belong to.
    """

    principal: Principal
    policy: Policy
    name: bytes = b""
    owner: bytes = b""

    @classmethod
    def of(cls, session: Session) -> Author:
        """Return the author of a session's writes."""
        return cls(session.principal, session.policy, session.name, session.owner)

    def rules_in(self, database: Database) -> Rules | None:
        """Return the rules of the database that this author writes to; None if it has none."""
        if database.rules is None:
            return None
        policy = self.policy
        if isinstance(policy, VisitorPolicy) and policy.is_current_for(database):
            return policy.built_from
        return rules_of(database)


NODE: Final = Author(Principal(admin=True), ADMIN)
"""The author of what the node writes by itself."""


class Change(Struct, gc=False):
    """What is done to one key when all checks have passed.

    :ivar old: the entry that it replaces.
    :ivar value: None removes the key.
    :ivar lifetime: when the key ends, and its owner.
    :ivar write: that it follows from; None if it opens a conflict.
    """

    key: bytes
    old: LogEntry | None
    value: bytes | None
    version: int
    lifetime: tuple[int, bytes] = (0, b"")
    write: Write | None = None


class Plan(Struct, gc=False):
    """What is known of the writes of one call, before any is applied.

    :ivar key_rules: the rule that matches each key; empty if the database has no rules.
    :ivar allowed: by key, what :meth:`Writer.authorise` has returned.
    :ivar sizes: by key, the bytes that count against the ``upload`` of a visitor.
    :ivar is_counted: whether the writes were counted against the rates of a visitor.
    :ivar read: the bytes of the old values from which new ones were computed.
    """

    rules: Rules | None
    key_rules: dict[bytes, KeyRule | None]
    allowed: dict[bytes, bool]
    changes: dict[bytes, Change]
    sizes: dict[bytes, int]
    read: int = 0
    is_counted: bool = False
