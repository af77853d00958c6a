"""The options that several of the subcommands share."""

from typing import Final

import click

from nuntwist.cli.backups.files_folder import FOLDER_NAME
from nuntwist.cli.classic_client import word

DISCARD: Final = "--discard-replaced"
ALLOW_MISSING_FILES: Final = "--allow-missing-files"


def _names(_: click.Context, option: click.Parameter, names: tuple[str, ...]) -> list[str]:
    # Refuse "|" in a database name, because it separates the names in the command sent to the node.
    if any("|" in name for name in names):
        raise click.BadParameter("a database name must not contain |")
    return list(dict.fromkeys(names))


databases_option = click.option(
    "--db",
    "-d",
    "names",
    type=word,
    multiple=True,
    callback=_names,
    help="Name of a database; may be given several times",
)
force_option = click.option(
    "--force", "-f", is_flag=True, help="Replace existing databases and all their data"
)
merge_option = click.option(
    "--merge", is_flag=True, help="Add the entries to existing databases; create missing ones"
)
discard_option = click.option(
    DISCARD, "discard", is_flag=True, help="Keep no copy of the data that is replaced"
)
allow_missing_option = click.option(
    ALLOW_MISSING_FILES, is_flag=True, help="Restore keys whose files are lost"
)
replace_option = click.option("--force", "-f", is_flag=True, help="Overwrite an existing file")
folder_option = click.option(
    "--files",
    "folder",
    metavar="FOLDER",
    help=f"The folder or s3:// prefix for uploaded files, instead of {FOLDER_NAME} beside FILE",
)


def chosen_mode(force: bool, merge: bool) -> str:
    """Convert ``--force`` and ``--merge`` into the mode argument of the node's ``restore-begin``
    command.

    :raise UsageError: if both were given.
    """
    if force and merge:
        raise click.UsageError("--force and --merge exclude each other")
    return "force" if force else "merge" if merge else "new"
