"""Checks that ``nun-db restore-app --copy`` replaces nothing, whichever shell it is run in."""

import shutil
from pathlib import Path
from typing import Final

from nuntwist.cli.accounts.store import served_directory
from nuntwist.cli.backups.storage_check import describe_storage, node_config, time_of_snapshots
from nuntwist.cli.output import CliError, printable
from nuntwist.programs.serve.restore_request import RestoreRequest

_OF_FILE_SYSTEM: Final = "lost+found"


def require_unused_target(data: Path) -> None:
    """Check that the settings lead to no data, accounts or snapshots.

    :param data: the data directory, which need not exist.
    :raise NodeError: if they do, or if that cannot be found out.
    """
    if RestoreRequest(data).pending.exists():
        raise CliError("An earlier restore is unfinished: nun-db serve completes it at its start.")
    if _contents(data):
        raise _in_use(f"{data} is not empty", "NUN_DBS_DIR")
    if _contents(served_directory()):
        raise _in_use(f"{served_directory()} is not empty", "ACCOUNTS_DATA")
    require_unused_storage()


def require_unused_storage() -> None:
    """Check that a new node would find no databases where it writes its snapshots.

    :raise NodeError: if it would, or if that cannot be found out.
    """
    config = node_config()
    if time_of_snapshots(config) is not None:
        place, setting = describe_storage(config)
        raise _in_use(f"{place} has snapshots", setting)


def empty_directory(directory: Path) -> None:
    """Remove what a failed restore has left in a directory that was empty before."""
    for path in _contents(directory):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def _contents(directory: Path) -> list[Path]:
    if not directory.exists():
        return []
    return [path for path in directory.iterdir() if path.name != _OF_FILE_SYSTEM]


def _in_use(finding: str, setting: str) -> CliError:
    return CliError(
        printable(
            f"A copy replaces nothing, but {finding}. Check that this shell has the settings of the"
            f" copy, and give the copy its own {setting}."
        )
    )
