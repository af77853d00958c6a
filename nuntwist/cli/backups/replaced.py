"""Keeps the data that a restore replaces, as an ordinary backup in a folder ``replaced-TIME``.

The command that has replaced the data can therefore also bring it back. The copy should last as
long as the data would have, so it goes into the node's bucket if there is one, and otherwise into
the data directory. It never goes into the working directory or beside the backup, because those
may be served, committed, or copied with each later backup.
"""

import os
import shlex
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final, Self

import click

from nuntwist.base.flushing import sync_directory
from nuntwist.base.log_entry import LogEntry
from nuntwist.cli.backups.archive_files import S3, exists, remove_prefix, writing
from nuntwist.cli.backups.archive_options import ALLOW_MISSING_FILES, DISCARD
from nuntwist.cli.backups.archive_transfer import INTERRUPTED, fetch, node_state
from nuntwist.cli.backups.disk_space import COPIES, excess_of_copies, lack_of_space
from nuntwist.cli.backups.files import FileBackup
from nuntwist.cli.backups.files_folder import FilesFolder
from nuntwist.cli.backups.local_node import data_directory, give_to_owner_of, stopped_node
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, CommandInterrupted, interruptible, printable, say
from nuntwist.errors import NodeError
from nuntwist.features.backups.credentials import is_credential
from nuntwist.model.database import CONNECTIONS_KEY, RESTORED, RULES_KEY
from nuntwist.storage.data_directory import make_directory
from nuntwist.storage.volumes import require_volume

ARCHIVE: Final = "data.nun"
_ADMIN: Final = "$admin"


class ReplacedData:
    """The copies that one restore keeps. Use it as a context manager around the whole restore.

    At the end, it prints how to get the data back. If the restore has failed before
    :meth:`confirm`, nothing was replaced, and it removes the copies instead.

    :ivar is_wanted: whether :meth:`keep` makes a copy.
    :ivar instructions: the lines that it prints.
    :ivar is_confirmed: whether any data may have been replaced.
    """

    def __init__(self, *, is_wanted: bool = True) -> None:
        self.is_wanted = is_wanted
        self.instructions: list[str] = []
        self._folders: list[str] = []
        self.is_confirmed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None or self.is_confirmed:
            for line in self.instructions:
                say(line)
            return
        for folder in self._folders:
            if folder.startswith(S3):
                with suppress(NodeError):
                    remove_prefix(folder)
            else:
                shutil.rmtree(folder, ignore_errors=True)

    def confirm(self) -> None:
        """Keep the copies whatever happens next. Call this before the first data is replaced."""
        self.is_confirmed = True

    def keep(self, node: RemoteNode, names: Iterable[str], options: Sequence[str]) -> None:
        """Keep those of the named databases that exist, or raise CliError.

        :param options: those with which ``restore`` brings back all that is replaced.
        """
        existing = replaced_databases(node, names, options) if self.is_wanted else []
        if not existing:
            return
        place = bucket_of(node)
        if place is None:
            place = _local_place()
            with keeping():
                require_volume(place, "the copy", os.environ)
        self._keep_in(place, node, existing, options)

    def keep_in_bucket(self, node: RemoteNode, names: Sequence[str], mode: str) -> None:
        """Keep databases in the node's bucket if it has one, or raise CliError.

        :param names: databases that exist; empty for all.
        :param mode: that of the restore which replaces them.
        """
        if bucket := bucket_of(node):
            self._keep_in(bucket, node, names, options_to_undo(mode))

    def _keep_in(
        self, place: str, node: RemoteNode, names: Sequence[str], options: Sequence[str]
    ) -> None:
        with keeping():
            folder = self.new_folder(place)
            archive = f"{folder}/{ARCHIVE}"
            restore = ["restore", *options, *write_copy(node, names, archive), archive]
            self.add_instructions(folder, [*_connection_options(), *restore])

    def new_folder(self, place: str) -> str:
        """Return an unused folder in a directory or an S3 prefix. Only its owner can open it.

        :raise CliError: if earlier copies already take more of the disk than it has left.
        """
        if not place.startswith(S3) and (reason := excess_of_copies(Path(place))):
            raise CliError(reason)
        for seconds in count(int(time.time())):
            folder = f"{place}/{time.strftime('replaced-%Y%m%dT%H%M%SZ', time.gmtime(seconds))}"
            if _claim(folder):
                break
        self._folders.append(folder)
        return folder

    def add_instructions(self, folder: str, arguments: Sequence[str]) -> None:
        """Finish a copy.

        :param arguments: those of ``nun-db`` that bring its data back.
        """
        if folder.startswith(S3):
            endpoint = os.environ.get("NUN_S3_API_URL")
            service = ["--endpoint-url", endpoint] if endpoint else []
            removal = ["aws", *service, "s3", "rm", "--recursive", f"{folder}/"]
        else:
            give_to_owner_of(Path(folder).parent, Path(folder))
            removal = ["rm", "-r", folder]
        self.instructions += [
            printable(f"kept the replaced data in {folder}"),
            printable(f"  to get it back: nun-db {shlex.join(arguments)}"),
            printable(f"  to remove it:   {shlex.join(removal)}"),
        ]


def options_to_undo(mode: str, patterns: Sequence[str] = ()) -> list[str]:
    """Return the options with which ``restore`` brings back what a restore has replaced. Whatever
    that restore leaves alone, such as credentials, rules or other keys, must stay current then too.

    :param mode: a key of :data:`nuntwist.features.backups.restore.MODES`.
    :param patterns: those of ``--pattern``.
    """
    if mode == "merge":
        return ["--merge", *(f"--pattern={pattern}" for pattern in patterns)]
    credentials = [] if "-data" in mode else ["--with-credentials"]
    rules = [] if mode.endswith("-keep-rules") else ["--with-rules"]
    return ["--merge" if mode.startswith("merge") else "--force", *credentials, *rules]


