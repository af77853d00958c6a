"""Checks that ``nun-db restore-app --copy`` replaces nothing, whichever shell it is run in."""

from __future__ import annotations

import os
import random
import shutil
import tempfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from twisted.internet.defer import execute

from nuntwist.base.log_entry import ADMIN_ID
from nuntwist.cli.accounts.store import served_directory
from nuntwist.cli.archive_files import scratch_directory
from nuntwist.cli.output import CliError, printable
from nuntwist.cli.plugin_storage import open_plugin_storage
from nuntwist.config import NodeConfig, make_config
from nuntwist.plugin_arguments.storage_setup import StorageSetup
from nuntwist.programs.serve.restore_request import RestoreRequest
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.snapshots.stores.kinds import BUILT_IN_STORAGES, S3, make_copy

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
    config = make_config({"app": os.curdir}, os.environ)
    if config.write_strategy == S3 and _ids_in_bucket(config) - {ADMIN_ID}:
        raise _in_use(f"the prefix {config.s3_prefix} has snapshots", "NUN_S3_PREFIX")
    if config.write_strategy not in BUILT_IN_STORAGES and _ids_in_plugin(config) - {ADMIN_ID}:
        raise _in_use(f"the storage {config.write_strategy} has snapshots", "location there")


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


def _ids_in_bucket(config: NodeConfig) -> set[int]:
    setup = StorageSetup(config, MemoryFiles(), in_thread=execute, is_new=False)
    with closing(make_copy(setup)) as copy:
        return copy.uploaded_ids()


def _ids_in_plugin(config: NodeConfig) -> set[int]:
    node_id = random.SystemRandom().randrange(1, 1 << 64)
    # The plugin may create files in the data directory, which must stay empty.
    with (
        tempfile.TemporaryDirectory(dir=scratch_directory()) as directory,
        open_plugin_storage(replace(config, dbs_dir=directory), node_id) as storage,
    ):
        return set(storage.held)


def _in_use(finding: str, setting: str) -> CliError:
    return CliError(
        printable(
            f"A copy replaces nothing, but {finding}. Check that this shell has the settings of the"
            f" copy, and give the copy its own {setting}."
        )
    )
