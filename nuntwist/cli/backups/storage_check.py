"""Keeps a restore from replacing snapshots that its data directory has not written.

A new node takes over the snapshots in its S3 prefix, or in the location of its storage plugin. A
restore would then replace them, although they may be the only copy of the newest writes.

The check is also a program, whose argument is the time of the backup. A plugin may create files
when it is opened, so the program runs with the user and the settings of the node.
"""

import os
import random
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from importlib import import_module
from typing import Any, Final

lazy from twisted.internet.defer import execute

from nuntwist.base.log_entry import ADMIN_ID, NO_EPOCH, stamp_milliseconds
from nuntwist.base.manual import manual
from nuntwist.cli.backups.archive_files import file_errors, temporary_directory
from nuntwist.cli.output import CliError, printable
from nuntwist.cluster.hard_state import FILE_NAME, HardState, NodeIdentity
from nuntwist.config import NodeConfig, make_config
from nuntwist.errors import NodeError
from nuntwist.storage.data_directory import DiskFiles, MemoryFiles

# These load Twisted, for which a restore beside a running node has no memory.
lazy from nuntwist.cli.backups.plugin_storage import open_plugin_storage
lazy from nuntwist.interfaces import IStorageKind
lazy from nuntwist.model.plugin_arguments.storage_setup import StorageSetup
lazy from nuntwist.plugin_loading import find_plugin
lazy from nuntwist.storage.snapshots.stores.kinds import S3, make_copy

_PROGRAM: Final = (sys.executable, "-P", "-m", "nuntwist.cli.backups.storage_check")
_RECIPE: Final = manual("operations/lost-volume.md", "Restore a lost volume")
_CHECKER_ID: Final = 1
"""The node id that a plugin sees. It may store the id, so a repeated check needs the same one."""


def check_in_subprocess(backup_time: str, **process_options: Any) -> None:
    """Run :func:`refuse_used_storage` in a process of its own; raise CliError if that fails.

    :param process_options: arguments of ``subprocess.run``, such as the node's user and settings.
    """
    command = [*_PROGRAM, backup_time]
    with file_errors(sys.executable):
        result = subprocess.run(
            command, stderr=subprocess.PIPE, errors="replace", check=False, **process_options
        )
    if result.returncode != 0:
        raise CliError(printable(result.stderr.strip() or "The storage could not be checked."))


def refuse_used_storage(backup_time: str) -> None:
    """Check that a restore with the settings in the environment replaces only its own snapshots.

    :param backup_time: when the backup was made, in ISO 8601 with a time zone.
    :raise NodeError: if it would replace others, or if that cannot be found out.
    """
    config = node_config()
    if _has_used_its_storage(config):
        return
    _require_package(config)
    place, setting = describe_storage(config)
    try:
        snapshot_time = time_of_snapshots(config)
    except NodeError as error:
        raise CliError(
            f"Nothing was changed, because {place} may have newer snapshots than the backup:"
            f" {str(error).rstrip('.')}. To leave those untouched, choose a new {setting}; see"
            f" {_RECIPE}."
        ) from None
    if snapshot_time is None:
        return
    made = datetime.fromisoformat(backup_time)
    finding = f"Nothing was changed, because {place} has snapshots of {_utc_text(snapshot_time)}"
    # The time of a backup has whole seconds, so snapshots of the same second count as newer.
    if snapshot_time < made:
        raise CliError(
            f"{finding}. The backup of {_utc_text(made)} is newer: restore it under a new"
            f" {setting}."
        )
    raise CliError(
        f"{finding}, which are newer than the backup of {_utc_text(made)}. To keep their writes,"
        f" see {_RECIPE}. To restore the backup anyway, choose a new {setting}."
    )


def node_config() -> NodeConfig:
    """Return the settings of a node that serves an application with this environment."""
    return make_config({"app": os.curdir}, os.environ)


def describe_storage(config: NodeConfig) -> tuple[str, str]:
    """Name where a node writes its snapshots, and the setting that chooses that place."""
    if config.write_strategy == "s3":
        return f"the prefix {_prefix_uri(config)}", "NUN_S3_PREFIX"
    return f"the storage {config.write_strategy}", "location for that storage"


def time_of_snapshots(config: NodeConfig) -> datetime | None:
    """Return when the newest snapshot outside the data directory was taken, by whichever node.

    :return: None if a new node would find no databases where it writes its snapshots.
    :raise NodeError: if that place cannot be read.
    """
    if config.write_strategy == "disk":
        return None
    if config.write_strategy == S3:
        setup = StorageSetup(config, MemoryFiles(), in_thread=execute, is_new=False)
        with closing(make_copy(setup)) as copy:
            headers = copy.uploaded_headers()
    else:
        # The plugin may create files in the data directory, which must stay as it is.
        with (
            temporary_directory() as directory,
            open_plugin_storage(replace(config, dbs_dir=str(directory)), _CHECKER_ID) as storage,
        ):
            headers = list(storage.held.values())
    if all(header.database_id == ADMIN_ID for header in headers):
        return None
    newest_stamp = max(header.stamp for header in headers)
    return datetime.fromtimestamp(stamp_milliseconds(newest_stamp) / 1000, UTC)


def has_node_started(directory: str) -> bool:
    """Whether a node has ever started on a data directory."""
    return _hard_state(directory) is not None


def _require_package(config: NodeConfig) -> None:
    """Report a missing boto3 or plugin as such, because a new location would not help then."""
    if config.write_strategy == "disk":
        return
    try:
        if config.write_strategy == "s3":
            import_module("nuntwist.storage.snapshots.stores.s3")
        else:
            find_plugin(IStorageKind, {}, config.write_strategy, f"storage {config.write_strategy}")
    except NodeError as error:
        raise CliError(
            f"Nothing was changed, because the snapshots cannot be checked with the packages in"
            f" {sys.prefix}. {error}"
        ) from None


def _has_used_its_storage(config: NodeConfig) -> bool:
    """Whether a node has run on the data directory with the configured storage and prefix."""
    state = _hard_state(config.dbs_dir)
    if state is None:
        return False
    # Releases up to 2.3.0 record neither.
    if not state.storage:
        return True
    if config.write_strategy == "s3":
        return state.prefix == _prefix_uri(config)
    return state.storage == config.write_strategy


def _prefix_uri(config: NodeConfig) -> str:
    return f"s3://{config.s3_bucket}/{config.s3_prefix.lstrip('/')}".rstrip("/")


def _hard_state(directory: str) -> HardState | None:
    """Return the hard state in a data directory; None if no node has started there."""
    if not os.path.exists(os.path.join(directory, FILE_NAME)):
        return None
    identity = NodeIdentity(DiskFiles(directory, create=False), random.SystemRandom())
    # A start that has failed leaves an identity without an epoch.
    return None if identity.epoch == NO_EPOCH else identity.hard_state


def _utc_text(moment: datetime) -> str:
    return f"{moment.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"


if __name__ == "__main__":
    try:
        refuse_used_storage(sys.argv[1])
    except NodeError as refusal:
        sys.exit(str(refusal))