@contextmanager
def keeping() -> Iterator[None]:
    """Turn any failure to make a copy into a refusal of the restore."""
    with interruptible(INTERRUPTED):
        try:
            yield
        except CommandInterrupted:
            raise
        except (NodeError, OSError) as error:
            raise _refusal(str(error)) from None


def _refusal(reason: str) -> CliError:
    return CliError(
        printable(
            f"Nothing was changed, because the data that would be replaced cannot be kept:"
            f" {reason.rstrip('.')}. Remove the cause, or add {DISCARD} to go on without a copy."
        )
    )


@contextmanager
def node_to_copy(replaced: Iterable[str], size: int) -> Iterator[RemoteNode]:
    """Run the :func:`stopped_node` for a copy. Afterwards, refuse a restore whose ``size`` bytes
    have fitted into the data directory only without that copy."""
    with stopped_node(replaced) as node:
        yield node
    if reason := lack_of_space(data_directory(), size, has_own_copy=True):
        raise _refusal(f"beside the copy, the restore {reason}")


def replaced_databases(node: RemoteNode, names: Iterable[str], options: Sequence[str]) -> list[str]:
    """Return those of the named databases that a node has; none if a restore replaces no entry.

    :param options: the result of :func:`options_to_undo` for that restore.
    """

    def is_replaced(key: bytes) -> bool:
        if is_credential(key):
            return "--with-credentials" in options
        if key == RULES_KEY:
            return "--with-rules" in options
        return key not in (CONNECTIONS_KEY, RESTORED)

    existing = sorted(node.databases().keys() & set(names))
    ordinary = [name for name in existing if name != _ADMIN]
    if ordinary and _has_key(node, ordinary, is_replaced):
        return existing
    if _ADMIN in existing and _has_key(node, [_ADMIN], lambda _: True):
        return existing
    return []


class _KeyFound(Exception):
    """Ends the search of :func:`_has_key`."""


def _has_key(node: RemoteNode, names: list[str], matches: Callable[[bytes], bool]) -> bool:
    """Whether a backup of some databases has a matching key. It is read only up to that key."""

    def take(_: bytes, entries: list[LogEntry]) -> None:
        if any(matches(entry.key) for entry in entries):
            raise _KeyFound

    try:
        fetch(node, names, take)
    except _KeyFound:
        return True
    return False


def write_copy(node: RemoteNode, names: Sequence[str], archive: str) -> list[str]:
    """Write a backup that leaves the node its reserve of disk space, or raise NodeError.

    Unlike ``nun-db backup``, it succeeds without the files that the node has lost, because a
    restore is the way to repair those.

    :param names: databases that exist; empty for all.
    :return: the options that a restore of this backup needs.
    """
    folders = Path(archive).parents
    place = next((folder.parent for folder in folders if folder.match(COPIES)), folders[0])

    def take(data: bytes, _: list[LogEntry]) -> None:
        files.keep_alive()
        is_local = not archive.startswith(S3)
        if is_local and (reason := lack_of_space(place, len(data), has_own_copy=True)):
            raise CliError(f"the copy {reason}")
        write(data)

    with (
        writing(archive, force=False) as write,
        FileBackup(node, FilesFolder.of(archive)) as files,
    ):
        contents = fetch(node, names, take)
        files.copy(contents.references)
        if files.failure:
            raise CliError(files.failure)
    return [ALLOW_MISSING_FILES] if files.missing else []


def bucket_of(node: RemoteNode) -> str | None:
    """Return the S3 prefix of the node's snapshots, or else that of its uploaded files."""
    get = os.environ.get
    if (get("NUN_STORAGE_WRITE_STRATEGY") or get("NUN_STORAGE_STRATEGY")) == "s3":
        prefix = f"{S3}{get('NUN_S3_BUCKET', '')}/{get('NUN_S3_PREFIX', '').strip('/')}"
    else:
        prefix = get("NUN_FILES", "")
    if not prefix.startswith(S3):
        return None
    state = node_state(node)
    # The prefix of such a node may belong to another one, such as the original of a staging copy.
    is_foreign = state.get("unsettled") or state.get("not_saving")
    return None if is_foreign else prefix.rstrip("/")


def _local_place() -> str:
    """Return the data directory, or the user's directory for state on a machine without one."""
    data = os.path.expanduser(os.environ.get("NUN_DBS_DIR", ""))
    if os.path.isdir(data) and os.access(data, os.W_OK):
        return os.path.abspath(data)
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    if not os.path.isabs(state):
        raise _refusal("there is no home directory, and XDG_STATE_HOME is not an absolute path")
    return os.path.join(state, "nuntwist")


def _claim(folder: str) -> bool:
    """Create a folder; return False if an earlier restore of the same second has done so."""
    if folder.startswith(S3):
        return not exists(f"{folder}/{ARCHIVE}")
    place = os.path.dirname(folder)
    make_directory(place)
    try:
        os.mkdir(folder, 0o700)
    except FileExistsError:
        return False
    sync_directory(place)
    return True


def _connection_options() -> list[str]:
    """Return the options of the running command that select its node, without the password."""
    context = click.get_current_context(silent=True)
    if context is None:
        return []
    root = context.find_root()
    options = []
    for name in ("host", "user", "ca_file"):
        if root.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
            options += ["--" + name.replace("_", "-"), root.params[name]]
    return options
