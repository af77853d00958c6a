"""Targets: what clients say, as lines, commands and small texts."""

from __future__ import annotations

from nuntwist.access.permissions import Permissions
from nuntwist.database.json_values import whole_number
from nuntwist.database.patterns import matches
from nuntwist.database.versions import VERSION_MAX, VERSION_MIN
from nuntwist.errors import CommandError
from nuntwist.operations.connection import MAX_MS, parse_concern
from nuntwist.protocol.classic import parser
from nuntwist.protocol.classic.commands import BY_WORD, Kind
from nuntwist.protocol.classic.messages import write_concern
from nuntwist.protocol.framing import TOO_LONG, LineFramer, split_commands
from tests.fuzz.target import tried, ways_to_cut

LIMIT = 64
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1
MAX_ERROR = 400
"""Bytes of an error text, at most, whatever was sent."""
_LIMITS = {Kind.VERSION: (VERSION_MIN, VERSION_MAX), Kind.NUMBER: (INT64_MIN, INT64_MAX)}


def lines(data: bytes) -> None:
    """However a line comes, it is the same; what the fast path may take is what it may take."""
    expected = [
        line if len(line) <= LIMIT else TOO_LONG for line in data.split(b"\n")[: data.count(b"\n")]
    ]
    for pieces in ways_to_cut(data):
        framer, found = LineFramer(LIMIT), []
        for piece in pieces:
            chunk = framer.feed(piece)
            assert framer.pending <= LIMIT
            if chunk is not None:
                found += chunk[0]
                assert not chunk[1] or all(map(_is_plain, chunk[0]))
        assert found == expected


def _is_plain(line: bytes) -> bool:
    if line == TOO_LONG:
        return True
    line.decode()
    return not line.endswith((b";", b"\r")) and b" $" not in line


def split(data: bytes) -> None:
    """Commands between semicolons: none is empty, none has a line end, and none is lost."""
    found = split_commands(data)
    for one in found:
        assert one.strip(b" ")
        assert b"\n" not in one
        assert b";" not in one
    assert split_commands(b";".join(found)) == found
    flat = data.replace(b"\r\n", b"").replace(b"\n", b"")
    assert b"".join(found).replace(b" ", b"") == flat.replace(b";", b"").replace(b" ", b"")


def command(data: bytes) -> None:
    """A command is refused with a text that fits the wire, or written and read again the same."""
    call = parser.parse(data)
    if call.error is not None:
        call.error.message.decode()
        assert len(call.error.message) <= MAX_ERROR
        return
    found, words = parser.split(data)
    for argument, value in zip(found.arguments, words, strict=True):
        limits = _LIMITS.get(argument.kind)
        assert isinstance(value, bytes if limits is None else int)
        assert limits is None or limits[0] <= value <= limits[1]  # type: ignore[operator]
    assert BY_WORD[found.word.encode()] is found


def parse_number(data: bytes) -> int | None:
    """Read a number as a command does; None if it is none."""
    return whole_number(data, INT64_MIN, INT64_MAX)


def number(data: bytes) -> None:
    """A number is a sign and ASCII digits, no more."""
    found = parse_number(data)
    digits = data[1:] if data[:1] in (b"+", b"-") else data
    plain = 0 < len(digits) <= 19 and not digits.strip(b"0123456789")
    if found is None:
        assert not plain or not INT64_MIN <= int(data) <= INT64_MAX
    else:
        assert plain
        assert found == int(data)


def concern(data: bytes) -> None:
    """A write concern, as a client writes it and as a key holds it."""
    found = tried(CommandError, parse_concern, data)
    if found is None:
        return
    assert found.milliseconds is None or 0 < found.milliseconds <= MAX_MS
    (shown,) = write_concern(found)
    assert parse_concern(shown.removeprefix(b"write-concern ").rstrip()) == found


def permissions(data: bytes) -> None:
    """A list of permissions, and keys to try it on."""
    text, _, key = data.partition(b"\n")
    found = tried(CommandError, Permissions, text)
    if found is None:
        return
    for letter in b"rwixla":
        one = bytes((letter,))
        assert not found.allow(one, key) or found.names(one)
    assert found.lists(key) or not found.lists_all
    for pattern in text.replace(b"|", b",").split(b","):
        wild = pattern.startswith(b"*") or pattern.endswith(b"*")
        assert wild or matches(pattern, key) == (pattern in key)
