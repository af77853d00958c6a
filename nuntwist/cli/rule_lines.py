"""Reads and checks a rules file, and finds the line that a parser error refers to."""

import re
import tomllib
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from nuntwist.cli.output import CliError, printable
from nuntwist.cli.text_input import input_name, read_text
from nuntwist.errors import CommandError
from nuntwist.model.access.rules import parser

MAX_RULES: Final = 1 << 19
"""The maximum size of a rules file, in bytes. A node's own limit is lower."""
_PLACE: Final = re.compile(
    r"""(?:\[(?P<table>(?:[^]"]|"[^"]*")+)\]\ ?)? (?P<setting>[\w-]*) :[ ]
    (?: item\ (?P<item>\d+),\ (?P<field>[\w-]*)
      | (?:[^/]*?\bat\ )? (?P<pointer>/.*?) (?:,\ (?P<keyword>\S+)|\ would\ ) )?""",
    re.VERBOSE,
)
"""Matches the start of an error message from the rules parser. It names a TOML table, a setting or
both, and perhaps an item of a list or a place in a schema."""
_NAME: Final = re.compile(r'"[^"]*"|[^."]+')
_TOKEN: Final = re.compile(
    r"""(?s) \"{3}(?:[^\\]|\\.)*?\"{3,5} | '{3}.*?'{3,5} | "(?:[^"\\]|\\.)*+" | '[^']*'
    | \#[^\n]* | [][{}\n] | \Z""",
    re.VERBOSE,
)
"""Matches what decides where a TOML statement ends: strings, comments, brackets and line breaks."""

_Path = tuple[str, ...]
"""The names that lead to a setting. The index of an item of a list counts as a name."""


def read_rules(file: str) -> str:
    """Return the text of a rules file; "-" stands for standard input.

    :raise CliError: if it is too long, or not UTF-8.
    """
    return read_text(file, MAX_RULES)


def check_rules(file: str, text: str, allow_loopholes: bool = False) -> None:
    """Check the text of a rules file.

    :param allow_loopholes: as for :func:`nuntwist.model.access.rules.parser.parse`.
    :raise CliError: with the line of the mistake, if the rules are invalid.
    """
    try:
        parser.parse(text, allow_loopholes=allow_loopholes)
    except CommandError as error:
        raise error_with_line(file, text, str(error)) from None


def error_with_line(file: str, text: str, error: str) -> CliError:
    """Prefix an error of the parser with the name of the rules file, and the line if it has one."""
    line = line_of(text, error)
    name = input_name(file)
    place = name if line is None else f"{name}, line {line}"
    end = "" if error.endswith(("?", ".")) else "."
    return CliError(printable(f"{place}: {error}{end}"))


def line_of(text: str, error: str) -> int | None:
    """Return the number of the line that an error is about, or None if the error names no setting.

    ``tomllib`` keeps no positions, so this parses each statement by itself, and chooses the first
    that comes closest to the setting. For a missing setting, that is the header of its table.

    :param text: the rules.
    :param error: the message with which the parser has refused them.
    """
    wanted = _path_in(error)
    best_line = None
    best_length = 0
    for line, path, value in _definitions(text):
        length = _common_length(wanted, path, value)
        if length > best_length or (0 < length == best_length == len(path) and value is None):
            best_line = line
            best_length = length
    return best_line


def _path_in(error: str) -> _Path:
    place = _PLACE.match(error)
    if place is None:
        return ()
    names = [name.strip('"') for name in _NAME.findall(place["table"] or "")]
    names.append(place["setting"])
    if place["item"]:
        names += [str(int(place["item"]) - 1), place["field"]]
    elif place["pointer"]:
        steps = place["pointer"].split("/")
        names += [step.replace("~1", "/").replace("~0", "~") for step in steps]
        names.append(place["keyword"])
    return tuple(filter(None, names))


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Split TOML into statements, which may span lines. Yield each with its first line's number."""
    line = 1
    start = 0
    depth = 0
    for token in _TOKEN.finditer(text):
        depth += (token[0] in ("[", "{")) - (token[0] in ("]", "}"))
        if depth == 0 and token[0] in ("\n", ""):
            statement = text[start : token.end()]
            yield line, statement
            line += statement.count("\n")
            start = token.end()


def _definitions(text: str) -> Iterator[tuple[int, _Path, dict[str, Any] | None]]:
    """Yield the line of each statement, the path of its table, and what it adds to that table. The
    header of a table adds None."""
    table: _Path = ()
    array_lengths = Counter[_Path]()
    for line, statement in _statements(text):
        # The node may have refused the rules before it has parsed them.
        with suppress(ValueError, RecursionError):
            value = tomllib.loads(statement)
            if statement.lstrip().startswith("["):
                table = _table_path(value, array_lengths)
                yield line, table, None
            else:
                yield line, table, value


def _table_path(header: Any, array_lengths: Counter[_Path]) -> _Path:
    """Return the path of a parsed header, and count it if it adds an item to an array of tables."""
    path: _Path = ()
    while header:
        ((name, header),) = header.items()
        path += (name,)
        if isinstance(header, list):
            array_lengths[path] += 1
            header = None
        if path in array_lengths:
            path += (str(array_lengths[path] - 1),)
    return path


def _common_length(wanted: _Path, table: _Path, value: Any) -> int:
    """Count the leading names of ``wanted`` that a table and a value in that table define."""
    for position, name in enumerate(wanted):
        if position < len(table):
            if name != table[position]:
                return position
            continue
        if isinstance(value, list):
            value = {str(index): item for index, item in enumerate(value)}
        if not isinstance(value, dict) or name not in value:
            return position
        value = value[name]
    return len(wanted)
