"""What the terms ``exists KEY`` and ``FIELD of KEY is VALUE`` read from a database.

Both compare the *state* of a key with a constant. For ``exists`` the state says whether the key has
a value; for the other term it is the scalar in one field. States can be hashed, so that the watches
affected by a change of a key are found without scanning all watches.
"""

from typing import Final, NamedTuple

from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import SORTING, CommandError
from nuntwist.model.access.rules.templates import KeyForm
from nuntwist.model.database import StoredDatabase
from nuntwist.model.json_values import parsed
from nuntwist.model.ranges import matched_by

type State = str | int | float | bytes | None
"""The result of looking up a key or a field for an access condition. Strings and numbers stand for
themselves. ``true``, ``false`` and ``null`` are kept as JSON text, because True equals 1 in Python.
None stands for anything that cannot equal a constant, such as a missing field."""
type Path = tuple[str, ...]

EXISTS: Final = b"exists"
"""The look-up result for a key that has a value, or for a pattern that matches at least one key."""
MAX_STRING: Final = 1_024
"""The length of the longest string that a field can be compared with, in code points."""
MAX_REMEMBERED: Final = 10_000
"""The size of the cache for the decoded fields of long values."""
_LONG: Final = 256
_LITERALS: Final = {True: b"true", False: b"false", None: b"null"}
_remembered: Final[dict[tuple[object, ...], State]] = {}


class FieldTest(NamedTuple):
    """The parsed form of the condition ``FIELD of KEY is VALUE``. ``expected`` is None if VALUE is
    ``{me}``, the id of the current user."""

    form: KeyForm
    path: Path
    expected: State


class Lookup(NamedTuple):
    """A database read that an access condition needs, with the template variables filled in.

    :ivar wanted: the key to read, or a pattern if any key with that prefix is sufficient.
    :ivar path: the path of the field to read; empty to test only whether the key exists.
    """

    wanted: bytes
    path: Path = ()
    expected: State = EXISTS


def as_state(value: object) -> State:
    """Convert a field's decoded JSON value to the form that conditions compare with constants."""
    if value is None or isinstance(value, bool):
        return _LITERALS[value]
    if isinstance(value, str):
        return value if len(value) <= MAX_STRING else None
    return value if isinstance(value, int | float) else None


def state_of(database: StoredDatabase, wanted: bytes, path: Path) -> State:
    """Return the current value of a key's field, in the form that conditions compare. If ``path``
    is empty, return ``EXISTS`` if the key (or any key of the pattern) exists, and otherwise None.

    :raise CommandError: if the result needs the key index, which is still being built.
    """
    if not path and wanted.endswith(b"*"):
        if not database.key_index.is_complete:
            raise CommandError(SORTING)
        return EXISTS if database.key_index.scan(matched_by(wanted), 1) else None
    entry = database.find(wanted)
    if entry is None or (text := entry.value) is None:
        return None
    if not path:
        return EXISTS
    if len(text) <= _LONG:
        return _field(text, path)
    # One request can look up a field thousands of times, so a long value is decoded once for each
    # version. The cache key identifies the version without keeping its text in memory.
    name = (wanted, entry.index, entry.stamp, hash(text), path)
    if name not in _remembered:
        if len(_remembered) >= MAX_REMEMBERED:
            _remembered.clear()
        _remembered[name] = _field(text, path)
    return _remembered[name]


def first_entry(database: StoredDatabase, wanted: bytes) -> LogEntry | None:
    """Return the entry or tombstone of a key, or the entry of the first key of a pattern."""
    keys = database.key_index.scan(matched_by(wanted), 1) if wanted.endswith(b"*") else [wanted]
    return database.find(keys[0]) if keys else None


def _field(text: bytes, path: Path) -> State:
    # Decode the whole text, because a text that only looks like an object is a string, and has no
    # fields.
    value = parsed(text)
    for name in path:
        if not isinstance(value, dict) or name not in value:
            return None
        value = value[name]
    return as_state(value)
