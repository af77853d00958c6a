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
from pathlib import Path

from nuntwist.accounts.config import PENDING
from nuntwist.cli.accounts import backup as accounts
from nuntwist.cli.app.backup import ACCOUNTS, accounts_directory, restore_keys
from nuntwist.cli.offline_restore import data_directory
from nuntwist.cli.output import remark, say
from nuntwist.cli.serve.restore_request import (
    ALLOW_MISSING,
    OUTCOME,
    OUTPUT,
    SUCCESS,
    RestoreRequest,
)
from nuntwist.errors import NodeError
from nuntwist.storage.data_directory import make_directory, sync_directory


def _restore(folder: Path) -> None:
    accounts_data = accounts_directory()
    unpacked = accounts_data / "unpacking"
    has_accounts = (folder / ACCOUNTS).exists()

    def commit_accounts() -> None:
        if has_accounts:
            # The node switches to these accounts before it starts their server.
            shutil.rmtree(accounts_data / PENDING, ignore_errors=True)
            unpacked.rename(accounts_data / PENDING)
            sync_directory(str(accounts_data))
            say("restored the accounts")

    shutil.rmtree(unpacked, ignore_errors=True)
    try:
        if has_accounts:
            # Unpacking first finds a full disk before any key is replaced.
            make_directory(accounts_data)
            unpacked.mkdir(mode=0o700)
            accounts.unpack(str(folder / ACCOUNTS), unpacked, accounts_data.stat())
        allow_missing_files = (folder / ALLOW_MISSING).exists()
        restore_keys(None, folder, allow_missing_files, on_commit=commit_accounts)
    finally:
        shutil.rmtree(unpacked, ignore_errors=True)


def main(next_command: list[str]) -> None:
    """Run the restore, and record its outcome for ``restore-app``."""
    request = RestoreRequest(data_directory())
    remark("Restoring the backup; no client is served meanwhile.")
    # Ctrl-C must leave the restore pending, as any other interruption does.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    lock = os.open(request.root, os.O_RDONLY)
    try:
        # A server may start while restore-app, or an orphan of the last server, runs this program.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if request.pending.exists():
            outcome = _complete(request)
            if next_command:
                remark("The backup is restored." if outcome == SUCCESS else outcome)
    finally:
        os.close(lock)
    if next_command:
        os.execv(next_command[0], next_command)


def _complete(request: RestoreRequest) -> str:
    """Take a request from pending to finished, and return its outcome."""
    printed = BytesIO()
    output = TextIOWrapper(printed, encoding="utf-8", write_through=True)
    outcome = ""
    try:
        with redirect_stdout(output), redirect_stderr(output):
            _restore(request.pending)
        outcome = SUCCESS
    except (NodeError, OSError) as error:
        outcome = f"The restore has failed: {error}"
    finally:
        # Neither an unexpected error nor a full disk may keep the application from starting again.
        with suppress(OSError):
            (request.pending / OUTCOME).write_text(outcome)
            (request.pending / OUTPUT).write_bytes(printed.getvalue())
        shutil.rmtree(request.finished, ignore_errors=True)
        request.pending.rename(request.finished)
        sync_directory(str(request.root))
    return outcome


if __name__ == "__main__":
    main(sys.argv[1:])
