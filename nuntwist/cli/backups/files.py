"""Copies the objects of a backup from a node into a backup folder, and back for a restore.

The bytes pass through the node, so the command line needs no access to the node's file store.
"""

import base64
import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from secrets import token_hex
from typing import Final, override

from nuntwist.cli.backups.files_folder import FOLDER_NAME, FilesFolder, is_intact
from nuntwist.cli.classic_client import RemoteNode, batches, split_replies, word
from nuntwist.cli.output import CliError, complain, progress, remark, shown
from nuntwist.errors import NodeError, counted
from nuntwist.features.backups.references import Reference, References
from nuntwist.features.files.checksum import Checksum
from nuntwist.features.files.stores import NoRoom

RENEW_SECONDS: Final = 30.0
"""How often a backup renews its hold on the node's deletions, and its lock on the folder."""
RESTORE_RENEW_SECONDS: Final = 5.0
"""How often a restore that is verifying objects tells the node that it is not abandoned."""
CHUNK: Final = 256 << 10
"""The bytes of an object in one command."""
MAX_RESTARTS: Final = 3
"""How often the target of a copy may ask for earlier bytes again."""
_DATA: Final = re.compile(r"file-(?:missing|data ([A-Za-z0-9+/]*=?=?))\n\Z")
_MISSING: Final = re.compile(r"files-missing ([0-9a-f,]*)\n\Z")
_DONE: Final = re.compile(r"empty\Z")
_OFFSET: Final = re.compile(r"file-offset ([0-9]{1,19})\n?\Z")


class FileBackup(ExitStack):
    """The files of one backup. Enter it before the backup begins, so that no purge intervenes.

    :param folder: where the objects go; None to leave them out.
    :ivar files: the files that the backup names.
    :ivar missing: those whose objects the node lacks, or has with damage.
    :ivar failure: why the other objects were not all copied; empty if they were.
    """

    def __init__(self, node: RemoteNode, folder: FilesFolder | None) -> None:
        super().__init__()
        self._node = node
        self._folder = folder
        self._hold = token_hex(8)
        self._renewed = 0.0
        self._is_locked = False
        self.files: list[Reference] = []
        self.missing: list[Reference] = []
        self.failure = ""

    @override
    def __enter__(self) -> FileBackup:
        if self._folder is not None:
            self.callback(self._node.drop, f"files-release {self._hold}")
            self._renew(self._folder)
        return self

    def keep_alive(self) -> None:
        """Renew the hold and the lock if they are due."""
        if self._folder is not None and time.monotonic() - self._renewed >= RENEW_SECONDS:
            self._renew(self._folder)

    def _renew(self, folder: FilesFolder) -> None:
        # A failure is ignored: without a primary nothing is deleted, and a backup must still work.
        self._node.drop(f"files-hold {self._hold}")
        folder.renew_lock()
        self._renewed = time.monotonic()

    def copy(self, references: References) -> list[str]:
        """Copy the objects that the folder lacks. Call this before the archive gets its name.

        :return: what has gone wrong. Nothing is raised, because the keys must be saved anyway.
        """
        self.files = references.used()
        folder = self._folder
        if folder is None or not (references.records or os.path.isdir(folder.location)):
            return []
        problems = []
        try:
            self.enter_context(folder.locked(self.keep_alive))
            self._is_locked = True
            self._copy_into(folder)
        except (NodeError, OSError) as error:
            if self.files:
                self.failure = str(error)
                problems.append(f"its files were not all copied, because {error}")
        if self.missing:
            lost = counted(len(self.missing), "file")
            problems.append(f"it lacks {lost} that the node does not have intact")
        return problems

    def _copy_into(self, folder: FilesFolder) -> None:
        lacking = []
        with progress("Checking files", len(self.files)) as bar:
            for file in self.files:
                self.keep_alive()
                if not folder.reuse(file, self.keep_alive):
                    lacking.append(file)
                bar.update(1)
        # Copies that fill the disk without completing the backup would only block uploads.
        try:
            folder.make_room(sum(file.record.size for file in lacking))
        except NoRoom:
            # The files that the node has lost need no room.
            stored = [file for file in lacking if self._read(file, 0) is not None]
            folder.make_room(sum(file.record.size for file in stored))
        try:
            with progress("Copying files", len(lacking)) as bar:
                for file in lacking:
                    if not _copy(file, self._read, folder.write):
                        self.missing.append(file)
                    bar.update(1)
        finally:
            folder.remove_unfinished()

    def _read(self, file: Reference, offset: int) -> bytes | None:
        self.keep_alive()
        return _read_from(self._node, file.database.decode(), file, offset)

    def prune(self, archive: str) -> None:
        """Delete the objects that neither this archive nor one beside it names."""
        if self._folder is not None and self._is_locked:
            try:
                self._folder.prune(archive, self.files, self.keep_alive)
            except (NodeError, OSError) as error:
                remark(f"The files that no backup names were not deleted: {error}")


