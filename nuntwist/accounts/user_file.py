"""Parses the file of ``nun-db accounts import``, which is CSV with a header, or JSON Lines.

The first line decides the format. No valid value contains a line break, so each line is parsed by
itself, and an unclosed quote cannot hide the lines after it. This module does not import Django.
"""

import csv
import io
import json
import re
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, zip_longest
from typing import IO, Final

from nuntwist.base.text import NotText
from nuntwist.errors import NodeError

MAX_USERS: Final = 250_000
"""The most users in one file. This bounds the memory, and the time for which sign-ins wait."""
MAX_LINE: Final = 10_000
"""The most characters in one line."""
MAX_ID: Final = 128
"""The most characters in an id, as in Firebase."""
# A node escapes other characters when it turns a token's subject into a user id.
_ID: Final = re.compile(rf"[A-Za-z0-9_.:|-]{{1,{MAX_ID}}}")
_EMPTY_ROW: Final = re.compile(r"""[\s,;"'\ufeff]*""")
"""Matches a blank line, or an empty row as a spreadsheet exports it."""
_NOT_TEXT: Final = re.compile(r"[\0\udc80-\udcff]")
"""Matches a NUL, or what ``surrogateescape`` makes of a byte that is not UTF-8."""
_PREAMBLE: Final = re.compile(r'"?sep=|#TYPE ')
"""Matches a line above the header: a hint for Excel, or the type that PowerShell names."""
_FIELDS: Final = ("email", "id")
_ONLY_VERIFIED: Final = (
    "First leave out the users who are disabled or have no verified address, unless the owner of"
    " each mailbox may get that user's data."
)
"""Follows the advice for a raw export, which would otherwise lead to importing all its users."""

_LineParser = Callable[[str], dict[str, object]]


class UserFileError(NodeError):
    """The file as a whole cannot be imported; the message says why."""


@dataclass(slots=True)
class ListedUser:
    """The user in one line of the file.

    :ivar id: has no prefix. If the line has none, it is empty until the import assigns one.
    :ivar exists: whether the import has found that the user has an account already.
    """

    line: int
    email: str
    id: str
    exists: bool = False


@dataclass
class UserFile:
    """The users in the well-formed lines, and the error of each bad line by its number."""

    users: list[ListedUser] = field(default_factory=list)
    errors: dict[int, str] = field(default_factory=dict)


def read_users(source: IO[bytes], name: str = "The file") -> UserFile:
    """Parse a file and close it. The ids are validated, but the addresses are not.

    :param name: the name of the file, for errors.
    :raises UserFileError: the file is not UTF-8, has neither format, or exceeds a limit.
    """
    file = UserFile()
    with closing(_lines(source, name)) as all_lines:
        parse, lines = _detect_format(all_lines)
        for count, (number, line) in enumerate(lines, 1):
            if count > MAX_USERS:
                raise UserFileError(f"A file may have {MAX_USERS:,} users: split this one.")
            try:
                file.users.append(_user_of(number, parse(line)))
            except ValueError as error:
                file.errors[number] = str(error)
    return file


def _lines(source: IO[bytes], name: str) -> Generator[tuple[int, str]]:
    """Yield the lines that are not blank, with their numbers."""
    # The wrapper decodes ahead, so its own error could not name the line of an invalid byte.
    with io.TextIOWrapper(source, encoding="utf-8-sig", errors="surrogateescape") as text:
        for number, line in enumerate(iter(lambda: text.readline(MAX_LINE + 1), ""), 1):
            if _NOT_TEXT.search(line):
                raise UserFileError(f"{NotText.at(name, number)}.")
            if len(line) > MAX_LINE:
                raise UserFileError(
                    f"Line {number} has over {MAX_LINE:,} characters: write one user on each line."
                )
            if not (_EMPTY_ROW.fullmatch(line) or (number == 1 and _PREAMBLE.match(line))):
                # Files that were joined have a byte order mark each.
                yield number, line.strip(" \n\ufeff")


