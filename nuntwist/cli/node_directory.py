"""Reads ``NUN_DBS_DIR`` for the commands that write into the data directory of a server."""

import os

from nuntwist import settings
from nuntwist.cli.output import CliError, printable


def node_directory() -> str:
    """Return the path in ``NUN_DBS_DIR`` as a node reads it; empty if the variable is not set.

    :raise CliError: if a node would refuse the value.
    """
    value = os.environ.get("NUN_DBS_DIR", "")
    try:
        return settings.path(value)
    except ValueError as error:
        raise CliError(printable(f"NUN_DBS_DIR is {value!r}: {error}.")) from None
