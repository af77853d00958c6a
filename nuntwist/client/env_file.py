"""Reads the ``.env`` file of an application, which holds its secrets, such as API keys, on a
developer's machine.

The tools that load an application's functions use it. A node itself never reads the file.
"""

import io
import os
import re
from collections import ChainMap
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from dotenv.parser import Binding, parse_stream
from dotenv.variables import Variable, parse_variables

from nuntwist.base.text import NotText, decode_text
from nuntwist.client.errors import Invalid

ENV_FILE: Final = ".env"
_DEVELOPMENT_SETTINGS: Final = ("NUN_FUNCTION_TIMEOUT", "NUN_PLUGINS")
_ADVICE: Final = (
    "a secret that is in use must keep its value, in which ${...} was replaced, and a new one can"
    " have ${:-$} for a literal $"
)
_IN_BACKTICKS: Final = re.compile(r"`.*`(\s+#.*)?")
_NAME: Final = re.compile(r"[\w.-]+")


def is_ignored(name: str) -> bool:
    """Whether a variable is withheld from a test or development node. Most settings are, because
    they may be those of a production replica set, which such a node must not join."""
    return name.startswith("NUN_") and name not in _DEVELOPMENT_SETTINGS


def env_file_variables(folder: Path) -> dict[str, str]:
    """Return the variables that a folder's ``.env`` adds to the environment of this process.

    The environment takes precedence over the file. See also :func:`is_ignored`.

    :raise Invalid: if the file cannot be read or parsed. The message quotes nothing from it.
    """
    return {
        name: value
        for name, value in read_variables(folder / ENV_FILE).items()
        if name not in os.environ and not is_ignored(name)
    }


def ignored_settings(folder: Path) -> set[str]:
    """Return the names of the ignored ``NUN_`` variables in a folder's ``.env``.

    :raise Invalid: if the file cannot be read or parsed.
    """
    return {name for name in read_variables(folder / ENV_FILE) if is_ignored(name)}


def read_variables(file: Path) -> dict[str, str]:
    """Return all variables of a file with the syntax of ``.env``; none if there is no such file.

    :raise Invalid: if the file cannot be read or parsed. The message quotes nothing from it.
    """
    variables: dict[str, str] = {}
    # The environment wins in references such as ``${NAME}``.
    known = ChainMap(os.environ, variables)
    for binding in parse_stream(io.StringIO(_text_of(file), newline=None)):
        if binding.key is None and not binding.error:
            continue
        try:
            name, value = _assignment(binding, known)
        except ValueError as error:
            # The parser counts the empty lines before a statement as a part of it.
            source = binding.original.string
            line = binding.original.line + source.removesuffix(source.lstrip()).count("\n")
            raise Invalid(f"{file}, line {line}: {error}.") from None
        variables[name] = value
    return variables


def _text_of(file: Path) -> str:
    try:
        text = decode_text(file.read_bytes(), str(file))
    except FileNotFoundError, IsADirectoryError:
        # Some projects name their virtual environment directory ``.env``.
        return ""
    except OSError as error:
        raise Invalid(f"{file} cannot be read: {error.strerror}.") from None
    except NotText as error:
        raise Invalid(f"{error}.") from None
    # A file that was appended to another one has brought its byte order mark.
    return text.replace("\n\ufeff", "\n")


def _assignment(binding: Binding, known: Mapping[str, str]) -> tuple[str, str]:
    """Return the name and the expanded value of a statement.

    :param known: the variables to which the value may refer.
    :raise ValueError: if python-dotenv would ignore the statement, or change a secret silently.
    """
    if binding.key is None or binding.value is None or not _NAME.fullmatch(binding.key):
        raise ValueError("expected NAME=value")
    parts = list(parse_variables(binding.value))
    references = [part for part in parts if isinstance(part, Variable)]
    written_value = binding.original.string.partition("=")[2].lstrip()
    # Node.js takes backticks for quotes, but python-dotenv would keep them in the value.
    if _IN_BACKTICKS.fullmatch(written_value.rstrip()):
        raise ValueError(
            "backticks are not quotes here, so write double quotes instead, or around the"
            " backticks if they belong to the value"
        )
    # A shell would keep such a value as it is, but python-dotenv would expand it.
    if references and written_value.startswith("'"):
        raise ValueError(f"${{...}} in single quotes is ambiguous, so drop the quotes; {_ADVICE}")
    if any(part.name not in known and part.default is None for part in references):
        raise ValueError(f"${{...}} names a variable that is not set; {_ADVICE}")
    return binding.key, "".join(part.resolve(known) for part in parts)
