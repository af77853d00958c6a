"""``nun-db backup-app`` and ``restore-app``: the keys, files and accounts of ``nun-db serve``.

Both run beside the server, with its environment. A restore links the backup into the data
directory, where the server finds it (:mod:`nuntwist.programs.serve.restore_request`).
"""

import fcntl
import os
import shutil
import subprocess
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from nuntwist.accounts.config import SQLITE_FILE, PostgresLocation, postgres_location
from nuntwist.base.addresses import is_postgresql
from nuntwist.base.flushing import flush_to_disk, sync_directory
from nuntwist.cli.accounts import store
from nuntwist.cli.accounts.extra import require_postgres_extra
from nuntwist.cli.backups import accounts
from nuntwist.cli.backups.app_backup import MODE, AppBackup
from nuntwist.cli.backups.archive_files import INCOMPLETE, S3, file_errors
from nuntwist.cli.backups.archive_options import DISCARD, allow_missing_option, discard_option
from nuntwist.cli.backups.archive_transfer import time_of_backup
from nuntwist.cli.backups.backup import make_backup
from nuntwist.cli.backups.copy_target import empty_directory, require_unused_target
from nuntwist.cli.backups.local_node import (
    as_owner_of,
    data_directory,
    give_to_owner_of,
    is_node_running,
)
from nuntwist.cli.backups.replaced import ReplacedData, options_to_undo
from nuntwist.cli.backups.storage_check import check_in_subprocess, has_node_started
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, interruptible, printable, remark, say
from nuntwist.cli.text_input import STANDARD
from nuntwist.errors import NodeError
from nuntwist.programs.serve.restore_request import (
    ALLOW_MISSING,
    DISCARD_REPLACED,
    NEW_SECRET,
    OUTCOME,
    OUTPUT,
    PROGRAM,
    SUCCESS,
    RestoreRequest,
)
from nuntwist.server.children import record
from nuntwist.settings import DATA_FOLDER
from nuntwist.storage.data_directory import LOCK_NAME, DiskFiles, is_lock_held, make_directory
lazy from nuntwist.cli.backups.postgres_restore import restore_into_postgres

RESTART_SECONDS: Final = 3600.0
"""How long a restore waits for ``nun-db serve`` to be ready again."""
POLL_SECONDS: Final = 0.2
_INTERRUPTED: Final = "Interrupted; nun-db serve completes the restore before it serves."
_NO_RESULT: Final = "The restore has ended without a result: repeat it."


def _folder(text: str) -> Path:
    if text == STANDARD or text.startswith(S3):
        raise click.BadParameter("it must be a local folder")
    if os.path.isfile(text):
        raise click.BadParameter("it must be the folder of a backup, not a file")
    return Path(text).resolve()


@click.command("backup-app")
@click.argument("folder", type=_folder)
@click.pass_obj
def backup_app(node: RemoteNode, folder: Path) -> None:
    """Copy the keys, files and accounts of nun-db serve into FOLDER.

    Run this with the server's environment. The previous backup in FOLDER is replaced only when the
    new one is complete. Keep it secret: whoever has it can sign in as any user.
    """
    _yield_memory_to_node()
    backup = AppBackup(folder)
    default_app_data = data_directory() / DATA_FOLDER
    app_data = Path(os.environ.get("NUN_APP_DATA") or default_app_data)
    children = record.read_record(DiskFiles(str(data_directory())))
    if app_data.is_dir() and os.listdir(app_data):
        remark(printable(f"Warning: NUN_APP_DATA is not in the backup; copy {app_data} yourself."))
    with file_errors(str(folder)):
        make_directory(folder)

    def copy_accounts(is_complete: bool) -> None:
        # This follows the keys, so that each user whom a key names has an account.
        incomplete = Path(f"{backup.accounts}{INCOMPLETE}")
        if children is not None:
            # This comes first, so that a restore notices if the accounts could not be copied.
            backup.write_children(children)
        source = _accounts_to_copy(children)
        if source is None:
            return
        if is_complete or not backup.accounts.exists():
            accounts.copy_accounts(source, str(backup.accounts), force=True)
            incomplete.unlink(missing_ok=True)
        else:
            accounts.copy_accounts(source, str(incomplete), force=True)

    make_backup(_served(node), backup.archive, force=True, last_step=copy_accounts)


def _accounts_to_copy(children: record.ChildrenRecord | None) -> Path | PostgresLocation | None:
    """Return where the application's accounts are; None if it has none."""
    location = postgres_location(os.environ)
    if location is None:
        directory = store.served_directory()
        # A relative ACCOUNTS_DATA names another folder here than in the application's folder.
        is_named = bool(children and children.accounts and os.environ.get("ACCOUNTS_DATA"))
        return directory if is_named or (directory.is_dir() and os.listdir(directory)) else None
    # Accounts that should exist must fail the backup if they are missing, as with a wrong URL.
    are_expected = children.accounts if children else bool(os.environ.get("ACCOUNTS_ORIGIN"))
    return location if are_expected or store.schema_at(location).exists() else None


