"""Recognises the quotes that ``docker run --env-file`` leaves in the value of a variable.

A shell and ``.env`` remove them, so a file that works there gives other values in a container. Any
other value in quotes is accepted, because a password that has them must keep working.
"""

from typing import Final

ONLY_QUOTES: Final = (
    "docker run --env-file keeps quotes, so this is not an empty value. Remove the variable"
)
QUOTED_PATH: Final = (
    "the quotes are part of the value, as after docker run --env-file. Remove them; if this has"
    " worked so far, the data is in a folder with these quotes, so put ./ before the value instead"
)
QUOTED_PREFIX: Final = (
    "the quotes are part of the value, as after docker run --env-file. Remove them; if this has"
    " worked so far, the names of the objects have these quotes, so put / before the value instead"
)


def is_only_quotes(value: str) -> bool:
    """Whether a value was meant to be empty."""
    return value in ('""', "''")


def is_quoted_path(value: str) -> bool:
    """Whether a path or a URL would name a relative folder whose name begins with a quote."""
    return value.startswith(('"', "'"))
