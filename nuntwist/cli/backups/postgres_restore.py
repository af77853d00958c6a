"""``nun-db restore-app`` into PostgreSQL and S3, for an application that runs as instances.

The replica set must be unused, so no instance runs, and the command starts a private node. A marker
keeps instances from starting until everything is restored
(:mod:`nuntwist.programs.serve.stored_set`). While the marker is there, another run replaces
whatever an earlier one has left.
"""

import os
from contextlib import ExitStack
from typing import IO, Final

from nuntwist.accounts.config import PostgresLocation, postgres_location
from nuntwist.cli.accounts import store
from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.backups import accounts
from nuntwist.cli.backups.app_backup import ACCOUNTS, AppBackup
from nuntwist.cli.backups.archive_files import file_errors, reading, temporary_directory
from nuntwist.cli.backups.archive_transfer import send, verify
from nuntwist.cli.backups.copy_target import require_unused_storage
from nuntwist.cli.backups.files import FileRestore
from nuntwist.cli.backups.files_folder import FilesFolder
from nuntwist.cli.backups.local_node import private_node
from nuntwist.cli.backups.storage_check import node_config
from nuntwist.cli.output import CliError, interruptible, say
from nuntwist.errors import NodeError
from nuntwist.model.access.rule_compatibility import NEEDS_BUCKET
from nuntwist.programs.serve.stored_set import StoredSet
from nuntwist.server.children.record import FILE_NAME, ChildrenRecord, write_record
from nuntwist.storage.data_directory import DiskFiles

_USE_OTHER_NAME: Final = (
    "Restore under an unused NUN_SET_NAME, and then give the instances that name."
)
_UNFINISHED: Final = "No instance serves this replica set until you have repeated the command."


def restore_into_postgres(
    backup: AppBackup, allow_missing_files: bool, is_copy: bool = False
) -> None:
    """Restore the keys, files and accounts of a backup, or raise NodeError.

    :param is_copy: whether the accounts get a new secret.
    """
    config = node_config()
    if is_copy:
        require_unused_storage()
    location = _accounts_location() if backup.accounts.exists() else None
    with file_errors("a temporary file"), ExitStack() as cleanup:
        archive = cleanup.enter_context(reading(backup.archive))
        contents = verify(archive, backup.archive, [])
        if contents.references.used() and not config.files.startswith("s3://"):
            raise CliError(f"The backup has uploaded files, and {NEEDS_BUCKET}.")
        children = backup.read_children()
        if children.accounts and location is None:
            raise CliError(
                f"The application has accounts, but the backup lacks {ACCOUNTS}: copy it from"
                f" another backup. To restore without accounts, delete {FILE_NAME}."
            )
        if location is not None:
            unpacked = cleanup.enter_context(accounts.unpacked(str(backup.accounts)))
            if is_copy:
                accounts.replace_secret(unpacked)
        stored_set = cleanup.enter_context(StoredSet(config.oplog_url, config.set_name))
        _reserve(stored_set, location)
        try:
            with interruptible("Interrupted."):
                files = FileRestore(FilesFolder.of(backup.archive), None, allow_missing_files)
                _restore_keys(archive, list(contents.counts), files, children)
                if location is not None:
                    # The check fails if the lock was lost, and another restore may have finished.
                    accounts.import_into(location, unpacked, may_replace=stored_set.is_restoring)
                    say("restored the accounts")
                stored_set.finish_restore()
        except NodeError as error:
            raise CliError(f"{str(error).rstrip('.')}. {_UNFINISHED}") from None
    if location is not None and not is_copy:
        say(accounts.SAME_SECRET)
    say(f"Start the instances with NUN_SET_NAME={config.set_name}, and then run nun-db apply.")


def _accounts_location() -> PostgresLocation:
    require_extra()
    # The command may run beside the single node that is being replaced.
    os.environ.pop("ACCOUNTS_DATA", None)
    location = postgres_location(os.environ)
    assert location is not None
    return location


def _reserve(stored_set: StoredSet, location: PostgresLocation | None) -> None:
    """Mark an unused replica set as being restored, or take over an unfinished restore."""
    if stored_set.has_lost_writes():
        raise CliError(f"PostgreSQL has lost writes of {stored_set}. {_USE_OTHER_NAME}")
    if not stored_set.lock_for_restore():
        raise CliError(f"An instance or another restore is using {stored_set}.")
    if stored_set.is_restoring():
        return
    if stored_set.has_data() or (location is not None and store.schema_at(location).exists()):
        raise CliError(f"There is data in {stored_set} already. {_USE_OTHER_NAME}")
    stored_set.begin_restore()


def _restore_keys(
    archive: IO[bytes], names: list[str], files: FileRestore, children: ChildrenRecord
) -> None:
    with temporary_directory() as directory:
        # With this record, the node has the memory limit of an instance.
        write_record(DiskFiles(str(directory)), children)
        with private_node([], engine_cache=directory) as node:
            # The memory may not hold both the backup and the data of an earlier run.
            for name in node.databases().keys() - {"$admin"}:
                node.send(f"drop-db {name}")
            send(node, "force", archive, names, files=files)
