"""``nun-db backup``: copies the databases of a running node, and their uploaded files.

The target is opened before the node is contacted. Only a complete backup replaces an earlier one.
"""

import os
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext, suppress

import click

from nuntwist.base.log_entry import LogEntry
from nuntwist.cli.backups.archive_files import INCOMPLETE, exists, remove_incomplete, writing
from nuntwist.cli.backups.archive_options import databases_option, folder_option, replace_option
from nuntwist.cli.backups.archive_transfer import INTERRUPTED, fetch, print_summary
from nuntwist.cli.backups.files import FileBackup, name_missing
from nuntwist.cli.backups.files_folder import FOLDER_NAME, FilesFolder
from nuntwist.cli.backups.local_node import is_node_running, stopped_node
from nuntwist.cli.backups.replaced import ReplacedData, write_copy
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, complain, interruptible, remark, say, shown
from nuntwist.cli.text_input import STANDARD
from nuntwist.cli.usage import refuse_unused
from nuntwist.errors import NodeError, counted


@click.command()
@databases_option
@replace_option
@folder_option
@click.option("--no-files", is_flag=True, help="Do not copy uploaded files")
@click.option("--replaced", is_flag=True, hidden=True, help="Make the copy of restore-server")
@click.argument("file")
@click.pass_obj
def backup(
    node: RemoteNode,
    *,
    names: list[str],
    force: bool,
    folder: str | None,
    no_files: bool,
    replaced: bool,
    file: str,
) -> None:
    """Copy databases of a running node into a file.

    FILE may be - for standard output, or s3://BUCKET/KEY. Without --db, all databases including
    $admin are copied, as of one point in time. Keep the file safe: it contains all data, and the
    hashes of tokens. Uploaded files go into a folder that the backups of a directory share. Only a
    complete backup replaces FILE; one that lacks files is then written to FILE.incomplete.
    """
    if replaced:
        _keep_server_data(node, file)
        return
    if no_files:
        refuse_unused("with --no-files", "folder")
    if folder is not None and os.path.basename(os.path.realpath(folder)) == FOLDER_NAME:
        raise click.UsageError(f"{FOLDER_NAME} keeps only the files of the backups beside it")
    make_backup(node, file, force=force, names=names, folder=folder, no_files=no_files)


def _keep_server_data(node: RemoteNode, file: str) -> None:
    """Copy the databases that ``restore-server`` replaces, also into the node's bucket.

    That command lacks the node's settings, so it runs this one with them.
    """
    with (
        nullcontext(node) if is_node_running() else stopped_node([]) as source,
        ReplacedData() as replaced,
    ):
        write_copy(source, [], file)
        replaced.keep_in_bucket(source, [], "force")


def make_backup(
    node: RemoteNode,
    file: str,
    *,
    force: bool,
    names: Sequence[str] = (),
    folder: str | None = None,
    no_files: bool = False,
    last_step: Callable[[bool], None] = lambda is_complete: None,
) -> None:
    """Do the work of :func:`backup`, whose options these are, and print the result.

    :param last_step: copies whatever else belongs to the backup, before the archive gets its name.
        It is told whether the backup is complete so far, and may raise NodeError.
    :raise CliError: if the backup has failed, or is incomplete.
    """
    began = time.monotonic()
    target = None if no_files else FilesFolder.of(file, folder)
    problems: list[str] = []
    suffix = ""

    def take(data: bytes, _: list[LogEntry]) -> None:
        copying.keep_alive()
        write(data)

    def finish() -> str:
        nonlocal suffix
        problems.extend(copying.copy(contents.references))
        try:
            last_step(not problems)
        except NodeError as error:
            problems.append(str(error))
        if problems and force and exists(file):
            suffix = INCOMPLETE
        return suffix

    with interruptible(INTERRUPTED), ExitStack() as opened:
        with writing(file, force, finish) as write:
            copying = opened.enter_context(FileBackup(node, target))
            contents = fetch(node, names, take)
        with interruptible("Interrupted after the backup was written."):
            if force and not problems:
                # The backup has succeeded even if its credentials do not allow deletions.
                with suppress(CliError):
                    remove_incomplete(file)
            if folder is None and not suffix:
                copying.prune(file)
    databases = counted(len(contents.counts), "database")
    print_summary(file, f"{databases}, {contents.entries}", contents.size, began)
    if problems:
        name_missing(copying.missing)
        reasons = "; ".join(problem.rstrip(".") for problem in problems)
        kept = f" The keys are in {shown(file + suffix)}, beside the earlier backup."
        raise CliError(
            f"The backup has all keys, but is incomplete: {reasons}.{kept if suffix else ''}"
        )
    files = counted(len(copying.files), "file")
    if copying.files and target is not None:
        (complain if file == STANDARD else say)(f"{files} in {shown(target.location)}")
        if target.node_store is not None:
            remark("Copy the backup off this volume: hard links share any damage to the files.")
    elif copying.files and not no_files:
        raise CliError(f"The backup was written, but lacks {files}: add --files or --no-files.")
