"""The commands ``nun-db accounts backup`` and ``restore``. They need no running accounts server,
and on SQLite no optional dependencies.

A backup is a ZIP file with a consistent copy of the SQLite database and with the file ``secret``,
from which the key that signs the tokens is derived. The checksums of the ZIP format detect damage.
Accounts in PostgreSQL are converted to and from the same format.
"""

import os
import secrets
import shutil
import sqlite3
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import IO, Final
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

import click

from nuntwist.accounts.config import DATA_FILES, SECRET_FILE, SQLITE_FILE, PostgresLocation
from nuntwist.base.flushing import flush_to_disk, sync_directory
from nuntwist.base.manual import manual
from nuntwist.cli.accounts import store
from nuntwist.cli.backups.archive_files import file_errors, reading, temporary_directory, writing
from nuntwist.cli.output import CliError, printable, remark, say, shown
from nuntwist.cli.text_input import STANDARD
from nuntwist.storage.data_directory import make_directory

# These can be imported only after Django is set up.
lazy from nuntwist.accounts.transfer import export_accounts, import_accounts

SAME_SECRET: Final = (
    "The accounts keep their secret, so this server can sign in as any user of the server that made"
    f" the backup; for a test server, follow {manual('operations/staging.md')} instead."
)
"""What each restore of accounts prints, unless it makes a copy."""
_CHUNK_BYTES: Final = 1 << 20
_DAMAGE: Final = (BadZipFile, zlib.error, EOFError, KeyError, RuntimeError, ValueError)
"""What ``zipfile`` raises for a damaged file, depending on where the damage is."""


class _DamagedAccounts(CliError):
    """The files of an accounts server are damaged or incomplete."""


@click.command()
@click.argument("file")
@click.option("--force", is_flag=True, help="Replace FILE if it exists")
def backup(file: str, force: bool) -> None:
    """Copy the accounts into FILE. The server may be running.

    FILE may be - or s3://BUCKET/KEY. Keep it secret: whoever has it can sign in as any user.
    """
    copy_accounts(store.find(), file, force)


def copy_accounts(source: Path | PostgresLocation, file: str, force: bool) -> None:
    """Write a backup of the accounts in a directory or in PostgreSQL, or raise CliError.

    :param force: whether to replace an existing ``file``.
    """
    _write_backup(source, file, force)
    if file != STANDARD:
        say(f"Copied the accounts into {shown(file)}.")


def keep_accounts(data: Path, file: Path) -> None:
    """Write a backup of the accounts in a directory before a restore replaces them.

    Damage must not prevent the restore that repairs it, so files that make no valid backup are
    copied as they are, into the folder ``damaged-accounts`` beside ``file``.

    :raise NodeError, OSError: if neither is possible.
    """
    try:
        _write_backup(data, str(file), force=False)
    except _DamagedAccounts:
        folder = file.with_name("damaged-accounts")
        make_directory(folder)
        for name in DATA_FILES:
            for path in data.glob(f"{name}*"):
                with path.open("rb") as source, writing(str(folder / path.name), False) as write:
                    while chunk := source.read(_CHUNK_BYTES):
                        write(chunk)
        remark(printable(f"The current accounts are damaged; their files are kept in {folder}."))


def _write_backup(source: Path | PostgresLocation, file: str, force: bool) -> None:
    if isinstance(source, PostgresLocation):
        store.existing_schema(source)
    else:
        with file_errors(str(source)):
            names = os.listdir(source)
        if not set(DATA_FILES) <= set(names):
            raise _DamagedAccounts(printable(f"{source} has no data of an accounts server."))
    with writing(file, force) as write, ExitStack() as cleanup:
        with file_errors("a temporary file"):
            temporary = cleanup.enter_context(temporary_directory())
            if isinstance(source, PostgresLocation):
                with store.django_on(source, backup_file=temporary / SQLITE_FILE):
                    (temporary / SECRET_FILE).write_text(export_accounts())
            else:
                _copy_files(source, temporary)
            archive = _pack(temporary)
        with archive.open("rb") as packed:
            while chunk := packed.read(_CHUNK_BYTES):
                write(chunk)


@click.command()
@click.argument("file")
def restore(file: str) -> None:
    """Restore the backup FILE into an empty ACCOUNTS_DATA, or an unused schema of PostgreSQL.

    Stop the accounts server first. FILE may be - or s3://BUCKET/KEY.
    """
    data = store.find()
    if isinstance(data, PostgresLocation):
        with file_errors("a temporary file"), unpacked(file) as directory:
            import_into(data, directory, may_replace=lambda: False)
    else:
        _restore_into_directory(file, data)
    say(printable(f"Restored the accounts into {data}."))
    say(SAME_SECRET)


