"""Parses the text of one command into a call, using the table of commands.

Leading spaces are skipped, ``;`` and line ends are stripped from the end, and words are separated
by single spaces. A value keeps its inner and trailing spaces. Two spaces in a row make an empty
word, which counts as missing.

``parse`` never raises: for an invalid command it returns a call whose ``error`` is set.
"""

from collections.abc import Mapping
from typing import Final

from nuntwist.core.protocol.calls.call import INVALID, Call
from nuntwist.core.protocol.classic.commands import BY_WORD, Argument, ArgumentKind, ClassicCommand
from nuntwist.core.protocol.framing import is_text
from nuntwist.errors import CommandError, shorten
from nuntwist.model.json_values import whole_number
from nuntwist.model.versions import VERSION_MAX, VERSION_MIN

type Value = bytes | int

_LIMITS: Final = {
    ArgumentKind.VERSION: (VERSION_MIN, VERSION_MAX),
    ArgumentKind.NUMBER: (-(2**63), 2**63 - 1),
}


def parse(text: bytes, commands: Mapping[bytes, ClassicCommand] = BY_WORD) -> Call:
    """Parse one command.

    :param text: a line, or the text between two ``;``.
    :param commands: all commands of the node, by name and by alias.
    """
    try:
        command, words = split(text, commands)
    except CommandError as error:
        return Call(INVALID, error=error.error)
    if command.word == "rp":
        return _carried(bytes(words[1]), commands)
    name, arguments = command.build(*words) if command.build else (command.operation, words)
    return Call(name, arguments, command.word, command.show, words)


def _carried(text: bytes, commands: Mapping[bytes, ClassicCommand]) -> Call:
    """Parse the command wrapped in ``rp``, which NunDB nodes use to send each other commands."""
    if text.lstrip(b" ").partition(b" ")[0] == b"rp":
        call = Call(INVALID, error=CommandError(b"rp cannot carry rp").error)
    else:
        call = parse(text, commands)
    call.as_admin = True
    return call


def split(
    text: bytes, commands: Mapping[bytes, ClassicCommand] = BY_WORD
) -> tuple[ClassicCommand, tuple[Value, ...]]:
    """Look up a command, and parse one value for each of its arguments, filling in defaults.

    :raise CommandError: if the command is invalid; the message is the one that NunDB uses.
    """
    if not is_text(text):
        raise CommandError(b"command is not valid UTF-8")
    text = text.rstrip(b";\r\n").lstrip(b" ")
    word, _, rest = text.partition(b" ")
    if not word:
        raise CommandError(b"empty command")
    if (command := commands.get(word)) is None:
        raise CommandError(b"unknown command: " + shorten(word))
    arguments: list[Value] = []
    for argument in command.arguments:
        value, rest = _take(command, argument, rest)
        arguments.append(value)
    return command, tuple(arguments)


def _take(command: ClassicCommand, argument: Argument, rest: bytes) -> tuple[Value, bytes]:
    limits = _LIMITS.get(argument.kind)
    if argument.kind is ArgumentKind.REST:
        word = rest.replace(b"\n", b"")
        rest = b""
    elif limits is not None and argument is command.arguments[-1]:
        # Parse the whole rest of the line, so that "1 000" is an error and not the number 1.
        word = rest.strip(b" ")
        rest = b""
    else:
        word, _, rest = rest.partition(b" ")
        if argument.secret and argument is command.arguments[-1] and rest.strip(b" "):
            # Ignoring the words after the space would silently truncate the token.
            raise CommandError(b"a token cannot hold spaces")
    if not word:
        if argument.default is not None:
            return argument.default, rest
        if command.missing is not None:
            raise CommandError(command.missing.encode())
    if limits is None:
        return word, rest
    number = whole_number(word, *limits)
    if number is None:
        raise CommandError(b"invalid number: " + shorten(word))
    return number, rest
