"""Fuzz targets for the classic protocol: line framing, commands and their arguments."""

from nuntwist.core.operations.connection import MAX_MS, parse_concern
from nuntwist.core.protocol.classic import parser
from nuntwist.core.protocol.classic.commands import BY_WORD, ArgumentKind
from nuntwist.core.protocol.classic.messages import write_concern
from nuntwist.core.protocol.framing import TOO_LONG, LineFramer, split_commands
from nuntwist.errors import CommandError
from nuntwist.model.access.permissions import Permissions
from nuntwist.model.json_values import whole_number
from nuntwist.model.queries.patterns import matches
from nuntwist.model.versions import VERSION_MAX, VERSION_MIN
from tests.fuzz.target import tried, ways_to_cut

LIMIT = 64
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1
MAX_ERROR = 400
"""The maximum size of an error message in bytes, for any input."""
_LIMITS = {
    ArgumentKind.VERSION: (VERSION_MIN, VERSION_MAX),
    ArgumentKind.NUMBER: (INT64_MIN, INT64_MAX),
}


def lines(data: bytes) -> None:
    """Check that the framer returns the same lines however the input is split into chunks.

    If the framer marks a chunk as eligible for the fast path, each line must be valid UTF-8, must
    not end with a semicolon or carriage return, and must have no argument that begins with ``$``.
    """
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
    """Check that splitting at semicolons loses no text and yields no empty or multiline command."""
    found = split_commands(data)
    for one in found:
        assert one.strip(b" ")
        assert b"\n" not in one
        assert b";" not in one
    assert split_commands(b";".join(found)) == found
    flat = data.replace(b"\r\n", b"").replace(b"\n", b"")
    assert b"".join(found).replace(b" ", b"") == flat.replace(b";", b"").replace(b" ", b"")


def command(data: bytes) -> None:
    """Check that a command either fails with a short UTF-8 error or has well-typed arguments.

    The arguments must equal the words of the input, or the defaults where words are missing. They
    must also survive formatting and parsing again.
    """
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
    name, *given = data.rstrip(b";\r\n").lstrip(b" ").split(b" ")
    assert BY_WORD[name] is found
    for place, (argument, value) in enumerate(zip(found.arguments, words, strict=True)):
        text = b"".join(given[place : place + 1])
        if argument.kind is ArgumentKind.REST:
            text = b" ".join(given[place:]).replace(b"\n", b"")
        elif argument.kind in _LIMITS and place == len(words) - 1:
            text = b"".join(given[place:])
        if not text:
            assert value == (b"" if argument.default is None else argument.default)
        else:
            assert value == (int(text) if argument.kind in _LIMITS else text)
    assert found.word == "rp" or (call.name, call.words) == (found.word, words)
    texts = [b"%d" % value if isinstance(value, int) else value for value in words]
    line = b" ".join([found.word.encode(), *texts])
    # A word that ends like a line cannot be written at the end of one.
    if not line.endswith((b";", b"\r", b"\n")):
        assert parser.split(line) == (found, words)


def parse_number(data: bytes) -> int | None:
    """Parse a 64-bit integer as the command parser does. Return None if it is invalid."""
    return whole_number(data, INT64_MIN, INT64_MAX)


def number(data: bytes) -> None:
    """Check that the only accepted numbers are ASCII digits with an optional sign."""
    found = parse_number(data)
    digits = data[1:] if data[:1] in (b"+", b"-") else data
    plain = 0 < len(digits) <= 19 and not digits.strip(b"0123456789")
    if found is None:
        assert not plain or not INT64_MIN <= int(data) <= INT64_MAX
    else:
        assert plain
        assert found == int(data)


def concern(data: bytes) -> None:
    """Check that a write concern is either rejected or survives formatting and parsing again."""
    found = tried(CommandError, parse_concern, data)
    if found is None:
        return
    assert found.milliseconds is None or 0 < found.milliseconds <= MAX_MS
    (shown,) = write_concern(found)
    assert parse_concern(shown.removeprefix(b"write-concern ").rstrip()) == found


def permissions(data: bytes) -> None:
    """Parse the first line as a permission list, and use the rest of the input as a key.

    The different permission checks for that key must agree with each other.
    """
    text, _, key = data.partition(b"\n")
    found = tried(CommandError, Permissions, text)
    if found is None:
        return
    for letter in b"rwixla":
        one = bytes((letter,))
        assert not found.allow(one, key) or found.names(one)
    assert not found.allow(b"l", key) or found.reaches(b"l", key)
    for pattern in text.replace(b"|", b",").split(b","):
        wild = pattern.startswith(b"*") or pattern.endswith(b"*")
        assert wild or matches(pattern, key) == (pattern in key)
