"""Parses the text of one command into a request, by the command table.

Leading spaces are skipped, ``;`` and line ends are stripped from the end, and words are separated
by single spaces. A value keeps its inner and trailing spaces. Two spaces in a row make an empty
word, which counts as missing.

``parse`` raises only :class:`~nuntwist.errors.CommandError`, whatever the bytes are.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, TypeAlias

from nuntwist.dialects.classic.commands import (
    BY_WORD,
    INT64_MAX,
    INT64_MIN,
    VERSION_MAX,
    VERSION_MIN,
    Argument,
    Command,
    Kind,
)
from nuntwist.dialects.classic.framing import is_text
from nuntwist.errors import CommandError

Value: TypeAlias = bytes | int

_NUMBER = re.compile(rb"[+-]?[0-9]{1,19}\Z")
_LIMITS = {Kind.VERSION: (VERSION_MIN, VERSION_MAX), Kind.NUMBER: (INT64_MIN, INT64_MAX)}
SPACES = b"a token cannot hold spaces"
SHOWN = 64
"""How many bytes of bad input an error text repeats."""


class Request(NamedTuple):
    """A command with one value for each argument in the table, defaults included."""

    command: Command
    arguments: tuple[Value, ...]


def parse_number(text: bytes, low: int = INT64_MIN, high: int = INT64_MAX) -> int | None:
    """Parse a whole number (sign and ASCII digits only).

    :return: the number; None if the text is none, or is outside ``low`` to ``high``.
    """
    if _NUMBER.match(text) is None:
        return None
    number = int(text)
    return number if low <= number <= high else None


def shorten(text: bytes, longest: int = SHOWN) -> bytes:
    """Cut a text of a client to a length for an error message, at a character's edge."""
    if len(text) <= longest:
        return text
    return text[:longest].decode("utf-8", "ignore").encode() + b"..."


def parse(text: bytes) -> Request:
    """Parse one command.

    :param text: a line, or the text between two ``;``.
    :raise CommandError: with the message that the language defines.
    """
    if not is_text(text):
        raise CommandError(b"command is not valid UTF-8")
    text = text.rstrip(b";\r\n").lstrip(b" ")
    word, _, rest = text.partition(b" ")
    if not word:
        raise CommandError(b"empty command")
    command = BY_WORD.get(word)
    if command is None:
        raise CommandError(b"unknown command: " + shorten(word))
    arguments: list[Value] = []
    for argument in command.arguments:
        value, rest = _take(command, argument, rest)
        arguments.append(value)
    return Request(command, tuple(arguments))


def _take(command: Command, argument: Argument, rest: bytes) -> tuple[Value, bytes]:
    if argument.kind is Kind.REST:
        word, rest = rest.replace(b"\n", b""), b""
    elif argument.kind in _LIMITS and argument is command.arguments[-1]:
        # All that is left must be the number: a wrong number would be worse than an error.
        word, rest = rest.strip(b" "), b""
    else:
        word, _, rest = rest.partition(b" ")
        if argument.secret and argument is command.arguments[-1] and rest.strip(b" "):
            # The rest would be ignored, and the token would be another one.
            raise CommandError(SPACES)
    if not word:
        if argument.default is None:
            raise CommandError(command.missing.encode())
        return argument.default, rest
    limits = _LIMITS.get(argument.kind)
    if limits is None:
        return word, rest
    number = parse_number(word, *limits)
    if number is None:
        raise CommandError(b"invalid number: " + shorten(word))
    return number, rest


TIMEOUT_MS: Final = 5000
"""The default timeout of a write concern."""
LONGEST_MS: Final = 3_600_000


class Concern(NamedTuple):
    """A write concern.

    :ivar majority: whether a majority of the members must have a write before it is answered;
        otherwise the primary is enough.
    :ivar milliseconds: the timeout; None for that of the node.
    """

    majority: bool
    milliseconds: int | None = None

    def encode(self) -> bytes:
        """The text form, as :func:`parse_concern` takes it."""
        text = b"majority" if self.majority else b"primary"
        return text if self.milliseconds is None else b"%b %d" % (text, self.milliseconds)


def parse_concern(text: bytes) -> Concern:
    """Parse ``primary`` or ``majority``, optionally followed by milliseconds.

    :raise CommandError: the text is no write concern.
    """
    word, _, rest = text.strip().partition(b" ")
    if word not in (b"primary", b"majority"):
        raise CommandError(b"a write concern is primary or majority")
    milliseconds = None
    if rest:
        milliseconds = parse_number(rest, 1, LONGEST_MS) if rest.isdigit() else None
        if milliseconds is None:
            raise CommandError(b"a write concern waits 1 to %d milliseconds" % LONGEST_MS)
    return Concern(word == b"majority", milliseconds)
