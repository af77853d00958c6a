"""Versions: which version a write gets, and when it conflicts. Pure functions.

Each value has a version. A write carries a version N; ``set`` carries -1, for any. A new key is
stored with N+1. An existing key of version C is stored with N+1, or with C+1 if N is -1. If the
result is not above C, the write conflicts, and the strategy of the database decides.
"""

from __future__ import annotations

from nuntwist.base.log_entry import IN_RESOLUTION, VALUE, VERSION, LogEntry
from nuntwist.database.database import TOMBSTONE_VERSION
from nuntwist.errors import CommandError

ANY_VERSION = -1
VERSION_MIN, VERSION_MAX = -(2**31), 2**53 - 1
"""The highest version is the highest number that every reader of JSON takes as it is."""
HIGHEST_ASKED = 1 << 52
"""The highest version that a write may carry, unless the key has it already. Plain writes that go
on from there never reach the highest that backups and readers of JSON take."""


def version_of(entry: LogEntry | None) -> int:
    """The version of a key: -1 if it does not exist, -2 if it is in conflict resolution."""
    if entry is None or entry[VALUE] is None:
        return TOMBSTONE_VERSION
    return entry[VERSION]


def refuse_jump(current: int, asked: int) -> None:
    """Refuse a write that carries a version near the highest there is.

    :raise CommandError: it does, and the key has no such version.
    """
    if asked > HIGHEST_ASKED and asked > current:
        raise CommandError(b"version too high: the limit is %d" % HIGHEST_ASKED)


def next_version(current: int, asked: int) -> int | None:
    """The version that a write is stored with.

    :param current: as of :func:`version_of`.
    :param asked: the version that the write carries.
    :return: None if it conflicts.
    """
    if asked < ANY_VERSION or current == IN_RESOLUTION:
        return None
    if asked == ANY_VERSION:
        return current + 1
    return asked + 1 if asked + 1 > current else None