@click.command("restore-app")
@click.argument("folder", type=_folder)
@click.option("--force", "-f", is_flag=True, help="Confirm that the current data is replaced")
@discard_option
@click.option("--copy", "is_copy", is_flag=True, help="Make a staging copy, which replaces nothing")
@allow_missing_option
@click.pass_obj
def restore_app(
    node: RemoteNode,
    *,
    folder: Path,
    force: bool,
    discard: bool,
    is_copy: bool,
    allow_missing_files: bool,
) -> None:
    """Replace the keys, files and accounts of nun-db serve by the backup in FOLDER.

    Run this with the environment of the server. A running server stops serving during the restore.
    Tokens and users are restored too, and the rules stay those of the application. The current data
    is first copied into a folder replaced-TIME of NUN_DBS_DIR, which this command can restore.

    On a new volume, run it before the server. While no node has started there, it refuses an S3
    prefix or the location of a storage plugin that has snapshots, and says whether they are newer
    than the backup. Without --force, it makes only that check.

    With NUN_OPLOG=postgresql://..., this restores into an unused NUN_SET_NAME, with the rules of
    the backup, and needs neither a server nor --force.

    With --copy, the accounts get a new secret, so that the original accepts no token of the copy.
    The command then creates NUN_DBS_DIR, and refuses a target that has data or accounts.
    """
    _yield_memory_to_node()
    backup = AppBackup(folder)
    is_named = _source_of_host() is ParameterSource.COMMANDLINE
    if is_copy and (force or is_named):
        option = "--force" if force else "--host"
        raise CliError(f"With --copy, this needs an unused target: leave out {option}.")
    is_postgres = is_postgresql(os.environ.get("NUN_OPLOG", ""))
    if discard and (is_copy or is_postgres):
        raise CliError(f"This restore replaces nothing: leave out {DISCARD}.")
    if is_postgres:
        if is_named:
            raise CliError("With NUN_OPLOG, this restores into PostgreSQL: leave out --host.")
        require_postgres_extra()
        restore_into_postgres(backup, allow_missing_files, is_copy)
        return
    flags = [ALLOW_MISSING] if allow_missing_files else []
    if discard or is_copy:
        flags.append(DISCARD_REPLACED)
    if is_copy:
        _restore_copy(node, backup, [*flags, NEW_SECRET])
        return
    if not is_named:
        _check_storage(backup)
    if not force:
        raise CliError(f"{_what_is_replaced(is_named)} For a staging copy, add --copy instead.")
    _restore_into_directory(node, backup, flags, is_named)
    if backup.accounts.exists():
        say(accounts.SAME_SECRET)


def _what_is_replaced(is_named: bool) -> str:
    if is_named or has_node_started(str(data_directory())):
        return (
            "The application has run here, so its data and accounts may be newer than the backup."
            " To replace them, add --force."
        )
    return "The volume is new, and there are no snapshots. To restore the backup, add --force."


def _check_storage(backup: AppBackup) -> None:
    """Refuse a restore that would replace the snapshots of another data directory."""
    data = data_directory()
    with file_errors(str(data)):
        # A running node has taken over its storage already.
        if not is_node_running():
            check_in_subprocess(time_of_backup(backup.archive), **as_owner_of(data))


def _restore_copy(node: RemoteNode, backup: AppBackup, flags: list[str]) -> None:
    data = data_directory(must_exist=False)
    with file_errors(str(data)):
        require_unused_target(data)
        make_directory(data)
    try:
        _restore_into_directory(node, backup, flags, is_named=False)
    except NodeError:
        # Otherwise the next attempt would be refused. A pending restore is completed by the server.
        if not RestoreRequest(data).pending.exists() and not is_node_running():
            with suppress(OSError):
                empty_directory(data)
        raise


