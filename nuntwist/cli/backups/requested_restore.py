"""The program that runs a pending restore of an application while its node is stopped.

Its arguments, if any, are the command that replaces it afterwards.
"""

import fcntl
import os
import shutil
import signal
import sys
from contextlib import redirect_stderr, redirect_stdout, suppress
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Final

from nuntwist.accounts.config import PENDING, SQLITE_FILE
from nuntwist.base.flushing import sync_directory
from nuntwist.cli.accounts.store import served_directory
from nuntwist.cli.backups import accounts
from nuntwist.cli.backups.app_backup import MODE, AppBackup
from nuntwist.cli.backups.archive_transfer import Contents, time_of_backup
from nuntwist.cli.backups.local_node import data_directory, restoring_node
from nuntwist.cli.backups.replaced import (
    ReplacedData,
    keeping,
    node_to_copy,
    options_to_undo,
    replaced_databases,
    write_copy,
)
from nuntwist.cli.backups.storage_check import refuse_used_storage
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import remark, say
from nuntwist.errors import NodeError
from nuntwist.programs.serve.restore_request import (
    ALLOW_MISSING,
    DISCARD_REPLACED,
    KEPT,
    NEW_SECRET,
    OUTCOME,
    OUTPUT,
    SUCCESS,
    RestoreRequest,
)
from nuntwist.programs.serve.restored_accounts import switch_to_pending
from nuntwist.server.children.record import ChildrenRecord, read_record, write_record
from nuntwist.storage.data_directory import DiskFiles, make_directory, replace_durably

ATTEMPTS: Final = 2
"""How often a restore runs before the program gives up on an unknown outcome."""
_STILL_PENDING: Final = (
    "The keys may already be those of the backup, so nun-db serve serves nobody until a restore has"
    " succeeded. Remove the cause, and then start the server or repeat restore-app."
)


def _restore(request: RestoreRequest, is_served: bool) -> None:
    backup = AppBackup(request.pending)
    # A server that completes an interrupted restore may have other settings than the command had.
    refuse_used_storage(time_of_backup(backup.archive))
    data_files = DiskFiles(str(data_directory()))
    if read_record(data_files) is None:
        # No node has run on this volume, so expect the application that has made the backup.
        write_record(data_files, backup.read_children())
    contents = backup.verify()
    with ReplacedData() as replaced:
        try:
            _keep_once(backup, contents, replaced)
            _replace(request, list(contents.counts), replaced, is_served)
        finally:
            if not replaced.is_confirmed:
                # The copy is about to be removed, so another attempt must make a new one.
                (request.pending / KEPT).unlink(missing_ok=True)
                sync_directory(request.pending)


def _keep_once(backup: AppBackup, contents: Contents, replaced: ReplacedData) -> None:
    """Keep the current data, unless an earlier attempt has done so. No client has been served
    since then, but the keys may already be those of the backup."""
    folder = backup.folder
    if (folder / DISCARD_REPLACED).exists():
        return
    if (folder / KEPT).exists():
        replaced.instructions = (folder / KEPT).read_text("utf-8").splitlines()
        replaced.confirm()
        return
    size = backup.check_disk_space(contents)
    with node_to_copy(contents.counts, size) as node:
        _keep(node, list(contents.counts), backup.accounts.exists(), replaced)
    replace_durably(DiskFiles(str(folder)), KEPT, "\n".join(replaced.instructions).encode())


def _keep(
    node: RemoteNode, names: list[str], restores_accounts: bool, replaced: ReplacedData
) -> None:
    """Write a folder like that of ``backup-app``, with all that the restore replaces."""
    data = data_directory()
    accounts_data = served_directory()
    existing = replaced_databases(node, names, options_to_undo(MODE))
    replaces_accounts = restores_accounts and (accounts_data / SQLITE_FILE).exists()
    if not existing and not replaces_accounts:
        return
    with keeping():
        folder = replaced.new_folder(str(data))
        copy = AppBackup(Path(folder))
        copy.write_children(read_record(DiskFiles(str(data))) or ChildrenRecord())
        if replaces_accounts:
            accounts.keep_accounts(accounts_data, copy.accounts)
        options = write_copy(node, existing or ["$admin"], copy.archive)
        replaced.add_instructions(folder, ["restore-app", "--force", *options, folder])
    # What was in a bucket must still outlast the volume. The accounts never were.
    if existing:
        replaced.keep_in_bucket(node, existing, MODE)


