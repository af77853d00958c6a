"""The parameters that the commands for an application share."""

from pathlib import Path
from typing import Final

import click

folder_argument: Final = click.argument(
    "folder",
    metavar="[DIR]",
    default=".",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
)
database_option: Final = click.option(
    "--db", "-d", "name", default="app", envvar="NUN_APP_DB", help="The database  [NUN_APP_DB]"
)
