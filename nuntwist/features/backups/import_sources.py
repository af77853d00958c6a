"""Reads entries from sources other than archives: JSON lines, and the files of a NunDB server.

Each line holds one key in UTF-8, such as ``{"key": "k", "value": "v", "version": 3}``. A string is
the stored text, which classic clients see, so ``"42"`` stands for a number. With ``"json": true``,
or if it is not a string, the value is a JSON value, and has no version. Empty lines are skipped. An
unknown field is reported with its line number, because it is probably a typo.

The files of a NunDB server use little-endian numbers:

- ``DB-nun.data.keys``: a run of [key length u64][key][version i32][address u64]. Version -1 marks a
  deleted key; its address has no meaning.
- ``DB-nun.data.values``: at an address [value length u64][value][status i32].
- ``DB-nun.madadata`` (the name is spelled so): [id u64][strategy i32: 0 none, 1 newer, 2 arbiter].
  Without this file NunDB uses ``newer``.

The functions take the content of these files. Invalid content raises only CorruptData, with the
file name and the offset.
"""

import json
import re
import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec
from msgspec import structs

from nuntwist.base.log_entry import LogEntry
from nuntwist.base.text import NotText, decode_text
from nuntwist.core.operations.writes.foreign_entries import WrongEntry, printable
from nuntwist.errors import CommandError, CorruptData, NodeError
from nuntwist.features.backups.validation import LARGEST, entry
from nuntwist.model.catalogue import ADMIN_NAME, NAMED
from nuntwist.model.database import CONNECTIONS_KEY, TOKEN_KEY, USER_PREFIX, is_secret
from nuntwist.model.json_errors import cause_with_key
from nuntwist.model.json_values import HIDDEN, to_text

_HASHED = re.compile(rb"\$scrypt\$ln=\d+,r=\d+,p=\d+\$[A-Za-z0-9+/]+\$[A-Za-z0-9+/]+\Z")


class NoToken(NodeError):
    """A database has no token, so that no client could open it."""


def secured(
    entries: Iterable[LogEntry], token: bytes | None, hash_secret: Callable[[bytes], bytes]
) -> Iterator[LogEntry]:
    """Prepare the entries of a database for an archive: hash clear-text tokens, and omit the
    connection counter, which the server maintains.

    :param token: the token of the database in clear text; None to use the one among the entries.
    :param hash_secret: hashes a token.
    """
    if token is not None:
        yield entry(TOKEN_KEY, hash_secret(token), 0)
    for log_entry in entries:
        key = log_entry.key
        value = log_entry.value or b""
        if key == CONNECTIONS_KEY or (key == TOKEN_KEY and token is not None):
            continue
        if not (key == TOKEN_KEY or key.startswith(USER_PREFIX)) or _HASHED.match(value):
            yield log_entry
        elif value:
            yield structs.replace(log_entry, value=hash_secret(value))


def with_token(name: bytes, entries: Iterable[LogEntry]) -> Iterator[LogEntry]:
    """Yield the entries unchanged, and check at the end that they included the database's token.

    :raise NoToken: if there was none.
    """
    found = name == ADMIN_NAME
    for stored in entries:
        found = found or stored.key == TOKEN_KEY
        yield stored
    if not found:
        raise NoToken(
            f"The imported database {name.decode()} has no token: give one with --token, which"
            " replaces any current one, or --merge the entries into one that is there."
        )


# -- lines of JSON -------------------------------------------------------------------------------

LONGEST: Final = 6 * LARGEST + 1_000
"""The maximum size of a line in bytes. JSON escaping can turn one byte into six."""
_MAX_REASON: Final = 250
_quoted = json.JSONEncoder(ensure_ascii=False).encode


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    key: str
    value: msgspec.Raw
    version: int | msgspec.UnsetType = msgspec.UNSET
    json: bool = False

    def entry(self) -> LogEntry:
        """Validate the line, and return its entry."""
        key = self.key.encode()
        value = bytes(self.value)
        if self.json or not value.startswith(b'"'):
            if self.version is not msgspec.UNSET or is_secret(key):
                raise WrongEntry("with a version or a secret, the value must be a string of text")
            return entry(key, to_text(value), 0)
        text = msgspec.json.decode(value, type=str).encode()
        if text == HIDDEN and is_secret(key):
            raise WrongEntry("the secret is hidden; only export --all has its hash")
        return entry(key, text, self.version or 0)