def _restore_into_directory(file: str, data: Path) -> None:
    with file_errors(str(data)), ExitStack() as on_failure:
        if not data.is_dir():
            data.mkdir(mode=0o700)
            # To nun-db serve, an empty folder says that it may begin without the former accounts.
            on_failure.callback(shutil.rmtree, data, ignore_errors=True)
            sync_directory(str(data.parent))
        if set(os.listdir(data)) - {"lost+found"}:
            raise CliError(printable(f"{data} is not empty: move its data away first."))
        with temporary_directory(data) as temporary:
            unpack(file, temporary, data.stat())
            for name in DATA_FILES:
                os.rename(temporary / name, data / name)
        sync_directory(str(data))
        on_failure.pop_all()


@contextmanager
def unpacked(file: str, parent: Path | None = None) -> Iterator[Path]:
    """Yield a :func:`temporary_directory` with the files of a backup, or raise CliError."""
    with temporary_directory(parent) as directory:
        unpack(file, directory, directory.stat())
        yield directory


def import_into(target: PostgresLocation, directory: Path, may_replace: Callable[[], bool]) -> None:
    """Copy an unpacked backup into PostgreSQL, completely or not at all; or raise CliError.

    :param may_replace: returns whether to discard the accounts that are there.
    """
    secret = (directory / SECRET_FILE).read_text(errors="replace")
    schema = store.schema_at(target)
    schema.check_connection()
    with store.django_on(target, backup_file=directory / SQLITE_FILE):
        if not import_accounts(schema, secret, may_replace):
            raise CliError(
                f"There are accounts in {target} already: choose another NUN_SET_NAME, or stop"
                " their servers and drop that schema."
            )


def unpack(file: str, directory: Path, owner: os.stat_result) -> None:
    """Write the files of a backup durably into an empty directory, or raise CliError.

    :param owner: the owner of the files if root unpacks them, so that the server can read them.
    """
    with reading(file) as source, file_errors(str(directory.parent)):
        try:
            _extract(source, directory, owner)
        except _DAMAGE:
            raise CliError(f"{shown(file)} is damaged, or not a backup of accounts.") from None
        sync_directory(str(directory))


def replace_secret(directory: Path) -> None:
    """Give an unpacked backup a new secret, so that its tokens are not valid for the original.

    :raise OSError: if the file cannot be written.
    """
    # Writing into the existing file keeps its owner and its permissions.
    with (directory / SECRET_FILE).open("w") as file:
        file.write(secrets.token_hex(32))
        file.flush()
        flush_to_disk(file.fileno())


def _copy_files(data: Path, temporary: Path) -> None:
    """Write the files of a backup of a data directory into a temporary directory."""
    try:
        with (
            closing(sqlite3.connect(data / SQLITE_FILE)) as database,
            closing(sqlite3.connect(temporary / SQLITE_FILE)) as copy,
        ):
            database.backup(copy)
            (verdict,) = copy.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.Error as error:
        is_damaged = error.sqlite_errorname.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB"))
        kind = _DamagedAccounts if is_damaged else CliError
        raise kind(printable(f"{data / SQLITE_FILE} cannot be copied: {error}.")) from None
    # Fail if the copy is damaged. Otherwise the scheduled backups would gradually replace the
    # older, intact backups with damaged ones.
    if verdict != "ok":
        sentence = f"{data / SQLITE_FILE} is damaged: restore an earlier backup."
        raise _DamagedAccounts(printable(sentence))
    with file_errors(str(data / SECRET_FILE)):
        shutil.copyfile(data / SECRET_FILE, temporary / SECRET_FILE)


def _pack(temporary: Path) -> Path:
    path = temporary / "backup.zip"
    with ZipFile(path, "w", ZIP_DEFLATED) as archive:
        for name in DATA_FILES:
            (temporary / name).chmod(0o600)
            archive.write(temporary / name, name)
    return path


def _extract(source: IO[bytes], directory: Path, owner: os.stat_result) -> None:
    with ZipFile(source) as archive:
        for name in DATA_FILES:
            entry = archive.getinfo(name)
            # Detect a damaged ZIP header here. zipfile would raise an OSError for it, which would
            # be reported as a disk failure.
            if entry.header_offset < 0 or entry.compress_type != ZIP_DEFLATED:
                raise BadZipFile(name)
            with archive.open(entry) as packed, open(directory / name, "xb") as target:
                os.fchmod(target.fileno(), 0o600)
                if os.geteuid() == 0:
                    os.fchown(target.fileno(), owner.st_uid, owner.st_gid)
                shutil.copyfileobj(packed, target)
                target.flush()
                flush_to_disk(target.fileno())
