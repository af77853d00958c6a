"""Reads and checks a rules file, and finds the line that a parser error refers to."""

from __future__ import annotations

import re
import sys
import tomllib
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import click

from nuntwist.access.rules import parser
from nuntwist.cli.output import CliError, printable
from nuntwist.errors import CommandError

MAX_RULES: Final = 1 << 19
"""The maximum size of a rules file, in bytes. A node's own limit is lower."""
_PLACE: Final = re.compile(r'(?:\[((?:[^]"]|"[^"]*")+)\] ?)?([\w-]*): ')
"""Matches the start of an error message from the rules parser, which names a TOML table, a setting,
or both."""
_NAME: Final = re.compile(r'"[^"]*"|[^."]+')


def read_rules(file: str) -> str:
    """Return the text of a rules file; "-" stands for standard input.

    :raise CliError: if it is too long, or not UTF-8.
    """
    if file == "-" and sys.stdin is None:
        raise CliError("Standard input is closed.")
    with click.open_file(file, "rb") as opened:
        data: bytes = opened.read(MAX_RULES + 1)
    if len(data) > MAX_RULES:
        raise CliError(f"{printable(file)} is too long for a rules file.")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise CliError(f"{printable(file)} is not text in UTF-8.") from None


def check_rules(file: str, text: str, allow_loopholes: bool = False) -> None:
    """Check the text of a rules file.

    :param allow_loopholes: as for :func:`nuntwist.access.rules.parser.parse`.
    :raise CliError: with the line of the mistake, if the rules are invalid.
    """
    try:
        parser.parse(text, allow_loopholes=allow_loopholes)
    except CommandError as error:
        raise error_with_line(file, text, str(error)) from None


def error_with_line(file: str, text: str, error: str) -> CliError:
    """Prefix an error of the parser with the name of the rules file, and the line if it has one."""
    line = line_of(text, error)
    name = "Standard input" if file == "-" else file
    place = name if line is None else f"{name}, line {line}"
    return CliError(printable(f"{place}: {error.rstrip('.')}."))


def line_of(text: str, error: str) -> int | None:
    """Return the number of the line that an error is about, or None if the error names no setting.

    ``tomllib`` keeps no positions, so this searches for the shortest prefix of the text that
    defines the setting. For a missing setting, the result is the line of its table.

    :param text: the rules.
    :param error: the message with which the parser has refused them.
    """
    place = _PLACE.match(error)
    if place is None:
        return None
    table = [name.strip('"') for name in _NAME.findall(place[1] or "")]
    lines = text.split("\n")
    path = [*table, place[2]]
    if not _defines(lines, len(lines), path):
        path = table
    if not path or not _defines(lines, len(lines), path):
        return None
    return bisect_left(range(len(lines)), True, key=lambda count: _defines(lines, count, path))


def _defines(lines: Sequence[str], count: int, path: Sequence[str]) -> bool:
    """Whether the TOML statements that begin in the first ``count`` lines define the nested key
    ``path``."""
    value: Any = {}
    for end in range(count, len(lines) + 1):
        with suppress(tomllib.TOMLDecodeError):
            value = tomllib.loads("\n".join(lines[:end]) + "\n")
            break
    for name in path:
        if not isinstance(value, dict) or name not in value:
            return False
        value = value[name]
    return True
