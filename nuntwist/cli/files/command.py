"""The group of subcommands ``nun-db files``."""

import click

from nuntwist.cli.files.deletion import adopt, purge
from nuntwist.cli.files.transfer import download, upload


@click.group(commands=[upload, download, purge, adopt], no_args_is_help=False)
def files() -> None:
    """Manage the files that belong to keys."""