def _detect_format(
    lines: Iterator[tuple[int, str]],
) -> tuple[_LineParser, Iterator[tuple[int, str]]]:
    """Return the parser for the lines of a file, and the lines without a header."""
    number, first = next(lines, (0, ""))
    if not first:
        raise UserFileError("The file is empty.")
    if first.lstrip().startswith("[") or first.rstrip().endswith(("[", "{")):
        raise UserFileError(
            f"The file is one JSON document: write one object on each line. {_ONLY_VERIFIED}"
        )
    if first.lstrip().startswith("{"):
        return _parse_json, chain([(number, first)], lines)
    # Excel writes semicolons in many countries.
    delimiter = next((candidate for candidate in ";,\t" if candidate in first), ",")
    try:
        names = [name.lower() for name in _cells(first, delimiter)]
        if "email" not in names:
            raise ValueError(
                'CSV must begin with a header whose columns are named "email" and perhaps "id".'
            )
        _check_names([name for name in names if name])
    except ValueError as error:
        raise UserFileError(f"Line {number}: {error}") from None
    return partial(_parse_csv, names, delimiter), lines


def _check_names(names: Sequence[str]) -> None:
    for name in names:
        if name not in _FIELDS:
            reason = f"Only email and id can be imported: rename or remove the field {name[:40]!r}."
            if "id" not in names:
                reason += " To keep the users' ids, name their field id."
            raise ValueError(f"{reason} {_ONLY_VERIFIED}")
        if names.count(name) > 1:
            raise ValueError(f"The field {name} is given twice.")


def _cells(line: str, delimiter: str) -> list[str]:
    try:
        (cells,) = csv.reader([line], delimiter=delimiter, skipinitialspace=True, strict=True)
    except csv.Error:
        raise ValueError("This is not valid CSV: check its quotes.") from None
    # Exports such as Auth0's put an apostrophe before a text, so that no spreadsheet evaluates it.
    return [cell.strip().removeprefix("'") for cell in cells]


def _parse_csv(names: list[str], delimiter: str, line: str) -> dict[str, object]:
    fields: dict[str, object] = {}
    for column, (name, cell) in enumerate(zip_longest(names, _cells(line, delimiter)), 1):
        if name and cell is None:
            raise ValueError(f"The number of fields is too low: the header also has {name}.")
        if cell and not name:
            raise ValueError(f"The number of fields is too high: column {column} has no header.")
        if cell:
            fields[name] = cell
    return fields


def _parse_json(line: str) -> dict[str, object]:
    try:
        # Unlike a dictionary, the pairs reveal a repeated name. An integer is a valid id.
        pairs = json.loads(line, object_pairs_hook=tuple, parse_int=str)
    except ValueError, RecursionError:
        pairs = None
    if not isinstance(pairs, tuple):
        raise ValueError("This is not a JSON object.")
    _check_names([name.lower() for name, _ in pairs])
    fields = {name.lower(): value for name, value in pairs}
    if str(fields.get("email")).startswith("'"):
        raise ValueError("The address begins with an apostrophe, as in some exports: remove it.")
    return fields


def _user_of(line: int, fields: dict[str, object]) -> ListedUser:
    email = fields.get("email")
    if not email or not isinstance(email, str):
        raise ValueError("The field email has no address.")
    if "id" not in fields:
        return ListedUser(line, email, id="")
    former_id = fields["id"]
    # Null usually comes from a faulty conversion, and new ids would separate users from their data.
    if former_id is None:
        raise ValueError("The id is null: give the former id, or omit the field to get a new one.")
    if not isinstance(former_id, str) or not _ID.fullmatch(former_id):
        raise ValueError(f"An id must be 1 to {MAX_ID} ASCII letters, digits or any of '-_.:|'.")
    if former_id.startswith("account:"):
        raise ValueError('Write the id without the prefix "account:".')
    return ListedUser(line, email, former_id)