class WrongLine(NodeError):
    """A line is invalid; the text names the file, the line and the reason."""


def line_of(entry: LogEntry) -> str:
    """An entry as a line, without its line end."""
    key = _quoted(entry.key.decode())
    value = _quoted((entry.value or b"").decode())
    return f'{{"key": {key}, "value": {value}, "version": {entry.version}}}'


def read_lines(lines: Iterable[bytes], name: str = "The file") -> Iterator[LogEntry]:
    """Read entries from lines.

    :param lines: each at most LONGEST + 1 bytes long.
    :param name: the name of their file, for errors.
    :raise WrongLine: if a line is invalid.
    """
    for number, line in enumerate(lines, 1):
        try:
            if len(line) > LONGEST:
                raise WrongEntry(f"it has over {LONGEST} bytes")
            text = decode_text(line, name, number)
            if text.strip():
                yield _decode_line(text.encode()).entry()
        except NotText as error:
            raise WrongLine(str(error)) from None
        except (WrongEntry, CommandError) as error:
            reason = printable(str(error).encode(), _MAX_REASON).decode()
            raise WrongLine(f"{name}, line {number}: {reason}") from None


def _decode_line(text: bytes) -> _Line:
    try:
        return msgspec.json.decode(text, type=_Line)
    except (msgspec.DecodeError, RecursionError) as error:
        raise WrongEntry(cause_with_key(text, error) or str(error)) from None


# -- files of NunDB ------------------------------------------------------------------------------

KEYS = "-nun.data.keys"
VALUES = "-nun.data.values"
META = "-nun.madadata"
OLD: Final = "-nun.data"
"""The single file of a database in early releases of NunDB."""
DELETED: Final = -1
_STRATEGIES = {0: b"none", 1: b"newer", 2: b"arbiter"}
_LENGTH_SIZE = 8
_PLACE = struct.Struct("<iQ")
_STATUS_SIZE = 4
_META = struct.Struct("<Qi")


def databases_in(names: Iterable[str], ending: str = KEYS) -> list[str]:
    """Return the sorted names of the databases that have a file with the given suffix."""
    return sorted(name.removesuffix(ending) for name in names if name[1:].endswith(ending))


def strategy_in(file: str, content: bytes) -> bytes:
    """Read a database's conflict strategy from its NunDB metadata file.

    :param file: its name, for the error.
    :raise CorruptData: if it is damaged.
    """
    if len(content) != _META.size:
        raise CorruptData(file, 0, f"it has {len(content)} bytes, not {_META.size}")
    if (strategy := _STRATEGIES.get(_META.unpack(content)[1])) is None:
        raise CorruptData(file, 8, "its strategy is not known")
    return strategy


def entries_in(name: str, keys: bytes, values: bytes) -> Iterator[LogEntry]:
    """Read the entries of a database.

    :param name: the name of the database.
    :raise CorruptData: if a file is cut short, or damaged.
    """
    # If a key occurs more than once, its last occurrence wins.
    places: dict[bytes, tuple[int, int, int]] = {}
    at = 0
    while at < len(keys):
        key, end = _text_at(name + KEYS, keys, at, _PLACE.size)
        places[key] = (at, *_PLACE.unpack_from(keys, end))
        at = end + _PLACE.size
    for key, (at, version, address) in places.items():
        if version != DELETED:
            value, _ = _text_at(name + VALUES, values, address, _STATUS_SIZE)
            try:
                yield entry(key, value, version)
            except WrongEntry as error:
                raise CorruptData(name + KEYS, at, str(error)) from None


def _text_at(file: str, content: bytes, at: int, followed_by: int) -> tuple[bytes, int]:
    """Read a length-prefixed text; return it and the offset of its end."""
    start = at + _LENGTH_SIZE
    end = start + int.from_bytes(content[at:start], "little")
    if end + followed_by > len(content):
        raise CorruptData(file, at, "it ends within an entry")
    return content[start:end], end


def of_admin(entries: Iterable[LogEntry]) -> list[LogEntry]:
    """Return the entries of NunDB's ``$admin``, without its token, its connection counter and the
    keys that list databases."""
    return [
        entry
        for entry in entries
        if entry.value != NAMED and entry.key not in (TOKEN_KEY, CONNECTIONS_KEY)
    ]
