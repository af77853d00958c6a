"""``nun-db restore-server``: rebuilds a server from the nightly backups of its units."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Final

import click
from dotenv import set_key

from nuntwist.accounts.config import SQLITE_FILE
from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.backups.accounts import SAME_SECRET, keep_accounts
from nuntwist.cli.backups.archive_files import file_errors
from nuntwist.cli.backups.archive_options import (
    ALLOW_MISSING_FILES,
    DISCARD,
    allow_missing_option,
    discard_option,
)
from nuntwist.cli.backups.archive_transfer import time_of_backup
from nuntwist.cli.backups.replaced import ReplacedData, keeping
from nuntwist.cli.backups.storage_check import check_in_subprocess, has_node_started
from nuntwist.cli.output import CliError, printable, say
from nuntwist.cli.python_client import client_errors
from nuntwist.client.env_file import read_variables
from nuntwist.client.errors import Invalid
from nuntwist.storage.data_directory import make_directory

SETTINGS: Final = Path("/etc/nuntwist/nuntwist.env")
ACCOUNTS_DATA: Final = Path("/var/lib/private/accounts")
NODE_DIRECTORY: Final = Path("/var/lib/nuntwist")
REPLACED: Final = Path("/var/lib/nuntwist-replaced")
"""Has the copies of what was replaced. They include settings, so the node must not own them."""
_INSTALLATION: Final = (
    "etc/nuntwist",
    "etc/caddy",
    "usr/local/bin/activate-release",
    "usr/local/bin/nun-db",
    *(
        f"etc/systemd/system/{unit}{kind}.*"
        for unit in ("nuntwist", "accounts", "settings")
        for kind in ("", "-backup")
    ),
)
"""What ``settings-backup.service`` packs, beside the active release."""
_RELEASE: Final = Path("/srv/app/current")
_NUN_DB: Final = (sys.executable, "-P", "-m", "nuntwist.cli")
_LAUNCH: Final = (sys.executable, "-P", "-m", "nuntwist.cli.domain.launch")
_SERVER_NUN_DB: Final = "/usr/local/bin/nun-db"
_ARCHIVED_SETTINGS: Final = "etc/nuntwist/nuntwist.env"
_USER: Final = "nuntwist"
_HOW_TO_CHANGE: Final = "To change a setting, add --set NAME=VALUE."


def _assignment(text: str) -> tuple[str, str]:
    match = re.fullmatch(r"([A-Za-z_][A-Za-z0-9_]*)=(.*)", text)
    if match is None:
        raise click.BadParameter("it must be NAME=VALUE, such as NUN_S3_PREFIX=nundb/two")
    if "${" in text:
        raise click.BadParameter("it must not contain ${, which the settings would expand")
    return match[1], match[2]


@click.command("restore-server")
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--date", type=click.DateTime(["%Y-%m-%d"]), help="The day of the backups  [default: the last]"
)
@click.option("--force", is_flag=True, help="Replace the settings and the data of this server")
@discard_option
@allow_missing_option
@click.option(
    "--set",
    "assignments",
    metavar="NAME=VALUE",
    type=_assignment,
    multiple=True,
    help="Change a restored setting of the node, such as NUN_S3_PREFIX",
)
def restore_server(
    *,
    folder: Path,
    date: datetime | None,
    force: bool,
    discard: bool,
    allow_missing_files: bool,
    assignments: tuple[tuple[str, str], ...],
) -> None:
    """Restore the settings, release, data, files and accounts of a server, and start it.

    FOLDER holds the directories nuntwist-backups, settings-backups and accounts-backups of a server
    that was set up with nun-db domain. Run this as root, with Caddy installed.

    The command refuses an S3 prefix or the location of a storage plugin that has the snapshots of
    another server. Choose a new one with --set.

    What --force replaces is first copied into a folder of /var/lib/nuntwist-replaced, which this
    command can restore.
    """
    if os.geteuid() != 0 or shutil.which("caddy") is None:
        raise CliError("Run this as root, on a machine that has Caddy.")
    if SETTINGS.exists() and not force:
        raise CliError("This server is installed already; --force replaces its settings and data.")
    data = _newest(folder / "nuntwist-backups", f"{date.date() if date else '????-??-??'}T*.nun")
    # Accounts of another day would not match the users that the data names.
    day = data.name.partition("T")[0]
    settings = _newest(folder / "settings-backups", f"{day}T*.tar.gz")
    names = _run("tar", "--list", "--file", settings, capture=True).splitlines()
    accounts = None
    if "etc/systemd/system/accounts.service" in names:
        require_extra()
        accounts = _newest(folder / "accounts-backups", f"{day}T*.zip")
        # A trial finds damage before anything is replaced.
        with tempfile.TemporaryDirectory() as trial:
            _unpack_accounts(accounts, Path(trial))
    options = ["--force", "--with-credentials", "--with-rules"]
    if allow_missing_files:
        options.append(ALLOW_MISSING_FILES)
    else:
        _run(*_NUN_DB, "restore", "--check", data)
    # Create the node's user first, because the check runs as it, and tar looks up owners by name.
    _run("systemd-sysusers", "--inline", f"u {_USER} - - {NODE_DIRECTORY}")
    changes = dict(assignments)
    _check_storage(data, _archived_variables(settings, changes))

    with ReplacedData() as replaced:
        is_kept = not discard and _keep_server(replaced)
        replaced.confirm()
        _replace_server(
            settings, changes, data, options, accounts, needs_copy=not (is_kept or discard)
        )
    if accounts is not None:
        say(SAME_SECRET)
    say(printable(f"The server runs with the backup {data.stem}."))


def _keep_server(replaced: ReplacedData) -> bool:
    """Copy an installed server into a folder like that of its nightly backups, or raise CliError.

    :return: False if no node has run with the current settings, so that nothing was copied.
    """
    has_accounts = (ACCOUNTS_DATA / SQLITE_FILE).exists()
    with keeping():
        if not _has_server_run():
            if has_accounts:
                raise CliError(f"{ACCOUNTS_DATA} has accounts without a server, so move it away")
            return False
        with _without_visitors():
            folder = Path(replaced.new_folder(str(REPLACED)))
            name = f"{datetime.now().astimezone():%Y-%m-%dT%H%M%S}"
            for kind in ("nuntwist", "settings", "accounts"):
                make_directory(folder / f"{kind}-backups")
            _copy_installation(folder / f"settings-backups/{name}.tar.gz")
            if has_accounts:
                keep_accounts(ACCOUNTS_DATA, folder / f"accounts-backups/{name}.zip")
            options = _copy_data(folder / f"nuntwist-backups/{name}.nun")
        arguments = ["restore-server", "--force", *options, str(folder)]
        replaced.add_instructions(str(folder), arguments)
    return True


def _has_server_run() -> bool:
    if not SETTINGS.is_file():
        return False
    with client_errors():
        variables = read_variables(SETTINGS)
    return has_node_started(str(NODE_DIRECTORY / variables.get("NUN_DBS_DIR", "")))


@contextmanager
def _without_visitors() -> Iterator[None]:
    """Stop Caddy, so that no write follows the copy. If the copy fails, the site returns."""
    state = _run("systemctl", "show", "--value", "--property=ActiveState", "caddy", capture=True)
    _run("systemctl", "stop", "caddy")
    try:
        yield
    except BaseException:
        if state.strip() == "active":
            _run("systemctl", "start", "caddy")
        raise


def _copy_installation(archive: Path) -> None:
    root = Path("/")
    paths = [path for pattern in _INSTALLATION for path in root.glob(pattern)]
    if _RELEASE.exists():
        paths += [_RELEASE, _RELEASE.resolve()]
    members = [path.relative_to(root) for path in paths]
    archive.touch(0o600)
    options = ("--create", "--gzip", "--exclude=.server-venv")
    _run("tar", *options, "--file", archive, *members, cwd=root)
    _run("sync", "--file-system", archive)


def _copy_data(archive: Path) -> list[str]:
    """Copy the databases and their files; return the options that their restore needs."""
    try:
        _run("systemctl", "start", "nuntwist")
    except CliError:
        # A release that does not start may be the reason for the restore, and its data is intact.
        say("Copying the current data with the node stopped.")
        _run("systemctl", "stop", "nuntwist")
    command = (*_LAUNCH, SETTINGS, "backup", "--replaced", archive)
    _run("env", f"NUN_DBS_DIR={NODE_DIRECTORY}", *command, cwd=NODE_DIRECTORY)
    try:
        _run(*_NUN_DB, "restore", "--check", archive, capture=True)
    except CliError:
        return [ALLOW_MISSING_FILES]
    return []


def _replace_server(
    settings: Path,
    changes: dict[str, str],
    data: Path,
    options: list[str],
    accounts: Path | None,
    *,
    needs_copy: bool,
) -> None:
    """Restore the three backups, and start the server.

    :param needs_copy: whether any databases that the node turns out to have must still be kept.
    """
    try:
        # Visitors must not reach a node without its data, or be signed out by empty accounts.
        _run("systemctl", "disable", "--quiet", "--now", "caddy")
        _restore_installation(settings, changes)
        if accounts is not None:
            _run("systemctl", "stop", "accounts")
        _run("systemctl", "restart", "nuntwist")
        # The restored release may have older packages, which keep no copy and lack the option.
        if not needs_copy and DISCARD in _run(_SERVER_NUN_DB, "restore", "--help", capture=True):
            options = [*options, DISCARD]
        _restore_data(data, options)
        # If the data is refused, the current keys stay, and so must the accounts that own them.
        if accounts is not None:
            _restore_accounts(accounts)
        _run("systemctl", "enable", "--quiet", "nuntwist", "settings-backup")
        _run("systemctl", "enable", "--quiet", "--now", "caddy", "nuntwist-backup.timer")
        _run("sync", "--file-system", "/etc")
    except CliError as error:
        raise CliError(f"{error} The site is offline until you repeat this with --force.") from None


def _newest(directory: Path, pattern: str) -> Path:
    backup = max(directory.absolute().glob(pattern), default=None)
    if backup is None:
        raise CliError(printable(f"There is no {directory / pattern}; --date selects another day."))
    return backup


def _archived_variables(archive: Path, changes: dict[str, str]) -> dict[str, str]:
    """Return the settings of the node that a backup of the settings has, with the given changes."""
    with tempfile.TemporaryDirectory() as directory:
        _run("tar", "--extract", "--directory", directory, "--file", archive, _ARCHIVED_SETTINGS)
        file = Path(directory, _ARCHIVED_SETTINGS)
        # Change the file before it is parsed, so that a change can replace a value that is refused.
        _change_settings(file, changes)
        try:
            return read_variables(file)
        except Invalid as error:
            problem = str(error).replace(f"{directory}/", f"In {archive}, ")
            raise CliError(printable(f"{problem} {_HOW_TO_CHANGE}")) from None


def _change_settings(file: Path, changes: dict[str, str]) -> None:
    with file_errors(str(file)):
        for name, value in changes.items():
            set_key(file, name, value, quote_mode="auto")


def _check_storage(data: Path, variables: dict[str, str]) -> None:
    """Refuse settings with which the node would replace the snapshots of another server."""
    # This command may have been started with the settings that it is about to replace.
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("NUN_")}
    unit_variables = {"HOME": str(NODE_DIRECTORY), "NUN_DBS_DIR": str(NODE_DIRECTORY)}
    backup_time = time_of_backup(str(data))
    try:
        check_in_subprocess(
            backup_time,
            env=inherited | unit_variables | variables,
            cwd=NODE_DIRECTORY if NODE_DIRECTORY.is_dir() else "/",
            user=_USER,
            group=_USER,
        )
    except CliError as error:
        raise CliError(f"{error} {_HOW_TO_CHANGE}") from None


def _restore_installation(archive: Path, changes: dict[str, str]) -> None:
    _run("tar", "--extract", "--directory", "/", "--file", archive)
    _change_settings(SETTINGS, changes)
    _run("sync", "--file-system", "/etc", "/srv/app", "/usr/local/bin")
    _run("systemctl", "daemon-reload")
    _run("/usr/local/bin/activate-release", "--prepare", "current")


def _restore_data(archive: Path, options: list[str]) -> None:
    restore: tuple[str | Path, ...] = (_SERVER_NUN_DB, "restore", *options, archive)
    try:
        # A replica set can only restore online.
        _run(*restore)
    except CliError:
        say("Trying again with the node stopped, which needs no memory for the current data.")
        _run("systemctl", "stop", "nuntwist")
        try:
            # Relative paths in the settings must mean what they mean to the node's unit.
            _run(*restore, "--offline", cwd=NODE_DIRECTORY)
        finally:
            _run("systemctl", "start", "nuntwist")


def _restore_accounts(archive: Path) -> None:
    ACCOUNTS_DATA.parent.mkdir(mode=0o700, exist_ok=True)
    if ACCOUNTS_DATA.exists():
        with file_errors(str(ACCOUNTS_DATA)):
            shutil.rmtree(ACCOUNTS_DATA)
    _unpack_accounts(archive, ACCOUNTS_DATA)
    _run("systemctl", "enable", "--quiet", "accounts", "accounts-backup")
    _run("systemctl", "start", "accounts")


def _unpack_accounts(archive: Path, target: Path) -> None:
    _run("env", f"ACCOUNTS_DATA={target}", *_NUN_DB, "accounts", "restore", archive, capture=True)


def _run(*command: str | Path, capture: bool = False, cwd: Path | None = None) -> str:
    """Run a program, which prints its own errors. With ``capture``, return its output."""
    output = subprocess.PIPE if capture else None
    result = subprocess.run(
        command, cwd=cwd, stdout=output, errors="replace", umask=0o022, check=False
    )
    if result.returncode != 0:
        raise CliError(printable(f"This step has failed: {shlex.join(map(str, command))}."))
    return result.stdout or ""
