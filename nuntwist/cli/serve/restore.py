"""The program that runs a pending restore of an application while its node is stopped.

Its arguments, if any, are the command that replaces it afterwards.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import sys
from contextlib import redirect_stderr, redirect_stdout, suppress
from io import BytesIO, TextIOWrapper
from typing import Final

from nuntwist.accounts.config import PENDING
from nuntwist.cli.accounts import backup as accounts
from nuntwist.cli.accounts.store import served_directory
from nuntwist.cli.app.backup import ACCOUNTS, ARCHIVE, restore_keys
from nuntwist.cli.archive_transfer import time_of_backup
from nuntwist.cli.offline_restore import data_directory
from nuntwist.cli.output import remark, say
from nuntwist.cli.restore_check import refuse_used_storage
from nuntwist.errors import NodeError
from nuntwist.programs.serve.restore_request import (
    ALLOW_MISSING,
    NEW_SECRET,
    OUTCOME,
    OUTPUT,
    SUCCESS,
    RestoreRequest,
)
from nuntwist.programs.serve.restored_accounts import switch_to_pending
from nuntwist.server.children.record import ChildrenRecord, read_record, write_record
from nuntwist.storage.data_directory import DiskFiles, make_directory, sync_directory

ATTEMPTS: Final = 2
"""How often a restore runs before the program gives up on an unknown outcome."""
_STILL_PENDING: Final = (
    "The keys may already be those of the backup, so nun-db serve serves nobody until a restore has"
    " succeeded. Remove the cause, and then start the server or repeat restore-app."
)


def _restore(request: RestoreRequest, is_served: bool) -> None:
    folder = request.pending
    accounts_data = served_directory()
    unpacked = accounts_data / "unpacking"
    has_accounts = (folder / ACCOUNTS).exists()

    def begin_commit() -> None:
        request.committing.touch()
        sync_directory(str(request.root))

    def commit_accounts() -> None:
        if has_accounts:
            # The node switches to these accounts before it starts their server.
            shutil.rmtree(accounts_data / PENDING, ignore_errors=True)
            unpacked.rename(accounts_data / PENDING)
            sync_directory(str(accounts_data))
            say("restored the accounts")
            if not is_served:
                # The commands of `nun-db accounts` may run before the node does.
                previous = switch_to_pending(accounts_data)
                if os.listdir(previous):
                    say(f"the previous accounts are in {previous}")
        request.committing.unlink()

    # A server that completes an interrupted restore may have other settings than the command had.
    refuse_used_storage(time_of_backup(str(folder / ARCHIVE)))
    data_files = DiskFiles(str(data_directory()))
    if read_record(data_files) is None:
        # No node has run on this volume, so expect the application that has made the backup.
        backup_record = read_record(DiskFiles(str(folder)))
        write_record(data_files, backup_record or ChildrenRecord(accounts=has_accounts))
    shutil.rmtree(unpacked, ignore_errors=True)
    try:
        if has_accounts:
            # Unpacking first finds a full disk before any key is replaced.
            make_directory(accounts_data)
            unpacked.mkdir(mode=0o700)
            accounts.unpack(str(folder / ACCOUNTS), unpacked, accounts_data.stat())
            if (folder / NEW_SECRET).exists():
                accounts.replace_secret(unpacked)
        allow_missing_files = (folder / ALLOW_MISSING).exists()
        restore_keys(
            None, folder, allow_missing_files, before_commit=begin_commit, on_commit=commit_accounts
        )
    finally:
        shutil.rmtree(unpacked, ignore_errors=True)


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
