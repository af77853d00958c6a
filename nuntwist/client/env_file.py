"""Reads the ``.env`` file of an application, which holds its secrets, such as API keys, on a
developer's machine.

The tools that load an application's functions use it. A node itself never reads the file.
"""

from __future__ import annotations

import io
import os
from pathlib import Path
from typing import Final

from dotenv.main import DotEnv
from dotenv.parser import parse_stream

from nuntwist.client.errors import Invalid

ENV_FILE: Final = ".env"
_DEVELOPMENT_SETTINGS: Final = ("NUN_FUNCTION_TIMEOUT", "NUN_PLUGINS")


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
    try:
        text = file.read_text("utf-8-sig")
    except (FileNotFoundError, IsADirectoryError):
        # Some projects name their virtual environment directory ``.env``.
        return {}
    except OSError as error:
        raise Invalid(f"{file} cannot be read: {error.strerror}.") from None
    except UnicodeDecodeError:
        raise Invalid(f"{file} is not UTF-8.") from None
    for binding in parse_stream(io.StringIO(text)):
        source = binding.original.string
        if binding.error or "\0" in source or "=" in (binding.key or ""):
            # The parser counts the empty lines before a statement as a part of it.
            line = binding.original.line + source.removesuffix(source.lstrip()).count("\n")
            raise Invalid(f"{file}, line {line}: expected NAME=value.")
    # Unlike ``dotenv_values``, this lets the environment win in references such as ``${NAME}``.
    variables = DotEnv(None, stream=io.StringIO(text), override=False).dict()
    return {name: value for name, value in variables.items() if value is not None}
