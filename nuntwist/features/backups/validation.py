"""Validates the contents of an archive before they enter a node. All functions are pure.

An archive may come from another node, or may be handmade. A name, key or value that no client could
have set is refused. Keys that belong to the original node or replica set, such as its token and its
members, are skipped.
"""

from typing import Final

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.core.operations.writes.foreign_entries import WrongEntry, check, printable
from nuntwist.errors import CommandError
from nuntwist.model.database import (
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    SERVER_PREFIXES,
    TOKEN_KEY,
    StoredDatabase,
)

LARGEST: Final = 8 << 20
"""The limit for a key and its value together, in bytes."""


def entry(key: bytes, value: bytes, version: int) -> LogEntry:
    """Validate a key, value and version, and return them as a SET log entry without a log index.

    :raise WrongEntry: if no client could have set it.
    """
    check(key, value, version)
    if len(key) + len(value) > LARGEST:
        raise WrongEntry(f"the key and the value have over {LARGEST} bytes")
    return LogEntry(value, version, 0, 0, SET, 0, key)


def is_name(name: bytes) -> bool:
    """Whether a client could have created a database of this name."""
    return bool(name) and not name.startswith(b"$") and not set(name) & set(b" |;\r\n")


def check_entry(entry: LogEntry) -> None:
    """Check an entry of an archive.

    :raise CommandError: if no client could have set it.
    """
    try:
        check(entry.key, entry.value or b"", entry.version)
    except WrongEntry as error:
        what = b"%b: %b" % (printable(entry.key), str(error).encode())
        raise CommandError(b"the backup contains an invalid entry: " + what) from None


def conflict_in(name: bytes, key: bytes, message: bytes) -> bytes | None:
    """Rewrite the stored message of an unresolved write conflict for the database into which it is
    restored. The message contains the database name, which the client that resolves the conflict
    repeats in its resolution.

    :param name: the name of the new database.
    :return: None if the message is malformed or is about another key, so it cannot be resolved.
    """
    parts = message.split(b" ", 5)
    if len(parts) < 6 or parts[0] != b"resolve":
        return None
    _, number, _, version, about, values = parts
    if key != b"%b%b_%b" % (CONFLICT_PREFIX, about, number):
        return None
    return b"resolve %b %b %b %b %b" % (number, name, version, about, values)


def is_local(key: bytes) -> bool:
    """Whether a key of ``$admin`` is meaningful only on the node or replica set that wrote the
    archive, and must not be restored."""
    return key in (TOKEN_KEY, CONNECTIONS_KEY) or key.startswith(
        (*SERVER_PREFIXES, CONFLICT_PREFIX)
    )


def is_listing(entry: LogEntry, by_id: dict[int, StoredDatabase]) -> bool:
    """Whether an entry of ``$admin`` is the key that the server creates to list a database."""
    database = by_id.get(entry.index)
    return database is not None and database.name == entry.key