@dataclass(frozen=True)
class FileRestore:
    """Where a restore finds the objects that the node lacks.

    :ivar original: for ``--as``, the database's old name, under which the node may have them.
    :ivar allow_missing: whether a key whose object is lost is restored without its file.
    """

    folder: FilesFolder | None = None
    original: str | None = None
    allow_missing: bool = True

    def send(self, node: RemoteNode, number: str, files: Sequence[Reference]) -> list[Reference]:
        """Give an open restore the objects of files, and return the files that are lost.

        :raise CliError: if a file is lost and that is not allowed, or the transfer has failed.
        """
        sender = _Sender(node, number, self)
        missing = [
            file
            for file, is_stored in _find(node, number, files)
            if not sender.provide(file, is_stored)
        ]
        name_missing(missing)
        if missing and not self.allow_missing:
            raise CliError(
                f"Neither the node nor the backup has {counted(len(missing), 'file')} intact, so no"
                f" key was changed. Put an intact {FOLDER_NAME} beside the archive, name one with"
                " `restore --files`, or add --allow-missing-files."
            )
        if missing:
            remark("These keys get no file: their field file is set to null.")
        return missing


class _Sender:
    """Sends objects to the open restore ``number``."""

    def __init__(self, node: RemoteNode, number: str, sources: FileRestore) -> None:
        self._node = node
        self._number = number
        self._sources = sources
        self._renewed = time.monotonic()

    def provide(self, file: Reference, is_stored: bool) -> bool:
        """Make sure that the node has an intact object; return False if there is none to send.

        :param is_stored: whether the node has an object of the right size.
        """
        node = self._node
        database = file.database.decode()
        keep_alive = partial(self._keep_alive, file)
        if is_stored and is_intact(file, partial(_read_from, node, database), keep_alive):
            return True
        for read in self._readers(file):
            # Even a damaged object is worth keeping unless its replacement is intact.
            if is_intact(file, read, keep_alive):
                if is_stored:
                    node.expect(f"restore-discard {self._number} {database} {file.file_id}", _DONE)
                return _copy(file, read, partial(_write_to, node, self._number))
        return False

    def _readers(self, file: Reference) -> Iterator[Callable[[Reference, int], bytes | None]]:
        sources = self._sources
        if sources.folder is not None and sources.folder.has(file):
            yield sources.folder.read
        if sources.original is not None:
            yield partial(_read_from, self._node, sources.original)

    def _keep_alive(self, file: Reference) -> None:
        if time.monotonic() - self._renewed >= RESTORE_RENEW_SECONDS:
            _lacking(self._node, self._number, [file])
            self._renewed = time.monotonic()


def name_missing(files: Sequence[Reference]) -> None:
    """Print a line for each file whose object is damaged or was not found."""
    for database, file_id, record in files:
        place = f"{shown(record.key)} in {shown(database.decode())}"
        complain(f"damaged or missing: file {file_id} of {place}")


def _find(
    node: RemoteNode, number: str, files: Sequence[Reference]
) -> Iterator[tuple[Reference, bool]]:
    """Yield each file, and whether the node has an object of its size."""
    with progress("Sending files", len(files)) as bar:
        for _, group in groupby(files, lambda file: file.database):
            by_id = {file.file_id: file for file in group}
            for batch in batches(by_id, CHUNK):
                lacking = _lacking(node, number, [by_id[file_id] for file_id in batch])
                yield from ((by_id[file_id], file_id not in lacking) for file_id in batch)
                bar.update(len(batch))


def _lacking(node: RemoteNode, number: str, files: Sequence[Reference]) -> list[str]:
    """Return the ids of those files of one database whose objects the node does not have."""
    wanted = "|".join(f"{file.file_id}:{file.record.size}" for file in files)
    command = f"restore-find {number} {word(files[0].database.decode())} {wanted}"
    return node.expect(command, _MISSING)[1].split(",")


def _copy(
    file: Reference,
    read: Callable[[Reference, int], bytes | None],
    write: Callable[[Reference, int, bytes], int],
) -> bool:
    """Copy an object; return False without completing the copy if it is missing or damaged."""
    size = file.record.size
    offset = 0
    restarts = 0
    checksum = Checksum()
    while restarts <= MAX_RESTARTS:
        data = read(file, offset)
        if data is None or offset + len(data) > size or (size and not data):
            return False
        if offset <= checksum.length:
            checksum = checksum.extended(data[checksum.length - offset :])
        if checksum.shows_damage(size, file.record.checksum):
            return False
        reached = write(file, offset, data)
        if reached == size:
            return True
        restarts += reached <= offset
        offset = reached
    raise CliError(f"The file {file.file_id} cannot be copied: its target keeps losing chunks.")


def _read_from(node: RemoteNode, database: str, file: Reference, offset: int) -> bytes | None:
    text = node.expect(f"files-read {database} {file.file_id} {offset}", _DATA)[1]
    return None if text is None else base64.b64decode(text)


def _write_to(node: RemoteNode, number: str, file: Reference, offset: int, data: bytes) -> int:
    command = f"restore-file {number} {file.database.decode()} {file.file_id} {file.record.size}"
    commands = (
        f"{command} {offset + start} {base64.b64encode(data[start : start + CHUNK]).decode()}"
        for start in range(0, len(data) or 1, CHUNK)
    )
    for response in node.send(";".join(commands)).split("\n;"):
        if (found := _OFFSET.match(response)) is None:
            # Each of the commands has the same error, and errors end without a line break.
            raise node.refusal(split_replies(response)[0])
        offset = int(found[1])
    return offset
