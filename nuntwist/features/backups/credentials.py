"""Keeps the credentials of a database through a restore, which must not undo a revocation.

The *credentials* of a database are its token, its users, their permissions and its signing keys.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from nuntwist.base.log_entry import REMOVE, SET
from nuntwist.core.operations.writes.foreign_entries import printable
from nuntwist.model.database import (
    ANONYMOUS_KEY,
    PERMISSION_PREFIX,
    SIGNED_OUT_PREFIX,
    SIGNING_KEYS,
    TOKEN_KEY,
    USER_PREFIX,
    StoredDatabase,
)
from nuntwist.model.ranges import range_of, union
from nuntwist.model.versions import version_of

if TYPE_CHECKING:
    from nuntwist.core.pipeline.state_machine import StateMachine

MAX_LISTED: Final = 100
"""The maximum number of credentials that the report of a restore lists by name. The others are only
counted."""
AT_ONCE: Final = 500
"""The number of credentials that are compared in one step, before yielding to the reactor."""
_KEYS: Final = (TOKEN_KEY, SIGNING_KEYS, ANONYMOUS_KEY)
_PREFIXES: Final = (USER_PREFIX, PERMISSION_PREFIX, SIGNED_OUT_PREFIX)
_RANGES: Final = union(map(range_of, [*_KEYS, *(prefix + b"*" for prefix in _PREFIXES)]))
_DESCRIPTIONS: Final = {
    TOKEN_KEY: b"the token",
    SIGNING_KEYS: b"the signing keys",
    USER_PREFIX: b"the user ",
    PERMISSION_PREFIX: b"the permissions of ",
}


class LeftOut(Struct):
    """What a restore has not restored from its archive.

    :ivar credentials: the number of credentials that differ from the current ones.
    :ivar listed: descriptions of the first ``MAX_LISTED`` of them, such as ``shop: the token``.
    :ivar existing: the number of keys that the mode ``missing`` skipped because they exist.
    :ivar ended: the number of keys that it skipped because they are ephemeral or have expired.
    :ivar held_jobs: the number of jobs that it has stored but not scheduled, by database.
    :ivar rules: the databases that have kept their rules, which differ from those of the archive.
    """

    credentials: int = 0
    listed: list[str] = field(default_factory=list)
    existing: int = 0
    ended: int = 0
    held_jobs: dict[str, int] = field(default_factory=dict)
    rules: set[str] = field(default_factory=set)

    def add_credential(self, current: StoredDatabase, key: bytes, archived: bytes | None) -> None:
        """Report that a credential in the archive was not restored, unless it equals the one in the
        current database."""
        prefix = next(filter(key.startswith, _DESCRIPTIONS), None)
        if prefix is None or not archived or archived == current.value(key):
            return
        self.credentials += 1
        if len(self.listed) < MAX_LISTED:
            description = _DESCRIPTIONS[prefix] + printable(key.removeprefix(prefix))
            self.listed.append((printable(current.name) + b": " + description).decode())


def is_credential(key: bytes) -> bool:
    """Whether a key holds a credential, or a record that is written when a credential changes."""
    return key in _KEYS or key.startswith(_PREFIXES)


def copy_credentials(
    state: StateMachine, current: StoredDatabase, staged: StoredDatabase, left_out: LeftOut
) -> Iterator[None]:
    """Replace the credentials of a newly restored database (``staged``) with those of the database
    that it is about to replace (``current``). The work is done in steps.

    :param left_out: records the archived credentials that are discarded.
    :raise CommandError: if writes are refused.
    """
    keys: dict[bytes, None] = {}
    for database in (staged, current):
        for found in _credential_keys(database):
            keys.update(dict.fromkeys(found))
            yield None
    for count, key in enumerate(keys, 1):
        value = current.value(key)
        archived = staged.value(key)
        if value != archived:
            left_out.add_credential(current, key, archived)
            if value is None:
                state.change(staged, REMOVE, key)
            else:
                state.change(staged, SET, key, value, max(version_of(current.find(key)), 0))
        if count % AT_ONCE == 0:
            yield None


def _credential_keys(database: StoredDatabase) -> Iterator[list[bytes]]:
    if database.key_index.is_complete:
        yield database.key_index.scan(_RANGES, database.key_count())
        return
    # Shortly after the node starts, the sorted key index is not built yet, so scan the shards.
    for shard in database.shards:
        yield [key for key in shard if key[:2] == b"$$" and is_credential(key)]
