"""Validates the contents of an archive before they enter a node. All functions are pure.

An archive may come from another node, or may be handmade. A name, key or value that no client could
have set is refused, because it could break the line protocol for every client that reads it. Keys
that belong to the original node or replica set, such as its token and its members, are skipped.
"""

from __future__ import annotations

from typing import Final

from nuntwist.access.permissions import check_list
from nuntwist.base.log_entry import IN_RESOLUTION, INDEX, KEY, SET, VALUE, VERSION, LogEntry
from nuntwist.database.database import (
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    PERMISSION_PREFIX,
    RESERVED_NAMES,
    SERVER_PREFIXES,
    TOKEN_KEY,
    USER_PREFIX,
    StoredDatabase,
)
from nuntwist.errors import SHOWN, CommandError, NodeError, shorten
from nuntwist.protocol.framing import is_text

LARGEST: Final = 8 << 20
"""The limit for a key and its value together, in bytes."""
HIGHEST_VERSION: Final = (1 << 53) - 1
"""The highest version that every JSON parser reads exactly."""


class WrongEntry(NodeError):
    """An entry is invalid; the text is the reason, such as ``the key is empty``."""


def check(key: bytes, value: bytes, version: int) -> None:
    """Check that a client could have set an entry.

    :param version: 0 or more, or IN_RESOLUTION for a key that is locked by an unresolved conflict.
    :raise WrongEntry: if no client could have set it.
    """
    if not key:
        raise WrongEntry("the key is empty")
    if b" " in key or b"\n" in key:
        raise WrongEntry("the key holds a space or a line break")
    if b"\n" in value:
        raise WrongEntry("the value holds a line break")
    if key.startswith(USER_PREFIX) and key.removeprefix(USER_PREFIX) in RESERVED_NAMES:
        raise WrongEntry("no user can have this name")
    if not (0 <= version <= HIGHEST_VERSION or version == IN_RESOLUTION):
        # A number in JSON may have thousands of digits, which must not be copied into the error
        # message.
        shown = version if abs(version) < 1 << 64 else "a number of so many digits"
        raise WrongEntry(f"{shown} is not a version")
    for what, text in (("key", key), ("value", value)):
        if not text.isascii() and not is_text(text):
            raise WrongEntry(f"the {what} is not valid UTF-8")
    if key.startswith(PERMISSION_PREFIX):
        try:
            check_list(value)
        except CommandError as error:
            raise WrongEntry(str(error)) from None


def entry(key: bytes, value: bytes, version: int) -> LogEntry:
    """Validate a key, value and version, and return them as a SET log entry without a log index.

    :raise WrongEntry: if no client could have set it.
    """
    check(key, value, version)
    if len(key) + len(value) > LARGEST:
        raise WrongEntry(f"the key and the value have over {LARGEST} bytes")
    return value, version, 0, 0, SET, 0, key


def is_name(name: bytes) -> bool:
    """Whether a client could have created a database of this name."""
    return bool(name) and not name.startswith(b"$") and not set(name) & set(b" |;\r\n")


def check_entry(entry: LogEntry) -> None:
    """Check an entry of an archive.

    :raise CommandError: if no client could have set it.
    """
    try:
        check(entry[KEY], entry[VALUE] or b"", entry[VERSION])
    except WrongEntry as error:
        what = b"%b: %b" % (printable(entry[KEY]), str(error).encode())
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


def printable(text: bytes, longest: int = SHOWN) -> bytes:
    """Shorten untrusted text and replace unprintable characters, so that it is one UTF-8 line."""
    letters = text[: 2 * longest].decode("utf-8", "replace")
    return shorten(
        "".join(letter if letter.isprintable() else "?" for letter in letters).encode(), longest
    )


def is_local(key: bytes) -> bool:
    """Whether a key of ``$admin`` is meaningful only on the node or replica set that wrote the
    archive, and must not be restored."""
    return key in (TOKEN_KEY, CONNECTIONS_KEY) or key.startswith(
        (*SERVER_PREFIXES, CONFLICT_PREFIX)
    )


def is_listing(entry: LogEntry, by_id: dict[int, StoredDatabase]) -> bool:
    """Whether an entry of ``$admin`` is the key that the server creates to list a database."""
    database = by_id.get(entry[INDEX])
    return database is not None and database.name == entry[KEY]
