"""The author of a write, and the changes that are planned before any of them is applied."""

import math
from typing import Final, NamedTuple

from msgspec import Struct, field

from nuntwist.base.log_entry import LogEntry
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.sessions.session import Session
from nuntwist.errors import Error
from nuntwist.model.access.policy import ADMIN, Policy, Principal
from nuntwist.model.access.rules.definitions import KeyRule, Rules
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import FILE_FIELD, FileRecord
from nuntwist.model.json_values import parsed


class Author(Struct, frozen=True, gc=False):
    """The identity and the rights with which a write is made.

    :ivar name: the public name of the session; empty if it has none.
    :ivar owner: the owner that is stored with the session's ephemeral keys.
    :ivar charged_address: the IP address whose ``growth`` limit (on added data) is charged for the
        write. This is the address of the visitor who writes, or who has scheduled the job that
        writes. It is empty for other authors.
    :ivar sets_node_fields: whether an author with the rights of a back end may supply the fields
        that the node normally fills in, such as the owner and the timestamps.
    """

    principal: Principal
    policy: Policy
    name: bytes = b""
    owner: bytes = b""
    charged_address: str = ""
    sets_node_fields: bool = True

    @classmethod
    def of(cls, session: Session) -> Author:
        """Return the author of a session's writes."""
        return cls(
            session.identity.principal,
            session.identity.policy,
            session.identity.name,
            session.identity.owner,
            session.identity.charged_address,
        )

    def rules_in(self, database: StoredDatabase) -> Rules | None:
        """Return the rules of the database that this author writes to; None if it has none."""
        if database.rules is None:
            return None
        policy = self.policy
        if isinstance(policy, VisitorPolicy) and policy.is_current_for(database):
            return policy.built_from
        return rules_of(database)


NODE: Final = Author(Principal(admin=True), ADMIN)
"""The author of the node's own writes, such as expiry."""


class PlannedChange(Struct, gc=False):
    """A planned change to one key, which is applied once all checks have passed.

    :ivar old: the key's current entry; None if the key has no value.
    :ivar value: the new value; None removes the key.
    :ivar lifetime: the expiry time in milliseconds since 1970 (0 for none), and the id of the
        session that owns the key if it is ephemeral.
    :ivar write: the write that has caused this change; None if the change opens a conflict.
    """

    key: bytes
    old: LogEntry | None
    value: bytes | None
    version: int
    lifetime: tuple[int, bytes] = (0, b"")
    write: Write | None = None


class Attachment(NamedTuple):
    """What the node stores in the field ``file`` of a planned value; None removes the field."""

    field: object = None


def file_field(text: bytes | None) -> object:
    """Return the field ``file`` of a stored value; None if it has none."""
    value = parsed(text) if text else None
    return value.get(FILE_FIELD) if isinstance(value, dict) else None


class ValidatorTime(Struct, gc=False):
    """The time that the validators take for one request. All their calls share one time limit.

    :ivar limit: the seconds that they may take, if that is less than the node's time limit.
    :ivar used: the seconds that they have taken.
    :ivar refusal: the error with which a write was refused because no time was left.
    """

    limit: float = math.inf
    used: float = 0.0
    refusal: Error | None = None


class WritePlan(Struct, gc=False):
    """The state that is collected while the writes of one request are checked.

    :ivar key_rules: the rule that matches each key; empty if the database has no rules.
    :ivar allowed: for each key, False if its write is refused but the error is reported last, so as
        not to reveal whether an unreadable key exists.
    :ivar renewals: the ephemeral keys that only move to another node, with their entries and their
        new lifetimes. They keep their versions, and their watchers see nothing.
    :ivar sizes: for each key, the value bytes to charge to a visitor's ``upload`` limit.
    :ivar files: the id and the new record of each object that the writes attach, rename or move.
    :ivar is_counted: whether the writes have been charged to the visitor's rate limits.
    :ivar read: the total size of the old values that merges and increments have read.
    :ivar position: the position in the request of the write being checked, which an error reports;
        None while the request is checked as a whole.
    """

    rules: Rules | None = None
    # msgspec gives each instance its own copy of an empty default.
    key_rules: dict[bytes, KeyRule | None] = {}
    allowed: dict[bytes, bool] = {}
    changes: dict[bytes, PlannedChange] = {}
    renewals: dict[bytes, tuple[LogEntry, int, bytes]] = {}
    sizes: dict[bytes, int] = {}
    files: list[tuple[str, FileRecord]] = []
    read: int = 0
    is_counted: bool = False
    position: int | None = None
    validator_time: ValidatorTime = field(default_factory=ValidatorTime)