def _restore_into_directory(
    node: RemoteNode, backup: AppBackup, flags: list[str], is_named: bool
) -> None:
    """Restore a backup into the data directory, whether or not its server runs.

    :param flags: the names of the files in the request that stand for options.
    :param is_named: whether the user has named the node with ``--host``.
    """
    data = data_directory()
    request = RestoreRequest(data)
    contents = backup.verify()
    with file_errors(str(data)), ExitStack() as cleanup:
        backup.check_disk_space(contents)
        is_running = is_node_running()
        _check_accounts(backup, is_running)
        if (is_running or is_named) and not request.root.is_dir():
            # Only nun-db serve can restart its node, so any other node restores online.
            if backup.accounts.exists():
                raise CliError("The backup has accounts, but nun-db serve does not run this node.")
            node = _served(node)
            names = list(contents.counts)
            with ReplacedData(is_wanted=DISCARD_REPLACED not in flags) as replaced:
                replaced.keep(node, names, options_to_undo(MODE))
                backup.restore_keys(node, names, ALLOW_MISSING in flags, replaced.confirm)
            return
        request.root.mkdir(mode=0o700, exist_ok=True)
        lock_path = request.root / LOCK_NAME
        is_restoring = is_lock_held(lock_path) or is_lock_held(request.root)
        if is_restoring or (is_running and request.pending.exists()):
            raise CliError("Another restore is running: wait until it has ended.")
        fcntl.flock(cleanup.enter_context(lock_path.open("ab")), fcntl.LOCK_EX)
        cleanup.callback(shutil.rmtree, request.preparing, ignore_errors=True)
        _prepare(request, backup, flags)
        _submit(request, is_running)


def _yield_memory_to_node() -> None:
    """Ask Linux to kill this command, and not the node, if a flood leaves no memory for both."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


def _served(node: RemoteNode) -> RemoteNode:
    """Return the node on ``$PORT``, unless the user has named another one."""
    source = _source_of_host()
    # The NUN_URL of an instance names the load balancer, which may be unreachable from here.
    is_in_instance = bool(os.environ.get("NUN_OPLOG")) and is_lock_held(data_directory())
    if is_in_instance and source is ParameterSource.ENVIRONMENT:
        return replace(node, host=f"http://127.0.0.1:{os.environ.get('PORT') or 3013}")
    if source is ParameterSource.DEFAULT and os.environ.get("PORT"):
        return replace(node, host=f"http://127.0.0.1:{os.environ['PORT']}")
    return node


def _source_of_host() -> ParameterSource | None:
    return click.get_current_context().find_root().get_parameter_source("host")


def _check_accounts(backup: AppBackup, is_running: bool) -> None:
    accounts_data = store.served_directory()
    if backup.accounts.exists():
        if is_running and not accounts_data.is_dir():
            raise CliError("The backup has accounts: first deploy rules that enable them.")
        # A trial finds damage before anything is replaced.
        with accounts.unpacked(str(backup.accounts), parent=data_directory()):
            pass
    elif (accounts_data / SQLITE_FILE).exists():
        remark("Warning: the backup has no accounts, so the current ones stay.")


def _prepare(request: RestoreRequest, backup: AppBackup, flags: list[str]) -> None:
    """Give the server its own durable copy of a backup, as hard links where that is possible."""
    shutil.rmtree(request.preparing, ignore_errors=True)
    for source in backup.paths():
        target = request.preparing / source.relative_to(backup.folder)
        target.parent.mkdir(parents=True, exist_ok=True)
        if not source.is_symlink():
            with suppress(OSError):
                os.link(source, target)
        if not target.exists():
            shutil.copyfile(source, target)
        with target.open("rb") as file:
            flush_to_disk(file.fileno())
    for name in (OUTPUT, OUTCOME, *flags):
        (request.preparing / name).touch()
    give_to_owner_of(data_directory(), request.root)
    for directory, _, _ in os.walk(request.preparing):
        sync_directory(directory)
    sync_directory(str(data_directory()))


def _submit(request: RestoreRequest, is_running: bool) -> None:
    """Have the prepared backup restored, and print the result."""
    # The open files stay readable when the node has removed their folder.
    with (
        (request.preparing / OUTPUT).open() as output,
        (request.preparing / OUTCOME).open() as outcome,
        interruptible(_INTERRUPTED),
    ):
        if request.pending.exists():
            # A half-deleted request must never be run, so it leaves by a rename.
            shutil.rmtree(request.finished, ignore_errors=True)
            request.pending.rename(request.finished)
        request.preparing.rename(request.pending)
        sync_directory(str(request.root))
        if is_running:
            _wait_for_server(request)
        else:
            subprocess.run(PROGRAM, check=False, **as_owner_of(data_directory()))
            shutil.rmtree(request.finished, ignore_errors=True)
        for line in output:
            say(line.rstrip())
        result = outcome.read()
    if result != SUCCESS:
        raise CliError(result or (_INTERRUPTED if request.pending.exists() else _NO_RESULT))


def _wait_for_server(request: RestoreRequest) -> None:
    deadline = time.monotonic() + RESTART_SECONDS
    while request.pending.exists() or request.finished.exists():
        # The server holds this lock through all restarts of its node.
        if not is_lock_held(data_directory()):
            remark("The server has stopped: see its log.")
            return
        if time.monotonic() > deadline:
            raise CliError(
                "The server is not ready yet: see its log. It completes the restore before it"
                " serves, even after a restart."
            )
        time.sleep(POLL_SECONDS)