def _replace(
    request: RestoreRequest, names: list[str], replaced: ReplacedData, is_served: bool
) -> None:
    backup = AppBackup(request.pending)
    accounts_data = served_directory()
    unpacked = accounts_data / "unpacking"
    has_accounts = backup.accounts.exists()

    def begin_commit() -> None:
        replaced.confirm()
        request.committing.touch()
        sync_directory(str(request.root))

    shutil.rmtree(unpacked, ignore_errors=True)
    try:
        if has_accounts:
            # Unpacking first finds a full disk before any key is replaced.
            make_directory(accounts_data)
            unpacked.mkdir(mode=0o700)
            accounts.unpack(str(backup.accounts), unpacked, accounts_data.stat())
            if (request.pending / NEW_SECRET).exists():
                accounts.replace_secret(unpacked)
        with restoring_node(names) as node:
            allow_missing_files = (request.pending / ALLOW_MISSING).exists()
            backup.restore_keys(node, names, allow_missing_files, begin_commit)
            # This precedes the slow final snapshot of the node.
            if has_accounts:
                _commit_accounts(unpacked, is_served)
            request.committing.unlink()
    finally:
        shutil.rmtree(unpacked, ignore_errors=True)


def _commit_accounts(unpacked: Path, is_served: bool) -> None:
    accounts_data = unpacked.parent
    # The node switches to these accounts before it starts their server.
    shutil.rmtree(accounts_data / PENDING, ignore_errors=True)
    unpacked.rename(accounts_data / PENDING)
    sync_directory(str(accounts_data))
    say("restored the accounts")
    if not is_served:
        # The commands of `nun-db accounts` may run before the node does.
        switch_to_pending(accounts_data)


def main(next_command: list[str]) -> None:
    """Run the restore, and record its outcome for ``restore-app``."""
    request = RestoreRequest(data_directory())
    remark("Restoring the backup; no client is served meanwhile.")
    # Ctrl-C and SIGTERM must end this program at once, and so leave the restore pending.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    lock = os.open(request.root, os.O_RDONLY)
    try:
        # A server may start while restore-app, or an orphan of the last server, runs this program.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if request.pending.exists():
            outcome = _complete(request, is_served=bool(next_command))
            if next_command:
                remark("The backup is restored." if outcome == SUCCESS else outcome)
                # The command that has requested the restore may be gone.
                with suppress(OSError):
                    if instructions := (request.finished / KEPT).read_text("utf-8"):
                        remark(instructions)
    finally:
        os.close(lock)
    if request.pending.exists():
        sys.exit(1)
    if next_command:
        os.execv(next_command[0], next_command)


def _complete(request: RestoreRequest, is_served: bool) -> str:
    """Run a pending request and return its outcome. It stays pending if the outcome is unknown."""
    printed = BytesIO()
    output = TextIOWrapper(printed, encoding="utf-8", write_through=True)
    outcome = ""
    try:
        with redirect_stdout(output), redirect_stderr(output):
            outcome = _attempt(request, is_served)
    finally:
        # Neither an unexpected error nor a full disk may keep unchanged data from being served.
        with suppress(OSError):
            (request.pending / OUTCOME).write_text(outcome)
            (request.pending / OUTPUT).write_bytes(printed.getvalue())
        if not request.committing.exists():
            shutil.rmtree(request.finished, ignore_errors=True)
            request.pending.rename(request.finished)
            sync_directory(str(request.root))
    return outcome


def _attempt(request: RestoreRequest, is_served: bool) -> str:
    for _ in range(ATTEMPTS):
        try:
            _restore(request, is_served)
            return SUCCESS
        except (NodeError, OSError) as error:
            failure = f"The restore has failed: {str(error).rstrip('.')}."
        if not request.committing.exists():
            return failure
    return f"{failure} {_STILL_PENDING}"


if __name__ == "__main__":
    main(sys.argv[1:])
