"""Reads a short text from a file or from standard input: rules, a value, a key or a secret."""

import sys
from typing import IO, Final

from nuntwist.base.text import NotText, decode_text
from nuntwist.cli.output import CliError, shown

STANDARD: Final = "-"
"""The file name that stands for standard input or output."""


def input_name(file: str) -> str:
    """Return the name of a file, or of standard input, as the subject of an error message."""
    return "Standard input" if file == STANDARD else shown(file)


def standard_input() -> IO[bytes]:
    """Return standard input, or raise CliError if it is closed."""
    if sys.stdin is None:
        raise CliError("Standard input is closed.")
    return sys.stdin.buffer


def read_text(file: str, max_bytes: int) -> str:
    """Return the text of a file, or of standard input for ``-``.

    :raise CliError: if it is too long, or not UTF-8.
    :raise OSError: if it cannot be read.
    """
    if file == STANDARD:
        return _checked(standard_input().read(max_bytes + 1), file, max_bytes)
    with open(file, "rb") as opened:
        return _checked(opened.read(max_bytes + 1), file, max_bytes)


def read_line(max_bytes: int) -> str:
    """Return the first line of standard input, without its line break.

    :raise CliError: if it is too long, or not UTF-8.
    """
    line = standard_input().readline(max_bytes + 1)
    return _checked(line, STANDARD, max_bytes).rstrip("\r\n")


def _checked(data: bytes, file: str, max_bytes: int) -> str:
    if len(data) > max_bytes:
        raise CliError(f"{input_name(file)} has over {max_bytes:,} bytes.")
    try:
        return decode_text(data, input_name(file))
    except NotText as error:
        raise CliError(f"{error}.") from None
