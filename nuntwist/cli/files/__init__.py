"""``nun-db files``, for the files that belong to keys.

- ``transfer`` has ``upload`` and ``download``.
"""

from __future__ import annotations

import click

from nuntwist.cli.files.transfer import download, upload


@click.group(commands=[upload, download], no_args_is_help=False)
def files() -> None:
    """Manage the files that belong to keys."""
