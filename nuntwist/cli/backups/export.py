"""``nun-db export``: fetches a backup of one database, and writes its keys as JSON Lines."""

import time
from collections.abc import Iterator

import click
from msgspec import structs

from nuntwist.base.log_entry import LogEntry
from nuntwist.cli.backups.archive_files import S3, writing
from nuntwist.cli.backups.archive_options import databases_option, replace_option
from nuntwist.cli.backups.archive_transfer import fetch, print_summary
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, printable
from nuntwist.errors import counted
from nuntwist.features.backups.import_sources import line_of
from nuntwist.features.backups.references import portable_record
from nuntwist.model.database import CONNECTIONS_KEY, LIFETIME_PREFIX
from nuntwist.model.file_records import FILE_PREFIX


@click.command()
@databases_option
@click.option(
    "--all",
    "-a",
    "secure",
    is_flag=True,
    help="Include the keys that begin with $$: token hashes, users, permissions",
)
@replace_option
@click.argument("file")
@click.pass_obj
def export(node: RemoteNode, names: list[str], secure: bool, force: bool, file: str) -> None:
    """Write a point-in-time copy of a database as JSON Lines in UTF-8.

    FILE may be - for standard output. A line is {"key": "k", "value": "v", "version": 0}. The lines
    are not sorted.
    """
    if len(names) != 1:
        raise click.UsageError("export needs one --db")
    if file.startswith(S3):
        raise CliError("export writes to a file or to standard output.")
    began = time.monotonic()
    keys = 0
    size = 0
    with writing(file, force) as write:

        def take(_: bytes, entries: list[LogEntry]) -> None:
            nonlocal keys, size
            lines = [f"{printable(line_of(entry))}\n" for entry in _exported(entries, secure)]
            text = "".join(lines).encode()
            keys = keys + len(lines)
            size = size + len(text)
            write(text)

        fetch(node, names, take)
    print_summary(file, counted(keys, "key"), size, began)


def _exported(entries: list[LogEntry], secure: bool) -> Iterator[LogEntry]:
    for entry in entries:
        if entry.key.startswith(FILE_PREFIX):
            # Without its record, an imported key would lose its file.
            if found := portable_record(entry):
                yield structs.replace(entry, value=found[1].encode())
        elif _is_exported(entry.key, secure):
            yield entry


def _is_exported(key: bytes, secure: bool) -> bool:
    # Always export the internal keys that store expiry times; otherwise expiring keys would be
    # imported as permanent.
    if key.startswith(b"$$"):
        return secure or key.startswith(LIFETIME_PREFIX)
    return key != CONNECTIONS_KEY
