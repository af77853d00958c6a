"""Checks the conditions of a write: its version, and whether the key must exist."""

from msgspec import structs

from nuntwist.base.log_entry import IN_RESOLUTION, LogEntry
from nuntwist.core.operations.writes.conventions import CONVENTIONS
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.errors import CommandError, ErrorKind, not_met
from nuntwist.model import json_values
from nuntwist.model.access.policy import Action
from nuntwist.model.database import StoredDatabase
from nuntwist.model.versions import ANY_VERSION, next_version, refuse_jump, version_of


def check_condition(
    author: Author, database: StoredDatabase, write: Write, old: LogEntry | None
) -> int | None:
    """Check the conditions of a write against the entry of its key.

    :return: the version number to store; None if the write conflicts, and an arbiter has to decide.
    :raise CommandError: if a condition is not met.
    """
    conventions = CONVENTIONS[write.source]
    current = version_of(old)
    if conventions.is_decided:
        is_named = write.version != ANY_VERSION or write.kind == "remove"
        return write.version if is_named else current + 1
    if not _is_met(author, database, write, old):
        shown = old if author.policy.allows(Action.READ, write.key) else None
        raise CommandError(structs.replace(not_met(write.key), current=shown))
    if write.kind == "check":
        return current
    if conventions.counts_versions and write.kind != "remove":
        return _classic_version(database, write, current)
    if current == IN_RESOLUTION:
        raise CommandError(b"key is in conflict resolution", ErrorKind.UNAVAILABLE)
    return ANY_VERSION if write.kind == "remove" else current + 1


def owns(author: Author, database: StoredDatabase, entry: LogEntry | None) -> bool:
    """Whether an entry is an ephemeral key of the author's session."""
    lifetime = database.lifetimes.of(entry)
    # The owner id begins with the session name. All session names have the same length, so a prefix
    # match cannot confuse two sessions.
    return lifetime is not None and author.name != b"" and lifetime.owner.startswith(author.name)


def _is_met(author: Author, database: StoredDatabase, write: Write, old: LogEntry | None) -> bool:
    if old is None:
        if write.renew and database.lifetimes.was_disowned(author.name, write.key):
            return False
        return not write.if_exists and write.if_version is None
    if write.if_exists is False or (write.renew and not owns(author, database, old)):
        return False
    return write.if_version is None or json_values.version_of(old).decode() == write.if_version


def _classic_version(database: StoredDatabase, write: Write, current: int) -> int | None:
    """Return the version to store for a write in NunDB's classic protocol. A version conflict is
    settled by the database's strategy; None means that an arbiter must decide it."""
    refuse_jump(current, write.version)
    version = next_version(current, write.version)
    if version is not None:
        return version
    if database.strategy == b"none":
        raise CommandError(b"Invalid version!", ErrorKind.CONFLICT)
    # Conflicts are sent to arbiter clients, which must not see the admin's `$$` keys. For those
    # keys the newest write therefore always wins.
    return current + 1 if database.strategy == b"newer" or write.key[:2] == b"$$" else None
