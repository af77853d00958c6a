"""Classic versions: which version a write gets, and when it conflicts.

Each value has a version. A write carries a version N; a plain ``set`` carries -1, which means any
version. A new key is stored with N+1. An existing key of version C is stored with N+1, or with C+1
if N is -1. If the result is not above C, the write conflicts, and the database's strategy decides.
"""

from nuntwist.base.log_entry import IN_RESOLUTION, LogEntry
from nuntwist.errors import CommandError
from nuntwist.model.database import TOMBSTONE_VERSION

ANY_VERSION = -1
VERSION_MIN, VERSION_MAX = -(2**31), 2**53 - 1
"""The highest version is the largest integer that every JSON parser reads exactly."""
HIGHEST_ASKED = 1 << 52
"""The highest version that a client may specify in a write, unless the key has already reached that
version. It is so far below ``VERSION_MAX`` that adding one per write can never reach that limit."""


def version_of(entry: LogEntry | None) -> int:
    """The version of a key: -1 if it does not exist, -2 if it is in conflict resolution."""
    if entry is None or entry.value is None:
        return TOMBSTONE_VERSION
    return entry.version


def refuse_jump(current: int, asked: int) -> None:
    """Refuse a write that would make a key's version jump close to ``VERSION_MAX``.

    :raise CommandError: if ``asked`` is above both ``HIGHEST_ASKED`` and ``current``.
    """
    if asked > HIGHEST_ASKED and asked > current:
        raise CommandError(b"version too high: the limit is %d" % HIGHEST_ASKED)


def next_version(current: int, asked: int) -> int | None:
    """The version that a write is stored with.

    :param current: the result of :func:`version_of` for the key.
    :param asked: the version that the write carries.
    :return: None if it conflicts.
    """
    if asked < ANY_VERSION or current == IN_RESOLUTION:
        return None
    if asked == ANY_VERSION:
        return current + 1
    return asked + 1 if asked + 1 > current else None
