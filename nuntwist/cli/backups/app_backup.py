"""The folder that ``backup-app`` writes, and that each kind of ``restore-app`` reads.

It has an ordinary archive with its uploaded files, an ordinary backup of the accounts, and the
record of the node's child processes.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final
from zipfile import BadZipFile, ZipFile

from nuntwist.cli.backups.archive_files import reading
from nuntwist.cli.backups.archive_transfer import Contents, send, verify
from nuntwist.cli.backups.disk_space import check_disk_space
from nuntwist.cli.backups.files import FileRestore
from nuntwist.cli.backups.files_folder import FOLDER_NAME, FilesFolder
from nuntwist.cli.backups.local_node import data_directory, give_to_owner_of
from nuntwist.cli.backups.replaced import ARCHIVE
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.features.backups.references import References
from nuntwist.server.children.record import FILE_NAME, ChildrenRecord, read_record, write_record
from nuntwist.storage.data_directory import DiskFiles

ACCOUNTS: Final = "accounts.zip"
MODE: Final = "force-keep-rules"
"""The mode of a restore into a data directory, whose rules stay those of the application."""


class AppBackup:
    """The backup of an application in a local folder.

    :ivar archive: the path of the keys.
    :ivar accounts: the path of the accounts, which may not exist.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.archive = str(folder / ARCHIVE)
        self.accounts = folder / ACCOUNTS

    def read_children(self) -> ChildrenRecord:
        """Return the child processes of the application that has made the backup."""
        record = read_record(DiskFiles(str(self.folder)))
        return record or ChildrenRecord(accounts=self.accounts.exists())

    def write_children(self, children: ChildrenRecord) -> None:
        """Record the child processes of the application."""
        write_record(DiskFiles(str(self.folder)), children)

    def paths(self) -> list[Path]:
        """Return all files that belong to the backup."""
        paths = [self.folder / name for name in (ARCHIVE, ACCOUNTS, FILE_NAME)]
        paths += (self.folder / FOLDER_NAME).rglob("*")
        return [path for path in paths if path.is_file()]

    def verify(self) -> Contents:
        """Read the whole archive, or raise NodeError."""
        with reading(self.archive) as archive:
            return verify(archive, self.archive, [])

    def check_disk_space(self, contents: Contents) -> int:
        """Raise CliError unless the data directory has room for the keys, the accounts, and the
        files that cannot be linked. Return the number of bytes that they need."""
        device = data_directory().stat().st_dev
        size = sum(file.st_size for file in map(Path.stat, self.paths()) if file.st_dev != device)
        # Damage is reported when the accounts are unpacked.
        with suppress(OSError, BadZipFile), ZipFile(self.accounts) as packed:
            size += sum(entry.file_size for entry in packed.infolist())
        return check_disk_space(contents.stored_bytes.total(), size)

    def restore_keys(
        self,
        node: RemoteNode,
        names: list[str],
        allow_missing_files: bool,
        before_commit: Callable[[], None],
    ) -> None:
        """Restore the keys and files into a node of the data directory, or raise NodeError.

        :param names: the databases of the backup.
        :param before_commit: called just before the keys are replaced.
        """
        files = FileRestore(FilesFolder.of(self.archive), allow_missing=allow_missing_files)
        self._link_files()
        with reading(self.archive) as archive:
            send(node, MODE, archive, names, files=files, before_change=before_commit)

    def _link_files(self) -> None:
        """Give the node hard links to the files of a staged backup, so that they need no space."""
        files = FilesFolder(str(self.folder / FOLDER_NAME))
        if files.node_store is None:
            return
        with reading(self.archive) as archive:
            references = References.of(archive)
        try:
            for file in references.used():
                files.link_to_node(file)
        finally:
            give_to_owner_of(data_directory(), Path(files.node_store.location))
