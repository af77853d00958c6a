"""``nun-db backup-app`` and ``restore-app``: the keys, files and accounts of ``nun-db serve``.

Both run beside the server, with its environment. The folder of a backup has an ordinary archive
with its files, and an ordinary backup of the accounts.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from nuntwist.accounts.config import PENDING
from nuntwist.cli.accounts import backup as accounts
from nuntwist.cli.app.entrypoint import change_owner
from nuntwist.cli.archive_files import INCOMPLETE, S3, STANDARD, file_errors, reading
from nuntwist.cli.backup import make_backup, restore
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.files.backup_folder import FOLDER_NAME, BackupFolder
from nuntwist.cli.output import CliError, printable, remark, say
from nuntwist.settings import DATA_FOLDER
from nuntwist.storage.backups.references import References
from nuntwist.storage.data_directory import sync_directory

ARCHIVE: Final = "data.nun"
ACCOUNTS: Final = "accounts.zip"
RESTART_SECONDS: Final = 300.0
"""How long a restore waits for ``nun-db serve`` to restart with the restored accounts."""
POLL_SECONDS: Final = 0.2


def _folder(text: str) -> Path:
    if text == STANDARD or text.startswith(S3):
        raise click.BadParameter("it must be a local folder")
    return Path(text).resolve()


@click.command("backup-app")
@click.argument("folder", type=_folder)
@click.pass_obj
def backup_app(node: RemoteNode, folder: Path) -> None:
    """Copy the keys, files and accounts of nun-db serve into FOLDER.

    Run this with the server's environment. The previous backup in FOLDER is replaced only when the
    new one is complete. Keep it secret: whoever has it can sign in as any user.
    """
    accounts_data = _configured("ACCOUNTS_DATA", "accounts")
    app_data = _configured("NUN_APP_DATA", DATA_FOLDER)
    if app_data.is_dir() and os.listdir(app_data):
        remark(printable(f"Warning: NUN_APP_DATA is not in the backup; copy {app_data} yourself."))
    with file_errors(str(folder)):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)

    def copy_accounts(is_complete: bool) -> None:
        # This follows the keys, so that each user whom a key names has an account.
        if not accounts_data.is_dir() or not os.listdir(accounts_data):
            return
        target = folder / ACCOUNTS
        incomplete = folder / (ACCOUNTS + INCOMPLETE)
        if is_complete or not target.exists():
            accounts.copy_accounts(accounts_data, str(target), force=True)
            incomplete.unlink(missing_ok=True)
        else:
            accounts.copy_accounts(accounts_data, str(incomplete), force=True)

    make_backup(_served(node), str(folder / ARCHIVE), force=True, last_step=copy_accounts)


@click.command("restore-app")
@click.argument("folder", type=_folder)
@click.option("--force", "-f", is_flag=True, help="Confirm that the current data is replaced")
@click.option("--allow-missing-files", is_flag=True, help="Restore keys whose files are lost")
@click.pass_context
def restore_app(
    context: click.Context, folder: Path, force: bool, allow_missing_files: bool
) -> None:
    """Replace the keys, files and accounts of nun-db serve by the backup in FOLDER.

    Run this with the environment of the running server, which restarts its processes if it has
    accounts. Tokens and users are restored too, and the rules stay those of the application.
    """
    if not force:
        raise CliError("This replaces the application's data and accounts: add --force.")
    accounts_data = _configured("ACCOUNTS_DATA", "accounts")
    context.obj = _served(context.obj)
    # Fail before anything is written if the node is down.
    context.obj.databases()
    with ExitStack() as cleanup, file_errors(str(accounts_data)):
        unpacked = None
        if (folder / ACCOUNTS).exists():
            if not accounts_data.is_dir():
                raise CliError("The backup has accounts: first deploy rules that enable them.")
            # Unpacking first finds damage or a full disk before any key is replaced.
            unpacked = Path(tempfile.mkdtemp(dir=accounts_data))
            cleanup.callback(shutil.rmtree, unpacked, ignore_errors=True)
            accounts.unpack(str(folder / ACCOUNTS), unpacked, accounts_data.stat())
            _give_to_owner_of(accounts_data, unpacked)
        elif (accounts_data / accounts.DATABASE).exists():
            remark("Warning: the backup has no accounts, so the current ones stay.")
        _link_files(folder)
        context.invoke(
            restore,
            file=str(folder / ARCHIVE),
            names=[],
            ranges=None,
            force=True,
            with_credentials=True,
            allow_missing_files=allow_missing_files,
        )
        if unpacked is not None:
            _hand_over(unpacked, accounts_data)


def _data_directory() -> Path:
    if not os.environ.get("NUN_DBS_DIR"):
        raise CliError("Run this with the environment of nun-db serve: NUN_DBS_DIR is not set.")
    directory = Path(os.environ["NUN_DBS_DIR"])
    if not directory.is_dir():
        raise CliError(printable(f"NUN_DBS_DIR, {directory.absolute()}, does not exist."))
    return directory


def _configured(variable: str, default_name: str) -> Path:
    default = _data_directory() / default_name
    return Path(os.environ.get(variable) or default)


def _served(node: RemoteNode) -> RemoteNode:
    """Return the node on ``$PORT``, unless the user has named another one."""
    source = click.get_current_context().find_root().get_parameter_source("host")
    if source is click.core.ParameterSource.DEFAULT and os.environ.get("PORT"):
        return replace(node, host=f"http://127.0.0.1:{os.environ['PORT']}")
    return node


def _give_to_owner_of(model: Path, directory: Path) -> None:
    # A shell in a container runs as root, and the server does not.
    if os.geteuid() == 0 and directory.exists():
        owner = model.stat()
        change_owner(str(directory), owner.st_uid, owner.st_gid)


def _link_files(folder: Path) -> None:
    """Give the node hard links to the files of a staged backup, so that they need no space."""
    files = BackupFolder(str(folder / FOLDER_NAME))
    if files.node_store is None:
        return
    with reading(str(folder / ARCHIVE)) as archive:
        references = References.of(archive)
    try:
        for file in references.used():
            files.link_to_node(file)
    finally:
        _give_to_owner_of(_data_directory(), Path(files.node_store.location))


def _hand_over(unpacked: Path, accounts_data: Path) -> None:
    """Have ``nun-db serve`` switch to the unpacked accounts, and wait until it has."""
    pending = unpacked.rename(accounts_data / PENDING)
    sync_directory(str(accounts_data))
    deadline = time.monotonic() + RESTART_SECONDS
    while pending.exists():
        if time.monotonic() > deadline:
            raise CliError("The keys are restored, but not the accounts: restart nun-db serve.")
        time.sleep(POLL_SECONDS)
    say("restored the accounts")
